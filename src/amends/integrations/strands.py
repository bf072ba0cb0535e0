"""Protects an agent of Strands Agents.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- The task's id is in `agent.state`, so another process can resume an interrupt with the same session manager. The note
  is a block of the user's message.
- Sub-agents are agents given as tools, which `protect` changes too, those of the `subagent` tool, and those that a tool
  runs. `todo_write`, `notebook` and `handoff_to_user` need no contract.
- An operator's approval has its requests in the interrupt's `reason`.
- A run raises `RolledBack` after a guardrail, a filter, a refusal, a full context window, an unmet `GoalLoop`, a model
  error that middleware swallows, or a hook that denies the model its turn after a tool call.
- A direct call, `agent.tool.name(...)`, outside a run raises `NotProtected`.
- If `agent.cancel()` or a limit ends the run, it is cut short, and a rollback raises `RuntimeError`.
- `protect` refuses an agent with `background_tasks`, and amends cannot see the tools of such an inner agent.
"""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import logging
import math
import re
import uuid
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing
from typing import Any, Unpack

from amends.integrations import _in_place
from amends.integrations._extras import needs_extra, require_names
from amends.integrations._notes import insert_note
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
from amends.integrations.agents.approvals.interrupts import build_hint, build_payload
from amends.integrations.agents.base.adapter import format_output
from amends.integrations.agents.protection import find_parent, refuse_request
from amends.integrations.agents.subagents.agent_runs import AgentRuns
from amends.integrations.agents.subagents.inner_agents import find_inner
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import (
    AgentTools,
    control_tool,
    delegating_tool,
    find_origin,
)

with needs_extra("strands"):
    from strands import Agent
    from strands.hooks import AfterToolCallEvent, BeforeInvocationEvent, BeforeModelCallEvent, BeforeToolCallEvent
    from strands.interrupt import Interrupt, InterruptException
    from strands.middleware import ExecuteToolContext, ExecuteToolStage, InvokeModelStage, ToolResultEvent
    from strands.multiagent import Swarm
    from strands.multiagent.graph import Graph
    from strands.types._events import ToolInterruptEvent
    from strands.vended_plugins.goal import GoalLoop

__all__ = ["protect"]

# The key of the task's id in `agent.state`, which a session manager saves.
_TASK = "amends_task"
# The name of the interrupt for an operator's approval. Its id also has the tool-call id.
_APPROVAL = "amends_approval"
# The tools of Strands that change only the agent's own state, by the place of their code.
_CONTROL = re.compile(
    r"strands\.(vended_plugins\.todos\.plugin|vended_tools\.(notebook|stop|handoff_to_user)\.\w+"
    r"|_context_manager\.modes\.agentic\.agentic_context):.*|strands\.multiagent\.swarm:.*\.handoff_to_agent"
)
_HAND_OFF = "handoff_to_agent"
_SUBAGENT_TOOL = "strands.vended_tools.subagent.subagent:_SubagentTool.stream"
# The hooks of the agents without a protection that have run as children. Strands cannot remove a hook.
_INNER: weakref.WeakKeyDictionary[Agent, _Endings] = weakref.WeakKeyDictionary()

logger = logging.getLogger(__name__)

FRAGILE_NAMES = (
    "strands:Agent._background_tasks",
    "strands:Agent._plugin_registry",
    "strands:Agent.add_middleware",
    "strands:Agent.session_id",
    "strands:Agent.stream_async",
    "strands.agent._agent_as_tool:_AgentAsTool.agent",
    "strands.multiagent.graph:Graph.nodes",
    "strands.multiagent.graph:Graph.stream_async",
    "strands.plugins.registry:_PluginRegistry._plugins",
)


def protect[AgentT: Agent](agent: AgentT, **options: Unpack[Options]) -> AgentT:
    """Make every invocation of `agent` a workflow that records its tool calls. Changes `agent` and returns it."""
    if not isinstance(agent, Agent):
        raise TypeError(f"protect() needs a strands.Agent, not {type(agent).__name__}.")
    if _in_place.is_protected(agent):
        raise NotProtected(f"This {type(agent).__name__} is already protected. Call protect() once for each agent.")
    require_names("strands", *FRAGILE_NAMES)
    require_names("strands", "_session_manager", "_interrupt_state", on=agent)
    _protect(agent, options, is_automatic=False)
    _watch_inner_agents()
    _watch_graphs()
    return agent


