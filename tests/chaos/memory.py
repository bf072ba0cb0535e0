"""Detects memory growth in a component from samples taken during a run. No I/O.

Only the second half of the run counts, and only samples taken after the component warmed up. The slope is the median
over all pairs of samples (Theil-Sen), so one garbage collection or buffer resize does not affect it.
"""

from __future__ import annotations

import statistics
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations
from typing import NamedTuple

ONE_ARENA = {"MALLOC_ARENA_MAX": "1"}
"""The environment in which resident memory follows the memory in use. librdkafka replaces its threads whenever it
loses all brokers, and glibc keeps the freed memory of each thread's arena. Over 24 outages, that adds 10 MB to an agent
whose heap grows by 1 MB."""

SAMPLE_EVERY_S = 5.0
WARM_AFTER_S = 120.0
"""Until then, a compensator fills its index of the ledger, which holds what was read in the last two minutes."""
SEEN_FOR_S = 60.0
"""Over a shorter time, single allocations hide the trend."""

STEADY_MB = 1.0
KEPT_KB = 2.5
"""A component may grow by `STEADY_MB` a minute, and by `KEPT_KB` for each workflow of the run. A processor evicts
closed workflows, except for about one in five that waits for an operator or a recheck. It keeps that one decoded, at
25 kB, and owns half of the workflows."""

STEP_MB = {"processor": 100.0, "compensator": 10.0, "agents": 5.0}
"""What a component may allocate once in a run with faults, such as for a takeover. Over a minute or two, such a step
looks like a slope."""


class Sample(NamedTuple):
    at_s: float
    held_mb: float


@dataclass
class Memory:
    """The memory samples of a run, by component name."""

    samples: dict[str, list[Sample]] = field(default_factory=lambda: defaultdict[str, list[Sample]](list))

    def take(self, name: str, at_s: float, held_mb: float) -> None:
        self.samples[name].append(Sample(at_s, held_mb))

    def __str__(self) -> str:
        lines = (
            f"{name} {' '.join(f'{s.at_s:.0f}s:{s.held_mb:.1f}' for s in taken)}"
            for name, taken in self.samples.items()
        )
        return "\n".join(lines) + "\n"

    def growth(self, seconds: float) -> dict[str, float]:
        """Return the growth in MB a minute, over the run's second half, of each component that lived long enough."""
        return {name: _slope(later) * 60 for name, later in self._usable_samples(seconds)}

    def unexplained(self, seconds: float, mb_a_minute: float, *, disturbed: bool) -> list[str]:
        """Return the components that grew faster than the limit. A run with faults also allows each its `STEP_MB`."""
        found: list[str] = []
        for name, later in self._usable_samples(seconds):
            beyond_mb = (_slope(later) - mb_a_minute / 60) * (later[-1].at_s - later[0].at_s)
            if beyond_mb > (STEP_MB.get(name.partition("-")[0], 0) if disturbed else 0):
                found.append(name)
        return found

    def _usable_samples(self, seconds: float) -> Iterator[tuple[str, list[Sample]]]:
        for name, samples in self.samples.items():
            since_s = max(seconds / 2, samples[0].at_s + WARM_AFTER_S)
            later = [sample for sample in samples if sample.at_s >= since_s]
            if later and later[-1].at_s - later[0].at_s >= SEEN_FOR_S:
                yield name, later


def growth_max(workflows: int, seconds: float) -> float:
    """Return the allowed growth, in MB a minute, for a run with this many workflows."""
    return STEADY_MB + KEPT_KB / 1_000 * workflows * 60 / seconds


def _slope(samples: list[Sample]) -> float:
    return statistics.median((b.held_mb - a.held_mb) / (b.at_s - a.at_s) for a, b in combinations(samples, 2))
