"""Carries the W3C headers `traceparent` and `tracestate` through a service, with or without OpenTelemetry."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from contextvars import ContextVar

from amends.common.monitoring.tracing import continued_trace, current_traceparent
from amends.schemas._record import Record

TRACE_HEADERS = ("traceparent", "tracestate")
STATE_CHARACTERS_MAX = 512

_state: ContextVar[str] = ContextVar("amends_tracestate", default="")


class TraceContext(Record):
    """The trace of an incoming request. `parent` is None if the request has no valid one."""

    parent: str | None = None
    state: str = ""

    @classmethod
    def read(cls, headers: Mapping[str, object]) -> TraceContext:
        """Return the trace in `headers`, or the span that other instrumentation has already started in that trace."""
        parent, state = (headers.get(name) for name in TRACE_HEADERS)
        if not isinstance(parent, str):
            return cls()
        around = current_traceparent()
        with continued_trace(parent):
            if current_traceparent() == around != parent:  # an invalid value is not continued
                return cls()
        is_valid = isinstance(state, str) and len(state) <= STATE_CHARACTERS_MAX and state.isascii()
        is_started = around is not None and around.split("-")[1] == parent.split("-")[1]
        return cls(around if is_started else parent, str(state) if is_valid and str(state).isprintable() else "")

    @contextlib.contextmanager
    def continued(self) -> Iterator[None]:
        """Make this the current trace."""
        token = _state.set(self.state)
        try:
            with continued_trace(self.parent):
                yield
        finally:
            _state.reset(token)


def trace_headers(present: Mapping[str, object], fallback: str | None) -> dict[str, str]:
    """Return the headers that pass the current trace on, or none if `present` already has a trace."""
    parent = current_traceparent() or fallback
    if not parent or "traceparent" in present:
        return {}
    return {"traceparent": parent, "tracestate": state} if (state := _state.get()) else {"traceparent": parent}
