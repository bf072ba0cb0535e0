"""The stdio transport. Lines pass unchanged in both directions; only the response to a call waits for its record.

The server inherits the proxy's environment, without the `AMENDS_` variables.

The compensator starts its connection's `command` for each request, and discards its standard error. The ledger holds
only the connection's name, never a command line.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Coroutine, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from amends.compensators.declarative.responses import Exchange, NoReply, NotSent
from amends.integrations.mcp_proxy import messages
from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.messages import Message
from amends.integrations.mcp_proxy.workflows import Client

DRAIN_SECONDS = 10
"""How long running calls may take to finish after the client has gone."""

_EXIT_SECONDS = 2
_SERVER_GONE = "the MCP server has exited"


class StdioRelay:
    """Relays between one client and its server. The two functions write one line each."""

    def __init__(
        self, gateway: Gateway, to_client: Callable[[bytes], object], to_server: Callable[[bytes], object]
    ) -> None:
        self._gateway = gateway
        self._to_client = to_client
        self._to_server = to_server
        self._client = Client()
        self._waiting: dict[object, asyncio.Future[tuple[bytes, Message] | None]] = {}
        self._calls: dict[object, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_server_gone = False

    def from_client(self, line: bytes) -> None:
        try:
            message = messages.parse_client_message(line) if line.strip() else {}
        except messages.BadMessage as bad:
            self._answer(bad.response)
            return
        if message.get("method") == messages.CALL:
            self._start_call(message, messages.for_server(message, line))
            return
        self._gateway.notice(message)
        if messages.OUTCOME in messages.meta_of(message):
            self._start(self._report(message, line, set(self._tasks)))
            return
        self._to_server(line)
        id = messages.params_of(message).get("requestId")
        if message.get("method") == "notifications/cancelled" and isinstance(id, str | int) and id in self._calls:
            self._calls[id].cancel()  # the server need not answer

    def from_server(self, line: bytes) -> None:
        response = messages.parse_response(line)
        waiting = None if response is None else self._waiting.get(response["id"])
        if response is not None and waiting is not None and not waiting.done():
            waiting.set_result((line, response))
        elif response is None or not str(response["id"]).startswith(self._gateway.own_id_prefix):
            self._to_client(line)

    def server_gone(self) -> None:
        self._is_server_gone = True
        for waiting in self._waiting.values():
            if not waiting.done():
                waiting.set_result(None)

    async def drain(self) -> None:
        """Wait until the running calls have finished."""
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def close(self) -> None:
        """Give up on the running calls, and end the client's workflows."""
        for task in self._calls.values():
            task.cancel()
        await self.drain()
        await self._gateway.workflows.disconnect(self._client)

    async def exchange(self, id: object, line: bytes) -> tuple[bytes, Message] | None:
        """Send a request. Return its response, or None if the server exits first."""
        if self._is_server_gone:
            return None
        waiting: asyncio.Future[tuple[bytes, Message] | None] = asyncio.Future()
        self._waiting[id] = waiting
        try:
            self._to_server(line)
            return await waiting
        finally:
            del self._waiting[id]

    def _start_call(self, call: Message, line: bytes) -> None:
        id = call["id"]
        if id in self._calls:
            self._answer(messages.BadMessage(id, messages.INVALID_REQUEST, "a running call has this id").response)
            return
        self._calls[id] = self._start(self._call(call, line))
        self._calls[id].add_done_callback(lambda _: self._calls.pop(id))

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _call(self, call: Message, line: bytes) -> None:
        upstream = _Call(self, call["id"], line, is_possible=lambda: not self._is_server_gone)
        own = await self._gateway.call(self._client, call, upstream)
        own = await self._gateway.report(self._client, call) or own
        if own is None and upstream.response is not None:
            self._to_client(upstream.response)
        else:
            self._answer(own or messages.error_response(call["id"], messages.INTERNAL_ERROR, _SERVER_GONE))

    async def _report(self, message: Message, line: bytes, earlier: set[asyncio.Task[None]]) -> None:
        if earlier:  # the report covers the calls that were sent before it
            await asyncio.wait(earlier)
        error = await self._gateway.report(self._client, message)
        if error is not None and "id" in message:
            self._answer(error)
        else:
            self._to_server(line)

    def _answer(self, response: Message) -> None:
        self._to_client(messages.encode_message(response) + b"\n")