def _protect(agent: Agent, options: Options, *, is_automatic: bool) -> None:
    if agent._background_tasks is not None:
        raise NotProtected("A background task can outlive its workflow. Build the agent without background_tasks.")
    for tool in agent.tool_registry.registry.values():
        if isinstance(sub_agent := _agent_of(tool), Agent) and not _in_place.is_protected(sub_agent):
            _protect(sub_agent, _in_place.sub_agent_options(options), is_automatic=True)
    own = _describe(agent)
    inner, sub_agents = find_inner(_find_called_agents(agent), _inspect)
    agent_protection = Protection(
        _Adapter(), own.functions, options, schemas=own.schemas, inner=inner, sub_agents=sub_agents
    )

    class Protected(type(agent)):  # type: ignore[misc]
        protection = agent_protection
        _amends_is_automatic = is_automatic

        @property
        def last_run(self) -> Run | None:
            return self.protection.last_run

        # `agent(...)`, `invoke_async`, graphs and swarms all call this method.
        def stream_async(self, prompt: Any = None, **kwargs: Any) -> AsyncIterator[Any]:
            return _stream(self, super().stream_async, prompt, kwargs, endings)

    endings = _add_hooks(agent, AgentRuns(_Adapter, agent_protection, is_automatic=is_automatic))
    _in_place.replace_class(agent, Protected)


def _add_hooks(agent: Agent, runs: AgentRuns) -> _Endings:
    hooks = _Hooks(runs)
    endings = _Endings(runs)
    agent.hooks.add_callback([BeforeInvocationEvent, BeforeModelCallEvent], endings.note_denial, order=math.inf)
    agent.add_middleware(InvokeModelStage, endings.note_model_error)
    agent.hooks.add_callback(BeforeToolCallEvent, hooks.before)
    agent.hooks.add_callback(AfterToolCallEvent, hooks.after)
    agent.add_middleware(ExecuteToolStage.Input, hooks.enter)
    agent.add_middleware(ExecuteToolStage, hooks.record)
    return endings


@functools.cache
def _watch_inner_agents() -> None:
    """Run an unprotected agent that a protected agent's tool starts as a child. A tool may build it while it runs."""

    def stream_async(original: Callable[..., Any], agent: Agent, prompt: Any = None, **kwargs: Any) -> Any:
        if _in_place.is_protected(agent) or not agent.tool_registry.registry or find_parent(_Adapter) is None:
            return original(agent, prompt, **kwargs)
        if agent._background_tasks is not None:
            logger.warning("The inner agent %r has background_tasks, so its calls are not recorded.", agent.name)
            return original(agent, prompt, **kwargs)
        if agent not in _INNER:
            _INNER[agent] = _add_hooks(agent, AgentRuns(_Adapter))
        return _stream(agent, functools.partial(original, agent), prompt, kwargs, _INNER[agent])

    patch((Agent, "stream_async", stream_async))


@functools.cache
def _watch_graphs() -> None:
    """Warn once for each graph whose protected agents would keep their calls if another node failed."""
    reported: weakref.WeakSet[Graph] = weakref.WeakSet()

    def stream_async(original: Callable[..., Any], graph: Graph, *args: Any, **kwargs: Any) -> Any:
        if graph not in reported and _warn_of_graph(graph):
            reported.add(graph)
        return original(graph, *args, **kwargs)

    patch((Graph, "stream_async", stream_async))


def _warn_of_graph(graph: Graph) -> bool:
    """Log why a graph with a protected agent cannot be rolled back as a whole, and return whether that is so."""
    members = list(_list_members(graph))
    protected = [each for each in members if _in_place.is_protected(each) and not each._amends_is_automatic]
    if not protected or find_parent(_Adapter) is not None:  # In a tool, all of its agents are children.
        return False
    others = [each for each in members if isinstance(each, Agent) and not _in_place.is_protected(each)]
    if unprotected := [repr(each.name) for each in others if each.tool_registry.registry]:
        logger.warning(
            "The graph of %r has agents with tools that are not protected: %s. Their calls are not undone, unless "
            "they are decorated and the graph runs inside a workflow. Protect each agent.",
            protected[0].name,
            ", ".join(unprotected),
        )
    is_split = len(members) > 1 and _in_place.is_outside_workflow()
    if is_split:
        _in_place.warn_of_graph(protected[0].name)
    return is_split or bool(unprotected)


def _list_members(team: Any) -> Iterator[Any]:
    """Yield the agents of a graph, including those of the graphs and swarms that are its nodes."""
    for node in team.nodes.values():
        is_team = isinstance(node.executor, Graph | Swarm)
        yield from _list_members(node.executor) if is_team else (node.executor,)


