"""Read what `protect` knows about an agent, so that the check agrees with a run."""

from __future__ import annotations

from amends.integrations.agents import Protection
from amends.integrations.agents.delegation import find_delegates
from amends.integrations.check.framework_tools import FrameworkTool, find_tools
from amends.tools.contracts.catalog import Catalog
from amends.tools.definition.tool import Tool


def tools_and_contracts(agent: object) -> tuple[list[FrameworkTool], Catalog | None]:
    """Return an agent's tools and, if it is protected, its contracts."""
    found, protection = find_tools(agent), getattr(agent, "protection", None)
    if not isinstance(protection, Protection):
        return found, None
    known, catalog = tools_of_protection(protection)
    names = {tool.name for tool in known}
    return [*known, *(tool for tool in found if tool.name not in names)], catalog


def tools_of_protection(protection: Protection) -> tuple[list[FrameworkTool], Catalog]:
    """Return the tools that a protection knows at the start, and its contracts."""
    toolbox = protection._toolbox
    tools = [FrameworkTool(name, toolbox._schemas.get(name), known.function) for name, known in toolbox._tools.items()]
    return tools, toolbox._catalog


def delegates_of(tool: FrameworkTool) -> tuple[list[Tool], list[Protection]]:
    """Return the decorated tools and protected agents that a tool's function calls. They record themselves."""
    found = find_delegates(tool.function, Protection)
    return [each for each in found if isinstance(each, Tool)], [each for each in found if isinstance(each, Protection)]
