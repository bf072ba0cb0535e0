"""The ownership check: decide from ledger order whether a compensator may run an attempt. No I/O.

A command can reach two compensators, for example after a rebalance. Each writes STARTED before it does anything, and
Kafka puts the two events in one order. The compensator whose event comes first runs the attempt.

The check reads the workflow's events between the command's `as_of` and the compensator's own STARTED, so every reader
reaches the same result.

The attempt is **lost** if the range contains another STARTED or an outcome of this attempt, any event of a later
attempt or generation, or UNDONE of an earlier attempt. The compensator then runs nothing and writes nothing, because
another compensator may be running the attempt. An unreadable record counts too: it could be another STARTED, and
writing RELEASED for a running attempt would let the next attempt run concurrently with it.

The attempt is **released** if it belongs to this compensator but the plan may be stale, because:

- a step or child workflow has started, and may depend on this step;
- a repeated probe has found another call, which may have landed late and have to be undone first;
- more steps may have been marked for compensation, and would have to be undone first;
- the undo window is closing or has closed;
- an operator has decided on this undo, or has retried or marked as undone another that may cover it;
- an earlier generation turned out to be undone;
- an earlier attempt turned out to have failed, which may have used up the retries;
- an earlier attempt turned out to have reported success, or to have been accepted for later;
- another compensator has started an undo that may cover this one, or that this one may cover; or
- the batch has stopped at an earlier undo.

Otherwise the attempt is **owned**.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from msgspec import Struct

from amends.compensators.core.effects import LedgerEntry
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.children import VERDICT
from amends.schemas.attributes.lanes import WITHDRAWN
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.attributes.undos import COVERED_BY, REPORTED_DONE
from amends.schemas.commands import ResendCommand, UndoCommand, UndoEntry
from amends.schemas.facts import (
    ACCEPTED,
    UNKNOWN_OFFSET,
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.shared_work import Verdict
from amends.schemas.rules.undo_requests import CONFIRM

CLOSING = frozenset({UndoStatus.UNDONE, UndoStatus.NOTHING_TO_UNDO})
SETTLES_OTHERS = frozenset({Decision.RETRY, Decision.EDIT_ARGS, Decision.MARK_UNDONE})
"""Operator decisions on one undo that may also close the undos that it covers."""


class Owned(Struct, frozen=True):
    """The attempt belongs to this compensator, and the plan that granted it is still valid."""


class Released(Struct, frozen=True):
    """The attempt belongs to this compensator but must not run, because the plan may be stale."""

    reason: str


class Lost(Struct, frozen=True):
    """The attempt belongs to another compensator or has ended. `closed` is set if the undo is known to be closed."""

    closed: bool


OwnershipResult = Owned | Released | Lost


def check_undo_ownership(
    command: UndoCommand, entry: UndoEntry, owner: str, own_offset: int, events: Sequence[LedgerEntry]
) -> OwnershipResult:
    """Decide whether `owner`, whose STARTED is at `own_offset`, may run the attempt in `entry`."""
    before = [found.event for found in events if command.as_of < found.offset < own_offset]
    if not before:
        return Owned()
    if any(_closes(event, entry) for event in before):
        return Lost(closed=True)
    if any(_preempts(event, entry, owner) for event in before):
        return Lost(closed=False)
    reasons = (_stale_plan_reason(event, command, entry) or _overlaps(event, entry, owner) for event in before)
    reason = next((reason for reason in reasons if reason), None) or _stopped(before, command, entry)
    return Owned() if reason is None else Released(reason)


def _closes(event: LedgerEvent | None, entry: UndoEntry) -> bool:
    if not isinstance(event, UndoEvent) or (event.step_id, event.generation) != (entry.step_id, entry.generation):
        return False
    # From an earlier attempt, only UNDONE closes the undo. From this or a later one, NOTHING_TO_UNDO does too.
    earlier = event.attempt < entry.attempt
    return event.status is UndoStatus.UNDONE if earlier else event.status in CLOSING


def _preempts(event: LedgerEvent | None, entry: UndoEntry, owner: str) -> bool:
    own = (entry.generation, entry.attempt)
    match event:
        case None:  # an unreadable record may be another compensator's STARTED
            return True
        case UndoEvent(step_id=entry.step_id):
            other = (event.generation, event.attempt)
            # A retried write can put this compensator's own STARTED in the ledger twice.
            mine = event.status is UndoStatus.STARTED and event.owner == owner
            return other > own or (other == own and not mine)
        case Timeout(kind=TimeoutKind.UNDO, step_id=entry.step_id, generation=int(), undo_attempt=int()):
            return (event.generation, event.undo_attempt) >= own
        case _:
            return False


def _stale_plan_reason(event: LedgerEvent | None, command: UndoCommand, entry: UndoEntry) -> str | None:
    match event:
        case StepEvent(status=StepStatus.STARTED) if _same_run(event.workflow_offset, command.workflow_offset):
            return f"step {event.step_id} ({event.tool_name}) started after the undo was planned"
        case WorkflowEvent(status=WorkflowStatus.CHILD_STARTED, detached=False) if _same_run(
            event.workflow_offset, command.workflow_offset
        ):
            return f"child {event.child_workflow_id} was announced after the undo was planned"
        case Timeout(kind=TimeoutKind.WINDOW, step_id=entry.step_id) if WITHDRAWN in event.attributes:
            return "its tool or lane was paused after the undo was planned"
        case Timeout(kind=TimeoutKind.WINDOW, step_id=entry.step_id):  # a closed window needs an operator
            return "the undo window ran low or closed after the undo was planned"
        case WorkflowEvent() | StepEvent() | Timeout() if _may_widen_rollback(event, command):
            return "more steps may have been marked for compensation after the undo was planned"
        case Resolution() if _is_operator_decision_on(event, entry.step_id):
            return f"{event.by} decided {event.decision.value} after the undo was planned"
        case Resolution() if _may_be_late_finding(event, command, entry):
            return f"a probe found the effect of step {event.step_id} after the undo was planned"
        case UndoEvent(step_id=entry.step_id, status=UndoStatus.UNDONE):
            return f"generation {event.generation} turned out to be undone after the undo was planned"
        case UndoEvent(step_id=entry.step_id, status=UndoStatus.UNKNOWN) if not entry.polls and _is_accepted(event):
            return f"the service's acceptance of attempt {event.attempt} was recorded after the undo was planned"
        case UndoEvent(step_id=entry.step_id) if REPORTED_DONE in event.attributes:
            return f"the success of attempt {event.attempt} was recorded after the undo was planned"
        case UndoEvent(step_id=entry.step_id, generation=entry.generation, status=UndoStatus.FAILED):
            return f"attempt {event.attempt} turned out to have failed after the undo was planned"
        case _:
            return None


def _overlaps(event: LedgerEvent | None, entry: UndoEntry, owner: str) -> str | None:
    """Detect an overlap with a covering undo. No plan contains both, but an older plan's command may still run."""
    if not isinstance(event, UndoEvent) or event.owner == owner:
        return None
    if event.step_id in entry.covered_by and event.status in (UndoStatus.STARTED, UndoStatus.UNDONE):
        return f"the undo of step {event.step_id} ({event.tool_name}), which may cover this one, came first"
    if entry.step_id in event.attributes.get(COVERED_BY, "").split():
        return f"the undo of step {event.step_id} ({event.tool_name}), which this one may cover, came first"
    return None


