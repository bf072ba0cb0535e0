"""A retry gets no recorded result for a tool whose row was rolled back through a driver of MySQL, or aiosqlite."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from types import SimpleNamespace
from warnings import catch_warnings

import aiomysql
import aiosqlite
import mysql.connector
import pymysql
import pytest
from sqlalchemy import create_engine
from tests.services.own_write_cases import OWN_WRITE_CASES, check_skipped_records, count_reports
from tests.services.transaction_cases import CASES, DbApi, Service, play, retry, rolled_back, rolled_back_without_a_key
from tests.support.mysql_server import running_mysql

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, compensable

DRIVERS = {
    "pymysql": pymysql.connect,
    "connector": partial(mysql.connector.connect, use_pure=False),
    "pure-connector": partial(mysql.connector.connect, use_pure=True),
}


@pytest.fixture(scope="module")
def server():
    with running_mysql() as address:
        yield address


@pytest.fixture
def address(server):
    with pymysql.connect(**server) as connection:
        connection.query("drop table if exists accounts")
        connection.query("create table accounts (name text)")
    return server


@pytest.fixture(params=DRIVERS)
def database(request, address):
    with closing(DRIVERS[request.param](**address)) as connection:
        yield DbApi(connection)


def read_rows(address):
    with pymysql.connect(**address) as connection:
        return DbApi(connection).take_rows()


@pytest.mark.parametrize("case", CASES)
def test_a_tools_write_is_replayed_only_if_it_was_committed(database, case):
    assert play(case, database) == CASES[case]


@pytest.mark.parametrize(("case", "is_reported"), OWN_WRITE_CASES.items())
def test_an_operator_hears_of_the_rows_that_a_rollback_leaves(database, case, is_reported):
    assert count_reports(case, database) == [0, is_reported, is_reported]


def test_an_operator_hears_of_a_call_whose_record_the_job_has_rolled_back(database):
    check_skipped_records(database)


def test_a_batch_of_rows_is_a_write(database):
    database.store = lambda name: database.connection.cursor().executemany("insert into accounts values (%s)", [[name]])
    assert play(rolled_back, database) == CASES[rolled_back]


@pytest.mark.parametrize("name", DRIVERS)
def test_a_write_that_commits_by_itself_is_replayed(address, name):
    with closing(DRIVERS[name](**address, autocommit=True)) as connection, Sandbox() as sandbox:
        service = Service(DbApi(connection))
        retry(sandbox, lambda stumble: (service.with_key("ada"), stumble()))
    assert (read_rows(address), len(service.requests)) == (["ada"], 1)


def test_a_pool_rolls_back_what_its_next_user_seems_to_commit(address):
    pool = mysql.connector.pooling.MySQLConnectionPool(pool_size=1, **address)
    database = DbApi(None)
    service = Service(database)

    def work(stumble):
        with closing(pool.get_connection()) as other:
            other.commit()
        with closing(pool.get_connection()) as database.connection:
            service.with_key("ada")
            stumble()
            database.connection.commit()

    with Sandbox() as sandbox:
        retry(sandbox, work)
    pool._remove_connections()
    assert (read_rows(address), service.statement) == (["ada"], ["+ada"])


def test_a_commit_after_a_deadlock_commits_nothing(database, address):
    database.run("create table if not exists seats (id int primary key, taken int)")
    with database.transaction():
        database.run("replace into seats values (1, 0), (2, 0)")
    service = Service(database)
    with Sandbox(), pymysql.connect(**address) as colleague, ThreadPoolExecutor() as thread:
        colleague.query("insert into accounts values ('a'), ('b'), ('c'), ('d'), ('e')")  # the smaller one is aborted
        colleague.query("update seats set taken = 1 where id = 2")
        with suppress(TimeoutError), workflow("job", retry_within="30m"):
            service.with_key("ada")
            database.run("update seats set taken = 1 where id = 1")
            waiting = thread.submit(colleague.query, "update seats set taken = 2 where id = 1")
            with pytest.raises(Exception, match="Deadlock"):
                database.run("update seats set taken = 2 where id = 2")
            database.connection.commit()
            raise TimeoutError
        waiting.result()
        colleague.rollback()
        with workflow("job", retry_within="30m"), database.transaction():
            service.with_key("ada")
    assert (read_rows(address), service.statement) == (["ada"], ["+ada"])


@pytest.mark.parametrize("sql", ["start transaction", "create table if not exists log (line text)"])
def test_an_implicit_commit_is_a_commit(database, sql):
    service = Service(database)

    def work(stumble):
        with database.transaction():
            service.with_key("ada")
            database.run(sql)
            stumble()

    with Sandbox() as sandbox:
        retry(sandbox, work)
    assert (database.take_rows(), len(service.requests)) == (["ada"], 1)


@pytest.mark.parametrize("is_procedure", [False, True])
def test_a_routine_that_writes_and_returns_rows(database, is_procedure):
    insert = "(who text) {} begin insert into accounts values (who); {} 1; end"
    database.run("create procedure if not exists add_account" + insert.format("", "select"))
    database.run("create function if not exists add_account" + insert.format("returns int", "return"))

    def store(name):
        with closing(database.connection.cursor()) as cursor:
            cursor.callproc("add_account", [name])

    database.store = store if is_procedure else lambda name: database.run("select add_account(%s)", [name])
    assert play(rolled_back, database) == CASES[rolled_back]


def test_an_escaped_quote_makes_no_write_of_a_query(database):
    database.store = lambda name: database.run("select %s from (select 1) as one", ["don't call me"])
    assert play(rolled_back_without_a_key, database) == [[], ["+ada", "+bob"], 2]


@pytest.mark.parametrize("name", ["connector", "pure-connector"])
def test_a_prepared_statement(address, name):
    with closing(DRIVERS[name](**address)) as connection:
        database = DbApi(connection)
        database.store = lambda name: database.run("insert into accounts values (%s)", [name], prepared=True)
        assert play(rolled_back_without_a_key, database) == CASES[rolled_back_without_a_key]


def test_a_commit_after_a_reconnection_commits_nothing(database, address):
    service = Service(database)
    with Sandbox(), pymysql.connect(**address) as administrator:
        with suppress(TimeoutError), workflow("job", retry_within="30m"):
            service.with_key("ada")
            administrator.query(f"kill {database.run('select connection_id()')[0][0]}")
            with catch_warnings(action="ignore"):  # PyMySQL has deprecated this option
                database.connection.ping(reconnect=True)
            database.connection.commit()
            raise TimeoutError
        with workflow("job", retry_within="30m"), database.transaction():
            service.with_key("ada")
    assert (read_rows(address), service.statement) == (["ada"], ["+ada"])


async def test_aiosqlite_shows_a_call_whose_record_the_job_has_rolled_back():
    async with aiosqlite.connect(":memory:") as connection:
        await connection.execute("create table accounts (name text)")
        service = Service(SimpleNamespace(store=None, look=lambda: None))
        with Sandbox() as sandbox:
            async with workflow("job", retry_within="30m"):
                await connection.execute("insert into accounts values ('ada')")
                service.reading("ada")
                try:
                    raise KeyError
                except KeyError:
                    await connection.rollback()
            assert [each.kind for each in sandbox.incidents()] == ["abandoned_call"]


def test_sqlalchemy_and_its_driver_agree(address):
    engine = create_engine("mysql+pymysql://", connect_args=address)
    with engine.connect() as connection:
        database = DbApi(connection)
        database.store = lambda name: connection.exec_driver_sql("insert into accounts values (%s)", (name,))
        database.take_rows = partial(read_rows, address)
        assert play(rolled_back, database) == CASES[rolled_back]
    engine.dispose()


@pytest.mark.parametrize(("commits", "requests"), [(True, 1), (False, 2)])
@pytest.mark.parametrize("driver", ["aiomysql", "aiosqlite"])
async def test_an_async_driver(address, driver, commits, requests):
    options = {name.replace("database", "db"): value for name, value in address.items()}
    keys = []
    async with aiomysql.connect(**options) if driver == "aiomysql" else aiosqlite.connect(":memory:") as connection:
        cursor = await connection.cursor()
        await cursor.execute("create temporary table people (name text)")

        @compensable("accounts.open")
        async def open_account(key: str = KEY) -> None:
            keys.append(key)
            async with connection.cursor() as own:
                await own.execute("insert into people values ('ada')")

        open_account.undo(idempotency="natural", commutes=True)(lambda: None)
        with Sandbox() as sandbox:
            for is_last in (False, True):
                with suppress(TimeoutError):
                    async with workflow("job", retry_within="30m"):
                        await open_account()
                        await (connection.commit() if commits or is_last else connection.rollback())
                        if not is_last:
                            raise TimeoutError
            assert sandbox.incidents() == []
        await cursor.execute("select name from people")
        assert (list(await cursor.fetchall()), len(keys), len(set(keys))) == ([("ada",)], requests, 1)
