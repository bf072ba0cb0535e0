"""Records the tool calls of one kickoff.

CrewAI's hooks only observe a call, and their exceptions are ignored. So the hook before a call wraps the tool's body,
and the hook before a model request stops the run. An agent that is adapted from another framework calls no hooks, so
the bodies of its tools are wrapped when it starts.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import re
import threading
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from crewai.agents.agent_adapters.base_agent_adapter import BaseAgentAdapter
from crewai.events.stream_context import add_stream_sink, reset_stream_sinks
from crewai.events.types.agent_events import AgentExecutionStartedEvent
from crewai.hooks.dispatch import HookAborted, InterceptionPoint, get_scoped_hooks, scoped_hooks
from crewai.tools.agent_tools.base_agent_tools import BaseAgentTool
from crewai.tools.base_tool import BaseTool, Tool
from crewai.tools.tool_failure import ToolFailure
from crewai.utilities.agent_utils import extract_tool_call_info
from crewai.utilities.string_utils import sanitize_tool_name

from amends.common.annotations import read_signature
from amends.integrations._in_place import parse_result
from amends.integrations.agents import Adapter, Answer, NotProtected, Protection, Run, ToolCall, Verdict
from amends.integrations.agents.tools.framework_tools import control_tool, delegating_tool, find_origin
from amends.integrations.crewai._endings import Endings

# When a provider gives no id, CrewAI uses a memory address, which a later call can have too.
_INVENTED_ID = re.compile(r"call_\d{9,}")
# The classes of the tools that CrewAI adds to load something into the model's context.
_READERS = frozenset(
    {
        *("AddImageTool", "DeferredToolResultReader", "LoadSkillTool", "ReadFileTool", "RecallMemoryTool"),
        *("InspectSpreadsheetTool", "QuerySpreadsheetTool"),
    }
)


class CrewAIAdapter(Adapter):
    name = "CrewAI"
    objections = ("Agent's guardrail failed validation", "Task failed guardrail")  # CrewAI has no class for them

    def judge_result(self, result: Any) -> Verdict:
        return Verdict.ERROR if isinstance(result, ToolFailure) else Verdict.OK

    def final_text(self, result: Any) -> str:
        return super().final_text(getattr(result, "raw", result))

    def output(self, result: Any) -> Any:
        if isinstance(result, ToolFailure):
            return result.as_agent_message()
        return parse_result(result) if isinstance(result, str) else result


@dataclass
class _Turn:
    """The latest model request of one agent in one task."""

    executor: Any
    messages_before: int
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    claimed: set[str] = field(default_factory=set)
    hooked: bool = False


@dataclass
class _Kickoff:
    run: Run
    protection: Protection
    endings: Endings
    outer: _Kickoff | None = None  # The kickoff of a sub-agent's caller.
    turns: dict[tuple[int, int], _Turn] = field(default_factory=dict)
    caches: list[Any] = field(default_factory=list)
    tasks: set[asyncio.Task[Any]] = field(default_factory=set)  # The async tools that are running.
    invented_ids: set[str] = field(default_factory=set)
    hook_called: bool = False
    has_ended: bool = False
    lock: threading.Lock = field(default_factory=threading.Lock)

    def lineage(self) -> list[_Kickoff]:
        """Return this kickoff and those of its callers."""
        return [self, *(self.outer.lineage() if self.outer else ())]


@dataclass
class _Request:
    """One call that the model requested."""

    run: Run
    name: str
    id: str | None
    turn: str | None
    entered: bool = False
    has_result: bool = False
    # For a model without native tool calls, CrewAI repeats a call that raised up to six times. It is made once.
    replay: Callable[[], Any] | None = None


_KICKOFF: ContextVar[_Kickoff | None] = ContextVar("amends_crewai_kickoff", default=None)
_REQUEST: ContextVar[_Request | None] = ContextVar("amends_crewai_request", default=None)
_INSIDE_TOOL: ContextVar[Run | None] = ContextVar("amends_crewai_inside_tool", default=None)
_wrapping = threading.Lock()


@contextmanager
def recording(run: Run, protection: Protection, target: Any) -> Iterator[None]:
    """Record the calls that CrewAI makes in this context for `target`: a crew, an agent, or None for a delegation."""
    hooks = {point: get_scoped_hooks(point) for point in InterceptionPoint}
    for point, hook in (
        (InterceptionPoint.PRE_MODEL_CALL, _before_model),
        (InterceptionPoint.PRE_TOOL_CALL, _before_tool),
        (InterceptionPoint.POST_TOOL_CALL, _after_tool),
    ):
        hooks[point] = [*(other for other in hooks[point] if other is not hook), hook]
    kickoff = _Kickoff(run, protection, Endings(target))
    if run.is_sub_agent and (outer := _KICKOFF.get()) is not None:
        kickoff.outer = outer
        kickoff.caches = outer.caches

    def observe(source: Any, event: Any) -> None:
        if _KICKOFF.get() is kickoff:  # A sub-agent is judged on its own.
            kickoff.endings.on_event(source, event)
            if isinstance(event, AgentExecutionStartedEvent) and isinstance(source, BaseAgentAdapter):
                kickoff.hook_called = True
                for tool in (*(source.tools or ()), *(event.task.tools or ())):
                    if isinstance(tool, BaseTool):
                        _wrap_body(tool)

    token = _KICKOFF.set(kickoff)
    sinks = add_stream_sink(observe)  # Unlike a listener of the event bus, a sink is called at once.
    try:
        with scoped_hooks(hooks), kickoff.endings.following():
            yield
    except HookAborted:
        run.check()
        raise
    finally:
        reset_stream_sinks(sinks)
        _KICKOFF.reset(token)
        # CrewAI runs tools in worker threads, which the cancellation of a kickoff does not reach.
        kickoff.has_ended = True
        for task in list(kickoff.tasks):
            with suppress(RuntimeError):  # The task has ended, and its loop is closed.
                task.get_loop().call_soon_threadsafe(task.cancel)
        # A cached "booked" must not answer a later kickoff, because this one may be rolled back.
        for cache in kickoff.caches if kickoff.outer is None else ():
            cache._cache.clear()
    if target is not None:  # A delegation may name no coworker, and CrewAI hides a coworker's exception.
        _require_hooks(kickoff)
    run.give_up(kickoff.endings.find_reason())


@contextmanager
def clearing_caches_on_failure() -> Iterator[None]:
    """Keep the cached results of a sub-agent that is rolled back from answering later calls of the same kickoff."""
    kickoff = _KICKOFF.get()
    try:
        yield
    except BaseException:
        for cache in kickoff.caches if kickoff else ():
            cache._cache.clear()
        raise


def _require_hooks(kickoff: _Kickoff) -> None:
    if not kickoff.hook_called:
        raise NotProtected("CrewAI did not call the hooks of amends, so tool calls may be unrecorded. Upgrade amends.")
    if kickoff.turns and not kickoff.endings.has_judged:
        raise NotProtected("CrewAI did not report how its agents ended, so the run cannot be judged. Upgrade amends.")


def _hook(function: Callable[[_Kickoff, Any], None]) -> Callable[[Any], None]:
    @functools.wraps(function)
    def hook(context: Any) -> None:
        if (kickoff := _KICKOFF.get()) is None:
            return
        if any(each.has_ended for each in kickoff.lineage()):
            raise HookAborted("amends stopped the run, because its workflow has ended")
        kickoff.hook_called = True
        try:
            function(kickoff, context)
        except Exception as error:
            raise HookAborted(f"amends stopped the run: {error}") from error

    return hook


@_hook
def _before_model(kickoff: _Kickoff, context: Any) -> None:
    kickoff.run.check()
    if context.executor is None:
        return
    kickoff.endings.on_request(context.executor)
    key = (id(context.agent), id(context.task))
    if (last := kickoff.turns.get(key)) and not last.hooked:
        for message in context.messages[last.messages_before :]:
            if message.get("role") == "tool" and not str(message.get("content")).startswith("Error"):
                kickoff.run.saw(uuid.uuid4().hex, message.get("name", ""))
    kickoff.turns[key] = _Turn(context.executor, len(context.messages))


@_hook
def _before_tool(kickoff: _Kickoff, context: Any) -> None:
    _REQUEST.set(None)
    structured = context.tool
    original = getattr(structured, "_original_tool", None)
    turn = kickoff.turns.get((id(context.agent), id(context.task)))
    if structured is None:  # The tool is unknown.
        kickoff.run.note_invalid(context.tool_name, turn.id if turn else None)
        return
    with _wrapping:
        structured.func = _recorded(structured.func, context.tool_name, original)
    if original is not None:
        _wrap_body(original)
    function = structured.func._amends_body
    if kickoff.protection.may_have_effects(ToolCall(context.tool_name, context.tool_input, None, function)):
        kickoff.endings.on_effect()
    with kickoff.lock:
        call_id = _claim_id(turn, context) if turn else None
        if call_id in kickoff.invented_ids:
            call_id = None
        elif call_id and _INVENTED_ID.fullmatch(call_id):
            kickoff.invented_ids.add(call_id)
    _REQUEST.set(_Request(kickoff.run, context.tool_name, call_id, turn.id if turn else None))


@_hook
def _after_tool(kickoff: _Kickoff, context: Any) -> None:
    request = _REQUEST.get()
    _REQUEST.set(None)
    if turn := kickoff.turns.get((id(context.agent), id(context.task))):
        turn.hooked = True
    cache = getattr(getattr(context.agent, "tools_handler", None), "cache", None)
    if cache is not None:
        kickoff.caches.append(cache)
    result = context.raw_tool_result
    refused = isinstance(result, ToolFailure) or (
        isinstance(result, str) and re.search(r"error|blocked by hook|usage limit|reusing the same", result, re.I)
    )
    if refused and request and not request.entered and "validation" in str(result).lower():
        kickoff.run.note_invalid(request.name, request.turn)
    has_result = request.has_result if request and request.entered else not refused
    if has_result and context.tool is not None and context.tool.result_as_answer:
        kickoff.endings.on_direct_answer()
    if not ((request and request.entered) or refused or cache is not None or context.tool is None):
        kickoff.run.saw(uuid.uuid4().hex, context.tool_name)


def _claim_id(turn: _Turn, context: Any) -> str | None:
    """Find the call's id in the model's message, because CrewAI does not pass it to hooks."""
    for message in turn.executor.messages[turn.messages_before :]:
        for call_id, name, arguments in filter(None, map(extract_tool_call_info, message.get("tool_calls") or ())):
            with suppress(ValueError):
                parsed = json.loads(arguments) if isinstance(arguments, str) else arguments
                if (name, parsed) == (context.tool_name, context.tool_input) and call_id not in turn.claimed:
                    turn.claimed.add(call_id)
                    return str(call_id)
    return None


def _body_of(tool: Any) -> str:
    return "func" if isinstance(tool, Tool) else "_run"


def function_of(tool: Any) -> Callable[..., Any]:
    """Return the user's function of a tool, or the stand-in for one of CrewAI's own."""
    body = getattr(tool, _body_of(tool))
    return _find_stand_in(tool) or getattr(body, "_amends_body", body)


def _is_extended(tool: Any) -> bool:
    """Return whether a tool delegates to a coworker with the user's own code, which may have effects."""
    return isinstance(tool, BaseAgentTool) and not find_origin(type(tool)._run).startswith("crewai.")


