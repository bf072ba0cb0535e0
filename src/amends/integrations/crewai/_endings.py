"""Finds the ways in which CrewAI ends an agent's job unfinished without raising.

These are the answer that it forces at `max_iter` or after repeated equal calls, a truncated or filtered answer, a
coworker's exception, which the delegating agent gets as text, and a plan that stops at an error or a limit.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from crewai import Crew
from crewai.agents.agent_executor import AgentExecutor
from crewai.events.types import agent_events, llm_events, observation_events, tool_usage_events
from crewai.utilities.agent_utils import repeated_tool_call_limit_reached

from amends.integrations._unfinished import Team, explain_finish_reason

logger = logging.getLogger(__name__)

_RAISED = "it raised an exception"
_STARTED = (agent_events.AgentExecutionStartedEvent, agent_events.LiteAgentExecutionStartedEvent)
_COMPLETED = (agent_events.AgentExecutionCompletedEvent, agent_events.LiteAgentExecutionCompletedEvent)
_FAILED = (agent_events.AgentExecutionErrorEvent, agent_events.LiteAgentExecutionErrorEvent)
_TOOL_ENDED = (tool_usage_events.ToolUsageFinishedEvent, tool_usage_events.ToolUsageErrorEvent)


@dataclass
class _Execution:
    """One attempt of an agent at a job."""

    agent: Any
    job: Hashable
    is_delegated: bool
    outer: _Execution | None
    executor: Any = None
    finish_reason: str | None = None
    is_answered_by_tool: bool = False
    has_model_events: bool = False  # A custom model may emit none.
    unanswered_steps: set[int] = field(default_factory=set)  # The model has not seen their last tool result.
    plan_start: int = 0  # The position of the latest plan in the executor's log.


# CrewAI emits an event in the context of the code that causes it, and copies that context to its threads.
_EXECUTION: ContextVar[_Execution | None] = ContextVar("amends_crewai_execution", default=None)
_STEP: ContextVar[int | None] = ContextVar("amends_crewai_step", default=None)


class Endings:
    """Follows the agents of one kickoff of `target`, a crew or an agent. It is None for a delegation."""

    def __init__(self, target: Any) -> None:
        self._target = target
        self._team = Team()
        self._has_effects = False
        self.has_judged = False

    @contextmanager
    def following(self) -> Iterator[None]:
        """Keep the kickoff's executions apart from those of a crew around it."""
        token = _EXECUTION.set(None)
        try:
            yield
        finally:
            _EXECUTION.reset(token)

    def find_reason(self) -> str:
        """Return why the kickoff is unfinished, or "" if it is not."""
        return self._team.find_reason()

    def current_agent(self) -> Any:
        """Return the agent that the caller works for, or None."""
        return None if (execution := _EXECUTION.get()) is None else execution.agent

    def on_executor(self, executor: Any) -> None:
        if (execution := _EXECUTION.get()) is not None and execution.agent is getattr(executor, "agent", None):
            execution.executor = executor

    def on_request(self, executor: Any) -> None:
        self.on_executor(executor)
        self.on_direct_answer(False)

    def on_direct_answer(self, is_given: bool = True) -> None:
        """Note that a tool's result is the agent's answer. CrewAI counts one more iteration all the same."""
        if (execution := _EXECUTION.get()) is not None:
            execution.is_answered_by_tool = is_given

    def on_effect(self) -> None:
        self._has_effects = True
        execution = _EXECUTION.get()
        while execution is not None:
            self._team.add_effect(execution.job)
            execution = execution.outer

    def on_event(self, source: Any, event: Any) -> None:
        execution = _EXECUTION.get()
        if isinstance(event, _STARTED):
            _EXECUTION.set(started := self._start(source, event, execution))
            if self._target is None:  # CrewAI emits no event for some exceptions, and a delegation hides them all.
                self._team.report(started.job, f"{source.role.strip()} stopped: {_RAISED}", is_delegated=True)
        elif execution is None:
            return
        elif isinstance(event, _COMPLETED + _FAILED):
            self._end(source, event, execution)
        elif isinstance(source, AgentExecutor):
            self.on_executor(source)
        if execution is not None:
            _follow(execution, event)

    def _start(self, agent: Any, event: Any, outer: _Execution | None) -> _Execution:
        if not isinstance(event, agent_events.AgentExecutionStartedEvent):
            return _Execution(agent, id(agent), agent is not self._target, outer)
        is_own = isinstance(self._target, Crew) and any(event.task is task for task in self._target.tasks)
        return _Execution(agent, id(event.task if is_own else agent), not is_own, outer, agent.agent_executor)

    def _end(self, agent: Any, event: Any, execution: _Execution) -> None:
        if execution.agent is not agent:
            return
        _EXECUTION.set(execution.outer)
        self.has_judged |= execution.executor is not None
        reason = _RAISED if isinstance(event, _FAILED) else _explain(execution)
        is_models_answer = not reason and execution.executor is not None and not execution.is_answered_by_tool
        if is_models_answer and self._has_effects and execution.finish_reason is None:
            model_class: type = type(agent.llm)
            _warn_of_silent_model(model_class)
        self._team.report(
            execution.job, reason and f"{agent.role.strip()} stopped: {reason}", is_delegated=execution.is_delegated
        )


