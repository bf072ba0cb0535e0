"""The child's side of a parent-child link: its parent, the parent's rollback requests, and its answers.

A parent's request rolls the child back in any phase, because a child's success is provisional until its parent closes.
The answer is stored, and sent again for every repeat of the request in case it was lost. It is one of:

- The child's final phase, once it has closed.
- TURNED, if everything that remains waits for an operator, or if a late effect reopened the child. The parent then
  stays open and continues with the steps that are not blocked by the child.
- SUCCEEDED, if the child is kept for its other callers (see `shared_children`).

If the child is not in memory, the ledger is replayed from the time at which the parent announced it (see
`state_machine`). If no STARTED is found, a placeholder is kept: a workflow that has no steps and is already
rolled back. Should the STARTED arrive later, the child starts out rolled back, so its agent is stopped before its first
effect.

That replay begins 60 seconds early, as a margin for broker clocks. If the ledger no longer reaches back that far, a
`child_gone` incident opens. A child that starts more than half the grace period after its CHILD_STARTED is rolled back
at once, because its parent's request may have been evicted.
"""

from __future__ import annotations

from amends.processors.aggregate.safeguards.last_copies import has_destroyed_nothing
from amends.processors.aggregate.safeguards.relative_undos import list_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import CLOSED_PHASES, SUCCEEDED, Header, RollbackDetails, StoredRollback
from amends.processors.model.state.relatives import ParentLink, ParentRequest
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.model.step_queries import (
    find_open_incident,
    find_residue,
    has_undo_warnings,
    has_undone_any,
    outstanding_status,
    settles_at_ms,
)
from amends.processors.steps.reconciliation import ReconciliationStage, next_reconciliation_stage
from amends.schemas.attributes.children import (
    AS_OF,
    CHILD_NOT_STARTED,
    CHILD_STARTED_OFFSET,
    NEEDS_CHECK,
    RECOUNTED,
    RESIDUE,
    SINCE_MS,
)
from amends.schemas.attributes.decisions import DESTROYED_NOTHING
from amends.schemas.attributes.workflows import ON_EXISTING
from amends.schemas.commands import Phase
from amends.schemas.facts import LedgerEvent, Party, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.ownership import ACQUIRE, RESUME
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.shared_work import Verdict

CLOCKS_MS = 60_000
"""The assumed maximum clock skew between brokers. The parent's and child's partitions may have different leaders."""
CHILD_GONE = "child_gone"
SHARED_WORK = "shared_work"
ANNOUNCED_MAX = 64
"""How many CHILD_STARTED offsets are stored per child. The parent writes one each time it resumes the child."""


def is_request(event: LedgerEvent) -> bool:
    """Whether this event is a parent's rollback request to its child."""
    return (
        isinstance(event, WorkflowEvent)
        and event.status is WorkflowStatus.ROLLBACK_REQUESTED
        and event.writer is Party.PARENT
        and event.parent_workflow_id is not None
        and CHILD_STARTED_OFFSET in event.attributes
    )


def may_begin(event: LedgerEvent) -> bool:
    """Whether this event is a STARTED that can begin a new workflow run.

    When a parent returns to an existing child, the STARTED names that run and is routed like any other event.
    """
    if not isinstance(event, WorkflowEvent) or event.status is not WorkflowStatus.STARTED:
        return False
    return event.parent_workflow_id is None or event.workflow_offset == NOWHERE


def parent_link_from(event: WorkflowEvent) -> ParentLink | None:
    """Return the parent link that a workflow's STARTED declares, or None if it has no parent or is detached."""
    if event.parent_workflow_id is None or event.detached:
        return None
    at = int_attribute(event, CHILD_STARTED_OFFSET)
    return ParentLink(event.parent_workflow_id, event.parent_workflow_offset, () if at == NOWHERE else (at,))


def is_same_parent(parent_link: ParentLink | None, event: WorkflowEvent) -> bool:
    """Whether the link refers to the parent run that the event names."""
    named = (event.parent_workflow_id, event.parent_workflow_offset)
    return parent_link is not None and (parent_link.parent_id, parent_link.parent_offset) == named


def may_resume(parent_link: ParentLink | None, event: WorkflowEvent) -> bool:
    """Whether a STARTED may resume the existing workflow. A workflow never changes its parent."""
    return event.attributes.get(ON_EXISTING) in (RESUME, ACQUIRE) and (
        parent_link_from(event) is None or is_same_parent(parent_link, event)
    )


def is_asked(parent_link: ParentLink | None, event: WorkflowEvent) -> bool:
    """Whether a request is addressed to this child, by naming one of its CHILD_STARTED offsets.

    A child that knows no such offset accepts every request from its parent.
    """
    if parent_link is None or not is_same_parent(parent_link, event):
        return False
    return not parent_link.announced or int_attribute(event, CHILD_STARTED_OFFSET) in parent_link.announced


def since_ms(event: WorkflowEvent) -> int:
    """Return the append time from which to replay the ledger to find the child that a request names."""
    named_ms = int_attribute(event, SINCE_MS)
    return looked_for_from_ms(named_ms if named_ms != NOWHERE else event.child_started_at_ms or 0)