def _find_stand_in(tool: Any) -> Callable[..., Any] | None:
    if isinstance(tool, BaseAgentTool):
        return None if _is_extended(tool) else delegating_tool
    return control_tool if type(tool).__name__ in _READERS and type(tool).__module__.startswith("crewai.") else None


def _wrap_body(tool: Any) -> None:
    with _wrapping:
        vars(tool)[_body_of(tool)] = _recorded(getattr(tool, _body_of(tool)), sanitize_tool_name(tool.name), tool)


def _find_request(name: str, function: Callable[..., Any]) -> _Request | None:
    """Return the request that the hook has just announced, or a new one for the call of an adapted agent."""
    kickoff = _KICKOFF.get()
    if kickoff is None or not isinstance(kickoff.endings.current_agent(), BaseAgentAdapter):
        return _REQUEST.get()
    if _INSIDE_TOOL.get() is kickoff.run:
        return None
    if kickoff.protection.may_have_effects(ToolCall(name, {}, None, function)):
        kickoff.endings.on_effect()
    return _Request(kickoff.run, name, None, None)


def _by_name(function: Callable[..., Any], args: tuple[Any, ...], arguments: dict[str, Any]) -> dict[str, Any]:
    """Name the positional argument with which CrewAI's adapter for LangGraph may call a tool."""
    return {**read_signature(function).bind_partial(*args).arguments, **arguments} if args else arguments


