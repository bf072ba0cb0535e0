"""Perform the core's effects against Kafka, Redis and the handlers. This module makes no decisions.

Two effects do not wait. `Send` holds its events for up to `HOLD_MS`, so that the outcomes of a batch of quick undos
share one produce request. `Settle` is left to the registry, because its reply changes nothing and it may be lost.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Sequence
from itertools import count
from typing import Any

from amends.common.clock import wall_ms
from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.effects import (
    AskProbe,
    AskVerify,
    AwaitSent,
    CallForward,
    CallUndo,
    Claim,
    Compare,
    Effect,
    ReadBack,
    ReadClock,
    ReadWallClock,
    Renew,
    Report,
    Send,
    Settle,
    Steps,
    Unwritten,
    Wait,
    Write,
    Written,
)
from amends.compensators.core.idempotency_registry import Registry
from amends.compensators.execution.handler_runner import Handlers
from amends.compensators.service.handler_spans import HandlerSpans
from amends.compensators.service.ledger_reader import WorkflowReader
from amends.kafka.errors import NotWritten, WriteError
from amends.kafka.produce.publisher import Begun, Publisher
from amends.kafka.records import Ack, Outgoing, Writable
from amends.schemas.facts import LedgerEvent, Resolution, StepEvent, UndoEvent
from amends.schemas.serialization.codec import encode_value
from amends.schemas.serialization.headers import headers_of

HOLD_MS = 10
"""The longest time that an outcome waits for later outcomes of its batch, unless a handler blocks the event loop."""

_EVENTS = f"{uuid.uuid4().hex[:16]}-"
_numbers = count()


class Driver:
    """Performs the effects of commands for one workflow on one partition."""

    def __init__(
        self,
        *,
        publisher: Publisher,
        registry: Registry,
        handlers: Handlers,
        reader: WorkflowReader,
        ledger: str,
        partition: int,
        key: bytes,
        source: str,
        spans: HandlerSpans | None = None,
    ) -> None:
        self._spans = spans
        self._publisher = publisher
        self._registry = registry
        self._handlers = handlers
        self._reader = reader
        self._ledger = ledger
        self._partition = partition
        self._key = key
        self._source = source
        self._unconfirmed: list[LedgerEvent] = []  # the events of `_sent`, followed by those of `_held`
        self._held: list[Outgoing] = []
        self._hold_timer: asyncio.TimerHandle | None = None
        self._sent: list[Begun] = []
        self._errors: dict[str | None, StepEvent | UndoEvent | Resolution] = {}  # by step id

    async def play(self, steps: Steps[Report]) -> Report:
        """Run the generator to completion. Cancellation leaves the same state as a crash."""
        answer: Any = None
        try:
            while True:
                effect = steps.send(answer)
                if type(effect) is ReadClock:
                    answer = lease_clock_ms()
                elif type(effect) is Send:
                    self._hold(effect.events)
                    answer = None
                elif type(effect) is Settle:
                    answer = self._settle(effect)
                elif type(effect) is ReadWallClock:
                    answer = wall_ms()
                elif self._spans is None:
                    answer = await self._do(effect)
                else:
                    answer = await self._spans.perform(effect, self._do, self._reader)
        except StopIteration as stop:
            report: Report = stop.value
            return report
        finally:
            steps.close()
            self._send_held()  # a known outcome is worth writing even if the command was interrupted
            for _, future in self._sent:
                future.cancel()

    def take_reason(self, tool_name: str, end: str) -> str:
        """Return the error of the report's next outcome with this tool and end, as a log suffix, or ""."""
        for step_id, event in self._errors.items():
            is_meant = not isinstance(event, UndoEvent) or (event.tool_name, event.status.value) == (tool_name, end)
            if is_meant and event.error is not None:
                del self._errors[step_id]
                return f": {event.error.type}: {event.error.message}"
        return ""

    def _do(self, effect: Effect) -> Awaitable[object]:
        """Start an effect that has to be awaited."""
        match effect:
            case CallUndo():
                return self._handlers.call_undo(effect, self._reader)
            case Claim():
                return self._registry.claim(effect.requests)
            case Write():
                return self._write(effect.events)
            case AwaitSent():
                return self._await_sent()
            case ReadBack():
                return self._reader.read_back(effect.from_offset, effect.to_offset)
            case AskVerify():
                return self._handlers.ask_verify(effect, self._reader)
            case Compare():
                return self._handlers.compare(effect, self._reader)
            case AskProbe():
                return self._handlers.ask_probe(effect, self._reader)
            case CallForward():
                return self._handlers.call_forward(effect, self._reader)
            case Renew():
                return self._registry.renew(effect.key, effect.attempt, effect.fence, effect.lease_ms, effect.group)
            case Wait():
                return asyncio.sleep(effect.duration_ms / 1000)
            case _:
                raise AssertionError(f"{type(effect).__name__} needs no waiting")

    def _settle(self, effect: Settle) -> asyncio.Future[bool]:
        settled = self._registry.settle(
            effect.key, effect.attempt, effect.fence, effect.state, effect.closing, effect.group
        )
        return asyncio.ensure_future(settled)

    async def _write(self, events: tuple[LedgerEvent, ...]) -> tuple[Written | Unwritten, ...]:
        self._send_held()
        records = self._outgoing_each(events)
        return self._results(events, records, await self._publisher.publish_each(records))

    def _hold(self, events: tuple[LedgerEvent, ...]) -> None:
        self._unconfirmed += events
        self._held += self._outgoing_each(events)
        if self._hold_timer is None:
            self._hold_timer = asyncio.get_running_loop().call_later(HOLD_MS / 1000, self._send_held)

    def _send_held(self) -> None:
        if self._hold_timer is not None:
            self._hold_timer.cancel()
            self._hold_timer = None
            records, self._held = self._held, []
            self._sent += self._publisher.begin(records)

    async def _await_sent(self) -> tuple[Written | Unwritten, ...]:
        self._send_held()
        events, sent, self._unconfirmed, self._sent = self._unconfirmed, self._sent, [], []
        return self._results(events, [record for record, _ in sent], await self._publisher.answers(sent))

    def _results(
        self, events: Sequence[LedgerEvent], records: Sequence[Writable], answers: Sequence[Ack | WriteError]
    ) -> tuple[Written | Unwritten, ...]:
        results: list[Written | Unwritten] = []
        for event, record, answer in zip(events, records, answers, strict=True):
            if isinstance(answer, Ack):
                self._reader.note_written(answer.offset, record.value, event)
                results.append(Written(answer.offset))
            else:
                results.append(Unwritten(certain=isinstance(answer, NotWritten), too_large=answer.too_large))
        return tuple(results)

    def _outgoing_each(self, events: tuple[LedgerEvent, ...]) -> list[Outgoing]:
        now_ms = wall_ms()
        return [self._outgoing(event, now_ms) for event in events]

    def _outgoing(self, event: LedgerEvent, now_ms: int) -> Outgoing:
        if isinstance(event, (StepEvent, UndoEvent, Resolution)) and event.error is not None:
            self._errors[event.step_id] = event
        headers = headers_of(event, source=self._source, event_id=f"{_EVENTS}{next(_numbers)}", time_ms=now_ms)
        return Outgoing(self._ledger, self._key, encode_value(event, now_ms), self._partition, headers)
