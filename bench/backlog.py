"""Measure each engine's CPU time for an event when it catches up on a backlog.

python -m bench backlog [--workflows 4000] [--rounds 3] [--json FILE]

The ledger receives workflows of three steps while the processor is suspended, which takes less than its session
timeout. Its CPU time is counted from then until it has answered a marker on every partition. The first round warms up.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics

from amends.kafka.produce.publisher import Publisher
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.topics import FAUST, TRANSACTIONS
from bench.catch_up import await_processor
from bench.drain import begun, write
from bench.environment import bench_environment, measure
from bench.processes import cpu_s
from bench.report import Figures


def measure_engine(engine: str, options: argparse.Namespace) -> float:
    """Return the median CPU time for an event, in microseconds."""
    costs_us = []
    with bench_environment("backlog", options.partitions, engine) as here, Publisher(here.settings) as publisher:
        here.parts.environment["AMENDS_PROCESSOR__SESSION_TIMEOUT_MS"] = "30000"
        pid = here.parts.amends("processor", "processor").pid
        await_processor(here.settings)
        for round in range(options.rounds + 1):
            ids = (f"backlog-{round}-{number}" for number in range(options.workflows))
            events = [event for id in ids for event in (*begun(id), WorkflowEvent(id, 0, WorkflowStatus.SUCCEEDED))]
            os.kill(pid, signal.SIGSTOP)
            try:
                before_s = cpu_s(pid)
                write(publisher, here.settings.topics.ledger, events)
            finally:
                os.kill(pid, signal.SIGCONT)
            await_processor(here.settings)
            costs_us.append((cpu_s(pid) - before_s) * 1e6 / len(events))
    return statistics.median(costs_us[1:])


def run(options: argparse.Namespace) -> Figures:
    return {engine: measure_engine(engine, options) for engine in (TRANSACTIONS, FAUST)}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench backlog", description=__doc__)
    parser.add_argument("--workflows", type=int, default=4_000)
    parser.add_argument("--rounds", type=int, default=3)
    _, found = measure(parser, arguments, run)
    default, faust = found[TRANSACTIONS], found[FAUST]
    print(f"µs for an event: {default:.0f} by default, and {faust:.0f} on Faust, which is {faust / default:.1f} times")
    return 0
