"""Finds the `ToolNode`s of a compiled graph, and copies the nodes that lead to them."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from typing import Any

from langchain_core.runnables import RunnableSequence, RunnableWithFallbacks
from langchain_core.runnables.base import RunnableBindingBase
from langchain_core.tools import BaseTool
from langgraph.prebuilt import ToolNode
from langgraph.pregel import Pregel

from amends.integrations._extras import require_names
from amends.integrations.agents import NotProtected, Protection
from amends.integrations.agents.tools.delegation import find_agents, find_delegates
from amends.integrations.agents.tools.framework_tools import AgentTools
from amends.integrations.langchain.progress import NodePath
from amends.integrations.langchain.tool_hook import function_of, hooked_node, is_hooked

_LIMITS = frozenset({"ModelCallLimitMiddleware", "ToolCallLimitMiddleware"})


def is_protected(graph: object) -> bool:
    return isinstance(inspect.getattr_static(graph, "protection", None), Protection)


class GraphCopier:
    """Copies a graph with its `ToolNode`s hooked, and collects what it finds on the way."""

    def __init__(self, protection: Callable[[], Protection] | None = None) -> None:
        self._protection = protection or _never_run
        self.called_graphs: list[Any] = []
        self.protections: list[Protection] = []  # of the subgraphs that have their own
        self.tools: dict[str, BaseTool] = {}
        self.needs_approval: set[str] = set()
        self.limits: set[NodePath] = set()
        self.routing: set[NodePath] = set()
        self.tools_by_graph: dict[NodePath, set[str]] = {}
        self.found_tool_node = False
        self._path: NodePath = ()
        self._functions: list[object] = []  # of the nodes

    def copy_graph[Graph: Pregel[Any, Any, Any, Any]](self, graph: Graph) -> Graph:
        # `Pregel.copy` would drop attributes that `compile` sets afterwards, such as the output mapper.
        copied = copy.copy(graph)
        branches = getattr(getattr(graph, "builder", None), "branches", {})
        self.routing.update((*self._path, name) for name, its_branches in branches.items() if its_branches)
        copied.nodes = {name: self._copy_node(name, node) for name, node in graph.nodes.items()}
        return copied

    def add_node_tools(self) -> bool:
        """Add the tools that the nodes' own code names. Return whether there are any, or any decorated functions."""
        kind: type[Any] = BaseTool
        self.tools |= {tool.name: tool for each in self._functions for tool in find_agents(each, kind)}
        return bool(self.tools) or any(find_delegates(each, Protection) for each in self._functions)

    def describe(self, caller: str | None = None) -> AgentTools:
        """Return the tools that were found."""
        functions = {name: function_of(tool) for name, tool in self.tools.items()}
        schemas = {name: _schema_of(tool) for name, tool in self.tools.items()}
        return AgentTools(functions, schemas, self.needs_approval, caller)

    def _copy_node(self, name: str, node: Any) -> Any:
        middleware = getattr(inspect.getattr_static(node.bound, "func", None), "__self__", None)
        kinds = {kind.__name__ for kind in type(middleware).__mro__}
        if "HumanInTheLoopMiddleware" in kinds:
            require_names("langchain", "interrupt_on", on=middleware)
        self.needs_approval.update(getattr(middleware, "interrupt_on", ()))
        self._path = (*self._path, name)
        if kinds & _LIMITS:
            self.limits.add(self._path)
        bound = self._copy_runnable(node.bound)
        self._path = self._path[:-1]
        if bound is not node.bound:
            return node.copy({"bound": bound, "subgraphs": None})
        self._functions += [inspect.getattr_static(bound, name, None) for name in ("func", "afunc")]
        for subgraph in node.subgraphs:  # The node's function calls them.
            if is_protected(subgraph) or (isinstance(subgraph, Pregel) and _has_tool_node(subgraph)):
                self.found_tool_node = True
                self.called_graphs.append(subgraph)
        return node

    def _copy_runnable(self, runnable: Any) -> Any:
        """Return a hooked copy, or `runnable` itself if it can contain nothing to hook."""
        if is_protected(runnable):
            self.found_tool_node = True
            self.protections.append(runnable.protection)
            return runnable
        if isinstance(runnable, ToolNode) and not is_hooked(runnable):
            self.found_tool_node = True
            self.tools.update(runnable.tools_by_name)
            for depth in range(1, len(self._path)):
                self.tools_by_graph.setdefault(self._path[:depth], set()).update(runnable.tools_by_name)
            return hooked_node(runnable, self._protection)
        if isinstance(runnable, Pregel):
            return self.copy_graph(runnable)
        if isinstance(runnable, RunnableBindingBase):
            return self._copy_fields(runnable, "bound")
        if isinstance(runnable, RunnableWithFallbacks):
            return self._copy_fields(runnable, "runnable", "fallbacks")
        if isinstance(runnable, RunnableSequence):
            return self._copy_fields(runnable, "first", "middle", "last")
        if isinstance(runnable, list | tuple):
            parts = [self._copy_runnable(part) for part in runnable]
            return runnable if all(new is old for new, old in zip(parts, runnable, strict=True)) else parts
        return runnable

    def _copy_fields(self, runnable: Any, *names: str) -> Any:
        fields = {name: self._copy_runnable(getattr(runnable, name)) for name in names}
        unchanged = all(value is getattr(runnable, name) for name, value in fields.items())
        return runnable if unchanged else runnable.model_copy(update=fields)


def _has_tool_node(graph: Pregel[Any, Any, Any, Any]) -> bool:
    copier = GraphCopier()
    copier.copy_graph(graph)
    return copier.found_tool_node


def _never_run() -> Protection:
    raise NotProtected("This copy of a graph was made only to list its tools.")


def _schema_of(tool: BaseTool) -> dict[str, Any]:
    if isinstance(tool.args_schema, dict):
        return tool.args_schema
    return {"type": "object", "properties": tool.args}