class _Call:
    def __init__(self, relay: StdioRelay, id: object, line: bytes, is_possible: Callable[[], bool]) -> None:
        self._relay = relay
        self._id = id
        self._line = line
        self._is_possible = is_possible
        self.response: bytes | None = None
        self.answer: Message | None = None

    def rewrite(self, body: bytes) -> None:
        self._line = body

    async def forward(self) -> Exchange:
        if not self._is_possible():
            return NotSent(_SERVER_GONE)
        answered = await self._relay.exchange(self._id, self._line)
        if answered is None:
            return NoReply(_SERVER_GONE)
        self.response, self.answer = answered
        return messages.exchange_of(answered[1])

    async def ask(self, request: Message, schema: Mapping[str, Any]) -> Message:
        answered = await self._relay.exchange(request["id"], messages.encode_message(request) + b"\n")
        return answered[1] if answered else messages.error_response(None, messages.INTERNAL_ERROR, _SERVER_GONE)


async def serve_stdio(gateway: Gateway, command: Sequence[str]) -> int:
    """Run the server and relay until either side closes. Return the exit code. Raises OSError if it cannot start."""
    loop = asyncio.get_running_loop()
    # Our settings hold the credentials for the ledger, which the server must not have.
    env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    pipe = asyncio.subprocess.PIPE
    server = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=env, limit=sys.maxsize)
    assert server.stdin is not None
    stdin = server.stdin
    closed = asyncio.Event()
    signalled = asyncio.Event()

    def on_signal() -> None:
        closed.set()
        signalled.set()

    for number in (signal.SIGTERM, signal.SIGINT):
        with contextlib.suppress(NotImplementedError):  # Windows
            loop.add_signal_handler(number, on_signal)
    writer = ThreadPoolExecutor(1)  # a client that reads slowly must not stop the loop
    relay = StdioRelay(gateway, lambda line: writer.submit(_write_to_client, line), stdin.write)

    def read_client() -> None:
        with contextlib.suppress(RuntimeError):  # the loop has closed
            with contextlib.suppress(OSError), open(0, "rb", closefd=False) as lines:
                for line in lines:
                    loop.call_soon_threadsafe(relay.from_client, line if line.endswith(b"\n") else line + b"\n")
            loop.call_soon_threadsafe(closed.set)

    async def read_server() -> None:
        assert server.stdout is not None
        while line := await server.stdout.readline():
            relay.from_server(line)
        relay.server_gone()
        closed.set()

    threading.Thread(target=read_client, name="amends-mcp-client", daemon=True).start()
    reading = asyncio.create_task(read_server())
    await closed.wait()
    has_server_exited = reading.done()
    waits = [asyncio.create_task(relay.drain()), asyncio.create_task(signalled.wait())]
    await asyncio.wait(waits, timeout=DRAIN_SECONDS, return_when=asyncio.FIRST_COMPLETED)
    await relay.close()
    stdin.close()
    for stop in (server.terminate, server.kill):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(server.wait(), _EXIT_SECONDS)
            break
        with contextlib.suppress(ProcessLookupError):
            stop()
    await asyncio.wait([reading], timeout=_EXIT_SECONDS)
    writer.shutdown(wait=False)
    return min(abs(server.returncode or 0), 255) if has_server_exited else 0


def _write_to_client(line: bytes) -> None:
    rest = memoryview(line)
    with contextlib.suppress(OSError):  # the client has gone
        while rest:
            rest = rest[os.write(1, rest) :]
