"""SQL that one long-lived task sends for several workflows, and a commit while the event loop is blocked."""

import asyncio
import contextvars
import time

import psycopg
import pytest
from langgraph.store.base.batch import AsyncBatchedBaseStore
from tests.postgres.clients import ITEMS, connect, numbers

from amends.integrations.postgres import steps
from amends.producers import workflow
from amends.testing import _agents


class Store(AsyncBatchedBaseStore):
    """LangGraph's batching task, as `AsyncPostgresStore` inherits it. A key is an item, and a deletion writes -1."""

    def __init__(self, url):
        super().__init__()
        self.url = url

    async def abatch(self, ops):
        async with await psycopg.AsyncConnection.connect(self.url) as connection:
            for op in ops:
                n = -1 if op.value is None else op.value["n"]
                await connection.execute("update items set n = %s where id = %s", [n, int(op.key)])
        return [None] * len(ops)


async def test_a_store_that_was_opened_at_start_up_is_undone(database, sandbox):
    database.run(ITEMS)
    store = Store(database.url)
    async with sandbox.failing_workflow():
        await store.aput(("ada",), "1", {"n": 1})
        await store.adelete(("ada",), "2")
        await asyncio.to_thread(store.put, ("ada",), "3", {"n": 3})
        assert numbers(database) == [1, -1, 3]
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


async def test_a_store_that_was_opened_in_a_workflow_leaves_it_only_its_own_writes(database, sandbox):
    async def write_as_bob():
        async with workflow("bob"):
            await store.aput(("bob",), "2", {"n": 2})

    database.run(ITEMS)
    async with sandbox.failing_workflow("ada"):
        store = Store(database.url)
        bob = asyncio.create_task(write_as_bob(), context=contextvars.Context())
        await asyncio.gather(bob, store.aput(("ada",), "1", {"n": 1}))
    await store.aput(("outside",), "3", {"n": 3})
    assert (numbers(database), sandbox.incidents()) == ([0, 2, 3], [])


async def test_a_worker_without_a_context_writes_a_bound_job_in_the_workflow_of_that_job(database, sandbox):
    async def work():
        for _ in range(2):
            await (await jobs.get())()
            jobs.task_done()

    async def write(item):
        async with connect("psycopg-async", database.url) as client:
            await client.run(f"update items set n = 1 where id = {item}")

    database.run(ITEMS)
    jobs = asyncio.Queue()
    async with sandbox.failing_workflow() as wf:
        worker = asyncio.create_task(work(), context=contextvars.Context())
        jobs.put_nowait(wf.bind(lambda: write(1)))
        jobs.put_nowait(lambda: write(2))
        await worker
    assert (numbers(database), sandbox.incidents()) == ([0, 1, 0], [])


@pytest.mark.parametrize("name", ["psycopg-async", "asyncpg"])
async def test_a_commit_waits_for_an_event_loop_that_another_request_blocks(database, sandbox, name, monkeypatch):
    async def write_after_a_block(ledger, event):
        time.sleep(2 * steps.LEDGER_WITHIN_S)  # noqa: ASYNC251 - as a synchronous model call does
        for _ in range(5):  # the acknowledgement takes a few turns of the loop to arrive
            await asyncio.sleep(0)
        return write(ledger, event)

    database.run(ITEMS)
    write = _agents._Connection.write
    async with connect(name, database.url) as client, workflow("test"):
        await client.run("select 1")
        with monkeypatch.context() as blocked:
            blocked.setattr(steps, "LEDGER_WITHIN_S", 0.05)
            blocked.setattr(_agents._Connection, "write_async", write_after_a_block)
            await client.run("update items set n = 1 where id = 1")
    assert numbers(database) == [1, 0, 0]
