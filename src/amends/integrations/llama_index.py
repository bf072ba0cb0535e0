"""Protects an agent or an AgentWorkflow of LlamaIndex.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- A `Context` has no id, so the memory names the conversation, and stores the note. Without a name, amends cannot find a
  first message whose process died. No two conversations may share a name.
- The handoffs of an `AgentWorkflow` share one workflow. A protected agent inside an unprotected one raises
  `NotProtected`.
- An operator's approval has its requests in the event's `amends`. One response answers every waiting call, and the
  handler does not finish without it.
- A run fails if `early_stopping_method="generate"` answers while the model still wants a call, or if the model request
  for `output_cls` fails.
- A stream's `StopEvent` is delivered after the workflow has ended.
"""

from __future__ import annotations

import asyncio
import copy
import functools
import itertools
import logging
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing
from contextvars import ContextVar
from typing import Any, ClassVar, Unpack

from amends.common.annotations import read_signature
from amends.integrations import _in_place
from amends.integrations._extras import needs_extra, require_names
from amends.integrations._unfinished import explain_finish_reason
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
from amends.integrations.agents.approvals.interrupts import build_hint, build_payload
from amends.integrations.agents.base.adapter import format_output
from amends.integrations.agents.protection import find_parent, refuse_request
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import AgentTools
from amends.schemas._record import Record
from amends.tools.errors import NotApproved

with needs_extra("llama-index"):
    from llama_index.core.agent.workflow import AgentStream, AgentWorkflow, BaseWorkflowAgent
    from llama_index.core.agent.workflow.multi_agent_workflow import handoff
    from llama_index.core.llms import ChatMessage
    from llama_index.core.memory.types import DEFAULT_CHAT_STORE_KEY
    from llama_index.core.tools import FunctionTool, ToolOutput
    from workflows import Context
    from workflows.errors import WorkflowCancelledByUser
    from workflows.events import HumanResponseEvent, InputRequiredEvent, StopEvent
    from workflows.runtime.types.results import AddWaiter, WaitingForEvent

__all__ = ["protect"]

logger = logging.getLogger(__name__)

_KINDS = (BaseWorkflowAgent, AgentWorkflow)
# The key of the ids of the conversation and the task in the store of a Context.
_IDS = "amends_task"
# The key of the tool-call ids of the latest response, whose results reach the model only together.
_CALLS = "amends_calls"
# The key of the name of the buffer that collects those results. A stopped run can leave some behind in its buffer.
_BUFFER = "amends_buffer"
FRAGILE_NAMES = (
    "workflows.handler:WorkflowHandler._result_task",
    "workflows.handler:WorkflowHandler._handle_result_task_done",
    "workflows.workflow:Workflow._step_functions",
    "llama_index.core.agent.workflow:AgentOutput.tool_calls",
    "llama_index.core.tools:FunctionTool.real_fn",
    *(
        f"llama_index.core.agent.workflow:{kind}.{method}"
        for kind in ("BaseWorkflowAgent", "AgentWorkflow")
        for method in (
            "run",
            "init_run",
            "run_agent_step",
            "parse_agent_output",
            "call_tool",
            "_call_tool",
            "aggregate_tool_results",
        )
    ),
)
# LlamaIndex passes a provider's response on as it is. These are its keys for the finish reason, and the way to them.
_REASON_KEYS = ("finish_reason", "stop_reason", "stopReason", "done_reason", "reason")
_OUTER_KEYS = ("choices", "candidates", "delta", "messageStop", "response", "incomplete_details")
_invocation: ContextVar[_PausableRunCall | None] = ContextVar("amends_llama_index_invocation", default=None)
_call_id: ContextVar[str | None] = ContextVar("amends_llama_index_call_id", default=None)