def looked_for_from_ms(announced_at_ms: int) -> int:
    """Return the earliest append time that an event of a child announced at `announced_at_ms` can have."""
    return max(0, announced_at_ms - CLOCKS_MS)


def announced_at_ms(event: LedgerEvent) -> int | None:
    """Return when the parent announced the child that a STARTED begins, or None if unstated or not a child."""
    if not isinstance(event, WorkflowEvent) or event.status is not WorkflowStatus.STARTED:
        return None
    return event.child_started_at_ms if parent_link_from(event) is not None else None


def is_late(event: WorkflowEvent, at_ms: int, grace_ms: int) -> bool:
    """Whether a child's STARTED, appended at `at_ms`, came too late to start or resume it.

    By then the parent's rollback request may have been evicted, or the STARTED may be a duplicate for an evicted child.
    The limit is half the grace period, which leaves the other half as a margin for clock skew between brokers.
    """
    announced_ms = announced_at_ms(event)
    return announced_ms is not None and at_ms > announced_ms + grace_ms // 2


def is_known(parent_link: ParentLink | None, event: WorkflowEvent) -> bool:
    """Whether a child's STARTED names an announcement that has already started or resumed this child.

    An offset in the range of announcements that were dropped from the list counts as known.
    """
    if parent_link is None or not is_same_parent(parent_link, event):
        return False
    at = int_attribute(event, CHILD_STARTED_OFFSET)
    announced = parent_link.announced
    return at in announced or (len(announced) >= ANNOUNCED_MAX and announced[0] < at < min(announced[1:]))


def is_outrun(parent_link: ParentLink | None, event: WorkflowEvent) -> bool:
    """Whether the child was started or resumed under a later announcement than the one this STARTED names."""
    if parent_link is None or not is_same_parent(parent_link, event) or event.status is not WorkflowStatus.STARTED:
        return False
    return int_attribute(event, CHILD_STARTED_OFFSET) < max(parent_link.announced, default=NOWHERE)


def resumed(workflow: Workflow, event: WorkflowEvent) -> None:
    """Record the new announcement under which the parent resumed its child."""
    parent_link = workflow.header.parent_link
    at = int_attribute(event, CHILD_STARTED_OFFSET)
    if parent_link is None or not is_same_parent(parent_link, event) or at == NOWHERE or is_known(parent_link, event):
        return
    if not may_resume(parent_link, event):  # the STARTED was rejected, so this announcement is not about this child
        return
    announced = (*parent_link.announced, at)
    if len(announced) > ANNOUNCED_MAX:
        announced = (announced[0], *announced[2:])
    workflow.update_header(parent_link=parent_link._replace(announced=announced))
    workflow.update_relatives(destroyed_by=workflow.header.relatives.destroyed_by or truncate_text(event.destroyed_by))


def asked(workflow: Workflow, event: WorkflowEvent, offset: int) -> None:
    """Record the parent's request and the offset of its latest repeat.

    Requests are sorted by announcement, because the offsets of repeats do not show which request came first.
    """
    parent_link = workflow.header.parent_link
    assert parent_link is not None
    at = int_attribute(event, CHILD_STARTED_OFFSET)
    before = next((ask for ask in parent_link.asks if ask.announced == at), ParentRequest(at))
    others = (ask for ask in parent_link.asks if ask.announced != at)
    asks = tuple(sorted((*others, before._replace(offset=offset))))
    workflow.update_header(parent_link=parent_link._replace(asks=asks))
    workflow.update_relatives(destroyed_by=truncate_text(event.destroyed_by))


def answer(workflow: Workflow) -> None:
    """Update the stored answers to the parent's requests."""
    header = workflow.header
    parent_link = header.parent_link
    if parent_link is None or not parent_link.asks:
        return
    current_answer = _current_answer(workflow)
    asks = tuple(_with_answer(ask, current_answer, header.applied_to) for ask in parent_link.asks)
    if asks != parent_link.asks:
        workflow.update_header(parent_link=parent_link._replace(asks=asks))


def build_answer(workflow: Workflow, parent_link: ParentLink, ask: ParentRequest, now_ms: int) -> WorkflowEvent:
    """Build the CHILD_CLOSED event that answers the parent."""
    header = workflow.header
    attributes = {CHILD_STARTED_OFFSET: str(ask.announced), AS_OF: str(max(ask.as_of, ask.offset))}
    if header.phase is Phase.CLOSED_WITH_LOSS and not is_gone(header) and has_destroyed_nothing(workflow):
        attributes[DESTROYED_NOTHING] = "true"
    if header.phase in CLOSED_PHASES:
        needs_check, has_recount = has_undo_warnings(workflow.steps)
        if needs_check:
            attributes[NEEDS_CHECK] = "true"
        if has_recount:
            attributes[RECOUNTED] = "true"
        residues = (find_residue(step, workflow.contract_of(step)) for step in workflow.steps if has_undone_any(step))
        if residue := "; ".join(filter(None, dict.fromkeys(residues))):
            attributes[RESIDUE] = truncate_text(residue)
    return WorkflowEvent(
        workflow_id=parent_link.parent_id,
        epoch=0,
        status=WorkflowStatus.CHILD_CLOSED,
        workflow_offset=parent_link.parent_offset,
        writer=Party.PROCESSOR,
        child_workflow_id=header.workflow_id,
        closed_as=ask.answer,
        timestamp_ms=now_ms,
        attributes={**attributes, CHILD_NOT_STARTED: "true"}
        if parent_link.is_placeholder and not is_gone(header)
        else attributes,
        relative_calls=list_calls(workflow),
    )