def _describe(agent: Agent) -> AgentTools:
    tools = agent.tool_registry.registry
    schemas = {name: tool.tool_spec["inputSchema"].get("json") for name, tool in tools.items()}
    return AgentTools({name: _function(tool) for name, tool in tools.items()}, schemas)


def _find_called_agents(agent: Agent) -> Iterator[tuple[str, Agent]]:
    for name, tool in agent.tool_registry.registry.items():
        others = [_agent_of(tool)] if tool.tool_type == "agent" else find_agents(_function(tool), Agent)
        yield from ((name, other) for other in others if isinstance(other, Agent) and other is not agent)


def _inspect(agent: Any) -> Protection | tuple[AgentTools, Iterator[tuple[str, Agent]]]:
    if _in_place.is_protected(agent) and not agent._amends_is_automatic:
        protection: Protection = agent.protection
        return protection
    return _describe(agent), _find_called_agents(agent)


def _agent_of(tool: Any) -> Any:
    return getattr(tool, "agent", None) if tool.tool_type == "agent" else None


def _function(tool: Any) -> Callable[..., Any] | None:
    """Return a function that takes the model's arguments by name, or a stand-in, if this kind of tool has one."""
    sub_agent = _agent_of(tool)
    can_be_child = isinstance(sub_agent, Agent) and sub_agent._background_tasks is None
    if (can_be_child and not _in_place.is_protected(sub_agent)) or find_origin(tool.stream) == _SUBAGENT_TOOL:
        return delegating_tool
    if sub_agent is not None:
        return lambda input: str(sub_agent(input))  # The core finds the sub-agent in the closure.
    function: Callable[..., Any] | None = tool.__wrapped__ if tool.tool_type == "function" else None
    return control_tool if _CONTROL.fullmatch(find_origin(function)) else function


class _Adapter(Adapter):
    name = "Strands"
    reports_progress = True

    def judge_result(self, result: Any) -> Verdict:
        if isinstance(result, ToolInterruptEvent):
            return Verdict.CONTROL
        if result.tool_result["status"] != "error":
            return Verdict.OK
        invalid = str(result.exception).startswith("Validation failed for input parameters")
        return Verdict.INVALID if invalid else Verdict.ERROR

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.CONTROL if isinstance(error, InterruptException) else Verdict.ERROR

    def final_text(self, result: Any) -> str:
        return format_output(result.structured_output) or super().final_text(result.message)

    def output(self, result: Any) -> Any:
        if not isinstance(result, ToolResultEvent):
            return result
        if result.exception is not None:
            return result.exception
        if (structured := result.tool_result.get("structuredContent")) is not None:
            return structured
        blocks = result.tool_result["content"]
        for block in blocks:
            if "json" in block:
                return block["json"]
        return _in_place.parse_result("\n".join(block["text"] for block in blocks if "text" in block))


def _stream(
    agent: Any, stream_agent: Callable[..., Any], prompt: Any, kwargs: dict[str, Any], endings: _Endings
) -> AsyncIterator[Any]:
    last_task = agent.state.get(_TASK)
    resuming = _is_resumption(prompt)
    if resuming and last_task is None:
        raise refuse_request("This agent has no paused workflow. Resume with the session manager of the paused run.")
    is_chat = endings.runs.own is not None and endings.runs.own._settings.is_chat
    lacks_responses = is_chat and last_task and agent._interrupt_state.activated and not resuming
    if lacks_responses:
        resuming = True  # Strands rejects any other prompt, and a task that is paused must then stay so.
    task = last_task if resuming else uuid.uuid4().hex
    run = endings.runs.new(
        thread=agent.session_id, task=task, previous=None if resuming else last_task, resuming=resuming
    )
    run.note_conversation()
    results = (block["toolResult"] for each in agent.messages for block in each["content"] if "toolResult" in block)
    run.note_results(each["toolUseId"] for each in results if each.get("status") != "error")
    if lacks_responses and prompt:
        run.note_no_approval(is_message=True)
    if last_task is None and agent._session_manager is None:
        run.note_generated_thread("Give the agent a session manager with your own `session_id`")

    is_alone = _in_place.is_outside_workflow()

    async def events() -> AsyncIterator[Any]:
        if lacks_responses and run.task != last_task:
            agent._interrupt_state.deactivate()
        if _is_resumption(prompt) and run.waiting_calls:
            await asyncio.to_thread(_take_answers, run, prompt)
        try:
            async with aclosing(stream_agent(_with_note(prompt, run.note), **kwargs)) as stream:
                async for event in stream:
                    # Not before the first event: a prompt that Strands refuses must not replace a paused task.
                    if event.get("init_event_loop"):
                        agent.state.set(_TASK, run.task)
                        run.note_progress()
                    # Strands turns a middleware's exception into a tool result and would ask the model again.
                    if "message" in event or "start_event_loop" in event:
                        run.check()
                    if is_alone and _hands_off(agent, event):
                        _in_place.warn_of_hand_off(agent.name)
                    if "result" in event:
                        pending = agent._interrupt_state.pending_tool_execution if is_chat else None
                        if pending is not None:  # `deactivate` would drop these results
                            ids = (result["toolUseId"] for result in pending.completed_tool_results)
                            run.note_unanswered(ids, _turn(agent))
                        _finish(run, event["result"], endings.find_reason(run, agent))
                    yield event
        except Exception:
            run.check()
            raise

    return run.stream_async(events, is_final=_is_final)


