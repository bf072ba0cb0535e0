"""Protects an agent of Microsoft Agent Framework.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- The task's id is in `session.state`, and the note is stored in the session's history.
- `protect` also changes the agents that are given as `other.as_tool()`. Protect a graph's agents before you give them
  to its builder. The tools of `AgentModeProvider` need no contract, and neither do those of a `TodoProvider` with its
  default store.
- An operator's approval has its requests in `additional_properties["amends"]`.
- A run fails if middleware hides a model error, or if `MiddlewareTermination` prevents a call or a later model request.
  The last round of an `AgentLoopMiddleware` is a normal end, and so is an answer from a fallback model or a cache that
  has `model` or `usage_details` set.
- A stream's updates from the first finish reason other than `tool_calls` are delivered after the workflow has ended.
- An `as_tool` sub-agent that asks for an approval is rolled back.
- Middleware on the chat client that answers a call causes `NotProtected`.
"""

from __future__ import annotations

import copy
import functools
import logging
import re
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from itertools import takewhile
from typing import Any, Unpack
from weakref import WeakKeyDictionary, WeakSet

from amends.integrations import _in_place
from amends.integrations._extras import needs_extra, require_names
from amends.integrations._notes import insert_note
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
from amends.integrations.agents.protection import find_parent, refuse_request
from amends.integrations.agents.subagents.agent_runs import AgentRuns
from amends.integrations.agents.subagents.inner_agents import find_inner
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import (
    AgentTools,
    control_tool,
    delegating_tool,
    find_origin,
    read_closure,
)

with needs_extra("agent-framework"):
    from agent_framework import (
        Agent,
        AgentExecutor,
        ChatMiddleware,
        Content,
        FunctionInvocationContext,
        FunctionMiddleware,
        FunctionTool,
        HistoryProvider,
        Message,
        MiddlewareFailure,
        ResponseStream,
        Workflow,
        normalize_messages,
    )
    from agent_framework._tools import (
        _APPROVAL_REQUEST_ID_KEY,
        _FunctionArgumentsChangedAfterApproval,
        _FunctionArgumentValidationError,
        _load_pending_approval_requests,
    )
    from agent_framework.exceptions import UserInputRequiredException

    from amends.integrations.agent_framework._endings import Endings, Next, forbids_tools

__all__ = ["protect"]

logger = logging.getLogger(__name__)

# The key of the task's id in a session's state, and in the properties of an approval request.
_TASK = "amends_task"
_PAUSED = "amends_paused"
_TURN = "amends_turn"
_INNER = "amends_inner"
_REPLACEMENT = "_replacement_approval_request"
_HAND_OFF = re.compile(r"agent_framework_orchestrations\._handoff:.*\.<locals>\._handoff_tool")
FRAGILE_NAMES = (
    "agent_framework:Agent.default_options",
    "agent_framework:Agent.run(middleware)",
    "agent_framework:FunctionTool._instance",
    "agent_framework:ResponseStream.with_result_hook",
    "agent_framework:AgentExecutor.agent",
    "agent_framework:Workflow.get_executors_list",
    # `_build_request` imitates this function, whose name is also the key that marks its requests.
    f"agent_framework._tools:{_REPLACEMENT}",
)
# For the middleware that stays on the agent between runs.
_ENDINGS: WeakKeyDictionary[Run, Endings] = WeakKeyDictionary()
_UNKNOWN_TOOL = re.compile(r'Error: Requested function "(.+)" not found\.')
_NAMED_SESSIONS: WeakSet[Any] = WeakSet()
_IN_AGENT_TOOL: ContextVar[bool] = ContextVar("amends_agent_framework_agent_tool", default=False)


def protect[AgentT: Agent](agent: AgentT, **options: Unpack[Options]) -> AgentT:
    """Make every `agent.run()` a workflow that records its tool calls. Changes `agent` and returns it."""
    if not isinstance(agent, Agent):
        raise TypeError(f"protect() needs an agent_framework.Agent, not {type(agent).__name__}.")
    _in_place.require_unprotected(agent)
    require_names("agent-framework", *FRAGILE_NAMES)
    require_names("agent-framework", "middleware", on=agent)
    require_names("agent-framework", "_wrapped_agent", on=Agent.as_tool(agent, name="probe"))
    _protect(agent, options, is_automatic=False)
    _watch_inner_agents()
    _watch_graphs()
    return agent


