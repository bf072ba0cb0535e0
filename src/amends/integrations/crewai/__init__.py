"""Protects a CrewAI crew or agent.

docs/reference/frameworks.md has the usage and the limits. These are the details that it leaves out:

- An exception or a returned `ToolFailure` is a failure. For a model without native tool calls, CrewAI repeats a call
  that raised; a protected crew makes it once. Such calls have no tool-call id.
- The tasks of a crew share its workflow. Each delegation or question to a coworker, also from a hierarchical manager,
  is a child workflow, and so is a crew or agent that a tool kicks off. CrewAI's own tools for reading memory, input
  files, images and skills need no contract.
- A run fails if its plan stops at an error or a limit. A coworker that has only read may give a truncated or forced
  answer.
- Chunks do not mark the final message, so a stream must be read to its end. `kickoff` and `kickoff_async` run in a
  thread, which finishes the run even if the reader leaves.
- Human input blocks the kickoff while the workflow stays open. The tool cache lasts for one kickoff, because its
  results may describe calls that were undone.
- `replay` and restoring a checkpoint raise `NotProtected`, because stored results may describe undone calls.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from typing import Any, NoReturn, Unpack, cast

from amends.integrations._extras import needs_extra, require_names
from amends.integrations.agents import NotProtected, Options, Protection, Run
from amends.integrations.agents.call.mcp import crewai_client
from amends.integrations.agents.protection import refuse_request
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import AgentTools, delegating_tool

with needs_extra("crewai"):
    from crewai import Agent, Crew, Process
    from crewai.utilities.agent_utils import is_inside_event_loop
    from crewai.utilities.string_utils import sanitize_tool_name

    from amends.integrations.crewai._hooks import CrewAIAdapter, function_of, recording
    from amends.integrations.crewai._kickoffs import watch_kickoffs

with suppress(ModuleNotFoundError):  # CrewAI's own MCP client, if any, must be loaded before a tool runs.
    import_module("crewai.mcp.session")

__all__ = ["protect"]

# CrewAI adds these tools when a task starts.
_DELEGATION_TOOLS = ("delegate_work_to_coworker", "ask_question_to_coworker")
# The private names that the adapter uses, and the public ones whose loss would raise no error.
FRAGILE_NAMES = (
    "crewai:Crew.kickoff",
    "crewai:Crew.akickoff",
    "crewai:Agent.kickoff",
    "crewai:Agent.kickoff_async",
    "crewai:Agent.tools_handler",
    "crewai.agents.tools_handler:ToolsHandler.cache",
    "crewai.agents.cache.cache_handler:CacheHandler._cache",
    "crewai.agents.agent_executor:AgentExecutor._tool_call_counts",
    "crewai.agents.agent_executor:AgentExecutorState.execution_log",
    "crewai.tools.base_tool:BaseTool._run",
    "crewai.tools.structured_tool:CrewStructuredTool._original_tool",
)


def protect[Target: Crew | Agent](agent: Target, **options: Unpack[Options]) -> Target:
    """Return a copy of a crew, or of an agent that is kicked off alone, whose kickoffs are workflows.

    The copy's `last_run` holds the workflow id, the outcome and the rollback report of its latest kickoff.
    """
    if not isinstance(agent, Crew | Agent):
        raise TypeError(f"protect() needs a crewai.Crew or Agent, not {type(agent).__name__}. Protect a flow's crews.")
    require_names("crewai", *FRAGILE_NAMES, *crewai_client.list_required_names())
    if any(isinstance(member, _Protected) for member in (agent, *_members(agent))):
        raise NotProtected("This crew or one of its agents is already protected. Call protect() once, on the crew.")
    watch_kickoffs()
    own, *inner = _describe_tools(agent, set())
    protection = Protection(CrewAIAdapter(), own.functions, options, schemas=own.schemas, inner=inner)
    return cast("Target", _attach(agent.model_copy(), protection))


def _members(target: Any) -> list[Any]:
    return [*target.agents, *target.tasks] if isinstance(target, Crew) else [target]


def _describe_tools(target: Any, visited: set[int], caller: str | None = None) -> Iterator[AgentTools]:
    """Yield the tools of a crew or an agent, and then those of the unprotected ones that their code names."""
    visited.add(id(target))
    tools = {sanitize_tool_name(tool.name): tool for member in _members(target) for tool in member.tools or ()}
    functions = {name: function_of(tool) for name, tool in tools.items()}
    delegates = isinstance(target, Crew) and (
        target.process == Process.hierarchical or any(each.allow_delegation for each in target.agents)
    )
    added = dict.fromkeys(_DELEGATION_TOOLS if delegates else (), delegating_tool)
    schemas = {name: tool.args_schema.model_json_schema() for name, tool in tools.items()}
    yield AgentTools(added | functions, schemas, caller=caller)
    for name, function in functions.items():
        for inner in (*find_agents(function, Crew), *find_agents(function, Agent)):
            if id(inner) not in visited and not isinstance(inner, _Protected):
                yield from _describe_tools(inner, visited, name)


def _attach(target: Any, protection: Protection) -> Any:
    if not isinstance(target, _Protected):
        object.__setattr__(target, "__class__", _protected_class(target.__class__))
    vars(target)["protection"] = protection
    return target


@functools.cache
def _protected_class(base: Any) -> Any:
    mixin = _ProtectedCrew if issubclass(base, Crew) else _ProtectedAgent
    return type(base)(base.__name__, (mixin, base), {"__module__": __name__})


def _refuse_resume(what: str) -> NoReturn:
    raise refuse_request(
        f"amends cannot protect {what}: the stored results may describe calls that were undone. Nothing ran. "
        "Start a new kickoff."
    )


class _Protected:
    """Overrides the methods that all other kickoff methods call."""

    @functools.cached_property
    def protection(self) -> Protection:
        """Reached only by an instance that CrewAI built itself, because `_attach` sets the attribute."""
        _refuse_resume("a crew or agent that was rebuilt from stored data")

    @property
    def last_run(self) -> Run | None:
        return self.protection.last_run

    @classmethod
    def from_checkpoint(cls, *args: Any, **kwargs: Any) -> NoReturn:
        _refuse_resume("a run that is restored from a checkpoint")

    def copy(self) -> Any:
        return _attach(super().copy(), self.protection)  # type: ignore[misc]

    def _run_workflow(self, method: str, *args: Any, **kwargs: Any) -> Any:
        with self.protection.run() as run, recording(run, self.protection, self):
            return run.finish(getattr(super(), method)(*args, **kwargs))

    async def _run_workflow_async(self, method: str, *args: Any, **kwargs: Any) -> Any:
        async with self.protection.run() as run:
            with recording(run, self.protection, self):
                return run.finish(await getattr(super(), method)(*args, **kwargs))


class _ProtectedCrew(_Protected):
    # A streaming kickoff only starts a thread or task, which calls the same method again with `stream` off.

    def kickoff(self: Any, *args: Any, **kwargs: Any) -> Any:
        if self.stream:
            return super().kickoff(*args, **kwargs)  # type: ignore[misc]
        return self._run_workflow("kickoff", *args, **kwargs)

    async def akickoff(self: Any, *args: Any, **kwargs: Any) -> Any:
        if self.stream:
            return await super().akickoff(*args, **kwargs)  # type: ignore[misc]
        return await self._run_workflow_async("akickoff", *args, **kwargs)

    def replay(self, *args: Any, **kwargs: Any) -> NoReturn:
        _refuse_resume("a replay")


class _ProtectedAgent(_Protected):
    def kickoff(self, *args: Any, **kwargs: Any) -> Any:
        if is_inside_event_loop():  # CrewAI then returns a coroutine, for a flow to await.
            return self.kickoff_async(*args, **kwargs)
        return self._run_workflow("kickoff", *args, **kwargs)

    async def kickoff_async(self, *args: Any, **kwargs: Any) -> Any:
        return await self._run_workflow_async("kickoff_async", *args, **kwargs)

    def execute_task(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise NotProtected("A crew's tasks are one workflow. Nothing ran. Call protect() on the crew, not its agents.")

    async def aexecute_task(self, *args: Any, **kwargs: Any) -> NoReturn:
        self.execute_task()
