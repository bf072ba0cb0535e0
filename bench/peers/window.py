"""The load generator for one window of one engine. It prints the window's figures as one JSON object.

A window starts with no workflow in flight, keeps `--in-flight` workflows running for `--seconds`, and ends when the
last one has finished. Its time and CPU therefore belong to exactly the workflows that it counts.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib
import itertools
import json
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import uvloop

from bench.processes import cpu_s, machine_cpu_s
from bench.report import Figures, percentile
from bench.workload.jobs import JOBS, Job

RunWorkflow = Callable[[Job, str, bool], Awaitable[list[int]]]
"""Runs a workflow with the given id to its end, failing or not, and returns each step's duration in microseconds."""
WARM_S, WARM_IN_FLIGHT = 1.0, 32


@dataclass
class Samples:
    """The durations of finished workflows and of their steps, in microseconds."""

    workflow_us: list[int] = field(default_factory=list)
    step_us: list[list[int]] = field(default_factory=list)


async def closed_loop(run: RunWorkflow, job: Job, name: str, in_flight: int, seconds: float) -> Samples:
    samples, numbers, until = Samples(), itertools.count(), time.monotonic() + seconds

    async def worker() -> None:
        while time.monotonic() < until:
            number, began = next(numbers), time.perf_counter_ns()
            samples.step_us.append(await run(job, f"{name}-{number}", job.fails(number)))
            samples.workflow_us.append((time.perf_counter_ns() - began) // 1_000)

    await asyncio.gather(*(worker() for _ in range(in_flight)))
    return samples


def read_clocks(pids: dict[str, int]) -> dict[str, float]:
    clocks = {name: cpu_s(pid) for name, pid in pids.items()}
    return {**clocks, "generator": time.process_time(), "machine": machine_cpu_s(), "wall": time.monotonic()}


async def measure(options: argparse.Namespace) -> Figures:
    engine = importlib.import_module(f"bench.peers.on_{options.engine}")
    job = JOBS[options.job]
    async with engine.client(options.address, options.in_flight) as run:
        warm_in_flight, warm_s = min(options.in_flight, WARM_IN_FLIGHT), min(options.seconds, WARM_S)
        warm = await closed_loop(run, job, f"{options.name}-warm", warm_in_flight, warm_s)
        before = read_clocks(options.pids)
        samples = await closed_loop(run, job, options.name, options.in_flight, options.seconds)
        after = read_clocks(options.pids)
    return {
        "warm_workflows": len(warm.workflow_us),
        "workflows": len(samples.workflow_us),
        "spent_s": {name: after[name] - before[name] for name in after},
        "step_p50_ms": percentile([us for steps in samples.step_us for us in steps[engine.SAMPLED]], 0.5) / 1_000,
        "step_p99_ms": percentile([us for steps in samples.step_us for us in steps[engine.SAMPLED]], 0.99) / 1_000,
        "any_step_p50_ms": percentile([us for steps in samples.step_us for us in steps], 0.5) / 1_000,
        "workflow_p50_ms": percentile(samples.workflow_us, 0.5) / 1_000,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--engine", required=True)
    parser.add_argument("--address", default="")
    parser.add_argument("--job", choices=JOBS, required=True)
    parser.add_argument("--name", required=True)
    parser.add_argument("--in-flight", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    parser.add_argument("--pids", type=json.loads, default={}, help="the processes whose CPU time is read, by name")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        print(json.dumps(runner.run(measure(parser.parse_args()))), flush=True)


if __name__ == "__main__":
    main()