def _protect(agent: Agent, options: Options, *, is_automatic: bool) -> None:
    for tool in _list_tools(agent):
        if (sub_agent := _agent_of(tool)) is not None and not _in_place.is_protected(sub_agent):
            _protect(sub_agent, _in_place.sub_agent_options(options), is_automatic=True)
    own = _describe(agent)
    inner, sub_agents = find_inner(_find_called_agents(agent), _inspect)
    agent_protection = Protection(
        _Adapter(), own.functions, options, gated=own.gated, schemas=own.schemas, inner=inner, sub_agents=sub_agents
    )
    runs = AgentRuns(_Adapter, agent_protection, is_automatic=is_automatic)
    outermost = [_Outermost(runs), _OutermostChat(runs)]

    def add_middleware(target: Any) -> None:
        target.middleware = [*outermost, *(each for each in target.middleware or () if each not in outermost)]

    class Protected(type(agent)):  # type: ignore[misc]
        protection = agent_protection
        _amends_is_automatic = is_automatic

        @property
        def last_run(self) -> Run | None:
            return self.protection.last_run

        def create_session(self, **kwargs: Any) -> Any:
            session = super().create_session(**kwargs)
            if kwargs.get("session_id"):
                _NAMED_SESSIONS.add(session)
            return session

        def run(self, messages: Any = None, *, stream: bool = False, **kwargs: Any) -> Any:
            add_middleware(self)  # The user may have replaced the list.
            return _run(self, runs, super().run, messages, stream, kwargs)

    add_middleware(agent)
    _in_place.replace_class(agent, Protected)


def _run(
    agent: Any, runs: AgentRuns, run_agent: Callable[..., Any], messages: Any, stream: bool, kwargs: dict[str, Any]
) -> Any:
    options = {**agent.default_options, **(kwargs.get("options") or {})}
    new_run = functools.partial(runs.new, _find_gated(agent))
    session = kwargs.get("session")
    state: dict[str, Any] = session.state if session else {}
    if runs.is_automatic and find_parent(_Adapter) is not None:
        state = state.setdefault(_INNER, {})  # The session may be that of the outer agent.
    invocation = _AgentRunCall(new_run, state, run_agent, normalize_messages(messages), kwargs, options)
    if _in_place.is_outside_workflow():
        invocation.endings.on_hand_off = functools.partial(_in_place.warn_of_hand_off, agent.name)
    return invocation.stream() if stream else invocation.complete()


@functools.cache
def _watch_inner_agents() -> None:
    """Run an unprotected agent that a protected agent's tool starts as a child. A tool may build it while it runs.

    An agent that was built from a protected one's middleware, as `HandoffBuilder` does, runs with that protection.
    """
    original = Agent.run

    @functools.wraps(original)
    def run(agent: Agent, messages: Any = None, *, stream: bool = False, **kwargs: Any) -> Any:
        is_plain = not _in_place.is_protected(agent)
        if is_plain and (inherited := _find_inherited(agent)) is not None:
            return _run(agent, inherited, functools.partial(original, agent), messages, stream, kwargs)
        if not is_plain or find_parent(_Adapter) is None or not _may_have_tools(agent, kwargs):
            return original(agent, messages, stream=stream, **kwargs)
        child = copy.copy(agent)
        runs = AgentRuns(_Adapter)
        child.middleware = [_Outermost(runs), _OutermostChat(runs), *(agent.middleware or ())]
        return _run(child, runs, functools.partial(original, child), messages, stream, kwargs)

    Agent.run = run


@functools.cache
def _watch_graphs() -> None:
    """Warn of a graph whose protected agents would keep their calls if another agent failed."""
    original = Workflow.run
    warn = functools.lru_cache(maxsize=1_024)(_in_place.warn_of_graph)  # A service builds a graph for each request.

    @functools.wraps(original)
    def run(graph: Workflow, *args: Any, **kwargs: Any) -> Any:
        members = list(_list_members(graph))
        protected = [each for each in members if _in_place.is_protected(each) and not each._amends_is_automatic]
        if protected and len(members) > 1 and _in_place.is_outside_workflow():
            warn(protected[0].name)
        if protected and kwargs.get("checkpoint_id"):
            logger.warning(
                "The graph of %r resumes from a checkpoint, which amends cannot check. If its work has been undone "
                "since, the graph goes on without that work. After a rollback, run the graph from its start.",
                protected[0].name,
            )
        return original(graph, *args, **kwargs)

    Workflow.run = run


