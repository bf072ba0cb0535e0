"""Injects faults into Python's sockets, so that a client's own retries and exceptions are part of a test.

No protocol is parsed. A request counts as a write if the services' data has changed when its response arrives.

A status becomes a reset where the protocol is not HTTP/1, and under asyncio's TLS.
"""

from __future__ import annotations

import errno
import re
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partialmethod
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from amends.testing._cases import NetworkFault

_REQUEST_LINE = re.compile(rb"[A-Z]+ \S+ HTTP/1")
_CONTINUE = re.compile(rb"(HTTP/1.. 100 Continue\s+)+")
_RESPONSE = (
    b"HTTP/1.1 %d Injected\r\nContent-Type: application/json\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}"
)


@dataclass
class Traffic:
    """The requests of one call or handler, and their fault.

    `position` counts writes if the disturbed request arrives, and otherwise all requests.
    """

    has_changed: Callable[[], bool]  # whether the data has changed since this was last asked
    fault: NetworkFault | None = None
    position: int = 0
    requests: int = 0
    writes: list[int] = field(default_factory=list)  # their numbers among the requests, from 1
    was_disturbed: bool = False

    def on_request(self) -> NetworkFault | None:
        self.requests += 1
        return self._take(self.requests, arrives=False)

    def on_response(self) -> NetworkFault | None:
        if not self.has_changed():
            return None
        self.writes.append(self.requests)
        return self._take(len(self.writes), arrives=True)

    def _take(self, count: int, *, arrives: bool) -> NetworkFault | None:
        fault = self.fault
        if fault is None or fault.arrives != arrives or count <= self.position:
            return None
        self.was_disturbed = True
        if not fault.lasts:
            self.fault = None
        return fault


_traffic: ContextVar[Traffic | None] = ContextVar("amends_traffic", default=None)


@contextmanager
def observing(traffic: Traffic | None) -> Iterator[None]:
    """Count the requests of the current thread or task as `traffic`."""
    token = _traffic.set(traffic)
    try:
        yield
    finally:
        _traffic.reset(token)


@dataclass
class _Exchange:
    """A request that awaits its response. An event loop reads that response outside the sender's context."""

    traffic: Traffic
    is_http: bool
    is_answered: bool = False
    substitute: bytes | None = None  # after a fault: what the client has yet to read
    times_out: bool = False

    def suffer(self, fault: NetworkFault | None, connection: socket.socket) -> None:
        if fault is not None:
            self.substitute = _RESPONSE % fault.status if fault.status and self.is_http else b""
            self.times_out = fault.times_out
            with suppress(OSError):  # a closed socket is readable, so nothing keeps waiting for it
                socket.socket.shutdown(connection, socket.SHUT_RDWR)

    def read_substitute(self, size: int) -> bytes:
        if self.times_out:
            self.times_out = False  # some drivers use timeouts to poll
            raise TimeoutError("timed out")
        if not self.substitute:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by the rehearsal")
        data = self.substitute[:size]
        self.substitute = self.substitute[size:]
        return data


_exchanges: WeakKeyDictionary[socket.socket, _Exchange] = WeakKeyDictionary()


def _send(connection: socket.socket, original: Callable[..., Any], data: Any, *flags: Any, **named: Any) -> Any:
    if is_scattered := original.__name__ == "sendmsg":
        data = list(data)
    exchange = _exchanges.get(connection)
    traffic = _traffic.get()
    if exchange and exchange.is_answered:
        del _exchanges[connection]
        exchange = None
    # An event loop wakes itself through a Unix socket.
    if not (exchange or traffic) or connection.family == socket.AF_UNIX:
        return original(connection, data, *flags, **named)
    sent = b"".join(data) if is_scattered else bytes(data)
    if traffic and not exchange:
        exchange = _exchanges[connection] = _Exchange(traffic, bool(_REQUEST_LINE.match(sent)))
        exchange.suffer(traffic.on_request(), connection)
    return len(sent) if exchange and exchange.substitute is not None else original(connection, data, *flags, **named)


def _receive(connection: socket.socket, original: Callable[..., Any], target: Any, *more: Any, **named: Any) -> Any:
    exchange = _exchanges.get(connection)
    if exchange is None or exchange.is_answered:
        return original(connection, target, *more, **named)
    if exchange.substitute is None:
        received = original(connection, target, *more, **named)
        if _CONTINUE.fullmatch(received if isinstance(target, int) else target[:received]):
            return received
        exchange.suffer(exchange.traffic.on_response(), connection)
        exchange.is_answered = exchange.substitute is None
        if exchange.is_answered:
            return received
    if isinstance(target, int):
        return exchange.read_substitute(target)
    data = exchange.read_substitute(more[0] if more and more[0] else len(target))
    target[: len(data)] = data
    return len(data)


@contextmanager
def patched_sockets() -> Iterator[None]:
    """Let `observing` see plain and TLS sockets during the block."""
    with ExitStack() as patches:
        for kind in (ssl.SSLSocket, socket.socket):
            for name in ("send", "sendall", "sendmsg", "recv", "recv_into"):
                wrapper = _send if name.startswith("send") else _receive
                patches.enter_context(patch.object(kind, name, partialmethod(wrapper, getattr(kind, name))))
        yield