def protect[AgentT: BaseWorkflowAgent | AgentWorkflow](agent: AgentT, **options: Unpack[Options]) -> AgentT:
    """Make every `agent.run()` a workflow that records its tool calls. Changes `agent` and returns it."""
    if not isinstance(agent, (BaseWorkflowAgent, AgentWorkflow)):
        raise TypeError(f"protect() needs a LlamaIndex agent or an AgentWorkflow, not {type(agent).__name__}.")
    _in_place.require_unprotected(agent)
    require_names("llama-index", *FRAGILE_NAMES)
    for kind in _KINDS:
        _watch_runs(kind)
    own, *inner = _describe_tools(agent, set())
    protection = Protection(_Adapter(), own.functions, options, schemas=own.schemas, inner=inner)
    _in_place.replace_class(agent, _protected_class(type(agent)))
    type(agent).protection = protection
    return agent


def _describe_tools(agent: Any, visited: set[int], caller: str | None = None) -> Iterator[AgentTools]:
    """Yield the tools of an agent, and then those of the unprotected agents that their code names."""
    visited.add(id(agent))
    members = agent.agents.values() if isinstance(agent, AgentWorkflow) else [agent]
    tools = {tool.metadata.get_name(): tool for member in members for tool in member.tools or ()}
    functions = {name: getattr(tool, "real_fn", None) for name, tool in tools.items()}
    schemas = {name: tool.metadata.get_parameters_dict() for name, tool in tools.items()}
    yield AgentTools(functions, schemas, caller=caller)
    for name, function in functions.items():
        for inner in (each for kind in _KINDS for each in find_agents(function, kind)):
            if id(inner) not in visited and not _in_place.is_protected(inner):
                yield from _describe_tools(inner, visited, name)


@functools.cache
def _watch_runs(kind: Any) -> None:
    """Make an unprotected agent of this class a child workflow when a protected agent's tool runs it.

    The class is changed because a tool may build its agent when it runs. Elsewhere, `run` behaves as before.
    """
    plain_run = kind.run

    @functools.wraps(plain_run)
    def run(self: Any, *args: Any, **kwargs: Any) -> Any:
        if _in_place.is_protected(self) or (parent := find_parent(_Adapter)) is None:
            return plain_run(self, *args, **kwargs)
        inner = copy.copy(self)  # The agent itself stays unprotected for its other callers.
        own_class: type = type(self)
        _in_place.replace_class(inner, _child_class(own_class))
        return _start(functools.partial(plain_run, inner), parent.for_child(), args, kwargs, is_child=True)

    kind.run = run


def _start(
    run: Callable[..., Any], protection: Protection, args: Any, kwargs: dict[str, Any], *, is_child: bool = False
) -> Any:
    ctx = next((each for each in (*args, kwargs.get("ctx")) if isinstance(each, Context)), None)
    is_new = ctx is None or not ctx.is_running
    invocation = _PausableRunCall(protection, is_new=is_new, has_context=ctx is not None, is_child=is_child)
    token = _invocation.set(invocation)  # The tasks that run the steps copy this context.
    try:
        return invocation.supervise(run(*args, **kwargs))
    finally:
        _invocation.reset(token)