def _list_members(graph: Workflow) -> Iterator[Any]:
    """Yield the agents of a graph, including those of the graphs that are its nodes."""
    for executor in graph.get_executors_list():
        node = executor.agent if isinstance(executor, AgentExecutor) else executor
        if isinstance(inner := getattr(node, "workflow", None), Workflow):
            yield from _list_members(inner)
        elif node is not executor:
            yield node


def _find_inherited(agent: Agent) -> AgentRuns | None:
    found = (each.runs for each in agent.middleware or () if isinstance(each, _Outermost))
    return next((runs for runs in found if runs.own is not None), None)


def _may_have_tools(agent: Agent, kwargs: dict[str, Any]) -> bool:
    given = kwargs.get("tools") or (kwargs.get("options") or {}).get("tools")
    has_provider = not all(isinstance(each, HistoryProvider) for each in agent.context_providers)
    return bool(given or has_provider or agent.default_options.get("tools") or agent.mcp_tools)


def _list_tools(agent: Agent) -> list[FunctionTool]:
    return [tool for tool in agent.default_options.get("tools") or () if isinstance(tool, FunctionTool)]


def _find_gated(agent: Agent) -> list[str]:
    return [tool.name for tool in _list_tools(agent) if tool.approval_mode == "always_require"]


def _describe(agent: Agent) -> AgentTools:
    tools = _list_tools(agent)
    schemas = {tool.name: tool.parameters() for tool in tools}
    return AgentTools({tool.name: _function(tool) for tool in tools}, schemas, _find_gated(agent))


def _find_called_agents(agent: Agent) -> Iterator[tuple[str, Agent]]:
    for tool in _list_tools(agent):
        others = find_agents(_function(tool), Agent) if (sub_agent := _agent_of(tool)) is None else [sub_agent]
        yield from ((tool.name, other) for other in others if other is not agent)


def _inspect(agent: Any) -> Protection | tuple[AgentTools, Iterator[tuple[str, Agent]]]:
    if _in_place.is_protected(agent) and not agent._amends_is_automatic:
        protection: Protection = agent.protection
        return protection
    return _describe(agent), _find_called_agents(agent)


def _agent_of(tool: FunctionTool) -> Agent | None:
    agent = getattr(tool, "_wrapped_agent", None)  # Only the tools from `as_tool` have it.
    return agent if isinstance(agent, Agent) else None


def _function(tool: FunctionTool) -> Callable[..., Any] | None:
    """Return the user's function below a tool, or the stand-in for a tool of the framework."""
    function: Callable[..., Any] | None = tool.func
    if (sub_agent := _agent_of(tool)) is not None and not _in_place.is_protected(sub_agent):
        return delegating_tool
    if _changes_only_the_session(function) or _HAND_OFF.fullmatch(find_origin(function)):
        return control_tool
    instance = tool._instance
    return function if function is None or instance is None else function.__get__(instance)


def _changes_only_the_session(function: object) -> bool:
    origin = find_origin(function)
    if origin.startswith("agent_framework._harness._todo:TodoProvider."):
        store = type(getattr(read_closure(function, "self"), "store", None))
        return (store.__module__, store.__name__) == ("agent_framework._harness._todo", "TodoSessionStore")
    return origin.startswith("agent_framework._harness._mode:AgentModeProvider.")


class _Adapter(Adapter):
    name = "Agent Framework"
    reports_progress = True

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


