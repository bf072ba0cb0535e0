"""The hooks with which an integration takes part in the calls of a runner. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from amends.producers.model.effects import CallFlow, Result
from amends.producers.model.outcome import Call
from amends.schemas.facts import StepEvent
from amends.tools.errors import AmendsError
from amends.tools.runner import BoundCall


class EventObserver(Protocol):
    """Sees the events of one step."""

    def on_event(self, event: StepEvent) -> None:
        """Note an event of the step that is about to be written. Must not block."""
        ...


class CallObserver(Protocol):
    """Follows one call of a declared tool, and wraps its invocation.

    The runner calls the methods in the order in which they are listed, and ends with exactly one of `invalid`,
    `rejected` and `finish` unless it is interrupted. In observe mode, it only reads `bound`.
    """

    @property
    def bound(self) -> BoundCall:
        """The call to make, whose options the observer may have changed."""
        ...

    def invalid(self, error: AmendsError) -> None:
        """Note that the tool's contract is invalid. The runner raises `error` next."""
        ...

    def prepare(self, call: Call) -> Call:
        """Return the call to record, given the one that the runner has built from `bound`."""
        ...

    def on_event(self, event: StepEvent) -> None:
        """Note an event of the call that is about to be written. Must not block."""
        ...

    def invoke(self, key: str) -> Any:
        """Run the tool with this idempotency key. What this returns or raises is recorded as the outcome."""
        ...

    async def invoke_async(self, key: str) -> Any:
        """Async version of `invoke`."""
        ...

    def rejected(self, error: AmendsError) -> None:
        """Note that amends did not make the call. The runner raises `error` next."""
        ...

    def finish(self, result: Result, *, has_run: bool) -> Any:
        """Return or raise what the caller gets. Unless the tool `has_run`, `result` is an earlier call's."""
        ...


class CallInterceptor:
    """Takes part in every call of one runner. By default, each method changes nothing."""

    def observe(self, bound: BoundCall) -> CallObserver | None:
        """Return the observer for a call of a declared tool, or None if it needs none."""
        return None

    def flow(self, call: Call, proceed: Callable[[Call], CallFlow]) -> CallFlow:
        """Return the flow of a tool call or recorder step. `proceed` builds the producer's own flow for a call."""
        return proceed(call)
