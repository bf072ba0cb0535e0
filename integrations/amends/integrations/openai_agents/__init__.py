"""Protects an agent of the OpenAI Agents SDK."""

from __future__ import annotations

from typing import TypeVar, Unpack, cast

from amends.integrations._extras import needs_extra
from amends.integrations.agents import NotProtected, Options

with needs_extra("openai-agents"):
    from agents import Agent

    from amends.integrations.openai_agents._agents import Guard, guard_of
    from amends.integrations.openai_agents._runner import install_runner

__all__ = ["protect"]

_Context = TypeVar("_Context")


def protect(agent: Agent[_Context], **options: Unpack[Options]) -> Agent[_Context]:
    """Return a copy of `agent` whose runs are workflows. Run it with `Runner`, like any agent.

    The agents that it hands off to share its workflow, and those that it calls as tools run as child workflows.
    The copy's `last_run` holds the workflow id, the outcome and the rollback report of its latest run.
    """
    if not isinstance(agent, Agent):
        raise TypeError(f"protect() needs an agents.Agent, not {type(agent).__name__}.")
    if guard_of(agent):
        raise NotProtected(f"The agent {agent.name!r} is already protected. Pass all options to one protect() call.")
    protected = Guard(agent, options).root
    install_runner()
    return cast("Agent[_Context]", protected)