def _protected_class(base: Any) -> type:
    # `functools.wraps` copies the attribute that makes a method a step.
    class Protected(base):  # type: ignore[misc]
        protection: ClassVar[Protection]

        @property
        def last_run(self) -> Run | None:
            return self.protection.last_run

        def run(self, *args: Any, **kwargs: Any) -> Any:
            return _start(super().run, self.protection, args, kwargs)

        @functools.wraps(base.init_run)
        async def init_run(self, ctx: Any, ev: Any) -> Any:
            memory = await ctx.store.get("memory", default=None) or ev.get("memory", default=None)
            run = await _current().open(ctx, new_task=True, name=_find_conversation_name(memory))
            has_open_call = await _has_open_call(self, ctx)
            if has_open_call:
                await ctx.store.set(_BUFFER, uuid.uuid4().hex)
            if run.note or has_open_call:
                await _save_unfinished_steps(self, ctx, memory)
            _current().inherit(await ctx.store.get("current_tool_calls", default=()))
            started = await super().init_run(ctx, ev)
            if run.note:
                memory = await ctx.store.get("memory")
                await memory.aput(ChatMessage(role="user", content=run.note))
                started.input = await memory.aget()
            return started

        @functools.wraps(base.run_agent_step)
        async def run_agent_step(self, ctx: Any, ev: Any) -> Any:
            if _current().is_left_over():
                return None
            (await _current().open(ctx)).check()
            return await _current().ask_model(ctx, ev, super().run_agent_step)

        @functools.wraps(base.parse_agent_output)
        async def parse_agent_output(self, ctx: Any, ev: Any) -> Any:
            wants_more = bool(ev.tool_calls or ev.retry_messages)  # The step adds to `tool_calls`.
            _current().expected = {call.tool_id for call in ev.tool_calls}
            await ctx.store.set(_CALLS, [call.tool_id for call in ev.tool_calls])
            result = await super().parse_agent_output(ctx, ev)
            if result is not None:  # No tool is called.
                _current().expected = set()
            if isinstance(result, StopEvent):
                invocation = _current()
                if wants_more:
                    reason = "the agent reached max_iterations and was forced to answer"
                elif result.result.response is not ev.response:  # At the limit, even a final answer is generated again.
                    reason = _explain_response(result.result.raw)
                else:
                    reason = invocation.bad_response or _explain_output(self, result.result)
                (await invocation.open(ctx)).give_up(reason)
            return result

        @functools.wraps(base.call_tool)
        async def call_tool(self, ctx: Any, ev: Any) -> Any:
            return None if _current().is_left_over() else await _current().step(ctx, ev, super().call_tool)

        @functools.wraps(base.aggregate_tool_results)
        async def aggregate_tool_results(self, ctx: Any, ev: Any) -> Any:
            if _current().is_left_over():
                return None
            if buffer := await ctx.store.get(_BUFFER, default=None):
                ctx.collect_events = functools.partial(ctx.collect_events, buffer_id=buffer)
            return await super().aggregate_tool_results(ctx, ev)

        async def _call_tool(self, ctx: Any, tool: Any, tool_input: dict[str, Any]) -> ToolOutput:
            return await _current().record(ctx, tool, tool_input, super()._call_tool)

        async def take_step(self, *args: Any, **kwargs: Any) -> Any:
            _current()  # An AgentWorkflow calls this method, and then runs the agent's tools itself.
            return await super().take_step(*args, **kwargs)

    Protected._step_functions = base._step_functions
    return Protected


_child_class = functools.lru_cache(maxsize=64)(_protected_class)


def _current() -> _PausableRunCall:
    if (invocation := _invocation.get()) is None:
        raise NotProtected("This agent is part of an AgentWorkflow, which runs its tools. Protect the AgentWorkflow.")
    return invocation


async def _turn(ctx: Any) -> str:
    return str(await ctx.store.get("num_iterations"))


def _find_conversation_name(memory: Any) -> str | None:
    """Return the id under which a memory stores its conversation. A Context has no id."""
    memory = getattr(memory, "primary_memory", memory)
    name = getattr(memory, "session_id", None) or getattr(memory, "chat_store_key", None)
    return name if isinstance(name, str) and name != DEFAULT_CHAT_STORE_KEY else None


async def _has_open_call(agent: Any, ctx: Any) -> bool:
    """Return whether an earlier run was stopped before it had stored a call's result."""
    steps = await ctx.store.get(getattr(agent, "scratchpad_key", "scratchpad"), default=None)
    return bool(steps) and steps[-1].role == "assistant"


async def _save_unfinished_steps(agent: Any, ctx: Any, memory: Any) -> None:
    """Move an unfinished task's steps to the memory. The model would otherwise see them after the newest message.

    A Context can lose its memory when it is serialized. The steps are then dropped, like the request that they answer.
    """
    unfinished: list[ChatMessage] = []
    for member in agent.agents.values() if isinstance(agent, AgentWorkflow) else [agent]:
        if (key := getattr(member, "scratchpad_key", None)) and (messages := await ctx.store.get(key, default=None)):
            # Providers reject a history in which a call has no result.
            unfinished += messages[:-1] if messages[-1].role == "assistant" else messages
            await ctx.store.set(key, [])
        if (key := getattr(member, "reasoning_key", None)) and (steps := await ctx.store.get(key, default=None)):
            unfinished.append(ChatMessage(role="assistant", content="\n".join(step.get_content() for step in steps)))
            await ctx.store.set(key, [])
    if unfinished and memory is not None and await memory.aget_all():
        await memory.aput_messages(unfinished)