@functools.lru_cache(maxsize=64)
def _warn_of_silent_model(model_class: type) -> None:
    """Warn once for each custom model. Its `call` returns only text, so only its events can show a truncation."""
    if not model_class.__module__.startswith("crewai."):
        logger.warning(
            "the CrewAI model %s did not report a finish reason, so a truncated or filtered answer counts as a success "
            "and its side effects are kept. Make its `call` raise an exception for such an answer, or emit an "
            "LLMCallCompletedEvent with `from_agent` and `finish_reason`.",
            model_class.__qualname__,
        )


def _follow(execution: _Execution, event: Any) -> None:
    if isinstance(event, llm_events.LLMCallCompletedEvent):
        execution.has_model_events = True
        if event.agent_id == str(execution.agent.id):  # Requests for memory and summaries name no agent.
            execution.finish_reason = event.finish_reason
        if (step := _STEP.get()) is not None:
            execution.unanswered_steps.discard(step)
    elif isinstance(event, _TOOL_ENDED) and event.plan_step_number is not None:
        _STEP.set(event.plan_step_number)
        execution.unanswered_steps.add(event.plan_step_number)
    elif isinstance(event, observation_events.StepObservationCompletedEvent) and event.step_completed_successfully:
        execution.unanswered_steps.discard(event.step_number)
    elif isinstance(event, observation_events.PlanReplanTriggeredEvent) and execution.executor is not None:
        execution.plan_start = len(execution.executor.state.execution_log)
        execution.unanswered_steps.clear()


def _explain(execution: _Execution) -> str:
    executor = execution.executor
    if execution.is_answered_by_tool and not (isinstance(executor, AgentExecutor) and executor.state.execution_log):
        return ""
    if isinstance(executor, AgentExecutor):  # An agent that is adapted from another framework has none.
        if executor.iterations >= executor.max_iter:
            return f"it reached max_iter ({executor.max_iter}) and was forced to answer"
        if repeated_tool_call_limit_reached(executor._tool_call_counts):
            return "it kept repeating a call and was forced to answer"
        if reason := _explain_plan(execution, executor.state):
            return reason
    return explain_finish_reason(execution.finish_reason)


def _explain_plan(execution: _Execution, state: Any) -> str:
    log = state.execution_log[execution.plan_start :]
    if any(entry["type"] == "observation" and entry["goal_already_achieved"] for entry in log):
        return ""
    for entry in log:
        # CrewAI also reports an error for a step that was done without the tool that the plan suggested.
        if entry["type"] == "step_execution" and not entry["success"] and "Expected tool" not in str(entry["error"]):
            return f"step {entry['step_number']} of its plan ended in an error"
    if execution.has_model_events and execution.unanswered_steps:
        return f"step {min(execution.unanswered_steps)} of its plan reached max_step_iterations or step_timeout"
    needs_plan = bool(execution.plan_start) if not log else log[-1].get("needs_full_replan", False)
    is_stuck = needs_plan and not (log and log[-1]["step_completed_successfully"])
    if is_stuck or (state.execution_log and state.todos.get_pending_todos()):
        return "its plan is unfinished, and it reached max_replans or could not make another"
    return ""
