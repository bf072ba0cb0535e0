"""A four-step workflow that is killed at every possible point."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import combinations, islice

from tests.simulation.external_services import KINDS, Tool
from tests.simulation.random_faults import FastRandom, FaultMix, FaultsAt
from tests.simulation.run import Run, RunResult, Scenario
from tests.simulation.schedule import Fault, Kill
from tests.simulation.scripts import SavepointRollback, Script

STEPS = 4
ROLES = ("agent", "processor", "compensator")


def orders() -> Iterator[tuple[int, ...]]:
    """Yield the kinds of service for the steps, so that each kind is at each position once."""
    for first in range(len(KINDS)):
        yield tuple((first + 3 * index) % len(KINDS) for index in range(STEPS))


def play_with(
    kinds: tuple[int, ...], faults: dict[tuple[str, int], Fault], *, trace: bool = False, goes_back: bool = False
) -> RunResult:
    """Run the workflow with exactly these faults.

    It fails after its last step. With `goes_back`, it instead undoes its last two steps, repeats them and succeeds. In
    every second order of kinds the steps depend on each other; in the rest they can be undone in parallel.
    """
    in_order = kinds[0] % 2 == 0
    tools = tuple(Tool(f"tool{index}", KINDS[kind]) for index, kind in enumerate(kinds))
    bases = tuple(tuple(range(index)) for index in range(STEPS)) if in_order else ()
    script = Script("w", tools, fails_at_the_end=not goes_back, bases=bases)
    if goes_back:
        script = replace(
            script, savepoints=frozenset({STEPS - 2}), planned_rollbacks=(SavepointRollback(STEPS - 1, STEPS - 2),)
        )
    scenario = Scenario((script,), FaultMix.none(), FaultsAt(faults), resumes=1.0 if goes_back else 0.0)
    return Run(scenario, FastRandom(0), trace=trace).play()


def points_of(kinds: tuple[int, ...], *, goes_back: bool = False) -> dict[str, int]:
    """Return how many I/O operations each role performs without faults."""
    return play_with(kinds, {}, goes_back=goes_back).points


def single_kills(kinds: tuple[int, ...], *, goes_back: bool = False) -> Iterator[dict[tuple[str, int], Fault]]:
    for role, count in points_of(kinds, goes_back=goes_back).items():
        for point in range(count):
            yield {(role, point): Kill()}


def double_kills(kinds: tuple[int, ...], share: int, shares: int) -> Iterator[dict[tuple[str, int], Fault]]:
    """Yield every `shares`-th pair of kills: of the same role or of two."""
    points = [(role, point) for role, count in points_of(kinds).items() for point in range(count)]
    pairs = combinations(points, 2)
    for first, second in islice(pairs, share, None, shares):
        yield {first: Kill(), second: Kill()}
