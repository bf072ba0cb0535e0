"""The streamable HTTP transport: a reverse proxy for one endpoint, as an ASGI application. Requires the `mcp` extra.

The proxy forwards the client's credentials, and uses them to list the tools and to run captures. It has no
authentication or TLS of its own, and any client that the server accepts can name any workflow, so keep it on loopback
or a trusted network. It serves only the URL's path and `/.well-known/`. A redirect would lead the client past the
proxy, so it becomes a 502.

An HTTP connection closes when the client deletes its session, or has had no open request for `--idle-timeout` (30
minutes). If that undoes a session's work, its later requests get a 404. Send all requests of one workflow to the same
proxy process.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import re
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

import uvicorn
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from amends.compensators.declarative.responses import Exchange, NoReply, NotSent
from amends.compensators.execution.mcp_session import httpx
from amends.integrations.mcp_proxy import messages
from amends.integrations.mcp_proxy.gateway import Gateway
from amends.integrations.mcp_proxy.messages import Message
from amends.integrations.mcp_proxy.workflows import Client
from amends.tools.http_errors import is_unsent

SESSION = "mcp-session-id"

_LOOPBACK = ("127.0.0.1", "localhost", "::1")
_NOT_RELAYED = frozenset(
    {"connection", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade", "expect", "proxy-authorization"}
    | {"host", "content-length", "accept-encoding", "content-encoding"}
)
_BEFORE_THE_TOOL = (400, 401, 403, 404, 405, 406, 407, 413, 415, 421, 429)
_END_OF_EVENT = re.compile(rb"\r\n\r\n|\n\n|\r\r")
_EXPIRED_MAX = 10_000
_DRAIN_SECONDS = 10


@dataclass(eq=False)
class _Connection:
    """A session or, without sessions, the requests that name one workflow."""

    key: tuple[str, str]
    client: Client
    requests: int = 0
    timer: asyncio.TimerHandle | None = None


class HttpRelay:
    """Relays the requests for `url`'s path. A connection closes when it is deleted, or idle for `idle_seconds`."""

    def __init__(self, gateway: Gateway, url: str, idle_seconds: float, *, is_local: bool) -> None:
        self._gateway = gateway
        self._url = httpx.URL(url)
        self._idle_seconds = idle_seconds
        self._is_local = is_local
        limits = httpx.Limits(max_connections=None)
        timeout = httpx.Timeout(None, connect=10)
        self._http = httpx.AsyncHTTPTransport(limits=limits)  # a client would share one cookie jar among all users
        self._extensions = {"timeout": timeout.as_dict()}
        self._connections: dict[tuple[str, str], _Connection] = {}
        self._expired: deque[str] = deque(maxlen=_EXPIRED_MAX)
        self._closing: set[asyncio.Task[None]] = set()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        with contextlib.suppress(ClientDisconnect):
            own = self._rejection(request) or await self._relay(request, send)
            if own is not None:
                await own(scope, receive, send)

    async def close(self) -> None:
        """Close every connection."""
        for connection in list(self._connections.values()):
            self._disconnect(connection)
        await asyncio.gather(*self._closing)
        await self._http.aclose()

    def _rejection(self, request: Request) -> Response | None:
        # The server sees its own name in Host, so its defence against DNS rebinding has to be repeated here.
        if self._is_local and urlsplit(f"//{request.headers.get('host', '')}").hostname not in _LOOPBACK:
            return PlainTextResponse("amends mcp-proxy: the Host header must name the loopback interface", 421)
        path = request.scope["path"]
        is_metadata = request.method == "GET" and path.startswith("/.well-known/") and ".." not in path
        if path != self._url.path and not is_metadata:
            return PlainTextResponse(f"amends mcp-proxy serves only {self._url.path}", 404)
        if request.headers.get(SESSION) in self._expired:
            return PlainTextResponse("amends mcp-proxy: the session was idle for too long, and its work is undone", 404)
        return None

    async def _relay(self, request: Request, send: Send) -> Response | None:
        body = await request.body()
        try:
            message = messages.parse_client_message(body) if body or request.method == "POST" else {}
        except messages.BadMessage as bad:
            return JSONResponse(bad.response, 400)
        url = self._url.copy_with(path=request.scope["path"], query=request.scope["query_string"] or None)
        headers = [(name, value) for name, value in request.headers.raw if name.decode() not in _NOT_RELAYED]
        body = messages.for_server(message, body)
        outgoing = httpx.Request(request.method, url, headers=headers, content=body, extensions=self._extensions)
        exchange = _Exchange(self._http, outgoing, message, send)
        with self._using(request.headers.get(SESSION, ""), message) as connection:
            work = asyncio.create_task(self._handle(connection, exchange, message))
            gone = asyncio.ensure_future(request.receive())
            try:
                await asyncio.wait([work, gone], return_when=asyncio.FIRST_COMPLETED)
                # In a session, a client that drops the response has not cancelled the call.
                if not work.done() and message.get("method") == messages.CALL and SESSION in request.headers:
                    await asyncio.wait([work], timeout=self._idle_seconds)
                if work.done():
                    work.result()
            finally:
                gone.cancel()
                work.cancel()
                await asyncio.wait([work])
                await exchange.close()
        return None

    async def _handle(self, connection: _Connection, exchange: _Exchange, message: Message) -> None:
        own = None
        if message.get("method") == messages.CALL:
            own = await self._gateway.call(connection.client, message, exchange)
        else:
            self._gateway.notice(message)
            await exchange.begin()
        # The server authenticates the client, so only a request that it accepted can end a workflow.
        if 200 <= exchange.status < 300:
            own = await self._gateway.report(connection.client, message) or own
        if exchange.request.method == "DELETE" and (200 <= exchange.status < 300 or exchange.status == 405):
            await asyncio.shield(self._disconnect(connection))
        await exchange.finish(own)

    @contextlib.contextmanager
    def _using(self, session: str, message: Message) -> Iterator[_Connection]:
        key = (session, "" if session else messages.meta_of(message).get(messages.WORKFLOW, ""))
        connection = self._connections.setdefault(key, _Connection(key, Client(has_own_workflow=bool(session))))
        connection.requests += 1
        if connection.timer is not None:
            connection.timer.cancel()
        try:
            yield connection
        finally:
            connection.requests -= 1
            if not connection.requests and self._connections.get(key) is connection:
                connection.timer = asyncio.get_running_loop().call_later(self._idle_seconds, self._expire, connection)

    def _expire(self, connection: _Connection) -> None:
        workflows = self._gateway.workflows
        if connection.key[0] and workflows.undo_on_disconnect and workflows.is_used_by(connection.client):
            self._expired.append(connection.key[0])  # a client that returns must not build on what was undone
        self._disconnect(connection)

    def _disconnect(self, connection: _Connection) -> asyncio.Task[None]:
        self._connections.pop(connection.key, None)
        if connection.timer is not None:
            connection.timer.cancel()
        task = asyncio.create_task(self._gateway.workflows.disconnect(connection.client))
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
        return task


