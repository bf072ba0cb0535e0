"""What the HTTP core and a client's patches tell each other about one request."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

from amends.integrations._modes import Mode
from amends.integrations.outgoing.registry import Hop, find_propagator
from amends.integrations.outgoing.responses import Response, is_refusal

_CHALLENGES = (401, 407)  # an authentication flow answers these with another try


class Transfer(Protocol):
    """A request that a client is about to send. For an async client, `send` and `get` return awaitables."""

    method: str
    url: str

    def headers(self) -> Mapping[str, str]:
        """Return the request's headers, by lowercase name."""
        ...

    def body(self) -> bytes | None:
        """Return the request's body, or None if reading it would consume it."""
        ...

    def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        """Send the request, with these headers set and, unless it is None, this body. The original is not changed."""
        ...

    def get(self, url: str, headers: Mapping[str, str]) -> Any:
        """Send a GET with the same client, and return its `Response`."""
        ...

    def describe(self, result: Any, trace: Trace) -> Response | None:
        """Describe what `send` returned or raised. Return None for an exception that holds no response."""
        ...

    def is_unsent(self, error: Exception) -> bool:
        """Return whether an exception means that the last try did not reach the service."""
        ...

    def rebuild(self, response: Response) -> Any:
        """Return the client's form of a recorded response."""
        ...


@dataclass(slots=True)
class Trace:
    """What a client did inside one intercepted request.

    Attributes:
        hops: How many requests it began: the first, and those for redirects and authentication.
        tries: How many times it entered its network transport. A retry layer can lie between the two.
        has_hidden_try: Whether the transport itself may have made a try that took effect.
        statuses: The status of each response that it received.
    """

    hops: int = 0
    tries: int = 0
    has_hidden_try: bool = False
    statuses: list[int] = field(default_factory=list)

    @property
    def has_earlier_try(self) -> bool:
        """Whether something before the last try may have taken effect."""
        challenges = sum(status in _CHALLENGES for status in self.statuses[:-1])
        return max(self.hops, self.tries) - challenges > 1 or self.has_hidden_try

    @property
    def was_retried(self) -> bool:
        """Whether the client repeated a try whose outcome is unknown."""
        has_failed_try = any(status >= 400 and not is_refusal(status) for status in self.statuses[:-1])
        return has_failed_try or self.tries > len(self.statuses) or self.has_hidden_try

    @property
    def redirects(self) -> tuple[int, ...]:
        """The statuses of the redirects that came before the last response."""
        return tuple(status for status in self.statuses[:-1] if status // 100 == 3)


_trace: ContextVar[Trace | None] = ContextVar("amends_request_trace", default=None)


def current_trace() -> Trace:
    """Return the trace of the request that is being recorded, or one that is discarded."""
    return _trace.get() or Trace()


@contextmanager
def tracing(trace: Trace) -> Iterator[None]:
    """Make `trace` the current trace."""
    token = _trace.set(trace)
    try:
        yield
    finally:
        _trace.reset(token)


async def begin_hop(mode: Mode, transfer: Transfer) -> Hop | None:
    """Prepare one hop for the service at its URL, or return None if that is to get no workflow reference."""
    if (propagator := find_propagator(transfer.url)) is None:
        return None
    return await propagator.begin(mode, transfer.method, transfer.url, transfer.headers(), transfer.body())


@contextmanager
def ending(hop: Hop) -> Iterator[Callable[[int, Mapping[str, str]], None]]:
    """End a hop when the block ends, with the status and headers that the block passes to the yielded function."""
    seen: list[tuple[int | None, Mapping[str, str]]] = [(None, {})]
    try:
        yield lambda status, headers: seen.append((status, headers))
    finally:
        hop.end(*seen[-1])


def lowercase(headers: Any) -> dict[str, str]:
    """Return any library's headers as text, by lowercase name."""
    return {_text(name).lower(): _text(value) for name, value in headers.items()}


def _text(value: object) -> str:
    return value.decode("latin-1") if isinstance(value, bytes) else str(value)
