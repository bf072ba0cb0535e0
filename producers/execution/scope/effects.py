"""Performs the effects that the flows of one open workflow request."""

from __future__ import annotations

import asyncio
import inspect
import os
import threading
from collections.abc import Awaitable, Callable, Generator
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from amends.common.monitoring.tracing import Span
from amends.producers.execution import clock
from amends.producers.execution.captures import TreeCaptures
from amends.producers.execution.drivers import LATER, drive, drive_async, in_own_thread, start_thread, unwrap_result
from amends.producers.execution.late_start import LateStart
from amends.producers.execution.scope.events import EventTracker, Process
from amends.producers.execution.scope.heartbeats import Heartbeats
from amends.producers.execution.scope.status import StatusTracker
from amends.producers.execution.task_lookup import TaskLookup
from amends.producers.flows.child_workflows import STOPPED_LEASE_MS, ReferenceFlow, reference_flow
from amends.producers.flows.lifecycle import (
    Opening,
    require_own_workflow,
)
from amends.producers.flows.tool_call import CallGuard
from amends.producers.model import error_messages
from amends.producers.model.effects import (
    Acknowledged,
    Admit,
    AdmitAgain,
    AskPreflight,
    AwaitApproval,
    AwaitEnd,
    AwaitPendingWrites,
    AwaitProcessed,
    AwaitReport,
    AwaitRollback,
    AwaitStatus,
    Effect,
    FindJob,
    Follow,
    Invoke,
    LoadHistory,
    QueueEvent,
    Raised,
    ReadClock,
    ReadHistory,
    ReadImage,
    ReadLastStatus,
    ReadOthers,
    ReadStatus,
    Result,
    Returned,
    StatusView,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import ChecksOffsets, History, KnownJob
from amends.producers.model.outcome import not_executed
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Contract
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.keys import SALT_SUFFIX, digest
from amends.tools.errors import ContractError, LedgerUnavailable

Look = AwaitStatus | AwaitEnd | AwaitRollback | AwaitPendingWrites | AwaitProcessed | AwaitApproval | AwaitReport
_LOOKS = (AwaitStatus, AwaitEnd, AwaitRollback, AwaitPendingWrites, AwaitProcessed, AwaitApproval, AwaitReport)
_ALWAYS_LATER = frozenset(
    {WriteEvent, Invoke, ReadImage, AskPreflight, Follow, ReadHistory, ReadLastStatus, FindJob}
    | {AwaitEnd, AwaitRollback, AwaitApproval, AwaitReport}
)
EVENT_EFFECTS = (WriteEvent, QueueEvent)

AroundTool = Callable[[str, Callable[[str], Any]], AbstractContextManager[Callable[[str], Any]]]


_process_id = os.getpid()


def _after_fork_in_child() -> None:
    global _process_id
    _process_id = os.getpid()  # cached, because every call checks it


os.register_at_fork(after_in_child=_after_fork_in_child)


class Scope:
    """The state of one `with workflow(...)` block. Any number of threads and tasks may use it concurrently."""

    is_closed = False  # the block has ended, or could not be entered
    has_succeeded = False  # the block has ended with a report of success, and no rollback was known then
    guard: CallGuard | None = None
    captures: TreeCaptures | None = None  # set once this block or one inside it makes a call with a capture
    has_referred = False  # a child may have started
    span: Span | None = None  # the workflow's span, if the process has a tracer provider
    around_tool: AroundTool | None = None  # set by a `HostedRuntime`
    on_call: Callable[[Contract], None] | None = None  # set by a runtime that checks lanes
    late_start: LateStart | None = None  # set while the start is put off, or has failed then

    def __init__(self, opening: Opening, process: Process) -> None:
        self.opening = opening
        self.config = opening.config
        self.process_id = _process_id
        self.is_left = False  # the block has ended; it would miss a rollback, so it starts no calls or children
        self.secrets: set[str] = set()  # from all calls, because an error can surface far from the call with the secret
        self.standing_within_ms = opening.config.standing_within_ms
        self._process = process
        self._ledger = process.ledger
        self._checker = self._ledger if isinstance(self._ledger, ChecksOffsets) else None
        self._interruptions = 0 if self._checker is None else self._checker.count_interruptions()
        self._lock = threading.RLock()
        self.status = StatusTracker(opening, self._lock)
        self.heartbeats = Heartbeats(opening, self.status, self._lock)
        self.events = EventTracker(opening, process, self.status, self.heartbeats, self._lock)
        self._parent: Scope | None = None
        self._unfollow: Callable[[], None] | None = None

    @property
    def latest_status(self) -> StatusView | None:
        """The workflow's current status, or None before the processor has confirmed this scope."""
        return self.status.latest

    @property
    def started_offset(self) -> int | None:
        """The offset of this scope's STARTED, once Kafka has acknowledged it."""
        return self.status.started_offset

    @property
    def run_id(self) -> str:
        """A digest of the scope that began the run. A scope that does not resume needs no status to know that."""
        salt = self.opening.mark + SALT_SUFFIX if self.status.latest is None else self.events.call_log.salt
        return digest(salt.encode())[:8]

    # --- effects ----------------------------------------------------------------------------------------------------

    def run[R](self, flow: Generator[Effect, Any, R]) -> R:
        """Perform the effects that `flow` yields in this thread, and return its result."""
        return drive(flow, self.perform, self.at_once_or_later)

    def run_async[R](self, flow: Generator[Effect, Any, R]) -> Awaitable[R]:
        """Async version of `run`."""
        return drive_async(flow, self.perform_async, self.at_once_or_later)

    def at_once_or_later(self, effect: Effect, on_event: Callable[[Effect], None] | None = None) -> Any:
        """Perform `effect` if it needs no waiting, or else return LATER.

        Args:
            on_event: Is first shown an effect that writes or queues an event.
        """
        if type(effect) is ReadClock:
            return clock.now()
        if on_event is not None and type(effect) in EVENT_EFFECTS:
            on_event(effect)
        if type(effect) in _ALWAYS_LATER:
            return LATER
        if type(effect) is ReadStatus:
            return self.status.latest
        if type(effect) is Admit:
            return self.events.admit(effect)
        if type(effect) is AwaitStatus:
            status = self.status.latest
            if self.late_start is not None:
                return LATER if effect.is_required else self._wait_result(effect, status)
            if status is None:
                return LATER
            return status if status.own and not status.is_foreign else self._wait_result(effect, status)
        if type(effect) is AwaitPendingWrites:
            return LATER if self.events.outbox else True
        if type(effect) is AwaitProcessed:
            return self.status.if_processed(effect.offset) or LATER
        if type(effect) is ReadOthers:
            return LATER if effect.surely or self.events.others.may_write() else ()
        if isinstance(effect, QueueEvent):
            return self.events.queue(effect.event)
        if isinstance(effect, AdmitAgain):
            return self.events.admit_again(effect)
        if isinstance(effect, LoadHistory):
            return self.events.load(effect.history, is_kept=effect.is_kept)
        with self._lock:
            return self.events.apply(effect)

    def perform(self, effect: Effect) -> Any:
        """Perform `effect`, blocking this thread if necessary."""
        if type(effect) is WriteEvent:
            write = self._ledger.write(self.events.outgoing(effect.event))
            answer = self.events.written(effect.event, write)
            if effect.event.status is StepStatus.STARTED and (started := self._find_call_to_check(effect, write)):
                self._refuse_call(started, self._find_offset_problem())
            return answer
        if (answer := self.at_once_or_later(effect)) is not LATER:
            return answer
        if isinstance(effect, Follow):
            self._unfollow = self._ledger.follow(self.config.workflow_id, self.events.observe_status)
            return None
        if (late_start := self.late_start) is not None and isinstance(effect, AwaitStatus):
            late_start.run()
        if isinstance(effect, AwaitPendingWrites) and self._checker is not None and self._checker.would_stall_loop():
            return False
        if isinstance(effect, _LOOKS):
            found = self.status.changed.wait(*self._looked_for(effect))
            if found is None and self._awaits_start(effect):
                self._require_known_ledger()
            return self._wait_result(effect, found)
        if isinstance(effect, ReadHistory):
            return self._read_history(effect)
        if isinstance(effect, ReadOthers):
            return self.events.read_others(effect)
        if isinstance(effect, AskPreflight):
            return _run_check(partial(_call_within, effect) if effect.within_ms else effect.check)
        if isinstance(effect, FindJob):
            return self._find_job(effect.workflow_id or self.config.workflow_id)
        assert isinstance(effect, ReadLastStatus), effect
        return self._read_last_status(effect)

    async def perform_async(self, effect: Effect) -> Any:
        """Perform an effect for which `at_once_or_later` returned LATER."""
        if isinstance(effect, WriteEvent):
            write = await self._ledger.write_async(self.events.outgoing(effect.event))
            answer = self.events.written(effect.event, write)
            if effect.event.status is StepStatus.STARTED and (started := self._find_call_to_check(effect, write)):
                self._refuse_call(started, await asyncio.to_thread(self._find_offset_problem))
            return answer
        if isinstance(effect, Follow):
            self._unfollow = await self._ledger.follow_async(self.config.workflow_id, self.events.observe_status)
            return None
        if (late_start := self.late_start) is not None and isinstance(effect, AwaitStatus):
            await in_own_thread(late_start.run)
        if isinstance(effect, _LOOKS):
            found = await self.status.changed.wait_async(*self._looked_for(effect))
            if found is None and self._awaits_start(effect):
                await asyncio.to_thread(self._require_known_ledger)
            return self._wait_result(effect, found)
        if isinstance(effect, ReadOthers):
            return await asyncio.to_thread(self.events.read_others, effect)
        if isinstance(effect, AskPreflight):
            return await _run_check_async(effect)
        if isinstance(effect, FindJob):
            return await self._find_job_async(effect.workflow_id or self.config.workflow_id)
        if isinstance(effect, ReadLastStatus):
            return await in_own_thread(lambda: self.perform(effect))
        assert isinstance(effect, ReadHistory), effect
        return await asyncio.to_thread(self._read_history, effect)

    def _find_call_to_check(self, effect: WriteEvent, write: Write) -> StepEvent | None:
        """Return a call's STARTED if a lost connection means that it may have been written to a copy of the ledger.

        Raises if its offset already shows that, because nothing would undo the call.
        """
        event = effect.event
        if type(write) is not Acknowledged or type(event) is not StepEvent:
            return None
        if write.offset <= event.workflow_offset:
            self._withdraw_call(event)
            raise error_messages.written_before_start(event.tool_name, event.workflow_id, event.workflow_offset)
        is_interrupted = self._checker is not None and self._checker.count_interruptions() != self._interruptions
        return event if is_interrupted else None

    def _refuse_call(self, started: StepEvent, problem: str) -> None:
        if problem:
            self._withdraw_call(started)
            raise error_messages.replaced_during_workflow(started.tool_name, started.workflow_id, problem)

    def _withdraw_call(self, started: StepEvent) -> None:
        self.events.queue(not_executed(started, "the ledger's offsets have changed", clock.wall_ms()))

    def _find_offset_problem(self) -> str:
        return "" if self._checker is None else self._checker.find_offset_problem(self.config.workflow_id)

    def _awaits_start(self, effect: Look) -> bool:
        if isinstance(effect, AwaitProcessed):
            return self.status.latest is None
        return isinstance(effect, AwaitStatus) and effect.is_required

    def _find_job(self, workflow_id: str) -> KnownJob | None:
        try:
            return TaskLookup(self._ledger, self.standing_within_ms).find_job(workflow_id)
        except LedgerUnavailable as error:
            if error.__cause__ is None:  # Kafka has answered
                self._require_known_ledger()
            raise

    async def _find_job_async(self, workflow_id: str) -> KnownJob | None:
        try:
            return await TaskLookup(self._ledger, self.standing_within_ms).find_job_async(workflow_id)
        except LedgerUnavailable as error:
            if error.__cause__ is None:
                await in_own_thread(self._require_known_ledger)
            raise

    def _require_known_ledger(self) -> None:
        """Raise if processors refuse this ledger. Asking only after their silence keeps the check off every start."""
        if self.events.starts is not None:
            self.events.starts.restrict(self.config.workflow_id)
        if problem := self._find_offset_problem():
            raise error_messages.ledger_replaced(self.config.workflow_id, problem)

    def _read_last_status(self, effect: ReadLastStatus) -> StatusRecord | None:
        if effect.workflow_id or self.opening.exclusive is None:
            return self._ledger.last_status(effect.workflow_id or self.config.workflow_id)
        # This raises if the processor is down. A STARTED would end the task's pause later, with nobody to continue.
        return TaskLookup(self._ledger, self.standing_within_ms).find(self.config.workflow_id, self.opening.thread)

    def _read_history(self, effect: ReadHistory) -> History:
        return self._ledger.history(effect.workflow_id or self.config.workflow_id, effect.from_offset, effect.to_offset)

    def _looked_for(self, effect: Look) -> tuple[Callable[[], Any], int]:
        if isinstance(effect, AwaitStatus):
            return self.status.if_confirmed, self.standing_within_ms
        if isinstance(effect, AwaitPendingWrites):
            return (lambda: True if not self.events.outbox else None), effect.within_ms or self.config.owed_within_ms
        if isinstance(effect, AwaitProcessed):
            offset = effect.offset
            return (lambda: self.status.if_processed(offset)), effect.within_ms
        if isinstance(effect, AwaitApproval):
            asked = effect
            return (lambda: self.status.if_decided(asked)), effect.within_ms
        if isinstance(effect, AwaitReport):
            wanted = effect
            return (lambda: self.status.if_accepted(wanted)), effect.within_ms
        epoch = effect.epoch
        if isinstance(effect, AwaitRollback):
            as_of = self.events.acknowledged_to if effect.offset is None else effect.offset
            closed = self.status.if_rollback_finished if effect.whole else self.status.if_plan_closed
            return (lambda: closed(epoch, as_of)), effect.within_ms
        return (lambda: self.status.if_ended(epoch)), effect.within_ms or self.config.confirm_within_ms

    def _wait_result(self, effect: Effect, found: Any) -> Any:
        if isinstance(effect, AwaitPendingWrites):
            return found is not None
        if isinstance(effect, AwaitStatus) and found is not None and self.status.started_offset is not None:
            require_own_workflow(self.opening, self.status.started_offset, found)
        return found

    # --- children ---------------------------------------------------------------------------------------------------

    def build_reference_flow(self, child_id: str | None = None) -> ReferenceFlow:
        """Return the flow that builds a parent reference for one child, or for any if `child_id` is None."""
        with self._lock:
            self.has_referred = True
            self.events.call_log.replay.note(None)
            finished = self.events.call_log.children.offset_range(child_id)
        return reference_flow(self.config, finished, self.events.deletion or self.events.deletion_before)

    def adopt(self, child: Scope) -> None:
        """Register a child started inside this scope, so that it learns of this workflow's rollbacks immediately."""
        with self._lock:
            child._parent = self
            self.events.adopt(child.events)
            self.status.adopt(child.status)
            self.heartbeats.adopt(child.heartbeats)

    def list_lineage(self) -> list[Scope]:
        """Return this scope, followed by those around it."""
        return [self] if self._parent is None else [self, *self._parent.list_lineage()]

    def share_captures(self) -> TreeCaptures:
        """Return the calls with a capture of this scope's tree."""
        above = self._parent and self._parent.share_captures()
        with self._lock:
            self.captures = self.captures or above or TreeCaptures()
            return self.captures

    def is_finished(self) -> bool:
        """Return whether this block and all those around it have succeeded, so that none awaits any further work."""
        return self.has_succeeded and (self._parent is None or self._parent.is_finished())

    def may_need_undo(self) -> bool:
        """Return whether a rollback may have anything to undo, in this workflow or in its children."""
        with self._lock:
            return self.events.has_child_work or self.events.call_log.may_need_undo()

    def has_shared_key(self) -> bool:
        """Return whether this scope or a nested child has a call to undo under a key that the program chose."""
        return self.events.call_log.has_shared_key

    # --- the end ----------------------------------------------------------------------------------------------------

    def idle(self) -> bool:
        """Return whether the scope has no background work left."""
        return self.heartbeats.idle() and not self.events.outbox

    def closed(self) -> None:
        """Stop the workflow's heartbeats, because its block has ended."""
        if self.status.latest is not None and self.status.latest.stopped:
            self.events.leave(STOPPED_LEASE_MS)
        if self._parent is not None and self.may_need_undo():
            self._parent.events.has_child_work = True
            self._parent.events.call_log.has_shared_key |= self.events.call_log.has_shared_key
        self.heartbeats.alive = False
        self.is_closed = True

    def forget(self) -> None:
        """Unsubscribe from status records and detach from the parent. Called once the scope is idle."""
        unfollow, self._unfollow = self._unfollow, None
        if unfollow is not None:
            unfollow()
        if self._parent is not None:
            with self._parent._lock:
                self._parent.status.release(self.status)
                self._parent.heartbeats.release(self.heartbeats)

    def is_of(self, process: Process) -> bool:
        """Return whether this scope writes its events through `process`."""
        return self._process is process

    def require_open(self) -> None:
        """Raise an `AmendsError` if this scope must start no more work, because it has ended or was inherited."""
        if self.process_id != _process_id:
            raise error_messages.another_process(self.config.workflow_id)
        if self.is_left:
            raise error_messages.left(self.config.workflow_id, self.status.latest)

    def inherited(self) -> bool:
        """Return whether this process is a fork of the one that opened the scope, and so must not act for it."""
        return self.process_id != _process_id


def _call_within(effect: AskPreflight) -> Any:
    def run() -> Result:
        try:
            return Returned(effect.check())
        except BaseException as error:
            return Raised(error)

    return unwrap_result(start_thread(run, "amends-check").result(effect.within_ms / 1000))


def _run_check(check: Callable[[], Any]) -> Result:
    try:
        answer = check()
        if inspect.iscoroutine(answer):
            answer.close()
            raise ContractError("it is a coroutine function, which a synchronous tool call cannot await")
        return Returned(answer)
    except BaseException as error:  # the flow re-raises it or rejects the call
        return Raised(error)


async def _run_check_async(effect: AskPreflight) -> Result:
    """Run a preflight check in a thread, because it may block, and await its result if that is awaitable."""
    try:
        answer = await asyncio.to_thread(partial(_call_within, effect) if effect.within_ms else effect.check)
        if inspect.isawaitable(answer):
            answer = await asyncio.wait_for(answer, effect.within_ms / 1000 or None)
        return Returned(answer)
    except BaseException as error:  # the flow re-raises it or rejects the call
        return Raised(error)
