"""Measure the CPU that a new agent process spends until its first tool begins, on Kafka with a processor.

    python -m bench.scale.first_call [--against 0.9.0] [--rounds 9]

The agents of the working tree and of a commit or release start in alternating rounds, after one that compiles them.
Pydantic searches the installed packages for plugins, so the time also depends on how many there are.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from tests.upgrades.previous import REPOSITORY, path_of, take_out

from bench.environment import bench_environment
from bench.tools import LANE

AGENT = f"""
import os, sys, time
from amends.producers import workflow
from amends.tools import compensable

@compensable("bench.first")
def first() -> dict[str, str]:
    print(time.process_time(), len(sys.modules))
    return {{"id": "r-1"}}

@first.undo(arguments={{"id": "output.id"}}, lane={LANE!r})
def undo_first(id: str) -> None: ...

with workflow(f"first-{{os.getpid()}}"):
    first()
"""


def start_agent(checkout: Path, environment: Mapping[str, str]) -> tuple[float, int]:
    """Return an agent's CPU seconds and its number of modules at the moment when its tool begins."""
    variables = {**environment, "PYTHONPATH": path_of(checkout), "PYTHONDONTWRITEBYTECODE": ""}
    variables["AMENDS_PRODUCER__STANDING_WITHIN_MS"] = "120000"  # the first agent waits for the processor to start
    cpu_s, modules = subprocess.check_output([sys.executable, "-S", "-P", "-c", AGENT], env=variables).split()
    return float(cpu_s), int(modules)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="VERSION", default="0.9.0")
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, bench_environment("first", 8) as here:
        here.parts.amends("processor", "processor")
        here.compensator()  # each agent would warn of a lane without one
        checkouts = take_out(options.against, Path(folder)), REPOSITORY
        rounds = [[start_agent(each, here.parts.environment) for each in checkouts] for _ in range(options.rounds + 1)]
    for name, starts in zip((options.against, "working tree"), zip(*rounds[1:], strict=True), strict=True):
        print(f"{name}: {statistics.median(cpu_s for cpu_s, _ in starts):.3f} s of CPU, {starts[0][1]} modules")
    print(f"median ratio: {statistics.median(after[0] / before[0] for before, after in rounds[1:]):.2f}")


if __name__ == "__main__":
    main()