class _AgentRunCall:
    """One call of `Agent.run`."""

    def __init__(
        self,
        new_run: Callable[..., Run],
        state: dict[str, Any],
        run_agent: Callable[..., Any],
        messages: list[Message],
        kwargs: dict[str, Any],
        options: dict[str, Any],
    ) -> None:
        self._run_agent = run_agent
        self._messages = messages
        self._kwargs = kwargs
        session = kwargs.get("session")
        self._state = state
        self._answers = _answers(messages)
        if self._answers and _TASK in state and any(message.text for message in _list_new(messages)):
            self._answers = _omit_old_approvals(self._answers, session)
        resumed = self._resumed_task()
        self._run = new_run(
            thread=session.session_id if session else None,
            task=resumed or uuid.uuid4().hex,
            previous=None if resumed else self._state.get(_TASK),
            resuming=resumed is not None,
        )
        self._run.note_conversation()
        if (
            session
            and _TASK not in state
            and session not in _NAMED_SESSIONS
            and _in_place.GENERATED_ID.fullmatch(session.session_id)
        ):
            self._run.note_generated_thread("Call `create_session(session_id=...)` on the protected agent")
        labels = (answer.additional_properties.get(_TURN) for answer in self._answers)
        self._turns = _Turns(self._run, next(filter(None, labels), self._state.get(_TURN)) if resumed else None)
        self._run.note_response(self._turns.current)
        self._response: Any = None
        self.endings = Endings(may_be_at_limit=resumed is not None and not forbids_tools(options))
        _ENDINGS[self._run] = self.endings

    def _resumed_task(self) -> str | None:
        approvals = [answer for answer in self._answers if answer.type == "function_approval_response"]
        continues = self._answers or (self._kwargs.get("options") or {}).get("continuation_token")
        if not approvals and not (continues and self._state.get(_PAUSED)):
            return None
        named = (answer.additional_properties.get(_TASK) for answer in approvals)
        task: str | None = next(filter(None, named), self._state.get(_TASK))
        if task is None:
            raise refuse_request(
                "This approval belongs to no known workflow. Resume with the session of the paused run, "
                "or make the answer with request.to_function_approval_response()."
            )
        return task

    async def complete(self) -> Any:
        async with self._run:
            await self._decline_rejected()
            try:
                return self._finish(await self._start(stream=False))
            except MiddlewareFailure:
                self._run.check()
                raise

    def stream(self) -> Any:
        updates = self._run.stream_async(self._updates, is_final=_is_final)
        return ResponseStream(updates, finalizer=lambda _: self._response)

    async def _updates(self) -> AsyncIterator[Any]:
        await self._decline_rejected()
        try:
            async with self._start(stream=True) as stream:
                async for update in stream:
                    self._label(update.user_input_requests)
                    yield update
                self._response = self._finish(await stream.get_final_response())
        except MiddlewareFailure:
            self._run.check()
            raise

    async def _decline_rejected(self) -> None:
        rejected = [each for each in self._answers if each.type == "function_approval_response" and not each.approved]
        await self._run.decline_async(*(each.function_call.call_id for each in rejected))

    def _start(self, *, stream: bool) -> Any:
        self._state.update({_TASK: self._run.task, _PAUSED: False})
        messages = self._messages
        if self._run.note:
            messages = insert_note(messages, Message("user", [self._run.note]), lambda each: each.role == "tool")
        turns = self._turns
        given = self._kwargs.get("middleware") or ()
        # The last middleware is the innermost, so it sees the arguments that the tool gets.
        kwargs = {**self._kwargs, "middleware": [*given, turns, _Recorder(self._run, turns)]}
        return self._run_agent(messages, stream=stream, **kwargs)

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
        if self._cannot_be_approved(response.user_input_requests):
            self._run.give_up("it asked for an approval, which an agent that is used as a tool cannot receive")
        elif response.user_input_requests or response.continuation_token is not None:
            self._label(response.user_input_requests)
            self._state.update({_PAUSED: True, _TURN: self._turns.current})
            self._run.pause("waiting for input" if response.user_input_requests else "background response")
        elif reason := self.endings.find_reason(response):
            self._run.give_up(reason)
        return self._run.finish(response)

    def _cannot_be_approved(self, requests: list[Content]) -> bool:
        """Return whether `as_tool` will turn these requests into an error, so that nothing can resume the run."""
        are_approvals = bool(requests) and all(each.type == "function_approval_request" for each in requests)
        return are_approvals and self._run.is_sub_agent and _IN_AGENT_TOOL.get()

    def _label(self, requests: list[Content]) -> None:
        for request in requests:
            request.additional_properties.update({_TASK: self._run.task, _TURN: self._turns.current})


def _list_new(messages: list[Message]) -> list[Message]:
    return list(takewhile(lambda message: message.role != "assistant", reversed(messages)))


def _omit_old_approvals(answers: list[Content], session: Any) -> list[Content]:
    """Leave out the approvals that the framework ignores, which must not turn a new message into a resume."""
    pending = {each.function_call.call_id for each in _load_pending_approval_requests(session).values()}
    return [each for each in answers if each.type == "function_result" or each.function_call.call_id in pending]


