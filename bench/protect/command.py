"""`python -m bench protect`: the overhead of a protected call, and leftover effects with and without `protect`.

For the overhead, one agent calls a no-op tool with a 1 kB result in three ways: bare, decorated inside a workflow, and
protected. They take turns in one process, on a real Kafka with a processor. The ratio is (protected - bare) /
(decorated - bare), from the medians of the calls, so it excludes the framework's cost. The ratio of whole runs includes
the framework, the start and end of the workflow, and what `protect` does between calls.

Each task books a flight, a hotel, and a car or else a taxi; in the last, an email replaces the hotel. The plain model
tries each tool twice and then apologises. The cancelling model first cancels the bookings that it knows of. The
protected agent has the plain model, `retries=1`, the taxi as an alternative, and a contract with an undo and a probe.
It runs in the sandbox. The booking service's own records decide the result: a leftover is an effect that remains
although no completely booked trip needs it. This shows the mechanism, and does not predict a real model's rates.
"""

from __future__ import annotations

import argparse
import json
from pathlib import Path

from amends.local.scenarios.processes import ScenarioProcesses
from amends.local.scenarios.run import own_topics
from amends.local.scenarios.timeline import Timeline
from amends.local.scenarios.trip import NO_TELEMETRY
from amends.local.servers.provision import Servers, servers
from amends.local.servers.readiness import wait_for
from bench.report import Figures
from bench.tools import LANE

RATIO_AIM = 1.2


def measure_overhead(found: Servers, seconds: float) -> Figures:
    """Run `bench.protect.overhead` against a real processor on these servers."""
    with own_topics(found, Timeline(), (LANE,)) as run:
        parts = run.make_processes(NO_TELEMETRY)
        lines: list[str] = []
        try:
            ScenarioProcesses(parts).start_processor()
            agent = parts.python("agent", "bench.protect.overhead", str(seconds), on_line=lines.append)
            deadline_ms = int(seconds * 1_000) + 120_000
            if not wait_for(lambda: bool(lines), alive=lambda: not agent.child.exit_code, deadline_ms=deadline_ms):
                raise SystemExit("\n".join(f"--- {part.name}\n{part.log_tail()}" for part in parts.running))
        finally:
            parts.stop()
    return {**json.loads(lines[0]), "broker": found.kafka.kind}


def measure_tasks() -> Figures:
    from bench.protect import tasks  # the other benchmarks do not need LangChain

    return tasks.measure()


def overhead_text(figures: Figures) -> str:
    lines = [f"Overhead of protect (Kafka: {figures['broker']}, {figures['samples']} calls on each side):"]
    for what in ("call", "run"):
        medians = ", ".join(f"{side} {ms:.2f}" for side, ms in figures[f"{what}_p50_ms"].items())
        lines.append(f"  median {what} (ms): {medians}")
    verdict = "met" if figures["call_ratio"] <= RATIO_AIM else "MISSED"
    lines.append(f"  protected / decorated call, framework excluded: {figures['call_ratio']:.2f}")
    lines.append(f"  aim of {RATIO_AIM} or less: {verdict}")
    lines.append(f"  protected / decorated run, framework included: {figures['run_ratio']:.2f}")
    return "\n".join(lines)


def tasks_text(figures: Figures) -> str:
    rows = [
        (name, [(int(one["booked"]), one["leftover"], one["calls"]) for one in sides.values()])
        for name, sides in figures.items()
    ]
    totals = [tuple(map(sum, zip(*side, strict=True))) for side in zip(*(cells for _, cells in rows), strict=True)]
    heading = "".join(f"{side:>14}" for side in next(iter(figures.values())))
    lines = [f"{'Trips booked / leftover / model calls':42}{heading}"]
    for name, cells in (*rows, ("Total", totals)):
        lines.append(f"  {name:40}" + "".join(f"{' / '.join(map(str, cell)):>14}" for cell in cells))
    return "\n".join(lines)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench protect", description=__doc__)
    parser.add_argument("--seconds", type=float, default=6.0, help="how long to sample the overhead")
    parser.add_argument("--only", choices=("overhead", "tasks"))
    parser.add_argument("--kafka", help="use the Kafka at HOST:PORT instead of starting one")
    parser.add_argument("--redis", help="use the Redis at this URL instead of starting one")
    parser.add_argument("--embedded", action="store_true", help="start the downloaded servers")
    parser.add_argument("--json", type=Path, default=Path("bench/results/protect.json"))
    options = parser.parse_args(arguments)
    figures: Figures = {}
    if options.only != "tasks":
        with servers(kafka=options.kafka, redis=options.redis, embedded=options.embedded) as found:
            figures["overhead"] = measure_overhead(found, options.seconds)
        print(overhead_text(figures["overhead"]), flush=True)
    if options.only != "overhead":
        figures["tasks"] = measure_tasks()
        print(tasks_text(figures["tasks"]))
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps(figures, indent=1), encoding="utf-8")
    print(f"written to {options.json}")
    return 0
