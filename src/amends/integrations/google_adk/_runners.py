"""Lets amends see the runners that are built from a protected app, and those that a protected agent's tools use.

A plugin is not enough, because it misses a cancellation and takes a closed stream for a success. Three methods of
`Runner` are therefore wrapped. Elsewhere, they behave as before.
"""

from __future__ import annotations

import contextvars
import copy
import functools
from collections.abc import AsyncIterator, Callable
from typing import Any

from google.adk.runners import Runner

from amends.integrations import _in_place
from amends.integrations._patching import patch
from amends.integrations.agents import Adapter, Protection
from amends.integrations.agents.protection import find_parent

RunChild = Callable[[Any, Protection, Callable[..., Any], dict[str, Any]], AsyncIterator[Any]]


@functools.cache
def watch_runners(
    adapter_class: type[Adapter], run_child: RunChild, protect: Callable[[Runner, Protection], None]
) -> None:
    """From now on, call `run_child(runner, protection, run_async, kwargs)` for an unprotected runner inside a tool.

    `runner` is a copy with its own list of plugins, and `run_async` is its unwrapped method. `protect` is called
    with each new runner of a protected app.
    """

    def init(plain_init: Callable[..., None], self: Runner, /, *args: Any, **kwargs: Any) -> None:
        plain_init(self, *args, **kwargs)
        if _in_place.is_protected(self.app):
            protect(self, self.app.protection)

    def run_async(plain_run_async: Callable[..., Any], self: Runner, **kwargs: Any) -> Any:
        if _in_place.is_protected(self) or (parent := find_parent(adapter_class)) is None:
            return plain_run_async(self, **kwargs)
        inner = copy.copy(self)
        inner.plugin_manager = copy.copy(self.plugin_manager)
        inner.plugin_manager.plugins = list(self.plugin_manager.plugins)
        return run_child(inner, parent, functools.partial(plain_run_async, inner), kwargs)

    def run(plain_run: Callable[..., Any], self: Runner, **kwargs: Any) -> Any:
        is_watched = _in_place.is_protected(self) or find_parent(adapter_class) is not None
        return plain_run(_with_callers_workflow(self) if is_watched else self, **kwargs)

    patch((Runner, "__init__", init), (Runner, "run", run), (Runner, "run_async", run_async))


def _with_callers_workflow(runner: Any) -> Any:
    """Return a copy that stays in the caller's workflow, although `run` starts a thread with an empty context."""
    carried = [item for item in contextvars.copy_context().items() if item[0].name.startswith("amends_")]

    def run_async(**kwargs: Any) -> Any:
        for variable, value in carried:
            variable.set(value)
        return runner.run_async(**kwargs)

    other = copy.copy(runner)
    other.run_async = run_async
    return other
