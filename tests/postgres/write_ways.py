"""The ways in which a tool can write in its caller's transaction, and the ways in which a job's first try can end.

Each ending runs with amends and with plain retries. Django can be set up only once in a process, so
`python -m tests.postgres.write_ways URL FOLDER` prints its results.
"""

import asyncio
import json
import os
import sqlite3
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, closing, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from sqlite3 import dbapi2
from threading import Thread
from typing import Any

import aiosqlite
import asyncpg
import pg8000
import psycopg
import psycopg2.extras
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from tests.postgres.clients import done, entered

from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, compensable

TABLES = """
create table accounts (name text);
create table plans (id int primary key);
create table members (plan int references plans deferrable initially deferred);
insert into plans values (1);
"""
STORE = "insert into accounts values ('ada')"
DUPLICATE = "insert into plans values (1)"


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    name: Mapped[str] = mapped_column(primary_key=True)  # the table itself has no key, so a second row shows


@dataclass
class Client:
    """What a job does with its database. Only `store` runs inside the tool."""

    run: Any
    transaction: Any
    savepoint: Any = None
    store: Any = None

    def __post_init__(self):
        self.savepoint = self.savepoint or partial(block, self.run, "savepoint s", "release s", "rollback to s")
        self.store = self.store or partial(self.run, STORE)


@asynccontextmanager
async def block(run, begin, commit, rollback):
    await done(run(begin))
    try:
        yield
    except BaseException:
        await done(run(rollback))
        raise
    await done(run(commit))


@asynccontextmanager
async def by_methods(connection):
    try:
        yield
    except BaseException:
        await done(connection.rollback())
        raise
    await done(connection.commit())


def by_statements(run):
    return Client(run, partial(block, run, "begin", "/* a comment */ commit", "rollback"))


def through_cursor(connection):
    return Client(lambda sql: connection.cursor().execute(sql), partial(by_methods, connection))


def with_block(connection):
    return replace(through_cursor(connection), transaction=lambda: connection)


def with_keywords(connection):
    return replace(with_block(connection), store=lambda: connection.cursor().execute(vars=None, query=STORE))


def with_transaction(connection):
    return Client(connection.execute, connection.transaction, connection.transaction)


def in_session(session, *, adds=False):
    store = (lambda: session.add(Account(name="ada"))) if adds else None
    return Client(lambda sql: session.execute(text(sql)), session.begin, session.begin_nested, store)


def in_core(connection):
    return Client(connection.exec_driver_sql, connection.begin, connection.begin_nested)


def in_joined_session(connection, **options):
    def store():
        with Session(connection, **options) as session, session.begin():
            session.add(Account(name="ada"))

    return replace(in_core(connection), store=store)


def in_callers_joined_session(connection):
    """The tool only adds an object, and the job commits the session inside its own transaction."""
    session = Session(connection)

    @asynccontextmanager
    async def transaction():
        with connection.begin(), session.begin():
            yield

    return replace(in_session(session, adds=True), transaction=transaction)


def in_pipeline(connection, make=with_transaction):
    client = make(connection)

    @asynccontextmanager
    async def transaction():
        async with entered(connection.pipeline()), entered(client.transaction()):
            yield

    return replace(client, transaction=transaction, savepoint=connection.transaction)


def in_bare_pipeline(connection):
    """In autocommit mode, the statements up to a sync are one transaction."""

    @asynccontextmanager
    async def transaction():
        with connection.pipeline():
            try:
                yield
            except BaseException:
                connection.execute(DUPLICATE)
                raise

    return Client(connection.execute, transaction)


def sent_by(send, make):
    def make_client(connection):
        client = make(connection)
        return replace(client, store=partial(send, client.store))

    return make_client


def loops_executor(function):
    return asyncio.get_running_loop().run_in_executor(None, function)


def own_executor(function):
    with ThreadPoolExecutor() as executor:
        executor.submit(function).result()


def own_thread(function):
    thread = Thread(target=function)
    thread.start()
    thread.join()


def open_sqlite(path, connect=sqlite3.connect, **options):
    connection = connect(path, check_same_thread=False, **options)
    connection.execute("pragma foreign_keys = on")
    return connection


def open_modern_sqlite(path):
    connection = open_sqlite(path)
    connection.autocommit = False
    return connection


async def open_aiosqlite(path):
    connection = await aiosqlite.connect(path)
    await connection.execute("pragma foreign_keys = on")
    return connection


def open_pg8000(url):
    address = psycopg.conninfo.conninfo_to_dict(url)
    address |= {"database": address.pop("dbname"), "port": int(address["port"])}
    connection = pg8000.connect(**address)
    close = connection.close

    def close_file_too():
        with suppress(OSError), closing(connection._sock):  # pg8000 leaves this file open after a lost connection
            close()

    connection.close = close_file_too
    return connection


def open_engine(driver, url, **options):
    create = create_async_engine if "async" in driver else create_engine
    return create(url.replace("postgresql", f"postgresql+{driver}", 1), poolclass=NullPool, **options)


def open_core(driver, url):
    return open_engine(driver, url).connect()


