"""Sends each call of a function tool through the current run."""

from __future__ import annotations

import asyncio
import copy
import functools
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from agents import ApplyPatchResult, FunctionTool, ModelBehaviorError
from agents.tool_context import ToolContext

from amends.integrations._in_place import parse_result
from amends.integrations.agents import (
    Adapter,
    Answer,
    ApprovalPending,
    NotProtected,
    Protection,
    Run,
    ToolCall,
    Verdict,
)
from amends.integrations.agents.base.adapter import format_output
from amends.integrations.openai_agents._approvals import interrupt, take_answer

_Invoke = Callable[[ToolContext[Any], str], Awaitable[Any]]
GUARDED = "_amends_guarded"


@dataclass
class Scope:
    """One run of `Runner`. A streamed run's loop exists before its workflow has started."""

    run: Run
    guard: Any
    started: asyncio.Event = field(default_factory=asyncio.Event)
    turn: str | None = None  # The id of the latest model request.
    finish_reasons: dict[str, str | None] = field(default_factory=dict)  # Since that request, by the response's text.

    async def call_back(self, callback: Callable[..., Awaitable[Any]], /, *args: Any, **kwargs: Any) -> Any:
        """Run a user's callback in the workflow, which the loop of a streamed run is not in."""
        await self.started.wait()
        with self.run.active():
            return await callback(*args, **kwargs)


@dataclass
class ToolExecution:
    """One execution of a tool, with what the SDK leaves out of its result."""

    value: Any = None
    mcp_result: Any = None
    paused: bool = False  # A sub-agent waits for an approval.


SCOPE: ContextVar[Scope | None] = ContextVar("amends_openai_agents_scope", default=None)
EXECUTION: ContextVar[ToolExecution | None] = ContextVar("amends_openai_agents_execution", default=None)


async def current_scope() -> Scope:
    scope = SCOPE.get()
    if scope is None:
        raise NotProtected(
            "A protected agent was started outside its workflow, and nothing ran. Run it with agents.Runner, protect "
            "the first agent of a handoff, and call set_default_agent_runner() before protect()."
        )
    await scope.started.wait()
    return scope


class OpenAIAgentsAdapter(Adapter):
    name = "OpenAI Agents"
    reports_progress = True

    def judge_result(self, result: ToolExecution) -> Verdict:
        if result.paused:
            return Verdict.CONTROL
        if isinstance(result.value, ApplyPatchResult) and result.value.status == "failed":
            return Verdict.ERROR
        return Verdict.ERROR if _mcp_field(result, "is_error", "isError") else Verdict.OK

    def judge_error(self, error: BaseException) -> Verdict:
        invalid = isinstance(error, ModelBehaviorError) and str(error).startswith("Invalid JSON input for tool")
        return Verdict.INVALID if invalid else Verdict.ERROR

    def final_text(self, result: Any) -> str:
        return format_output(result.final_output)

    def output(self, result: ToolExecution) -> Any:
        value = result.value
        if result.mcp_result is not None:
            if (structured := _mcp_field(result, "structured_content", "structuredContent")) is not None:
                return structured
            value = "\n".join(block.text for block in result.mcp_result.content if block.type == "text")
        return parse_result(value) if isinstance(value, str) else value


def _mcp_field(execution: ToolExecution, name: str, name_before_mcp_2: str) -> Any:
    result = execution.mcp_result
    return None if result is None else getattr(result, name if hasattr(result, name) else name_before_mcp_2)


def function_of(tool: FunctionTool) -> Callable[..., Any] | None:
    """Return the user's function below a tool."""
    return _sub_agent if tool._is_agent_tool else getattr(tool, "__wrapped__", None)


_SUB_AGENT = SimpleNamespace(protection=Protection(OpenAIAgentsAdapter(), {}, {}))


def _sub_agent() -> object:
    """Stand in for an agent used as a tool, whose calls are recorded in a child workflow."""
    return _SUB_AGENT


def guard_tool(original: FunctionTool) -> FunctionTool:
    """Return a copy of the tool that records its calls."""
    if getattr(original, GUARDED, False):
        return original
    tool = copy.copy(original)  # The SDK gives the copy an invoker of its own.
    # Go below the SDK's wrappers, which turn an exception into text for the model.
    holder: Any = tool
    slot = "on_invoke_tool"
    for inner in ("_invoke", "_invoke_tool_impl"):
        invoker = getattr(holder, slot)
        if type(invoker).__module__.startswith("agents.") and hasattr(invoker, inner):
            holder = invoker
            slot = inner
    invoke = getattr(holder, slot)
    if hasattr(invoke, "__agents_bind_function_tool__") or holder is original.on_invoke_tool:
        raise NotProtected(f"This release of openai-agents hides the errors of {tool.name!r}. Upgrade amends.")
    setattr(holder, slot, _recording(invoke, tool))
    setattr(tool, GUARDED, True)
    if tool._mcp_server_ref and (server := tool._mcp_server_ref()):
        _observe_results(server)
    return tool


def _recording(invoke: _Invoke, tool: FunctionTool) -> _Invoke:
    async def record(context: ToolContext[Any], text: str) -> Any:
        scope = await current_scope()
        requested = _parse(text)

        async def execute(arguments: dict[str, Any]) -> ToolExecution:
            changed = arguments != requested
            if changed:
                context._function_tool_arguments = None  # Parsed earlier, for an approval rule.
            execution = ToolExecution()
            token = EXECUTION.set(execution)
            try:
                execution.value = await invoke(context, json.dumps(arguments) if changed else text)
            finally:
                EXECUTION.reset(token)
            return execution

        call = ToolCall(tool.qualified_name, requested, context.tool_call_id, function_of(tool), scope.turn)
        call.context = context
        call.can_pause = context.tool_call is not None and context.agent is not None
        await take_answer(scope.run, context, tool)
        try:
            reply = await scope.run.call_async(call, execute)
        except ApprovalPending:
            scope.run.check()
            return interrupt(context, tool)
        if not isinstance(reply, Answer):
            return reply.value
        if tool.output_json_schema is None:
            return reply.text
        if reply.is_error:
            raise RuntimeError(reply.text)
        return reply.value

    vars(record).update(getattr(invoke, "__dict__", {}))  # The SDK keeps the argument parser there.
    return record


def _parse(text: str) -> dict[str, Any]:
    with suppress(ValueError):
        if isinstance(arguments := json.loads(text or "{}"), dict):
            return arguments
    return {"input": text}


def _observe_results(server: Any) -> None:
    """Keep the results of an MCP server, because the SDK drops their error flag."""
    call_tool = server.call_tool
    if getattr(call_tool, GUARDED, False) is True:
        return

    @functools.wraps(call_tool)
    async def observed(*args: Any, **kwargs: Any) -> Any:
        result = await call_tool(*args, **kwargs)
        if (execution := EXECUTION.get()) is not None:
            execution.mcp_result = result
        return result

    setattr(observed, GUARDED, True)
    server.call_tool = observed
