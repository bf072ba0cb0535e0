"""Runs the simulation: `python -m tests.simulation SEED` prints the timeline of one run, shrunk if it fails.

`--runs N` runs N seeds from SEED on all cores and prints the first failures. With `--log FILE`, an interrupted campaign
resumes where it stopped.

A process can be killed or paused between any two I/O operations, and can wake up beside its replacement. Events are
lost, duplicated and delayed, Redis is flushed, partitions move and clocks drift. Each seed also selects features to
combine, such as savepoints, child workflows, approvals, callbacks, status shards, eviction, late requests and Undo.

`oracle.py` judges each run by the services' books, and `invariants.py` by a replay of the ledger. Keep a failing seed
in `test_promises.py`. `test_kills.py` kills a small workflow at every possible point, and `test_mutations.py`
disables one protocol rule at a time and requires a judge to notice.

In a failure, "Guarantee 0" means that the state machine raised an exception, and -1 that the run itself did. If the
violation names "effect 2", start at the timeline's line on which the service made effect 2. Some seeds have undos that
keep failing, and limit how long the same tool's healthy undos may wait.

The simulation assumes that a processor's clock leads the brokers' by less than the margin in a tool's `settles_in`. It
also assumes that a service that answers 202 and takes no key is declared with `done_within`, or reports pending work.
"""

from __future__ import annotations

import argparse
import gc
import logging
import multiprocessing
import sys
import time
from collections.abc import Iterable
from functools import partial
from itertools import islice
from pathlib import Path

from tests.simulation import log
from tests.simulation.log import SeedBatch
from tests.simulation.run import ALL_LAYERS_FROM, FAMILIES, LAYERS, play
from tests.simulation.shrink import shrunk

SHRUNK_MAX = 3
"""How many failing seeds of a campaign are shrunk and printed."""
WARM_UP_RUNS = 3
SEEDS_AT_ONCE = 50
HIDDEN_LINES = ("sends to", "HEARTBEAT")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("seed", type=int, nargs="?", default=ALL_LAYERS_FROM)
    parser.add_argument("--runs", type=int, default=1, help="number of seeds to run, starting at SEED")
    parser.add_argument("--log", type=Path, help="record progress in this file, and resume from it")
    parser.add_argument("--without-a1", action="store_true", help="allow pauses that violate assumption A1")
    parser.add_argument(
        "--family", default="", choices=FAMILIES, help="single run: override the seed's family of faults"
    )
    parser.add_argument("--layers", help=f"single run: comma-separated feature layers, out of: {', '.join(LAYERS)}")
    chosen = parser.parse_args()
    if chosen.runs == 1:
        layers = None if chosen.layers is None else frozenset(chosen.layers.split(",")) - {""}
        if unknown := sorted(set(layers or ()) - set(LAYERS)):
            parser.error(f"--layers has no {', '.join(unknown)}")
        return _print_run(chosen.seed, family=chosen.family, layers=layers, keeps_a1=not chosen.without_a1)
    logging.disable(logging.WARNING)  # the injected faults cause thousands of expected warnings
    return _run_campaign(chosen.seed, chosen.runs, chosen.log, keeps_a1=not chosen.without_a1)


def _print_run(seed: int, *, family: str = "", layers: frozenset[str] | None = None, keeps_a1: bool) -> int:
    short = shrunk(seed, family=family, layers=layers, keeps_a1=keeps_a1)
    if short is None:
        result = play(seed, family=family, layers=layers, trace=True, keeps_a1=keeps_a1)
        print("\n".join(result.timeline))
        print(f"seed {seed}: all guarantees held ({result.events} events)")
        return 0
    print(f"seed {seed}, shrunk to a minimal failing run:")
    print("\n".join(line for line in short.timeline if not any(word in line for word in HIDDEN_LINES)))
    for violation in short.violations:
        print(f"VIOLATED {violation}")
    return 1


def _run_seed(seed: int, keeps_a1: bool) -> tuple[int, list[str], float]:
    before_s = time.process_time()
    try:
        messages = [str(violation) for violation in play(seed, keeps_a1=keeps_a1).violations]
    except Exception as error:  # One seed must not end the campaign. Shrinking shows the traceback.
        messages = [f"it raised {error!r}"]
    gc.collect(0)
    return seed, messages, time.process_time() - before_s


def _prepare() -> None:
    """Warm up, then freeze the long-lived objects, so that collecting each run's garbage is cheap."""
    for seed in range(WARM_UP_RUNS):
        play(seed)
    gc.collect()
    gc.freeze()
    gc.disable()


def _collect_batch(first: int, runs: int, played: Iterable[tuple[int, list[str], float]], commit: str) -> SeedBatch:
    """Collect the results of `runs` seeds, and print each violation."""
    began_s, spent_s, broken = time.monotonic(), 0.0, list[int]()
    for seed, messages, run_s in islice(played, runs):
        spent_s += run_s
        if messages:
            broken.append(seed)
            print(f"seed {seed}: {'; '.join(messages)}", flush=True)
    return SeedBatch(first, runs, broken, time.monotonic() - began_s, spent_s, commit)


def _run_campaign(first: int, runs: int, file: Path | None, *, keeps_a1: bool) -> int:
    before = log.read(file) if file is not None else []
    _prepare()  # before the fork, so that the workers share the result
    new: list[SeedBatch] = []
    stretches, commit = list(log.left(first, runs, before)), log.commit()
    seeds = (seed for begins, count in stretches for seed in range(begins, begins + count))
    with multiprocessing.get_context("fork").Pool() as pool:
        played = pool.imap(partial(_run_seed, keeps_a1=keeps_a1), seeds, SEEDS_AT_ONCE)
        for stretch in stretches:
            new.append(_collect_batch(*stretch, played, commit))
            if file is not None:
                log.write(file, new[-1])
                print(new[-1].describe(), flush=True)
    gc.enable()  # shrinking plays many more runs in this process
    print(log.summed(first, runs, [*before, *new]))
    bad = [seed for played in new for seed in played.broken]
    for seed in bad[:SHRUNK_MAX]:
        _print_run(seed, keeps_a1=keeps_a1)
    return 1 if bad or any(played.broken for played in before) else 0


if __name__ == "__main__":
    sys.exit(main())
