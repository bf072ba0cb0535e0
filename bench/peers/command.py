"""Compare amends with Restate and DBOS. Every server starts once; then the engines take turns at each job and load.

amends runs one agent on uvloop, one processor, one compensator, Redis, and one Apache Kafka broker with 8 partitions,
no replication, no TLS and no fsync. Restate's server is downloaded, and runs with its default configuration and one
Hypercorn worker on uvloop. DBOS runs synchronous workflows, and needs PostgreSQL. The engines run under the same closed
loop. After each window, the tools must have seen exactly the expected numbers of effects and undos.

The comparison is uneven in these ways:

- The step latency leaves out amends' first step, which waits for the workflow's start to be confirmed, and the peers'
  last. The command also prints it with all steps, and the latency of whole workflows.
- Under load the processor pauses for up to 10 ms between batches. That favours tool calls over rollbacks.
- Restate's workflows are started over HTTP, which costs its generator some CPU.
- amends writes twice per step, rejects duplicate ids, and undoes in another process. The peers write once per step and
  undo in the workflow's own code.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import time
from collections.abc import Callable, Collection, Sequence

from amends.schemas.topics import FAUST, TRANSACTIONS
from bench.environment import measure
from bench.loads import Generator
from bench.peers import engines, ratios
from bench.peers.engines import PEERS, Engine, PeerUnavailableError
from bench.processes import cpu_s
from bench.report import Figures
from bench.workload.jobs import JOBS, Job, S
from bench.workload.service import read_counters

FINISH_WITHIN_S = 240
PEER_WARM_S = 3.0
"""Only Kafka has a JIT compiler to warm up."""
QUIET_CORES, QUIET_SAMPLE_S, QUIET_WITHIN_S = 0.1, 0.3, 3.0
IN_FLIGHT_MAX = {"dbos": 64}
"""With more workflows in flight, DBOS's default pool of database connections times out."""
_window_numbers = itertools.count()


def run_window(engine: Engine, idle: Sequence[Engine], job: Job, load: str, seconds: float) -> Figures:
    """Run one window and return its figures. Exits unless the tools saw exactly the expected effects and undos."""
    idle_pids = {f"{other.name} {name}": pid for other in idle for name, pid in other.pids.items()}
    name, before = f"window{next(_window_numbers)}", read_counters(engine.counters)
    generator = Generator(
        engine.parts,
        name,
        "bench.peers.window",
        *("--engine", engine.name, "--address", engine.address, "--job", job.name, "--name", name),
        *("--in-flight", load, "--seconds", str(seconds), "--pids", json.dumps({**engine.pids, **idle_pids})),
    )
    found = json.loads(generator.wait_for('{"finished"', seconds + FINISH_WITHIN_S))
    generator.part.child.stop()
    check_counts(engine.name, job, found["finished"], before, read_counters(engine.counters))
    spent_s = found.pop("spent_s")
    own_s = {part: spent_s[part] for part in ("generator", *engine.pids)}
    idle_s = sum(spent_s[part] for part in idle_pids)
    parts = {part: 1_000 * cpu / found["workflows"] for part, cpu in own_s.items()}
    return {
        "engine": engine.name,
        "job": job.name,
        "load": load,
        **found,
        "workflows_s": found["workflows"] / spent_s["wall"],
        "cpu_ms": sum(parts.values()),
        "parts": parts,
        "idle_cores": idle_s / spent_s["wall"],
        "other_cores": max(0.0, spent_s["machine"] - sum(own_s.values()) - idle_s) / spent_s["wall"],
    }


def check_counts(engine: str, job: Job, workflows: int, before: Sequence[int], after: Sequence[int]) -> None:
    """Exit unless the counts of effects and undos grew by what that many workflows must cause."""
    expected = list(job.expected(workflows))
    seen = [now - then for then, now in zip(before, after, strict=True)]
    if seen != expected:
        raise SystemExit(
            f"{engine} finished {workflows} workflows of job {job.name}, which should cause {expected[0]} effects and "
            f"{expected[1]} undos, but the tools saw {seen[0]} and {seen[1]}. The run is invalid."
        )


