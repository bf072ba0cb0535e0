"""What an integration can read from an open workflow, and do in it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import Any

from amends.producers.execution import clock
from amends.producers.execution.drivers import drive
from amends.producers.execution.scope import Scope
from amends.producers.execution.tool_runner import CallExecution, ObservingRunner, ScopeRunner
from amends.producers.flows.call_identity import identify_call
from amends.producers.flows.child_workflows import ReferenceFlow
from amends.producers.flows.intent import ScopeConfig
from amends.producers.flows.lifecycle import OnExisting
from amends.producers.flows.savepoints import require_running
from amends.producers.flows.tool_call import CallGuard, observed_flow
from amends.producers.gating import find_gate, gated_reference_flow
from amends.producers.model.effects import (
    AwaitStatus,
    Effect,
    Invoke,
    ListAbandoned,
    Raised,
    ReadHistory,
    Result,
    Returned,
    StatusView,
)
from amends.producers.model.error_messages import has_live_owner
from amends.producers.model.interceptor import CallInterceptor
from amends.producers.model.job_results import encode_result
from amends.producers.model.ledger import History, filter_by_run
from amends.producers.model.outcome import Call, build_outcome, not_executed
from amends.schemas._record import replace
from amends.schemas.attributes.calls import LATE, OWN_KEY
from amends.schemas.attributes.jobs import UNCOMMITTED, WAS_GONE
from amends.schemas.commands import Phase
from amends.schemas.facts import StepEvent, StepStatus, WorkflowEvent
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.data_flow import call_digest
from amends.tools.errors import AlreadyRunning, GateRejected
from amends.tools.runner import Runner

type Flow[T] = Generator[Effect, Any, T]


class WorkflowHandle:
    """One `with workflow(...)` block that is being recorded. Any number of threads and tasks may use it.

    Attributes:
        is_enforced: Whether the mode is enforce. Otherwise it is observe.
    """

    __slots__ = ("_scope", "is_enforced")

    def __init__(self, scope: Scope) -> None:
        self._scope = scope
        self.is_enforced = not scope.opening.observe

    # --- state ------------------------------------------------------------------------------------------------------

    @property
    def identity(self) -> object:
        """An opaque object that all handles of this block share. Use it as a weak key for state about the block."""
        return self._scope

    @property
    def config(self) -> ScopeConfig:
        """The workflow's id and its effective options."""
        return self._scope.config

    @property
    def status(self) -> StatusView | None:
        """The latest status from the processor, or None before the first one."""
        return self._scope.latest_status

    @property
    def started_offset(self) -> int | None:
        """The offset of this block's STARTED event, or None until Kafka has acknowledged it."""
        return self._scope.started_offset

    @property
    def acknowledged_offset(self) -> int:
        """The highest offset at which this block has written an event of the workflow and waited for it."""
        return self._scope.events.acknowledged_to

    @property
    def savepoints_written(self) -> int:
        """How many savepoints this block has taken. A rollback cannot stop between two calls that see one number."""
        return self._scope.events.savepoints_written

    @property
    def is_resumed(self) -> bool:
        """Whether the workflow existed before this block was entered."""
        return self._scope.status.is_resumed()

    @property
    def is_unstarted(self) -> bool:
        """Whether the workflow's start was put off, and has not succeeded since."""
        return self._scope.late_start is not None

    @property
    def is_finished(self) -> bool:
        """Whether this block and all those around it have succeeded."""
        return self._scope.is_finished()

    def start_flow(self) -> Flow[None]:
        """Return the flow that starts such a workflow now. It raises an `AmendsError` if that is refused."""
        yield AwaitStatus(is_required=True)

    def may_need_undo(self) -> bool:
        """Return whether a rollback may have anything to undo, in this workflow or in its children."""
        return self._scope.may_need_undo()

    def has_pending_writes(self) -> bool:
        """Return whether the block has events that Kafka has not acknowledged yet."""
        return bool(self._scope.events.count_pending_writes())

    def require_open(self) -> None:
        """Raise an `AmendsError` if the block has ended, or belongs to the process from which this one was forked."""
        self._scope.require_open()

    def add_secrets(self, secrets: Iterable[str]) -> None:
        """Remove these values from every error message that the workflow records."""
        self._scope.secrets.update(secrets)

    def queue(self, event: WorkflowEvent) -> None:
        """Write an event in the background, after those that are pending. Never waits."""
        self._scope.events.queue(event)

    @property
    def follows_transactions(self) -> bool:
        """Whether a retry may replay this workflow's calls, so that `begin_write` matters."""
        return self._scope.events.follows_transactions

    def begin_write(self, step_id: str) -> Callable[[bool], None]:
        """Note a running tool's write in a transaction. Tell the returned function whether it was committed."""
        return self._scope.events.begin_write(step_id)

    def note_intercepted_sql(self) -> None:
        """Note that a rollback includes the SQL of the workflow's own code, so no incident needs to name its tables."""
        if (own_writes := self._scope.events.own_writes) is not None:
            own_writes.note_interception()

    def encode_result(self, value: object) -> str:
        """Return the payload of a JSON value, or "" if it is too large or has one of the workflow's secrets."""
        return encode_result(value, decode_payload, self._scope.secrets)

    def guard_calls(self, guard: CallGuard) -> None:
        """Pass every later call of the workflow through `guard`."""
        self._scope.guard = guard

    def stand_in(self, is_heard: Callable[[], bool]) -> None:
        """Send heartbeats only while `is_heard()`, because they stand for an agent in another process."""
        self._scope.heartbeats.is_heard = is_heard

    def disown(self) -> None:
        """Record nothing of the cancellation that follows, so that the workflow is left as by a killed process."""
        self._scope.events.is_disowned = True

    def read_earlier_events(self) -> History:
        """Read the events that this run of a resumed workflow had before this block was entered. Blocks."""
        status = self._scope.latest_status
        started_offset = self._scope.started_offset
        assert status is not None
        assert started_offset is not None
        first = status.workflow_offset
        return filter_by_run(self._scope.perform(ReadHistory(first, started_offset)), first)

    # --- flows ------------------------------------------------------------------------------------------------------

    def run[T](self, flow: Flow[T]) -> T:
        """Perform the effects that `flow` yields in this thread, and return its result."""
        return self._scope.run(flow)

    def run_async[T](self, flow: Flow[T]) -> Awaitable[T]:
        """Async version of `run`."""
        return self._scope.run_async(flow)

    def wait(self, is_over: Callable[[], bool], within_ms: int) -> None:
        """Block until `is_over()` or the time has passed, which a sandbox skips. Call `wake` after each change."""
        self._scope.status.changed.wait(lambda: is_over() or None, within_ms)

    async def wait_async(self, is_over: Callable[[], bool], within_ms: int) -> None:
        """Async version of `wait`."""
        await self._scope.status.changed.wait_async(lambda: is_over() or None, within_ms)

    def wake(self) -> None:
        """Let `wait` check its condition again. Any thread may call this."""
        self._scope.status.changed.announce()

    def reference_flow(self) -> ReferenceFlow:
        """Return the flow that passes the gate and builds the reference for a child in another process."""
        return gated_reference_flow(self._scope)

    def preliminary_gate_flow(self) -> Flow[None]:
        """Return the flow that runs the gate before code whose calls are not known. The first call runs it again."""
        if (gate := find_gate(self._scope)) is not None:
            yield from gate.await_preliminary_pass()

    def gate_flow(self) -> Flow[None] | None:
        """Return the flow that waits for the gate before an effect that is not recorded, or None if nothing waits.

        The flow raises `GateRejected`. In observe mode, this only starts the checks.
        """
        gate = find_gate(self._scope)
        if gate is None:
            return None
        if self.is_enforced:
            return gate.await_pass(None)
        gate.start(None)
        return None

    def gate_rejection(self) -> GateRejected | None:
        """Return a new error if the gate of this workflow, or of one around it, has rejected it."""
        gate = self._scope.config.gate
        return None if gate is None else gate.rejection()

    def find_takeover(self) -> AlreadyRunning | None:
        """Return a new error if this block is exclusive, and another one has taken its running workflow over."""
        status = self._scope.status.latest
        opening = self._scope.opening
        is_lost = opening.exclusive and status is not None and status.superseded and status.phase is Phase.RUNNING
        can_resume = status is not None and (status.own or opening.on_existing is OnExisting.RESUME)
        return has_live_owner(opening.config.workflow_id, has_run=True) if is_lost and can_resume else None

    # --- calls ------------------------------------------------------------------------------------------------------

    def owns_key(self, key: str) -> bool:
        """Return whether a key has this run's id, so that no other run uses it, and no rollback can have spent it."""
        status = self._scope.latest_status
        return self._scope.run_id in key and not (status and status.turns)

    def runner(self, interceptor: CallInterceptor) -> Runner:
        """Return a runner that records calls in this workflow and lets `interceptor` take part in them."""
        return (ScopeRunner if self.is_enforced else ObservingRunner)(self._scope, interceptor)

    def record_past_call(self, call: Call, status: StatusView) -> None:
        """Record a call that has succeeded without a step, in the epoch of `status`. Never waits and never rejects."""
        CallExecution(self._scope, call, None).run(observed_flow(call, self._scope.config, status), lambda _: None)

    def running_steps(self) -> dict[str, StepEvent]:
        """Return the STARTED event of each attempt that is running, by the attempt's name."""
        return self._scope.heartbeats.running_steps()

    def has_started_call(self) -> bool:
        """Return whether this block has started a call."""
        return self._scope.heartbeats.has_started_call()

    def has_earlier_call(self, call_digest: str | None = None) -> bool:
        """Return whether this block knows that another block of the workflow has made a call, or a certain one."""
        return self._scope.events.has_earlier_call(call_digest)

    def digest(self, call: Call) -> str:
        """Return the digest by which this workflow recognises a repeat of `call`."""
        return call_digest(drive(identify_call(call), self._scope.at_once_or_later))

    def record_late(self, started: StepEvent, call: Call, value: object, error: BaseException | None = None) -> None:
        """Record the value or error with which an attempt ended after its caller had stopped waiting."""
        result = Returned(value) if error is None else Raised(error)
        ended = build_outcome(started, call, result, self.config.limits, clock.wall_ms())
        self._scope.events.queue(replace(ended, attributes={**ended.attributes, LATE: "true"}))

    def withdraw(self, started: StepEvent, reason: str) -> StepEvent:
        """Record that a running attempt has no effect, whatever its code goes on to report, and return that event."""
        event = not_executed(started, reason, clock.wall_ms())
        self._scope.events.withdraw(event)
        return event

    def revise(self, outcome: StepEvent) -> None:
        """Queue a further outcome of an attempt that has ended, which may be another workflow's."""
        if outcome.workflow_id == self.config.workflow_id:
            self._scope.events.queue(outcome)
        else:
            self._scope.events.queue_untracked(outcome)

    def resend_flow(self, call: Call, started: StepEvent) -> Flow[tuple[Result, StepEvent]]:
        """Run a call again as the attempt that `started` began in another workflow, and return how it has ended.

        That step keeps the only undo of the effect, and gets the new result if there is one.
        """
        yield from require_running(self.config)
        key = started.attributes.get(OWN_KEY) or forward_key(started.step_id)
        result: Result = yield Invoke(key, started.step_id, started.attempt, self.config.lease_ms)
        outcome = build_outcome(started, call, result, self.config.limits, clock.wall_ms())
        if outcome.status is StepStatus.SUCCEEDED:
            if UNCOMMITTED not in started.attributes:  # which is the only other reason for a re-send
                outcome = replace(outcome, attributes={**outcome.attributes, WAS_GONE: "true"})
            outcome = self._scope.events.mark_open_writes(outcome)
            self.revise(outcome)
        return result, outcome

    def handle_errors(self, step_ids: Iterable[str] | None = None) -> None:
        """Note that the program has handled the errors of these requests, or else of all in this block."""
        self._scope.events.handle_errors(step_ids)

    def abandoned_steps(self) -> list[str]:
        """Return the steps that a success would leave out, because they have given no caller a result."""
        status = self.status
        return [] if status is None else list(self._scope.perform(ListAbandoned(status)))

    def handled_requests(self) -> tuple[str, ...]:
        """Return the step ids of the requests that a success does not depend on, because their errors are handled."""
        return self._scope.events.handled()
