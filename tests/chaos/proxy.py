"""TCP proxies between the components and their servers that forward, refuse or stall some or all connections.

A stall keeps connections open and delivers the data late. A refusal resets open and new connections. All proxies run on
one event loop in a separate thread (`Loop`).
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine, Iterator
from enum import StrEnum
from typing import Any, cast

START_DEADLINE_S = 10.0


class Mode(StrEnum):
    """What a link does with a connection."""

    OPEN = "open"
    REFUSED = "refused"
    STALLED = "stalled"


class Loop:
    """An event loop in a thread. `run` runs a coroutine on it and waits, from any other thread."""

    def __init__(self) -> None:
        self.loop = _fastest()
        self._servers: list[asyncio.Server] = []
        self._thread = threading.Thread(target=self._serve, name="network", daemon=True)
        self._thread.start()

    def serve(self, opened: Coroutine[Any, Any, asyncio.Server]) -> asyncio.Server:
        """Open a server that is closed with the loop."""
        server = self.run(opened)
        self._servers.append(server)
        return server

    def run[Answer](self, work: Coroutine[Any, Any, Answer]) -> Answer:
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(START_DEADLINE_S)

    def close(self) -> None:
        """Cancel the remaining tasks, and stop the thread."""
        self.run(_end_all(self._servers))
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(START_DEADLINE_S)

    def _serve(self) -> None:
        self.loop.run_forever()
        self.loop.close()


class Link:
    """A proxy from `port` on 127.0.0.1 to `upstream_port`. Its methods are thread-safe.

    `mode` applies to all connections, except that clients whose ports `isolated` returns get `isolated_mode`.
    """

    def __init__(self, name: str, port: int, upstream_port: int, loop: Loop) -> None:
        self.name = name
        self.port = port
        self.upstream_port = upstream_port
        self.mode = Mode.OPEN
        self.upstream_gone = False  # if set, connections are refused instead of reset, as when a server is down
        self.isolated: Callable[[], set[int]] | None = None
        self.isolated_mode = Mode.OPEN
        self.pipes: set[Pipe] = set()
        self._loop = loop
        self._server: asyncio.Server | None = None
        self._changing = asyncio.Lock()
        loop.run(self._apply())

    def treat_all(self, mode: Mode) -> None:
        """Apply a mode to all current and future connections."""
        self.mode = mode
        self._loop.run(self._apply())

    def upstream_is(self, *, gone: bool) -> None:
        """Record whether the upstream server is down."""
        self.upstream_gone = gone
        self._loop.run(self._apply())

    def isolate(self, isolated: Callable[[], set[int]] | None, mode: Mode = Mode.OPEN) -> None:
        """Apply a mode to the clients whose current ports `isolated` returns. None ends the isolation."""
        self.isolated, self.isolated_mode = isolated, mode
        self._loop.run(self._apply())

    def close(self) -> None:
        """Reset open connections, and refuse new ones."""
        self.treat_all(Mode.REFUSED)

    def cut(self) -> None:
        """Reset open connections, but accept new ones."""
        self._loop.run(self._cut())

    def mode_for(self, port: int) -> Mode:
        """Return the mode for a new connection from this port."""
        return self.isolated_mode if port in self._isolated_ports() else self.mode

    def _isolated_ports(self) -> set[int]:
        return set() if self.isolated is None or self.mode is not Mode.OPEN else self.isolated()

    async def _listen_or_not(self) -> None:
        served = self.mode is not Mode.REFUSED and not self.upstream_gone
        if served and self._server is None:
            running = asyncio.get_running_loop()
            self._server = await running.create_server(lambda: Pipe(self), "127.0.0.1", self.port)
        elif not served and self._server is not None:
            self._server.close()
            self._server = None

    async def _apply(self) -> None:
        async with self._changing:  # two faults that end at once would both open the port
            await self._listen_or_not()
        ports = self._isolated_ports()
        for pipe in list(self.pipes):
            pipe.follow(self.isolated_mode if pipe.port in ports else self.mode)

    async def _cut(self) -> None:
        for pipe in list(self.pipes):
            pipe.abort()


class Pipe(asyncio.Protocol):
    """The client side of one proxied connection. It owns the server side."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.port = 0
        self.near: asyncio.Transport | None = None
        self.far: asyncio.Transport | None = None
        self.early = bytearray()  # data received before the upstream connection opened
        self.stalled = False
        self.full: set[asyncio.Transport] = set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.near = cast("asyncio.Transport", transport)  # uvloop's transports do not subclass it
        self.port = transport.get_extra_info("peername")[1]
        self.link.pipes.add(self)
        mode = self.link.mode_for(self.port)
        if mode is Mode.REFUSED:
            self.abort()
            return
        self.stalled = mode is Mode.STALLED
        self._connecting = asyncio.get_running_loop().create_task(self._connect())

    async def _connect(self) -> None:
        running = asyncio.get_running_loop()
        try:
            transport, _ = await running.create_connection(lambda: _Far(self), "127.0.0.1", self.link.upstream_port)
        except OSError:
            self.abort()
            return
        self.far = transport
        if self.near is None or self.near.is_closing():
            transport.abort()
            return
        if self.early:
            transport.write(bytes(self.early))
            self.early.clear()
        self._flow()

    def follow(self, mode: Mode) -> None:
        if mode is Mode.REFUSED:
            self.abort()
            return
        self.stalled = mode is Mode.STALLED
        self._flow()

    def abort(self) -> None:
        for transport in (self.near, self.far):
            if transport is not None:
                transport.abort()
        self.link.pipes.discard(self)

    def data_received(self, data: bytes) -> None:
        if self.far is None:
            self.early += data
        else:
            self.far.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.abort()

    def pause_writing(self) -> None:
        assert self.near is not None
        self.backs_up(self.near)

    def resume_writing(self) -> None:
        assert self.near is not None
        self.drains(self.near)

    def backs_up(self, transport: asyncio.Transport) -> None:
        self.full.add(transport)
        self._flow()

    def drains(self, transport: asyncio.Transport) -> None:
        self.full.discard(transport)
        self._flow()

    def _flow(self) -> None:
        """Apply backpressure: read from each side only while the other can accept data."""
        if self.near is None or self.far is None:
            return
        for source, sink in ((self.near, self.far), (self.far, self.near)):
            if source.is_closing():
                continue
            wanted = not self.stalled and sink not in self.full
            if wanted and not source.is_reading():
                source.resume_reading()
            elif not wanted and source.is_reading():
                source.pause_reading()


class _Far(asyncio.Protocol):
    """The server side of one proxied connection."""

    def __init__(self, pipe: Pipe) -> None:
        self.pipe = pipe

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)
        if self.pipe.stalled:
            self.transport.pause_reading()

    def data_received(self, data: bytes) -> None:
        if self.pipe.near is not None:
            self.pipe.near.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        self.pipe.abort()

    def pause_writing(self) -> None:
        self.pipe.backs_up(self.transport)

    def resume_writing(self) -> None:
        self.pipe.drains(self.transport)


@contextlib.contextmanager
def network() -> Iterator[Loop]:
    """Provide an event loop for links and servers during the block."""
    loop = Loop()
    try:
        yield loop
    finally:
        loop.close()


def _fastest() -> asyncio.AbstractEventLoop:
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    made: asyncio.AbstractEventLoop = uvloop.new_event_loop()
    return made


async def _end_all(servers: list[asyncio.Server]) -> None:
    for server in servers:
        server.close()
    tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
