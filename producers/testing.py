"""An in-memory ledger for testing agents without servers. Workflows run the same code and raise the same errors.

    with memory_runtime() as memory:
        with workflow("order-1"):
            charge("cus_1", 500)
    assert memory.ledger.statuses("order-1") == [...]

The ledger confirms workflow starts and outcomes as a processor would, and can simulate write failures. It runs no
undos; `amends.testing.Sandbox` does.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from amends.producers.execution import clock
from amends.producers.execution.runtime import Runtime
from amends.producers.model.effects import Acknowledged, Uncertain, Unwritten, Write
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.model.ledger import History, Listener, OnWritten
from amends.producers.settings import ProducerSettings
from amends.producers.standalone import use
from amends.schemas.attributes.calls import FENCE, RESOLVE
from amends.schemas.attributes.workflows import ON_EXISTING, PAUSED, RULES, SCOPE
from amends.schemas.commands import EndedEpoch, Phase, StatusRecord
from amends.schemas.facts import (
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules import approvals
from amends.schemas.rules.approvals import Approval
from amends.schemas.rules.jobs import RETRY
from amends.schemas.rules.versions import CURRENT_RULES
from amends.schemas.serialization.codec import decode, encode
from amends.tools.errors import LedgerUnavailable

Fault = Callable[[StepEvent | WorkflowEvent], Write | None]
"""A hook called before each write. It returns None to let the write succeed, or else the result to report.

