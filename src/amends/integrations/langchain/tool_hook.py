"""Records the calls of a `ToolNode`.

The hook sits inside the tool, between the validation of its arguments and its body. Only there is the tool's own
exception visible, before middleware, `handle_tool_errors` or `handle_tool_error` turns it into text. Calls that are
invalid, rejected or answered by middleware never get that far, and so are not recorded.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any

from langchain_core.messages import AIMessage, ToolMessage
from langchain_core.tools import BaseTool, ToolException
from langgraph.errors import GraphInterrupt
from langgraph.prebuilt.tool_node import ToolCallRequest, ToolInvocationError, ToolNode

from amends.integrations._modes import ASYNC, SYNC, Mode
from amends.integrations.agents import Answer, NotProtected, Protection, Run, ToolCall
from amends.integrations.langchain.approvals import add_interrupts, can_pause, interrupting
from amends.integrations.langchain.own_tools import find_stand_in
from amends.integrations.langchain.results import ToolResult, content_of_record
from amends.tools.calling.copies import copy_arguments


@dataclass
class HookedCall:
    """A call that a hooked `ToolNode`, or a hand-written node, is executing."""

    protection: Protection
    run: Run
    call: ToolCall
    is_from_node: bool = False
    reached_body: bool = False


HOOKED_CALL: ContextVar[HookedCall | None] = ContextVar("amends_langchain_call", default=None)


def function_of(tool: BaseTool) -> Callable[..., Any]:
    """Return the user's function below a tool, or the stand-in for a framework's own tool."""
    return find_stand_in(tool) or body_of(tool)


def body_of(tool: BaseTool) -> Callable[..., Any]:
    """Return the function that a tool runs."""
    return getattr(tool, "func", None) or getattr(tool, "coroutine", None) or tool._run


def is_hooked(node: ToolNode) -> bool:
    return "_execute_tool_sync" in vars(node)


def hooked_node(original: ToolNode, protection: Callable[[], Protection]) -> ToolNode:
    """Return a copy of a node that passes each call through the current run."""
    node: Any = copy.copy(original)
    node.func = node._func
    node.afunc = node._afunc
    execute = node._execute_tool_sync
    execute_async = node._execute_tool_async
    known = {id(tool): hooked_tool(tool) for tool in original.tools_by_name.values()}

    def redirected(request: ToolCallRequest) -> ToolCallRequest:
        if request.tool is None:
            return request
        # Middleware can supply a tool that the node does not know.
        return request.override(tool=known.get(id(request.tool)) or hooked_tool(request.tool))

    async def execute_hooked(mode: Mode, request: ToolCallRequest, *rest: Any, **options: Any) -> Any:
        hooked = _hook(protection(), request)
        token = HOOKED_CALL.set(hooked)
        try:
            return _checked(hooked, await mode.either(execute, execute_async, redirected(request), *rest, **options))
        except ToolInvocationError:  # Middleware may show it to the model.
            hooked.run.note_invalid(hooked.call.name, hooked.call.turn)
            raise
        except GraphInterrupt:  # New input discards the whole step, with the results of its finished calls.
            hooked.run.note_unanswered(_list_open_calls(request), hooked.call.turn)
            raise
        finally:
            HOOKED_CALL.reset(token)

    node._execute_tool_sync = SYNC.bind(execute_hooked)
    node._execute_tool_async = ASYNC.bind(execute_hooked)
    add_interrupts(node, protection)
    return node  # type: ignore[no-any-return]


def _hook(protection: Protection, request: ToolCallRequest) -> HookedCall:
    asked = request.tool_call
    tool = request.tool
    metadata = request.runtime.config.get("metadata") or {}
    graph = str(metadata.get("langgraph_checkpoint_ns", "")).rpartition("|")[0]
    call = ToolCall(
        name=asked["name"] if tool is None else tool.name,
        arguments=asked["args"],
        id=asked["id"] or None,
        function=None if tool is None else function_of(tool),
        # `update_state` moves a paused response to a later step, so the step serves only if there is no message id.
        turn=f"{graph}:{_find_response(request) or metadata.get('langgraph_step')}",
        branch=f"{graph}:{metadata.get('langgraph_node')}",
        can_pause=can_pause(request.runtime.config),
    )
    return HookedCall(protection, protection.current(), call)


def _list_messages(request: ToolCallRequest) -> list[Any]:
    state = request.state
    messages = state.get("messages", ()) if isinstance(state, Mapping) else getattr(state, "messages", state)
    return messages if isinstance(messages, list) else []


def _list_open_calls(request: ToolCallRequest) -> set[str]:
    """Return the ids of the latest response's calls that have no result in the graph's state."""
    answered: set[str] = set()
    for message in reversed(_list_messages(request)):
        if isinstance(message, AIMessage):
            return {call["id"] or "" for call in message.tool_calls} - answered
        answered.add(getattr(message, "tool_call_id", ""))
    return set()


def _find_response(request: ToolCallRequest) -> str | None:
    """Return the id of the latest message if it asks for this call, with a count in case a provider repeats the id."""
    responses = [each for each in _list_messages(request) if isinstance(each, AIMessage)]
    if not responses or not responses[-1].id:
        return None
    latest = responses[-1]
    if all(call["id"] != request.tool_call["id"] for call in latest.tool_calls):
        return None
    return f"{latest.id}:{sum(each.id == latest.id for each in responses)}"


def _checked(hooked: HookedCall, result: Any) -> Any:
    """Report a call that did not reach the hook: it was invalid, or its tool overrides `invoke`."""
    if not hooked.reached_body and isinstance(result, ToolMessage) and result.status == "error":
        hooked.run.note_invalid(hooked.call.name, hooked.call.turn)
    elif not hooked.reached_body:
        hooked.run.saw(hooked.call.id, hooked.call.name)
    return result


def hooked_tool(tool: BaseTool) -> BaseTool:
    """Return a copy of a tool whose body is that of the original, so that the original keeps any state."""
    has_artifact = tool.response_format == "content_and_artifact"

    def for_core(hooked: HookedCall, result: Any) -> ToolResult:
        return ToolResult(result, has_artifact, hooked.protection.find_contract(hooked.call))

    def for_tool(hooked: HookedCall, result: Any) -> Any:
        if not isinstance(result, Answer):
            return result.value
        call = hooked.call
        content = content_of_record(result.value)
        if call.id or not hooked.is_from_node:  # or else the node expects the tool's own value
            status = "error" if result.is_error else "success"
            text = replace(result, value=content).text
            content = ToolMessage(text, tool_call_id=call.id or "", name=call.name, status=status)
        elif result.is_error:
            raise ToolException(result.note)
        return (content, None) if has_artifact else content

    async def run_body(mode: Mode, /, *args: Any, **validated: Any) -> Any:
        if (hooked := HOOKED_CALL.get()) is None:
            raise NotProtected("A tool was started in a thread without the run's context, so it did not run.")
        hooked.reached_body = True
        hooked.call.injected = validated
        hooked.call.context = validated.get("config")  # the function may have another name for it

        async def invoke(_: Mode, arguments: Mapping[str, Any]) -> Any:
            body = tool._arun if mode.is_async else tool._run
            return for_core(hooked, await mode.result(body(*args, **_for_body(hooked.call, validated, arguments))))

        with interrupting(hooked.call.id):
            reply = await mode.either(hooked.run.call, hooked.run.call_async, hooked.call, mode.bind(invoke))
            return for_tool(hooked, reply)

    copied = copy.copy(tool)
    # LangChain reads the signatures of these two to decide whether to pass `config` and `run_manager`.
    plain = functools.wraps(tool._run)(SYNC.bind(run_body))
    awaited = functools.wraps(tool._arun)(ASYNC.bind(run_body))
    vars(copied).update(_run=plain, _arun=awaited)
    return copied


def _for_body(call: ToolCall, validated: Mapping[str, Any], arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the validated arguments with those that the core added or replaced.

    The model's arguments are copied, because the tool may change them before a retry. Injected ones are not.
    """
    asked = call.arguments
    filled_in = {name: value for name, value in arguments.items() if name not in asked or asked[name] != value}
    return {**validated, **copy_arguments({name: validated[name] for name in asked if name in validated}), **filled_in}
