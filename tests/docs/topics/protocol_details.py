"""The protocol's corner cases, from the modules that implement them."""

from __future__ import annotations

from tests.docs.markdown import from_docstring, page, paragraph
from tests.docs.topics import read_docstring

INTRODUCTION = """
[The protocol](../internals/protocol.md) gives the main rules and their reasons. This page has their corner cases and
limits, as each module states them. The [state tables](states.md) list every transition.
"""
SOURCES = {
    "Calls": {
        "Ids and keys": "amends.schemas.keys",
        "Repeated calls": "amends.producers.deduplication.call_log",
        "Retried calls": "amends.producers.deduplication.retries",
        "Approvals": "amends.schemas.rules.approvals",
        "Status shards": "amends.schemas.rules.status_shards",
        "Delayed status records": "amends.processors.output.status_routes",
        "Lookups": "amends.schemas.rules.lookups",
    },
    "Workflows": {
        "Owners, interruptions and pauses": "amends.processors.transitions.workflow_events",
        "One run owns a task": "amends.schemas.rules.ownership",
        "Idle gaps": "amends.processors.model.idle_gaps",
        "Attributes for calls without a result": "amends.schemas.rules.abandoned_calls",
        "Abandoned calls": "amends.processors.aggregate.abandoned_steps",
        "Handled requests": "amends.processors.aggregate.handled_requests",
        "Savepoints": "amends.processors.transitions.rollback",
        "Pivots": "amends.processors.transitions.failure_policy",
    },
    "Undos": {
        "Attempts": "amends.processors.steps.undo_attempts",
        "Ownership check": "amends.compensators.core.ownership",
        "Running an attempt": "amends.compensators.core.undo_attempt",
        "Reconciliation": "amends.processors.steps.reconciliation",
        "Probes of retried calls": "amends.processors.aggregate.retried_calls",
        "Operator decisions": "amends.processors.steps.operator_decisions",
        "Operator actions": "amends.schemas.rules.operator_actions",
        "Two-person rule": "amends.processors.transitions.two_person_rule",
    },
    "Ordering": {
        "What counts as an id": "amends.schemas.rules.data_flow",
        "Batches": "amends.processors.planning.batches",
        "Covered steps and doubtful undos": "amends.processors.aggregate.covered_steps",
        "Order of covered steps": "amends.processors.aggregate.covered_order",
        "The agent's own undos": "amends.processors.aggregate.agent_undo",
        "Undos by related workflows": "amends.processors.aggregate.safeguards.relative_undos",
    },
    "Safeguards": {
        "Equal undos": "amends.processors.aggregate.safeguards.same_undo",
        "Last copies": "amends.processors.aggregate.safeguards.last_copies",
        "Overwrites": "amends.processors.aggregate.safeguards.overwrites",
        "Calls made again": "amends.processors.aggregate.repeated_calls",
        "Manual reverts": "amends.processors.aggregate.safeguards.manual_reverts",
    },
    "Child workflows": {
        "Starting a child": "amends.producers.flows.child_workflows",
        "The parent's side": "amends.processors.transitions.parent_side",
        "The child's side": "amends.processors.transitions.child_side",
        "Shared children": "amends.processors.transitions.shared_children",
        "Children in other services": "amends.integrations.propagation.admission",
    },
    "Throttling": {
        "Limits": "amends.processors.throttling.limits",
        "Limits of probes and re-sends": "amends.processors.throttling.reconciliation_limits",
        "Circuit breakers": "amends.processors.throttling.circuit_breaker",
        "Paused tools and lanes": "amends.processors.throttling.pauses",
        "Unserved lanes": "amends.processors.throttling.unserved_lanes",
        "Unreadable commands": "amends.processors.throttling.unreadable_commands",
        "Checks of undo credentials": "amends.schemas.undo_checks",
    },
    "Eviction and replay": {
        "Routing": "amends.processors.state_machine.routing",
        "Archived status records": "amends.processors.store.status_archive",
        "Replays": "amends.processors.state_machine.replay_pass",
        "Index of replayed ids": "amends.processors.state_machine.key_index",
        "Snapshots": "amends.processors.store.snapshots",
        "The changelog": "amends.processors.store.changelog",
    },
}


def render() -> str:
    blocks = [paragraph(INTRODUCTION)]
    for heading, sources in SOURCES.items():
        blocks.append(f"## {heading}")
        for title, source in sources.items():
            # The summary lines stay, because the rules refer to them.
            blocks += [f"### {title}", *from_docstring(f"`{source}`: {read_docstring(source)}")]
    return page("Protocol details", blocks)