Only `Unwritten` prevents the write. With `Uncertain`, the event is still appended.
"""

_ENDING = frozenset({WorkflowStatus.FAILED, WorkflowStatus.ROLLBACK_REQUESTED})
_ANSWERED = frozenset({PAUSED, RESOLVE})  # attributes of the heartbeats that the processor answers
_OPEN = frozenset({StepStatus.STARTED, StepStatus.UNKNOWN, StepStatus.HEARTBEAT})


@dataclass(slots=True)
class _Workflow:
    offset: int
    parent_id: str
    parent_offset: int
    scope: str
    epoch: int = 0
    phase: Phase = Phase.RUNNING
    attempts: dict[str, StepStatus] = field(default_factory=dict)
    savepoints: dict[str, int] = field(default_factory=dict)
    turns: tuple[EndedEpoch, ...] = ()
    savepoint: str = ""
    asked_offset: int = -1  # offset of the most recently confirmed workflow STARTED
    approvals: dict[str, Approval] = field(default_factory=dict)  # by step id


class MemoryLedger:
    """A single-partition ledger in memory, with a minimal stand-in for the processor.

    Events are encoded and decoded as they are on Kafka. Status records are delivered before the write returns.

    Attributes:
        fault: An optional hook that decides the result of each write.
        answering: Whether the simulated processor publishes status records. Set it to False to simulate an outage.
    """

    def __init__(self) -> None:
        self.fault: Fault | None = None
        self.answering = True
        self._events: list[LedgerEvent] = []
        self._workflows: dict[str, _Workflow] = {}
        self._statuses: dict[str, StatusRecord] = {}
        self._listeners: dict[str, list[Listener]] = defaultdict(list)
        self._lock = threading.RLock()

    # --- Ledger -----------------------------------------------------------------------------------------------------

    def write(self, event: StepEvent | WorkflowEvent) -> Write:
        """Append an event, subject to `fault`, and return the result of the write."""
        fault = self.fault(event) if self.fault is not None else None
        if isinstance(fault, Unwritten):
            return fault
        written = self._append(event)
        return fault if fault is not None else written

    async def write_async(self, event: StepEvent | WorkflowEvent) -> Write:
        """Async version of `write`."""
        return self.write(event)

    def send(self, event: StepEvent | WorkflowEvent, on_written: OnWritten) -> None:
        """Append an event and pass the result of the write to `on_written`."""
        on_written(self.write(event))

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        """Subscribe `listener` to a workflow's status records, and return a function that unsubscribes it."""
        with self._lock:
            self._listeners[workflow_id].append(listener)
        return lambda: self._unfollow(workflow_id, listener)

    async def follow_async(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        """Async version of `follow`."""
        return self.follow(workflow_id, listener)

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History:
        """Return a workflow's events in an inclusive offset range, with their offsets."""
        if self.fault is not None and self.fault(WorkflowEvent(workflow_id, 0, WorkflowStatus.HEARTBEAT)) is not None:
            raise LedgerUnavailable(f"workflow {workflow_id!r}: its history cannot be read from the ledger.")
        found = enumerate(self.all_events())
        return tuple((o, f) for o, f in found if f.workflow_id == workflow_id and from_offset <= o <= to_offset)

    def last_status(self, workflow_id: str) -> StatusRecord | None:
        """Return the newest status record of a workflow id, or None if there is none."""
        if self.fault is not None and self.fault(WorkflowEvent(workflow_id, 0, WorkflowStatus.HEARTBEAT)) is not None:
            raise LedgerUnavailable(f"workflow {workflow_id!r}: its status cannot be read from the ledger.")
        return self._statuses.get(workflow_id)

    def recent_statuses(self, prefix: str, *, however_many: bool = False) -> list[StatusRecord]:
        """Return the newest status record of each workflow id that starts with `prefix`."""
        return [status for id in list(self._statuses) if id.startswith(prefix) and (status := self.last_status(id))]

    def close(self) -> None:
        """Do nothing, because this ledger holds no resources."""

    def _unfollow(self, workflow_id: str, listener: Listener) -> None:
        with self._lock:
            if listener in self._listeners[workflow_id]:
                self._listeners[workflow_id].remove(listener)

    # --- for tests --------------------------------------------------------------------------------------------------

    def all_events(self) -> list[LedgerEvent]:
        """Return every event, in ledger order."""
        with self._lock:
            return list(self._events)

    def events(self, workflow_id: str) -> list[LedgerEvent]:
        """Return the events of one workflow, in ledger order."""
        return [event for event in self.all_events() if event.workflow_id == workflow_id]

    def steps(self, workflow_id: str) -> list[StepEvent]:
        """Return the step events of one workflow, in ledger order."""
        return [event for event in self.events(workflow_id) if isinstance(event, StepEvent)]

    def statuses(self, workflow_id: str) -> list[str]:
        """Return a workflow's events as short strings, such as `workflow STARTED` or `payments.charge SUCCEEDED`."""
        return [
            f"{event.tool_name if isinstance(event, StepEvent) else 'workflow'} {event.status}"
            for event in self.events(workflow_id)
            if isinstance(event, StepEvent | WorkflowEvent)
        ]

    def phase(self, workflow_id: str) -> Phase:
        """Return a workflow's current phase."""
        return self._workflows[workflow_id].phase

    def turn(self, workflow_id: str, phase: Phase = Phase.TURNED) -> None:
        """Simulate a rollback started by an operator or an expired lease, and publish the new status."""
        with self._lock:
            state = self._workflows[workflow_id]
            state.phase = phase
            state.epoch = state.epoch + 1
            self._publish_status(workflow_id)

    def approve(self, workflow_id: str, *, by: str = "somebody", reason: str = "", stands_ms: int = 3_600_000) -> None:
        """Approve every call of the workflow that is waiting for approval. The grants are valid for `stands_ms`."""
        self._decide(workflow_id, Decision.APPROVE, by, reason, clock.wall_ms() + stands_ms)

    def reject(self, workflow_id: str, *, by: str = "somebody", reason: str = "") -> None:
        """Reject every call of the workflow that is waiting for approval, or that was approved but not yet made."""
        self._decide(workflow_id, Decision.REJECT, by, reason, None)

    def publish_status(self, status: StatusRecord) -> None:
        """Deliver a status record unchanged, for example a stale one, one of another run or one from a zombie."""
        with self._lock:
            before = self._statuses.get(status.workflow_id)
            if before is None or before.folded_to <= status.folded_to:
                self._statuses[status.workflow_id] = status
        for listener in tuple(self._listeners[status.workflow_id]):
            listener(status)

    def down(self, reason: str = "the ledger is down") -> None:
        """Make every write fail until `up` is called."""
        self.fault = lambda _: Unwritten(reason)

    def lose_acknowledgements(self, reason: str = "no answer") -> None:
        """Append every event but report the write as uncertain, until `up` is called."""
        self.fault = lambda _: Uncertain(reason)

    def up(self) -> None:
        """Restore normal writes after `down` or `lose_acknowledgements`."""
        self.fault = None

    # --- simulated processor ----------------------------------------------------------------------------------------

    def _append(self, event: StepEvent | WorkflowEvent) -> Acknowledged:
        record = decode(encode(event))
        assert isinstance(record, StepEvent | WorkflowEvent)
        with self._lock:
            offset = len(self._events)
            self._events.append(record)
            if self._apply(record, offset) and self.answering:
                self._publish_status(record.workflow_id)
        return Acknowledged(offset, clock.wall_ms())

    def _apply(self, event: StepEvent | WorkflowEvent, offset: int) -> bool:
        state = self._workflows.get(event.workflow_id)
        if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.STARTED:
            is_retry = event.attributes.get(ON_EXISTING) == RETRY  # there is no undo to wait for
            if state is None or (is_retry and state.phase in ROLLBACK_PHASES):
                scope = event.attributes.get(SCOPE, "")
                state = _Workflow(offset, event.parent_workflow_id or "", event.parent_workflow_offset, scope)
                self._workflows[event.workflow_id] = state
            state.asked_offset = offset
            return True
        if state is None or event.workflow_offset != state.offset:
            return False
        fenced = isinstance(event, StepEvent) and event.status is StepStatus.STARTED and FENCE in event.attributes
        if event.epoch != state.epoch:
            is_late = isinstance(event, StepEvent) and state.phase in ROLLBACK_PHASES
            return fenced or is_late or event.status is WorkflowStatus.ROLLBACK_REQUESTED or RESOLVE in event.attributes
        if isinstance(event, StepEvent):
            if event.approval is not None or event.step_id in state.approvals:
                self._approval(state, event, offset)
            if event.status is StepStatus.REQUESTED:
                return True
            if event.status is not StepStatus.HEARTBEAT:
                state.attempts[event.attempt] = event.status
        elif event.status is WorkflowStatus.HEARTBEAT and not _ANSWERED.isdisjoint(event.attributes):
            return True
        elif event.status is WorkflowStatus.SUCCEEDED and state.phase is Phase.RUNNING:
            state.phase = Phase.FINISHING
        elif event.status is WorkflowStatus.SAVEPOINT and event.savepoint is not None:
            state.savepoints[event.savepoint] = offset
        elif event.status is WorkflowStatus.ROLLBACK_REQUESTED and event.savepoint is not None:
            back_to = state.savepoints[event.savepoint]
            state.savepoints = {name: at for name, at in state.savepoints.items() if at <= back_to}
            state.turns = (*(t for t in state.turns if t.offset < back_to), EndedEpoch(state.epoch, back_to))
            state.savepoint = event.savepoint
            state.epoch = state.epoch + 1
            return True
        elif event.status in _ENDING and state.phase in (Phase.RUNNING, Phase.FINISHING):
            state.phase = Phase.TURNED
            state.epoch = state.epoch + 1
            return True
        if state.phase is Phase.FINISHING and not _OPEN & set(state.attempts.values()):
            state.phase = Phase.SUCCEEDED
            return True
        return fenced

    def _approval(self, state: _Workflow, event: StepEvent, offset: int) -> None:
        before = state.approvals.get(event.step_id)
        now_ms = clock.wall_ms()
        after: Approval | str | None = before
        if event.status is StepStatus.REQUESTED and event.approval is not None:
            after = approvals.request_approval(before, event.approval, event.agent_id, event.epoch, offset, now_ms)
        elif event.status is StepStatus.STARTED and before is not None:
            after = approvals.use_grant(before, event.approval, event.attempt, event.epoch, now_ms)
        elif event.status is StepStatus.NOT_EXECUTED and before is not None:
            after = approvals.release_grant(before, event.attempt)
        if isinstance(after, Approval):
            state.approvals[event.step_id] = after

    def _decide(self, workflow_id: str, decision: Decision, by: str, reason: str, expires_at_ms: int | None) -> None:
        with self._lock:
            state = self._workflows[workflow_id]
            for step_id, approval in state.approvals.items():
                resolution = Resolution(
                    workflow_id,
                    decision,
                    Party.PERSON,
                    by,
                    step_id=step_id,
                    workflow_offset=state.offset,
                    version=approval.version,
                    reason=reason,
                    timestamp_ms=clock.wall_ms(),
                    step_epoch=approval.epoch,
                    argument_digest=approval.argument_digest,
                    expires_at_ms=expires_at_ms,
                )
                self._events.append(resolution)
                state.approvals[step_id] = approvals.decide_approval(approval, resolution, state.epoch, clock.wall_ms())
            self._publish_status(workflow_id)

    def _publish_status(self, workflow_id: str) -> None:
        state = self._workflows[workflow_id]
        last = len(self._events) - 1
        self.publish_status(
            StatusRecord(
                workflow_id,
                state.offset,
                state.epoch,
                state.phase,
                folded_to=last,
                answers_offset=state.asked_offset,
                attributes={RULES: str(CURRENT_RULES)},
                savepoint=state.savepoint,
                turns=state.turns,
                scope=state.scope,
                parent_workflow_id=state.parent_id,
                parent_workflow_offset=state.parent_offset,
                approvals=tuple(
                    published
                    for step_id, approval in state.approvals.items()
                    if (published := approvals.published_approval(step_id, approval, state.epoch)) is not None
                ),
            )
        )


@dataclass(frozen=True, slots=True)
class Memory:
    """The runtime and in-memory ledger that `memory_runtime` yields.

    Attributes:
        runtime: The process's default runtime for the duration of the block.
        ledger: The ledger, for inspecting events and simulating failures.
    """

    runtime: Runtime
    ledger: MemoryLedger


@contextmanager
def memory_runtime(settings: ProducerSettings | None = None) -> Iterator[Memory]:
    """Record all workflows of this process in an in-memory ledger for the duration of the `with` block.

    Unless `settings` is given, waits for the processor, pending writes and approvals time out after half a second.
    """
    chosen = settings or ProducerSettings(
        standing_within_ms=500, owed_within_ms=500, confirm_within_ms=500, approval_within_ms=500
    )
    if settings is None:  # it counts as a default, so that a protected agent still pauses at once
        chosen.model_fields_set.discard("approval_within_ms")
    ledger = MemoryLedger()
    runtime = Runtime(chosen, ledger)
    runtime.encrypter = runtime.encrypter or (lambda payload, purpose: "")  # no undo runs, so nothing decrypts it
    before = use(runtime)
    try:
        yield Memory(runtime, ledger)
    finally:
        use(before)
        runtime.close()