def _hands_off(agent: Any, event: dict[str, Any]) -> bool:
    """Return whether an event is a model's message that calls the hand-off tool of a Swarm."""
    names = (block.get("toolUse", {}).get("name") for block in (event.get("message") or {}).get("content", ()))
    tool = agent.tool_registry.registry.get(_HAND_OFF) if _HAND_OFF in names else None
    return tool is not None and _function(tool) is control_tool


def _is_resumption(prompt: Any) -> bool:
    blocks = prompt if isinstance(prompt, list) else [prompt]
    return any(isinstance(b, dict) and ("interruptResponse" in b or "checkpointResume" in b) for b in blocks)


def _take_answers(run: Run, prompt: Any) -> None:
    """Apply the responses to the approval interrupts. Strands makes a call again even if it has no response."""
    responses = [block.get("interruptResponse") or {} for block in prompt if isinstance(block, dict)]
    answers = {each.get("interruptId"): each.get("response") for each in responses}
    for id in run.waiting_calls:
        run.take_answer(id, answers.get(f"{_APPROVAL}:{id}"))


def _with_note(prompt: Any, note: str) -> Any:
    if not note:
        return prompt
    blocks = [{"text": prompt}] if isinstance(prompt, str) else list(prompt or ())
    if blocks and "role" in blocks[-1]:
        return [*blocks[:-1], {**blocks[-1], "content": [*blocks[-1]["content"], {"text": note}]}]
    return insert_note(blocks, {"text": note}, lambda block: "toolResult" in block)


def _is_final(event: dict[str, Any]) -> bool:
    message = event.get("message") or {}
    answered = message.get("role") == "assistant" and not any("toolUse" in block for block in message["content"])
    return answered or "result" in event


def _finish(run: Run, result: Any, unfinished: str) -> None:
    run.finish(result)
    if result.stop_reason in ("interrupt", "checkpoint"):
        run.pause(result.stop_reason)
    elif result.stop_reason == "cancelled" or result.stop_reason.startswith("limit_"):
        if result.stop_reason == "cancelled":
            run.note_cancellation()
        if not run.is_sub_agent:
            raise RuntimeError(f"The agent stopped before it finished its task: {result.stop_reason}.")
        run.give_up(f"the agent stopped before it finished its task ({result.stop_reason})")
    elif reason := explain_finish_reason(result.stop_reason) or unfinished:
        run.give_up(reason)


class _Endings:
    """Watches for the unfinished runs that Strands reports with the normal stop reason."""

    def __init__(self, runs: AgentRuns) -> None:
        self.runs = runs
        # Why a run's latest model request has no response, and how many tokens its models had written by then.
        self._unanswered: weakref.WeakKeyDictionary[Run, tuple[str, int]] = weakref.WeakKeyDictionary()

    def note_denial(self, event: Any) -> None:
        """Note a hook that stops the agent in the middle of its tool calls. Denying a new prompt is an answer."""
        content = event.agent.messages[-1]["content"] if event.agent.messages else ()
        unfinished = "toolUse" if isinstance(event, BeforeInvocationEvent) else "toolResult"
        if event.cancel and any(unfinished in block for block in content):
            self._note("a hook or an intervention denied the model's next turn", event.agent)

    async def note_model_error(self, context: Any, next_fn: Callable[..., Any]) -> AsyncIterator[Any]:
        """Note a model's error, which the user's middleware may replace with an answer."""
        if (run := self.runs.find()) is not None:
            self._unanswered.pop(run, None)
        try:
            async with aclosing(next_fn(context)) as events:
                async for event in events:
                    yield event
        except Exception as error:
            self._note(explain_model_error(error), context.agent)
            raise

    def _note(self, reason: str, agent: Any) -> None:
        if (run := self.runs.find()) is not None:
            self._unanswered[run] = reason, _count_tokens(agent)

    def find_reason(self, run: Run, agent: Any) -> str:
        """Return why a run that has ended is unfinished, or "" if it is not."""
        reason, tokens = self._unanswered.pop(run, ("", 0))
        if reason and tokens == _count_tokens(agent):  # otherwise middleware has asked another model itself
            return reason
        for plugin in agent._plugin_registry._plugins.values():
            if isinstance(plugin, GoalLoop) and (goal := plugin.last_result(agent)) and not goal.passed:
                return f"the GoalLoop ended without meeting its goal ({goal.stop_reason})"
        return ""


