"""A client's `tools/call` request, in versions 1 and 2 of the `mcp` package."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from importlib import import_module
from typing import Any

from amends.integrations.agents.base.adapter import ToolCall
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.tools.delegation import is_from_framework


class Request:
    """A client's `tools/call`, which can be sent several times with different additions to its `_meta`."""

    types_module = "mcp.types"

    def __init__(self, request: Any, send: Callable[[Any], Awaitable[Any]]) -> None:
        self._request = request
        self._send = send
        self._inner = getattr(request, "root", request)  # version 1 wraps each request
        params = self._inner.params.model_dump(by_alias=True, mode="json", exclude_none=True)
        self.tool: str = params["name"]
        self.arguments: dict[str, Any] = params.get("arguments") or {}
        self.meta: dict[str, Any] = params.get("_meta") or {}
        self.is_task = "task" in params

    async def send(self, added: Mapping[str, str] | None = None) -> Any:
        """Send the call, and return the client's result or raise its error."""
        if not added:
            return await self._send(self._request)
        params = self._inner.params
        meta = {**self.meta, **added}
        params = params.model_copy(update={"meta": getattr(params, "Meta", dict)(**meta)})
        inner = self._inner.model_copy(update={"params": params})
        return await self._send(inner if self._inner is self._request else type(self._request)(inner))

    def has_name_of(self, call: ToolCall) -> bool:
        """Return whether the model's call has this tool's name, to which frameworks may add the server's."""
        return _letters(call.name).endswith(_letters(self.tool))

    def has_arguments_of(self, call: ToolCall) -> bool:
        """Return whether the model's call has these arguments. Frameworks add and drop those that are None."""
        own, given = ({k: v for k, v in each.items() if v is not None} for each in (self.arguments, call.arguments))
        return own == given

    def is_all_of(self, invocation: ToolInvocation) -> bool:
        """Return whether the model's tool is one that a framework has built to send this call and do nothing else."""
        call = invocation.call
        function = invocation.function
        if function is None:
            return self.has_name_of(call)
        # CrewAI cuts a long name short.
        return is_from_framework(function) and (self.has_name_of(call) or self.has_arguments_of(call))

    def build_result(self, value: Any, *, is_error: bool = False) -> Any:
        """Return a result for a call that the server has not answered."""
        text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
        result = {"content": [{"type": "text", "text": text}], "isError": is_error}
        structured = {"structuredContent": value} if isinstance(value, dict) else {}
        return import_module(self.types_module).CallToolResult.model_validate({**result, **structured})


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name)).lower()
