"""The jobs' tool. It returns 1 KB, and neither it nor its undo does any work, so only amends is timed."""

from __future__ import annotations

import asyncio

from amends.tools import compensable
from bench.workload.service import SERVICE

LANE = "bench"


class StepRefusedError(Exception):
    """What the last step of a failing workflow raises."""


@compensable("bench.step", refused_by=(StepRefusedError,))
async def step(number: int, fails: bool = False) -> dict[str, object]:
    await asyncio.sleep(0)
    if fails:
        raise StepRefusedError("this step was asked to fail")
    return SERVICE.do(number)


@step.undo(arguments={"id": "output.id"}, idempotency="natural", commutes=True, lane=LANE)
async def undo_step(id: str) -> None:
    await asyncio.sleep(0)
    SERVICE.undo()
