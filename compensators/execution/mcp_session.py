"""One interface to the client of either major version of the `mcp` package. Requires the `mcp` extra.

Results are not validated against the tool's output schema. That would take another request after the call, and its
failure would hide the call's result.
"""

from __future__ import annotations

import contextlib
import importlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, TextIO

import mcp
from mcp.client.stdio import StdioServerParameters, stdio_client
from mcp.client.streamable_http import streamable_http_client

_sdk: Any = mcp
_types: Any = importlib.import_module("mcp.types")
_IS_VERSION_1 = not hasattr(mcp, "Client")

if TYPE_CHECKING:
    import httpx2 as httpx
else:
    httpx = importlib.import_module("httpx" if _IS_VERSION_1 else "httpx2")

__all__ = ["CallTool", "httpx", "open_session", "open_stdio_session", "protocol_error"]

CallTool = Callable[[dict[str, Any]], Awaitable[Any]]
"""Sends one `tools/call` with these arguments, and returns the result model."""

_MIRRORS_HEADERS_SINCE = "2026-07-28"
_PAGES_MAX = 100


def open_session(url: str, http: httpx.AsyncClient, tool: str) -> contextlib.AbstractAsyncContextManager[CallTool]:
    """Begin a session in which `tool` can be called."""
    return (_session_1 if _IS_VERSION_1 else _session_2)(streamable_http_client(url, http_client=http), tool)


def open_stdio_session(
    command: Sequence[str], env: dict[str, str], cwd: str | None, log: TextIO, tool: str
) -> contextlib.AbstractAsyncContextManager[CallTool]:
    """Start a server, and begin a session in which `tool` can be called. The server ends with the session."""
    server = StdioServerParameters(command=command[0], args=list(command[1:]), env=env, cwd=cwd)
    return (_session_1 if _IS_VERSION_1 else _session_2)(stdio_client(server, log), tool)


def protocol_error(error: BaseException) -> tuple[int, str] | None:
    """Return the code and message of a JSON-RPC error, or None for any other exception."""
    data: Any = getattr(error, "error", None)
    return (data.code, data.message) if isinstance(data, _types.ErrorData) else None


@contextlib.asynccontextmanager
async def _session_1(transport: Any, tool: str) -> AsyncGenerator[CallTool]:
    async with transport as (read, write, *_), _sdk.ClientSession(read, write) as session:

        async def call(arguments: dict[str, Any]) -> Any:
            params = _types.CallToolRequestParams(name=tool, arguments=arguments)
            request = _types.ClientRequest(_types.CallToolRequest(method="tools/call", params=params))
            return await session.send_request(request, _types.CallToolResult)

        await session.initialize()
        yield call


@contextlib.asynccontextmanager
async def _session_2(transport: Any, tool: str) -> AsyncGenerator[CallTool]:
    async with _sdk.Client(transport) as client:
        # Use the session's methods, because the client's repeat a call if the server asks for that.
        session = client.session
        session.validate_tool_result = _skip_validation  # early 2.x releases have no option for this
        if client.protocol_version >= _MIRRORS_HEADERS_SINCE:
            await _list_until(session, tool)
        yield lambda arguments: session.call_tool(tool, arguments)


async def _list_until(session: Any, tool: str) -> None:
    """List tools until `tool` appears, so that the session sends its `x-mcp-header` arguments as headers too."""
    params = None
    with contextlib.suppress(_sdk.MCPError, ValueError):  # a token may be allowed to call a tool but not to list it
        for _ in range(_PAGES_MAX):
            page = await session.list_tools(params=params)
            if page.next_cursor is None or any(listed.name == tool for listed in page.tools):
                return
            params = _types.PaginatedRequestParams(cursor=page.next_cursor)


async def _skip_validation(*_: object) -> None:
    return None
