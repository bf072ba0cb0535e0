"""Calls the `protect` that fits an agent, so that the check judges an unprotected agent by the rules of a run."""

from __future__ import annotations

import importlib
import logging
from typing import Any

from amends.integrations.agents.tools.frameworks import find_framework
from amends.tools.contracts.catalog import Catalog


def find_adapter(agent: object) -> str | None:
    """Return the module in `amends.integrations` that protects an agent, or None. No framework is imported."""
    framework = find_framework(type(agent))
    return None if framework is None else framework.adapter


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
        protected = protect(agent, contracts=[catalog])
        if adapter == "langchain" and not protected.protection.list_tools():
            protect(agent)  # with contracts, it only logs that it finds nothing to record
        return protected
    finally:
        logger.setLevel(level)
