"""Copies an agent, and the agents that it can reach, with recording tools."""

from __future__ import annotations

import copy
import uuid
import weakref
from collections.abc import Iterator
from typing import Any

from agents import Agent, ComputerTool, FunctionTool, Handoff, RunContextWrapper, Tool

from amends.common.annotations import read_signature
from amends.integrations.agents import NotProtected, Options, Protection
from amends.integrations.agents.protection import refuse_request
from amends.integrations.agents.subagents.inner_agents import find_inner
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import AgentTools
from amends.integrations.openai_agents._built_in import guard_built_in, is_local
from amends.integrations.openai_agents._computer import guard_computer
from amends.integrations.openai_agents._tools import (
    GUARDED,
    OpenAIAgentsAdapter,
    current_scope,
    function_of,
    guard_tool,
)

# On the original of a handoff target: the guard that has copied it, or None if several that differ have.
_TARGET_OF = "_amends_target_of"


def guard_of(agent: object) -> Guard | None:
    return getattr(agent, "_amends_guard", None)


def guard_of_target(agent: Agent[Any]) -> Guard | None:
    """Return the guard that hands off to an original agent, at which a chat server may start the next turn."""
    if not hasattr(agent, _TARGET_OF):
        return None
    guard: Guard | None = getattr(agent, _TARGET_OF)
    if guard is None:
        raise refuse_request(
            f"{agent.name!r} is a handoff target in several protect() calls, so amends cannot tell whose options "
            "apply. Nothing ran. Start at `result.last_agent` or at `protect(agent)`."
        )
    return guard


