"""Simulated compensators: the real logic and in-memory registry, several per lane, with at-least-once delivery."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from types import SimpleNamespace
from typing import Any

from tests.simulation.broken_undos import is_broken
from tests.simulation.decoding import decoded
from tests.simulation.external_services import ServiceReply, Tool, register_of
from tests.simulation.pipeline import LAG_MAX_MS, Pipeline
from tests.simulation.schedule import Process, Task

from amends.compensators.core import effects
from amends.compensators.core.compare_and_restore import compare_with_images
from amends.compensators.core.effects import (
    CallAnswer,
    Inconclusive,
    IsStillThere,
    IsUndone,
    LedgerEntry,
    NotBegun,
    NotDeployed,
    ProbeAnswer,
    Refused,
    Succeeded,
    Uncertain,
    Unreadable,
    Unwritten,
    Written,
)
from amends.compensators.core.execute_command import decide
from amends.compensators.core.handler_results import accepted_failure, probe_answer, with_outage
from amends.compensators.core.idempotency_registry import NO_FENCE, ClaimGranted
from amends.compensators.core.sequences import name_sequence
from amends.compensators.execution.handler_runner import Handlers
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.schemas._record import replace
from amends.schemas.attributes.undo_requests import DRY_ROLE
from amends.schemas.attributes.undos import AFTER_UNDO, PROVISIONAL, REPORTED_DONE
from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand, UndoEntry
from amends.schemas.facts import ACCEPTED, Decision, Failure, Resolution, StepEvent, UndoEvent
from amends.schemas.keys import forward_key
from amends.schemas.payload.codec import decode_payload, encode_payload
from amends.tools.answers import Absent, Present
from amends.tools.arguments.expressions import Resolved, resolve
from amends.tools.definition.handlers import Role
from amends.tools.step import step_from_events

Line = tuple[bytes, str]

RESET = Failure("ConnectionError", "reset")
GONE = Failure("amends.StepGone", "the ledger no longer holds the step")
OWN_UNDO = SimpleNamespace(is_ready_made=False, select_arguments=dict)
WHILE_DOWN = {
    effects.CallUndo: Uncertain(RESET),
    effects.CallForward: Uncertain(RESET),
    effects.AskVerify: Inconclusive(RESET),
    effects.AskProbe: ProbeAnswer(Decision.UNKNOWN, error=RESET),
}


def _mark_as_outage(answer: Callable[[Any], None], result: Any) -> None:
    """Pass on a result of a run in which every error is the service's, and transient."""
    answer(with_outage(result, is_unavailable=getattr(result, "error", None) is not None))


@dataclass
class Lane:
    """One partition of the lane: its committed offset and its current owner."""

    partition: int = 0
    committed: int = 0
    owner: CompensatorProcess | None = None


class _Sent:
    """The write results of the events that one command produced, in order."""

    def __init__(self) -> None:
        self._results: list[Written | Unwritten | None] = []
        self._answer: Callable[[Any], None] | None = None

    def expected(self) -> Callable[[StoredRecord | bool], None]:
        """Expect one more write, and return the callback for its result."""
        self._results.append(None)
        return partial(self._on_written, len(self._results) - 1)

    def ask(self, answer: Callable[[Any], None]) -> None:
        """Call `answer` with all results once the last has arrived."""
        self._answer = answer
        self._give()

    def _on_written(self, number: int, what: StoredRecord | bool) -> None:
        self._results[number] = _written(what)
        self._give()

    def _give(self) -> None:
        if self._answer is None or None in self._results:
            return
        results, answer = tuple(self._results), self._answer
        self._results, self._answer = [], None
        answer(results)


