"""Says what a replayed run and its steps wait for, and until when, for the pages and the CLI alike. No I/O.

Each text completes "waiting for". The processor may act later than it says, for example under a rate limit.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from amends.console.views.causes import simplify_error
from amends.console.views.times import format_timestamp
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import CLOSED_PHASES
from amends.processors.model.state.step import OPEN, UNKNOWN, Step
from amends.processors.model.state.undo import UNDO_DUE
from amends.processors.model.step_queries import call_status, lease_ends_ms, settles_at_ms
from amends.processors.output.summaries import describe_awaited, find_awaited_step
from amends.schemas.commands import Phase
from amends.schemas.contract import lane_of
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, LANE_UNSERVED, PAUSED_KIND
from amends.schemas.rules.pauses import PauseKind

Obstacles = Mapping[tuple[str, str], str]
"""What the undos of a ("tool", name) or a ("lane", name) wait for."""

OBSTACLES = {
    BREAKER_OPEN: "the service of {} to work again, while amends keeps trying",
    LANE_UNSERVED: "a compensator of lane {}, where no command is being picked up",
    PAUSED_KIND: "an operator to resume {}, which is paused",
}
"""The kinds of incident that hold back the undos of a tool or a lane. A later kind takes precedence."""


def find_obstacles(open_incidents: Iterable[tuple[str, str, str]]) -> Obstacles:
    """Return the obstacles among open incidents, each given as its kind, tool and lane."""
    found = list(open_incidents)
    return {
        ("tool", tool) if tool else ("lane", lane): text.format(tool or lane)
        for wanted, text in OBSTACLES.items()
        for kind, tool, lane in found
        if kind == wanted
    }


def find_next_retry_ms(step: Step) -> int | None:
    """Return when the backoff of a step's undo ends, or None if the undo is not waiting to be tried again."""
    undo = step.undo
    return undo.not_before_ms if undo is not None and undo.state is UNDO_DUE and undo.failures.counted else None


def describe_workflow_wait(workflow: Workflow) -> str:
    """Return what the run as a whole waits for, or "" if that is only its steps."""
    header = workflow.header
    if any(incident.closed_at_ms is None for incident in header.incidents):
        return "an operator to resolve the workflow's incident"
    if header.phase in CLOSED_PHASES:
        return ""
    if header.lease.awaits_agent:
        return "an agent to resume and finish it"
    due = _utc(header.armed_at_ms + header.lease.duration_ms)
    if header.pause is not None:
        awaited = "its queue to retry it" if header.lease.pause_kind == PauseKind.RETRY else "an agent to resume it"
        return f"{awaited} by {due} ({header.pause.text})"
    if header.phase is not Phase.RUNNING:
        return ""
    wait = f"the agent to report success or failure; its next heartbeat is due by {due}"
    if header.deadline_ms is None:
        return wait
    return f"{wait}; the workflow's deadline is {_utc(header.started_at_ms + header.deadline_ms)}"


def describe_step_wait(workflow: Workflow, step: Step, obstacles: Obstacles, probe_error: str) -> str:
    """Return what a step waits for, or "" if it is not open."""
    open_kinds = {each.kind for each in step.incidents if each.closed_at_ms is None} - {"window_closing"}
    if open_kinds:
        return "an operator to " + ("approve the call" if APPROVAL_INCIDENT in open_kinds else "resolve its incident")
    if (until_ms := lease_ends_ms(step)) is not None and step.child is None:
        what = "the call to end" if call_status(step) is OPEN else "the result of its undo"
        return f"{what}, until its lease expires at {_utc(until_ms)}"
    is_outstanding = step.number in workflow.outstanding and not workflow.header.observe
    if step.child is not None:
        return f"the child workflow {step.child.workflow_id} to be undone" if is_outstanding else ""
    is_unresolved = call_status(step) is UNKNOWN and step.undo is None
    if is_unresolved and (is_outstanding or workflow.needs_outcome(step)):
        wait = _describe_outcome_wait(workflow, step, obstacles)
        error = truncate_text(" ".join(simplify_error(probe_error).split()))
        return f"{wait}; its last probe failed: {error}" if error else wait
    return _describe_undo_wait(workflow, step, obstacles) if is_outstanding else ""


def _describe_outcome_wait(workflow: Workflow, step: Step, obstacles: Obstacles) -> str:
    settled_ms = settles_at_ms(step, workflow.contract_of(step))
    evidence = "evidence of whether the call took effect"
    if obstacle := _find_obstacle(workflow, step, obstacles):
        return f"{evidence}, and for {obstacle}"
    if step.reconciliation.probed_at_ms >= settled_ms:
        return evidence
    if any(attempt.accepted and not attempt.absent for attempt in step.attempts):
        return f"the service to complete the call that it accepted, until {_utc(settled_ms)}"
    return f"{evidence}, which it may do until {_utc(settled_ms)}"


def _describe_undo_wait(workflow: Workflow, step: Step, obstacles: Obstacles) -> str:
    lane = _find_lane(workflow, step)
    if (later := find_awaited_step(workflow, step)) is not None:
        return f"an operator to decide on {later.tool_name}, {describe_awaited(workflow, step)}"
    if obstacle := _find_obstacle(workflow, step, obstacles):
        return obstacle
    if step.undo is not None and step.undo.acceptance.until_ms > step.undo.opened_at_ms:
        return f"the service to complete the undo that it was sent, until {_utc(step.undo.acceptance.until_ms)}"
    if (retry_ms := find_next_retry_ms(step)) is not None:
        return f"a compensator of lane {lane} to try its undo again, not before {_utc(retry_ms)}"
    number = step.number
    if workflow.undo_order().held_by(number) or number in workflow.kept_back() or number in workflow.postponed():
        return "the undo of a later call to finish first"
    return f"a compensator of lane {lane} to start its undo"


def _find_obstacle(workflow: Workflow, step: Step, obstacles: Obstacles) -> str | None:
    return obstacles.get(("tool", step.tool_name)) or obstacles.get(("lane", _find_lane(workflow, step)))


def _find_lane(workflow: Workflow, step: Step) -> str:
    contract = workflow.contract_of(step)
    return "" if contract is None else lane_of(contract)


def _utc(at_ms: int) -> str:
    return f"{format_timestamp(at_ms)} UTC"
