"""Makes an unprotected crew or agent a child workflow when a protected crew's tool kicks it off.

A tool may build its crew when it runs, so the kickoff methods of the classes are wrapped. Elsewhere, they behave as
before.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from crewai import Agent, Crew
from crewai.utilities.agent_utils import is_inside_event_loop

from amends.integrations._patching import patch
from amends.integrations.agents import Protection
from amends.integrations.agents.protection import find_parent
from amends.integrations.crewai._hooks import CrewAIAdapter, clearing_caches_on_failure, recording


@functools.cache
def watch_kickoffs() -> None:
    """Wrap the methods that all other kickoff methods call."""
    for kind, name in ((Crew, "akickoff"), (Agent, "kickoff_async")):
        patch((kind, "kickoff", _kickoff), (kind, name, _kickoff_async))


def _find_parent(target: Any) -> Protection | None:
    # A streaming kickoff calls the same method again with `stream` off.
    if "protection" in vars(target) or (isinstance(target, Crew) and target.stream):
        return None
    return find_parent(CrewAIAdapter)


def _kickoff(plain: Callable[..., Any], self: Any, /, *args: Any, **kwargs: Any) -> Any:
    # Inside an event loop, an agent returns the coroutine of `kickoff_async`.
    if (parent := _find_parent(self)) is None or (isinstance(self, Agent) and is_inside_event_loop()):
        return plain(self, *args, **kwargs)
    with clearing_caches_on_failure(), parent.for_child().run() as run, recording(run, parent, self):
        return run.finish(plain(self, *args, **kwargs))


async def _kickoff_async(plain: Callable[..., Any], self: Any, /, *args: Any, **kwargs: Any) -> Any:
    if (parent := _find_parent(self)) is None:
        return await plain(self, *args, **kwargs)
    with clearing_caches_on_failure():
        async with parent.for_child().run() as run:
            with recording(run, parent, self):
                return run.finish(await plain(self, *args, **kwargs))
