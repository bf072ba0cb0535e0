"""The jobs on Restate: a service, which Hypercorn runs as `app`, and a client that calls it through the server."""

# No postponed annotations here: the SDK would evaluate them again for every step.
import contextlib
import time
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import restate

from bench.peers.window import RunWorkflow
from bench.workload.jobs import Job
from bench.workload.service import SERVICE

SAMPLED = slice(None, -1)
"""Every step but the last, which may fail."""
saga = restate.Service("Saga")


async def step(number: int, fails: bool) -> dict[str, object]:
    if fails:
        raise restate.TerminalError("this step was asked to fail")
    return SERVICE.do(number)


async def undo_step(id: object) -> None:
    SERVICE.undo()


@saga.handler("run")
async def run_steps(context: restate.Context, request: dict[str, Any]) -> list[int]:
    results, step_us = [], []
    try:
        for index in range(request["steps"]):
            fails, began = request["fails"] and index == request["steps"] - 1, time.perf_counter_ns()
            try:
                results.append(await context.run_typed("step", step, number=index, fails=fails))
            finally:
                step_us.append((time.perf_counter_ns() - began) // 1_000)
    except restate.TerminalError:
        for result in reversed(results):
            await context.run_typed("undo", undo_step, id=result["id"])
    return step_us


app = restate.app([saga])


@contextlib.asynccontextmanager
async def client(address: str, in_flight: int) -> AsyncIterator[RunWorkflow]:
    async with aiohttp.ClientSession(address, connector=aiohttp.TCPConnector(limit=0), raise_for_status=True) as http:

        async def run(job: Job, workflow_id: str, fails: bool) -> list[int]:
            async with http.post("/Saga/run", json={"id": workflow_id, "steps": job.steps, "fails": fails}) as response:
                step_us: list[int] = await response.json()
                return step_us

        yield run
