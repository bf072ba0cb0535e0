"""Protects a Pydantic AI agent.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- `ModelRetry` and `ToolFailed` from a tool are failures, as is any exception that a capability handles. If the contract
  has a probe, it decides whether a call that raised `ModelRetry` had an effect. The outcome is unknown after a timeout,
  or if the tool raises it while handling another exception. Only a caught `ValueError` or `LookupError` still means
  that nothing happened, unless it is a `JSONDecodeError` or an `OSError`. `ToolFailed` means that only if it is in the
  contract's `refused_by`.
- An operator's approval has its requests in its `metadata`. Its answer does not set `ctx.tool_call_approved`.
- A run fails if a capability replaces an exception, such as `UsageLimitExceeded`, with a result, or if
  `end_strategy="early"` drops a call with declared side effects.
- A message with `deferred_tool_results` that decline every waiting call counts as a new message.
- `run_stream` ends the workflow when its block is left, and raises `RolledBack` there.
- The workflow id is `conversation_id/run_id`. To find an open task whose messages were not captured, each run with
  `keep_open` lists its thread's tasks.
- The note is a `UserPromptPart` before the user's prompt.
- Running the captured messages of an undone task without a prompt begins a new task from before its first undone call.
- If a duplicate's history lacks the first answer, and that answer had no effects, the duplicate runs again, as
  Regenerate would.
- If a sub-agent returns `DeferredToolRequests`, resume it in the tool, or raise `ApprovalRequired` and resume it when
  the tool runs again.
"""

from __future__ import annotations

import asyncio
import functools
import json
import traceback
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, NoReturn, Unpack, cast

from pydantic_core import to_jsonable_python

from amends.common.wording.notes import RETRY_NOTE
from amends.integrations._extras import needs_extra, require_names
from amends.integrations._in_place import parse_result
from amends.integrations._notes import insert_note, is_asked_once
from amends.integrations._patching import patch
from amends.integrations._unfinished import explain_finish_reason, explain_model_error
from amends.integrations.agents import (
    Adapter,
    Answer,
    ApprovalPending,
    NotProtected,
    Options,
    Protection,
    Run,
    ToolCall,
    Verdict,
)
from amends.integrations.agents.approvals.interrupts import build_payload
from amends.integrations.agents.base.adapter import format_output
from amends.integrations.agents.protection import find_parent, refuse_request
from amends.integrations.agents.state.context import list_enclosing
from amends.integrations.agents.subagents.inner_agents import find_inner
from amends.integrations.agents.tools.delegation import find_agents, is_from_framework
from amends.integrations.agents.tools.framework_tools import AgentTools
from amends.tools.calling.copies import copy_arguments
from amends.tools.errors import AmendsError

with needs_extra("pydantic-ai"):
    from pydantic_ai import ApprovalRequired, CallDeferred, DeferredToolRequests, ModelRetry, RunContext, _agent_graph
    from pydantic_ai import messages as pydantic_messages
    from pydantic_ai._function_schema import FunctionSchema
    from pydantic_ai.agent import AbstractAgent, Agent, WrapperAgent
    from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
    from pydantic_ai.exceptions import ToolFailed
    from pydantic_ai.messages import ModelMessage, ModelResponse, ToolReturn, ToolReturnPart, UserPromptPart
    from pydantic_ai.tools import ToolDenied
    from pydantic_ai.toolsets import AbstractToolset, ApprovalRequiredToolset, FunctionToolset, WrapperToolset
    from pydantic_ai.toolsets.function import FunctionToolsetTool

__all__ = ["protect"]


# The key in each model response's metadata that names its workflow. Pydantic AI does not send metadata to the model.
_METADATA_KEY = "amends"
# How Pydantic AI answers a call that it drops, because the same response holds the final output.
_DROPPED = "Tool not executed"

