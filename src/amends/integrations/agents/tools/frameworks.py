"""Recognises the agents of the supported frameworks without importing any of them."""

from __future__ import annotations

import sys
from typing import NamedTuple


class Framework(NamedTuple):
    """A framework that has an adapter.

    Attributes:
        name: The `name` of its `Adapter`.
        adapter: The module in `amends.integrations` that protects its agents.
        package: The package that defines its classes.
        module: A module that is loaded whenever one of its agents exists.
        classes: The names of the base classes of its agents. `module` has the first of them.
        marker: The name of a class that they also derive from, if an application could well use the other names.
    """

    name: str
    adapter: str
    package: str
    module: str
    classes: tuple[str, ...]
    marker: str = "object"


_FRAMEWORKS = (
    Framework("Agent Framework", "agent_framework", "agent_framework", "agent_framework", ("Agent",)),
    Framework("CrewAI", "crewai", "crewai", "crewai", ("Agent", "Crew")),
    Framework("Google ADK", "google_adk", "google.adk", "google.adk.agents", ("BaseAgent", "Runner")),
    Framework("LangChain", "langchain", "langgraph", "langgraph.pregel", ("Pregel",)),
    Framework(
        "LlamaIndex",
        "llama_index",
        "llama_index",
        "llama_index.core.agent.workflow",
        ("AgentWorkflow", "BaseWorkflowAgent"),
    ),
    Framework("OpenAI Agents", "openai_agents", "agents", "agents", ("Agent",), marker="AgentBase"),
    Framework("Pydantic AI", "pydantic_ai", "pydantic_ai", "pydantic_ai.agent", ("AbstractAgent",)),
    Framework("Strands", "strands", "strands", "strands", ("Agent",)),
)


def find_framework(kind: type) -> Framework | None:
    """Return the framework of a class of agents, or None for any other class."""
    for base in kind.__mro__:
        for each in _FRAMEWORKS:
            if base.__name__ in each.classes and f"{base.__module__}.".startswith(f"{each.package}."):
                return each if any(other.__name__ == each.marker for other in base.__mro__) else None
    return None


def list_loaded() -> list[Framework]:
    """Return the frameworks whose agents this process has imported."""
    found = ((each, getattr(sys.modules.get(each.module), "__dict__", {}).get(each.classes[0])) for each in _FRAMEWORKS)
    return [each for each, kind in found if isinstance(kind, type) and find_framework(kind) is each]
