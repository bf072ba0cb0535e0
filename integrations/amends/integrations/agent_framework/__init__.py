"""Protects an agent of Microsoft Agent Framework. See docs/guide/frameworks/agent_framework.md."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar, Unpack
from weakref import WeakKeyDictionary

from amends.integrations import _in_place
from amends.integrations._extras import needs_extra, require_names
from amends.integrations.agents import Adapter, Answer, NotProtected, Options, Protection, Run, ToolCall, Verdict

with needs_extra("agent-framework"):
    from agent_framework import (
        Agent,
        ChatMiddleware,
        Content,
        FunctionInvocationContext,
        FunctionMiddleware,
        FunctionTool,
        Message,
        MiddlewareFailure,
        ResponseStream,
        normalize_messages,
    )
    from agent_framework._tools import _FunctionArgumentsChangedAfterApproval, _FunctionArgumentValidationError
    from agent_framework.exceptions import UserInputRequiredException

    from amends.integrations.agent_framework._endings import Endings, Next, forbids_tools

__all__ = ["protect"]

_AgentT = TypeVar("_AgentT", bound=Agent)
# The key of the task's id in a session's state, and in the properties of an approval request.
_TASK = "amends_task"
_PAUSED = "amends_paused"
_TURN = "amends_turn"
FRAGILE_NAMES = (
    "agent_framework:Agent.default_options",
    "agent_framework:Agent.run(middleware)",
    "agent_framework:FunctionTool._instance",
    "agent_framework:ResponseStream.with_result_hook",
)
# For the middleware that stays on the agent between runs.
_ENDINGS: WeakKeyDictionary[Run, Endings] = WeakKeyDictionary()


def protect(agent: _AgentT, **options: Unpack[Options]) -> _AgentT:
    """Make every `agent.run()` a workflow that records its tool calls. Changes `agent` and returns it."""
    if not isinstance(agent, Agent):
        raise TypeError(f"protect() needs an agent_framework.Agent, not {type(agent).__name__}.")
    _in_place.require_unprotected(agent)
    require_names("agent-framework", *FRAGILE_NAMES)
    require_names("agent-framework", "middleware", on=agent)
    require_names("agent-framework", "_wrapped_agent", on=Agent.as_tool(agent, name="probe"))
    tools = [tool for tool in agent.default_options.get("tools") or () if isinstance(tool, FunctionTool)]
    for tool in tools:
        sub_agent = getattr(tool, "_wrapped_agent", None)  # Only the tools from `as_tool` have it.
        if sub_agent is not None and isinstance(sub_agent, Agent) and not _in_place.is_protected(sub_agent):
            protect(sub_agent, **_in_place.sub_agent_options(options))
    agent_protection = Protection(
        _Adapter(),
        {tool.name: _function(tool) for tool in tools},
        options,
        gated=[tool.name for tool in tools if tool.approval_mode == "always_require"],
        schemas={tool.name: tool.parameters() for tool in tools},
    )
    outermost = [_Outermost(agent_protection), _OutermostChat(agent_protection)]

    def add_middleware(target: Any) -> None:
        target.middleware = [*outermost, *(each for each in target.middleware or () if each not in outermost)]

    class Protected(type(agent)):  # type: ignore[misc]
        protection = agent_protection

        @property
        def last_run(self) -> Run | None:
            return self.protection.last_run

        def run(self, messages: Any = None, *, stream: bool = False, **kwargs: Any) -> Any:
            add_middleware(self)  # The user may have replaced the list.
            options = {**self.default_options, **(kwargs.get("options") or {})}
            invocation = _Invocation(self.protection, super().run, normalize_messages(messages), kwargs, options)
            return invocation.stream() if stream else invocation.complete()

    add_middleware(agent)
    _in_place.replace_class(agent, Protected)
    return agent


def _function(tool: FunctionTool) -> Callable[..., Any] | None:
    function: Callable[..., Any] | None = tool.func
    instance = tool._instance
    return function if function is None or instance is None else function.__get__(instance)


class _Adapter(Adapter):
    name = "Agent Framework"

    def judge_error(self, error: BaseException) -> Verdict:
        if isinstance(error, _FunctionArgumentValidationError):
            return Verdict.INVALID
        if isinstance(error, (UserInputRequiredException, _FunctionArgumentsChangedAfterApproval)):
            return Verdict.CONTROL
        return Verdict.ERROR

    def is_before_tool(self, outcome: Any) -> bool:
        return isinstance(outcome, _FunctionArgumentsChangedAfterApproval)

    def final_text(self, result: Any) -> str:
        return super().final_text([message for message in result.messages[-1:] if message.role == "assistant"])

    def output(self, result: Any) -> Any:
        if isinstance(result, list) and result and all(isinstance(item, Content) for item in result):
            return _in_place.parse_result("\n".join(item.text for item in result if item.type == "text"))
        return result


class _Invocation:
    """One call of `Agent.run`."""

    def __init__(
        self,
        protection: Protection,
        run_agent: Callable[..., Any],
        messages: list[Message],
        kwargs: dict[str, Any],
        options: dict[str, Any],
    ) -> None:
        self._run_agent, self._messages, self._kwargs = run_agent, messages, kwargs
        session = kwargs.get("session")
        self._state: dict[str, Any] = session.state if session else {}
        self._answers = _answers(messages)
        resumed = self._resumed_task()
        self._run = protection.run(
            thread=session.session_id if session else None,
            task=resumed or uuid.uuid4().hex,
            previous=None if resumed else self._state.get(_TASK),
            resuming=resumed is not None,
        )
        labels = (answer.additional_properties.get(_TURN) for answer in self._answers)
        self._turns = _Turns(self._run, next(filter(None, labels), self._state.get(_TURN)) if resumed else None)
        self._response: Any = None
        self._endings = Endings(may_be_at_limit=resumed is not None and not forbids_tools(options))
        _ENDINGS[self._run] = self._endings

    def _resumed_task(self) -> str | None:
        approvals = [answer for answer in self._answers if answer.type == "function_approval_response"]
        continues = self._answers or (self._kwargs.get("options") or {}).get("continuation_token")
        if not approvals and not (continues and self._state.get(_PAUSED)):
            return None
        named = (answer.additional_properties.get(_TASK) for answer in approvals)
        task: str | None = next(filter(None, named), self._state.get(_TASK))
        if task is None:
            raise NotProtected(
                "This approval belongs to no known workflow. Resume with the session of the paused run, "
                "or make the answer with request.to_function_approval_response()."
            )
        return task

    async def complete(self) -> Any:
        async with self._run:
            try:
                return self._finish(await self._start(stream=False))
            except MiddlewareFailure:
                self._run.check()
                raise

    def stream(self) -> Any:
        updates = self._run.stream_async(self._updates, is_final=_is_final)
        return ResponseStream(updates, finalizer=lambda _: self._response)

    async def _updates(self) -> AsyncIterator[Any]:
        try:
            async with self._start(stream=True) as stream:
                async for update in stream:
                    self._label(update.user_input_requests)
                    yield update
                self._response = self._finish(await stream.get_final_response())
        except MiddlewareFailure:
            self._run.check()
            raise

    def _start(self, *, stream: bool) -> Any:
        self._state.update({_TASK: self._run.task, _PAUSED: False})
        note = [Message("user", [self._run.note])] if self._run.note else []
        turns = self._turns
        given = self._kwargs.get("middleware") or ()
        # The last middleware is the innermost, so it sees the arguments that the tool gets.
        kwargs = {**self._kwargs, "middleware": [*given, turns, _Recorder(self._run, turns)]}
        return self._run_agent([*note, *self._messages], stream=stream, **kwargs)

    def _finish(self, response: Any) -> Any:
        contents = [content for message in response.messages for content in message.contents]
        approved = [a.function_call for a in self._answers if a.type == "function_approval_response" and a.approved]
        calls = [*approved, *(content for content in contents if content.type == "function_call")]
        local = {call.call_id: call.name for call in calls if not call.informational_only}
        for content in contents:
            # The framework itself answers unknown and rejected calls, with an error.
            answered = content.type == "function_result" and content.exception is None
            if answered and content.call_id in local and not str(content.result).startswith("Error: "):
                self._run.saw(content.call_id, local[content.call_id])
        if response.user_input_requests or response.continuation_token is not None:
            self._label(response.user_input_requests)
            self._state.update({_PAUSED: True, _TURN: self._turns.current})
            self._run.pause("waiting for input" if response.user_input_requests else "background response")
        elif reason := self._endings.find_reason(response):
            self._run.give_up(reason)
        return self._run.finish(response)

    def _label(self, requests: list[Content]) -> None:
        for request in requests:
            request.additional_properties.update({_TASK: self._run.task, _TURN: self._turns.current})


def _answers(messages: list[Message]) -> list[Content]:
    """Return the approvals and tool results at the end of the input. Earlier ones are history."""
    answers: list[Content] = []
    for message in reversed(messages):
        if message.role == "assistant":
            break
        answers += [c for c in message.contents if c.type in ("function_approval_response", "function_result")]
    return answers


def _is_final(update: Any) -> bool:
    return bool(update.user_input_requests) or update.finish_reason not in (None, "tool_calls")


class _Outermost(FunctionMiddleware):  # type: ignore[misc]
    """Accounts for calls that the user's middleware answers, and stops a copy of the agent that has no workflow."""

    def __init__(self, protection: Protection) -> None:
        self._protection = protection

    async def process(self, context: FunctionInvocationContext, call_next: Next) -> None:
        try:
            run = self._protection.current()
        except NotProtected as error:
            raise MiddlewareFailure(str(error)) from error
        run.skipped(context.metadata.get("call_id"), context.function.name)
        await _ENDINGS[run].around_call(context, call_next)


