"""OpenTelemetry spans, for processes that have a tracer provider.

OpenTelemetry is used only if the process has already imported it. Samplers and span processors are the application's
code, so no exception of theirs reaches a call or an undo. Spans hold names, ids and exception types, but no error
messages, which may quote arguments.

| Span | Process | `amends.outcome` |
|---|---|---|
| `workflow AGENT` | agent | `succeeded`, `failed`, `rolled_back`, `unconfirmed`, `left_open` |
| `call TOOL` | agent | `returned`, `raised`, `not_run` (rejected, or answered from the ledger) |
| `undo TOOL`, `resend TOOL` | compensator | `succeeded`, `failed`, `unknown`, `not_run` |
| `probe TOOL` | compensator | `present`, `absent`, `unknown` |
| `verify TOOL`, `compare TOOL` | compensator | `undone`, `present`, `changed`, `unknown` |

The other attributes are `amends.workflow.id`, `amends.agent.id`, `amends.step.id`, `amends.tool.name`, `amends.lane`
and `error.type`.

A workflow's span is a child of the application's current span, or of `workflow(traceparent=...)`. A call's span is
current while the tool runs, so the spans of your HTTP client appear under it. Its context is recorded in the ledger as
the step's `traceparent`.

A compensator creates one span for each run of a handler. The span is a child of the workflow's span and has a link to
the span of the call that it is about. The link comes from the ledger, so it exists even if the agent was killed. Spans
that a killed agent had not yet exported are lost, but their ids still lead to its trace.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import re
import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from typing import Any

log = logging.getLogger(__name__)

_TRACE = "opentelemetry.trace"
_TRACEPARENT = re.compile(r"00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})")

_received: ContextVar[str | None] = ContextVar("amends_traceparent", default=None)

Attributes = Mapping[str, str | int]


class Span:
    """A started span. No method raises."""

    def __init__(self, tracer: Any, name: str, attributes: Attributes, parent: Any) -> None:
        trace = sys.modules[_TRACE]
        self._tracer = tracer
        self._around = trace.get_current_span()
        context = None if parent is None else trace.set_span_in_context(parent)
        self._span = tracer.start_span(name, context, attributes=attributes)
        self._token: object = None
        self.traceparent = _format(self._span.get_span_context())

    def start_child(self, name: str, attributes: Attributes) -> Span | None:
        """Start a span under the current one, or under this one if the application has started none since."""
        with _contained():
            current = sys.modules[_TRACE].get_current_span()
            is_newer = current is not self._around and current.get_span_context().is_valid
            return Span(self._tracer, name, attributes, current if is_newer else self._span)
        return None

    def attach(self) -> None:
        """Make this the current span, until `detach`."""
        with _contained():
            self._token = sys.modules["opentelemetry.context"].attach(
                sys.modules[_TRACE].set_span_in_context(self._span)
            )

    def detach(self) -> None:
        token, self._token = self._token, None
        if token is not None:
            with _contained():
                sys.modules["opentelemetry.context"].detach(token)

    def __enter__(self) -> None:
        self.attach()

    def __exit__(self, *_: object) -> None:
        self.detach()

    def link(self, traceparent: str | None) -> None:
        """Link to another span, if `traceparent` is valid."""
        with _contained():
            if (other := _remote_span(traceparent)) is not None:
                self._span.add_link(other.get_span_context())

    def end(self, attributes: Attributes, error_type: str = "", at_ns: int | None = None) -> None:
        """End the span, as an error if `error_type` is given."""
        self.detach()
        with _contained():
            self._span.set_attributes(attributes)
            if error_type:
                self._span.set_attribute("error.type", error_type)
                self._span.set_status(sys.modules[_TRACE].StatusCode.ERROR)
            self._span.end(at_ns)


def find_tracer() -> Any:
    """Return a tracer of the process's provider, or None if there is no provider or spans are switched off."""
    trace = sys.modules.get(_TRACE)
    if trace is not None:
        with _contained():
            provider = trace.get_tracer_provider()
            if not isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider):
                return _tracer(provider)
    return None


def start_span(tracer: Any, name: str, attributes: Attributes, traceparent: str | None) -> Span | None:
    """Start a span under `traceparent`, or under the current span if that is not valid."""
    with _contained():
        return Span(tracer, name, attributes, _remote_span(traceparent))
    return None


@contextlib.contextmanager
def continued_trace(traceparent: str | None) -> Iterator[None]:
    """Attribute the logs and spans of the block to a span of another process."""
    if traceparent is None or not _TRACEPARENT.fullmatch(traceparent):
        yield
        return
    with contextlib.ExitStack() as stack:
        stack.callback(_received.reset, _received.set(traceparent))
        if find_tracer() is not None:
            stack.enter_context(sys.modules[_TRACE].use_span(_remote_span(traceparent)))
        yield


def current_traceparent() -> str | None:
    """Return the W3C trace context of the current span, or None."""
    trace = sys.modules.get(_TRACE)
    get_span = getattr(trace, "get_current_span", None)  # missing while the module is being imported
    return (get_span and _format(get_span().get_span_context())) or _received.get()


@functools.lru_cache(maxsize=1)
def _tracer(provider: Any) -> Any:
    # Imported here so that importing `amends.producers` does not load pydantic.
    from amends.common.monitoring.telemetry_settings import load_telemetry_settings

    return provider.get_tracer("amends") if load_telemetry_settings().spans else None


def _format(context: Any) -> str | None:
    return f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}" if context.is_valid else None


def _remote_span(traceparent: str | None) -> Any:
    found = _TRACEPARENT.fullmatch(traceparent or "")
    if found is None:
        return None
    trace = sys.modules[_TRACE]
    trace_id, span_id, flags = (int(part, 16) for part in found.groups())
    return trace.NonRecordingSpan(trace.SpanContext(trace_id, span_id, True, trace.TraceFlags(flags)))


@contextlib.contextmanager
def _contained() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        _warn_once(f"{type(error).__name__}: {error}"[:300])


@functools.lru_cache(maxsize=32)
def _warn_once(cause: str) -> None:
    log.warning("a span was not recorded, which does not affect calls or undos: %s", cause)
