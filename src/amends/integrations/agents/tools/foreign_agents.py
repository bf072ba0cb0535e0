"""Reports the unprotected agents of other frameworks that a tool may run.

No hook sees the calls of such an agent. If the tool declares that it has no effect, nothing else answers for them.
"""

from __future__ import annotations

import functools
import inspect
import logging
from abc import ABC
from collections.abc import Callable
from typing import Any

from amends.integrations.agents.tools.delegation import find_agents
from amends.integrations.agents.tools.frameworks import find_framework, list_loaded

logger = logging.getLogger(__name__)


def warn_of_foreign_agents(tool: str, function: Callable[..., Any], own_framework: str) -> None:
    """Log a warning if the function of a tool without effects names an unprotected agent of another framework."""
    agents = find_agents(inspect.unwrap(function) if inspect.isfunction(function) else function, _AnyAgent)
    unprotected = (each for each in agents if inspect.getattr_static(each, "protection", None) is None)
    frameworks = (find_framework(type(each)) for each in unprotected)
    for framework in sorted({each.name for each in frameworks if each is not None} - {own_framework}):
        logger.warning(
            "%s names an unprotected %s agent, and declares no effect of its own. amends records only the decorated "
            "tools and intercepted requests of that agent, so a rollback leaves its other effects. Give it its own "
            "`protect`.",
            tool,
            framework,
        )


def warn_of_loaded_frameworks(own_framework: str) -> None:
    """Log a warning, once for each other framework in the process. Call it after a tool without effects has run.

    A tool can build an agent or look one up, so its code need not name it. Only a change to the other framework's
    classes could tell whether it has, and `protect` leaves those alone.
    """
    for each in list_loaded():
        if each.name != own_framework:
            _warn_of_loaded_framework(each.name)


@functools.cache
def _warn_of_loaded_framework(framework: str) -> None:
    logger.warning(
        "this process also uses %s, and amends cannot see whether a tool that declares no effect runs one of its "
        "agents. If one does, give that agent its own `protect`, or else a rollback leaves its effects.",
        framework,
    )


class _AnyAgent(ABC):  # noqa: B024 - it only matches classes
    """A virtual base class of the agents of all frameworks."""

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return find_framework(other) is not None
