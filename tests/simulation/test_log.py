"""The progress log of long simulation campaigns."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.simulation import log
from tests.simulation.log import SeedBatch

if TYPE_CHECKING:
    from pathlib import Path


def played(first: int, runs: int = log.SEEDS_A_LINE, *broken: int) -> SeedBatch:
    return SeedBatch(first, runs, list(broken), 2.0, 4.0, "abc")


def test_an_interrupted_run_continues_with_the_seeds_it_has_not_played(tmp_path: Path) -> None:
    file = tmp_path / "log"
    assert list(log.left(10, 5_000, log.read(file))) == [(10, 2_000), (2_010, 2_000), (4_010, 1_000)]
    log.write(file, played(10))
    log.write(file, played(4_010, 1_000, 4_500))
    with file.open("a") as half:
        half.write('{"first": 2010, "runs"')
    assert list(log.left(10, 5_000, log.read(file))) == [(2_010, 2_000)]


def test_the_summary_adds_up_several_runs_and_lists_the_broken_seeds() -> None:
    both = [played(0), played(2_000, 1_000, 2_345), played(2_000, 2_000), played(1_000_000, 1_000, 1_000_007)]
    words = log.summed(0, 3_000, both)
    assert words.startswith("3000 runs from seed 0 (3000 at abc) in 0.1 min: 750 runs/s, 2.7 ms of CPU each (375 runs")
    assert words.endswith("; 1 broken\nbroken: 2345")
