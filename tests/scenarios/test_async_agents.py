"""Agents as asyncio tasks that outlive their workflow scope or are cancelled while waiting for the ledger."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import nullcontext, suppress
from contextvars import copy_context
from typing import Any

import pytest
from tests.support.pipeline import MemoryPipeline

from amends.producers import workflow
from amends.producers.model.effects import Unwritten, Write
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import StepEvent, WorkflowEvent
from amends.schemas.serialization.codec import encode
from amends.tools import AmendsError, LedgerUncertain, Rejected, compensable, reversible


@pytest.fixture(autouse=True)
def answers_come_later(pipeline: MemoryPipeline, monkeypatch: pytest.MonkeyPatch) -> None:
    """As Kafka's do: not within the same step of the loop."""
    tell = pipeline.publish_status

    async def write_async(event: StepEvent | WorkflowEvent) -> Write:
        written = pipeline.write(event)
        await asyncio.sleep(0)
        return written

    def publish_status(status: StatusRecord, steps: int = 3) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            return tell(status)
        if steps:
            loop.call_soon(publish_status, status, steps - 1)
        return None if steps else tell(status)

    monkeypatch.setattr(pipeline, "write_async", write_async)
    monkeypatch.setattr(pipeline, "publish_status", publish_status)


def shipping(pipeline: MemoryPipeline, shipped: list[int]) -> Any:
    @compensable("shop.ship")
    async def ship(parcel: int) -> None:
        shipped.append(parcel)

    @ship.undo(arguments={"parcel": "input.parcel"})
    def call_back(parcel: int) -> None:
        shipped.remove(parcel)

    pipeline.tools.add(ship)
    return ship


@pytest.mark.parametrize("end", [KeyError, asyncio.CancelledError])
def test_a_task_that_outlives_its_scope_is_refused_its_next_call(
    pipeline: MemoryPipeline, end: type[BaseException]
) -> None:
    shipped: list[int] = []
    ship = shipping(pipeline, shipped)

    async def agent() -> None:
        left = asyncio.Event()

        async def sibling() -> None:
            await left.wait()
            with pytest.raises(AmendsError):
                await ship(2)

        tasks: list[asyncio.Task[None]] = []
        with suppress(end):
            async with workflow("w"):
                await ship(1)
                tasks.append(asyncio.create_task(sibling()))
                raise end
        left.set()
        await tasks[0]

    asyncio.run(agent())
    assert shipped == [1]


@pytest.mark.parametrize("has_grandparent", [False, True])
def test_a_task_that_outlives_its_scope_starts_no_child_under_another_parent(
    pipeline: MemoryPipeline, has_grandparent: bool
) -> None:
    shipped: list[int] = []
    ship = shipping(pipeline, shipped)

    async def agent() -> None:
        inside, left = asyncio.Event(), asyncio.Event()

        async def parcels() -> None:
            for number in (1, 2):
                with suppress(AmendsError):
                    async with workflow(f"parcel-{number}"):
                        await ship(number)
                        inside.set()
                        await left.wait()
            with suppress(AmendsError):
                await ship(3)
            async with workflow("its own", detached=True):
                await ship(4)

        tasks: list[asyncio.Task[None]] = []
        async with workflow("top") if has_grandparent else nullcontext():
            with suppress(KeyError):
                async with workflow("w"):
                    tasks.append(asyncio.create_task(parcels()))
                    await inside.wait()
                    raise KeyError
            left.set()
            await tasks[0]

    asyncio.run(agent())
    pipeline.work(200)
    assert (pipeline.end(), shipped) == (["COMPENSATED"], [4])


@pytest.mark.parametrize("is_under_failing_parent", [False, True])
def test_a_workflow_in_the_leftover_context_of_a_successful_root_is_a_root(
    pipeline: MemoryPipeline, is_under_failing_parent: bool
) -> None:
    shipped: list[int] = []
    ship = shipping(pipeline, shipped)

    async def job() -> None:
        with suppress(AmendsError):
            async with workflow("job"):
                await ship(1)

    async def agent() -> None:
        with suppress(KeyError):
            async with workflow("top") if is_under_failing_parent else nullcontext():
                async with workflow("w"):
                    inherited = copy_context()
                await asyncio.create_task(job(), context=inherited)
                raise KeyError

    asyncio.run(agent())
    pipeline.work(200)
    assert shipped == ([] if is_under_failing_parent else [1])


def test_an_agent_that_drops_a_generator_with_an_open_scope_continues_in_its_own_workflow(
    pipeline: MemoryPipeline,
) -> None:
    shipped: list[int] = []
    ship = shipping(pipeline, shipped)

    async def agent() -> None:
        closed = asyncio.Event()

        async def stream() -> AsyncIterator[int]:
            try:
                async with workflow("streaming"):
                    yield 1
                    yield 2
            finally:
                closed.set()

        with suppress(KeyError):
            async with workflow("w"):
                async for _ in stream():
                    break  # asyncio closes it, in a task of its own
                await closed.wait()
                async with workflow("its child"):
                    await ship(1)
                raise KeyError
        async with workflow("another"):
            await ship(2)

    asyncio.run(agent())
    pipeline.work(200)
    assert (pipeline.end(), shipped) == (["COMPENSATED"], [2])


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_undo_to_rejects_a_name_whose_last_savepoint_is_unacknowledged(
    pipeline: MemoryPipeline, is_cancelled: bool
) -> None:
    pipeline.undoing = True
    ship = shipping(pipeline, [])

    async def agent() -> None:
        async with workflow("w") as wf:
            await wf.savepoint_async("turn")
            await ship(1)
            if is_cancelled:
                taking = asyncio.create_task(wf.savepoint_async("turn"))
                await asyncio.sleep(0)
                taking.cancel()
                await asyncio.wait([taking])
            else:
                pipeline.lose_acknowledgements()
                with pytest.raises(LedgerUncertain):
                    await wf.savepoint_async("turn")
                pipeline.up()
            with pytest.raises(Rejected, match="the last write was not acknowledged"):
                await wf.undo_to_async("turn")
            await wf.savepoint_async("turn")
            await ship(2)
            assert len((await wf.undo_to_async("turn")).steps) == 1

    asyncio.run(agent())


def test_a_pending_outcome_that_is_too_large_is_shrunk(pipeline: MemoryPipeline) -> None:
    pipeline.fault = lambda event: Unwritten("too large", too_large=True) if len(encode(event)) > 100_000 else None

    @reversible("shop.render")
    async def render() -> str:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().call_soon(task.cancel)  # while its outcome is written
        return "x" * 200_000

    async def agent() -> None:
        async with workflow("w"):
            await asyncio.wait([asyncio.create_task(render())])
            await shipping(pipeline, [])(1)  # it waits for what is owed

    asyncio.run(agent())
    assert pipeline.statuses("w")[1:3] == ["shop.render STARTED", "shop.render SUCCEEDED"]
