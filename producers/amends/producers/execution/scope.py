"""The state of one open workflow in this process, and the code that performs the effects its flows request."""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import Any, Protocol

from msgspec import Struct

from amends.kafka.monitoring.tracing import Span
from amends.producers.deduplication.call_log import CallLog
from amends.producers.deduplication.family_deletions import build_deletion_notice, find_deletion
from amends.producers.deduplication.family_ids import FamilyIds
from amends.producers.deduplication.known_steps import STARTED
from amends.producers.execution import clock
from amends.producers.execution.concurrent_writers import ConcurrentWriters
from amends.producers.execution.condition import SharedCondition
from amends.producers.execution.drivers import LATER
from amends.producers.execution.outbox import Outbox, OutboxEvent
from amends.producers.flows.approval import is_about
from amends.producers.flows.child_workflows import STOPPED_LEASE_MS, ReferenceFlow, reference_flow, with_parent_rollback
from amends.producers.flows.lifecycle import (
    Opening,
    heartbeat,
    owns_workflow,
    require_own_workflow,
    unanswered_heartbeat,
)
from amends.producers.model import error_messages
from amends.producers.model.call_results import CallResults, Tracking
from amends.producers.model.effects import (
    Acknowledged,
    Admission,
    Admit,
    AdmitAgain,
    Admitted,
    AskPreflight,
    AwaitApproval,
    AwaitEnd,
    AwaitPendingWrites,
    AwaitProcessed,
    AwaitReport,
    AwaitRollback,
    AwaitStatus,
    ContinueInEpoch,
    DoubtSavepoint,
    Effect,
    Follow,
    KeepSavepoint,
    KnowsCall,
    ListAbandoned,
    ListResults,
    ListSavepoints,
    ListUnknown,
    LoadHistory,
    MatchSavepoint,
    Pending,
    QueueEvent,
    Raised,
    ReadClock,
    ReadHistory,
    ReadLastStatus,
    ReadOthers,
    ReadStatus,
    Recorded,
    Repeated,
    Result,
    Returned,
    StatusView,
    Withdraw,
    Write,
    WriteEvent,
)
from amends.producers.model.ledger import History, Ledger, filter_by_run
from amends.producers.model.outcome import build_step_heartbeat
from amends.producers.model.savepoints import LedgerPosition
from amends.schemas._record import replace
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.facts import (
    BEHIND,
    PAUSED,
    UNDO_UNRESOLVED,
    Failure,
    StepEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import SALT_SUFFIX, retried_step, salt_of
from amends.schemas.rules.abandoned_calls import ABANDONED, KEPT, steps_in
from amends.schemas.rules.approvals import ApprovalState
from amends.tools.errors import ContractError

logger = logging.getLogger(__name__)

Look = AwaitStatus | AwaitEnd | AwaitRollback | AwaitPendingWrites | AwaitProcessed | AwaitApproval | AwaitReport
_LOOKS = (AwaitStatus, AwaitEnd, AwaitRollback, AwaitPendingWrites, AwaitProcessed, AwaitApproval, AwaitReport)

AroundTool = Callable[["Scope", str, Callable[[str], Any]], AbstractContextManager[Callable[[str], Any]]]

EARLY_STATUSES_MAX = 64

_OVER = frozenset({Phase.SUCCEEDED, *error_messages.TURNED_PHASES})


_process_id = os.getpid()


def _after_fork_in_child() -> None:
    global _process_id
    _process_id = os.getpid()  # cached, because every call checks it


os.register_at_fork(after_in_child=_after_fork_in_child)


class Process(Protocol):
    """The part of `Runtime` that a scope uses."""

    @property
    def ledger(self) -> Ledger: ...
    def next_name(self, within: str) -> str: ...
    def hurry(self, lease_ms: int) -> None: ...


class OpenAttempt(Struct):
    """An attempt that is running."""

    started: StepEvent
    lease_ms: int
    beat_at_ms: int
    until_ms: int  # after this time the call counts as hung and gets no more heartbeats


class Scope:
    """The state of one `with workflow(...)` block. Any number of threads and tasks may use it concurrently."""

    span: Span | None = None  # the workflow's span, if the process has a tracer provider
    around_tool: AroundTool | None = None  # set by a `HostedRuntime`

    def __init__(self, opening: Opening, process: Process) -> None:
        self.opening = opening
        self.terms = opening.terms
        self.process_id = _process_id
        self.board = SharedCondition()
        self.standing: StatusView | None = None
        self.started_offset: int | None = None
        self.alive = False  # whether heartbeats are sent
        self.is_left = False  # the block has ended; it would miss a rollback, so it starts no calls or children
        self.is_pausing = False  # another heartbeat would end the pause and shorten the lease
        self.secrets: set[str] = set()  # from all calls, because an error can surface far from the call with the secret
        self.standing_within_ms = opening.terms.standing_within_ms
        self._process = process
        self._ledger = process.ledger
        self._lock = threading.RLock()
        self._call_log = CallLog(opening.terms.workflow_id, opening.call_id_prefix)
        self._results = CallResults(opening.tracking) if opening.undo_abandoned and not opening.observe else None
        self._outbox: Outbox | None = None  # created on first use: it is rarely needed, and forms a reference cycle
        self._open: dict[str, OpenAttempt] = {}
        self._sent_at_ms = 0
        self._folded_to = -1
        self.acknowledged_to = -1
        self._others = ConcurrentWriters(opening.instance, opening.terms.lease_ms, -1)
        self._announced: LedgerPosition | None = None  # position of CHILD_STARTED on the parent's partition
        self._children: set[Scope] = set()  # children started inside this scope that are not idle yet
        self._calls_until_ms = 0  # when its most recent call would count as hung
        self._parent: Scope | None = None
        self._made_ids = FamilyIds()  # shared with its parent and children in this process
        self._deletion = ""  # a call in this workflow or its children that destroyed data for good
        self._deletion_before = ""  # such a call that its parent knew of when it started
        self._early: list[WorkflowEcho] = []
        self._known_epoch: int | None = None  # the latest epoch that the agent knows about
        self._continued_in = -1  # the epoch in which it last continued after a rollback
        self._unfollow: Callable[[], None] | None = None

    # --- effects ----------------------------------------------------------------------------------------------------

    def at_once(self, effect: Effect) -> Any:
        """Perform an effect that needs no waiting."""
        if type(effect) in (ReadClock, ReadStatus, Admit):
            return AT_ONCE[type(effect)](self, effect)
        if isinstance(effect, QueueEvent):
            return self.queue(effect.fact)
        if isinstance(effect, Withdraw):
            with self._lock:
                self._call_log.withdraw(effect.admitted)
            return None
        if isinstance(effect, AdmitAgain):
            with self._lock:
                admission = self._call_log.admit_again(effect)
            return self._answered(admission)
        if isinstance(effect, LoadHistory):
            return self._load(effect.history)
        with self._lock:
            return self._apply_to_call_log(effect)

    def _admit(self, call: Admit) -> Admission:
        with self._lock:
            attempt = self._process.next_name(self.opening.instance)
            admission = self._call_log.admit(call, attempt, clock.wall_ms())
        if type(admission) is Admitted and admission.attempt != attempt:  # it names the step that it retries
            logger.warning(
                "workflow %r: %s is called again although an equal call (step %s) may have taken effect. The two "
                "cannot share an idempotency key, so the effect may happen twice, which opens an incident. Pass "
                "repeatable=True if they are separate calls, or give them one call_id if they are not.",
                self.terms.workflow_id,
                call.contract.tool_name,
                retried_step(admission.attempt),
            )
        return admission if self._results is None else self._answered(admission)

    def _answered(self, admission: Admission) -> Admission:
        """Keep the step of a call that is answered from the record, because the agent now relies on it."""
        if isinstance(admission, Recorded | Repeated):
            self.decide_on(admission.step_id, keep=True)
        elif isinstance(admission, Pending) and self._results is not None:
            with self._lock:
                self._results.meet(admission.step_id)
        return admission

    def _track_requests(self) -> None:
        """Begin to track requests in a scope that tracks no other calls. Most scopes never make one."""
        if self._results is None and not self.opening.observe:
            self._results = CallResults(Tracking.REQUESTS)

    def handle_errors(self, step_ids: Iterable[str] | None = None) -> None:
        """Note that the errors of these requests, or else of all in this scope, are handled, and tell later scopes."""
        with self._lock:
            status = self.standing
            handled = () if self._results is None else self._results.handle(step_ids)
        if handled and status is not None:
            self.queue(replace(heartbeat(self.terms, status, self.opening.instance, clock.wall_ms()), handled=handled))

    def handled(self) -> tuple[str, ...]:
        """Return the requests that a success does not depend on, because the program has handled their errors."""
        with self._lock:
            return () if self._results is None or self.standing is None else self._results.handled(self.standing)

    def decide_on(self, step_id: str, *, keep: bool) -> bool:
        """Keep or abandon a call, and queue an event that tells later scopes. Return False if the step is unknown."""
        with self._lock:
            results, status = self._results, self.standing
            if results is None or status is None or not results.knows(step_id):
                return False
            has_changed = results.keep(step_id) if keep else results.abandon(step_id)
        if has_changed:
            beat = heartbeat(self.terms, status, self.opening.instance, clock.wall_ms())
            self.queue(replace(beat, attributes={KEPT if keep else ABANDONED: step_id}))
        return True

    def _load(self, history: History) -> None:
        status = self.standing
        history = history if status is None else filter_by_run(history, status.workflow_offset)
        with self._lock:
            if any(isinstance(event, StepEvent) and event.is_request for _, event in history):
                self._track_requests()
            if self._results is not None:
                self._results.remember(history)
            self._call_log.remember(history)
        self._report_deletion(find_deletion(event for _, event in history))

    def _apply_to_call_log(self, effect: Effect) -> Any:
        if isinstance(effect, KnowsCall):
            return self._call_log.knows(effect.call_digest)
        if isinstance(effect, MatchSavepoint):
            return self._call_log.meet_savepoint(effect.name, effect.standing)
        if isinstance(effect, KeepSavepoint):
            return self._call_log.keep_savepoint(effect.name, LedgerPosition(effect.epoch, effect.offset))
        if isinstance(effect, DoubtSavepoint):
            return self._call_log.doubt_savepoint(effect.name)
        if isinstance(effect, ListSavepoints):
            return self._call_log.name_savepoints(effect.standing)
        if isinstance(effect, ContinueInEpoch):
            return self._continue_in_epoch(effect.standing)
        if isinstance(effect, ListAbandoned) and self._results is not None:
            return self._results.abandoned(effect.standing)
        if isinstance(effect, ListUnknown) and self._results is not None:
            return self._results.unknown(effect.standing)
        if isinstance(effect, ListResults) and self._results is not None:
            return self._results.results(effect.standing, effect.asked)
        raise AssertionError(f"unexpected effect: {effect}")

    def at_once_or_later(self, effect: Effect) -> Any:
        """Perform `effect` if it needs no waiting, or else return LATER."""
        do = AT_ONCE.get(type(effect))
        return self.at_once(effect) if do is None else do(self, effect)

    def _later(self, effect: Effect) -> Any:
        return LATER

    def _clock(self, effect: Effect) -> Any:
        return clock.now()

    def _status(self, effect: Effect) -> Any:
        return self.standing

    def _status_or_later(self, effect: AwaitStatus) -> Any:
        status = self.standing
        if status is None:
            return LATER
        return status if status.own else self._wait_result(effect, status)

    def _flushed_or_later(self, effect: AwaitPendingWrites) -> Any:
        return LATER if self._outbox else True

    def _processed_or_later(self, effect: AwaitProcessed) -> Any:
        return self._as_of(effect.offset) or LATER

    def _no_others_or_later(self, effect: ReadOthers) -> Any:
        return LATER if effect.surely or self._others.may_write() else ()

    def perform(self, effect: Effect) -> Any:
        """Perform `effect`, blocking this thread if necessary."""
        if type(effect) is WriteEvent:
            return self._written(effect.fact, self._ledger.write(self._track_outgoing(effect.fact)))
        if (answer := self.at_once_or_later(effect)) is not LATER:
            return answer
        if isinstance(effect, Follow):
            self._unfollow = self._ledger.follow(self.terms.workflow_id, self.observe_status)
            return None
        if isinstance(effect, _LOOKS):
            return self._wait_result(effect, self.board.wait(*self._looked_for(effect)))
        if isinstance(effect, ReadHistory):
            return self._read_history(effect)
        if isinstance(effect, ReadOthers):
            return self._read_others(effect)
        if isinstance(effect, AskPreflight):
            return _run_check(effect.check)
        assert isinstance(effect, ReadLastStatus), effect
        return self._ledger.last_status(self.terms.workflow_id)

    async def perform_async(self, effect: Effect) -> Any:
        """Perform an effect for which `at_once_or_later` returned LATER."""
        if isinstance(effect, WriteEvent):
            return self._written(effect.fact, await self._ledger.write_async(self._track_outgoing(effect.fact)))
        if isinstance(effect, Follow):
            self._unfollow = await self._ledger.follow_async(self.terms.workflow_id, self.observe_status)
            return None
        if isinstance(effect, _LOOKS):
            return self._wait_result(effect, await self.board.wait_async(*self._looked_for(effect)))
        if isinstance(effect, ReadOthers):
            return await asyncio.to_thread(self._read_others, effect)
        if isinstance(effect, AskPreflight):
            return await _run_check_async(effect.check)
        if isinstance(effect, ReadLastStatus):
            return await asyncio.to_thread(self._ledger.last_status, self.terms.workflow_id)
        assert isinstance(effect, ReadHistory), effect
        return await asyncio.to_thread(self._read_history, effect)

    def _read_history(self, effect: ReadHistory) -> History:
        return self._ledger.history(effect.workflow_id or self.terms.workflow_id, effect.from_offset, effect.to_offset)

    def _read_others(self, effect: ReadOthers) -> History:
        others, to_offset = self._others, effect.to_offset
        if not (effect.surely or others.may_write()):
            return ()
        read = self._ledger.history(self.terms.workflow_id, others.read_to + 1, to_offset)
        with self._lock:
            return others.written(read, to_offset, effect.since_ms)

    def _as_of(self, offset: int) -> StatusView | None:
        with self._lock:
            return self.standing if self._folded_to >= offset else None

    def _status_if_decided(self, effect: AwaitApproval) -> StatusView | None:
        status = self.standing
        if status is None:
            return None
        if status.phase is not Phase.RUNNING or status.epoch != effect.epoch:
            return status
        approvals = (t for t in status.approvals if t.argument_digest == effect.argument_digest)
        waits = all(t.state == ApprovalState.REQUESTED for t in approvals if is_about(t, effect.step_id))
        return None if waits else status

    def _status_if_accepted(self, effect: AwaitReport) -> StatusView | None:
        status = self._as_of(effect.offset)
        return status if status is not None and effect.accepts(status) else None

    def _looked_for(self, effect: Look) -> tuple[Callable[[], Any], int]:
        if isinstance(effect, AwaitStatus):
            return (lambda: self.standing), self.standing_within_ms
        if isinstance(effect, AwaitPendingWrites):
            return (lambda: True if not self._outbox else None), self.terms.owed_within_ms
        if isinstance(effect, AwaitProcessed):
            offset = effect.offset
            return (lambda: self._as_of(offset)), effect.within_ms
        if isinstance(effect, AwaitApproval):
            asked = effect
            return (lambda: self._status_if_decided(asked)), effect.within_ms
        if isinstance(effect, AwaitReport):
            wanted = effect
            return (lambda: self._status_if_accepted(wanted)), effect.within_ms
        epoch = effect.epoch
        if isinstance(effect, AwaitRollback):
            as_of = self.acknowledged_to if effect.offset is None else effect.offset
            closed = self._rollback_finished if effect.whole else self._plan_closed
            return (lambda: closed(epoch, as_of)), effect.within_ms
        return (lambda: self._end(epoch)), self.terms.confirm_within_ms

    def _plan_closed(self, epoch: int, as_of: int) -> StatusView | None:
        status = self._as_of(as_of)
        if status is not None and status.phase in _OVER:
            return status
        return None if status is None or status.epoch <= epoch or status.open_undos else status

    def _rollback_finished(self, epoch: int, as_of: int) -> StatusView | None:
        status = self._plan_closed(epoch, as_of)
        return None if status is not None and status.phase is Phase.TURNED and status.open_undos else status

    def _continue_in_epoch(self, status: StatusView) -> None:
        if status.epoch <= self._continued_in:  # another task got here first and may have made calls since
            return
        self._known_epoch = self._continued_in = status.epoch
        self._call_log.go_on(status)
        if self.standing is not None:
            self.standing = replace(self.standing, known=self.standing.epoch == status.epoch)

    def _end(self, epoch: int) -> StatusView | None:
        status = self.standing
        if status is None or (status.epoch == epoch and status.phase not in _OVER):
            return None
        return status

    def _wait_result(self, effect: Effect, found: Any) -> Any:
        if isinstance(effect, AwaitPendingWrites):
            return found is not None
        if isinstance(effect, AwaitStatus) and found is not None and self.started_offset is not None:
            require_own_workflow(self.opening, self.started_offset, found)
        return found

    # --- events -----------------------------------------------------------------------------------------------------

    def queue(self, event: OutboxEvent) -> None:
        """Queue an event to be written in the background. Never waits."""
        tracked = self._track_outgoing(event, is_awaited=False)
        event = tracked if isinstance(event, StepEvent) else event
        with self._lock:
            if self._outbox is None:
                self._outbox = Outbox(self._send, self.board.announce)
        self._outbox.put(event)

    def has_earlier_call(self, call_digest: str | None = None) -> bool:
        """Return whether another scope of this workflow made the call with this digest or, without one, any call."""
        with self._lock:
            return self._call_log.remembers(call_digest)

    def owed(self) -> int:
        """Return the number of pending writes."""
        return len(self._outbox or ())

    def retry_pending_writes(self) -> None:
        """Retry the pending writes."""
        if self._outbox is not None:
            self._outbox.retry()

    def _send(self, event: OutboxEvent, on_written: Callable[[Write], None]) -> None:
        self._sent_at_ms = clock.elapsed_ms()
        self._ledger.send(event, on_written)

    def _track_outgoing(self, event: OutboxEvent, *, is_awaited: bool = True) -> OutboxEvent:
        now_ms = self._sent_at_ms = clock.elapsed_ms()
        if not isinstance(event, StepEvent):
            if event.status is WorkflowStatus.STARTED:
                self._deletion_before = event.destroyed_by
            elif event.status is WorkflowStatus.SAVEPOINT:
                return replace(event, attributes={**event.attributes, BEHIND: str(self.acknowledged_to)})
            return event
        if event.generated_id:
            attempt = self._open.get(event.attempt)
            event = self._made_ids.with_origin(event, None if attempt is None else attempt.started)
        ended = None
        with self._lock:
            if event.is_request:
                self._track_requests()
            if self._results is not None:
                self._results.note(event, here=True)
            if event.status is STARTED:
                terms = self.terms
                lease_ms = event.lease_ms or terms.lease_ms
                until_ms = self._calls_until_ms = now_ms + max(lease_ms, terms.call_max_ms)
                self._open[event.attempt] = OpenAttempt(event, lease_ms, now_ms, until_ms)
                if event.captured is not None:
                    self._call_log.started(event)
                if lease_ms < terms.lease_ms:  # the heartbeats are already frequent enough for the workflow's lease
                    self._process.hurry(lease_ms)
            else:
                ended = self._open.pop(event.attempt, None)
                self._call_log.note(event, is_awaited=is_awaited)
        if ended is not None and ended.started.destroys:
            self._report_deletion(find_deletion((ended.started, event)))
        if event.attributes and (why := event.attributes.get(UNDO_UNRESOLVED)) is not None:
            logger.warning("%s in workflow %r cannot be undone: %s", event.tool_name, event.workflow_id, why)
        return event

    def _written(self, event: OutboxEvent, write: Write) -> Write:
        if not isinstance(write, Acknowledged):
            self._sent_at_ms = 0  # the write may not have renewed the lease, so a heartbeat is due
            return write
        if event.workflow_id == self.terms.workflow_id:  # offsets on the parent's partition are not comparable
            if write.offset > self.acknowledged_to:
                self.acknowledged_to = write.offset
        elif event.status is WorkflowStatus.CHILD_STARTED:
            self._announced = LedgerPosition(event.epoch, write.offset)
        if isinstance(event, StepEvent):
            with self._lock:
                if event.status is not STARTED:
                    self._call_log.release(event)
                    return write
                self._call_log.placed(event, write.offset)
                if self._results is not None:
                    self._results.placed(event, write.offset)
        elif event.status is WorkflowStatus.STARTED:
            self._mark_started(write.offset)
        return write

    def running_steps(self) -> dict[str, StepEvent]:
        """Return the STARTED event of each attempt that is running, by the attempt's name."""
        return {name: attempt.started for name, attempt in self._open.copy().items()}

    def has_started_call(self) -> bool:
        """Return whether this scope has started a call."""
        return bool(self._calls_until_ms)

    def may_take(self, attempt: str, timeout_ms: int) -> None:
        """Allow an attempt to run for `timeout_ms` before it counts as hung."""
        with self._lock:
            known = self._open.get(attempt)
            if known is not None:
                known.until_ms = max(known.until_ms, clock.elapsed_ms() + timeout_ms)

    def dropped(self, attempt: str) -> OpenAttempt | None:
        """Stop tracking an attempt whose flow has ended. Return it if it was still open."""
        if attempt not in self._open:
            return None
        with self._lock:
            return self._open.pop(attempt, None)

    # --- status records ---------------------------------------------------------------------------------------------

    def observe_status(self, status: WorkflowEcho) -> None:
        """Apply a status record, unless it is stale, predates this scope's STARTED or belongs to another run."""
        with self._lock:
            if self.started_offset is None:
                self._early = [*self._early[-EARLY_STATUSES_MAX:], status]
                return
            if not self._is_current(status, self.started_offset):
                return
            self._folded_to = status.folded_to
            self._call_log.salt = salt_of(status.scope)
            self.standing = self._with_parent_status(self._build_view(status))
            self._others.observe_status(status.answers_offset, resumed=self.resumed())
        self._notify()

    def _build_view(self, status: WorkflowEcho) -> StatusView:
        if self._known_epoch is None:
            self._known_epoch = status.epoch
        return StatusView(
            status.workflow_offset,
            status.epoch,
            status.phase,
            status.story,
            known=status.epoch == self._known_epoch,
            open_undos=status.open_undos,
            dead_undos=status.dead_undos,
            savepoint=status.savepoint,
            turns=status.turns,
            steps=status.steps,
            approvals=status.approvals,
            spared=frozenset(status.spared),
            own=bool(status.scope) and status.scope.removesuffix(SALT_SUFFIX) == self.opening.mark,
            superseded=status.answers_offset != self.started_offset and status.owner not in ("", self.opening.instance),
            parent_id=status.parent_workflow_id,
            parent_offset=status.parent_workflow_offset,
            abandoned=frozenset(steps_in(status.attributes, ABANDONED) if status.attributes else ()),
            attributes=status.attributes,
            folded_to=status.folded_to,
        )

    def _is_current(self, status: WorkflowEcho, started_offset: int) -> bool:
        if status.folded_to < started_offset or status.folded_to < self._folded_to:
            return False
        if self.standing is None:  # the first record must confirm our STARTED or a later one, not an older run
            return status.answers_offset >= started_offset
        return status.workflow_offset == self.standing.workflow_offset

    def _mark_started(self, offset: int) -> None:
        with self._lock:
            self.started_offset = offset
            self._others = ConcurrentWriters(self.opening.instance, self.terms.lease_ms, offset)
            self.alive = True
            early, self._early = self._early, []
        for status in early:
            self.observe_status(status)

    def resumed(self) -> bool:
        """Return whether the workflow existed before this scope was opened."""
        status = self.standing
        return status is not None and not status.own and status.workflow_offset != self.started_offset

    # --- children ---------------------------------------------------------------------------------------------------

    def build_reference_flow(self, child_id: str | None = None) -> ReferenceFlow:
        """Return the flow that builds a parent reference for one child, or for any if `child_id` is None."""
        with self._lock:
            finished = self._call_log.children.offset_range(child_id)
        return reference_flow(self.terms, finished, self._deletion or self._deletion_before)

    def _report_deletion(self, deletion: str) -> None:
        """Note a deletion in this scope and the enclosing ones, and tell the parent of each."""
        scope = self if deletion and not self.terms.is_upgrading else None
        while scope is not None and not scope._deletion:
            scope._deletion, status = deletion, scope.standing
            if status is not None and status.parent_id:
                self.queue(build_deletion_notice(scope.terms, status, clock.wall_ms(), deletion))
            scope = scope._parent

    def adopt(self, child: Scope) -> None:
        """Register a child started inside this scope, so that it learns of this workflow's rollbacks immediately."""
        with self._lock:
            child._parent = self
            child._made_ids = self._made_ids
            self._children.add(child)

    def undo_can_hit_repeat(self) -> bool:
        """Return whether this scope or a nested child has an undo that could also revert a repeat of its call."""
        return self._call_log.undo_can_hit_repeat

    def has_shared_key(self) -> bool:
        """Return whether this scope or a nested child has a call to undo under a key that the program chose."""
        return self._call_log.has_shared_key

    def _with_parent_status(self, status: StatusView) -> StatusView:
        above = None if self._parent is None else self._parent.standing
        return (
            status if above is None or self._announced is None else with_parent_rollback(above, self._announced, status)
        )

    def _notify(self) -> None:
        """Wake waiters and update nested children after a change of status."""
        self.board.announce()
        with self._lock:
            children = tuple(self._children)
        for child in children:
            with child._lock:
                child.standing = child.standing and child._with_parent_status(child.standing)
            child._notify()

    # --- heartbeats -------------------------------------------------------------------------------------------------

    def beats(self, now_ms: int, wall_ms: int) -> list[OutboxEvent]:
        """Return the heartbeats that are due. The heartbeat thread calls this.

        A hung call gets no heartbeats. While a call is hung the agent gets none either, because it may be waiting for
        that call forever. The same applies if all nested children are hung and the agent's own last call is as old as a
        hung one. Other events of the workflow, including the heartbeats of other calls, still renew the agent's lease.
        """
        hangs = self._children_hang(now_ms)
        with self._lock:
            due: list[OutboxEvent] = []
            for attempt in self._open.values():
                if now_ms >= attempt.until_ms:
                    hangs = True
                elif (now_ms - attempt.beat_at_ms) * 3 >= attempt.lease_ms:
                    attempt.beat_at_ms = now_ms
                    due.append(build_step_heartbeat(attempt.started, wall_ms))
            if not due and not hangs and not self.is_pausing and (now_ms - self._sent_at_ms) * 3 >= self.terms.lease_ms:
                due.extend(self._beat(wall_ms))
            if due:
                self._sent_at_ms = now_ms
            return due

    def _children_hang(self, now_ms: int) -> bool:
        """Return whether this scope has active children and neither it nor any of them is making progress."""
        with self._lock:
            children = [child for child in self._children if child.alive]
        return bool(children) and now_ms >= self._calls_until_ms and all(child._hangs(now_ms) for child in children)

    def _hangs(self, now_ms: int) -> bool:
        """Return whether this scope has written nothing for a lease because a call in it or in a child is hung."""
        with self._lock:
            is_silent = now_ms - self._sent_at_ms >= self.terms.lease_ms
            hangs = any(now_ms >= attempt.until_ms for attempt in self._open.values())
        return is_silent and (hangs or self._children_hang(now_ms))

    def _beat(self, wall_ms: int) -> list[OutboxEvent]:
        """Return the agent's heartbeat, or nothing if the scope has ended or is not running the workflow."""
        if not self.alive or self.started_offset is None:
            return []
        if self.standing is None:
            return [unanswered_heartbeat(self.terms, self.opening.instance, wall_ms)]
        running = self.standing.phase in (Phase.RUNNING, Phase.FINISHING) or self.standing.stopped
        if not running or not owns_workflow(self.opening, self.started_offset, self.standing):
            return []
        return [heartbeat(self.terms, self.standing, self.opening.instance, wall_ms)]

    def leave(self, lease_ms: int, paused: str | None = None) -> None:
        """Queue a final heartbeat that sets the workflow's lease to `lease_ms`, and may pause it. Never waits."""
        for beat in self._beat(clock.wall_ms()):
            if isinstance(beat, WorkflowEvent) and beat.lease_ms is not None:
                self.queue(replace(beat, lease_ms=lease_ms, attributes={} if paused is None else {PAUSED: paused}))

    def report_interruption(self, cause: Failure) -> None:
        """Queue a final heartbeat that says why no more will follow. Never waits."""
        for beat in self._beat(clock.wall_ms()):
            self.queue(replace(beat, error=cause))

    def beaten(self, write: Write) -> None:
        """Handle the result of a heartbeat write. If it was not acknowledged, the next one is due at once."""
        if not isinstance(write, Acknowledged):
            self._sent_at_ms = 0

    def shortest_lease_ms(self) -> int:
        """Return the shortest lease among the workflow and its running attempts."""
        with self._lock:
            return min([self.terms.lease_ms, *(attempt.lease_ms for attempt in self._open.values())])

    def idle(self) -> bool:
        """Return whether the scope has no background work left."""
        return not self.alive and not self._outbox and not self._open and not self._children

    def closed(self) -> None:
        """Stop the workflow's heartbeats, because its block has ended."""
        if self.standing is not None and self.standing.stopped:
            self.leave(STOPPED_LEASE_MS)
        if self._parent is not None and self._call_log.undo_can_hit_repeat:
            self._parent._call_log.undo_can_hit_repeat = True
            self._parent._call_log.has_shared_key |= self._call_log.has_shared_key
        self.alive = False

    def forget(self) -> None:
        """Unsubscribe from status records and detach from the parent. Called once the scope is idle."""
        unfollow, self._unfollow = self._unfollow, None
        if unfollow is not None:
            unfollow()
        if self._parent is not None:
            with self._parent._lock:
                self._parent._children.discard(self)

    def is_of(self, process: Process) -> bool:
        """Return whether this scope writes its events through `process`."""
        return self._process is process

    def require_open(self) -> None:
        """Raise an `AmendsError` if this scope must start no more work, because it has ended or was inherited."""
        if self.process_id != _process_id:
            raise error_messages.another_process(self.terms.workflow_id)
        if self.is_left:
            raise error_messages.left(self.terms.workflow_id, self.standing)

    def inherited(self) -> bool:
        """Return whether this process is a fork of the one that opened the scope, and so must not act for it."""
        return self.process_id != _process_id


def _run_check(check: Callable[[], Any]) -> Result:
    try:
        answer = check()
        if inspect.iscoroutine(answer):
            answer.close()
            raise ContractError("it is a coroutine function, which a synchronous tool call cannot await")
        return Returned(answer)
    except BaseException as error:  # the flow re-raises it or rejects the call
        return Raised(error)


async def _run_check_async(check: Callable[[], Any]) -> Result:
    """Run a preflight check in a thread, because it may block, and await its result if that is awaitable."""
    try:
        answer = await asyncio.to_thread(check)
        return Returned(await answer if inspect.isawaitable(answer) else answer)
    except BaseException as error:  # the flow re-raises it or rejects the call
        return Raised(error)


AT_ONCE: dict[type[Effect], Callable[[Scope, Any], Any]] = {
    # Effects that always need waiting.
    **dict.fromkeys(
        (WriteEvent, AwaitEnd, AwaitRollback, AwaitApproval, Follow, ReadHistory, AskPreflight), Scope._later
    ),
    **dict.fromkeys((AwaitReport, ReadLastStatus), Scope._later),
    ReadClock: Scope._clock,
    ReadStatus: Scope._status,
    Admit: Scope._admit,
    AwaitStatus: Scope._status_or_later,
    AwaitPendingWrites: Scope._flushed_or_later,
    AwaitProcessed: Scope._processed_or_later,
    ReadOthers: Scope._no_others_or_later,
}
"""The method that performs an effect or returns LATER, by effect type. `Scope.at_once` performs all other effects."""