def _recorded(body: Callable[..., Any], name: str, tool: Any) -> Callable[..., Any]:
    """Wrap a tool's body. The wrapper only calls it, unless the call is a model's request in a protected kickoff."""
    if hasattr(body, "_amends_body"):
        return body
    owner = getattr(body, "__self__", None)
    function = _find_stand_in(tool) or (function_of(owner) if isinstance(owner, Tool) else body)

    def run_body(arguments: dict[str, Any]) -> Any:
        result = body(**arguments)
        return asyncio.run(result) if inspect.iscoroutine(result) else result

    def execute(arguments: dict[str, Any]) -> Any:
        return _delegate(lambda: run_body(arguments)) if isinstance(tool, BaseAgentTool) else run_body(arguments)

    @functools.wraps(body)
    def record(*args: Any, **arguments: Any) -> Any:
        if (request := _find_request(name, function)) is None:
            return body(*args, **arguments)
        if request.replay:
            return request.replay()
        with _making(request):
            named = _by_name(body if _find_stand_in(tool) else function, args, arguments)
            call = ToolCall(request.name, named, request.id, function, request.turn)
            return _result(request, request.run.call(call, execute))

    @functools.wraps(body)
    async def record_async(*args: Any, **arguments: Any) -> Any:
        if (request := _find_request(name, function)) is None:
            return await body(*args, **arguments)
        if request.replay:
            return request.replay()
        with _making(request), _cancellable():
            call = ToolCall(request.name, _by_name(function, args, arguments), request.id, function, request.turn)
            return _result(request, await request.run.call_async(call, lambda given: body(**given)))

    wrapper: Any = record_async if inspect.iscoroutinefunction(function) else record
    wrapper._amends_body = function
    return wrapper  # type: ignore[no-any-return]