def _explain_response(raw: Any, depth: int = 3) -> str:
    """Return why a provider's response, or a chunk of it, does not finish the task, or ""."""
    if isinstance(raw, list):
        raw = raw[0] if raw else None
    if raw is None or not depth:
        return ""
    read: Callable[[str], Any] = raw.get if isinstance(raw, Mapping) else lambda key: getattr(raw, key, None)
    own = (explain_finish_reason(read(key)) for key in _REASON_KEYS)
    inner = (_explain_response(read(key), depth - 1) for key in _OUTER_KEYS)
    return next(filter(None, itertools.chain(own, inner)), "")


def _explain_output(agent: Any, output: Any) -> str:
    """LlamaIndex only warns when the model request for `output_cls` fails."""
    if isinstance(agent, AgentWorkflow) and agent.output_cls is None and agent.structured_output_fn is None:
        agent = agent.agents[output.current_agent_name]
    is_missing = agent.output_cls is not None and output.structured_response is None
    return "the model request for the structured output failed" if is_missing else ""


class _Result(Record):
    output: ToolOutput
    verdict: Verdict


class _Adapter(Adapter):
    name = "LlamaIndex"

    def judge_result(self, result: _Result) -> Verdict:
        return result.verdict

    def judge_error(self, error: BaseException) -> Verdict:
        return _judge_error(error)

    def final_text(self, result: Any) -> str:
        structured = format_output(getattr(result, "structured_response", None))
        return structured or super().final_text(getattr(result, "response", result))

    def output(self, result: _Result) -> Any:
        output = result.output
        return (output.exception or output.content) if output.is_error else output.raw_output


def _judge_error(error: BaseException | None) -> Verdict:
    if isinstance(error, NotApproved) and error.rejected:
        return Verdict.REJECTED
    return Verdict.CONTROL if isinstance(error, WaitingForEvent) else Verdict.ERROR


def _judge(tool: Any, arguments: dict[str, Any], output: ToolOutput) -> Verdict:
    if not output.is_error:
        return Verdict.ERROR if getattr(output.raw_output, "isError", False) is True else Verdict.OK
    # LlamaIndex does not validate arguments: Python refuses them.
    if isinstance(tool, FunctionTool) and isinstance(output.exception, TypeError):
        context = {tool.ctx_param_name: None} if tool.requires_context else {}
        try:
            read_signature(tool.real_fn).bind(**{**tool.partial_params, **arguments, **context})
        except TypeError:
            return Verdict.INVALID
    return _judge_error(output.exception)


def _announce_approvals(ctx: Any, run: Run) -> None:
    """Publish one event for all calls that wait for an operator, because one response answers all waiters."""
    hint = build_hint(run.approvals)
    logger.warning("workflow %r waits for a HumanResponseEvent: %s", run.workflow_id, hint)
    ctx.write_event_to_stream(InputRequiredEvent(prefix=hint, amends=build_payload(run.workflow_id, run.approvals)))


