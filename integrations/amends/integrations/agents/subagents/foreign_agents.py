"""Reports the unprotected agents of other frameworks that a tool's code names. It imports no framework.

No hook sees the calls of such an agent. If the tool declares that it has no effect, nothing else answers for them.
"""

from __future__ import annotations

import inspect
import logging
from abc import ABC
from collections.abc import Callable
from typing import Any

from amends.integrations.agents.delegation import find_agents

logger = logging.getLogger(__name__)

# The classes that `protect` takes, by the start of their module and their name, with the `name` of their adapter.
_FRAMEWORKS = {
    ("langgraph.", "Pregel"): "LangChain",
    ("agents.agent.", "AgentBase"): "OpenAI Agents",
    ("pydantic_ai.", "AbstractAgent"): "Pydantic AI",
    ("crewai.", "Crew"): "CrewAI",
    ("crewai.", "BaseAgent"): "CrewAI",
    ("agent_framework.", "BaseAgent"): "Agent Framework",
    ("google.adk.", "Runner"): "Google ADK",
    ("llama_index.", "AgentWorkflow"): "LlamaIndex",
    ("llama_index.", "BaseWorkflowAgent"): "LlamaIndex",
    ("strands.", "Agent"): "Strands",
}


def warn_of_foreign_agents(tool: str, function: Callable[..., Any], own_framework: str) -> None:
    """Log a warning if the function of a tool without effects names an unprotected agent of another framework."""
    agents = find_agents(inspect.unwrap(function) if inspect.isfunction(function) else function, _AnyAgent)
    unprotected = (each for each in agents if inspect.getattr_static(each, "protection", None) is None)
    for framework in sorted({_find_framework(type(each)) for each in unprotected} - {own_framework}):
        logger.warning(
            "%s names an unprotected %s agent, and declares no effect of its own. amends records only the decorated "
            "tools and intercepted requests of that agent, so a rollback leaves its other effects. Give it its own "
            "`protect`.",
            tool,
            framework,
        )


def _find_framework(kind: type) -> str:
    for base in kind.__mro__:
        for (module, name), framework in _FRAMEWORKS.items():
            if base.__name__ == name and f"{base.__module__}.".startswith(module):
                return framework
    return ""


class _AnyAgent(ABC):  # noqa: B024 - it only matches classes
    """A virtual base class of the agents of all frameworks."""

    @classmethod
    def __subclasshook__(cls, other: type) -> bool:
        return bool(_find_framework(other))
