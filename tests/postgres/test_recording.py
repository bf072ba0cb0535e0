"""What becomes a step with each client library, and that the caller sees what it would see without amends."""

import asyncio
import io
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context
from pathlib import Path

import asyncpg
import psycopg
import psycopg2
import psycopg2.extras
import pytest
import sqlalchemy
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession
from tests.postgres.clients import (
    DRIVERS,
    ENGINES,
    ITEMS,
    arguments,
    connect,
    done,
    entered,
    numbers,
    open_engine,
    open_transactions,
    sqlstate,
    steps,
)

from amends.producers import workflow
from amends.schemas.facts import StepStatus


@pytest.fixture(autouse=True)
def _items(database):
    database.run(ITEMS)


def assert_undone(sandbox, database, step_count):
    assert (len(steps(sandbox)), sandbox.incidents(), numbers(database)) == (step_count, [], [0, 0, 0])


@pytest.mark.parametrize("name", [*DRIVERS, "sqlalchemy+psycopg2", "sqlalchemy+asyncpg"])
async def test_only_the_transactions_that_commit_a_write_are_steps(database, sandbox, name):
    database.run("create table audit (line text)")
    database.install(excluded=["audit"])
    async with connect(name, database.url) as client, sandbox.failing_workflow():
        assert await client.value("select count(*) from items") == 3
        assert await client.run("update items set n = 1 where id = 9") == 0
        await client.run("insert into audit values ('kept')")
        await client.run("vacuum items")
        await client.run("create temporary table scratch as select 1")
        with pytest.raises(Exception, match="duplicate key") as duplicate:
            await client.run("insert into items values (4, 0), (1, 0)")
        with suppress(KeyError):
            async with client.transaction():
                await client.run("delete from items")
                raise KeyError
        async with client.transaction():
            await client.run("select * from items for update")
        assert (sqlstate(duplicate.value), steps(sandbox)) == ("23505", [])

        assert await client.run("update items set n = 987654321 where id < 3") == 2
        assert await client.value("insert into items values (4, 4) returning n") == 4
        async with client.transaction():
            await client.run("set transaction isolation level serializable")
            assert await client.value("show transaction_isolation") == "serializable"
            with pytest.raises(Exception, match="division by zero"):
                await fail_in_savepoint(client)
            async with client.savepoint():
                await client.run("delete from items where id = 1")
            await client.run("update items set n = 3 where id = 3")
        assert (numbers(database), open_transactions(database)) == ([987654321, 3, 4], 0)

    assert_undone(sandbox, database, 3)
    assert database.run("select * from audit") == [("kept",)]
    assert arguments(sandbox)[2]["tables"] == {"public.items": {"inserted": 0, "updated": 1, "deleted": 1}}
    assert "987654321" not in repr(sandbox.events())


@pytest.mark.parametrize("name", ["asyncpg", "sqlalchemy+psycopg2"])
async def test_the_row_that_an_uncaught_error_quotes_stays_out_of_the_ledger(database, sandbox, name):
    database.run("update items set n = 987654321")
    async with connect(name, database.url) as client:
        with pytest.raises(Exception, match="987654321"):
            async with workflow("parent"), workflow("child"):
                await client.run("update items set id = null")
    assert "violates not-null constraint" in repr(sandbox.events("child"))
    assert "987654321" not in repr(sandbox.events("child"))
    assert "987654321" not in repr(sandbox.events("parent"))


async def fail_in_savepoint(client):
    async with client.savepoint():
        await client.run("delete from items")
        await client.run("select 1 / 0")


@pytest.mark.parametrize("name", ["psycopg", "psycopg2", "asyncpg", "sqlalchemy+psycopg_async"])
async def test_a_commit_that_the_server_refuses_can_be_retried(database, sandbox, name):
    database.run("create table parts (item int references items deferrable initially deferred)")

    async def add_part(client, item):
        async with client.transaction():
            await client.run(f"insert into parts values ({item})")

    async def add_up(client, meanwhile):
        async with client.transaction():
            await client.run("set transaction isolation level serializable")
            await client.run("update items set n = (select sum(n) + 1 from items) where id = 1")
            meanwhile()

    def skew():
        database.run("begin isolation level serializable; select sum(n) from items")
        database.run("update items set n = 5 where id = 2; commit")

    async with connect(name, database.url) as client, workflow("test"):
        with pytest.raises(Exception, match="foreign key") as violation:
            await add_part(client, 987654321)
        await add_part(client, 1)
        with pytest.raises(Exception, match="could not serialize") as failure:
            await add_up(client, skew)
        await add_up(client, lambda: None)

    assert (sqlstate(violation.value), sqlstate(failure.value)) == ("23503", "40001")
    assert (numbers(database), len(steps(sandbox, status=StepStatus.SUCCEEDED))) == ([6, 5, 0], 2)
    assert "987654321" not in repr(sandbox.events())
    sandbox.roll_back("test")
    assert (numbers(database), database.run("table parts"), sandbox.incidents()) == ([0, 5, 0], [], [])