def _with_answer(ask: ParentRequest, current_answer: str, applied_to: int) -> ParentRequest:
    is_reopened = ask.answer not in ("", SUCCEEDED.value)
    word = current_answer or (Phase.TURNED.value if is_reopened else ask.answer)
    return ask if word == ask.answer else ask._replace(answer=word, as_of=applied_to)


def _current_answer(workflow: Workflow) -> str:
    header = workflow.header
    if find_open_incident(header.incidents, CHILD_GONE) is not None:
        return Phase.TURNED.value
    if header.relatives.sharing is not None and not workflow.is_rolled_back:
        if find_open_incident(header.incidents, SHARED_WORK) is not None:
            return Phase.TURNED.value
        return "" if header.relatives.sharing.verdict == Verdict.PENDING else SUCCEEDED.value
    if header.phase in CLOSED_PHASES:
        return header.phase.value
    return Phase.TURNED.value if waits_for_operator(workflow) else ""


def waits_for_operator(workflow: Workflow) -> bool:
    """Whether the rollback can make no further progress until an operator decides."""
    if workflow.undoing or (workflow.live and not workflow.live.isdisjoint(workflow.outstanding)):
        return False
    waiting = workflow.waiting()
    if all(_is_dead(workflow, number) or number in waiting for number in workflow.outstanding):
        return bool(workflow.outstanding or workflow.header.replay.unread)
    halted = any(workflow.halts_around(workflow.steps[number]) for number in (*workflow.abandoned, *waiting))
    if workflow.header.observe or not (halted or workflow.coverage.is_used):  # no abandoned undo blocks anything
        return False
    ready = [rank[2] for queue in workflow.undo_order().ready.values() for rank in queue]
    kept_back = workflow.kept_back()
    postponed = workflow.postponed()
    if not all(_is_dead(workflow, number) or number in kept_back or number in postponed for number in ready):
        return False
    return not any(_reconciles_while_blocked(workflow, number) for number in workflow.unsure & workflow.outstanding)


def _reconciles_while_blocked(workflow: Workflow, number: int) -> bool:
    """Whether an unknown step's reconciliation advances even while other steps block it.

    Probes and the final Timeout do not wait for other steps, but a re-send does.
    """
    step = workflow.steps[number]
    contract = workflow.contract_of(step)
    settled_ms = settles_at_ms(step, contract)
    next_stage = next_reconciliation_stage(
        step, outstanding_status(step, contract), contract, marked=True, now_ms=settled_ms
    )
    return next_stage.stage is not ReconciliationStage.RESEND and not _is_dead(workflow, number)


def _is_dead(workflow: Workflow, number: int) -> bool:
    undo = workflow.steps[number].undo
    return undo is not None and undo.state is UNDO_DEAD


# --- placeholders for children that have not started ------------------------------------------------------------------


def placeholder_child(child_id: str, event: WorkflowEvent, offset: int, at_ms: int, *, is_gone: bool) -> Workflow:
    """Return a placeholder for a child whose rollback was requested, but whose start is not in the ledger.

    Args:
        offset: The request's offset, which serves as the start.
        is_gone: The ledger no longer reaches back to the announcement, so what the child did is unknown.
    """
    parent_link = ParentLink(event.parent_workflow_id or "", event.parent_workflow_offset, is_placeholder=True)
    parent_link = parent_link._replace(announced=(int_attribute(event, CHILD_STARTED_OFFSET),))
    reason = truncate_text(f"rollback requested by {event.by or 'its parent'} before it began")
    header = Header(
        child_id,
        offset,
        at_ms,
        Phase.TURNED,
        epoch=1,
        rollbacks=(StoredRollback(0, NOWHERE, at_ms, reason),),
        superseded=True,  # so it has no status record, and receives no event that names no run
        parent_link=parent_link,
        rollback=RollbackDetails(at_ms=at_ms, reason=reason),
    )
    workflow = Workflow(header, {})
    workflow.changed.add(None)
    if is_gone:
        why = "its parent requested a rollback, but the ledger no longer reaches back to the child's start"
        workflow.with_incident(CHILD_GONE, why, offset, at_ms)
    return workflow


def is_gone(header: Header) -> bool:
    """Whether the child's effects are unknown because the ledger no longer holds its events."""
    return header.parent_link is not None and any(t.kind == CHILD_GONE for t in header.incidents)


def is_placeholder_for(header: Header, event: WorkflowEvent) -> bool:
    """Whether `header` is the placeholder for the child that this STARTED starts or resumes."""
    parent_link = header.parent_link
    return parent_link is not None and parent_link.is_placeholder and is_asked(parent_link, event)