def await_quiet(running: Sequence[Engine]) -> None:
    """Wait briefly for the last window's background work, such as compaction, so that the next does not pay for it."""
    pids, until = [pid for engine in running for pid in engine.pids.values()], time.monotonic() + QUIET_WITHIN_S
    while time.monotonic() < until:
        before_s = sum(map(cpu_s, pids))
        time.sleep(QUIET_SAMPLE_S)
        if sum(map(cpu_s, pids)) - before_s <= QUIET_CORES * QUIET_SAMPLE_S:
            return


def run_rounds(running: list[Engine], options: argparse.Namespace) -> list[Figures]:
    windows = []
    for number, job, load in itertools.product(range(options.rounds), options.jobs, options.loads):
        # Every other round is reversed, so that a drift in the machine's speed favours no engine.
        for engine in running[:: -1 if number % 2 else 1]:
            if int(load) > IN_FLIGHT_MAX.get(engine.name, int(load)):
                print(f"  round {number + 1}, job {job}, {load} in flight, {engine.name}: SKIPPED", flush=True)
                continue
            await_quiet(running)
            idle = [other for other in running if other is not engine]
            window = run_window(engine, idle, JOBS[job], load, options.seconds)
            windows.append({"round": number, **window})
            rate = f"{window['workflows_s']:.0f} workflows/s"
            print(f"  round {number + 1}, job {job}, {load} in flight, {engine.name}: {rate}", flush=True)
    return windows


def run(options: argparse.Namespace) -> Figures:
    unavailable = {}
    with contextlib.ExitStack() as stack:
        running = [stack.enter_context(engines.amends(options.partitions, options.engine))]
        for peer in options.peers:
            try:
                running.append(stack.enter_context(PEERS[peer]()))
            except PeerUnavailableError as error:
                unavailable[peer] = str(error)
                print(f"{peer} is SKIPPED: {error}", flush=True)
        for engine in running if options.warm else ():
            warm_s = options.warm if engine.name == ratios.AMENDS else min(options.warm, PEER_WARM_S)
            print(f"  warming {engine.name} for {warm_s:g} s", flush=True)
            run_window(engine, (), S, "64", warm_s)
        windows = run_rounds(running, options)
    return {
        "at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "engine": options.engine,
        "versions": {engine.name: engine.version for engine in running},
        "unavailable": unavailable,
        "jobs": ratios.summarise(windows),
        "windows": windows,
    }


def _some_of(known: Collection[str]) -> Callable[[str], list[str]]:
    def parse(text: str) -> list[str]:
        chosen = [] if text == "none" and known is PEERS else list(dict.fromkeys(text.split(",")))
        if unknown := [name for name in chosen if name not in known]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
        return chosen

    return parse


def _loads(text: str) -> list[str]:
    if not all(load.isdecimal() and int(load) > 0 for load in text.split(",")):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of numbers of workflows in flight, such as 1,32,256")
    return list(dict.fromkeys(text.split(",")))


def _positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    def number(text: str) -> float:
        if not kind(text) > 0:
            raise argparse.ArgumentTypeError(f"{text} is not greater than 0")
        return kind(text)

    return number


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench peers", description=__doc__)
    parser.add_argument("--peers", type=_some_of(PEERS), default=",".join(PEERS), help="restate, dbos, both or none")
    jobs = "; ".join(f"{job.name}: {job.description}" for job in JOBS.values()).replace("%", "%%")
    parser.add_argument("--jobs", type=_some_of(JOBS), default=",".join(JOBS), help=jobs)
    parser.add_argument("--loads", type=_loads, default="1,32,256", help="numbers of workflows in flight")
    parser.add_argument("--rounds", type=_positive(int), default=3)
    parser.add_argument("--seconds", type=_positive(float), default=4.0, help="the least length of a window")
    parser.add_argument("--warm", type=float, default=60.0, help="seconds of load on Kafka before the first round")
    parser.add_argument("--engine", choices=(TRANSACTIONS, FAUST), default=TRANSACTIONS, help="processor engine")
    options, figures = measure(parser, arguments, run)
    print("\n" + "\n".join(figures["versions"].values()))
    print(f"Medians of {options.rounds} round(s). Ratios are taken within each round: median (lowest-highest).")
    print(ratios.table(figures["jobs"]))
    print("\n" + "\n".join(ratios.disturbance(figures["windows"])))
    print("\nTargets, amends / restate:\n" + "\n".join(ratios.verdicts(figures["jobs"])))
    for peer, reason in figures["unavailable"].items():
        print(f"\n{peer} was SKIPPED: {reason}")
    return 0
