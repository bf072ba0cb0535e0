"""Performs the I/O that the compensator protocol requests, on a ledger and a registry in memory."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from amends.compensators.core import effects
from amends.compensators.core.execute_command import decide
from amends.compensators.core.idempotency_registry import MemoryRegistry
from amends.compensators.execution.handler_runner import Handlers, PastStep, StepGone, build_past_step
from amends.producers.extension.model import Acknowledged, History
from amends.schemas.commands import Command
from amends.schemas.facts import Failure, LedgerEvent, Resolution, StepEvent
from amends.testing._clock import SkippingClock
from amends.testing._faults import OF_UNDOS, Fault, FaultPlan


class Ledger(Protocol):
    """What a compensator needs of a ledger."""

    def append(self, event: LedgerEvent) -> Acknowledged: ...
    def event(self, offset: int) -> LedgerEvent: ...
    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History: ...


@dataclass(frozen=True, slots=True)
class CommandExecutor:
    """Executes commands. Its caller decides when they run, and how `sleep` lets milliseconds pass."""

    ledger: Ledger
    clock: SkippingClock
    sleep: Callable[[int], Awaitable[None]]
    registry: MemoryRegistry
    handlers: Handlers
    faults: FaultPlan = field(default_factory=FaultPlan)
    is_stopped: Callable[[], bool] = lambda: False

    async def execute(self, command: Command, owner: str, compensator: str) -> None:
        """Execute one delivery of a command. `owner` must differ between deliveries."""
        sent: list[effects.Written] = []
        answer: Any = None
        with closing(decide(command, owner, compensator)) as steps, suppress(StopIteration):
            while not self.is_stopped():
                answer = await self._perform(steps.send(answer), command.workflow_id, sent)

    async def _perform(self, effect: effects.Effect, workflow_id: str, sent: list[effects.Written]) -> object:
        match effect:
            case effects.Claim():
                return self.registry.claim_now(effect.requests)
            case effects.Renew():
                return self.registry.renew_now(effect.key, effect.attempt, effect.fence, effect.lease_ms)
            case effects.Settle():
                return self.registry.settle_now(effect.key, effect.attempt, effect.fence, effect.state, effect.closing)
            case effects.Write():
                return self._write(effect.events)
            case effects.Send():
                sent += self._write(effect.events)
                return None
            case effects.AwaitSent():
                answers = tuple(sent)
                sent.clear()
                return answers
            case effects.ReadBack():
                history = self.ledger.history(workflow_id, effect.from_offset, effect.to_offset)
                return tuple(effects.LedgerEntry(offset, event) for offset, event in history)
            case effects.ReadClock():
                return self.clock.elapsed_ms()
            case effects.ReadWallClock():
                return self.clock.wall_ms()
            case effects.CallUndo():
                return await self._call_undo(effect)
            case effects.AskVerify():
                return await self.handlers.ask_verify(effect, self)
            case effects.Compare():
                return await self.handlers.compare(effect, self)
            case effects.AskProbe():
                return await self.handlers.ask_probe(effect, self)
            case effects.CallForward():
                return await self.handlers.call_forward(effect, self)
            case effects.Wait():
                await self.sleep(effect.duration_ms)
                return None

    def _write(self, events: tuple[LedgerEvent, ...]) -> tuple[effects.Written, ...]:
        return tuple(effects.Written(self.ledger.append(event).offset) for event in events)

    async def _call_undo(self, effect: effects.CallUndo) -> effects.CallAnswer:
        fault = self.faults.take(effect.entry.tool_name, OF_UNDOS)
        if fault is Fault.FAILED_UNDO:
            return effects.Refused(Failure("amends.InjectedFault", "the sandbox failed this undo"), retryable=True)
        answer = await self.handlers.call_undo(effect, self)
        if fault is Fault.LOST_UNDO_ANSWER:
            return effects.Uncertain(Failure("TimeoutError", "the sandbox lost the answer of this undo"))
        return answer

    async def past_step(self, started_offset: int, outcome_offset: int, key: str) -> PastStep:
        """Return a recorded step for its handlers (`StepSource`)."""
        started = None if started_offset < 0 else self.ledger.event(started_offset)
        outcome = None if outcome_offset < 0 else self.ledger.event(outcome_offset)
        if not isinstance(started, StepEvent) or not isinstance(outcome, StepEvent | Resolution | None):
            raise StepGone(f"there is no step at the offsets {started_offset} and {outcome_offset}")
        return build_past_step(started, outcome, key)
