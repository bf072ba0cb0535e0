"""The jobs on DBOS. The workflows and their undos run in the load generator, in one thread for each in flight."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor

from dbos import DBOS

from bench.peers.window import RunWorkflow
from bench.workload.jobs import Job
from bench.workload.service import SERVICE

SAMPLED = slice(None, -1)
"""Every step but the last, which may fail."""


class StepRefusedError(Exception):
    """What the last step of a failing workflow raises."""


@DBOS.step()
def step(number: int, fails: bool) -> dict[str, object]:
    if fails:
        raise StepRefusedError("this step was asked to fail")
    return SERVICE.do(number)


@DBOS.step()
def undo_step(id: object) -> None:
    SERVICE.undo()


@DBOS.workflow()
def run_steps(steps: int, fails: bool) -> list[int]:
    results, step_us = [], []
    try:
        for index in range(steps):
            began = time.perf_counter_ns()
            try:
                results.append(step(index, fails and index == steps - 1))
            finally:
                step_us.append((time.perf_counter_ns() - began) // 1_000)
    except StepRefusedError:
        for result in reversed(results):
            undo_step(result["id"])
    return step_us


@contextlib.asynccontextmanager
async def client(address: str, in_flight: int) -> AsyncIterator[RunWorkflow]:
    DBOS(config={"name": "bench", "system_database_url": address, "log_level": "CRITICAL"})
    threads = ThreadPoolExecutor(in_flight)

    async def run(job: Job, workflow_id: str, fails: bool) -> list[int]:
        return await asyncio.get_running_loop().run_in_executor(threads, run_steps, job.steps, fails)

    await asyncio.to_thread(DBOS.launch)
    try:
        yield run
    finally:
        threads.shutdown()
        await asyncio.to_thread(DBOS.destroy)
