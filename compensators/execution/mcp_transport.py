"""Send one MCP `tools/call`, exactly once, in a new HTTP or stdio session. Requires the `mcp` extra.

Redirects, environment proxies and follow-up calls are disabled, so a tool that asks for input ends as unknown.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, TextIO, cast

from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import Exchange, NoReply, NotSent, Reply, mcp_result_json, mcp_text
from amends.compensators.execution.mcp_session import httpx, open_session, open_stdio_session, protocol_error
from amends.compensators.execution.transport import (
    REPLY_BYTES_MAX,
    build_auth_headers,
    build_tls_context,
    parse_response_body,
    seconds_until,
)
from amends.tools.arguments.secrets import redact_secrets, secret_strings
from amends.tools.definition.retry_after import header_delay_ms
from amends.tools.http_errors import is_unavailable, is_unavailable_status
from amends.tools.overrides.request_spec import ERROR, OK

LISTING_BYTES_MAX = 16 * 1024 * 1024
"""The size limit of a response that is not recorded: a page of `tools/list`, or a capture."""

_QUOTE_CHARACTERS_MAX = 300
_HEADER_MISMATCH = -32020  # the server checks the headers before it runs the tool


def call_mcp_tool(
    connection: Connection, call: Mapping[str, Any], send_by_ms: int, end_by_ms: int, *, is_capture: bool = False
) -> Exchange:
    """Call a tool, unless `send_by_ms` passes first. Do not call this from an event loop. Raises NoHandler."""
    # The client libraries log server responses, which may hold secrets. Nothing else runs in this process meanwhile.
    before = logging.root.manager.disable
    logging.disable()
    try:
        if connection.command:
            with open(os.devnull, "w") as log:
                return asyncio.run(_call_over_stdio(connection, call, send_by_ms, end_by_ms, log))
        bytes_max = LISTING_BYTES_MAX if is_capture else REPLY_BYTES_MAX
        return asyncio.run(_ToolCall(connection, send_by_ms, bytes_max).run(call, end_by_ms))
    finally:
        logging.disable(before)


async def _call_over_stdio(
    connection: Connection, call: Mapping[str, Any], send_by_ms: int, end_by_ms: int, log: TextIO
) -> Exchange:
    env = {name.upper() if name.islower() else name: value.get_secret_value() for name, value in connection.env.items()}

    def quote(text: str) -> str:
        return " ".join(redact_secrets(secret_strings(env), text).split())[:_QUOTE_CHARACTERS_MAX]

    is_sent = False
    known: Exchange | None = None
    try:
        async with (
            asyncio.timeout(seconds_until(send_by_ms)) as limit,
            open_stdio_session(connection.command, env, connection.cwd, log, call["tool"]) as call_tool,
        ):
            if lease_clock_ms() < send_by_ms:
                limit.reschedule(asyncio.get_running_loop().time() + seconds_until(end_by_ms))
                is_sent = True
                result = (await call_tool(call["arguments"])).model_dump(by_alias=True)
                spelt = mcp_result_json(result)
                error_text = quote(mcp_text(result) or spelt) if result["isError"] else ""
                known = Reply(ERROR if result["isError"] else OK, json.loads(spelt), error_text=error_text)
    except Exception as error:  # for any error, the outcome depends only on how far the exchange got
        cause = _first_cause(error)
        code, message = protocol_error(cause) or (None, "")
        why = type(cause).__name__ if code is None else f"MCP error {code}: {quote(message)}"
        not_started = NotSent(f"the connection's command did not start ({why})", is_unavailable=False)
        known = known or (NoReply(why) if is_sent else not_started)
    return known or NotSent("the session took too long to begin")


def _first_cause(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = cast("BaseException", error.exceptions[0])
    return error


class _ToolCall:
    """One exchange. It watches the HTTP responses, because the `mcp` client hides their statuses and headers."""

    def __init__(self, connection: Connection, send_by_ms: int, bytes_max: int) -> None:
        self._connection = connection
        self._send_by_ms = send_by_ms
        self._bytes_max = bytes_max
        self._credentials = build_auth_headers(connection)
        self._is_sent = False
        self._status = 0  # of the response to the call or, before the call, to the latest request
        self._retry_after_ms = 0
        self._unreadable = ""

    async def run(self, call: Mapping[str, Any], end_by_ms: int) -> Exchange:
        http = httpx.AsyncClient(
            headers={"accept-encoding": "identity", **self._credentials},
            verify=build_tls_context(self._connection) or True,
            timeout=None,
            trust_env=False,
            max_redirects=0,  # otherwise the transport follows same-origin redirects
            event_hooks={"response": [self._watch]},
        )
        self._limit = asyncio.timeout(seconds_until(self._send_by_ms))
        known: Exchange | None = None
        try:
            async with self._limit, http, open_session(self._connection.url, http, call["tool"]) as call_tool:
                if lease_clock_ms() < self._send_by_ms and not self._unreadable:
                    self._limit.reschedule(asyncio.get_running_loop().time() + seconds_until(end_by_ms))
                    self._is_sent = True
                    self._status = 0
                    self._retry_after_ms = 0
                    known = self._reply((await call_tool(call["arguments"])).model_dump(by_alias=True))
        except Exception as error:  # for any error, the outcome depends only on how far the exchange got
            known = known or self._failure(error)
        return replace(known or NotSent("the session took too long to begin"), retry_after_ms=self._retry_after_ms)

    def _reply(self, result: Mapping[str, Any]) -> Reply:
        text = mcp_text(result)
        spelt = mcp_result_json(result)
        body = parse_response_body(spelt, self._connection, self._credentials)
        return Reply(ERROR, body, error_text=self._quote(text or spelt)) if result["isError"] else Reply(OK, body)

    def _failure(self, error: BaseException) -> Exchange:
        error = _first_cause(error)
        # Other exceptions are only named, because their messages may quote a header.
        code, message = protocol_error(error) or (None, "")
        error_text = "" if code is None else f"MCP error {code}: {self._quote(message)}"
        why = self._unreadable or error_text or type(error).__name__
        is_down = not self._unreadable and is_unavailable(error)
        if not self._is_sent and self._status >= 300:
            is_down |= is_unavailable_status(self._status, self._retry_after_ms)
            why = f"the service answered {self._status} ({why})"
        if not self._is_sent:
            return NotSent(why, is_unavailable=is_down)
        if code == _HEADER_MISMATCH and self._status == 400:
            return NotSent(why, is_unavailable=False)
        if self._status >= 400:
            return Reply(self._status, is_unread=True, error_text=error_text)
        return NoReply(why, is_unavailable=is_down)

    def _quote(self, text: str) -> str:
        """Return a server's text as one short line, without the token."""
        redacted: str = parse_response_body(json.dumps(text), self._connection, self._credentials)
        return " ".join(redacted.split())[:_QUOTE_CHARACTERS_MAX]

    async def _watch(self, response: httpx.Response) -> None:
        method = _method_of(response.request)
        # Only the call's first response shows whether it ran. A 401 on resuming its stream, say, does not.
        if (method == "tools/call" and not self._status) if self._is_sent else method:
            headers = response.headers
            self._status = response.status_code
            self._retry_after_ms = header_delay_ms(
                headers.get_list("retry-after"), headers.get("date"), datetime.now(UTC)
            )
        give_up = self._give_up if method else httpx.ReadError  # the call can do without the optional GET stream
        if response.headers.get("content-encoding", "identity") != "identity":
            raise give_up("a compressed response cannot be limited in size")
        bytes_max = LISTING_BYTES_MAX if method == "tools/list" else self._bytes_max
        response.stream = _Bounded(cast("httpx.AsyncByteStream", response.stream), bytes_max, give_up)

    def _give_up(self, why: str) -> Exception:
        """End the exchange now. Version 1 of the client would ignore the returned error and wait."""
        self._unreadable = why
        if not self._limit.expired():
            self._limit.reschedule(0)
        return httpx.ReadError(why)


def _method_of(request: httpx.Request) -> str | None:
    return cast("str | None", json.loads(request.content).get("method")) if request.method == "POST" else None


class _Bounded(httpx.AsyncByteStream):
    def __init__(self, stream: httpx.AsyncByteStream, bytes_max: int, give_up: Callable[[str], Exception]) -> None:
        self._stream = stream
        self._bytes_max = bytes_max
        self._give_up = give_up

    async def __aiter__(self) -> AsyncIterator[bytes]:
        size_bytes = 0
        async for part in self._stream:
            size_bytes += len(part)
            if size_bytes > self._bytes_max:
                raise self._give_up(f"the response is larger than {self._bytes_max} bytes")
            yield part

    async def aclose(self) -> None:
        await self._stream.aclose()
