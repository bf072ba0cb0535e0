"""A workflow's tag never reaches the write of another user of the same connection, so its undo keeps that write."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context

import asyncpg
import psycopg
import psycopg2
import psycopg_pool
import pytest
from tests.postgres.clients import ITEMS, connect, numbers, steps

from amends.producers import workflow

ROUNDS = 5


def add_to(item):
    return f"update items set n = n + 1 where id = {item}"


def outside(coroutine):
    return asyncio.create_task(coroutine, context=Context())


@pytest.fixture(autouse=True)
def _items(database):
    database.run(ITEMS)


@pytest.mark.parametrize("name", ["psycopg", "psycopg2", "asyncpg"])
async def test_clients_of_pgbouncer_share_a_server_connection(database, sandbox, pgbouncer, name):
    url = f"postgresql://postgres@127.0.0.1:{pgbouncer}/{database.name}"
    async with connect(name, url) as client, connect(name, url) as other, sandbox.failing_workflow():
        assert await client.value("select pg_backend_pid()") == await outside(other.value("select pg_backend_pid()"))
        await client.run(add_to(1))
        await outside(other.run(add_to(2)))
        async with client.transaction():
            await client.run(add_to(1))
        await outside(other.run(add_to(2)))
        with pytest.raises(Exception, match="cannot commit without being recorded"):
            await client.run(f"{add_to(1)}; commit")
        await outside(other.run(add_to(2)))
        assert numbers(database) == [2, 3, 0]
    assert (numbers(database), sandbox.incidents()) == ([0, 3, 0], [])


def test_a_connection_of_a_psycopg_pool_goes_to_other_users(database, sandbox):
    def add(item):
        with pool.connection() as connection:
            connection.execute(add_to(item))

    with psycopg_pool.ConnectionPool(database.url, min_size=1, max_size=1) as pool, sandbox.failing_workflow():
        add(1)
        Context().run(add, 2)
        with suppress(KeyError), pool.connection() as connection:
            connection.execute(add_to(1))
            raise KeyError
        Context().run(add, 2)
        with workflow("other", detached=True):
            add(3)
        assert numbers(database) == [1, 2, 1]
    assert (numbers(database), sandbox.incidents()) == ([0, 2, 1], [])


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_threads_share_a_connection_in_autocommit_mode(database, sandbox, driver):
    def add(item):
        for _ in range(ROUNDS):
            connection.cursor().execute(add_to(item))

    def add_in(block, item):
        with block:
            add(item)

    connection = driver.connect(database.url)
    connection.autocommit = True
    with ThreadPoolExecutor(3) as threads:
        runs = [threads.submit(add_in, workflow("a"), 1), threads.submit(add_in, workflow("b"), 2)]
        for run in [*runs, threads.submit(add, 3)]:
            run.result()
    connection.close()
    sandbox.roll_back("a")
    assert (numbers(database), len(steps(sandbox, "b")), sandbox.incidents()) == ([0, ROUNDS, ROUNDS], ROUNDS, [])


@pytest.mark.parametrize("shared", ["connection", "pool"])
async def test_tasks_share_a_connection(database, sandbox, shared):
    async def add(item):
        for _ in range(ROUNDS):
            await connection.execute(add_to(item))

    async def add_in(block, item):
        async with block:
            await add(item)

    if shared == "pool":
        connection = await asyncpg.create_pool(database.url, min_size=1, max_size=1)
    else:
        connection = await psycopg.AsyncConnection.connect(database.url, autocommit=True)
    await asyncio.gather(add_in(workflow("a"), 1), add_in(workflow("b"), 2), add(3))
    await connection.close()
    sandbox.roll_back("a")
    assert (numbers(database), len(steps(sandbox, "b")), sandbox.incidents()) == ([0, ROUNDS, ROUNDS], ROUNDS, [])
