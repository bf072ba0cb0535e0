"""Drives one producer flow with results chosen by the test, and records every I/O request."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass, field
from typing import Any

from amends.producers.deduplication.call_log import CallLog
from amends.producers.execution.drivers import drive
from amends.producers.flows.intent import ScopeConfig
from amends.producers.model.effects import (
    Acknowledged,
    Admit,
    AwaitEnd,
    AwaitPendingWrites,
    AwaitStatus,
    Effect,
    Instant,
    Invoke,
    LoadHistory,
    QueueEvent,
    ReadClock,
    ReadHistory,
    ReadStatus,
    Result,
    Returned,
    StatusView,
    Write,
    WriteEvent,
)
from amends.producers.model.outcome import Call
from amends.schemas.commands import Phase
from amends.schemas.contract import CallTerms, Contract, Idempotency, UndoTerms
from amends.schemas.contract import Effect as EffectClass
from amends.schemas.facts import LedgerEvent, StepEvent, WorkflowEvent
from amends.schemas.serialization.codec import encode

WORKFLOW = "order-1"
RUNNING = StatusView(workflow_offset=7, epoch=0, phase=Phase.RUNNING)
CONFIG = ScopeConfig(WORKFLOW, lease_ms=30_000)


def contract(idempotency: Idempotency = Idempotency.KEY, **changes: Any) -> Contract:
    """Return the contract of a charge that is undone by its output's id."""
    fields: dict[str, Any] = {
        "tool_name": "payments.charge",
        "effect": EffectClass.COMPENSABLE,
        "call": CallTerms(idempotency=idempotency, lease_ms=60_000),
        "undo": UndoTerms("payments.charge", "payments", arguments={"charge": "output.id"}),
        "refused_by": ("builtins.PermissionError",),
    }
    return Contract(**(fields | changes))


def call(idempotency: Idempotency = Idempotency.KEY, *, call_id: str | None = None, **changes: Any) -> Call:
    """Return a call of that tool."""
    terms = contract(idempotency, **changes)
    return Call(terms, encode(terms), {"customer": "cus_1", "cents": 500}, call_id)


@dataclass
class FlowDriver:
    """Answers I/O requests. `writes` are the results of successive writes; the last one repeats."""

    latest_status: StatusView | None = RUNNING
    status: StatusView | None = RUNNING
    end: StatusView | None = None
    are_writes_done: bool = True
    writes: list[Write] = field(default_factory=lambda: [Acknowledged(8)])
    body: Result = field(default_factory=lambda: Returned({"id": "ch_1"}))
    clock_ms: list[int] = field(default_factory=lambda: [0])
    history: tuple[tuple[int, LedgerEvent], ...] = ()
    book: CallLog = field(default_factory=lambda: CallLog(WORKFLOW))
    instance: str = "here"
    effects: list[Effect] = field(default_factory=list)
    interrupt_at: int | None = None
    interruption: BaseException = field(default_factory=KeyboardInterrupt)
    attempts: int = 0
    wall_ms: int = 1_000_000

    def drive[R](self, flow: Generator[Effect, Any, R]) -> R:
        """Drive `flow` to its end."""
        return drive(flow, self.perform)

    def perform(self, effect: Effect) -> Any:
        self.effects.append(effect)
        if self.interrupt_at == len(self.effects) - 1:
            raise self.interruption
        return self.answer(effect)

    def answer(self, effect: Effect) -> Any:
        match effect:
            case AwaitStatus():
                return self.latest_status
            case AwaitPendingWrites():
                return self.are_writes_done
            case AwaitEnd():
                return self.end
            case ReadStatus():
                return self.status
            case ReadClock():
                now = self.clock_ms.pop(0) if len(self.clock_ms) > 1 else self.clock_ms[0]
                return Instant(now, 1_000_000 + now)
            case Admit():
                self.attempts += 1
                return self.book.admit(effect, f"{self.instance}-{self.attempts}", self.wall_ms)
            case WriteEvent(event):
                self._note(event)
                return self.writes.pop(0) if len(self.writes) > 1 else self.writes[0]
            case QueueEvent(event):
                self._note(event)
                return None
            case Invoke():
                return self.body
            case ReadHistory():
                return self.history
            case LoadHistory(history):
                self.book.remember(history)
                return None
            case _:
                return None

    def _note(self, event: StepEvent | WorkflowEvent) -> None:
        if isinstance(event, StepEvent) and event.status.value != "STARTED":
            self.book.note(event)

    # --- what was done ----------------------------------------------------------------------------------------------

    def kinds(self) -> list[str]:
        return [type(effect).__name__ for effect in self.effects]

    def written(self) -> list[str]:
        """Statuses handed to the ledger, in order; a queued one has a star."""
        return [
            effect.event.status.value + ("*" if isinstance(effect, QueueEvent) else "")
            for effect in self.effects
            if isinstance(effect, WriteEvent | QueueEvent)
        ]

    def events(self) -> list[StepEvent | WorkflowEvent]:
        return [effect.event for effect in self.effects if isinstance(effect, WriteEvent | QueueEvent)]

    def steps(self) -> list[StepEvent]:
        return [event for event in self.events() if isinstance(event, StepEvent)]

    def invoked(self) -> list[Invoke]:
        return [effect for effect in self.effects if isinstance(effect, Invoke)]
