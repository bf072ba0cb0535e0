"""Validates an operator's rollback request and builds its ledger event. No I/O.

The processor accepts the request while a workflow is running, finishing or has succeeded. It marks all steps, or those
after a savepoint, for compensation. The event names one workflow run and does not affect a later run with the same id.

If a finished child's parent is also being rolled back, the child is left to the parent. A separate request could undo
the child before the parent's steps that depend on it. A running child gets its own request, which stops its agent.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from amends.console.views.read_model import WorkflowFilter
from amends.console.views.steps import LedgerEntry
from amends.schemas._record import Record
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import UNKNOWN_OFFSET, Party, WorkflowEvent, WorkflowStatus

UNDOABLE = frozenset({Phase.RUNNING, Phase.FINISHING, Phase.SUCCEEDED})

Instance = tuple[str, int]
"""A workflow run: the workflow id and the offset of its STARTED event."""


class OperatorRequest(Record):
    """An operator's rollback or retry request, with its reason."""

    by: str
    reason: str
    savepoint: str | None = None


class RollbackTarget(Record):
    """A workflow run to roll back, as last read. `phase` is None if the processor has evicted it."""

    workflow_id: str
    workflow_offset: int
    phase: Phase | None
    agent_id: str = ""
    epoch: int | None = None  # None if it cannot be determined
    is_partly_rolled_back: bool = False  # rolled back to savepoints only, never entirely
    parent: Instance | None = None
    undone_with: str = ""  # the ancestor whose rollback includes this workflow
    started_at_ms: int = 0

    @property
    def instance(self) -> Instance:
        return self.workflow_id, self.workflow_offset


def target_from_status(status: StatusRecord) -> RollbackTarget:
    """Return the workflow run that a status record describes."""
    return RollbackTarget(
        status.workflow_id,
        status.workflow_offset,
        status.phase,
        status.agent_id,
        status.epoch,
        is_partly_rolled_back=bool(status.turns) and all(turn.offset != UNKNOWN_OFFSET for turn in status.turns),
        parent=(status.parent_workflow_id, status.parent_workflow_offset) if status.parent_workflow_id else None,
        started_at_ms=status.started_at_ms,
    )


def target_from_ledger(workflow_id: str, entries: Sequence[LedgerEntry]) -> RollbackTarget | None:
    """Return the latest run of an evicted workflow from its ledger events, or None if there is none."""
    named = [item.event.workflow_offset for item in entries if item.event is not None]
    starts = [
        item.offset
        for item in entries
        if isinstance(item.event, WorkflowEvent) and item.event.status is WorkflowStatus.STARTED
    ]
    offset = max((o for o in named if o != UNKNOWN_OFFSET), default=max(starts, default=UNKNOWN_OFFSET))
    if offset == UNKNOWN_OFFSET:
        return None
    events = [item.event for item in entries if isinstance(item.event, WorkflowEvent) and item.offset >= offset]
    start = next((event for event in events if event.status is WorkflowStatus.STARTED), None)
    parent = None
    if start is not None and start.parent_workflow_id and not start.detached:
        parent = (start.parent_workflow_id, start.parent_workflow_offset)
    return RollbackTarget(workflow_id, offset, None, epoch=_last_epoch(events), parent=parent)


def _last_epoch(events: Sequence[WorkflowEvent]) -> int | None:
    """Return the epoch in which the agent reported success, or None if it never did or a rollback was requested."""
    epoch = max((event.epoch for event in events if event.status is WorkflowStatus.SUCCEEDED), default=None)
    known = {None, *(event.savepoint for event in events if event.status is WorkflowStatus.SAVEPOINT)}
    asked = (
        event for event in events if event.status is WorkflowStatus.ROLLBACK_REQUESTED and event.savepoint in known
    )
    return None if any(event.epoch == epoch for event in asked) else epoch


def select_rollback_targets(
    rows: Sequence[StatusRecord], wanted: WorkflowFilter, request: OperatorRequest
) -> list[RollbackTarget]:
    """Return the workflows that match `wanted` and still have something to roll back, newest first."""
    fitting = sorted(filter(wanted.wants, rows), key=lambda row: row.started_at_ms, reverse=True)
    subjects = [subject for subject in map(target_from_status, fitting) if not reason_to_skip(subject, request)]
    return delegate_to_ancestors(subjects, map(target_from_status, rows))


def delegate_to_ancestors(
    subjects: Sequence[RollbackTarget], others: Iterable[RollbackTarget] = ()
) -> list[RollbackTarget]:
    """Return `subjects`, with `undone_with` set on each finished child that an ancestor will roll back.

    The subjects are to be rolled back entirely. The ancestor is either one of them, or one of `others` that is already
    being rolled back.
    """
    known = {each.instance: each for each in (*others, *subjects)}
    undone = {each.instance for each in subjects if _may_have_effects(each)}
    undone |= {
        each.instance for each in known.values() if each.phase is Phase.TURNED and not each.is_partly_rolled_back
    }
    found: list[RollbackTarget] = []
    for subject in subjects:
        above = [] if subject.phase is Phase.RUNNING else [a for a in _ancestors(subject, known) if a in undone]
        found.append(replace(subject, undone_with=above[-1][0]) if above else subject)
    return found


def _ancestors(subject: RollbackTarget, known: Mapping[Instance, RollbackTarget]) -> list[Instance]:
    found = list[Instance]()
    parent = subject.parent
    while parent is not None and parent in known and parent not in found:
        found.append(parent)
        parent = known[parent].parent
    return found


def _may_have_effects(subject: RollbackTarget) -> bool:
    """Return whether the workflow may have effects that no rollback has marked for compensation."""
    return subject.phase is None or subject.phase in UNDOABLE or subject.is_partly_rolled_back


def reason_to_skip(subject: RollbackTarget, request: OperatorRequest) -> str:
    """Return why no request should be written for this workflow, or "" if one should."""
    if _may_have_effects(subject):
        if request.savepoint is not None and subject.epoch is None:
            return "evicted without a plain success, so it can only be rolled back entirely"
        if request.savepoint is not None and subject.phase not in (None, *UNDOABLE):
            return "already rolled back to a savepoint, so the rest can only be rolled back entirely"
        return (
            f"left to {subject.undone_with}, and waits if that workflow waits for an operator"
            if subject.undone_with
            else ""
        )
    if subject.phase is Phase.TURNED:
        return "already rolling back"
    if subject.phase is Phase.NONE:
        return "its start was never recorded"
    return "already rolled back" if subject.phase is Phase.COMPENSATED else "already closed with a loss"


def build_rollback_event(subject: RollbackTarget, request: OperatorRequest, now_ms: int) -> WorkflowEvent:
    """Build the ROLLBACK_REQUESTED event."""
    return WorkflowEvent(
        workflow_id=subject.workflow_id,
        epoch=0 if request.savepoint is None else subject.epoch or 0,  # a full rollback applies in any epoch
        status=WorkflowStatus.ROLLBACK_REQUESTED,
        workflow_offset=subject.workflow_offset,
        writer=Party.PERSON,
        by=request.by,
        reason=request.reason,
        savepoint=request.savepoint,
        timestamp_ms=now_ms,
    )
