"""The flow that decides whether a request or task may run, and in which workflow. No I/O.

    AskStatus (the caller and its ancestors) -> (ReadHistory of the caller) -> Enter -> (AskStatus -> Enter)...

- Work is refused if the caller or an ancestor is being rolled back. A rollback that starts after this check finds the
  child's announcement and undoes the child.
- A workflow that was rolled back cannot be resumed, so the retry of a failed request runs in the next *generation* of
  its id: `ID`, `ID.2`, `ID.3`. A generation starts only when the previous one is undone (`schemas.rules.jobs`).
- A blocked service asks its caller to try again, and gives a request up after `GENERATIONS_MAX` tries.
- The processor forgets a closed child after its grace period, and the id would then start a new run. For a late
  delivery, the caller's history says which generation finished, and the child's STARTED names that run.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from amends.integrations.propagation.tickets import Ticket
from amends.producers.extension.model import (
    ROLLBACK_PHASES,
    History,
    KnownChildren,
    LedgerPosition,
    ParentReference,
    ReadHistory,
    StatusView,
    filter_by_run,
    is_rolled_back,
)
from amends.schemas._record import Record
from amends.schemas.attributes.children import SHARED
from amends.schemas.attributes.jobs import STALLED
from amends.schemas.attributes.workflows import BLOCKED
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import UNKNOWN_OFFSET, WorkflowEvent
from amends.schemas.rules.jobs import Attempt, judge_attempt
from amends.tools.errors import LedgerUnavailable, Rejected, WorkflowTurned, still_waiting

LATE_MS = 10 * 60_000
"""The age from which a request's child may have been evicted. It must be less than the processor's `grace_ms`."""
ANCESTORS_MAX = 8
GENERATIONS_MAX = 100


class AskStatus(Record):
    """Get the current `StatusRecord` of a run or, with `after_rollback`, the one after a limited wait for its undos."""

    workflow_id: str
    workflow_offset: int
    after_rollback: bool = False


class Enter(Record):
    """Start or resume a workflow. The result is None, or its `StatusView` if it has been rolled back."""

    workflow_id: str
    parent: ParentReference | None


Request = AskStatus | Enter | ReadHistory
AdmissionFlow = Generator[Request, Any]


def admission_flow(base_id: str, ticket: Ticket | None, now_ms: int) -> AdmissionFlow:
    """Enter the current generation of the workflow `base_id`, as a child if the ticket says so.

    Raises:
        WorkflowTurned: The caller is being rolled back.
        Rejected: The work must not run, and a retry will not help.
        LedgerUnavailable: The work cannot run yet.
    """
    parent = None
    generation = 1
    has_read = False
    if ticket is not None and ticket.parent:
        reference = ParentReference.read(ticket.parent)
        status = yield from _require_caller(reference, ticket.position)
        if not ticket.caller_undoes:
            parent = replace(reference, epoch=status.epoch, finished=())
            has_read = bool(reference.finished) or reference.has_ended or now_ms - ticket.first_sent_at_ms > LATE_MS
    if parent is not None and has_read:
        generation, parent = yield from _find_latest(base_id, parent, status.folded_to)
    while generation <= GENERATIONS_MAX:
        workflow_id = _generation_id(base_id, generation)
        rolled_back: StatusView | None = yield Enter(workflow_id, parent)
        if rolled_back is None:
            return
        if rolled_back.own and BLOCKED in rolled_back.attributes:  # the next generation would be refused too
            raise LedgerUnavailable(f"workflow {workflow_id!r} was refused: {rolled_back.attributes[BLOCKED]}")
        yield from _require_undone(workflow_id, rolled_back)
        generation += 1
        if parent is not None and not has_read and generation > 2:  # cheaper than visiting every generation
            latest, parent = yield from _find_latest(base_id, parent, status.folded_to)
            generation = max(generation, latest)
            has_read = True
    raise Rejected(f"workflow {base_id!r} has failed {GENERATIONS_MAX} times, so it is not run again.", which="retries")


def recheck_flow(ticket: Ticket) -> AdmissionFlow:
    """Raise `WorkflowTurned` if the caller has been rolled back since the work was admitted."""
    if ticket.parent:
        with suppress(Rejected):  # its id was reused, so its last status is gone
            yield from _require_caller(ParentReference.read(ticket.parent), ticket.position)


def _require_caller(caller: ParentReference, position: int) -> Generator[Request, Any, StatusRecord]:
    """Return the caller's status, unless a rollback includes the request."""
    own: StatusRecord = yield AskStatus(caller.workflow_id, caller.workflow_offset)
    if own.workflow_offset != caller.workflow_offset:
        raise Rejected(
            f"the caller's workflow {caller.workflow_id!r} has closed, and its id belongs to a newer workflow. It is "
            "unknown whether it was rolled back, so the work was not started.",
            which="caller",
        )
    if is_rolled_back((LedgerPosition(caller.epoch, position + 1),), own.turns):
        raise _caller_rolled_back(own)
    status = own
    for _ in range(ANCESTORS_MAX):
        if status.phase in ROLLBACK_PHASES:
            raise _caller_rolled_back(status)
        if not status.parent_workflow_id or SHARED in status.attributes:  # shared work can outlive its parent
            break
        offset = status.parent_workflow_offset
        status = yield AskStatus(status.parent_workflow_id, offset)
        if status.workflow_offset != offset:
            break
    return own


def _caller_rolled_back(status: StatusRecord) -> WorkflowTurned:
    return WorkflowTurned(
        f"workflow {status.workflow_id!r} has rolled back the part that sent this work, so it was not started.",
        workflow_id=status.workflow_id,
        phase=status.phase.value,
        epoch=status.epoch,
    )


def _find_latest(
    base_id: str, parent: ParentReference, to_offset: int
) -> Generator[Request, Any, tuple[int, ParentReference]]:
    """Return the last generation that the parent announced, and a reference that matches it if it has finished."""
    history: History = yield ReadHistory(parent.workflow_offset, to_offset, parent.workflow_id)
    history = filter_by_run(history, parent.workflow_offset)
    named = {event.child_workflow_id for _, event in history if isinstance(event, WorkflowEvent)}
    latest = max((n for n in range(1, GENERATIONS_MAX + 1) if _generation_id(base_id, n) in named), default=1)
    children = KnownChildren()
    children.remember(history)
    child_id = _generation_id(base_id, latest)
    if parent.has_ended and children.began(child_id) == UNKNOWN_OFFSET:
        raise Rejected(
            f"workflow {parent.workflow_id!r} was run again after its success, and this is not work that it has "
            "completed before, so it was not started.",
            which="caller",
        )
    return latest, replace(parent, finished=children.offset_range(child_id))


def _require_undone(workflow_id: str, seen: StatusView) -> AdmissionFlow:
    """Raise unless everything that a failed generation did has been undone."""
    attempt = judge_attempt(seen)
    if attempt is Attempt.ROLLING_BACK and STALLED not in seen.attributes:
        attempt = judge_attempt((yield AskStatus(workflow_id, seen.workflow_offset, after_rollback=True)))
    message = f"workflow {workflow_id!r}, an earlier try of this work, {attempt.value}."
    if attempt is Attempt.ROLLING_BACK:
        raise still_waiting(message)
    if attempt is not Attempt.UNDONE:
        raise Rejected(f"{message} The work was not started again.", which="not undone")


def _generation_id(base_id: str, generation: int) -> str:
    return base_id if generation == 1 else f"{base_id}.{generation}"