# A hook that was renamed would never be called.
_HOOKS = (
    *("get_wrapper_toolset", "before_model_request", "after_model_request", "after_tool_execute"),
    *("wrap_output_process", "on_model_request_error", "on_node_run_error", "on_run_error", "on_tool_validate_error"),
)
FRAGILE_NAMES = (
    *(f"pydantic_ai.capabilities:AbstractCapability.{hook}" for hook in _HOOKS),
    "pydantic_ai._agent_graph:_answered_at_pause",
    "pydantic_ai._agent_graph:_captured_conversation",
    "pydantic_ai._agent_graph:_messages_ctx_var",
    "pydantic_ai.messages:_repair_dangling_tool_calls",
    "pydantic_ai._function_schema:FunctionSchema.function",
    "pydantic_ai._function_schema:FunctionSchema.single_arg_name",
    "pydantic_ai._output:OutputSchema.allows_deferred_tools",
    "pydantic_ai.toolsets.combined:_CombinedToolsetTool.source_tool",
    "pydantic_ai.toolsets.function:FunctionToolsetTool.call_func",
)


class _TypedAgent[Deps, Output](Agent[Deps, Output]):
    """What a type checker sees of a protected agent, so that it can replace an `Agent`. It is really a wrapper."""

    protection: Protection
    last_run: Run | None


def protect[Deps, Output](agent: AbstractAgent[Deps, Output], **options: Unpack[Options]) -> _TypedAgent[Deps, Output]:
    """Return an agent with the same methods as `agent`, whose runs are workflows.

    Its `last_run` holds the workflow id, the outcome and the rollback report of its latest run.
    """
    if not isinstance(agent, AbstractAgent):
        raise TypeError(f"protect() needs a pydantic_ai.Agent, not {type(agent).__name__}.")
    if isinstance(agent, _ProtectedAgent):
        raise NotProtected("This agent is already protected. Pass all options to one protect() call.")
    require_names("pydantic-ai", *FRAGILE_NAMES)
    own = _describe(agent)
    inner, sub_agents = find_inner(_find_called_agents(agent), _inspect)
    protection = Protection(
        _PydanticAIAdapter(),
        own.functions,
        options,
        gated=own.gated,
        schemas=own.schemas,
        inner=inner,
        sub_agents=sub_agents,
    )
    _watch_inner_agents()
    return cast("_TypedAgent[Deps, Output]", _ProtectedAgent(agent, protection))


def _describe(agent: AbstractAgent[Any, Any]) -> AgentTools:
    tools: dict[str, Any] = {}
    gated: set[str] = set()
    for toolset in agent.toolsets:
        guarded = isinstance(toolset, ApprovalRequiredToolset)
        plain = toolset.wrapped if isinstance(toolset, ApprovalRequiredToolset) else toolset
        for name, tool in plain.tools.items() if isinstance(plain, FunctionToolset) else ():
            tools[name] = tool
            if guarded or tool.requires_approval or tool.takes_ctx or tool.prepare:
                gated.add(name)
    schemas = {name: tool.function_schema.json_schema for name, tool in tools.items()}
    return AgentTools({name: tool.function for name, tool in tools.items()}, schemas, gated)


def _find_called_agents(agent: AbstractAgent[Any, Any]) -> Iterator[tuple[str, Any]]:
    kind: type[Any] = AbstractAgent
    for name, function in _describe(agent).functions.items():
        yield from ((name, other) for other in find_agents(function, kind) if other is not agent)


def _inspect(agent: Any) -> Protection | tuple[AgentTools, Iterator[tuple[str, Any]]]:
    return agent.protection if isinstance(agent, _ProtectedAgent) else (_describe(agent), _find_called_agents(agent))