class _PausableRunCall:
    """One call of `run`. It stays alive while a tool waits for an event, so it can pause and resume its workflow."""

    def __init__(self, protection: Protection, *, is_new: bool, has_context: bool, is_child: bool) -> None:
        self._is_child = is_child
        self._protection = protection
        self._is_new = is_new
        self._has_context = has_context
        self._run: Run | None = None
        self._lock = asyncio.Lock()
        self._is_open = False
        self._running: list[str] = []
        self.expected: set[str] = set()  # the calls whose steps are about to start
        self._is_answered = False  # this run has received a response to a pause for approvals
        self._waiting: set[str] = set()
        self._began_task = False
        self._called: set[str] = set()
        self.bad_response = ""  # why the model's latest response cannot finish the task

    def is_left_over(self) -> bool:
        """Return whether the calling step is a cancelled task's, which its Context runs again beside a new task."""
        return self._is_new and not self._began_task

    def inherit(self, calls: Iterable[Any]) -> None:
        """Note the calls that an unfinished task has left in the Context. The next task's result lists them too."""
        self._called.update(call.tool_id for call in calls)

    async def open(self, ctx: Any, *, new_task: bool = False, name: str | None = None) -> Run:
        """Return the open run, after starting or resuming the workflow if necessary.

        Args:
            name: The application's id for the conversation, which a Context that has had a task does not need.
        """
        async with self._lock:
            if self._run is not None and self._is_open:
                return self._run
            thread, last_task, last_id = await ctx.store.get(_IDS, default=None) or (name, None, None)
            is_first = not thread
            thread = thread or uuid.uuid4().hex
            # An earlier release did not record a child, so the Context that it saved for one has no ids.
            if not new_task and last_task is None and not self._is_child:
                raise refuse_request("This Context was saved by a run that amends did not protect.")
            task = uuid.uuid4().hex if new_task else last_task
            if new_task:
                run = self._protection.run(thread=thread, task=task, previous=last_task, is_first=is_first)
                run.note_conversation()
                if is_first:
                    how_to_name = "Pass `memory=Memory.from_defaults(session_id=...)` to run()"
                    run.note_generated_thread(how_to_name, may_be_lost=self._has_context)
            else:
                run = self._protection.run(thread=thread, task=task, workflow_id=last_id, resuming=True)
            if not self._has_context:
                run.forbid_keeping("run() was given no Context, so no message could continue it")
            await run.start_async()
            self._run = run
            self._is_open = True
            self._is_answered = False
            self._began_task |= new_task
            await ctx.store.set(_IDS, [thread, run.task, run.workflow_id])
            return run

    async def ask_model(self, ctx: Any, event: Any, run_agent_step: Callable[..., Awaitable[Any]]) -> Any:
        """Run the step `run_agent_step`, and note the finish reason, which need not be in a stream's last chunk."""
        write = ctx.write_event_to_stream
        self.bad_response = ""

        def observe(written: Any) -> None:
            if isinstance(written, AgentStream):
                self.bad_response = self.bad_response or _explain_response(written.raw)
            write(written)

        ctx.write_event_to_stream = observe  # Each run of a step has its own Context.
        try:
            output = await run_agent_step(ctx, event)
        finally:
            del ctx.write_event_to_stream
        self.bad_response = self.bad_response or _explain_response(output.raw)
        return output

    async def step(self, ctx: Any, event: Any, call_tool: Callable[..., Awaitable[Any]]) -> Any:
        """Run the step `call_tool`, and pause the workflow if all that remains is waiting for an event."""
        self._running.append(event.tool_id)
        self.expected.discard(event.tool_id)
        self._waiting.discard(event.tool_id)
        self._called.add(event.tool_id)
        token = _call_id.set(event.tool_id)
        try:
            run = await self.open(ctx)
            run.note_unanswered(await ctx.store.get(_CALLS, default=()), await _turn(ctx))
            result = await call_tool(ctx, event)
            if not result.tool_output.is_error or result.tool_output.exception is not None:  # The tool exists.
                run.saw(event.tool_id, event.tool_name)
            elif result.tool_output.content.startswith(f"Tool {event.tool_name} not found"):
                run.note_invalid(event.tool_name, await _turn(ctx))
            return result
        except WaitingForEvent:
            self._waiting.add(event.tool_id)
            raise
        finally:
            _call_id.reset(token)
            self._running.remove(event.tool_id)
            await self._pause_if_idle(ctx)

    async def _pause_if_idle(self, ctx: Any) -> None:
        async with self._lock:
            if self._run is not None and self._is_open and self._waiting and not (self._running or self.expected):
                self._is_open = False
                self._run.pause("waiting for an event")
                await asyncio.shield(self._run.end_async())
                if self._run.approvals:
                    _announce_approvals(ctx, self._run)

    async def record(
        self, ctx: Any, tool: Any, given: dict[str, Any], call_tool: Callable[..., Awaitable[ToolOutput]]
    ) -> ToolOutput:
        run = await self.open(ctx)
        name = tool.metadata.get_name()
        if getattr(tool, "real_fn", None) is handoff:
            run.skipped(_call_id.get(), name)
            return await call_tool(ctx, tool, given)

        async def invoke(arguments: dict[str, Any]) -> _Result:
            token = _invocation.set(None)  # An agent that the tool runs is not part of this invocation.
            try:
                output = await call_tool(ctx, tool, arguments)
            finally:
                _invocation.reset(token)
            return _Result(output, _judge(tool, arguments, output))

        call = ToolCall(name, given, _call_id.get() or None, getattr(tool, "real_fn", None), await _turn(ctx))
        # A tool that has the Context may wait for a response itself, and would receive the one to an approval.
        call.can_pause = call.id is not None and not getattr(tool, "requires_context", False)
        waiter = f"amends_approval_{call.id}"
        if call.can_pause and call.id in run.waiting_calls and not run.waits_in_place:
            answer = await ctx.wait_for_event(HumanResponseEvent, waiter_id=waiter, timeout=None)
            if not self._is_answered:  # One response answers all waiters.
                self._is_answered = True
                self.expected |= run.waiting_calls.keys() - set(self._running)
            await asyncio.to_thread(run.take_answer, call.id or "", answer.get("response"))
        try:
            with run.active():
                reply = await run.call_async(call, invoke)
        except ApprovalPending:
            run.check()
            # `wait_for_event` would return the response to the call's last pause.
            raise WaitingForEvent(AddWaiter(waiter_id=waiter, event_type=HumanResponseEvent)) from None
        except TimeoutError as error:  # It is a sandbox's fault. LlamaIndex would show it to the model if it saw it.
            return ToolOutput(content=str(error), tool_name=name, raw_input=given, is_error=True, exception=error)
        if not isinstance(reply, Answer):
            return reply.output
        return ToolOutput(
            content=reply.text, tool_name=name, raw_input=given, raw_output=reply.value, is_error=reply.is_error
        )

    def supervise(self, handler: Any) -> Any:
        """Make the handler's result, and the last event of its stream, wait for the end of the workflow."""
        inner = handler._result_task
        stream_events = handler.stream_events
        outer = handler._result_task = asyncio.create_task(self._end_after(inner))
        outer.add_done_callback(handler._handle_result_task_done)
        outer.add_done_callback(lambda _: inner.cancel())

        async def events(*args: Any, **kwargs: Any) -> AsyncIterator[Any]:
            async with aclosing(stream_events(*args, **kwargs)) as stream:
                async for event in stream:
                    if isinstance(event, StopEvent):
                        await asyncio.wait([outer])
                        if type(event) is StopEvent:  # Its subclasses already report a failure.
                            outer.result()
                    elif isinstance(event, InputRequiredEvent) and event.get("amends"):
                        # The reader may save the Context, which must have the waiters by then.
                        while not outer.done() and "call_tool" in await handler.ctx.running_steps():  # noqa: ASYNC110
                            await asyncio.sleep(0.005)
                    yield event

        handler.stream_events = events
        return handler

    async def _end_after(self, inner: Awaitable[Any]) -> Any:
        try:
            stop = await inner
        except BaseException as error:
            # Cancelling a handler is the ordinary way to leave a run whose Context was saved for later.
            leaves = bool(self._waiting) and isinstance(error, (WorkflowCancelledByUser, asyncio.CancelledError))
            if self._run is not None and self._is_open:
                self._is_open = False
                if leaves:
                    self._run.pause("waiting for an event")
                elif isinstance(error, WorkflowCancelledByUser):
                    self._run.note_cancellation()
                await self._run.end_async(None if leaves else error)
            raise
        if self._run is None:
            raise NotProtected("LlamaIndex did not call the steps of amends, so this run was not recorded.")
        if self._began_task:
            for call in getattr(stop.result, "tool_calls", ()):
                if call.tool_id not in self._called:
                    self._run.saw(call.tool_id, call.tool_name)
        self._run.finish(stop.result)
        await self._run.end_async()
        return stop