@pytest.mark.parametrize(
    ("kind", "autocommit"), [(psycopg.Connection, False), (psycopg.Connection, True), (psycopg.AsyncConnection, True)]
)
async def test_every_way_to_write_with_psycopg_is_recorded(database, sandbox, kind, autocommit):
    connection = await done(kind.connect(database.url, autocommit=autocommit, row_factory=psycopg.rows.dict_row))
    async with entered(connection), entered(connection.cursor()) as cursor, sandbox.failing_workflow():
        await done(cursor.executemany("insert into items values (%s, 1) returning id", [[4], [5]], returning=True))
        assert (await done(cursor.fetchone()), cursor.nextset()) == ({"id": 4}, True)
        await done(connection.commit())

        async with entered(cursor.copy("copy items from stdin")) as copy:
            await done(copy.write_row([6, 1]))
        assert cursor.rowcount == 1
        await done(connection.commit())

        rows = cursor.stream("update items set n = 2 where id < 3 returning n")
        assert ([row async for row in rows] if hasattr(rows, "__aiter__") else list(rows)) == [{"n": 2}] * 2
        await done(connection.commit())

        async with entered(connection.cursor("held", withhold=True)) as held:
            await done(held.execute("select id from items where id = 3"))
            await done(cursor.execute("delete from items where id = %(id)s", await done(held.fetchone()), prepare=True))
        await done(connection.commit())

        async with entered(connection.pipeline()):
            await done(connection.execute("update items set n = 7 where id = 1"))
            await done(connection.commit())
            with pytest.raises(psycopg.errors.UniqueViolation):
                await done(connection.execute("insert into items values (1, 1)"))
            await done(connection.rollback())
            async with entered(connection.transaction()):
                await done(connection.execute("update items set n = 8 where id = 2"))

        async with entered(connection.transaction(force_rollback=True)):
            await done(connection.execute("delete from items"))
        await done(connection.execute("begin" if autocommit else "select 1"))
        await done(connection.execute("update items set n = 9 where id = 4"))
        await done(connection.execute("commit"))
        assert (numbers(database), open_transactions(database)) == ([7, 8, 9, 1, 1], 0)
    assert_undone(sandbox, database, 7)


def test_a_psycopg_stream_can_be_closed_early_or_finished_by_another_thread(database, sandbox):
    with psycopg.connect(database.url, autocommit=True) as connection, ThreadPoolExecutor(1) as other:
        rows = connection.cursor().stream("select id from items order by id")
        assert (next(rows), other.submit(list, rows).result()) == ((1,), [(2,), (3,)])
        with sandbox.failing_workflow():
            rows = connection.cursor().stream("update items set n = 1 returning id")
            next(rows)
            rows.close()
            assert numbers(database) == [1, 1, 1]
    assert_undone(sandbox, database, 1)


@pytest.mark.parametrize("autocommit", [False, True])
def test_every_way_to_write_with_psycopg2_is_recorded(database, sandbox, autocommit):
    database.run("create function clear() returns void language sql as 'delete from items where id = 3'")
    connection = psycopg2.connect(database.url, connection_factory=psycopg2.extras.RealDictConnection)
    connection.set_session(isolation_level="repeatable read", autocommit=autocommit)
    cursor = connection.cursor()
    writes = [
        lambda: psycopg2.extras.execute_values(cursor, "insert into items values %s", [(4, 1), (5, 1)]),
        lambda: psycopg2.extras.execute_batch(cursor, "update items set n = %s where id = %s", [(1, 1), (2, 2)]),
        lambda: cursor.executemany("update items set n = n + 1 where id = %s", [(4,), (5,)]),
        lambda: cursor.copy_from(io.StringIO("6\t6\n"), "items"),
        lambda: cursor.copy_expert("copy items from stdin", io.StringIO("7\t7\n")),
        lambda: cursor.callproc("clear"),
    ]
    with sandbox.failing_workflow():
        for write in writes:
            write()
            connection.commit()
        with connection, connection.cursor(cursor_factory=psycopg2.extras.NamedTupleCursor) as tuples:
            tuples.execute("update items set n = 8 where id = 7 returning current_setting('transaction_isolation') i")
            assert tuples.fetchone().i == "repeatable read"
        with connection.cursor("held", withhold=True) as held:
            held.execute("select n from items where id = 7")
            assert held.fetchall() == [{"n": 8}]
        connection.commit()
        assert isinstance(connection, psycopg2.extras.RealDictConnection)
        assert (numbers(database), open_transactions(database)) == ([1, 2, 2, 2, 6, 8], 0)
    connection.close()
    assert_undone(sandbox, database, 7)