@functools.cache
def _watch_inner_agents() -> None:
    """Run an unprotected agent that a protected agent's tool starts as a child. A tool may build it while it runs."""

    def start(name: str, original: Any, agent: Any, /, user_prompt: Any = None, **options: Any) -> Any:
        parent = None if _has_recorder(options) else find_parent(_PydanticAIAdapter)
        if parent is None or not _may_have_tools(agent, options):
            return original(agent, user_prompt, **options)
        child = _ProtectedAgent(agent, parent.for_child(_describe(agent).gated), is_child=True)
        return getattr(child, name)(user_prompt, **options)

    for owner, name in ((Agent, "iter"), (AbstractAgent, "run_stream")):
        patch((owner, name, functools.partial(start, name)))


def _may_have_tools(agent: AbstractAgent[Any, Any], options: dict[str, Any]) -> bool:
    added = (
        not isinstance(each, AbstractCapability) or each.get_toolset() for each in options.get("capabilities") or ()
    )
    toolsets = [*agent.toolsets, *(options.get("toolsets") or ())]
    return any(added) or any(not isinstance(each, FunctionToolset) or each.tools for each in toolsets)


class _PydanticAIAdapter(Adapter):
    name = "Pydantic AI"
    reports_progress = True

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.CONTROL if isinstance(error, ApprovalRequired | CallDeferred) else Verdict.ERROR

    def is_refusal(self, error: BaseException) -> bool:
        """Recognise the `ModelRetry` with which a tool's own code rejects its input.

        Pydantic AI also raises it after a timeout or an MCP error, and a tool may raise it for an error that it has
        caught. The call may then have taken effect, unless that error comes from parsing or looking up a value.
        """
        if not isinstance(error, ModelRetry):
            return False
        modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
        if not modules or modules[-1].startswith("pydantic_ai."):
            return False
        cause: BaseException = error
        seen = {id(cause)}
        while (inner := cause.__cause__ or cause.__context__) is not None and id(inner) not in seen:
            if not isinstance(inner, ValueError | LookupError) or isinstance(inner, json.JSONDecodeError | OSError):
                return False
            seen.add(id(cause := inner))
        return True

    def is_before_tool(self, outcome: Any) -> bool:
        """Return whether a toolset, such as `ApprovalRequiredToolset`, deferred the call in the tool's place."""
        frames = [frame for frame, _ in traceback.walk_tb(outcome.__traceback__)]
        return bool(frames) and frames[-1].f_globals.get("__name__", "").startswith("pydantic_ai.")

    def final_text(self, result: Any) -> str:
        if (output := getattr(result, "output", None)) is not None:
            return format_output(output)
        # A streamed result has no output, and its last response calls a tool only to give a structured one.
        calls = result.response.tool_calls
        return str(calls[0].args_as_json_str()) if calls else super().final_text(result.response)

    def output(self, result: Any) -> Any:
        value = result.return_value if isinstance(result, ToolReturn) else result
        return parse_result(value) if isinstance(value, str) else value


