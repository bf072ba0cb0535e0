"""Wraps the MCP client that newer releases of CrewAI have in place of the `mcp` package.

That client sends no `_meta` and drops the `data` of an error, and the handshake with the proxy needs both.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from importlib import import_module, metadata
from typing import Any

from amends.integrations._patching import patch
from amends.integrations.agents.call.mcp.request import Request

SESSION = "crewai.mcp.session"
_TYPES = "crewai.mcp.types"
FRAGILE_NAMES = (
    "crewai.mcp.session:MCPSession._request",
    "crewai.mcp.session:MCPSession._next_id",
    "crewai.mcp.session:MCPSession._transport",
    "crewai.mcp.session:MCPSession.call_tool(name, arguments)",
    "crewai.mcp.session:MCPServerError",
    "crewai.mcp.types:CallToolResult",
    "crewai.mcp.types:JSONRPCError.model_config",
    "crewai.mcp.types:JSONRPCMessage.error",
)

_lock = threading.Lock()
_is_installed = False


class CrewRequest(Request):
    """A `tools/call` of a CrewAI session. `call_tool` sends it unchanged."""

    types_module = _TYPES

    def __init__(self, session: Any, call_tool: Callable[[], Awaitable[Any]], name: str, arguments: Any) -> None:
        self._session = session
        self._call_tool = call_tool
        self.tool = name
        self.arguments = arguments or {}
        self.meta = {}
        self.is_task = False

    async def send(self, added: Mapping[str, str] | None = None) -> Any:
        if not added:
            return await self._call_tool()
        session = self._session
        params = {"name": self.tool, "arguments": self.arguments, "_meta": dict(added)}
        request_id = session._next_id
        try:
            result = await session._request("tools/call", params)
        except import_module(SESSION).MCPServerError as failure:
            errors = getattr(session._transport, "amends_errors", {})  # a session may be older than the hook
            failure.error = errors.pop(request_id, None)  # where the `mcp` package has it
            raise
        return import_module(_TYPES).CallToolResult.model_validate(result)


def list_required_names() -> tuple[str, ...]:
    """Return what CrewAI must have of this client. An older release uses the `mcp` package instead."""
    if SESSION in sys.modules or not _uses_mcp_package():
        return FRAGILE_NAMES
    return ()


def _uses_mcp_package() -> bool:
    return any(each.startswith("mcp") for each in metadata.requires("crewai") or ())


def install_if_imported(send: Callable[[Request], Awaitable[Any]]) -> bool:
    """Pass each tool call of that client to `send`. Return False if no CrewAI with that client has been imported."""
    global _is_installed
    if _is_installed or SESSION not in sys.modules:
        return _is_installed

    async def call_tool(original: Any, self: Any, name: str, arguments: Any = None) -> Any:
        return await send(CrewRequest(self, lambda: original(self, name, arguments), name, arguments))

    session = import_module(SESSION).MCPSession
    with _lock:
        if not _is_installed:
            patch((session, "__init__", _keep_errors), (session, "call_tool", call_tool))
            _is_installed = True
    return True


def _keep_errors(original: Any, self: Any, transport: Any, *arguments: Any, **keywords: Any) -> None:
    """Open a session whose transport keeps each whole error of the server, by the id of the request."""
    types = import_module(_TYPES)
    with _lock:
        if types.JSONRPCError.model_config.get("extra") != "allow":
            types.JSONRPCError.model_config["extra"] = "allow"
            types.JSONRPCError.model_rebuild(force=True)
            types.JSONRPCMessage.model_rebuild(force=True)
    original(self, transport, *arguments, **keywords)
    if hasattr(transport, "amends_errors"):  # a client that reconnects keeps its transport
        return
    errors: dict[object, Any] = {}
    transport.amends_errors = errors
    receive = transport.receive

    async def receive_and_keep() -> Any:
        message = await receive()
        if message.error is not None:
            errors[message.id] = message.error
        return message

    transport.receive = receive_and_keep