async def test_every_way_to_write_with_asyncpg_is_recorded(database, sandbox):
    async with asyncpg.create_pool(database.url, min_size=1, max_size=1) as pool, sandbox.failing_workflow():
        await pool.executemany("insert into items values ($1, 1)", [[4], [5]])
        assert await pool.copy_records_to_table("items", records=[(6, 6)]) == "COPY 1"
        await pool.copy_to_table("items", source=io.BytesIO(b"7\t7\n"))
        async with pool.acquire() as connection:
            for name in (None, ""):
                add = await connection.prepare("update items set n = n + 1 where id = $1 returning n", name=name)
                await add.executemany([[1], [1]])
            async with connection.transaction(isolation="repeatable_read"):
                deleted = connection.cursor("delete from items where id in (2, 3) returning id")
                assert sorted([row["id"] async for row in deleted]) == [2, 3]
            query = "update items set n = n + 1 where id = 4 returning *"
            await connection.fetchrow(query)
            database.run("alter table items add column later int")  # the cached statement is now stale
            assert tuple(await connection.fetchrow(query)) == (4, 3, None)
        assert numbers(database) == [4, 3, 1, 6, 7]
    assert_undone(sandbox, database, 8)


class Base(orm.DeclarativeBase):
    pass


class Item(Base):
    __tablename__ = "items"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    n: orm.Mapped[int]


@pytest.mark.parametrize("name", ENGINES)
async def test_each_commit_of_a_sqlalchemy_session_is_a_step(database, sandbox, name):
    def change(session):
        session.add_all([Item(id=4, n=4), Item(id=5, n=5)])
        session.get(Item, 1).n = 1
        with suppress(sqlalchemy.exc.IntegrityError), session.begin_nested():
            session.add(Item(id=2, n=9))
        session.commit()
        session.delete(session.get(Item, 3))
        session.commit()
        assert session.get(Item, 1).n == 1

    async with open_engine(name, database.url, pool_pre_ping=True) as engine, sandbox.failing_workflow():
        if "async" in name:
            async with AsyncSession(engine) as session:
                await session.run_sync(change)
        else:
            with orm.Session(engine) as session:
                change(session)
        assert numbers(database) == [1, 0, 4, 5]
    assert_undone(sandbox, database, 2)


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_django_is_recorded(database, driver):
    """Django chooses its driver once for each process."""
    command = [sys.executable, Path(__file__).with_name("django_shop.py"), driver, database.url]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ran.stdout.splitlines(), ran.stderr) == ([driver, "[1, 2, 4, 5]", "3 steps, 0 incidents"], "")
    assert numbers(database) == [0, 0, 0]


@pytest.mark.parametrize("name", ["psycopg-async", "asyncpg"])
async def test_a_cancellation_at_any_moment_leaves_no_transaction_open_and_no_write_unrecorded(database, sandbox, name):
    async with connect(name, database.url) as client, sandbox.failing_workflow():
        await client.run("select 1")
        for waits in range(1, 100):
            task = asyncio.create_task(CancelledAt(waits, client.run("update items set n = n + 1 where id = 1")).run())
            await asyncio.wait([task])
            await asyncio.create_task(client.run("update items set n = n + 1 where id = 2"), context=Context())
            assert (numbers(database)[1], open_transactions(database)) == (waits, 0)
            if not task.cancelled():
                break
        task.result()
    assert waits > 1
    assert (numbers(database), sandbox.incidents()) == ([0, waits, 0], [])


class CancelledAt:
    """Runs a coroutine, and cancels its task when the coroutine waits for the given time."""

    def __init__(self, count, coroutine):
        self._count, self._coroutine = count, coroutine

    async def run(self):
        await self

    def __await__(self):
        resume, value = self._coroutine.send, None
        with suppress(StopIteration):
            while True:
                awaited = resume(value)
                self._count -= 1
                if self._count == 0:
                    asyncio.current_task().cancel()
                try:
                    resume, value = self._coroutine.send, (yield awaited)
                except asyncio.CancelledError as error:
                    resume, value = self._coroutine.throw, error
