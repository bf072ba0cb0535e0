"""Simulated agent processes that run the real flows of `amends.producers` on a real `Scope`, in virtual time.

Only waiting and writing are replaced by scheduled events. Step identity, the handling of status records, pending writes
and heartbeats are the production code.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from tests.simulation.agent_behaviour import Agent, AgentFlow, AgentKnowledge, Begin, Think
from tests.simulation.decoding import decoded
from tests.simulation.external_services import AlreadyExists, Declined, Tool, register_of
from tests.simulation.pipeline import Pipeline
from tests.simulation.schedule import Process, Task
from tests.simulation.scripts import Child, Independence, Script
from tests.simulation.status_shards import ShardReader

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.producers.execution.scope import Scope
from amends.producers.flows.child_workflows import ParentReference
from amends.producers.flows.intent import ScopeConfig
from amends.producers.flows.lifecycle import Exclusive, OnExisting, Opening
from amends.producers.model import effects
from amends.producers.model.effects import Acknowledged, Raised, Returned, Uncertain, Unwritten, Write
from amends.producers.model.ledger import History, Listener, OnWritten
from amends.schemas._record import replace
from amends.schemas.commands import WorkflowEcho
from amends.schemas.facts import StepEvent, WorkflowEvent
from amends.schemas.policy import encode_policy
from amends.schemas.serialization.codec import UnreadableRecord
from amends.tools.errors import AmendsError, LedgerUnavailable

LEASE_MS = 6_000
WITHIN_MS = 9_000
BEATS_PER_LEASE = 6
CHILD_POLL_MS = 50
CHILD_POLLS_MAX = 200


_BLOCKING_REQUESTS = frozenset(
    {
        effects.WriteEvent,
        effects.AwaitStatus,
        effects.AwaitEnd,
        effects.AwaitRollback,
        effects.AwaitPendingWrites,
        effects.AwaitProcessed,
        effects.AwaitApproval,
        effects.AwaitReport,
        effects.FindJob,
        effects.Follow,
        effects.ReadHistory,
        effects.ReadLastStatus,
        effects.ReadOthers,
        effects.Invoke,
        effects.ReadImage,
        Begin,
        Think,
    }
)


@dataclass(slots=True)
class _Waiting:
    effect: Any
    look: Callable[[], Any]
    end_ms: int


class LedgerReader(Process):
    """A process that reads workflows' events and status records."""

    def __init__(self, pipeline: Pipeline, name: str) -> None:
        super().__init__("agent", name)
        self._pipeline = pipeline

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History:
        pipeline = self._pipeline
        count, tp = to_offset - from_offset + 1, (pipeline.topics.ledger, pipeline.partition_of(workflow_id))
        if pipeline.broker.start(*tp) > from_offset:
            raise LedgerUnavailable(f"the history of {workflow_id} is gone")
        if pipeline.mix.read_fails and not pipeline.faults_stopped and pipeline.rng.random() < pipeline.mix.read_fails:
            raise LedgerUnavailable(f"the history of {workflow_id} can't be read")
        records = pipeline.broker.read(*tp, from_offset, count)
        key = workflow_id.encode()
        found: list[tuple[int, Any]] = []
        for record in records:
            if record.key == key and record.value is not None:
                try:
                    found.append((record.offset, decoded(record.value)))
                except UnreadableRecord:
                    continue
        return tuple(found)

    def last_status(self, workflow_id: str) -> WorkflowEcho | None:
        pipeline = self._pipeline
        records = pipeline.broker.read(pipeline.topics.workflows, pipeline.partition_of(workflow_id))
        value = next((each.value for each in reversed(records) if each.key == workflow_id.encode()), None)
        return value and decoded(value)