class _Exchange:
    """One request of a client, and the server's response to it."""

    def __init__(self, http: httpx.AsyncHTTPTransport, request: httpx.Request, message: Message, send: Send) -> None:
        self.request = request
        self.status = 0
        self.answer: Message | None = None
        self._http = http
        self._id = message.get("id")
        self._send = send
        self._response: httpx.Response | None = None
        self._parts: AsyncIterator[bytes] | None = None
        self._held = b""
        self._is_started = False
        self._failure: NotSent | NoReply | None = None
        self._denial: _Exchange | None = None  # how the server turned away a request of the proxy

    async def begin(self) -> None:
        """Send the request, and wait for the headers of the response."""
        try:
            response = self._response = await self._http.handle_async_request(self.request)
        except httpx.HTTPError as error:
            failure = NotSent if is_unsent(error) else NoReply
            self._failure = failure(f"the server did not answer ({type(error).__name__})")
            return
        self._parts = _parts_of(response)
        self.status = response.status_code
        if 300 <= self.status < 400 and "location" in response.headers:  # the client would follow it, past the proxy
            self._failure = NoReply(f"the server redirects ({self.status}); start the proxy with its final URL")

    def rewrite(self, body: bytes) -> None:
        old = self.request
        headers = [(name, value) for name, value in old.headers.raw if name.lower() != b"content-length"]
        self.request = httpx.Request(old.method, old.url, headers=headers, content=body, extensions=old.extensions)

    async def forward(self) -> Exchange:
        await self.begin()
        if self._failure is not None:
            return self._failure
        assert self._response is not None
        assert self._parts is not None
        is_stream = _is_stream(self._response)
        if is_stream:
            await self._start()
        async for part in self._parts:
            answer = messages.parse_response(_data_of(part) if is_stream else part)
            if answer is not None and answer["id"] == self._id:
                self._held = part
                self.answer = answer if self.status == 200 else None
                return self._refusal() or messages.exchange_of(answer)
            if is_stream:
                await self._write(part)
            else:
                self._held = part
        return self._refusal() or NoReply(f"the server answered {self.status} without a result")

    async def ask(self, request: Message, schema: Mapping[str, Any]) -> Message:
        headers = httpx.Headers(self.request.headers)
        for name in [name for name in headers if name.startswith(("mcp-param-", "mcp-name", "content-length"))]:
            del headers[name]
        if "mcp-method" in headers:
            headers.update({"mcp-method": request["method"], **_mirrored(request["params"], schema)})
        content = messages.encode_message(request)
        extensions = self.request.extensions
        outgoing = httpx.Request("POST", self.request.url, headers=headers, content=content, extensions=extensions)
        own = _Exchange(self._http, outgoing, request, _discard)
        try:
            await own.forward()
        finally:
            await own.close()
        is_stream = own._response is not None and _is_stream(own._response)
        why = own._failure.why if own._failure else f"the server answered {own.status}"
        if own.status in (401, 403, 404) and self._response is None:
            self._denial = own
        answer = messages.parse_response(_data_of(own._held) if is_stream else own._held)
        return answer or messages.error_response(None, messages.INTERNAL_ERROR, why)

    async def finish(self, own: Message | None) -> None:
        """Send the client the rest of the server's response, or `own` in its place."""
        if own is not None and self._response is None and self._denial is not None:
            # The client needs the server's own answer to sign in or to begin a new session.
            self._response = self._denial._response
            self._held = self._denial._held
            own = None
        status = 200
        if own is None and self._failure is not None:
            own = messages.error_response(self._id, messages.INTERNAL_ERROR, self._failure.why)
            status = 502
        if own is not None and self._is_started:
            await self._write(b"event: message\ndata: " + messages.encode_message(own) + b"\n\n")
        elif own is not None:
            headers = [(b"content-type", b"application/json")]
            await self._send({"type": "http.response.start", "status": status, "headers": headers})
            await self._write(messages.encode_message(own))
        else:
            await self._start()
            await self._write(self._held)
            if self._parts is not None:
                async for part in self._parts:
                    await self._write(part)
        await self._send({"type": "http.response.body"})

    async def close(self) -> None:
        if self._response is not None:
            await self._response.aclose()

    def _refusal(self) -> NotSent | None:
        return NotSent(f"the server answered {self.status}") if self.status in _BEFORE_THE_TOOL else None

    async def _start(self) -> None:
        assert self._response is not None
        if not self._is_started:
            self._is_started = True
            headers = [pair for pair in self._response.headers.raw if pair[0].decode().lower() not in _NOT_RELAYED]
            await self._send({"type": "http.response.start", "status": self._response.status_code, "headers": headers})

    async def _write(self, part: bytes) -> None:
        await self._send({"type": "http.response.body", "body": part, "more_body": True})


