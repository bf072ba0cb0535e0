"""Runs declared tools through the real producer, state machine, compensator, handlers and callback endpoint.

The ledger is in memory, the test controls the clock, and handlers run in this process.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import Any, cast

import pytest
from tests.support.processed_ledger import ProcessedLedger

from amends.compensators.core.idempotency_registry import MemoryRegistry
from amends.compensators.declarative.connections import Connection
from amends.compensators.execution.decryption import Decrypter
from amends.compensators.execution.handler_runner import Handlers
from amends.compensators.execution.invocation import invoke
from amends.console.decisions.incidents import IncidentDecision, build_resolutions
from amends.console.views.steps import LedgerEntry
from amends.producers import ProducerSettings, Runtime, workflow
from amends.producers.callbacks.app import CallbackDoor
from amends.producers.callbacks.events import CallbackAnswer
from amends.producers.callbacks.settings import CallbackSettings
from amends.producers.execution import clock
from amends.producers.standalone import use
from amends.schemas.commands import Command
from amends.schemas.facts import Decision, LedgerEvent, Party, Resolution
from amends.schemas.serialization.codec import decode
from amends.testing._executor import CommandExecutor
from amends.tools.registry import HandlerRegistry

SECRET = "of the tokens of this test"
TICK_MS = 500


class MemoryPipeline(ProcessedLedger):
    """The in-memory pipeline. The workflow id defaults to "w"."""

    def __init__(self) -> None:
        super().__init__()
        self.undoing = False
        self.now_ms = clock.wall_ms()
        self.tools = HandlerRegistry()
        self.decrypter = Decrypter()
        self.connections: dict[str, Connection] = {}
        self._later: list[tuple[int, Callable[[], object]]] = []
        self._owners = itertools.count()

    @contextmanager
    def failing(self, *tools: Any, id: str = "w") -> Iterator[None]:
        """The scope of an agent with these tools, which fails at its end, or of a call that times out."""
        self.tools.add(*tools)
        with suppress(TimeoutError), workflow(id):
            yield
            raise TimeoutError

    def later(self, seconds: int, happens: Callable[[], object]) -> None:
        self._later.append((self.now_ms + seconds * 1_000, happens))

    def work(self, seconds: int, *, compensator: bool = True) -> None:
        """Let the processor work for so long, and the compensator."""
        until_ms = self.now_ms + seconds * 1_000
        while self.now_ms < until_ms:
            while compensator and self._waiting:
                asyncio.run(self._execute(self._waiting.pop(0)))
            self.pass_by(TICK_MS)
            for proposed in self.partition.timeouts(self.now_ms):
                self.add(cast("LedgerEvent", decode(proposed.value)))
            self._send(self.now_ms)

    async def _execute(self, command: Command) -> None:
        """Run the sandbox's executor with an empty registry, so that only the ledger can prevent a second undo."""

        async def sleep(duration_ms):
            self.pass_by(duration_ms)

        async def run(invocation):
            if invocation.connection is not None:  # as in a process of the pool, no loop runs around it
                return await asyncio.to_thread(invoke, self.tools, invocation)
            return invoke(self.tools, invocation)

        ledger = SimpleNamespace(append=self._append, event=self._events.__getitem__, history=self.history)
        time = SimpleNamespace(wall_ms=lambda: self.now_ms, elapsed_ms=lambda: self.now_ms)
        handlers = Handlers(self.tools, SimpleNamespace(run=run), None, self.decrypter, self.connections)
        executor = CommandExecutor(ledger, time, sleep, MemoryRegistry(time.elapsed_ms), handlers)
        await executor.execute(command, f"o{next(self._owners)}", "c")

    def pass_by(self, duration_ms: int) -> None:
        self.now_ms += duration_ms
        for due in [each for each in self._later if each[0] <= self.now_ms]:
            self._later.remove(due)
            due[1]()

    def call_back(self, token: str, answer: CallbackAnswer) -> None:
        settings = CallbackSettings.model_validate({"token_secrets": (SECRET,)})
        asyncio.run(CallbackDoor(cast("Any", self), settings).settle(token, answer))

    def retry_all(self) -> None:
        """Retry every abandoned undo, as an operator."""
        for step_id in dict.fromkeys(event.step_id for event in reversed(self.steps("w"))):
            self.add(Resolution("w", Decision.RETRY, Party.PERSON, "ann", step_id=step_id))

    def rule(self, kind: str, decision: Decision, *, by: str = "ann", arguments: bytes | None = None) -> None:
        """Decide the first open incident of a kind, as the CLI does."""
        incident = next(each for each in self.incidents.values() if each.kind == kind and each.closed_at_ms is None)
        entries = [LedgerEntry(offset, 0, event) for offset, event in enumerate(self.all_events())]
        incident_decision = IncidentDecision(decision, by, "looked", arguments=arguments)
        for event in build_resolutions(
            incident, incident_decision, phase=self.phase("w"), entries=entries, unread=(), now_ms=self.now_ms
        ):
            self.add(event)

    def end(self) -> list[str]:
        """Return the phase, and the kinds of the open incidents."""
        held = self.partition.workflow("w")
        assert held is not None
        return [held.header.phase.value, *(incident.kind for _, incident in held.list_open_incidents())]


def memory_pipeline(monkeypatch: pytest.MonkeyPatch) -> Iterator[MemoryPipeline]:
    """For a fixture."""
    pipeline = MemoryPipeline()
    monkeypatch.setattr(clock, "wall_ms", lambda: pipeline.now_ms)
    monkeypatch.setenv("AMENDS_CALLBACKS__TOKEN_SECRETS", SECRET)
    runtime = Runtime(ProducerSettings(confirm_within_ms=50), pipeline)
    before = use(runtime)
    yield pipeline
    use(before)
    runtime.close()