class _OutermostChat(ChatMiddleware):  # type: ignore[misc]
    """Sees a model request as the tool loop made it, and the response as the user's middleware left it."""

    def __init__(self, protection: Protection) -> None:
        self._protection = protection

    async def process(self, context: Any, call_next: Next) -> None:
        try:
            run = self._protection.current()
        except NotProtected:  # A copy of the agent is stopped at its first call.
            run = None
        await (call_next() if run is None else _ENDINGS[run].around_request(context, call_next))


class _Turns(ChatMiddleware):  # type: ignore[misc]
    """Gives each model request an id. A resumed run begins with that of the paused response."""

    def __init__(self, run: Run, paused: str | None) -> None:
        self._run = run
        self.current = paused

    async def process(self, context: Any, call_next: Next) -> None:
        self._run.check()
        self.current = uuid.uuid4().hex
        await _ENDINGS[self._run].request(context, call_next)


class _Recorder(FunctionMiddleware):  # type: ignore[misc]
    def __init__(self, run: Run, turns: _Turns) -> None:
        self._run, self._turns = run, turns

    async def process(self, context: FunctionInvocationContext, call_next: Next) -> None:
        _ENDINGS[self._run].on_call(context)
        tool, given = context.function, dict(context.arguments)
        is_retry = False

        async def invoke(arguments: dict[str, Any]) -> Any:
            nonlocal is_retry
            # For equal arguments, the framework reuses the dict of the previous try, whose values the tool may change.
            if is_retry and isinstance(context.arguments, dict):
                context.arguments.update(arguments)
            context.arguments, is_retry = arguments, True
            await call_next()
            return context.result

        call = ToolCall(tool.name, given, context.metadata.get("call_id"), _function(tool), self._turns.current)
        try:
            reply = await self._run.call_async(call, invoke)
        except Exception as error:
            if self._run.stopped is not None:
                # The framework shows any other exception to the model and continues.
                raise MiddlewareFailure(str(error)) from error
            raise
        context.result = [Content.from_text(reply.text)] if isinstance(reply, Answer) else reply