def _answers(messages: list[Message]) -> list[Content]:
    """Return the approvals and tool results at the end of the input. Earlier ones are history."""
    contents = (content for message in _list_new(messages) for content in message.contents)
    return [each for each in contents if each.type in ("function_approval_response", "function_result")]


def _is_final(update: Any) -> bool:
    return bool(update.user_input_requests) or update.finish_reason not in (None, "tool_calls")


class _Outermost(FunctionMiddleware):  # type: ignore[misc]
    """Accounts for calls that the user's middleware answers, and stops a copy of the agent that has no workflow."""

    def __init__(self, runs: AgentRuns) -> None:
        self.runs = runs

    async def process(self, context: FunctionInvocationContext, call_next: Next) -> None:
        try:
            run = self.runs.find()
        except NotProtected as error:
            raise MiddlewareFailure(str(error)) from error
        assert run is not None  # The copy of an inner agent exists only for its run.
        run.skipped(context.metadata.get("call_id"), context.function.name)
        await _ENDINGS[run].around_call(context, call_next)


class _OutermostChat(ChatMiddleware):  # type: ignore[misc]
    """Sees a model request as the tool loop made it, and the response as the user's middleware left it."""

    def __init__(self, runs: AgentRuns) -> None:
        self._runs = runs

    async def process(self, context: Any, call_next: Next) -> None:
        try:
            run = self._runs.find()
        except NotProtected:  # A copy of the agent is stopped at its first call.
            run = None
        if run is not None:
            run.note_progress()
        await (call_next() if run is None else _ENDINGS[run].around_request(context, call_next))


class _Turns(ChatMiddleware):  # type: ignore[misc]
    """Gives each model request an id. A resumed run begins with that of the paused response."""

    def __init__(self, run: Run, paused: str | None) -> None:
        self._run = run
        self.current = paused

    async def process(self, context: Any, call_next: Next) -> None:
        self._run.check()
        for content in _answers(context.messages[-1:]):
            if unknown := _UNKNOWN_TOOL.match(str(content.result)):
                self._run.note_invalid(unknown[1], self.current)
        self.current = uuid.uuid4().hex
        self._run.note_response(self.current)
        await _ENDINGS[self._run].request(context, call_next)


class _Recorder(FunctionMiddleware):  # type: ignore[misc]
    def __init__(self, run: Run, turns: _Turns) -> None:
        self._run = run
        self._turns = turns

    async def process(self, context: FunctionInvocationContext, call_next: Next) -> None:
        _ENDINGS[self._run].on_call(context)
        tool = context.function
        given = dict(context.arguments)
        is_retry = False

        async def invoke(arguments: dict[str, Any]) -> Any:
            nonlocal is_retry
            # For equal arguments, the framework reuses the dict of the previous try, whose values the tool may change.
            if is_retry and isinstance(context.arguments, dict):
                context.arguments.update(arguments)
            context.arguments = arguments
            is_retry = True
            token = _IN_AGENT_TOOL.set(_agent_of(tool) is not None)
            try:
                await call_next()
            finally:
                _IN_AGENT_TOOL.reset(token)
            return context.result

        call = ToolCall(tool.name, given, context.metadata.get("call_id"), _function(tool), self._turns.current)
        call.can_pause = True
        try:
            reply = await self._run.call_async(call, invoke)
        except Exception as error:
            if self._run.stopped is not None:
                # The framework shows any other exception to the model and continues.
                raise MiddlewareFailure(str(error)) from error
            if not isinstance(error, ApprovalPending):
                raise
            reply = _build_request(context, call, error)
        context.result = [Content.from_text(reply.text)] if isinstance(reply, Answer) else reply


def _build_request(context: FunctionInvocationContext, call: ToolCall, pending: ApprovalPending) -> Content:
    """Return the approval request for a call that waits for an operator. Each pause needs a new request id."""
    occurrence = context.metadata.get("function_call_occurrence_id") or call.id
    asked = Content.from_function_call(call_id=call.id, name=call.name, arguments=dict(call.arguments), id=occurrence)
    id = f"{occurrence}:amends:{uuid.uuid4().hex}"
    properties = {
        _APPROVAL_REQUEST_ID_KEY: id,
        _REPLACEMENT: True,
        "amends": build_payload(pending.workflow_id, pending.approvals),
    }
    return Content.from_function_approval_request(id=id, function_call=asked, additional_properties=properties)
