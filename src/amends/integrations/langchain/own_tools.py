"""Recognises the control tools of LangChain, LangGraph's multi-agent libraries and deepagents by their code.

A tool that is not recognised, as after a release that moves it, is an ordinary tool without a contract.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from langchain_core.runnables.base import RunnableBindingBase
from langchain_core.tools import BaseTool
from langgraph.pregel import Pregel

from amends.integrations.agents.tools.framework_tools import control_tool, delegating_tool, find_origin, read_closure

_CONTROL = re.compile(
    r"langchain\.agents\.middleware\.todo:_?a?write_todos"
    r"|langchain\.agents\.middleware\.tool_search:.*\.<locals>\.a?(search|call_tool)"
    r"|langgraph_(swarm|supervisor)\.handoff:.*\.<locals>\.(handoff_to_agent|forward_message)"
)
_FILES = re.compile(r"deepagents\.middleware\.filesystem:FilesystemMiddleware\._create_\w+_tool\.<locals>\.\w+")
_COMPACT = re.compile(r"deepagents\.middleware\.summarization:.*\.<locals>\.a?sync_compact")
_TASK = re.compile(r"deepagents\.middleware\.subagents:_build_task_tool\.<locals>\.a?task")


def find_stand_in(tool: BaseTool) -> Callable[..., Any] | None:
    """Return the stand-in for a framework's tool that has no effect outside the graph's state, or None."""
    functions = filter(None, (getattr(tool, "func", None), getattr(tool, "coroutine", None)))
    found = {_find_stand_in(function) for function in functions}
    return found.pop() if len(found) == 1 else None


def _find_stand_in(function: object) -> Callable[..., Any] | None:
    origin = find_origin(function)
    if _TASK.fullmatch(origin):
        # Any other runnable, such as a function or a remote graph, may have effects that amends cannot see.
        runnables = list_sub_agents(function)
        return delegating_tool if runnables and all(isinstance(each, Pregel) for each in runnables) else None
    if _FILES.fullmatch(origin):
        is_control = _is_in_state(getattr(read_closure(function, "self"), "backend", None))
    elif _COMPACT.fullmatch(origin):  # it saves the conversation through the backend
        summarization = getattr(read_closure(function, "mw"), "_summarization", None)
        is_control = _is_in_state(getattr(summarization, "_backend", None))
    else:
        is_control = _CONTROL.fullmatch(origin) is not None
    return control_tool if is_control else None


def list_sub_agents(function: object) -> list[Any]:
    """Return the runnables that the function of deepagents' `task` tool can start."""
    runnables = read_closure(function, "subagent_graphs") if _TASK.fullmatch(find_origin(function)) else None
    return [each.bound if isinstance(each, RunnableBindingBase) else each for each in (runnables or {}).values()]


def _is_in_state(backend: Any) -> bool:
    """Return whether a deepagents backend keeps all files in the graph's state. A subclass may do more."""
    kind = f"{type(backend).__module__}:{type(backend).__qualname__}"
    if kind == "deepagents.backends.composite:CompositeBackend":
        return all(map(_is_in_state, (backend.default, *backend.routes.values())))
    return kind == "deepagents.backends.state:StateBackend"