def open_session(driver, url):
    return (AsyncSession if "async" in driver else Session)(open_engine(driver, url))


def open_sqlite_session(path):
    return Session(create_engine("sqlite://", creator=partial(open_modern_sqlite, path), poolclass=NullPool))


class OwnConnection(sqlite3.Connection):
    pass


autocommitting = partial(psycopg.connect, autocommit=True)
adding = partial(in_session, adds=True)

SQLITE_WAYS = {
    "sqlite3": (open_sqlite, through_cursor),
    "sqlite3, with": (open_sqlite, with_block),
    "sqlite3, statements": (partial(open_sqlite, autocommit=True), lambda it: by_statements(it.execute)),
    "sqlite3, scripts": (partial(open_sqlite, autocommit=True), lambda it: by_statements(it.executescript)),
    "sqlite3, autocommit off": (open_modern_sqlite, with_block),
    "sqlite3, dbapi2": (partial(open_sqlite, connect=dbapi2.connect), with_block),
    "sqlite3, own factory": (partial(open_sqlite, factory=OwnConnection), with_block),
    "sqlite3, own executor": (open_sqlite, sent_by(own_executor, with_block)),
    "sqlite3, own thread": (open_sqlite, sent_by(own_thread, with_block)),
    "aiosqlite": (open_aiosqlite, lambda it: Client(it.execute, partial(by_methods, it))),
    "session, sqlite3": (open_sqlite_session, adding),
}
POSTGRES_WAYS = {
    "psycopg": (psycopg.connect, through_cursor),
    "psycopg, block": (autocommitting, with_transaction),
    "psycopg, statements": (autocommitting, lambda it: by_statements(it.execute)),
    "psycopg, async": (psycopg.AsyncConnection.connect, with_transaction),
    "psycopg, executor": (psycopg.connect, sent_by(loops_executor, through_cursor)),
    "psycopg, to_thread": (psycopg.connect, sent_by(asyncio.to_thread, through_cursor)),
    "psycopg, pipeline": (psycopg.connect, partial(in_pipeline, make=through_cursor)),
    "psycopg, block in a pipeline": (autocommitting, in_pipeline),
    "psycopg, async pipeline": (psycopg.AsyncConnection.connect, in_pipeline),
    "psycopg2": (psycopg2.connect, with_block),
    "psycopg2, own factory": (partial(psycopg2.connect, connection_factory=psycopg2.extras.DictConnection), with_block),
    "psycopg2, keywords": (psycopg2.connect, with_keywords),
    "asyncpg": (asyncpg.connect, with_transaction),
    "pg8000": (open_pg8000, through_cursor),
    "core, psycopg2": (partial(open_core, "psycopg2"), in_core),
    "core, asyncpg": (partial(open_core, "asyncpg"), in_core),
    "session, statement": (partial(open_session, "psycopg"), in_session),
    "session, object": (partial(open_session, "psycopg2"), adding),
    "session, executor": (partial(open_session, "psycopg"), sent_by(loops_executor, adding)),
    "session, asyncpg": (partial(open_session, "asyncpg"), adding),
    "session, async psycopg": (partial(open_session, "psycopg_async"), in_session),
    "session of the tool on a connection": (partial(open_core, "psycopg"), in_joined_session),
    "session of the tool in a savepoint": (
        partial(open_core, "psycopg"),
        partial(in_joined_session, join_transaction_mode="create_savepoint"),
    ),
    "session of the job on a connection": (partial(open_core, "psycopg"), in_callers_joined_session),
}


class StumbleError(Exception):
    """A later step of the job fails."""


async def rollback(job):
    async with job.transaction():
        await job.tool()
        await job.run("select 1")
        raise StumbleError


async def commit(job):
    async with job.transaction():
        await job.tool()


async def refused_commit(job):
    async with job.transaction():
        await job.tool()
        await job.run("insert into members values (99)")


async def commit_after_a_refused_one(job):
    with suppress(Exception):
        await refused_commit(job)
    async with job.transaction():
        await job.run("select 1")


async def commit_after_a_caught_error(job):
    async with job.transaction():
        await job.tool()
        with suppress(Exception):
            await job.run(DUPLICATE)


async def error_in_a_later_savepoint(job):
    async with job.transaction():
        await job.tool()
        with suppress(Exception):
            async with job.savepoint():
                await job.run(DUPLICATE)


async def savepoint_rolled_back(job):
    async with job.transaction():
        await job.run("update plans set id = 1")
        with suppress(StumbleError):
            async with job.savepoint():
                await job.tool()
                await job.run("select 1")
                raise StumbleError


async def savepoint_released_and_rolled_back(job):
    async with job.transaction():
        await job.run("update plans set id = 1")
        async with job.savepoint():
            await job.tool()
        raise StumbleError


async def rollback_while_the_tool_runs(job):
    """A parallel call fails, and `gather` leaves this one running."""
    job.may_return.clear()
    try:
        async with job.transaction():
            await job.run("select 1")
            call = asyncio.ensure_future(job.tool())
            await job.has_stored.wait()
            await job.run("select 1")
            raise StumbleError
    finally:
        job.may_return.set()
        await call


