"""Lets amends see the runners that a protected agent's tools use, including those that a tool builds when it runs.

ADK has no plugin for all runners, so two methods of `Runner` are wrapped. Elsewhere, they behave as before.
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
def watch_runners(adapter_class: type[Adapter], run_child: RunChild) -> None:
    """From now on, call `run_child(runner, protection, run_async, kwargs)` for an unprotected runner inside a tool.

    `runner` is a copy with its own list of plugins, and `run_async` is its unwrapped method.
    """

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

    patch((Runner, "run", run), (Runner, "run_async", run_async))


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
