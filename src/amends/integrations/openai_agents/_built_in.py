"""Records the local tools that are not function tools: shells, patches and custom tools."""

from __future__ import annotations

import copy
import hashlib
import inspect
from collections.abc import Callable
from typing import Any

from agents import ApplyPatchOperation, ApplyPatchResult, ApplyPatchTool, CustomTool, LocalShellTool, ShellTool, Tool

from amends.integrations.agents import Answer, ToolCall
from amends.integrations.openai_agents._tools import GUARDED, ToolExecution, current_scope


def is_local(tool: Tool) -> bool:
    if isinstance(tool, ShellTool):
        return tool.executor is not None
    return isinstance(tool, ApplyPatchTool | CustomTool | LocalShellTool)


def guard_built_in(original: Any) -> Tool:
    """Return a copy of a local tool that records its calls, or any other tool unchanged."""
    tool: Tool = original
    if not is_local(tool) or getattr(tool, GUARDED, False):
        return tool
    tool, name = copy.copy(tool), tool.name
    if isinstance(tool, ApplyPatchTool):
        tool.editor = _Editor(name, tool.editor)
    elif isinstance(tool, CustomTool):
        tool.on_invoke_tool = lambda context, text: _record(
            name, {"input": text}, context.tool_call_id, lambda: original.on_invoke_tool(context, text)
        )
    elif isinstance(tool, ShellTool | LocalShellTool):
        field = "commands" if isinstance(tool, ShellTool) else "command"

        async def execute(request: Any) -> Any:
            arguments = {field: getattr(request.data.action, field)}
            return await _record(name, arguments, request.data.call_id, lambda: original.executor(request))

        tool.executor = execute
    setattr(tool, GUARDED, True)
    return tool


class _Editor:
    def __init__(self, name: str, editor: Any) -> None:
        self._name = name
        self._editor = editor

    async def _apply(self, operation: ApplyPatchOperation) -> ApplyPatchResult | str | None:
        arguments = {field: getattr(operation, field) for field in ("type", "path", "diff", "move_to")}
        # One call can hold several operations, even on one file.
        digest = hashlib.sha256(repr(arguments).encode()).hexdigest()[:12]
        call_id = operation.call_id and f"{operation.call_id}/{digest}"
        result: ApplyPatchResult | str | None = await _record(
            self._name, arguments, call_id, lambda: getattr(self._editor, operation.type)(operation)
        )
        return result

    create_file = update_file = delete_file = _apply


async def _record(name: str, arguments: dict[str, Any], call_id: str | None, body: Callable[[], Any]) -> Any:
    async def execute(_: dict[str, Any]) -> ToolExecution:
        value = body()
        return ToolExecution(await value if inspect.isawaitable(value) else value)

    scope = await current_scope()
    reply = await scope.run.call_async(ToolCall(name, arguments, call_id, turn=scope.turn), execute)
    return reply.text if isinstance(reply, Answer) else reply.value
