"""Connects the hooks that stay on an agent to its runs, which can belong to different protections."""

from __future__ import annotations

from collections.abc import Collection
from typing import Unpack
from weakref import WeakSet

from amends.integrations.agents.base.adapter import Adapter
from amends.integrations.agents.protection import Protection, RunArguments, find_parent
from amends.integrations.agents.run import Run
from amends.integrations.agents.state.context import list_enclosing


class AgentRuns:
    """The runs of one agent.

    Args:
        own: The agent's protection, or None if it is only ever protected as a child.
        is_automatic: The user has not protected the agent, so inside another agent it takes that one's options.
    """

    def __init__(self, adapter: type[Adapter], own: Protection | None = None, *, is_automatic: bool = True) -> None:
        self.own = own
        self.is_automatic = is_automatic
        self._adapter = adapter
        self._runs: WeakSet[Run] = WeakSet()

    def __deepcopy__(self, memo: object) -> AgentRuns:
        return self  # frameworks copy agents together with their hooks

    def new(self, gated: Collection[str] = (), **arguments: Unpack[RunArguments]) -> Run:
        """Return a run as `Protection.run` does. Without a protection of its own, the agent must have a parent."""
        parent = find_parent(self._adapter) if self.is_automatic else None
        protection = self.own if parent is None else parent.for_child(gated)
        assert protection is not None
        run = protection.run(**arguments)
        self._runs.add(run)
        if self.own is not None:
            self.own.last_run = run
        return run

    def find(self) -> Run | None:
        """Return the agent's run that the caller is in, or None if the agent is running unprotected.

        Raises:
            NotProtected: The agent has a protection of its own, and the caller is not in its run.
        """
        for each in list_enclosing():
            if isinstance(each.run, Run) and each.run in self._runs:
                return each.run
        return None if self.own is None else self.own.current()
