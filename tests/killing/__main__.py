"""Kills processes inside calls, in 100 concurrent runs on one Apache Kafka and Redis: `python -m tests.killing`.

Each run is one order. Its seed determines where the agent is killed or paused, in which undos a compensator is, and
whether a processor dies or Redis is flushed. The runs share their components, so a fault in one also affects the
others. The external services are checked after each run, and again at the end, once all paused processes have resumed.
The program exits with 1 if an effect remains or happened twice, or a workflow stays open. It leaves nothing running.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tests.killing.evidence import write_evidence
from tests.killing.kill_plans import Plan, plan_of
from tests.killing.runner import KillRunner, Run, kill_runner

from amends.local.errors import ServerUnavailable
from amends.local.servers.kafka import start_kafka
from amends.local.servers.provision import Servers
from amends.local.servers.redis import start_redis
from amends.local.supervision.child_process import keep_folder, make_folder, remove_folder
from amends.schemas.topics import FAUST, TRANSACTIONS

QUIET_S = 3.0


def main(arguments: Sequence[str] | None = None) -> int:
    options = _parser().parse_args(arguments)
    first = options.seed if options.seed is not None else random.SystemRandom().randrange(1_000_000)
    seeds = range(first, first + options.runs)
    print(f"seeds {first} to {seeds[-1]}, {options.at_once} at once, engine {options.engine}", flush=True)
    folder = make_folder("killing")
    begun_s = time.monotonic()
    registry = start_redis(options.redis)
    try:
        broker = start_kafka(options.kafka, quick_start=False)
        try:
            servers = Servers(broker, registry)
            print(servers, flush=True)
            with kill_runner(servers, folder, options.engine) as played:
                failed = play_all(played, [plan_of(seed) for seed in seeds], options.at_once, folder, told=options.told)
        finally:
            broker.stop()
    finally:
        registry.stop()
    print(f"{len(seeds) - len(failed)} passed, {len(failed)} failed, in {time.monotonic() - begun_s:.0f} s")
    for run in failed:
        print(f"  to repeat: python -m tests.killing --runs 1 --seed {run.plan.seed} --engine {options.engine} --told")
    if failed or played.stage.crashed:
        keep_folder(folder)
        print(f"  logs: {folder}")
        return 1
    remove_folder(folder)
    return 0


def play_all(played: KillRunner, plans: Sequence[Plan], at_once: int, folder: Path, *, told: bool = False) -> list[Run]:
    """Run and print all plans, and return the failed runs."""
    runs: list[Run] = []
    with ThreadPoolExecutor(at_once) as pool:
        for done in as_completed([pool.submit(played.play, plan) for plan in plans]):
            runs.append(done.result())
            _print(runs[-1], len(runs), len(plans))
            if told:
                print("\n".join(runs[-1].lines))
    played.stage.await_awake()
    time.sleep(QUIET_S)
    world = played.outside.world()
    for run in runs:
        known = len(run.problems)
        played.judge(run, world)
        for problem in run.problems[known:]:
            print(f"  seed {run.plan.seed}, in the final check: {problem}")
    for orphan in played.orphan_effects():
        print(f"  belongs to no order: {orphan}")
    for crash in played.stage.crashed:
        print(crash)
    (folder / "timeline").write_text("\n".join(played.lines) + "\n")
    fired, planned = played.fired()
    print(f"{fired} of {planned} faults fired; the others targeted calls that were never made")
    failed = [run for run in runs if run.problems]
    for run in failed:
        write_evidence(played, run, folder)
    return failed


def _print(run: Run, number: int, of: int) -> None:
    verdict = "passed" if not run.problems else "FAILED"
    agent_exit = "" if run.agent_exit is None else f"agent {run.agent_exit.value}"
    about = f"{number:4}/{of}  seed {run.plan.seed:<8} {verdict} {run.took_s:5.1f} s  {run.phase:11} {agent_exit}"
    print(f"{about}: {run.plan}", flush=True)
    for problem in run.problems:
        print(f"           {problem}", flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.killing")
    parser.add_argument("--runs", type=int, default=100)
    parser.add_argument("--at-once", type=int, default=6)
    parser.add_argument("--seed", type=int, default=None, help="the first seed; by default a random one")
    parser.add_argument("--kafka", default=None, help="HOST:PORT of a Kafka to use")
    parser.add_argument("--redis", default=None, help="URL of a Redis to use; its data will be flushed")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="the processors' engine")
    parser.add_argument("--told", action="store_true", help="print the timeline of every run")
    return parser


if __name__ == "__main__":
    try:
        sys.exit(main())
    except ServerUnavailable as missing:
        print(missing, file=sys.stderr)
        sys.exit(2)