class _ProtectedAgent[Deps, Output](WrapperAgent[Deps, Output]):
    """Every way to run an agent goes through `iter`."""

    def __init__(self, agent: AbstractAgent[Deps, Output], protection: Protection, *, is_child: bool = False) -> None:
        super().__init__(agent)
        self.protection = protection
        self._is_child = is_child

    @property
    def last_run(self) -> Run | None:
        return self.protection.last_run

    @asynccontextmanager
    async def iter(self, user_prompt: Any = None, **options: Any) -> AsyncIterator[Any]:
        recorder = _add_recorder(options)
        recorder.is_captured = _is_capturing()
        closed: GeneratorExit | None = None
        is_answered = False
        swallowed = ""
        try:
            async with super().iter(user_prompt, **options) as agent_run:
                await self._start(recorder, agent_run, user_prompt, options)
                try:
                    yield agent_run
                except GeneratorExit as error:  # The caller is a generator whose reader has stopped.
                    if agent_run.result is None and recorder.answer is None:
                        raise
                    closed = error
                except asyncio.CancelledError:  # The caller may have stored the answer by now.
                    is_answered = agent_run.result is not None or bool(recorder.answer and recorder.answer.is_complete)
                    swallowed = recorder.swallowed
                    raise
        except BaseException as error:
            if is_answered and self.protection.is_chat:
                recorder.swallowed = swallowed  # `on_run_error` has seen the cancellation since.
                with suppress(AmendsError):  # The next turn is told.
                    await asyncio.shield(self._end(recorder, agent_run))
            elif recorder.started:
                await recorder.run.end_async(error)
            raise
        await self._end(recorder, agent_run)
        if closed:
            raise closed

    async def _end(self, recorder: _Recorder, agent_run: Any) -> None:
        run = recorder.run
        result = agent_run.result or recorder.answer
        if result is None:
            await run.end_async(asyncio.CancelledError("The caller left the run before its final message."))
            return
        if not recorder.attached and any(isinstance(message, ModelResponse) for message in agent_run.new_messages()):
            run.saw(None, "a tool of this agent")
        if isinstance(output := getattr(agent_run.result, "output", None), DeferredToolRequests):
            with suppress(AmendsError):  # The end of the run raises it.
                await run.decline_async(*run.find_left_out([call.tool_call_id for call in output.approvals]))
            run.note_waiting(_name_calls(agent_run.all_messages(), [*output.approvals, *output.calls]))
            run.pause("approval or deferred tool call")
        elif reason := recorder.swallowed or self._explain_messages(recorder, agent_run.new_messages()):
            run.give_up(reason)
        run.finish(result, unanswered=_find_unanswered(recorder, agent_run.new_messages()))
        await run.end_async()

    def _explain_messages(self, recorder: _Recorder, messages: Sequence[ModelMessage]) -> str:
        """Return why a run with these messages is unfinished, or "" if it is not."""
        for part in messages[-1].parts if messages else ():
            is_dropped = isinstance(part, ToolReturnPart) and str(part.content).startswith(_DROPPED)
            if is_dropped and self.protection.is_essential(name := cast("ToolReturnPart", part).tool_name):
                return f"the run ended before it made the model's call of {name}"
        response = _last_response(messages)
        if response is None or response.tool_calls:
            return ""
        is_read = recorder.answer is None or recorder.answer.is_complete
        if is_read and response.state == "incomplete":
            return "the model's response was cut off (incomplete)"
        return explain_finish_reason(response.finish_reason)

    async def _start(self, recorder: _Recorder, agent_run: Any, prompt: Any, options: dict[str, Any]) -> None:
        results = options.get("deferred_tool_results")
        is_named = any(options.get(name) is not None for name in ("conversation_id", "conversation"))
        has_history = any(options.get(name) is not None for name in ("message_history", "conversation"))
        messages = agent_run.all_messages()
        thread = agent_run.conversation_id
        if results is not None and not self._is_child:
            await self._restore_marker(thread, messages)
        earlier = _last_marker(messages)
        if self._is_child:  # A tool may pass on its own conversation, whose tasks are those of the outer agents.
            parent = self.protection.current().workflow_id
            thread = None
            if earlier and f"{parent}/".startswith(f"{earlier['workflow_id']}/"):
                earlier = {}
        is_message = bool(earlier) and self.protection.is_chat and prompt is not None
        # A task that is still paused stays so, as after any resume that Pydantic AI rejects.
        lacks_results = is_message and results is None and _refuses_prompts(messages)
        declines = results is not None and _only_declines(results) and not list_enclosing()
        begins_new_task = is_message and declines
        answers_pause = results is not None and not begins_new_task
        continuing = lacks_results or answers_pause
        resumes_history = prompt is None and earlier and _is_unfinished(messages[-1])
        regenerates = resumes_history and not continuing and await self._has_succeeded(earlier)
        if continuing or (resumes_history and not regenerates):
            if not earlier:
                raise refuse_request(
                    "This message history does not name a workflow, so its earlier calls could not be undone. Nothing "
                    "ran. Resume with the messages of the paused run, including their metadata."
                )
            recorder.run = self.protection.run(
                thread=thread, task=earlier["task"], workflow_id=earlier["workflow_id"], resuming=True
            )
            recorder.run.note_response(earlier.get("turn"))
            if lacks_results or declines:
                recorder.run.note_no_approval(is_message=is_message)
            elif not continuing:
                await _retry(recorder.run, agent_run, earlier["task"])
        else:
            has_response = any(isinstance(each, ModelResponse) for each in messages)
            is_blank = self.protection.is_chat and has_history and not has_response
            recorder.run = self.protection.run(
                thread=thread,
                task=agent_run.run_id,
                previous=earlier.get("task"),
                previous_id=earlier.get("workflow_id"),
                is_first=not (is_named or messages),
                may_be_unsaved=True,  # A run that raises returns no messages.
            )
            if not (is_named or messages):
                recorder.run.note_generated_thread("Pass `conversation_id=` to run()")
            if regenerates or is_blank:
                answered = _list_parts(messages, ToolReturnPart)
                recorder.run.note_conversation(shown=[part.tool_call_id for part in answered])
            elif earlier:
                recorder.run.note_conversation()
            if self.protection.can_regenerate:
                prompts = [*(part.content for part in _list_parts(messages, UserPromptPart)), prompt]
                recorder.run.allow_regenerating(lambda: is_asked_once(prompts))
        returned = _list_parts(messages, ToolReturnPart)
        recorder.run.note_results(part.tool_call_id for part in returned if part.outcome == "success")
        if not recorder.is_captured:
            recorder.run.note_unsaved("run the agent inside `capture_run_messages()` and store those messages")
        await recorder.run.start_async()
        recorder.task = recorder.run.task or ""
        if earlier.get("task") == recorder.task:
            recorder.run.note_unsaved("")  # The history names the task already.
        elif lacks_results:  # A new task has begun, so the waiting calls will never run.
            closed = pydantic_messages._repair_dangling_tool_calls(messages, repair_last_response=True)
            agent_run.ctx.state.message_history = closed
        recorder.started = True
        recorder.can_pause = agent_run.ctx.deps.output_schema.allows_deferred_tools
        if resumes_history and results is None and recorder.run.note:  # The last request is stored already.
            agent_run.enqueue(recorder.run.note)
        else:
            recorder.notes += filter(None, [recorder.run.note])

    async def _restore_marker(self, thread: str, messages: Sequence[ModelMessage]) -> None:
        """Name the task of a paused response that has lost its metadata, as it does in the AG-UI protocol."""
        response = _last_response(messages)
        if response is None or _last_marker([response]):
            return
        ids = _name_calls(messages, response.tool_calls)
        if found := await asyncio.to_thread(self.protection.find_pause, thread, ids):
            name, turn = found
            _mark(response, name.id, name.task, turn)

    async def _has_succeeded(self, marker: dict[str, str]) -> bool:
        """Return whether a chat's task has succeeded, so that a run from its middle asks for another answer."""
        if not self.protection.is_chat:
            return False
        return await asyncio.to_thread(self.protection._has_answered, marker["workflow_id"])

    async def run(self, user_prompt: Any = None, **options: Any) -> Any:
        recorder = _add_recorder(options)
        try:
            result = await super().run(user_prompt, **options)
        except Exception:  # every failure needs its notice, but a cancelled run has no reader
            await _send_notice(recorder, options.get("event_stream_handler"))
            raise
        await _send_notice(recorder, options.get("event_stream_handler"))
        return result

    @asynccontextmanager
    async def run_stream(self, user_prompt: Any = None, **options: Any) -> AsyncIterator[Any]:
        recorder = _add_recorder(options)
        async with super().run_stream(user_prompt, **options) as answer:
            # Pydantic AI hands out the stream when the final message begins, so the reader may stop at any point.
            recorder.answer = answer
            yield answer

    def realtime(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotProtected("amends does not protect realtime sessions. Use run(), run_stream() or iter().")


@dataclass(kw_only=True)
class _NoticeEvent(pydantic_messages.CustomEvent, name="amends_notice"):
    text: str
    items: list[dict[str, str]]


async def _send_notice(recorder: _Recorder, handler: Any) -> None:
    """Add a chat's notice to `run_stream_events`, on which the AG-UI and Vercel adapters are built."""
    run = getattr(recorder, "run", None)

    async def events(run: Run) -> AsyncIterator[_NoticeEvent]:
        yield _NoticeEvent(text=run.notice, items=list(map(asdict, run.notice_items)))

    if run is not None and run._context.settings.is_chat and is_from_framework(handler) and run.notice:
        await handler(None, events(run))


async def _retry(run: Run, agent_run: Any, task: str) -> None:
    """If the task to resume was undone, turn the run into a new try from before its first undone call."""
    undone = await asyncio.to_thread(run.find_undone)
    if undone is None or not undone.is_recorded:
        return
    messages = agent_run.all_messages()
    own = ((at, each) for at, each in enumerate(messages) if _last_marker([each]).get("task") == task)
    calls = {at: {call.tool_call_id for call in response.tool_calls} for at, response in own}
    is_hidden = not undone.call_ids <= set[str]().union(*calls.values())  # as is the call of a sub-agent
    # A model that asked for a call may have missed a note, which it must get before that call runs.
    answered = {part.tool_call_id for part in _list_parts(messages, ToolReturnPart)}
    redone = undone.call_ids or set[str]().union(*calls.values()) - answered
    end = next((at for at, ids in calls.items() if is_hidden or ids & redone), len(messages))
    if _list_parts(messages[end:], UserPromptPart):  # A task that was kept open has had further messages.
        return
    run.retry(task, [part.tool_call_id for part in _list_parts(messages[:end], ToolReturnPart)])
    agent_run.ctx.state.message_history = messages[:end]
    if end < len(messages):  # An application that stores only new messages keeps the undone calls.
        agent_run.enqueue(RETRY_NOTE)


def _list_parts[Part](messages: Sequence[ModelMessage], kind: type[Part]) -> list[Part]:
    return [part for message in messages for part in message.parts if isinstance(part, kind)]


def _find_unanswered(recorder: _Recorder, messages: Sequence[ModelMessage]) -> str:
    """Return the last tool that the model has called, unless the same response has called an output tool."""
    calls = next((each.tool_calls for each in reversed(messages) if isinstance(each, ModelResponse)), ())
    return calls[-1].tool_name if calls and all(call.tool_name in recorder.tools for call in calls) else ""


def _is_capturing() -> bool:
    captures = _agent_graph._messages_ctx_var.get(None), _agent_graph._captured_conversation.get(None)
    return any(each is not None for each in captures)


def _has_recorder(options: dict[str, Any]) -> bool:
    return any(isinstance(each, _Recorder) for each in options.get("capabilities") or ())


def _add_recorder(options: dict[str, Any]) -> _Recorder:
    capabilities = list(options.get("capabilities") or ())
    if not (capabilities and isinstance(capabilities[-1], _Recorder)):
        capabilities.append(_Recorder())
    options["capabilities"] = capabilities
    recorder: _Recorder = capabilities[-1]
    return recorder


def _turn(ctx: RunContext[Any]) -> str | None:
    """Return the id of the latest response. A resumed run has a new `run_id`, so the response's marker comes first."""
    marker = _last_marker([message for message in ctx.messages if isinstance(message, ModelResponse)][-1:])
    return marker.get("turn") if marker else f"{ctx.run_id}/{ctx.run_step}"


def _last_response(messages: Sequence[ModelMessage]) -> ModelResponse | None:
    return next((each for each in reversed(messages) if isinstance(each, ModelResponse)), None)


def _name_calls(messages: Sequence[ModelMessage], calls: Sequence[Any]) -> list[str]:
    """Name calls by their id and how often it was used, because some providers give every call the same id."""
    ids = [part.tool_call_id for part in _list_parts(messages, pydantic_messages.ToolCallPart)]
    return [f"{call.tool_call_id}#{ids.count(call.tool_call_id)}" for call in calls]


def _mark(response: ModelResponse, workflow_id: str, task: str | None, turn: str) -> None:
    marker = {"workflow_id": workflow_id, "task": task, "turn": turn}
    response.metadata = {**(response.metadata or {}), _METADATA_KEY: marker}


def _last_marker(messages: Sequence[ModelMessage]) -> dict[str, str]:
    markers = (message.metadata.get(_METADATA_KEY) for message in reversed(messages) if message.metadata)
    return next(filter(None, markers), {})


def _only_declines(results: Any) -> bool:
    declined = {each is False or isinstance(each, ToolDenied) for each in results.approvals.values()}
    return declined == {True} and not results.calls


def _refuses_prompts(messages: Sequence[ModelMessage]) -> bool:
    """Return whether a history ends in calls that must get their results before the next prompt."""
    last = messages[-1]
    if isinstance(last, ModelResponse):
        return bool(last.tool_calls) and last.state != "interrupted"
    return _agent_graph._answered_at_pause(messages) is not None


def _is_unfinished(last: ModelMessage) -> bool:
    if isinstance(last, ModelResponse):
        return bool(last.tool_calls)
    return not any(isinstance(part, UserPromptPart) for part in last.parts)


@dataclass(eq=False)
class _Recorder(AbstractCapability[Any]):
    """Connects one agent run to its workflow."""

    run: Run = field(init=False, repr=False)
    task: str = ""
    started: bool = False
    attached: bool = False
    is_captured: bool = False  # The caller gets the run's messages even if it raises.
    can_pause: bool = False  # `DeferredToolRequests` is among the output types.
    answer: Any = None
    notes: list[str] = field(default_factory=list)  # for the next request
    tools: set[str] = field(default_factory=set)
    # The last error, which fails the run if a capability hides it. The model's next response clears it.
    swallowed: str = ""

    def get_ordering(self) -> CapabilityOrdering:
        return CapabilityOrdering(position="innermost")

    def get_wrapper_toolset(self, toolset: AbstractToolset[Any]) -> AbstractToolset[Any]:
        # A toolset sees a tool's exception before `on_tool_execute_error` can replace it with a result.
        return _RecordingToolset(toolset, self)

    async def before_model_request(self, ctx: RunContext[Any], request_context: Any) -> Any:
        self.run.note_progress()
        self.run.check()
        await self.run.decline_async(*self.run.find_left_out())  # Every call has its answer by now.
        for part in ctx.messages[-1].parts if ctx.messages else ():
            if isinstance(part, ToolReturnPart) and part.retry and part.retry.cause == "unknown_tool":
                self.run.note_invalid(part.tool_name, _turn(ctx))
        if self.notes:  # As a message of its own, a note could displace the user's in a shortened history.
            request = request_context.messages[-1]
            note = UserPromptPart(self.notes.pop())
            request.parts = insert_note(request.parts, note, lambda part: not isinstance(part, UserPromptPart))
        return request_context

    async def after_model_request(self, ctx: RunContext[Any], *, request_context: Any, response: ModelResponse) -> Any:
        if response.model_name is not None:  # A hook's substitute for a response names no model.
            self.swallowed = ""
        turn = f"{ctx.run_id}/{ctx.run_step}"
        self.run.note_response(turn)
        _mark(response, self.run.workflow_id, self.task, turn)
        return response

    # The innermost capability sees each error first, before another can replace it with a result.
    async def on_model_request_error(self, ctx: RunContext[Any], *, request_context: Any, error: Exception) -> NoReturn:
        self.swallowed = explain_model_error(error)
        raise error

    async def on_node_run_error(self, ctx: RunContext[Any], *, node: Any, error: Exception) -> NoReturn:
        await self.on_run_error(ctx, error=error)

    async def on_run_error(self, ctx: RunContext[Any], *, error: BaseException) -> NoReturn:
        self.swallowed = f"a capability replaced {type(error).__name__} with a result"
        raise error

    async def on_tool_validate_error(
        self, ctx: RunContext[Any], *, call: Any, tool_def: Any, args: Any, error: Exception
    ) -> NoReturn:
        self.run.note_invalid(call.tool_name, _turn(ctx))
        raise error

    async def after_tool_execute(
        self, ctx: RunContext[Any], *, call: Any, tool_def: Any, args: Any, result: Any
    ) -> Any:
        if call.tool_name in self.tools:
            self.run.saw(call.tool_call_id, call.tool_name)
        return result

    async def wrap_output_process(self, ctx: RunContext[Any], *, output_context: Any, output: Any, handler: Any) -> Any:
        with self.run.active():  # An output function may call decorated tools.
            return await handler(output)


@dataclass
class _RecordingToolset(WrapperToolset[Any]):
    recorder: _Recorder

    async def get_tools(self, ctx: RunContext[Any]) -> dict[str, Any]:
        tools = await super().get_tools(ctx)
        self.recorder.attached = True
        self.recorder.tools.update(tools)
        return tools

    async def call_tool(self, name: str, tool_args: dict[str, Any], ctx: RunContext[Any], tool: Any) -> Any:
        schema = _function_schema(tool)
        requested = tool_args
        # The model sees the fields of a function's only parameter, if that is an object, as the tool's arguments.
        only = schema and schema.single_arg_name
        if only and only not in schema.json_schema.get("properties", ()):
            requested = to_jsonable_python(tool_args[only])

        async def execute(arguments: dict[str, Any]) -> Any:
            if requested is not tool_args:
                is_same = arguments == requested
                arguments = copy_arguments(tool_args) if is_same else tool.args_validator.validate_python(arguments)
            return await self.wrapped.call_tool(name, arguments, ctx, tool)

        function = schema and schema.function
        call = ToolCall(name, requested, ctx.tool_call_id, function, _turn(ctx), context=ctx)
        run = self.recorder.run
        if (waiting := run.waiting_calls.get(call.id or "")) is not None:
            # The application has answered the operator's pause, which approves nothing that the tool asks for itself.
            ctx = replace(ctx, tool_call_approved=waiting.is_confirmed)
        call.can_pause = self.recorder.can_pause
        call.is_confirmed = ctx.tool_call_approved
        # The toolset asks first, or its pause would use up the operator's approval.
        gate = getattr(tool, "source_toolset", self.wrapped)
        asks = gate.approval_required_func if isinstance(gate, ApprovalRequiredToolset) else None
        if asks and not call.is_confirmed and run.needs_approval(call) and asks(ctx, tool.tool_def, tool_args):
            raise ApprovalRequired
        try:
            reply = await run.call_async(call, execute)
        except ApprovalPending as pending:
            run.check()
            raise ApprovalRequired(build_payload(run.workflow_id, pending.approvals)) from None
        if not isinstance(reply, Answer):
            return reply
        if reply.is_error:
            raise ToolFailed(reply.text)
        return reply.text if reply.note else reply.value


def _function_schema(tool: Any) -> Any:
    """Return the description of the Python function below a tool, if it has one."""
    while hasattr(tool, "source_tool"):
        tool = tool.source_tool
    schema = getattr(tool.call_func, "__self__", None) if isinstance(tool, FunctionToolsetTool) else None
    return schema if isinstance(schema, FunctionSchema) else None
