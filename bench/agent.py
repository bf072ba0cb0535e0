"""The load generator: runs the standard workload in a closed loop (fixed concurrency) or an open loop (fixed rate).

A workflow is in flight until its status record shows that it is closed. At the end, the process prints one JSON object
with the numbers of finished and refused workflows and the duration of each step in microseconds.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import random
import sys
import time
from dataclasses import dataclass, field

import uvloop

from amends.producers import workflow
from amends.producers.execution.default_runtime import default_runtime
from amends.schemas.commands import Phase, StatusRecord
from amends.tools import AmendsError
from bench.tools import StepRefusedError, step
from bench.workload.jobs import JOBS, Job, S

CLOSED_WITHIN_S, OVERLOADED_WITHIN_S = 60, 240
_CLOSED = (Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS)


async def run_workflow(job: Job, workflow_id: str, fails: bool, within_s: float = CLOSED_WITHIN_S) -> list[int]:
    """Run a workflow until it is closed, and return the duration of each step in microseconds."""
    if not fails:  # the scope itself waits until the processor has closed the workflow
        return await _run_steps(job, workflow_id, fails)
    loop = asyncio.get_running_loop()
    closed: asyncio.Future[None] = loop.create_future()

    def on_status(status: StatusRecord) -> None:  # runs in the status reader's thread
        if status.phase in _CLOSED:
            loop.call_soon_threadsafe(_settle, closed)

    # Reuse the runtime's status reader, because the cost of an extra consumer would be attributed to amends.
    unfollow = await default_runtime().ledger.follow_async(workflow_id, on_status)
    try:
        step_us = await _run_steps(job, workflow_id, fails)
        async with asyncio.timeout(within_s):
            await closed
    except TimeoutError:
        raise SystemExit(f"STUCK {workflow_id} was not closed within {within_s} s") from None
    finally:
        unfollow()
    return step_us


async def _run_steps(job: Job, workflow_id: str, fails: bool) -> list[int]:
    step_us = []
    with contextlib.suppress(StepRefusedError):
        async with workflow(workflow_id, agent="bench"):
            for index in range(job.steps):
                began = time.perf_counter_ns()
                try:
                    await step(index, fails and index == job.steps - 1)
                finally:
                    step_us.append((time.perf_counter_ns() - began) // 1_000)
    return step_us


@dataclass
class Load:
    """Runs workflows and records the duration of their steps. An error of amends is fatal unless `may_overload`."""

    name: str
    job: Job
    may_overload: bool = False
    step_us: list[int] = field(default_factory=list)
    done: int = 0
    refused: int = 0
    measuring: bool = False

    async def one(self, number: int) -> None:
        measured = self.measuring
        within_s = OVERLOADED_WITHIN_S if self.may_overload else CLOSED_WITHIN_S
        try:
            step_us = await run_workflow(self.job, f"{self.name}-{number}", self.job.fails(number), within_s)
        except AmendsError:
            if not self.may_overload:
                raise
            self.refused += measured
            await asyncio.sleep(0.1)  # a closed loop would otherwise spin on immediate refusals
            return
        if measured:
            self.step_us += step_us[1:]  # the first step waits for the first status record
        self.done += 1

    async def closed_loop(self, in_flight: int, until: float) -> None:
        numbers = iter(range(10**9))

        async def worker() -> None:
            while time.monotonic() < until:
                await self.one(next(numbers))

        await asyncio.gather(*(worker() for _ in range(in_flight)))

    async def open_loop(self, per_second: float, until: float, chance: random.Random) -> None:
        running: set[asyncio.Task[None]] = set()
        number, due = 0, time.monotonic()
        while due < until:
            due += chance.expovariate(per_second)
            await asyncio.sleep(max(0.0, due - time.monotonic()))
            task = asyncio.ensure_future(self.one(number))
            running.add(task)
            task.add_done_callback(running.discard)
            number += 1
        await asyncio.gather(*running)


async def run(options: argparse.Namespace) -> None:
    load = Load(options.name, JOBS[options.job], options.may_overload)
    until = time.monotonic() + options.warm_s + options.seconds

    def measure() -> None:
        load.measuring, load.done = True, 0
        print("measuring", flush=True)

    asyncio.get_running_loop().call_later(options.warm_s, measure)
    if options.per_second:
        await load.open_loop(options.per_second, until, random.Random(options.seed))
    else:
        await load.closed_loop(options.in_flight, until)
    report = {"done": load.done, "refused": load.refused, "step_us": load.step_us, "bare_us": await bare_us()}
    print(json.dumps(report), flush=True)


def _settle(closed: asyncio.Future[None]) -> None:
    if not closed.done():
        closed.set_result(None)


async def bare_us() -> float:
    """Return the cost of a step's body without amends, in microseconds."""
    began = time.perf_counter_ns()
    for _ in range(1_000):
        await asyncio.sleep(0)
    return (time.perf_counter_ns() - began) / 1_000_000


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--name", required=True)
    parser.add_argument("--job", choices=JOBS, default=S.name)
    parser.add_argument("--in-flight", type=int, default=1)
    parser.add_argument("--per-second", type=float, default=0.0)
    parser.add_argument("--seconds", type=float, default=5.0)
    parser.add_argument("--warm-s", type=float, default=2.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--may-overload", action="store_true", help="count refused workflows instead of exiting")
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:  # the loop that uvicorn gives to agents
        runner.run(run(parser.parse_args()))
    return 0


if __name__ == "__main__":
    sys.exit(main())
