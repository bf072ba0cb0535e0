"""Read what `protect` knows about an agent, so that the check agrees with a run."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

from amends.inspection.check.adapters import find_adapter, protect_with
from amends.inspection.check.framework_tools import FrameworkTool, find_tools
from amends.integrations.agents import Adapter, NotProtected, Protection
from amends.integrations.agents.tools.delegation import find_delegates, is_from_framework
from amends.integrations.agents.tools.framework_tools import is_stand_in
from amends.integrations.agents.tools.toolbox import KnownTool, Route
from amends.schemas._record import Record
from amends.schemas.contract import Effect
from amends.tools.contracts.catalog import Catalog


class CheckedAgent(Record):
    """An agent or a list of tools, with the protection that decides about each tool.

    Attributes:
        refusal: Why `protect` does not accept the agent, or "".
    """

    protection: Protection
    tools: list[FrameworkTool]
    refusal: str = ""

    @property
    def catalog(self) -> Catalog:
        return self.protection._toolbox._catalog

    def resolve(self, tool: FrameworkTool) -> KnownTool:
        """Return how a run would treat a tool. Raises ContractError if its contract does not fit it."""
        return self.protection._toolbox._resolve(tool.name, tool.function, tool.schema)

    def list_refused_callers(self) -> list[str]:
        """Return the tools that call an unprotected agent which a run would stop."""
        return self.protection._toolbox.stopped_callers


def inspect_agents(value: object, catalog: Catalog) -> Iterator[CheckedAgent]:
    """Yield an agent, or the agents and the other members of a list. `catalog` applies to those not yet protected."""
    if isinstance(value, list | tuple) and (agents := [each for each in value if is_agent(each)]):
        yield from (_inspect(each, catalog) for each in agents)
        value = [each for each in value if not is_agent(each)]
    yield _inspect(value, catalog)


def list_own_tools(value: object) -> list[FrameworkTool]:
    """Return the tools of an agent and its sub-agents, or of a list, without the framework's control tools."""
    tools: list[FrameworkTool] = []
    for agent in inspect_agents(value, Catalog()):
        for each in (agent, *map(inspect_protection, _with_sub_agents(agent.protection)[1:])):
            tools += [tool for tool in each.tools if is_own_tool(each.resolve(tool))]
    return tools


def is_own_tool(known: KnownTool) -> bool:
    """Return false for a framework's control tool, and for a tool that is known to do nothing but delegate."""
    if is_stand_in(known.function):
        return known.entry.effect is not Effect.NONE
    return known.route is not Route.DELEGATING or not (known.entry.has_contract or is_from_framework(known.function))


def inspect_protection(protection: Protection) -> CheckedAgent:
    """Return the tools that a protection knows at the start."""
    return CheckedAgent(protection, [FrameworkTool(*tool) for tool in protection.list_tools()])


def find_protected_agents(tool: FrameworkTool) -> list[Protection]:
    """Return the protected agents that a tool's function calls. They record themselves."""
    return [each for each in find_delegates(tool.function, Protection) if isinstance(each, Protection)]


def _inspect(agent: object, catalog: Catalog) -> CheckedAgent:
    found = find_tools(agent)
    protection = _find_protection(agent)
    refusal = ""
    if protection is None and (adapter := find_adapter(agent)):
        try:
            protection = protect_with(adapter, agent, catalog).protection
        except (NotProtected, ImportError) as error:
            refusal = error.message if isinstance(error, NotProtected) else str(error)
    if protection is None:
        return CheckedAgent(Protection(Adapter(), {}, {"contracts": [catalog]}), found, refusal)
    # A run meets other tools only when it calls them, such as those of a toolset, or never, if the provider hosts them.
    tools = inspect_protection(protection).tools
    known = [tool for each in _with_sub_agents(protection) for tool in inspect_protection(each).tools]
    return CheckedAgent(protection, [*tools, *(tool for tool in found if not is_among(tool, known))])


def _with_sub_agents(protection: Protection) -> list[Protection]:
    found = [protection]
    for each in found:  # The list grows.
        called = [agent for tool in inspect_protection(each).tools for agent in find_protected_agents(tool)]
        found += [other for other in dict.fromkeys((*each.sub_agents, *called)) if other not in found]
    return found


def is_among(tool: FrameworkTool, known: list[FrameworkTool]) -> bool:
    """Compare functions too, because a framework may show the model another name than the tool's own."""
    function = tool.function and inspect.unwrap(tool.function)
    return any(
        each.name == tool.name or (each.function is not None and inspect.unwrap(each.function) == function)
        for each in known
    )


def _find_protection(agent: object) -> Protection | None:
    protection = getattr(agent, "protection", None)
    return protection if isinstance(protection, Protection) else None


def is_agent(value: object) -> bool:
    return _find_protection(value) is not None or find_adapter(value) is not None
