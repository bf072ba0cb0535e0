"""Recognises ADK's own tools, which need no contract, and finds the agents below an agent or a tool."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from google.adk.agents import BaseAgent
from google.adk.tools.agent_tool import AgentTool
from google.adk.tools.base_tool import BaseTool
from google.adk.workflow import START, JoinNode, Workflow

from amends.integrations.agents.tools.framework_tools import control_tool, delegating_tool

# No contract applies to these tools, which only steer the run.
_STEERING = frozenset({"transfer_to_agent", "exit_loop", "set_model_response", "finish_task", "adk_handle_model_error"})
# These tools ask the user, or load something into the model's context.
_HARMLESS = frozenset(
    {
        *("get_user_choice", "adk_request_input", "load_memory", "load_artifacts", "load_mcp_resource"),
        *("list_skills", "search_skills", "load_skill", "unload_skill", "load_skill_resource"),
    }
)


def find_nodes(node: Any, visited: set[int] | None = None) -> Iterator[Any]:
    """Yield an agent or a graph, and all agents and nodes below it."""
    visited = set() if visited is None else visited
    if node is None or id(node) in visited:
        return
    visited.add(id(node))
    yield node
    for child in (*_members(node), *map(_find_called, getattr(node, "tools", ()))):
        yield from find_nodes(child, visited)


def has_agent(node: Any) -> bool:
    """Return whether a node is an agent, or a graph with one."""
    return any(isinstance(each, BaseAgent) for each in find_nodes(node))


def is_steering(tool: BaseTool) -> bool:
    """Return whether a tool hands the conversation over or ends an agent's turn."""
    if isinstance(tool, AgentTool):  # A task agent talks to the user, and may return only in a later invocation.
        return bool(tool._defers_response)
    return tool.name in _STEERING and _is_from_adk(tool)


def _is_extended(tool: BaseTool) -> bool:
    """Return whether a tool is an `AgentTool` that runs the user's own code, which may have effects."""
    own = (kind for kind in type(tool).__mro__ if "run_async" in vars(kind) and "_amends_records" not in vars(kind))
    return isinstance(tool, AgentTool) and not next(own).__module__.startswith("google.adk.")


def find_function(tool: BaseTool) -> Callable[..., Any] | None:
    """Return the user's function of a tool, or the stand-in for one of ADK's own."""
    if is_steering(tool) or (tool.name in _HARMLESS and _is_from_adk(tool)):
        return control_tool
    if (isinstance(tool, AgentTool) and not _is_extended(tool)) or _has_only_agents(_find_called(tool)):
        return delegating_tool
    return getattr(tool, "func", None)


def _members(node: Any) -> list[Any]:
    return [*getattr(node, "sub_agents", ()), *getattr(getattr(node, "graph", None), "nodes", ())]


def _find_called(tool: Any) -> Any:
    """Return the agent or the node that a tool runs, or None."""
    if isinstance(tool, AgentTool):
        return tool.agent
    return getattr(tool, "node", None) if isinstance(tool, BaseTool) and _is_from_adk(tool) else None


def _has_only_agents(node: Any) -> bool:
    """Return whether a node is a graph without function nodes, whose side effects amends could not see."""
    return isinstance(node, Workflow) and all(
        each is START or isinstance(each, BaseAgent | JoinNode) or _has_only_agents(each) for each in _members(node)
    )


def _is_from_adk(tool: BaseTool) -> bool:
    return str(getattr(getattr(tool, "func", tool), "__module__", "")).startswith("google.adk.")
