"""Chaos test on real components: `python -m tests.chaos --minutes 5 --seed 4711 --brokers 3`, or `make chaos`.

It runs thirty agents, two processors, three compensators, Redis, and one or three Apache Kafka brokers. The seed
determines the faults and the behaviour of agents and external services, but not their exact interleaving. After the
faults stop, the services' records and the ledger are checked against the guarantees. On a violation, the program saves
the evidence in a folder and exits with 1. It leaves nothing running.

About every 3.5 seconds, `schedule.py` kills or pauses a process, stops brokers, fills a disk, flushes Redis or breaks
connections. A run also fails if a process exits unexpectedly, memory grows without explanation, or nothing was undone.
Failovers hide slow memory leaks, so use `--no-faults` as a soak test for those. Some workflows end in an incident,
because some test tools are irreversible or cannot be queried.
"""

from __future__ import annotations

import argparse
import logging
import random
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.chaos.evidence import read_evidence
from tests.chaos.runner import RunResult, chaos
from tests.chaos.schedule import EVERY_S
from tests.support.termination import interrupted_when_told_to_end

from amends.local.errors import ServerUnavailable
from amends.local.supervision.child_process import keep_folder, make_folder, remove_folder
from amends.schemas.topics import FAUST, TRANSACTIONS

WORKFLOWS_SHOWN = 3


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    seed = options.seed if options.seed is not None else random.SystemRandom().randrange(1, 1_000_000)
    again = f"python -m tests.chaos --minutes {options.minutes:g} --seed {seed} --brokers {options.brokers}"
    again += "" if options.every == EVERY_S else f" --every {options.every:g}"
    again += " --no-faults" if options.no_faults else ""
    again += "" if options.engine == TRANSACTIONS else f" --engine {options.engine}"
    print(f"seed {seed}; to repeat: {again}", flush=True)
    logging.getLogger("amends.kafka").setLevel(logging.CRITICAL)  # broker outages are expected
    folder = make_folder("chaos")
    begun_s = time.monotonic()
    keep_folder(folder)  # removed below if the run passes
    with chaos(seed, options.brokers, folder, lambda line: print(line, flush=True), options.engine) as played:
        result = played.play(options.minutes * 60, None if options.no_faults else options.every)
    print(f"\n{result}\nin {time.monotonic() - begun_s:.0f} s, seed {seed}")
    if not result.violations and not options.keep:
        remove_folder(folder)
        print("no guarantee was violated")
        return 0
    if not result.violations:
        print(f"no guarantee was violated; logs: {folder}")
        return 0
    _print_violations(result, folder, again)
    return 1


def _print_violations(result: RunResult, folder: Path, again: str) -> None:
    names = list(dict.fromkeys(line.partition(": ")[0] for line in result.violations))
    print("\n".join(read_evidence(names[:WORKFLOWS_SHOWN], folder)))
    print(f"{len(result.violations)} VIOLATIONS:")
    print("\n".join(f"  {line}" for line in result.violations))
    print(f"to repeat: {again}\nevidence: {folder}")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos")
    parser.add_argument("--minutes", type=float, default=5.0)
    parser.add_argument("--seed", type=int, default=None, help="the seed; by default a random one, which is printed")
    parser.add_argument("--brokers", type=int, choices=(1, 3), default=3)
    parser.add_argument("--every", type=float, default=EVERY_S, help="average number of seconds between faults")
    parser.add_argument("--no-faults", action="store_true", help="run a soak test without faults")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="the processors' engine")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the run passes")
    return parser


if __name__ == "__main__":
    try:
        with interrupted_when_told_to_end():
            sys.exit(main())
    except ServerUnavailable as missing:
        print(missing, file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        print("interrupted: everything was stopped, and no guarantee was checked", file=sys.stderr)
        sys.exit(130)
