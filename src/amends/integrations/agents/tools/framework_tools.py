"""Describes the tools of inner agents, and a framework's own control tools.

An adapter marks a control tool by giving one of the stand-ins below as its function, both to `Protection` and in each
`ToolCall`. It must recognise the tool by its type or its code, because a user's tool can have the same name. The tool
then needs no contract, is never blocked and is not recorded. A contract with its exact name still applies, but a
pattern such as `write_*` does not.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any


@dataclass(frozen=True, slots=True)
class AgentTools:
    """The tools of one inner agent. The fields are the `tools`, `schemas` and `gated` of `Protection`.

    `caller` names the tool that runs the agent. If it declares side effects, the agent is no child, and is left out.
    `needs_child` says that the adapter then stops the agent's tools with `NotProtected`.
    """

    functions: Mapping[str, Callable[..., Any] | None]
    schemas: Mapping[str, Any] = field(default_factory=dict)
    gated: Collection[str] = ()
    caller: str | None = None
    needs_child: bool = False


def control_tool(**arguments: Any) -> None:
    """Stand in for a tool that changes only the agent's own state, such as a hand-off or a to-do list."""
    raise TypeError("control_tool only marks a tool, and cannot be called")


def delegating_tool(**arguments: Any) -> None:
    """Stand in for a tool that only runs a sub-agent, whose calls are recorded in a child workflow."""
    raise TypeError("delegating_tool only marks a tool, and cannot be called")


def is_stand_in(function: object) -> bool:
    """Return whether a tool's function marks it as the framework's own."""
    return function is control_tool or function is delegating_tool


def find_origin(function: object) -> str:
    """Return where a function's code is defined, as `module:qualified.name`, or "". No wrapper can copy that."""
    function = getattr(function, "__func__", function)
    if not isinstance(function, FunctionType):
        return ""
    return f"{function.__globals__.get('__name__')}:{function.__code__.co_qualname}"


def read_closure(function: Any, name: str) -> Any:
    """Return the value of a variable that a function has captured, or None."""
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    return cells[name].cell_contents if name in cells else None
