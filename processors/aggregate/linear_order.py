"""A cheap substitute for the dependency graph when steps are undone in strict reverse order.

It serves small workflows whose policy disables parallel undos or whose steps declare no resources. Building it visits
each step once, and nothing is kept between events.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.dependency_graph import Rank
from amends.processors.model.state.step import Step

STEPS_MAX = 32
"""Larger workflows keep a dependency graph, so that the cost of an event does not grow with the workflow."""


class LinearOrder:
    """A chain of steps in which each depends on the one before.

    `ready` holds the last pending step, in the same form as `DependencyGraph.ready`.
    """

    def __init__(self, steps: Iterable[tuple[Step, bool, int]]) -> None:
        """Build the chain from (step, whether it is pending, when its undo window closes), in ledger order."""
        self._base: dict[int, int] = {}
        self._ranks: dict[int, Rank] = {}  # pending steps only
        self._held: set[int] = set()
        self.ready: dict[str, list[Rank]] = {}
        before = -1
        last: Step | None = None
        for step, pending, closes_at_ms in steps:
            self._base[step.number] = before
            before = step.number
            if pending:
                last = step
                self._ranks[step.number] = (closes_at_ms, -step.first_offset, step.number)
        if last is not None:
            self.ready[last.tool_name] = [self._ranks[last.number]]
            at = self._base[last.number]
            while at >= 0:
                self._held.add(at)
                at = self._base[at]

    def bases_of(self, number: int) -> tuple[int, ...]:
        """Return the step that this one directly depends on, if any."""
        base = self._base[number]
        return () if base < 0 else (base,)

    def is_pending(self, number: int) -> bool:
        return number in self._ranks

    def held_by(self, number: int) -> int:
        """Return how many of the step's direct dependents hold it."""
        return 1 if number in self._held else 0

    def rank_of(self, number: int) -> Rank:
        return self._ranks[number]