def _count_tokens(agent: Any) -> int:
    return int(agent.event_loop_metrics.accumulated_usage["outputTokens"])


class _Hooks:
    """Records an agent's tool calls. For an inner agent that runs by itself again, the hooks do nothing."""

    def __init__(self, runs: AgentRuns) -> None:
        self._runs = runs

    def before(self, event: BeforeToolCallEvent) -> None:
        """Refuse `agent.tool.name()` outside a run. Only this hook's exceptions reach the caller."""
        self._runs.find()

    def after(self, event: AfterToolCallEvent) -> None:
        if event.selected_tool is not None and (run := self._runs.find()) is not None:
            run.saw(event.tool_use["toolUseId"], event.tool_use["name"])

    def enter(self, context: ExecuteToolContext) -> ExecuteToolContext:
        """Account for a call that the user's middleware answers before it reaches `record`."""
        if (run := self._runs.find()) is not None:
            run.skipped(context.tool_use["toolUseId"], context.tool_use["name"])
        return context

    async def record(self, context: ExecuteToolContext, next_fn: Callable[..., Any]) -> AsyncIterator[Any]:
        run = self._runs.find()
        if run is not None and context.tool is None:
            run.note_invalid(context.tool_use["name"], _turn(context.agent))
        if run is None or context.tool is None or context.tool.tool_type == "structured_output":
            async for event in next_fn(context):
                yield event
            return
        use = context.tool_use
        progress: asyncio.Queue[Any] = asyncio.Queue()

        async def invoke(arguments: dict[str, Any]) -> Any:
            changed = dataclasses.replace(context, tool_use={**use, "input": arguments})
            is_own = isinstance(use["input"], dict) or arguments != given  # the tool gets the core's copy
            async with aclosing(next_fn(changed if is_own else context)) as events:
                async for event in events:
                    if isinstance(event, (ToolResultEvent, ToolInterruptEvent)):
                        return event
                    progress.put_nowait(event)
            raise RuntimeError(f"The tool {use['name']} returned no result.")

        given = use["input"] if isinstance(use["input"], dict) else {"input": use["input"]}
        call = ToolCall(
            use["name"], given, use["toolUseId"], _function(context.tool), _turn(context.agent), can_pause=True
        )
        call.context = context  # it has the same data as the `ToolContext`, which does not exist yet
        # The call has its own task, so that a tool's progress events are passed on while it runs.
        task = asyncio.create_task(run.call_async(call, invoke))
        task.add_done_callback(progress.put_nowait)
        try:
            while (event := await progress.get()) is not task:
                yield event
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
        try:
            reply = task.result()
        except ApprovalPending as pending:
            run.check()
            reason = {"message": build_hint(pending.approvals), **build_payload(run.workflow_id, pending.approvals)}
            reply = ToolInterruptEvent(use, [Interrupt(f"{_APPROVAL}:{call.id}", _APPROVAL, reason)])
        if isinstance(reply, Answer):
            status = "error" if reply.is_error else "success"
            reply = ToolResultEvent({"toolUseId": call.id, "status": status, "content": [{"text": reply.text}]})
        yield reply


def _turn(agent: Any) -> str | None:
    """Return the id of the model's latest message, which a session stores with it."""
    latest: Any = next((message for message in reversed(agent.messages) if message["role"] == "assistant"), {})
    calls = (block["toolUse"]["toolUseId"] for block in latest.get("content", ()) if "toolUse" in block)
    return latest.get("tracking_id") or next(calls, None)
