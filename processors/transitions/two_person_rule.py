"""Require two operators for a decision, if the workflow's policy or the tool's contract says so (`second_person`).

- The first operator's decision is stored and has no effect yet. The incident shows the decision, who made it, and that
  it needs confirmation.
- It takes effect when a different operator makes the same decision on the same version.
- A different decision on the same subject replaces it, and needs confirmation in turn. A retry with
  `--no-effect` differs from one without.
- For `accept-harmless`, only the contracts of the incident's own workflow can require a second operator.
- A loss that a rewind accepts in advance is ignored, so the call gets its incident.
- A decision that would be ignored or rejected anyway is passed on at once, so that the operator learns why.

The rule cannot depend on an amount, because the state holds no call arguments. Declare a separate tool for large
amounts.
"""

from __future__ import annotations

import dataclasses

from amends.processors.aggregate.safeguards.reliance import list_kept_with
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.policy import policy_of
from amends.processors.model.state.base import StoredIncident, truncate_text
from amends.processors.model.state.header import Header, UnconfirmedDecision
from amends.processors.model.state.step import Step
from amends.processors.steps.operator_decisions import find_decided_undo
from amends.processors.transitions import acknowledgements
from amends.schemas.attributes.decisions import DESTROYED_NOTHING, IN_ADVANCE, KIND
from amends.schemas.attributes.incidents import UNCONFIRMED, UNCONFIRMED_BY
from amends.schemas.facts import UNKNOWN_OFFSET, Decision, Party, Resolution
from amends.schemas.keys import digest
from amends.schemas.rules import approvals
from amends.schemas.rules.incident_decisions import (
    ACKNOWLEDGED,
    counts_as,
    decision_label,
    is_same_person,
    keeps_earlier_calls,
)

UNCONFIRMED_MAX = 64
UNREADABLE = "unreadable"
_ON_AN_UNDO = (Decision.RETRY, Decision.EDIT_ARGS, Decision.MARK_UNDONE, Decision.ACCEPT_LOSS)


def confirmed(workflow: Workflow, event: Resolution, offset: int, at_ms: int) -> Resolution | None:
    """Return the decision to apply, or None while it waits for a second operator. A confirmed one names both."""
    header = workflow.header
    if not _needs_two(workflow, event, at_ms):
        return event
    if IN_ADVANCE in event.attributes:  # there is no incident yet that could show it
        return None
    person = truncate_text(event.approved_by or event.by)
    pending = UnconfirmedDecision(
        event.step_id or "",
        _kind_of(event),
        _decision_digest(event),
        decision_label(event),
        event.version,
        person,
        truncate_text(event.reason),
        offset,
    )
    before = next((u for u in header.unconfirmed if _is_on_the_same(u, pending)), None)
    if before is not None and before.decision_digest == pending.decision_digest:
        if is_same_person(before.by, person):
            return None
        workflow.update_header(unconfirmed=_without(header, before))
        return dataclasses.replace(event, by=f"{before.by} and {person}", approved_by=None)
    workflow.update_header(unconfirmed=(*_without(header, before), pending)[-UNCONFIRMED_MAX:])
    return None


def waiting_on(workflow: Workflow, step: Step | None, incident: StoredIncident) -> UnconfirmedDecision | None:
    """Return the decision on an open incident that waits for a second operator, if any."""
    if not workflow.header.unconfirmed or incident.closed_at_ms is not None:
        return None
    step_id = step.step_id if step is not None else ""
    version = acknowledgements.incident_version(step, incident)
    if step is not None and step.approval is not None and incident.kind == approvals.APPROVAL_INCIDENT:
        version = step.approval.version
    has_own_kind = incident.kind in ACKNOWLEDGED or incident.kind in (approvals.APPROVAL_INCIDENT, UNREADABLE)
    kind = incident.kind if has_own_kind else ""
    found = (u for u in workflow.header.unconfirmed if (u.step_id, u.kind) == (step_id, kind))
    return next((u for u in found if u.version in (None, version)), None)


def attributes_of(waiting: UnconfirmedDecision | None) -> dict[str, str]:
    """Return the incident attributes that describe an unconfirmed decision."""
    return {} if waiting is None else {UNCONFIRMED: waiting.decision, UNCONFIRMED_BY: waiting.by}


def describe_unconfirmed(waiting: UnconfirmedDecision) -> str:
    """Return the line of an incident's detail that describes an unconfirmed decision."""
    decided = f"{waiting.by} decided {waiting.decision} ({waiting.reason or 'no reason given'})"
    return f"{decided}. It counts once another person has decided the same."


def affects_guarded_undo(workflow: Workflow, event: Resolution) -> bool:
    """Whether a decision keeps another call, or may release its withheld undo, and that needs two operators."""
    if keeps_earlier_calls(event) and (step := workflow.find(event.step_id or "")) is not None:
        kept = map(workflow.contract_of, list_kept_with(workflow, step))
        return any(contract is not None and Decision.ACCEPT_LOSS in contract.second_person for contract in kept)
    if DESTROYED_NOTHING not in event.attributes:
        return False
    contracts = (workflow.contract_of(workflow.steps[number]) for number in workflow.safeguards.deleting)
    return any(contract is not None and Decision.RETRY in contract.second_person for contract in contracts)


def _needs_two(workflow: Workflow, event: Resolution, at_ms: int) -> bool:
    header = workflow.header
    if event.writer is not Party.PERSON or event.workflow_offset not in (UNKNOWN_OFFSET, header.started_offset):
        return False
    step = workflow.find(event.step_id)
    contract = workflow.contract_of(step) if step is not None else None
    of_tool = () if contract is None else contract.second_person
    is_listed = not counts_as(event).isdisjoint((*of_tool, *policy_of(header).second_person))
    if not (is_listed or affects_guarded_undo(workflow, event)):
        return False
    return _is_current(workflow, step, event, at_ms)


def _is_current(workflow: Workflow, step: Step | None, event: Resolution, at_ms: int) -> bool:
    """Whether the subject of a decision is unchanged. Evidence about calls and records is always current."""
    if event.unread_offset is not None or IN_ADVANCE in event.attributes:
        return True
    if KIND in event.attributes:
        return acknowledgements.acknowledges_open_incident(workflow, event)
    if event.decision is Decision.APPROVE:
        approval = step.approval if step is not None else None
        return approval is not None and not approvals.why_decision_ignored(
            approval, event, workflow.header.epoch, at_ms
        )
    if event.decision in _ON_AN_UNDO:
        return step is not None and find_decided_undo(step, event) is not None
    return True


def _kind_of(event: Resolution) -> str:
    if event.unread_offset is not None:
        return UNREADABLE
    return approvals.APPROVAL_INCIDENT if event.decision is Decision.APPROVE else event.attributes.get(KIND, "")


def _decision_digest(event: Resolution) -> str:
    """Return a digest of a decision and its subject, excluding its author, reason and time."""
    content = (
        decision_label(event),
        event.version,
        event.attempts,
        event.output_payload or event.undo_arguments,
        event.unread_offset,
        event.step_epoch,
        event.argument_digest,
    )
    return digest(repr(content).encode())[:16]


def _is_on_the_same(one: UnconfirmedDecision, other: UnconfirmedDecision) -> bool:
    """Whether two decisions have the same subject. Each unreadable record is a subject of its own."""
    if (one.step_id, one.kind) != (other.step_id, other.kind):
        return False
    return one.kind != UNREADABLE or one.decision_digest == other.decision_digest


def _without(header: Header, one: UnconfirmedDecision | None) -> tuple[UnconfirmedDecision, ...]:
    return tuple(u for u in header.unconfirmed if u is not one)
