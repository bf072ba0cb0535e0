"""Helpers for the adapters that protect an agent in place, by giving it a subclass of its own class.

A wrapper would be bypassed by every reference to the agent that already exists, such as `agent.as_tool()`.
"""

from __future__ import annotations

import json
from typing import Any, cast

from amends.integrations.agents import NotProtected, Options

# The options that apply to any tool. The others describe one agent's task, or name its tools.
_INHERITED = ("contracts", "unclassified", "pause", "resolve_within", "report_within", "runtime")


def require_unprotected(target: object) -> None:
    """Raise NotProtected if `protect` has already changed `target`."""
    if is_protected(target):
        raise NotProtected(f"This {type(target).__name__} is already protected. Call protect() once for each agent.")


def is_protected(target: object) -> bool:
    return hasattr(target, "protection")


def replace_class(target: object, subclass: type) -> None:
    """Make `target` an instance of `subclass`, under the old name: frameworks use it in traces and saved state."""
    for name in ("__name__", "__qualname__", "__module__"):
        setattr(subclass, name, getattr(type(target), name))
    object.__setattr__(target, "__class__", subclass)


def sub_agent_options(options: Options) -> Options:
    """Return the options for a sub-agent that the user did not protect separately."""
    return cast(Options, {name: value for name, value in options.items() if name in _INHERITED})


def parse_result(text: str) -> Any:
    """Return the object or list that a framework turned into JSON. Other text, such as "007", stays text."""
    if text.startswith(("{", "[")):
        try:
            return json.loads(text)
        except (ValueError, RecursionError):
            pass
    return text