def _delegate(ask_coworker: Callable[[], Any]) -> Any:
    """Run a delegation as a child workflow."""
    kickoff = _KICKOFF.get()
    assert kickoff is not None
    child = kickoff.protection.for_child()
    with clearing_caches_on_failure(), child.run() as run, recording(run, child, None):
        return run.finish(ask_coworker())


@contextmanager
def _making(request: _Request) -> Iterator[None]:
    request.entered = True
    token = _REQUEST.set(None)
    inside = _INSIDE_TOOL.set(request.run)
    try:
        yield
    except Exception as error:
        request.replay = functools.partial(_raise, error)
        raise
    finally:
        _INSIDE_TOOL.reset(inside)
        _REQUEST.reset(token)


@contextmanager
def _cancellable() -> Iterator[None]:
    kickoff = _KICKOFF.get()
    task = asyncio.current_task()
    assert kickoff is not None
    assert task is not None
    for each in kickoff.lineage():
        each.tasks.add(task)
    try:
        yield
    finally:
        for each in kickoff.lineage():
            each.tasks.discard(task)


def _raise(error: Exception) -> None:
    raise error


def _result(request: _Request, reply: Any) -> Any:
    if isinstance(reply, Answer) and reply.is_error:
        reply = ToolFailure(message=reply.text)
    elif isinstance(reply, Answer):
        reply = reply.text if reply.note else reply.value
    request.has_result = not isinstance(reply, ToolFailure)
    request.replay = lambda: reply
    return reply
