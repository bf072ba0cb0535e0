"""Finds the declared tools and protected agents that a function's body refers to, without running any user code.

Such a wrapper may also have effects of its own, so it still needs a contract. The references tell which tools an option
that names the wrapper applies to, and which tools a gate checks.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType, MethodType

from amends.schemas.contract import Effect
from amends.tools.definition.tool import Tool

_DEPTH_MAX = 3
_FRAMEWORKS = frozenset(
    {"agent_framework", "agents", "amends", "crewai", "deepagents", "google", "langchain", "langchain_core"}
    | {"langchain_mcp_adapters", "langgraph", "llama_index", "pydantic_ai", "strands"}
)


def find_delegates(function: object, agent_type: type) -> list[object]:
    """Return the tools with side effects, and the instances of `agent_type`, that `function` may call."""
    home = getattr(getattr(function, "func", function), "__module__", None)
    found = _search(function, agent_type, home, _DEPTH_MAX, set())
    return list({id(each): each for each in found}.values())


def find_agents[T](function: object, kind: type[T]) -> list[T]:
    """Return a framework's agents that `function` names, whether or not they are protected."""
    return [each for each in find_delegates(function, kind) if isinstance(each, kind)]


def is_from_framework(function: object) -> bool:
    """Return whether a function belongs to an agent framework, as the one that runs an agent as a tool does."""
    code = getattr(getattr(function, "func", function), "__globals__", {})
    return str(code.get("__name__")).partition(".")[0] in _FRAMEWORKS


def _search(value: object, agent_type: type, home: object, depth: int, seen: set[int]) -> Iterator[object]:
    # The checks use `type`, because `isinstance` reads `__class__`, which can run a proxy object's code.
    owner: object = None
    if type(value) is functools.partial:
        value = value.func
    if type(value) is MethodType:
        owner = value.__self__
        value = value.__func__
    if type(value) is dict:  # as in `tools_by_name[name].invoke(call)`
        yield from (each for each in list(value.values()) if issubclass(type(each), agent_type))
    if type(value) is not FunctionType:
        yield from (each for each in (_attribute(value, "protection"), value) if issubclass(type(each), agent_type))
        if depth < _DEPTH_MAX:  # a callable object is searched only if it is the tool itself
            return
        value, owner = _attribute(type(value), "__call__"), value
    if type(value) is not FunctionType or id(value) in seen:
        return
    seen.add(id(value))
    tool = value.__dict__.get("tool")
    if type(tool) is Tool:
        if tool.effect is not Effect.NONE:
            yield tool
    elif depth and value.__module__ == home:  # the user's own helpers, not libraries
        for other in _references(value, owner):
            yield from _search(other, agent_type, home, depth - 1, seen)


def _references(function: FunctionType, owner: object) -> Iterator[object]:
    names = sorted(_names(function.__code__))
    held = [owner, *(function.__globals__[name] for name in names if name in function.__globals__)]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable is not assigned yet
            held.append(cell.cell_contents)
    yield from held
    for _ in range(2):  # as in `module.tool` and `self.client.tool`
        held = [found for each in held for name in names if (found := _attribute(each, name)) is not None]
        yield from held


def _names(code: CodeType) -> set[str]:
    return set(code.co_names).union(*(_names(inner) for inner in code.co_consts if isinstance(inner, CodeType)))


def _attribute(value: object, name: str) -> object:
    found = inspect.getattr_static(value, name, None)
    return found.__func__ if type(found) in (staticmethod, classmethod) else found
