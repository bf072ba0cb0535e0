"""List the tools of an MCP server. No tool is called. Requires the `mcp` extra."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

import mcp
from mcp.client.stdio import StdioServerParameters, stdio_client
from mcp.client.streamable_http import streamable_http_client

from amends.compensators.execution.mcp_session import httpx
from amends.inspection.discover.model import DiscoveryError, FoundTool, McpTool
from amends.inspection.discover.schemas import mapping, read_schema
from amends.tools.overrides.precedence import META_KEY

_sdk: Any = mcp
_types: Any = importlib.import_module("mcp.types")

PAGES_MAX = 100


def is_url(server: Sequence[str]) -> bool:
    return len(server) == 1 and server[0].startswith(("http://", "https://"))


def read_mcp_tools(
    server: Sequence[str], connection: str, *, token: str, env: Mapping[str, str], timeout_s: float
) -> list[FoundTool]:
    """Return the tools of the server at a URL, or of the one that a command line starts. Raises DiscoveryError."""
    try:
        listed = asyncio.run(asyncio.wait_for(_list(server, token, env), timeout_s))
    except Exception as error:
        cause: BaseException = error
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        why = f"no answer in {timeout_s:g} s" if isinstance(cause, TimeoutError) else f"{type(cause).__name__}: {cause}"
        raise DiscoveryError(f"cannot list the tools of the MCP server: {why}") from None
    return [_described(tool, connection) for tool in listed]


async def _list(server: Sequence[str], token: str, env: Mapping[str, str]) -> list[Mapping[str, Any]]:
    listed: list[Mapping[str, Any]] = []
    async with _session(server, token, env) as session:
        params = None
        for _ in range(PAGES_MAX):
            page = (await session.list_tools(params=params)).model_dump(by_alias=True, exclude_none=True)
            listed += page["tools"]
            if not page.get("nextCursor"):
                return listed
            params = _types.PaginatedRequestParams(cursor=page["nextCursor"])
    raise DiscoveryError(f"its list has more than {PAGES_MAX} pages")


@contextlib.asynccontextmanager
async def _session(server: Sequence[str], token: str, env: Mapping[str, str]) -> AsyncIterator[Any]:
    async with contextlib.AsyncExitStack() as stack:
        transport: Any
        if is_url(server):
            headers = {"Authorization": f"Bearer {token}"} if token else {}
            http = await stack.enter_async_context(httpx.AsyncClient(headers=headers, timeout=None))
            transport = streamable_http_client(server[0], http_client=http)
        else:
            command = StdioServerParameters(command=server[0], args=list(server[1:]), env=dict(env))
            transport = stdio_client(command, sys.__stderr__ or sys.stderr)
        if hasattr(_sdk, "Client"):
            yield (await stack.enter_async_context(_sdk.Client(transport))).session
        else:  # version 1 of the package
            read, write, *_ = await stack.enter_async_context(transport)
            session = await stack.enter_async_context(_sdk.ClientSession(read, write))
            await session.initialize()
            yield session


def _described(tool: Mapping[str, Any], connection: str) -> FoundTool:
    return FoundTool(
        tool["name"],
        McpTool(connection),
        read_schema(tool.get("inputSchema")),
        read_schema(tool.get("outputSchema")),
        tool.get("description", ""),
        mapping(tool.get("annotations")).get("readOnlyHint"),
        skip="its server declares a contract" if META_KEY in mapping(tool.get("_meta")) else "",
    )