async def _discard(_: object) -> None:
    return None


def _is_stream(response: httpx.Response) -> bool:
    return bool(response.headers.get("content-type", "").lower().startswith("text/event-stream"))


async def _parts_of(response: httpx.Response) -> AsyncIterator[bytes]:
    """Yield each server-sent event, or else the whole body. A broken connection ends it early."""
    pending = bytearray()
    is_stream = _is_stream(response)
    with contextlib.suppress(httpx.HTTPError):
        async for chunk in response.aiter_bytes():
            start = max(0, len(pending) - 3)
            pending += chunk
            while is_stream and (end := _END_OF_EVENT.search(pending, start)):
                at = end.end()
                start = 0
                yield bytes(pending[:at])
                del pending[:at]
    if pending:
        yield bytes(pending)


def _data_of(event: bytes) -> bytes:
    return b"\n".join(line.removeprefix(b"data:") for line in event.splitlines() if line.startswith(b"data:"))


def _mirrored(params: Mapping[str, Any], schema: Mapping[str, Any]) -> dict[str, str]:
    """Return the headers that repeat parts of a call. Only version 2 of the `mcp` package knows them."""
    if "name" not in params:
        return {}
    try:
        inbound = importlib.import_module("mcp.shared.inbound")
    except ImportError:
        return {"mcp-name": params["name"]}
    of_arguments = inbound.mcp_param_headers(inbound.x_mcp_header_map(schema), params["arguments"])
    return {"mcp-name": inbound.encode_header_value(params["name"]), **of_arguments}


async def serve_http(gateway: Gateway, url: str, host: str, port: int, idle_seconds: float) -> int:
    """Relay until SIGTERM or Ctrl-C, and then close every connection. Return the exit code."""
    relay = HttpRelay(gateway, url, idle_seconds, is_local=host in _LOOPBACK)

    class Server(uvicorn.Server):
        async def shutdown(self, sockets: Any = None) -> None:
            await super().shutdown(sockets)
            await relay.close()  # here, because uvicorn raises the signal again when it returns

    config = uvicorn.Config(
        relay,
        host=host,
        port=port,
        lifespan="off",
        ws="none",
        log_config=None,
        access_log=False,
        server_header=False,
        date_header=False,
        timeout_graceful_shutdown=_DRAIN_SECONDS,
    )
    await Server(config).serve()
    return 0
