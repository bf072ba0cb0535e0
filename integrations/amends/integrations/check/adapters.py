"""Calls the `protect` that fits an agent, so that the check judges an unprotected agent by the rules of a run."""

from __future__ import annotations

import importlib
import logging
from typing import Any

from amends.tools.contracts.catalog import Catalog

# The adapter of each kind of agent, by the package and the name of one of its base classes.
_ADAPTERS = {
    ("agent_framework", "Agent"): "agent_framework",
    ("agents", "Agent"): "openai_agents",
    ("crewai", "Agent"): "crewai",
    ("crewai", "Crew"): "crewai",
    ("google.adk", "BaseAgent"): "google_adk",
    ("google.adk", "Runner"): "google_adk",
    ("langgraph", "Pregel"): "langchain",
    ("llama_index", "AgentWorkflow"): "llama_index",
    ("llama_index", "BaseWorkflowAgent"): "llama_index",
    ("pydantic_ai", "AbstractAgent"): "pydantic_ai",
    ("strands", "Agent"): "strands",
}


def find_adapter(agent: object) -> str | None:
    """Return the module in `amends.integrations` that protects an agent, or None. No framework is imported."""
    for base in type(agent).__mro__:
        for (package, name), adapter in _ADAPTERS.items():
            if base.__name__ == name and f"{base.__module__}.".startswith(f"{package}."):
                return adapter
    return None


def protect_with(adapter: str, agent: object, catalog: Catalog) -> Any:
    """Return the result of an adapter's `protect`, or raise its error. Some adapters change the agent in place."""
    protect = importlib.import_module(f"amends.integrations.{adapter}").protect
    if adapter == "google_adk":
        runners = importlib.import_module("google.adk.runners")
        agent = agent if isinstance(agent, runners.Runner) else runners.InMemoryRunner(agent)
    logger = logging.getLogger("amends.integrations.agents")
    level = logger.level
    logger.setLevel(logging.ERROR)  # the report repeats what its warnings say
    try:
        return protect(agent, contracts=[catalog])
    finally:
        logger.setLevel(level)
