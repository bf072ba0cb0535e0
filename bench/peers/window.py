"""The load generator for one window of one engine. It prints the window's figures as one JSON object.

The generator keeps `--in-flight` workflows running before, during and after the window. Workflows straddle the ends of
the window, so the work in it is counted by the calls that the tools saw.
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
from bench.workload.service import SERVICE

RunWorkflow = Callable[[Job, str, bool], Awaitable[list[int]]]
"""Runs a workflow with the given id to its end, failing or not, and returns each step's duration in microseconds."""
RAMP_S = 2.0


@dataclass
class ClosedLoop:
    """Keeps a number of workflows in flight, and records their durations and those of their steps as they finish."""

    run: RunWorkflow
    job: Job
    name: str
    in_flight: int
    workflow_us: list[int] = field(default_factory=list)
    step_us: list[list[int]] = field(default_factory=list)
    stopping: bool = False

    async def until_stopped(self) -> None:
        numbers = itertools.count()

        async def worker() -> None:
            while not self.stopping:
                number, began = next(numbers), time.perf_counter_ns()
                self.step_us.append(await self.run(self.job, f"{self.name}-{number}", self.job.fails(number)))
                self.workflow_us.append((time.perf_counter_ns() - began) // 1_000)

        await asyncio.gather(*(worker() for _ in range(self.in_flight)))

    async def wait(self, seconds: float) -> slice:
        """Wait for `seconds`, and until `in_flight` workflows have finished. Return the positions of their samples."""
        first = len(self.workflow_us)
        await asyncio.sleep(seconds)
        while len(self.workflow_us) - first < self.in_flight:  # noqa: ASYNC110 - a signal would cost every workflow
            await asyncio.sleep(0.05)
        return slice(first, len(self.workflow_us))


def read_meters(pids: dict[str, int]) -> dict[str, float]:
    """Return the CPU seconds of each process and of the machine, the time, and the number of calls of the tools."""
    meters = {name: cpu_s(pid) for name, pid in pids.items()}
    own = {"generator": time.process_time(), "wall": time.monotonic(), "calls": SERVICE.calls}
    return {**meters, **own, "machine": machine_cpu_s()}


async def measure(options: argparse.Namespace) -> Figures:
    engine = importlib.import_module(f"bench.peers.on_{options.engine}")
    job = JOBS[options.job]
    async with engine.client(options.address, options.in_flight) as run, asyncio.TaskGroup() as tasks:
        load = ClosedLoop(run, job, options.name, options.in_flight)
        tasks.create_task(load.until_stopped())
        await load.wait(min(options.seconds, RAMP_S))
        before = read_meters(options.pids)
        inside = await load.wait(options.seconds)
        after = read_meters(options.pids)
        load.stopping = True
    spent = {name: after[name] - before[name] for name in after}
    sampled_us = [us for steps in load.step_us[inside] for us in steps[engine.SAMPLED]]
    return {
        "finished": len(load.workflow_us),
        "workflows": spent.pop("calls") / job.calls,
        "spent_s": spent,
        "step_p50_ms": percentile(sampled_us, 0.5) / 1_000,
        "step_p99_ms": percentile(sampled_us, 0.99) / 1_000,
        "any_step_p50_ms": percentile([us for steps in load.step_us[inside] for us in steps], 0.5) / 1_000,
        "workflow_p50_ms": percentile(load.workflow_us[inside], 0.5) / 1_000,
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
