"""A query in autocommit mode takes few round trips inside a workflow, and is still recorded if it writes."""

import asyncio
import select
import socket
import threading

import asyncpg
import psycopg
import psycopg2
import pytest
from tests.postgres.clients import DRIVERS, ITEMS, connect, numbers, open_transactions, sqlstate

from amends.integrations.postgres import recording
from amends.producers import workflow

pytestmark = pytest.mark.sampled

READY_FOR_QUERY = b"Z\0\0\0\5"


@pytest.fixture
def relay(database):
    """Yield the URL for one connection, and the bytes that the server sends on it."""
    received = bytearray()

    def forward():
        with listener.accept()[0] as client, socket.create_connection(("127.0.0.1", database.server.port)) as server:
            while True:
                source = select.select([client, server], [], [])[0][0]
                data = source.recv(65536)
                if not data:
                    return
                if source is server:
                    received.extend(data)
                (client if source is server else server).sendall(data)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=forward, daemon=True).start()
        yield f"postgresql://postgres@127.0.0.1:{listener.getsockname()[1]}/{database.name}?sslmode=disable", received


@pytest.mark.parametrize("driver", DRIVERS)
async def test_a_read_takes_two_round_trips_unless_the_driver_is_async(driver, relay, sandbox):
    url, received = relay
    async with connect(driver, url) as client, workflow("w"):
        received.clear()
        assert await client.value("select 7") == 7
        assert received.count(READY_FOR_QUERY) == (3 if "async" in driver else 2)
        assert received.endswith(READY_FOR_QUERY + b"I")  # idle


@pytest.mark.parametrize("driver", DRIVERS)
async def test_a_query_that_writes_runs_once_and_is_undone(driver, database, sandbox):
    database.run(
        f"{ITEMS}; create function bump() returns int language sql as 'update items set n = n + 1 returning n'"
    )
    async with connect(driver, database.url) as client, workflow("w"):
        assert [await client.value("select bump()") for _ in range(2)] == [1, 2]
        assert numbers(database) == [2, 2, 2]
    sandbox.roll_back("w")
    assert (sandbox.incidents(), numbers(database)) == ([], [0, 0, 0])


@pytest.mark.parametrize("driver", DRIVERS)
@pytest.mark.parametrize(("query", "code"), [("select 1 / 0", "22012"), ("select from from", "42601")])
async def test_a_read_that_fails_raises_its_own_error(driver, query, code, database, sandbox):
    async with connect(driver, database.url) as client, workflow("w"):
        with pytest.raises(
            (psycopg.Error, psycopg2.Error, asyncpg.PostgresError), check=lambda error: sqlstate(error) == code
        ):
            await client.value(query)
        assert (open_transactions(database), await client.value("select 7")) == (0, 7)


def test_a_psycopg2_cursor_shows_only_the_callers_query(database, sandbox):
    connection = psycopg2.connect(database.url)
    connection.autocommit = True
    with workflow("w"), connection.cursor() as cursor:
        cursor.execute("select %s", [7])
        assert (cursor.query, cursor.fetchall()) == (b"select 7", [(7,)])
    connection.close()


@pytest.mark.parametrize("ticks", range(1, 6))
async def test_a_write_after_a_cancelled_read_is_committed(ticks, database, sandbox):
    database.run(ITEMS)
    async with connect("psycopg-async", database.url) as client:
        async with workflow("w"):
            await client.value("select 1")
            read = asyncio.create_task(client.value("select pg_sleep(0.1)"))
            for _ in range(ticks):
                await asyncio.sleep(0)
            read.cancel()
            await asyncio.wait([read])
        await client.run("update items set n = 1")
        assert numbers(database) == [1, 1, 1]


async def test_a_query_whose_function_uses_dblink_gets_the_warning(database, sandbox, caplog):
    recording._warn_of_dblink.cache_clear()
    body = f"select dblink_exec('{database.url}', 'update items set n = 1')"
    database.run(f"{ITEMS}; create extension dblink; create function bump() returns text language sql as $${body}$$")
    async with connect("psycopg", database.url) as client, workflow("w"):
        await client.value("select bump()")
    recording._warn_of_dblink.cache_clear()
    assert (numbers(database), "extension dblink" in caplog.text) == ([1, 1, 1], True)
