"""A span for each run of a handler, linked to the span of the call that it is about.

A command carries only the workflow's trace context. The call's is in the step's STARTED event, which is read after the
handler has finished and in the background, so that tracing uses none of the lease.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any

from amends.common.monitoring.tracing import Span, start_span
from amends.compensators.core import effects
from amends.compensators.core.effects import AskProbe, AskVerify, CallForward, CallUndo, Compare, Effect
from amends.compensators.service.ledger_reader import WorkflowReader

PENDING_MAX = 1_000
"""The most spans that wait for their link. Further ones end without it."""
DRAIN_S = 2

_OPERATIONS = {CallUndo: "undo", AskVerify: "verify", Compare: "compare", AskProbe: "probe", CallForward: "resend"}
_OUTCOMES: dict[type, str] = {
    effects.Succeeded: "succeeded",
    effects.Refused: "failed",
    effects.Uncertain: "unknown",
    effects.NotBegun: "not_run",
    effects.NotDeployed: "not_run",
    effects.Deferred: "not_run",
    effects.IsUndone: "undone",
    effects.IsStillThere: "present",
    effects.Inconclusive: "unknown",
    effects.MatchesAfterImage: "present",
    effects.MatchesBeforeImage: "undone",
    effects.MatchesNeitherImage: "changed",
}


class HandlerSpans:
    """Creates the spans of one compensator. Use it from one event loop."""

    def __init__(self, tracer: Any) -> None:
        self._tracer = tracer
        self._pending: set[asyncio.Task[None]] = set()

    async def perform(self, effect: Effect, do: Callable[[Effect], Awaitable[Any]], reader: WorkflowReader) -> Any:
        """Perform an effect with `do`, inside a span if it runs a handler."""
        if not isinstance(effect, CallUndo | AskVerify | Compare | AskProbe | CallForward):
            return await do(effect)
        step = effect.command if isinstance(effect, AskProbe | CallForward) else effect.entry
        attributes = {
            "amends.workflow.id": effect.command.workflow_id,
            "amends.step.id": step.step_id,
            "amends.tool.name": step.tool_name,
            "amends.lane": effect.command.lane,
        }
        name = f"{_OPERATIONS[type(effect)]} {step.tool_name}"
        span = start_span(self._tracer, name, attributes, effect.command.traceparent)
        if span is None:
            return await do(effect)
        with span:
            answer = await do(effect)
        if len(self._pending) < PENDING_MAX:
            task = asyncio.create_task(_link_and_end(span, answer, time.time_ns(), reader, step.started_offset))
            self._pending.add(task)
            task.add_done_callback(self._pending.discard)
        else:
            _end(span, answer, None)
        return answer

    async def drain(self) -> None:
        """Wait a limited time for the links, then end the remaining spans without them."""
        if self._pending:
            _, late = await asyncio.wait(self._pending, timeout=DRAIN_S)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)


async def _link_and_end(span: Span, answer: Any, at_ns: int, reader: WorkflowReader, started_offset: int) -> None:
    try:
        span.link(await reader.find_traceparent(started_offset))
    finally:
        _end(span, answer, at_ns)


def _end(span: Span, answer: Any, at_ns: int | None) -> None:
    outcome = answer.decision.value if isinstance(answer, effects.ProbeAnswer) else _OUTCOMES.get(type(answer), "")
    error = getattr(answer, "error", None)
    span.end({"amends.outcome": outcome}, "" if error is None else error.type, at_ns)
