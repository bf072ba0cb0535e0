"""One async interface to every client library, so that a test runs on all of them, and what the ledger holds."""

import inspect
from contextlib import AsyncExitStack, asynccontextmanager

import asyncpg
import psycopg
import psycopg2
import sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine

from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import decode_payload

DRIVERS = ["psycopg", "psycopg-async", "psycopg2", "asyncpg"]
ENGINES = ["sqlalchemy+psycopg", "sqlalchemy+psycopg2", "sqlalchemy+psycopg_async", "sqlalchemy+asyncpg"]
ITEMS = "create table items (id int primary key, n int); insert into items values (1, 0), (2, 0), (3, 0)"


def steps(sandbox, workflow_id=None, status=StepStatus.STARTED):
    """Return the events of the steps that have this status."""
    return [each for each in sandbox.events(workflow_id) if isinstance(each, StepEvent) and each.status is status]


def arguments(sandbox, workflow_id=None):
    """Return the recorded arguments of each step."""
    return [decode_payload(each.input_payload) for each in steps(sandbox, workflow_id)]


def numbers(database):
    """Return the column `n` of the table `items`."""
    return [n for (n,) in database.run("select n from items order by id")]


def open_transactions(database):
    """Return how many connections to the database are idle inside a transaction."""
    query = "select count(*) from pg_stat_activity where datname = %s and state like 'idle in%%'"
    return database.run(query, [database.name])[0][0]


def sqlstate(error):
    """Return the SQLSTATE of any client's error."""
    error = getattr(error, "orig", error)
    return getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)


async def done(result):
    """Return the result of a call that may be async."""
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(manager):
    """Enter a context manager that may be async."""
    async with AsyncExitStack() as stack:
        is_async = hasattr(manager, "__aenter__")
        yield await stack.enter_async_context(manager) if is_async else stack.enter_context(manager)


class Client:
    """A connection in autocommit mode, except inside `transaction`."""

    def __init__(self, connection):
        self.connection = connection

    async def run(self, text):
        """Run statements and return the row count."""
        async with entered(self.connection.cursor()) as cursor:
            await done(cursor.execute(text))
            return cursor.rowcount

    async def value(self, text):
        async with entered(self.connection.cursor()) as cursor:
            await done(cursor.execute(text))
            return (await done(cursor.fetchone()))[0]

    def transaction(self):
        return entered(self.connection.transaction())

    def savepoint(self):
        return self.transaction()


class _Psycopg2(Client):
    def transaction(self):
        return entered(self.connection)

    @asynccontextmanager
    async def savepoint(self):
        await self.run("savepoint here")
        try:
            yield
        except Exception:
            await self.run("rollback to here")
            raise
        await self.run("release here")


class _Asyncpg(Client):
    async def run(self, text):
        count = (await self.connection.execute(text)).split()[-1]
        return int(count) if count.isdigit() else -1

    async def value(self, text):
        return await self.connection.fetchval(text)


class _SqlAlchemy(Client):
    async def run(self, text):
        return (await done(self.connection.exec_driver_sql(text))).rowcount

    async def value(self, text):
        return (await done(self.connection.exec_driver_sql(text))).scalar()

    @asynccontextmanager
    async def transaction(self):
        await self._isolate("READ COMMITTED")
        try:
            async with entered(self.connection.begin()):
                yield
        finally:
            await self._isolate("AUTOCOMMIT")

    def savepoint(self):
        return entered(self.connection.begin_nested())

    async def _isolate(self, level):
        await done(self.connection.rollback())
        await done(self.connection.execution_options(isolation_level=level))


@asynccontextmanager
async def open_engine(name, url, **options):
    create = create_async_engine if "async" in name else sqlalchemy.create_engine
    engine = create(url.replace("postgresql", name.replace("sqlalchemy", "postgresql"), 1), **options)
    try:
        yield engine
    finally:
        await done(engine.dispose())


@asynccontextmanager
async def connect(name, url):
    """Yield a `Client`. None of them prepares named statements unless it is told to, which suits PgBouncer."""
    if name in ENGINES:
        async with open_engine(name, url, isolation_level="AUTOCOMMIT") as engine, entered(engine.connect()) as opened:
            yield _SqlAlchemy(opened)
        return
    if name == "asyncpg":
        client = _Asyncpg(await asyncpg.connect(url, statement_cache_size=0))
    elif name == "psycopg2":
        client = _Psycopg2(psycopg2.connect(url))
        client.connection.autocommit = True
    else:
        kind = psycopg.Connection if name == "psycopg" else psycopg.AsyncConnection
        client = Client(await done(kind.connect(url, autocommit=True, prepare_threshold=None)))
    try:
        yield client
    finally:
        await done(client.connection.close())