async def killed(job):
    async with job.transaction():
        await job.tool()
        await job.die()


async def dropped_connection(job):
    async with job.transaction():
        await job.tool()
        await job.run("select 1")
        job.database.drop_connections()


ENDINGS = [
    rollback,
    commit,
    refused_commit,
    commit_after_a_refused_one,
    commit_after_a_caught_error,
    error_in_a_later_savepoint,
    savepoint_rolled_back,
    savepoint_released_and_rolled_back,
    rollback_while_the_tool_runs,
    killed,
    dropped_connection,
]


class Sqlite:
    endings = tuple(each for each in ENDINGS if each is not dropped_connection)

    def __init__(self, folder):
        self.address = f"{folder}/shop.db"
        with closing(sqlite3.connect(self.address)) as connection:
            connection.executescript(f"pragma journal_mode = wal; {TABLES}")

    def take_rows(self):
        with closing(sqlite3.connect(self.address)) as connection, connection:
            return connection.execute("delete from accounts").rowcount


class Postgres:
    endings = ENDINGS

    def __init__(self, url, connection):
        self.address, self.run = url, connection.execute

    def take_rows(self):
        return self.run("delete from accounts").rowcount

    def drop_connections(self):
        others = "datname = current_database() and xact_start is not null and pid <> pg_backend_pid()"
        self.run(f"select pg_terminate_backend(pid) from pg_stat_activity where {others}")
        while self.run(f"select from pg_stat_activity where {others}").rowcount:
            pass


class Job:
    """Its tool stores one row with a plain INSERT. Without a sandbox, it is the control."""

    def __init__(self, database, way, sandbox):
        self.database, self.way, self.sandbox = database, way, sandbox
        self.has_stored, self.may_return = asyncio.Event(), asyncio.Event()
        self.may_return.set()

        async def tool(key: str = KEY) -> None:
            await done(self.client.store())
            self.has_stored.set()
            await self.may_return.wait()

        async def later(key: str = KEY) -> None:
            pass

        self.tool, self.later = (declare(tool), declare(later)) if sandbox else (tool, later)

    async def run(self, sql):
        await done(self.client.run(sql))

    def transaction(self):
        return entered(self.client.transaction())

    def savepoint(self):
        return entered(self.client.savepoint())

    async def die(self):
        if self.sandbox is None:
            raise StumbleError
        self.sandbox.kill_in(self.later)
        await self.later()

    async def attempt(self, work):
        connect, make_client = self.way
        async with AsyncExitStack() as stack:
            if self.sandbox:
                await stack.enter_async_context(workflow("job", retry_within="30m"))
            connection = await done(connect(self.database.address))
            stack.push_async_callback(lambda: done(connection.close()))
            self.client = make_client(connection)
            await work(self)


def declare(function):
    tool = compensable(function.__name__, settles_in="1ms")(function)
    tool.undo()(lambda key=KEY: None)
    return tool


async def count_rows(database, way, ending, *, is_protected):
    """Run a first try that fails after its ending, and then a retry that succeeds. Return the rows that are left."""

    async def fail(job):
        await ending(job)
        raise StumbleError

    async def finish(job):
        async with job.transaction():
            await job.tool()
        if ending is killed:
            await job.later()

    with Sandbox() if is_protected else nullcontext() as sandbox:
        job = Job(database, way, sandbox)
        with suppress(Exception, AgentKilled):
            await job.attempt(fail)
        assert job.has_stored.is_set()
        if sandbox:
            sandbox.advance("2m")
        await job.attempt(finish)
        assert sandbox is None or sandbox.incidents() == []
    return database.take_rows()


async def compare(database, way, endings=None):
    """Return, by ending, the rows that are left with amends and with plain retries."""
    rows = {}
    for ending in endings or database.endings:
        rows[ending.__name__] = [await count_rows(database, way, ending, is_protected=each) for each in (True, False)]
    return rows


async def compare_django(url, folder):
    import django
    from django.conf import settings
    from django.db import connections, transaction

    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # the job is a coroutine
    address = {name.upper(): value for name, value in psycopg.conninfo.conninfo_to_dict(url).items()}
    sqlite = Sqlite(folder)
    postgres = {"ENGINE": "django.db.backends.postgresql", "NAME": address["DBNAME"], **address}
    lite = {"ENGINE": "django.db.backends.sqlite3", "NAME": sqlite.address}
    settings.configure(DATABASES={"default": postgres, "sqlite": lite})
    django.setup()

    def make_client(connection):
        atomic = partial(transaction.atomic, connection.alias)
        return Client(lambda sql: connection.cursor().execute(sql), atomic, atomic)

    with autocommitting(url) as own:
        return [
            await compare(Postgres(url, own), (lambda _: connections["default"], make_client)),
            await compare(sqlite, (lambda _: connections["sqlite"], make_client)),
        ]


if __name__ == "__main__":
    print(json.dumps(asyncio.run(compare_django(*sys.argv[1:]))))