class AgentProcess(LedgerReader):
    """An agent process that runs one script. It provides the process and ledger interfaces that a scope needs."""

    def __init__(
        self,
        pipeline: Pipeline,
        script: Script,
        knowledge: AgentKnowledge,
        name: str,
        parent: ParentReference | None = None,
        independence: Independence | None = None,
        *,
        resumes: bool,
    ) -> None:
        super().__init__(pipeline, name)
        self.parent = parent
        self.independence = independence
        self.begin_child: Callable[[Child, ParentReference], AgentProcess]
        self.on_over: Callable[[AgentProcess], None]
        self.script = script
        self._attempts = 0
        self._heard_at_ms = 0
        self._leaving = False
        self._unanswered: dict[str, Tool] = {}  # by idempotency key
        self._shard = ShardReader(pipeline, self) if pipeline.mix.status_shards else None
        self._append = partial(pipeline.write, self) if self._shard is None else self._shard.write
        resumes = resumes and not pipeline.mix.retries_jobs
        existing = OnExisting.RESUME if resumes else OnExisting.REFUSE
        terms = ScopeConfig(
            script.workflow_id,
            "chat" if pipeline.mix.thread else name,
            LEASE_MS,
            WITHIN_MS,
            WITHIN_MS,
            WITHIN_MS,
            approval_within_ms=WITHIN_MS,
            instance=name,
            is_beside_0_5=not pipeline.mix.lands_late,
            retry_within_ms=pipeline.mix.retry_within_ms if parent is None else 0,
            undo_for_ms=(parent or script).undo_for_ms,
        )
        policy = None if script.policy is None else encode_policy(script.policy)
        opening = Opening(
            terms, name, existing, deadline_ms=script.deadline_ms, policy=policy, undo_abandoned=script.abandons
        )
        if pipeline.mix.acquires and parent is None and not terms.retry_within_ms:
            opening = replace(opening, exclusive=Exclusive(), acquires=resumes)
        if parent is None:
            opening = replace(opening, thread=pipeline.mix.thread)
        if pipeline.mix.keeps_turns and parent is None:
            opening = replace(opening, keeps_finished=True)
        if pipeline.mix.retries_jobs:
            opening = replace(opening, retries=True, mark=name)
        self._scope = Scope(opening, self)
        self._waiting: _Waiting | None = None
        self._agent = Agent(pipeline, script, knowledge, self._scope, self, parent, independence)
        self._scope.status.changed._wakers.add(lambda: pipeline.schedule.after(0, self._look, self))
        self.over = False

    # --- the process and ledger interfaces of a scope -----------------------------------------------------------------

    @property
    def ledger(self) -> AgentProcess:
        return self

    def next_name(self, within: str) -> str:
        self._attempts += 1
        return f"{self.name}/{self._attempts}"

    def attempts_made(self) -> int:
        return self._attempts

    def hurry(self, lease_ms: int) -> None:
        """Do nothing, because simulated heartbeats are frequent enough."""

    def send(self, event: StepEvent | WorkflowEvent, on_written: OnWritten) -> None:
        self._append(event, lambda result: on_written(as_write(result)))

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        if self._shard is not None:
            return self._shard.follow(workflow_id, listener)
        key = workflow_id.encode()

        def heard(record: StoredRecord) -> None:
            if record.key != key or record.value is None:
                return
            status = decoded(record.value)
            assert isinstance(status, WorkflowEcho)
            pipeline = self._pipeline
            at_ms = max(pipeline.schedule.now_ms + pipeline.delay_ms(), self._heard_at_ms)
            self._heard_at_ms = at_ms
            pipeline.schedule.after(at_ms - pipeline.schedule.now_ms, lambda: listener(status), self)

        listeners = self._pipeline.broker.listeners.setdefault(self._pipeline.topics.workflows, [])
        listeners.append(heard)
        return lambda: listeners.remove(heard)

    def write(self, event: StepEvent | WorkflowEvent) -> Write:
        raise AssertionError("nothing blocks here")

    async def write_async(self, event: StepEvent | WorkflowEvent) -> Write:
        raise AssertionError("nothing blocks here")

    async def follow_async(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        raise AssertionError("nothing blocks here")

    def close(self) -> None:
        """Do nothing, because there is no connection to close."""

    # --- the agent --------------------------------------------------------------------------------------------------

    def start(self) -> None:
        schedule = self._pipeline.schedule
        self._task = Task(schedule, self, self._play(), self._perform)
        schedule.after(0, self._task.start, self)
        self._beat()

    def _play(self) -> AgentFlow:
        """Run the agent, and then close its scope."""
        try:
            yield from self._agent.play()
            self._pipeline.slow_service.note_reply(self._unanswered)
        finally:
            self._scope.closed()
            self._leaving = True

    def _beat(self) -> None:
        """Stand in for the heartbeat thread: send heartbeats, retry pending writes, and stop when idle."""
        scope, schedule = self._scope, self._pipeline.schedule
        for event in scope.heartbeats.due(schedule.now_ms, schedule.now_ms):
            self.send(event, scope.heartbeats.on_written)
        scope.events.retry_pending_writes()
        if self._leaving and scope.idle():
            scope.forget()
            self.over = True
            self.on_over(self)
            return
        schedule.after(LEASE_MS // BEATS_PER_LEASE, self._beat, self)

    # --- I/O requests -------------------------------------------------------------------------------------------------

    def _perform(self, effect: Any, answer: Callable[[Any], None]) -> None:
        scope, pipeline = self._scope, self._pipeline
        if type(effect) not in _BLOCKING_REQUESTS:  # most requests are answered immediately
            answer(scope.at_once_or_later(effect))
            return
        match effect:
            case effects.WriteEvent(fact=event):
                noted = scope.events.outgoing(event)
                self._append(noted, lambda result: answer(scope.events.written(event, as_write(result))))
            case (
                effects.AwaitStatus()
                | effects.AwaitEnd()
                | effects.AwaitRollback()
                | effects.AwaitPendingWrites()
                | effects.AwaitProcessed()
                | effects.AwaitApproval()
                | effects.AwaitReport()
            ):
                look, within_ms = scope._looked_for(effect)
                self._waiting = _Waiting(effect, look, pipeline.schedule.now_ms + within_ms)
                pipeline.schedule.after(within_ms, self._look, self)
                self._look()
            case (
                effects.FindJob()
                | effects.Follow()
                | effects.ReadHistory()
                | effects.ReadLastStatus()
                | effects.ReadOthers()
            ):
                try:
                    found = scope.perform(effect)
                except LedgerUnavailable as error:
                    self._task.throw(error)
                else:
                    answer(found)
            case Begin(child=child, parent=parent):
                process = self.begin_child(child, parent)
                self._await_child(process if child.waits else None, answer)
            case Think(duration_ms=ms):
                pipeline.schedule.after(ms, lambda: answer(None), self)
            case effects.Invoke():
                self._invoke(effect, answer)
            case effects.ReadImage():
                fails = pipeline.happens(pipeline.mix.query_fails / 3)
                pipeline.schedule.after(pipeline.delay_ms(), lambda: answer(self._image(fails=fails)), self)
            case _:
                raise AssertionError(effect)

    def _await_child(self, child: AgentProcess | None, answer: Callable[[Any], None], looks: int = 0) -> None:
        """Continue when the child has ended, or after `CHILD_POLLS_MAX` polls."""
        if child is None or child.over or looks >= CHILD_POLLS_MAX:
            answer(None)
            return
        again = partial(self._await_child, child, answer, looks + 1)
        self._pipeline.schedule.after(CHILD_POLL_MS, again, self)

    def _look(self) -> None:
        """Resume the waiting task if its condition holds or its wait has timed out."""
        waiting = self._waiting
        if waiting is None:
            return
        found = waiting.look()
        if found is None and self._pipeline.schedule.now_ms < waiting.end_ms:
            return
        self._waiting = None
        try:
            answer = self._scope._wait_result(waiting.effect, found)
        except AmendsError as error:
            self._task.throw(error)
        else:
            self._task.answer(answer)

    def _invoke(self, effect: effects.Invoke, answer: Callable[[Any], None]) -> None:
        pipeline, mix, schedule = self._pipeline, self._pipeline.mix, self._pipeline.schedule
        tool, given = self._agent.calling
        kind = tool.kind
        is_found_by_key = kind.probe and not (kind.probes_by_arguments or kind.from_input or kind.later)
        lands_unseen = is_found_by_key and "takes_back" not in given and pipeline.happens(mix.first_try_lands)
        if lands_unseen or effect.key in pipeline.world.first_tries:
            first = pipeline.world.land_first_try(tool, effect.key, effect.attempt, schedule.now_ms)
            schedule.log("service", f"{tool.name} made effect {first.number}, and refuses its client's retry")
            schedule.after(pipeline.delay_ms(), lambda: answer(Raised(AlreadyExists())), self)
            return
        refuse, uncertain = pipeline.happens(mix.call_refused), pipeline.happens(mix.call_uncertain)
        if uncertain:
            self._unanswered[effect.key] = tool
        else:
            self._unanswered.pop(effect.key, None)
        if uncertain and pipeline.rng.random() < 0.4:  # it never arrives
            schedule.after(pipeline.delay_ms(), lambda: answer(Raised(ConnectionError("reset"))), self)
            return
        lands_ms = pipeline.landing_ms(uncertain=uncertain)
        if uncertain and tool.kind.call_lands_late:
            lands_ms = pipeline.slow_service.draw_delay_ms(effect.attempt) or lands_ms
        if uncertain:
            schedule.after(pipeline.delay_ms(), lambda: answer(Raised(ConnectionError("reset"))), self)

        def land() -> None:
            if tool.kind.later and not refuse:
                pipeline.deferred_work.accept_call(tool, given, effect, self.script.workflow_id)
                if not uncertain:
                    schedule.after(pipeline.delay_ms(), lambda: answer(Returned({"status": "pending"})), self)
                return
            is_refused = refuse or effect.key in pipeline.world.first_tries  # a key has at most one effect
            applied = pipeline.world.call(tool, given, effect.key, effect.attempt, schedule.now_ms, refuse=is_refused)
            what = "is rejected" if applied is None else f"made effect {applied.number}"
            schedule.log("service", f"{tool.name} {given['subject']} {what} ({effect.attempt})")
            result = Raised(Declined("no")) if applied is None else Returned(applied.output)
            if not uncertain:
                schedule.after(pipeline.delay_ms(), lambda: answer(result), self)

        schedule.after(lands_ms, land)

    def _image(self, *, fails: bool) -> effects.Result:
        if fails:
            return Raised(ConnectionError("reset"))
        _, given = self._agent.calling
        return Returned({"value": self._pipeline.world.read(register_of(given))})


def as_write(result: StoredRecord | bool) -> Write:
    if isinstance(result, StoredRecord):
        return Acknowledged(result.offset, result.appended_at_ms)
    return Unwritten("refused") if result else Uncertain("no acknowledgement")
