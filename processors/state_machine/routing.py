"""Decide which run of a workflow id an event belongs to.

- State is keyed by workflow id and start offset. An event belongs to the run that it names. If it names none, it
  belongs to the newest run, or to no run once that run's grace period is over.
- A STARTED begins a new run if the id has no run, if its run has been closed for longer than the grace period, or if
  it retries that run (`schemas.rules.jobs`). Otherwise it resumes that run or is rejected. The STARTED of a child that
  a resumed parent reaches again names its run.
- A parent's rollback request belongs to the child announced at the offset that the request names, because an unrelated
  workflow may use the same id. A child that is not loaded is searched for in the ledger.
- Routing depends only on the ledger. The grace period is measured in append times, from the closing event to the event
  being routed. Eviction does not affect the result, so a restarted processor decides the same.

An event with no run opens a `stray` incident. Eviction comes one minute after the grace period, to allow for append
times that go back after a leader change.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import CLOSED_PHASES, FINISHING, NOT_STARTED, RUNNING, Header
from amends.processors.store.workflow_store import Slot, WorkflowStore
from amends.processors.transitions import child_side
from amends.processors.transitions.reducer import is_last_part
from amends.schemas.attributes.decisions import KIND
from amends.schemas.attributes.jobs import AFTER_RUN
from amends.schemas.commands import Phase
from amends.schemas.facts import (
    UNKNOWN_OFFSET,
    LedgerEvent,
    Resolution,
    Snapshot,
    StepEvent,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.shared_work import UNDECIDED

_OF_STEPS = frozenset({StepEvent, UndoEvent})
_OPEN = frozenset({RUNNING, FINISHING, Phase.TURNED})


class Unrouted(Enum):
    """The routing result for an event that belongs to no loaded run."""

    NEW = "begins a new run"
    NOBODY = "belongs to no run"
    FORGOTTEN = "names an evicted run"
    UNSEEN = "asks for a child that is not loaded"
    WAITING = "must wait for a pending replay"


def closed_at_ms(workflow: Workflow) -> int | None:
    """Return when the workflow's grace period began, or None if anything in it is still open."""
    header = workflow.header
    if header.replay.unread or workflow.list_open_incidents():
        return None
    if header.phase is NOT_STARTED:
        return max((t.closed_at_ms or 0 for t in header.incidents), default=0)
    if header.phase not in CLOSED_PHASES or workflow.is_compensating or header.is_reviewing:
        return None
    if header.undo_request.order and header.undo_request.order.is_held:  # the older tasks have yet to hear from it
        return None
    if (
        header.relatives.sharing is not None
        and header.relatives.sharing.verdict in UNDECIDED
        and not workflow.is_rolled_back
    ):
        return None
    return (
        header.grace_from_ms if header.chat.interruption or header.undo_request.undo_for_ms else header.closed_at_ms
    )  # saves a call


def is_past_grace(workflow: Workflow, at_ms: int, grace_ms: int) -> bool:
    """Whether the workflow has nothing open and has been closed for longer than `grace_ms` at `at_ms`."""
    if workflow.header.phase not in CLOSED_PHASES or at_ms <= workflow.header.grace_from_ms + grace_ms:
        return False
    return closed_at_ms(workflow) is not None


def route_event(
    slots: WorkflowStore, key: bytes, event: LedgerEvent, offset: int, at_ms: int, grace_ms: int
) -> Slot | Unrouted:
    """Return the run that the event at `offset` belongs to, or a `Unrouted` if it belongs to no loaded run."""
    held = slots.of(key)
    if len(held) == 1 and type(event) in _OF_STEPS:  # fast path for nearly all events
        slot = held[0]
        workflow = slot.workflow
        if (
            workflow is not None
            and slot.pending_replay is None
            and event.workflow_offset in (UNKNOWN_OFFSET, slot.started)
        ):
            header = workflow.header
            if header.phase in _OPEN and not header.superseded:
                return slot
    starts = child_side.may_begin(event)
    if starts and not held:
        return Unrouted.NEW
    if isinstance(event, WorkflowEvent) and child_side.is_request(event):
        return _route_parent_request(slots, held, event)
    named = event.workflow_offset
    if named != UNKNOWN_OFFSET and not starts:
        for slot in held:
            if slot.started == named and slot.pending_replay is None:
                is_gone = slots.hot(slot).header.phase is NOT_STARTED
                if is_gone and (has_pending_replay(held) or (isinstance(event, Snapshot) and is_last_part(event))):
                    break  # later events must not overtake a snapshot that waits for another run's replay
                return slot
    if isinstance(event, Resolution) and event.unread_offset is not None:
        blocked = _with_unread(slots, held, event.unread_offset)
        if blocked is not None:
            return blocked
    if named == UNKNOWN_OFFSET and event.attributes.get(KIND) == "stray":  # the id may have had a run since
        return Unrouted.NOBODY
    if starts and _follows_undone_run(slots, key, event, offset):
        return Unrouted.WAITING if has_pending_replay(held) else Unrouted.NEW
    if named == UNKNOWN_OFFSET or starts:
        return _route_to_newest(slots, key, offset, at_ms, grace_ms, starts=starts)
    if has_pending_replay(held):
        return Unrouted.WAITING
    return Unrouted.FORGOTTEN if 0 <= named < offset else Unrouted.NOBODY


