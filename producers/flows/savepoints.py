"""The flows that take a savepoint and roll back to one. No I/O.

take  AwaitStatus -> AwaitPendingWrites -> MatchSavepoint -> WriteEvent(SAVEPOINT) -> KeepSavepoint
      Pending writes are flushed first, because a missing outcome would make the savepoint void.
undo  AwaitStatus -> AwaitPendingWrites -> ReplayRollback -> WriteEvent(ROLLBACK_REQUESTED) -> AwaitRollback
      -> (ReadOthers -> LoadHistory) -> ContinueInEpoch
      The agent's calls are rejected until the processor reports that every step is undone or awaits an operator.

A resume replays a finished rollback if it makes the same calls and gives the same `reason`. With another path, or a
child before `undo_to`, it gets `Rejected`, so the agent must skip that part when it resumes.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

from amends.producers.flows.intent import ScopeConfig, workflow_event
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Acknowledged,
    AwaitPendingWrites,
    AwaitRollback,
    AwaitStatus,
    ContinueInEpoch,
    Diverged,
    DoubtSavepoint,
    Effect,
    Instant,
    KeepSavepoint,
    ListSavepoints,
    LoadHistory,
    MatchSavepoint,
    QueueEvent,
    ReadClock,
    ReadOthers,
    ReplayRollback,
    StatusView,
    Unwritten,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import HistoryGone
from amends.producers.model.rollback_report import Story, build_rollback_report
from amends.producers.model.savepoints import LedgerPosition, SavepointRef, is_rolled_back
from amends.schemas._record import replace
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowStatus
from amends.schemas.rules.savepoints import PARTIAL_ROLLBACKS_MAX
from amends.tools.errors import LedgerUnavailable

SAVEPOINT_CHARACTERS_MAX = 200

SavepointFlow = Generator[Effect, Any]
UndoFlow = Generator[Effect, Any, Story]
AskFlow = Generator[Effect, Any]


def check_name(name: str) -> None:
    """Raise `ValueError` unless `name` is a valid savepoint name."""
    if not name or len(name) > SAVEPOINT_CHARACTERS_MAX:
        raise ValueError(f"a savepoint name must have 1 to {SAVEPOINT_CHARACTERS_MAX} characters, not {len(name)}")


def savepoint_flow(config: ScopeConfig, name: str) -> SavepointFlow:
    """Take a savepoint.

    If the write is uncertain or interrupted, the name cannot be rolled back to until it is taken again, because the
    processor uses the last savepoint of each name.

    Raises:
        LedgerUnavailable, WorkflowTurned, Rejected: The savepoint was not taken.
        LedgerUncertain: The savepoint may have been taken.
    """
    status = yield from require_running(config, or_has_finished=True)
    if not status.known:
        raise error_messages.epoch_ended(config.workflow_id, status, f"savepoint {name!r} was not taken.")
    if (yield MatchSavepoint(name, status)):
        return
    if status.phase is not Phase.RUNNING:
        raise error_messages.finished(config.workflow_id, status)
    now: Instant = yield ReadClock()
    event = workflow_event(
        config, status, WorkflowStatus.SAVEPOINT, now.wall_ms, instance=config.instance, savepoint=name
    )
    try:
        write: Write = yield WriteEvent(event)
    except GeneratorExit:
        raise
    except BaseException:
        yield DoubtSavepoint(name)
        raise
    if not isinstance(write, Acknowledged):
        if not isinstance(write, Unwritten):
            yield DoubtSavepoint(name)
        raise error_messages.not_written(
            f"savepoint {name!r} of workflow {config.workflow_id!r}",
            write,
            "SAVEPOINT",
            "The savepoint was not taken.",
            if_uncertain="Take the savepoint again before rolling back to it.",
        )
    yield KeepSavepoint(name, status.epoch, write.offset)


def undo_to_flow(config: ScopeConfig, name: str, reason: str, within_ms: int) -> UndoFlow:
    """Request a rollback to a savepoint and wait for it.

    Raises:
        Rejected: The savepoint is unknown or ambiguous, the workflow has had too many rollbacks, a resumed agent
            cannot replay this one, or it has left a call.
        AlreadyRunning: Another agent has resumed the workflow, and this agent has missed a rollback.
        LedgerUnavailable: No rollback was requested.
        WorkflowTurned: The whole workflow is being rolled back.
        NotConfirmed: The rollback was requested but has not finished, or the ledger could not be read after it.
    """
    status = yield from require_running(config, or_has_finished=True)
    may_be_replay = status.known and status.turns
    replayed = (yield ReplayRollback(name, reason, status)) if may_be_replay else None
    if isinstance(replayed, StatusView):
        return build_rollback_report(name, replayed)
    if isinstance(replayed, Diverged):
        raise error_messages.diverged(config.workflow_id)
    if status.phase is not Phase.RUNNING:
        raise error_messages.finished(config.workflow_id, status)
    if status.superseded and not status.known:  # it may have missed several rollbacks, and would hear of only the last
        raise error_messages.has_live_owner(config.workflow_id, has_run=True)
    before = status if status.known else replace(status, epoch=status.epoch - 1, turns=status.turns[:-1])
    known: dict[str, SavepointRef] = yield ListSavepoints(before)
    if name not in known:
        raise error_messages.no_savepoint(config.workflow_id, name, tuple(known))
    if not known[name].is_clear:
        raise error_messages.unclear_savepoint(config.workflow_id, name)
    if len(before.turns) >= PARTIAL_ROLLBACKS_MAX:  # the processor would undo everything
        raise error_messages.too_many_rollbacks(config.workflow_id, len(before.turns))
    # If there is a rollback that the agent has not seen, this waits for it: a request for an ended epoch starts no
    # other.
    end = yield from _roll_back(config, before, name, reason, within_ms)
    ends = [end]
    # another party's rollback came first and was too short
    while not _reaches(end, before.epoch, name, known[name].offset):
        end = yield from _roll_back(config, end, name, reason, within_ms)
        ends.append(end)
    ends[-1] = _with_savepoint_reached(end, before.epoch, known)
    has_left_a_call: bool = yield ContinueInEpoch(ends[-1], name)
    if has_left_a_call:
        raise error_messages.rollback_fell_short(config.workflow_id, name)
    return build_rollback_report(name, *ends)


def _with_savepoint_reached(end: StatusView, epoch: int, known: dict[str, SavepointRef]) -> StatusView:
    """Return a status that names the earliest savepoint that a rollback of `epoch` or a later epoch has reached.

    A status record names only the last rollback's target. A failure past the pivot has none, and undoes nothing.
    """
    if end.savepoint:
        return end
    earliest = min((turn.offset for turn in end.turns if turn.epoch >= epoch), default=None)
    name = next((name for name, savepoint in known.items() if savepoint.offset == earliest), "")
    return replace(end, savepoint=name)


def _reaches(end: StatusView, epoch: int, name: str, offset: int) -> bool:
    """Return whether a rollback of `epoch` or a later epoch reached the savepoint or an earlier point.

    Status records from older releases list no rollbacks, and count as having reached it.
    """
    return end.savepoint == name or not end.turns or is_rolled_back((LedgerPosition(epoch, offset + 1),), end.turns)


def _roll_back(
    config: ScopeConfig, status: StatusView, name: str, reason: str, within_ms: int
) -> Generator[Effect, Any, StatusView]:
    """Request the end of the current epoch, and return the status once that rollback has finished.

    The rollback may be another party's, if its request came first.
    """
    now: Instant = yield ReadClock()
    event = workflow_event(
        config,
        status,
        WorkflowStatus.ROLLBACK_REQUESTED,
        now.wall_ms,
        instance=config.instance,
        savepoint=name,
        reason=reason,
    )
    write: Write = yield WriteEvent(event)
    if isinstance(write, Unwritten):
        subject = f"rollback of workflow {config.workflow_id!r} to savepoint {name!r}"
        raise error_messages.not_written(subject, write, "ROLLBACK_REQUESTED", "No rollback was requested.")
    if not isinstance(write, Acknowledged):
        yield QueueEvent(event)  # the request names its epoch, so a duplicate has no effect
    asked_at = write.offset if isinstance(write, Acknowledged) else None
    end: StatusView | None = yield AwaitRollback(status.epoch, asked_at, within_ms)
    if end is None:
        raise error_messages.rollback_unfinished(config.workflow_id, name, within_ms)
    if end.phase in error_messages.ROLLBACK_PHASES:
        raise error_messages.workflow_rolled_back(
            config.workflow_id, end, f"the rollback did not stop at savepoint {name!r}."
        )
    if end.phase is Phase.SUCCEEDED:  # another agent reported success
        raise error_messages.finished(config.workflow_id, end)
    if isinstance(write, Acknowledged):
        # Within one epoch, equal calls from two processes share an idempotency key. Across epochs they do not, so learn
        # what the others did before continuing.
        may_have_predecessor = not (status.known or status.own)  # one that had seemed gone may have asked first
        try:
            history = yield ReadOthers(write.offset, now.elapsed_ms, may_have_predecessor)
        except HistoryGone:
            raise  # another try cannot help
        except LedgerUnavailable as error:  # it would tell the agent that nothing was done
            raise error_messages.unread_after_rollback(config.workflow_id, name) from error
        yield LoadHistory(history)
    return end


def undo_all_flow(config: ScopeConfig, reason: str) -> AskFlow:
    """Request a rollback of the whole workflow, without waiting for it to finish."""
    status = yield from require_running(config)
    now: Instant = yield ReadClock()
    event = workflow_event(
        config, status, WorkflowStatus.ROLLBACK_REQUESTED, now.wall_ms, instance=config.instance, reason=reason
    )
    write: Write = yield WriteEvent(event)
    if isinstance(write, Unwritten):
        subject = f"rollback of workflow {config.workflow_id!r}"
        raise error_messages.not_written(subject, write, "ROLLBACK_REQUESTED", "No rollback was requested.")
    if not isinstance(write, Acknowledged):
        yield QueueEvent(event)


def observed_savepoint_flow(config: ScopeConfig, status: StatusView, name: str) -> SavepointFlow:
    """Record a savepoint in observe mode, without waiting."""
    now: Instant = yield ReadClock()
    yield QueueEvent(
        workflow_event(config, status, WorkflowStatus.SAVEPOINT, now.wall_ms, instance=config.instance, savepoint=name)
    )


def observed_undo_flow(config: ScopeConfig, status_view: StatusView, name: str, reason: str) -> UndoFlow:
    """Record a rollback request in observe mode, where nothing is undone."""
    now: Instant = yield ReadClock()
    status = WorkflowStatus.ROLLBACK_REQUESTED
    yield QueueEvent(
        workflow_event(
            config, status_view, status, now.wall_ms, instance=config.instance, savepoint=name, reason=reason
        )
    )
    return NOT_UNDONE


NOT_UNDONE = Story("Nothing was undone: amends is in observe or off mode.")


def require_running(config: ScopeConfig, *, or_has_finished: bool = False) -> Generator[Effect, Any, StatusView]:
    """Return the status of a workflow that can continue, once its pending events are written."""
    status: StatusView | None = yield AwaitStatus(is_required=True)
    if status is None:
        raise error_messages.no_processor(config.workflow_id, config.standing_within_ms)
    if status.phase in error_messages.ROLLBACK_PHASES:
        raise error_messages.workflow_rolled_back(config.workflow_id, status, "it cannot continue.")
    if status.phase is not Phase.RUNNING and not or_has_finished:
        raise error_messages.finished(config.workflow_id, status)
    if not (yield AwaitPendingWrites()):
        raise error_messages.writes_pending(config.workflow_id, config.owed_within_ms)
    return status
