"""Finds the graphs that a protected graph's tools and nodes call, before the run and while it runs."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from langgraph.pregel import Pregel

from amends.integrations._patching import patch
from amends.integrations.agents import Protection
from amends.integrations.agents.protection import find_parent
from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.framework_tools import AgentTools
from amends.integrations.langchain.nodes import GraphCopier, is_protected
from amends.integrations.langchain.own_tools import list_sub_agents
from amends.integrations.langchain.results import LangChainAdapter
from amends.integrations.langchain.tool_hook import body_of

AnyGraph = Pregel[Any, Any, Any, Any]


def find_inner(copier: GraphCopier) -> tuple[list[AgentTools], list[Protection]]:
    """Return the tools of the unprotected graphs that a copied graph is known to call, and the others' protections."""
    inner: list[AgentTools] = []
    protections = list(copier.protections)
    seen = set[tuple[str | None, int]]()
    copiers = [copier]
    for each in copiers:  # The list grows.
        for caller, graph in _find_called_graphs(each):
            if (caller, id(graph)) in seen:  # It can be the child of one tool, and be stopped in another.
                continue
            seen.add((caller, id(graph)))
            copiers.append(other := GraphCopier())
            if is_protected(graph):
                protections.append(graph.protection)
            else:
                other.copy_graph(graph)
                inner.append(replace(other.describe(caller), needs_child=True))
                protections += other.protections
    return inner, protections


def _find_called_graphs(copier: GraphCopier) -> Iterator[tuple[str | None, Any]]:
    yield from ((None, graph) for graph in copier.called_graphs)
    for name, tool in copier.tools.items():
        function = body_of(tool)
        graphs = [*list_sub_agents(function), *find_agents(inspect.unwrap(function), Pregel)]
        yield from ((name, graph) for graph in graphs if isinstance(graph, Pregel))


class Unwatched:
    """A base class that runs a graph as LangGraph does, without the overrides of the graph's own class."""

    stream: Callable[..., Any]
    astream: Callable[..., Any]


@functools.cache
def watch_inner_graphs(as_child: Callable[[AnyGraph, Protection], AnyGraph | None]) -> None:
    """Run each unprotected graph that is started inside a protected one as the copy that `as_child` returns, if any.

    This wraps LangGraph's own methods, because a tool can build its graph while it runs. Other runs are unaffected.
    """

    def start(name: str, original: Callable[..., Any], graph: AnyGraph, /, *args: Any, **options: Any) -> Any:
        parent = None if is_protected(graph) else find_parent(LangChainAdapter)
        if parent is None or (child := as_child(graph, parent)) is None:
            return original(graph, *args, **options)
        return getattr(child, name)(*args, **options)

    for name in ("stream", "astream"):
        setattr(Unwatched, name, getattr(Pregel, name))
        patch((Pregel, name, functools.partial(start, name)))