def route_unreadable(slots: WorkflowStore, key: bytes, offset: int, at_ms: int, grace_ms: int) -> Slot | Unrouted:
    """Route an unreadable record, which is assumed to belong to the newest run."""
    return _route_to_newest(slots, key, offset, at_ms, grace_ms, starts=False)


def find_redrive_target(slots: WorkflowStore, key: bytes, unread_offset: int) -> Slot | None:
    """Return the run that is blocked by the unreadable record at `unread_offset`."""
    return _with_unread(slots, slots.of(key), unread_offset)


def find_newest_run(slots: WorkflowStore, key: bytes, offset: int) -> Slot | None:
    """Return the loaded run, open or closed, that was the newest of its id at `offset`."""
    for slot in reversed(slots.of(key)):
        if slot.pending_replay is None and slot.started != NOWHERE and is_in_use_at(slots.hot(slot).header, offset):
            return slot
    return None


def find_later_runs(slots: WorkflowStore, run: Slot, at_ms: int, grace_ms: int) -> Iterator[Workflow]:
    """Yield the runs of an id that began after `run`, except those that may have been evicted by `at_ms`."""
    for slot in slots.of(run.workflow_key):
        is_loaded_successor = slot.started > run.started and slot.pending_replay is None
        if is_loaded_successor and not is_past_grace(slots.hot(slot), at_ms, grace_ms):
            yield slots.hot(slot)


def is_in_use_at(header: Header, offset: int) -> bool:
    """Whether the run has begun and had not been superseded at `offset`."""
    return header.phase is not NOT_STARTED and (not header.superseded or offset < header.replay.superseded_offset)


def has_pending_replay(held: tuple[Slot, ...]) -> bool:
    return any(slot.pending_replay is not None for slot in held)


def find_child_placeholder(slots: WorkflowStore, key: bytes, event: WorkflowEvent) -> Slot | None:
    """Return the placeholder left by a rollback request that arrived before this child's STARTED."""
    if event.status is not WorkflowStatus.STARTED:
        return None
    for slot in slots.of(key):
        if slot.pending_replay is None and child_side.is_placeholder_for(slots.hot(slot).header, event):
            return slot
    return None


def _follows_undone_run(slots: WorkflowStore, key: bytes, started: LedgerEvent, offset: int) -> bool:
    newest = find_newest_run(slots, key, offset)
    if newest is None or started.attributes.get(AFTER_RUN) != str(newest.started):
        return False
    return slots.hot(newest).header.phase is Phase.COMPENSATED


def _route_parent_request(slots: WorkflowStore, held: tuple[Slot, ...], request: WorkflowEvent) -> Slot | Unrouted:
    """Route a parent's rollback request. A run with the same id under another parent is a different workflow."""
    pending = has_pending_replay(held)
    for slot in reversed(held):
        if slot.pending_replay is None and child_side.is_asked(
            parent_link := slots.hot(slot).header.parent_link, request
        ):
            # A started child's own events do not wait for the replay, so a buffered request would come too late.
            return Unrouted.WAITING if pending and parent_link is not None and parent_link.is_placeholder else slot
    return Unrouted.WAITING if pending else Unrouted.UNSEEN


def _route_to_newest(
    slots: WorkflowStore, key: bytes, offset: int, at_ms: int, grace_ms: int, *, starts: bool
) -> Slot | Unrouted:
    newest = find_newest_run(slots, key, offset)
    if newest is not None and not is_past_grace(slots.hot(newest), at_ms, grace_ms):  # independent of eviction
        return newest
    # An event after the newest run's grace period is an orphan. Buffering it could route it to that run, if the run
    # reopens in the meantime.
    if has_pending_replay(slots.of(key)) and (starts or newest is None):
        return Unrouted.WAITING
    return Unrouted.NEW if starts else Unrouted.NOBODY


def _with_unread(slots: WorkflowStore, held: tuple[Slot, ...], unread_offset: int) -> Slot | None:
    for slot in held:
        if slot.pending_replay is None and unread_offset in slots.hot(slot).header.replay.unread:
            return slot
    return None
