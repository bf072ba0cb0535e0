"""Services that accept a request (202) and later execute or drop it, and the endpoint for their callbacks.

The production code converts each callback to an event. The write is retried until it is in the ledger, just as a
service retries a webhook until it is accepted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from tests.simulation.decoding import decoded
from tests.simulation.external_services import LATER_MS, ServiceReply, Tool
from tests.simulation.schedule import Process

from amends.compensators.core.effects import CallUndo
from amends.processors.engines.in_memory.engine import StoredRecord
from amends.producers.callbacks.events import CallbackAnswer, build_callback_event
from amends.producers.model.effects import Invoke
from amends.schemas.commands import ResendCommand
from amends.schemas.facts import LedgerEvent, StepEvent
from amends.tools.answers import Absent, AlreadyUndone, NotUndone, Present, Undone
from amends.tools.signing.callback_tokens import CallbackToken

if TYPE_CHECKING:
    from tests.simulation.pipeline import Pipeline

TRIES_MAX = 4


class DeferredWork(Process):
    """The requests that services have accepted, and their callbacks."""

    def __init__(self, pipeline: Pipeline) -> None:
        super().__init__("door", "callbacks")
        self._pipeline = pipeline
        self._accepted: dict[str, str] = {}  # idempotency key -> the attempt whose request is pending

    def accept_call(self, tool: Tool, given: dict[str, Any], asked: Invoke, workflow_id: str) -> None:
        token = CallbackToken(workflow_id, asked.workflow_offset, asked.step_id, asked.attempt, asked.started_offset)
        self._accept(tool, given, asked.key, asked.attempt, token)

    def accept_resend(self, tool: Tool, given: dict[str, Any], command: ResendCommand, attempt: str) -> None:
        token = CallbackToken(
            command.workflow_id, command.workflow_offset, command.step_id, attempt, command.started_offset
        )
        self._accept(tool, given, command.key, attempt, token)

    def _accept(self, tool: Tool, given: dict[str, Any], key: str, attempt: str, token: CallbackToken) -> None:
        pipeline, keyed = self._pipeline, tool.kind.call != "neither"
        if keyed and key in self._accepted:
            return  # the service deduplicates the request
        self._accepted[key] = attempt
        pipeline.world.pending[key] += 1
        pipeline.schedule.log("service", f"{tool.name} {given['subject']} is accepted ({attempt})")

        def do() -> None:
            pipeline.world.pending[key] -= 1
            self._accepted.pop(key, None)
            if pipeline.happens(pipeline.mix.later_dropped):
                pipeline.schedule.log("service", f"{tool.name} {given['subject']} is dropped ({attempt})")
                self._call_back(token, Absent("dropped"))
                return
            effect = pipeline.world.call(tool, given, key, attempt, pipeline.schedule.now_ms, refuse=False)
            pipeline.schedule.log(
                "service", f"{tool.name} {given['subject']} made effect {effect and effect.number} ({attempt})"
            )
            if effect is not None:
                self._call_back(token, Present(effect.output))

        pipeline.schedule.after(self._takes_ms(), do)

    def accept_undo(self, tool: Tool, asked: CallUndo, arguments: Any, owner: str) -> None:
        pipeline, entry, command = self._pipeline, asked.entry, asked.command
        token = CallbackToken(
            command.workflow_id,
            command.workflow_offset,
            entry.step_id,
            str(entry.attempt),
            entry.started_offset,
            entry.generation,
            owner,
        )

        target = pipeline.world.target(tool, arguments)
        number = -1 if target is None else target.number
        pipeline.world.undoing[number].append(owner)

        def do() -> None:
            pipeline.world.undoing[number].remove(owner)
            if pipeline.happens(pipeline.mix.later_dropped):
                self._call_back(token, NotUndone("dropped"))
                return
            reply = pipeline.world.undo(tool, arguments, entry.key, owner, pipeline.schedule.now_ms, refuse=False)
            pipeline.schedule.log("service", f"undo of {tool.name} {arguments} by {owner}, later: {reply.value}")
            self._call_back(token, Undone() if reply is ServiceReply.DONE else AlreadyUndone())

        pipeline.schedule.after(self._takes_ms(), do)

    def _takes_ms(self) -> int:
        rng = self._pipeline.rng
        return rng.choice((rng.randint(1, 50), rng.randint(100, 2_000), rng.randint(1_000, LATER_MS)))

    # --- callbacks --------------------------------------------------------------------------------------------------

    def _call_back(self, token: CallbackToken, answer: CallbackAnswer) -> None:
        pipeline = self._pipeline
        if pipeline.happens(pipeline.mix.callback_lost):
            return
        for _ in range(pipeline.rng.choice((1, 1, 1, 2))):
            pipeline.schedule.after(pipeline.rng.choice((1, 5, 300, 4_000)), lambda: self._settle(token, answer))

    def _settle(self, token: CallbackToken, answer: CallbackAnswer, tries: int = 1) -> None:
        event = build_callback_event(token, answer, self._started(token), "callback")
        if event is not None:
            self._pipeline.write(self, event, self._retry_callback(event, tries))

    def _retry_callback(self, event: LedgerEvent, tries: int) -> Callable[[StoredRecord | bool], None]:
        def on_written(what: StoredRecord | bool) -> None:
            if not isinstance(what, StoredRecord) and tries < TRIES_MAX:
                self._pipeline.write(self, event, self._retry_callback(event, tries + 1))

        return on_written

    def _started(self, token: CallbackToken) -> StepEvent | None:
        pipeline = self._pipeline
        if token.started_offset < 0:
            return None
        where = pipeline.partition_of(token.workflow_id)
        if token.started_offset < pipeline.broker.start(pipeline.topics.ledger, where):
            return None
        found = decoded(pipeline.broker.read(pipeline.topics.ledger, where, token.started_offset, 1)[0].value)
        return found if isinstance(found, StepEvent) and found.step_id == token.step_id else None