class Guard:
    """The protection of one agent, shared by its handoff targets and sub-agents."""

    def __init__(self, agent: Agent[Any], options: Options) -> None:
        self._options = options
        self._classes: dict[type, Any] = {}
        self._copies: dict[int, tuple[Agent[Any], Agent[Any]]] = {}
        self.root = self._copy(agent, self._copies)
        self.protection = self._protect(options)
        for protected in self._classes.values():
            protected.protection = self.protection  # The core recognises a protected sub-agent by this attribute.
        self._origin = id(agent), options
        self._mark_targets(agent, set())

    def _mark_targets(self, original: Agent[Any], visited: set[int]) -> None:
        for link in original.handoffs:
            target = link._agent_ref() if isinstance(link, Handoff) and link._agent_ref else link
            if isinstance(target, Agent) and id(target) not in visited:
                visited.add(id(target))
                earlier = getattr(target, _TARGET_OF, self)
                is_unambiguous = earlier is not None and earlier._origin == self._origin
                setattr(target, _TARGET_OF, self if is_unambiguous else None)
                self._mark_targets(target, visited)

    def protect_sub_agent(self, agent: Agent[Any]) -> Protection:
        """Return the protection of an agent that a tool runs."""
        return self.protection.for_child(_describe(agent).gated)

    def agent(self, agent: Agent[Any]) -> Agent[Any]:
        """Return the protected copy of an agent that appears during a run."""
        return self._copy(agent, dict(self._copies))

    def _protect(self, options: Options) -> Protection:
        own = _describe(self.root)
        others = [(None, agent) for _, agent in list(self._copies.values())[1:]]
        inner, protected = find_inner([*others, *_find_called_agents(self.root)], self._inspect)
        return Protection(
            OpenAIAgentsAdapter(),
            own.functions,
            options,
            gated=own.gated,
            schemas=own.schemas,
            inner=inner,
            sub_agents=protected,
        )

    def _inspect(self, agent: Agent[Any]) -> Protection | tuple[AgentTools, Iterator[tuple[None, Agent[Any]]]]:
        guard = guard_of(agent)
        return guard.protection if guard and guard is not self else (_describe(agent), _find_called_agents(agent))

    def _copy(self, original: Agent[Any], copies: dict[int, tuple[Agent[Any], Agent[Any]]]) -> Agent[Any]:
        if guard_of(original) is self:
            return original
        if guard_of(original):
            raise NotProtected(
                f"The handoff target {original.name!r} has its own protect(). A handoff continues the same workflow, "
                "so protect only the first agent."
            )
        if id(original) in copies:
            return copies[id(original)][1]
        agent = copy.copy(original)
        agent.__class__ = self._class(type(original))
        copies[id(original)] = (original, agent)
        agent.tools = [self._tool(tool) for tool in original.tools]
        for tool in agent.tools:
            # RunState finds a paused sub-agent through this attribute.
            if (
                isinstance(tool, FunctionTool)
                and isinstance(inner := tool._agent_instance, Agent)
                and not guard_of(inner)
            ):
                tool._agent_instance = self._copy(inner, copies)
        agent.handoffs = [self._handoff(target, copies) for target in original.handoffs]
        return agent

    def _tool(self, tool: Tool) -> Tool:
        if isinstance(tool, FunctionTool):
            return guard_tool(tool)
        if isinstance(tool, ComputerTool) and self._options.get("unclassified") != "allow":
            return guard_computer(tool)
        return guard_built_in(tool)

    def _handoff(self, target: Any, copies: dict[int, tuple[Agent[Any], Agent[Any]]]) -> Any:
        if not isinstance(target, Handoff):
            return self._copy(target, copies)
        if guard_of(target) is self:
            return target

        async def hand_off(context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            scope = await current_scope()
            return self._copy(await scope.call_back(target.on_invoke_handoff, context, arguments), dict(copies))

        handoff: Any = copy.copy(target)
        handoff.on_invoke_handoff = hand_off
        handoff._amends_guard = self
        if target._agent_ref and isinstance(agent := target._agent_ref(), Agent):
            handoff._agent_ref = weakref.ref(self._copy(agent, copies))
        return handoff

    def _class(self, base: type) -> Any:
        """Return a subclass, so that `clone()` of a protected agent is protected too."""
        if base not in self._classes:
            self._classes[base] = type(base.__name__, (_Protected, base), {"_amends_guard": self})
        return self._classes[base]


def _describe(agent: Agent[Any]) -> AgentTools:
    tools = {tool.qualified_name: tool for tool in agent.tools if isinstance(tool, FunctionTool)}
    built_in = [
        tool.name
        for tool in agent.tools
        if is_local(tool) or (isinstance(tool, ComputerTool) and getattr(tool, GUARDED, False))
    ]
    return AgentTools(
        {**dict.fromkeys(built_in), **{name: function_of(tool) for name, tool in tools.items()}},
        {name: tool.params_json_schema for name, tool in tools.items()},
        [name for name, tool in tools.items() if _needs_the_sdk(tool)],
    )


def _find_called_agents(agent: Agent[Any]) -> Iterator[tuple[None, Agent[Any]]]:
    """Yield the agents that are tools or that a tool's function names. Each is a child, whatever the tool declares."""
    for tool in agent.tools:
        if isinstance(tool, FunctionTool):
            others = (tool._agent_instance, *find_agents(function_of(tool), Agent))
            yield from ((None, other) for other in others if isinstance(other, Agent))


def _needs_the_sdk(tool: FunctionTool) -> bool:
    """Tell whether calling the tool's function directly would skip a check or lack the run context."""
    function = function_of(tool)
    takes_context = function and set(read_signature(function).parameters) - set(
        tool.params_json_schema.get("properties", ())
    )
    checked = tool.needs_approval or tool.tool_input_guardrails or tool.is_enabled is not True
    return bool(checked or takes_context or tool._is_agent_tool)


class _Protected(Agent[Any]):
    _amends_guard: Guard

    last_run = property(lambda self: self._amends_guard.protection.last_run)

    async def get_all_tools(self, run_context: RunContextWrapper[Any]) -> list[Tool]:
        guard = self._amends_guard
        # Handoffs and tools can be added after protect(), and MCP tools are listed for each turn.
        if any(guard_of(target) is not guard for target in self.handoffs):
            self.handoffs = [guard._handoff(target, dict(guard._copies)) for target in self.handoffs]
        return [guard._tool(tool) for tool in await super().get_all_tools(run_context)]

    async def get_system_prompt(self, run_context: RunContextWrapper[Any]) -> str | None:
        # The SDK calls this before each model request. An error raised in a tool would only reach the model.
        scope = await current_scope()
        scope.run.note_progress()
        scope.run.check()
        await scope.run.decline_async(*scope.run.find_left_out())  # Every call has its answer by now.
        scope.turn = uuid.uuid4().hex
        scope.finish_reasons.clear()
        prompt = await super().get_system_prompt(run_context)
        return "\n\n".join(filter(None, (prompt, scope.run.note))) if scope.run.note else prompt