class CompensatorProcess(Process):
    """One compensator process."""

    def __init__(self, pipeline: Pipeline, lane: Lane, name: str) -> None:
        super().__init__("compensator", name)
        self.pipeline = pipeline
        self.lane = lane
        self._next = 0
        self._done: set[int] = set()
        self._queues: dict[Line, list[StoredRecord]] = {}
        self._deliveries = 0
        topic = self.pipeline.topics.undo("default")
        self.pipeline.broker.listeners.setdefault(topic, []).append(self._on_record)

    def idle(self) -> bool:
        return not self._queues and self._next >= self.pipeline.broker.end(
            self.pipeline.topics.undo("default"), self.lane.partition
        )

    def running(self) -> bool:
        return bool(self._queues)

    def take(self) -> None:
        """Take over the lane at its committed offset."""
        self.lane.owner = self
        self._next = self.lane.committed
        self._done.clear()
        self._soon()

    def _on_record(self, record: StoredRecord) -> None:
        if record.partition == self.lane.partition:
            self._soon()

    def _soon(self) -> None:
        self.pipeline.schedule.after(self.pipeline.delay_ms(), self._pump, self)

    def _pump(self) -> None:
        if self.lane.owner is not self:
            return  # commands that are already running still finish
        for record in self.pipeline.broker.read(self.pipeline.topics.undo("default"), self.lane.partition, self._next):
            self._next = record.offset + 1
            assert record.key is not None
            key = record.key, name_sequence(decoded(record.value)) if self.pipeline.mix.runs_side_by_side else ""
            queue = self._queues.setdefault(key, [])
            queue.append(record)
            if len(queue) == 1:
                self._begin(key)

    def _begin(self, key: Line) -> None:
        """Commands of one sequence run one after another."""
        record = self._queues[key][0]
        if self.lane.owner is not self:
            del self._queues[key]
            return
        command = decoded(record.value)
        assert isinstance(command, UndoCommand | ProbeCommand | ResendCommand)
        # Release 0.5.0 asks for no recheck, and a simulated retention would end before it.
        if PROVISIONAL in command.attributes and (self.pipeline.mix.is_beside_0_5 or self.pipeline.mix.retention_ms):
            command = dataclasses.replace(command, attributes={})
        owner = self.next_owner()
        if self.pipeline.schedule.is_tracing:
            self.pipeline.schedule.log(self.name, f"begins {_described(command)} as {owner}")
        task = Task(
            self.pipeline.schedule,
            self,
            decide(command, owner, self.name),
            partial(self._perform, command, owner, _Sent()),
            lambda report: self._end(key, record, report),
        )
        task.start()

    def next_owner(self) -> str:
        """Return a unique name for one delivery of a command."""
        self._deliveries += 1
        return f"{self.name}/{self._deliveries}"

    def _end(self, key: Line, record: StoredRecord, report: effects.Report) -> None:
        self.pipeline.schedule.log(self.name, f"ends: {report.ends}")
        self._done.add(record.offset)
        lane = self.lane
        while lane.owner is self and lane.committed in self._done:
            lane.committed += 1
        queue = self._queues.get(key, [])
        if queue and queue[0] is record:
            del queue[0]
        if queue:
            self.pipeline.schedule.after(0, lambda: self._begin(key) if key in self._queues else None, self)
        else:
            self._queues.pop(key, None)

    # --- I/O requests -------------------------------------------------------------------------------------------------

    def _perform(self, command: Any, owner: str, sent: _Sent, effect: Any, answer: Callable[[Any], None]) -> None:
        pipeline, schedule = self.pipeline, self.pipeline.schedule
        if pipeline.mix.demands_progress and type(effect) in WHILE_DOWN:
            answer = partial(_mark_as_outage, answer)
            is_undo = isinstance(effect, effects.CallUndo)
            has_broken_record = is_undo and is_broken(command.workflow_id, schedule.now_ms - pipeline.began_ms)
            if pipeline.are_services_down() or has_broken_record:
                schedule.after(pipeline.delay_ms(), lambda: answer(WHILE_DOWN[type(effect)]), self)
                return
        match effect:
            case effects.ReadClock() | effects.ReadWallClock():
                answer(schedule.now_ms)
            case effects.Claim() | effects.Renew() | effects.Settle():
                schedule.after(pipeline.delay_ms(2), lambda: self._ask_registry(effect, answer), self)
            case effects.Write(events=events):
                self._write(events, answer)
            case effects.Send(events=events):
                for event in events:
                    self.pipeline.write(self, event, sent.expected())
                answer(None)
            case effects.AwaitSent():
                sent.ask(answer)
            case effects.ReadBack():
                found = self._read_back(command, effect)
                schedule.after(pipeline.delay_ms(2), lambda: answer(found), self)
            case effects.CallUndo():
                pipeline.world.reached.add((owner, effect.entry.step_id))
                self._undo(effect, owner, answer)
            case effects.CallForward():
                self._call(effect, owner, answer)
            case effects.AskVerify():
                pipeline.world.reached.add((owner, effect.entry.step_id))
                schedule.after(pipeline.delay_ms(), lambda: answer(self._verify(effect, owner)), self)
            case effects.Compare():
                pipeline.world.reached.add((owner, effect.entry.step_id))
                schedule.after(pipeline.delay_ms(), lambda: answer(self._compare(effect.entry, owner)), self)
            case effects.AskProbe() if DRY_ROLE in effect.command.attributes:
                schedule.after(pipeline.delay_ms(), lambda: answer(self._check_dry(effect, owner)), self)
            case effects.AskProbe():
                schedule.after(pipeline.delay_ms(), lambda: answer(self._probe(effect.command)), self)
            case effects.Wait(duration_ms=ms):
                schedule.after(ms, lambda: answer(None), self)
            case _:
                raise AssertionError(effect)

    def _ask_registry(self, effect: Any, answer: Callable[[Any], None]) -> None:
        registry, pipeline = self.pipeline.registry, self.pipeline
        lost = pipeline.happens(pipeline.mix.registry_lost)
        match effect:
            case effects.Claim(requests=requests):
                if lost and pipeline.rng.random() < 0.5:  # Redis is unreachable
                    answer(tuple(ClaimGranted(NO_FENCE) for _ in requests))
                    return
                if lost:  # the reply is lost, so the request is repeated
                    registry.claim_now(requests)
                answer(registry.claim_now(requests))
            case effects.Renew():
                answer(not lost and registry.renew_now(effect.key, effect.attempt, effect.fence, effect.lease_ms))
            case effects.Settle():
                settle = registry.settle_now
                answer(not lost and settle(effect.key, effect.attempt, effect.fence, effect.state, effect.closing))

    def _write(self, events: tuple[Any, ...], answer: Callable[[Any], None]) -> None:
        results: dict[int, Written | Unwritten] = {}

        def on_written(number: int, what: StoredRecord | bool) -> None:
            results[number] = _written(what)
            if len(results) == len(events):
                answer(tuple(results[n] for n in range(len(events))))

        for number, event in enumerate(events):
            self.pipeline.write(self, event, partial(on_written, number))

    def _read_back(self, command: Any, effect: effects.ReadBack) -> tuple[LedgerEntry, ...] | Unreadable:
        if self.pipeline.happens(self.pipeline.mix.write_refused / 2):
            return Unreadable("the ledger is out of reach")
        count = effect.to_offset - effect.from_offset + 1
        if count <= 0:
            return ()
        topic = self.pipeline.topics.ledger
        if not self._holds(effect.from_offset):
            return Unreadable("what is to be read is gone")
        records = self.pipeline.broker.read(topic, self.lane.partition, effect.from_offset, count)
        key = command.workflow_id.encode()
        found = [LedgerEntry(r.offset, decoded(r.value)) for r in records if r.key == key]  # type: ignore[arg-type]
        return tuple(found)

    # --- external services --------------------------------------------------------------------------------------------

    def _undo(self, effect: effects.CallUndo, owner: str, answer: Callable[[CallAnswer], None]) -> None:
        pipeline, mix, entry = self.pipeline, self.pipeline.mix, effect.entry
        tool = pipeline.tools[entry.tool_name]
        arguments = decode_payload(entry.arguments)
        refuse = pipeline.happens(mix.undo_refused)

        def land() -> CallAnswer:
            if tool.kind.undo_later and not refuse:
                pipeline.deferred_work.accept_undo(tool, effect, arguments, owner)
                return Uncertain(accepted_failure("202"))
            reply = pipeline.world.undo(tool, arguments, entry.key, owner, pipeline.schedule.now_ms, refuse=refuse)
            pipeline.schedule.log("service", f"undo of {tool.name} {arguments} by {owner}: {reply.value}")
            if reply is ServiceReply.REFUSED:
                kept = tool.kind.keeps_refusals
                is_transient = mix.demands_progress or pipeline.rng.random() < 0.8
                return Refused(Failure("Declined", "no"), retryable=is_transient, key_refused=kept)
            return Succeeded(nothing=reply is ServiceReply.NOTHING)

        late_sender = owner if tool.kind.undo_lands_late else ""
        self._send(land, mix.undo_uncertain, effect.end_within_ms, answer, late_sender)

    def _call(self, effect: effects.CallForward, attempt: str, answer: Callable[[CallAnswer], None]) -> None:
        pipeline, command = self.pipeline, effect.command
        if not self._holds(command.started_offset):
            answer(NotDeployed(GONE))
            return
        tool = pipeline.tools[command.tool_name]
        started = self._started(command.started_offset)
        given = _given(started)
        refuse = pipeline.happens(pipeline.mix.call_refused)

        def land() -> CallAnswer:
            now_ms = pipeline.schedule.now_ms
            if tool.kind.later and not refuse:
                pipeline.deferred_work.accept_resend(tool, given, command, attempt)
                return Uncertain(accepted_failure("202"))
            applied = pipeline.world.call(tool, given, command.key, attempt, now_ms, refuse=refuse)
            pipeline.schedule.log("service", f"{tool.name} {given['subject']} sent again: {applied and applied.number}")
            if applied is None:
                return Refused(Failure("Declined", "no"))
            pipeline.world.run_to_end.add(command.key)
            output = applied.output
            return Succeeded(
                output_payload=encode_payload(output), undo_arguments=self._arguments(tool, started, output)
            )

        self._send(land, pipeline.mix.call_uncertain, effect.end_within_ms, answer)

    def _send(
        self,
        land: Callable[[], CallAnswer],
        rate: float,
        within_ms: int,
        answer: Callable[[CallAnswer], None],
        late_sender: str = "",
    ) -> None:
        """Send a request that may be lost, or whose response may be lost or late.

        If `late_sender` names its attempt, an unanswered request may also land late.
        """
        pipeline, schedule = self.pipeline, self.pipeline.schedule
        if pipeline.happens(rate / 10):
            schedule.after(1, lambda: answer(NotBegun("the pool was full")), self)
            return
        uncertain = pipeline.happens(rate)
        if uncertain and pipeline.rng.random() < 0.3:
            schedule.after(pipeline.delay_ms(), lambda: answer(Uncertain(RESET)), self)
            return
        lands_ms = pipeline.landing_ms(uncertain=uncertain)
        if uncertain and late_sender:
            lands_ms = pipeline.slow_service.draw_delay_ms(late_sender) or lands_ms
        back_ms = lands_ms + pipeline.delay_ms()
        if uncertain or back_ms > within_ms:
            schedule.after(min(pipeline.delay_ms(), within_ms), lambda: answer(Uncertain(RESET)), self)
            schedule.after(lands_ms, lambda: _ignore(land()))
            return

        def arrive() -> None:
            result = land()
            schedule.after(back_ms - lands_ms, lambda: answer(result), self)

        schedule.after(lands_ms, arrive)

    def _verify(self, effect: effects.AskVerify, owner: str) -> effects.VerifyAnswer:
        pipeline, entry = self.pipeline, effect.entry
        if pipeline.happens(pipeline.mix.query_fails):
            return Inconclusive(RESET)
        tool = pipeline.tools[entry.tool_name]
        target = pipeline.world.target(tool, decode_payload(entry.arguments))
        if tool.kind.undo == "neither" and target is not None and (owners := pipeline.world.undoing[target.number]):
            # The undo is pending. Unless its 202 is in the ledger, only the service can report that.
            heard = self._accepted_owners(entry)
            return (
                IsStillThere()
                if tool.kind.hides_pending or all(owner in heard for owner in owners)
                else Inconclusive(None)
            )
        arguments = decode_payload(entry.arguments)
        shown_before_ms = self._shown_before_ms(tool)
        if tool.kind.check_lag_ms and (effect.reported_done or self._was_success_recorded(entry, owner)):
            shown_before_ms -= tool.kind.check_lag_ms
        gone = pipeline.world.is_gone(tool, arguments, shown_before_ms)
        if not gone and tool.kind.undo_later and pipeline.world.is_gone(tool, arguments, pipeline.schedule.now_ms):
            return Inconclusive(None)  # the lagging read still shows the undo as pending
        return IsUndone() if gone else IsStillThere()

    def _was_success_recorded(self, entry: UndoEntry, owner: str) -> bool:
        """Whether the ledger showed a success of this undo before the owner's attempt.

        Only then may its check lag beyond `settle_ms`, because nothing else could prevent a second undo.
        """
        whole = self.pipeline.broker.whole(self.pipeline.topics.ledger, self.lane.partition)
        events = (decoded(record.value) for record in whole[entry.started_offset :])
        own = (each for each in events if isinstance(each, UndoEvent) and each.step_id == entry.step_id)
        earlier = takewhile(lambda each: each.owner != owner, own)
        return any(each.generation == entry.generation and REPORTED_DONE in each.attributes for each in earlier)

    def _accepted_owners(self, entry: UndoEntry) -> set[str]:
        """Return the owners whose requests for this undo are recorded as accepted (202)."""
        ledger = self.pipeline.topics.ledger
        whole = self.pipeline.broker.whole(
            ledger, self.lane.partition
        )  # the service still knows requests whose records have expired
        events = (decoded(r.value) for r in whole[entry.started_offset :])
        return {
            event.owner
            for event in events
            if isinstance(event, UndoEvent)
            and (event.step_id, event.generation) == (entry.step_id, entry.generation)
            and event.error is not None
            and event.error.type == ACCEPTED
        }

    def _probe(self, command: ProbeCommand) -> ProbeAnswer:
        pipeline = self.pipeline
        if pipeline.happens(pipeline.mix.query_fails):
            return ProbeAnswer(Decision.UNKNOWN, error=RESET)
        if not self._holds(command.started_offset):
            return ProbeAnswer(Decision.UNKNOWN, error=GONE)
        tool = pipeline.tools[command.tool_name]
        if pipeline.world.pending[command.key]:
            return ProbeAnswer(Decision.UNKNOWN)
        applied = pipeline.world.happened(command.key, pipeline.schedule.now_ms)
        if applied is not None and applied.landed_at_ms > (shown_before_ms := self._shown_before_ms(tool)):
            if tool.kind.later:  # the lagging read still shows the request as pending
                return ProbeAnswer(Decision.UNKNOWN)
            applied = pipeline.world.happened(command.key, shown_before_ms)
        if AFTER_UNDO in command.attributes:  # like a seat map, the service no longer shows what was undone
            key = forward_key(command.step_id)  # a command for `verify` has the undo's key
            applied = next((each for each in pipeline.world.effects if each.reference == key and each.remains), None)
        applied = applied or pipeline.world.find_next_payment(command.key)
        if AFTER_UNDO not in command.attributes:
            applied = applied or pipeline.world.first_tries.get(command.key)
        pipeline.schedule.log("service", f"probe of {command.tool_name}: {applied and applied.number}")
        if applied is None:
            if pipeline.mix.is_beside_0_5:
                return ProbeAnswer(Decision.ABSENT)
            return probe_answer(Absent(final=pipeline.mix.retention_ms > 0))  # the ledger would not outlast a recheck
        started = self._started(command.started_offset)
        output = applied.output
        arguments = self._arguments(tool, started, output)
        if not pipeline.mix.is_beside_0_5:
            evidence = "found by its arguments" if tool.kind.probes_by_arguments else f"found under {command.key}"
            return replace(probe_answer(Present(output, evidence=evidence), command.key), undo_arguments=arguments)
        return ProbeAnswer(Decision.PRESENT, output_payload=encode_payload(output), undo_arguments=arguments)

    def _check_dry(self, effect: effects.AskProbe, owner: str) -> ProbeAnswer:
        """Let the production code choose a handler, and run that against the service, even if it is the undo."""
        pipeline, command = self.pipeline, effect.command

        async def run_handler(asked: Any, source: None) -> object:
            if asked.role is Role.CAPTURE:
                return self._compare(command, owner)
            if asked.role is Role.PROBE:
                return self._probe(command)
            tool, arguments = pipeline.tools[command.tool_name], decode_payload(asked.arguments)
            if asked.role is Role.VERIFY:
                if not arguments or pipeline.happens(pipeline.mix.query_fails):
                    return Inconclusive(RESET)
                is_gone = pipeline.world.is_gone(tool, arguments, self._shown_before_ms(tool))
                return IsUndone() if is_gone else IsStillThere()
            assert asked.role is Role.UNDO
            if arguments:  # a call without a result may have none
                pipeline.world.undo(tool, arguments, command.key, owner, pipeline.schedule.now_ms, refuse=False)
            return Succeeded()

        handlers = Handlers(SimpleNamespace(find=lambda role, name: OWN_UNDO), None, None)
        handlers._ask = run_handler
        try:
            handlers.ask_probe(effect, None).send(None)
        except StopIteration as stop:
            return stop.value
        raise AssertionError("nothing blocks here")

    def _compare(self, entry: UndoEntry | ProbeCommand, owner: str) -> effects.Comparison:
        """Compare the register's current value with the images in the ledger, using the production code."""
        pipeline = self.pipeline
        if pipeline.happens(pipeline.mix.query_fails):
            return Inconclusive(RESET)
        if not self._holds(entry.started_offset) or not self._holds(max(entry.outcome_offset, entry.started_offset)):
            return Inconclusive(GONE)
        started = self._started(entry.started_offset)
        outcome = self._event_at(entry.outcome_offset) if entry.outcome_offset >= 0 else None
        assert outcome is None or isinstance(outcome, StepEvent | Resolution)
        step = step_from_events(started, outcome, key="")
        tool = pipeline.tools[entry.tool_name]
        if tool.kind.recreates:  # no restore brings the old id back
            was_deleted = pipeline.world.happened(forward_key(entry.step_id), pipeline.schedule.now_ms) is not None
            return compare_with_images(step, started.contract, None if was_deleted else step.captured)
        image = pipeline.world.look(register_of(dict(step.input)), owner, pipeline.schedule.now_ms)
        return compare_with_images(step, started.contract, {"value": image})

    def _shown_before_ms(self, tool: Tool) -> int:
        """Return the time up to which the service's reads show its writes."""
        lag_ms = LAG_MAX_MS if tool.kind.lags or self.pipeline.happens(self.pipeline.mix.slow) else 0
        return self.pipeline.schedule.now_ms - lag_ms

    def _holds(self, offset: int) -> bool:
        """Whether the ledger still retains this offset."""
        return offset >= self.pipeline.broker.start(self.pipeline.topics.ledger, self.lane.partition)

    def _event_at(self, offset: int) -> Any:
        record = self.pipeline.broker.read(self.pipeline.topics.ledger, self.lane.partition, offset, 1)[0]
        return decoded(record.value)

    def _started(self, offset: int) -> StepEvent:
        event = self._event_at(offset)
        assert isinstance(event, StepEvent)
        return event

    @staticmethod
    def _arguments(tool: Tool, started: StepEvent, output: dict[str, object]) -> bytes | None:
        captured = None if started.captured is None else decode_payload(started.captured)
        found = resolve(tool.contract, input=_given(started), output=output, captured=captured)
        return found.data if isinstance(found, Resolved) else None


def _written(what: StoredRecord | bool) -> Written | Unwritten:
    return Written(what.offset) if isinstance(what, StoredRecord) else Unwritten(certain=what)


def _given(started: StepEvent) -> dict[str, Any]:
    given = decode_payload(started.input_payload or b"{}")
    assert isinstance(given, dict)
    return given


def _ignore(answer: CallAnswer) -> None:
    """Discard a response whose caller has stopped waiting."""


def _described(command: UndoCommand | ProbeCommand | ResendCommand) -> str:
    if isinstance(command, UndoCommand):
        members = ", ".join(f"{e.tool_name} {e.generation}/{e.attempt}" for e in command.entries)
        return f"undo of {members} as of {command.as_of}"
    return f"{type(command).__name__} of {command.tool_name} as of {command.as_of}"