def _stopped(before: Sequence[LedgerEvent | None], command: UndoCommand, entry: UndoEntry) -> str | None:
    """Detect that the batch has stopped at an earlier undo.

    When an attempt ends without closing its undo, the processor reassigns the concurrency slots of the rest of the
    batch. They are not returned if that undo later turns out to have succeeded.
    """
    for earlier in takewhile(lambda each: each.step_id != entry.step_id, command.entries):
        name = earlier.step_id, earlier.generation, earlier.attempt
        first_end = next((event for event in before if _ended(event) == name), None)
        has_closed = isinstance(first_end, UndoEvent) and first_end.status in CLOSING
        if first_end is not None and not has_closed:
            return f"its batch had stopped at the undo of step {earlier.step_id} ({earlier.tool_name})"
    return None


def _ended(event: LedgerEvent | None) -> tuple[str | None, int | None, int | None] | None:
    """Return the step, generation and attempt that an event ends, or None."""
    match event:
        case UndoEvent() if event.status is not UndoStatus.STARTED:
            return event.step_id, event.generation, event.attempt
        case Timeout(kind=TimeoutKind.UNDO):
            return event.step_id, event.generation, event.undo_attempt
        case _:
            return None


def _may_widen_rollback(event: WorkflowEvent | StepEvent | Timeout, command: UndoCommand) -> bool:
    """Return whether the event may have widened the rollback since the command was planned.

    If so, a retried undo could run before the undos of steps that the agent has made since. A repeated event cannot
    cause releases indefinitely: it either names an ended epoch or, as an operator's or parent's request for a full
    rollback, finds all steps already marked.
    """
    if command.whole or not _same_run(event.workflow_offset, command.workflow_offset):
        return False
    is_current = event.epoch >= command.epoch
    match event:
        case WorkflowEvent(status=WorkflowStatus.ROLLBACK_REQUESTED, savepoint=None) if event.writer is not Party.AGENT:
            return True  # regardless of the epoch
        case WorkflowEvent(status=WorkflowStatus.HEARTBEAT):
            return event.attributes.get(UNDO_REQUEST) == CONFIRM or event.attributes.get(VERDICT) == Verdict.UNDO
        case WorkflowEvent(status=WorkflowStatus.FAILED | WorkflowStatus.ROLLBACK_REQUESTED):
            return is_current
        case WorkflowEvent(status=WorkflowStatus.SUCCEEDED) if event.attributes.get(ABANDONED):
            return is_current  # the abandoned calls are marked for compensation
        case StepEvent(status=StepStatus.FAILED):  # it may have exceeded `failed_calls_max`
            return is_current
        case Timeout(kind=TimeoutKind.HEARTBEAT | TimeoutKind.DEADLINE):
            return is_current
        case _:
            return False


