"""Lists the inner agents that are known before a run, however deeply they are nested."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

from amends.integrations.agents.protection import Protection
from amends.integrations.agents.tools.framework_tools import AgentTools


def find_inner[Agent](
    called: Iterable[tuple[str | None, Agent]],
    inspect: Callable[[Agent], Protection | tuple[AgentTools, Iterable[tuple[str | None, Agent]]]],
) -> tuple[list[AgentTools], list[Protection]]:
    """Return the `inner` and the `sub_agents` of a `Protection`.

    Args:
        called: The agents that the outer agent calls, each after the name of the tool that does so.
        inspect: Returns an agent's protection if the user has given it one, or else its tools and the agents it calls.
    """
    inner: list[AgentTools] = []
    protections: list[Protection] = []
    agents = list(called)
    seen = set[tuple[str | None, int]]()
    for caller, agent in agents:  # The list grows.
        if (caller, id(agent)) in seen:
            continue
        seen.add((caller, id(agent)))
        found = inspect(agent)
        if not isinstance(found, Protection):
            tools, its_agents = found
            inner.append(replace(tools, caller=caller))
            agents += its_agents
        elif found not in protections:
            protections.append(found)
    return inner, protections