def _may_be_late_finding(event: Resolution, command: UndoCommand, entry: UndoEntry) -> bool:
    """Return whether a probe has found another call, which the plan may have left out as absent.

    A call's first probe does not count, because the plan has allowed for a call whose outcome was still unknown.
    """
    is_other_call = event.step_id != entry.step_id and _same_run(event.workflow_offset, command.workflow_offset)
    was_probed_before = (event.probe_number or 0) > 0
    return event.decision is Decision.PRESENT and is_other_call and was_probed_before


def _is_accepted(event: UndoEvent) -> bool:
    return event.error is not None and event.error.type == ACCEPTED


def _is_operator_decision_on(event: Resolution, step_id: str) -> bool:
    """Return whether an operator decided on this undo, on the whole workflow, or on an undo that may cover this one.

    A probe's evidence is not a decision.
    """
    if event.writer is Party.COMPENSATOR or event.unread_offset is not None:
        return False
    return event.step_id in (step_id, None) or event.decision in SETTLES_OTHERS


def _same_run(event_offset: int, command_offset: int) -> bool:
    return event_offset in (UNKNOWN_OFFSET, command_offset)


def find_resend_obstacle(
    command: ResendCommand, attempt: str, own_offset: int, events: Sequence[LedgerEntry]
) -> str | None:
    """Return why the re-send whose STARTED is at `own_offset` must not be sent, or None if it may be.

    No other compensator shares the attempt id, so the caller can always end the attempt with NOT_EXECUTED.
    """
    before = [found.event for found in events if command.as_of < found.offset < own_offset]
    reasons = (_resend_obstacle(event, command, attempt) for event in before)
    return next((reason for reason in reasons if reason), None)


def _resend_obstacle(event: LedgerEvent | None, command: ResendCommand, attempt: str) -> str | None:
    match event:
        case None:
            return "an unreadable record precedes it in the ledger"
        case StepEvent(step_id=command.step_id, status=StepStatus.STARTED):
            known = event.attempt == attempt or event.attempt in command.attempts
            return None if known else f"attempt {event.attempt} of the step started first"
        case StepEvent(step_id=command.step_id, status=StepStatus.SUCCEEDED):
            return "the step is known to have happened"
        case UndoEvent(step_id=command.step_id):
            return "the undo of the step has begun"
        case Timeout(kind=TimeoutKind.RECONCILIATION, step_id=command.step_id):
            return "the time allowed for reconciliation has run out"
        case Resolution(step_id=command.step_id) if event.decision is not Decision.UNKNOWN:
            return f"{event.by} resolved the step as {event.decision.value}"
        case _:
            return None
