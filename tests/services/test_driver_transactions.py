"""A retry gets no recorded result for a tool whose row `sqlite3` or SQLAlchemy's Core has rolled back."""

import gc
import pickle
import sqlite3
import subprocess
import sys
from asyncio import CancelledError
from concurrent import futures
from contextlib import closing, suppress
from contextvars import Context
from pathlib import Path

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from tests.services.own_write_cases import OWN_WRITE_CASES, check_skipped_records, count_reports
from tests.services.transaction_cases import (
    CASES,
    Service,
    Sqlite,
    chat_rolled_back,
    committed,
    play,
    retry,
    rolled_back,
)

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, OutcomeUnknown, StillThere, Undone, compensable, irreversible, reversible


class Core(Sqlite):
    def __init__(self, connection):
        self.run = connection.exec_driver_sql
        self.transaction = connection.begin
        self.savepoint = connection.begin_nested
        with self.transaction():
            super().__init__(connection)


@pytest.mark.parametrize("case", CASES)
def test_sqlite(case):
    with closing(sqlite3.connect(":memory:")) as connection:
        assert play(case, Sqlite(connection)) == CASES[case]


@pytest.mark.parametrize("case", CASES)
def test_sqlalchemys_core(tmp_path, case):
    engine = create_engine(f"sqlite:///{tmp_path}/shop.db")
    with engine.connect() as connection:
        assert play(case, Core(connection)) == CASES[case]
    engine.dispose()


@pytest.mark.parametrize(("commits", "requests"), [(True, 1), (False, 2)])
def test_a_connection_that_each_try_opens_and_closes(tmp_path, commits, requests):
    database = Sqlite(sqlite3.connect(tmp_path / "shop.db"))
    database.connection.close()
    service = Service(database)

    def work(stumble):
        with closing(sqlite3.connect(tmp_path / "shop.db")) as database.connection:
            service.with_key("ada")
            if commits:
                database.connection.commit()
            stumble()
            database.connection.commit()

    with Sandbox() as sandbox:
        retry(sandbox, work)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        assert (Sqlite(connection).take_rows(), len(service.requests)) == (["ada"], requests)


@pytest.mark.parametrize(
    "store",
    [
        lambda connection, name: connection.execute("select 1").execute("insert into accounts values (?)", (name,)),
        lambda connection, name: connection.executemany("insert into accounts values (?)", [(name,)]),
        lambda connection, name: connection.executescript(f"insert into accounts values ('{name}');"),
    ],
)
def test_each_way_to_write_through_sqlite(store):
    with closing(sqlite3.connect(":memory:", autocommit=False)) as connection:
        database = Sqlite(connection)
        connection.commit()
        database.store = lambda name: store(connection, name)
        assert play(rolled_back, database) == CASES[rolled_back]


@pytest.mark.parametrize(("stores_inside", "is_committed"), [(False, False), (False, True), (True, True)])
def test_a_refund_by_hand_between_two_tries_ships_nothing_and_leaves_no_row(stores_inside, is_committed):
    """Both of the guide's ways to store a payment's row."""
    books = []
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as connection, Sandbox() as sandbox:
        database = Sqlite(connection)

        @compensable("store")
        def store(key: str = KEY) -> None:
            database.store("paid")

        @compensable("charge", settles_in="1ms")
        def charge(key: str = KEY) -> None:
            books[:1] = ["charge"]
            if stores_inside:
                database.store("paid")

        @charge.undo()
        def refund(key: str = KEY) -> None:
            if stores_inside:
                database.take_rows()
            books[1:] = books[1:] or ["refund"]

        store.undo()(lambda key=KEY: database.take_rows())
        charge.verify(guards=not stores_inside)(lambda: Undone() if books[1:] else StillThere())

        def pay():
            charge()
            if not stores_inside:
                store()

        with suppress(ConnectionError), workflow("job", retry_within="30m"), connection:
            pay()
            if is_committed:
                connection.commit()
            raise ConnectionError
        books.append("refund by hand")
        sandbox.advance("1m")
        with pytest.raises(OutcomeUnknown), workflow("job", retry_within="30m"), connection:
            pay()
        sandbox.advance("1h")
        assert (books, database.take_rows(), sandbox.incidents()) == (["charge", "refund by hand"], [], [])


def test_a_commit_that_a_reader_blocks_is_no_commit(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db", timeout=0)) as connection, Sandbox():
        service = Service(Sqlite(connection))
        with closing(sqlite3.connect(tmp_path / "shop.db")) as reader:
            reader.execute("begin")
            Sqlite(reader).look()
            blocked = pytest.raises(sqlite3.OperationalError, match="locked")
            with blocked, workflow("job", retry_within="30m"), connection:
                service.with_key("ada")
        with workflow("job", retry_within="30m"), connection:
            service.with_key("ada")
        assert (service.database.take_rows(), service.statement) == (["ada"], ["+ada"])


def test_a_query_that_quotes_a_verb_is_no_write():
    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:
        service = Service(Sqlite(connection))
        tool = service.declare("look_up", "", lambda _: connection.execute("select 'please call me'"))

        def work(stumble):
            with connection:
                connection.execute("begin")
                tool("ada")
                stumble()

        retry(sandbox, work)
    assert service.statement == ["+ada"]


def test_a_function_that_may_only_read_costs_no_second_mail():
    sent = []
    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:

        @irreversible("mail")
        def mail() -> None:
            sent.append(connection.execute("select trim('PAID')").fetchone())

        def work(stumble):
            with connection:
                connection.execute("begin")
                mail()
                stumble()

        retry(sandbox, work)
        assert (sent, sandbox.incidents()) == ([("PAID",)], [])


def test_a_function_whose_transaction_ends_without_an_error_has_only_read():
    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:
        service = Service(Sqlite(connection))
        tool = service.declare("look_up", KEY, lambda _: connection.execute("select trim('ada')"))
        with workflow("job", retry_within="30m"):
            for _ in range(2):
                connection.rollback()
                connection.execute("begin")
                tool("ada")
        connection.rollback()
        sandbox.advance("1h")
        assert (service.statement, sandbox.incidents()) == (["+ada", "+ada"], [])


@pytest.mark.parametrize("end", [KeyError, CancelledError, SystemExit])
def test_a_failure_that_awaits_its_transaction_is_reported_however_the_block_ends(end):
    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:
        service = Service(Sqlite(connection))
        with suppress(end), workflow("job", retry_within="30m") as job, connection:
            service.with_key("ada")
            job.fail("fraud")
            raise end
        sandbox.advance("1s")
        assert (service.statement, sandbox.incidents()) == (["+ada", "-ada"], [])


def test_a_session_that_a_test_has_joined_to_its_own_transaction_commits():
    engine = create_engine("sqlite://")
    with engine.connect() as connection, Sandbox() as sandbox:
        database = Core(connection)
        with connection.begin() as outer, Session(connection, join_transaction_mode="create_savepoint") as session:
            database.transaction = session.begin
            database.store = lambda name: session.execute(text("insert into accounts values (:name)"), {"name": name})
            service = Service(database)
            committed(sandbox, service)
            outer.rollback()
        sandbox.advance("1m")
        assert (len(service.requests), sandbox.incidents()) == (2, [])
    engine.dispose()


@pytest.mark.parametrize(("case", "is_reported"), OWN_WRITE_CASES.items())
def test_an_operator_hears_of_the_rows_that_a_rollback_leaves(case, is_reported):
    with closing(sqlite3.connect(":memory:")) as connection:
        assert count_reports(case, Sqlite(connection)) == [0, is_reported, is_reported]


def test_an_operator_hears_of_a_call_whose_record_the_job_has_rolled_back():
    with closing(sqlite3.connect(":memory:")) as connection:
        check_skipped_records(Sqlite(connection))


def test_the_wrapped_driver_still_looks_like_itself():
    class Store:
        connect = pickle.loads(pickle.dumps(sqlite3.connect))

    with closing(Store().connect(":memory:")) as connection:
        assert type(connection) is sqlite3.Connection


@pytest.mark.skipif(sys.version_info < (3, 14), reason="Python 3.14 has added this executor")
def test_a_tool_can_still_give_work_to_another_interpreter():
    @irreversible("count")
    def count() -> int:
        with futures.InterpreterPoolExecutor(1) as executor:
            return executor.submit(len, "ada").result()

    with Sandbox(), workflow("job", retry_within="30m"):
        assert count() == 3


def test_a_connection_that_is_older_than_the_import_of_amends():
    program = """
import sqlite3
connection = sqlite3.connect(":memory:")
from tests.services.transaction_cases import CASES, Sqlite, play, rolled_back
assert play(rolled_back, Sqlite(connection)) == CASES[rolled_back]
"""
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[2], check=True)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_connection_that_is_dropped_keeps_no_lock_and_commits_nothing(tmp_path):
    """The next connection often has the same address in memory."""
    database = Sqlite(sqlite3.connect(tmp_path / "shop.db"))
    service = Service(database)

    def work(stumble):
        database.connection = None
        gc.collect()
        database.connection = sqlite3.connect(tmp_path / "shop.db", timeout=0, autocommit=False)
        database.connection.commit()
        service.with_key("ada")
        stumble()
        database.connection.commit()

    with Sandbox() as sandbox:
        retry(sandbox, work)
    with closing(database.connection):
        assert (database.take_rows(), service.statement) == (["ada"], ["+ada"])


def test_a_script_runs_on_a_connection_without_the_attribute_autocommit():
    class OfPysqlite3(sqlite3.Connection):
        autocommit = property()

    with closing(sqlite3.connect(":memory:", factory=OfPysqlite3)) as connection:
        database = Sqlite(connection)
        database.store = lambda name: connection.executescript(f"begin; insert into accounts values ('{name}');")
        assert play(chat_rolled_back, database) == CASES[chat_rolled_back]


@pytest.mark.parametrize(("case", "requests"), [("release", 1), ("commit without effect", 2)])
def test_only_sqlite_says_what_has_been_committed(case, requests):
    with closing(sqlite3.connect(":memory:", autocommit=True)) as connection, Sandbox() as sandbox:
        service = Service(Sqlite(connection))

        def work(stumble):
            connection.execute("savepoint outermost")
            service.with_key("ada")
            if case == "commit without effect":
                connection.commit()
                stumble()
            connection.execute("release outermost")
            stumble()

        def clean_up_after(stumble):
            try:
                work(stumble)
            finally:
                if connection.in_transaction:
                    connection.execute("rollback")

        retry(sandbox, clean_up_after)
        assert (service.database.take_rows(), len(service.requests)) == (["ada"], requests)


def test_a_job_warns_once_of_a_driver_whose_transactions_are_not_seen():
    program = """
import sys, types
from amends.producers import workflow
from amends.testing import Sandbox
sys.modules["pyodbc"] = types.ModuleType("pyodbc")
with Sandbox():
    for name in ("first", "second"):
        with workflow(name, retry_within="30m"):
            pass
"""
    log = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr
    assert log.count("amends cannot see the transactions of pyodbc") == 1


def test_a_later_transaction_of_the_same_connection_may_be_another_jobs():
    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:
        service = Service(Sqlite(connection))

        def begin_another_job():
            with suppress(KeyError), workflow("other", retry_within="30m"):
                service.with_key("cy")
                raise KeyError

        with workflow("job", retry_within="30m"):
            with connection:
                service.with_key("ada")
            Context().run(begin_another_job)
            service.reading("bob")
            with suppress(KeyError), connection:  # the other job's transaction fails
                raise KeyError
        sandbox.advance("1h")
        assert (service.statement, sandbox.incidents()) == (["+ada", "+cy", "+bob", "-cy"], [])


@pytest.mark.parametrize(
    ("undone_by", "cancelled", "kinds"),
    [("output.id", "booking-1001", []), ("output.id", "booking-2002", ["abandoned_call"]), ("input.customer", "", [])],
)
def test_a_job_may_cancel_the_call_of_a_failed_transaction_itself(undone_by, cancelled, kinds):
    @compensable("book")
    def book(customer: str, key: str = KEY) -> dict:
        return {"id": "booking-1001"}

    book.undo(arguments={"id": undone_by}, agent_tool="cancel")(lambda id, key=KEY: None)

    @irreversible("cancel")
    def cancel(customer: str, id: str) -> None:
        pass

    with closing(sqlite3.connect(":memory:")) as connection, Sandbox() as sandbox:
        database = Sqlite(connection)
        with workflow("job", retry_within="30m"):
            with suppress(KeyError), connection:
                database.store("begun")
                book("cus_8f3a91c2d7")
                raise KeyError
            cancel("cus_8f3a91c2d7", cancelled)
        sandbox.advance("1h")
        assert [each.kind for each in sandbox.incidents()] == kinds


@pytest.mark.parametrize(("is_row_rolled_back", "kinds"), [(False, ["contradiction"]), (True, [])])
def test_a_row_that_outlasts_undo_to_is_reported_and_does_not_stop_the_next_run(is_row_rolled_back, kinds):
    with Sandbox() as sandbox, closing(sqlite3.connect(":memory:")) as connection:
        database = Sqlite(connection)
        service = Service(database)
        with workflow("job", retry_within="30m") as job:
            job.savepoint("start")
            with database.transaction():
                service.with_key("ada")
                job.undo_to("start")
                if is_row_rolled_back:
                    connection.rollback()
            job.fail("no longer wanted")
        with workflow("job", retry_within="30m"), database.transaction():
            service.with_key("bob")
        assert service.statement == ["+ada", "-ada", "+bob"]
        assert [each.kind for each in sandbox.incidents()] == kinds


@pytest.mark.parametrize(
    ("is_row_committed", "colleague", "left", "kinds"),
    [(True, [], [], []), (False, ["vip"], ["new", "vip"], ["changed_since"])],
)
def test_a_rollback_does_not_excuse_a_write_that_has_outlived_it(tmp_path, is_row_committed, colleague, left, kinds):
    """The tags are at a service, and the capture only looks the account up."""
    tags = []

    def run(sql):
        with closing(sqlite3.connect(tmp_path / "shop.db")) as own, own:
            own.execute(sql)

    @reversible("tag", resources=["'ada'"], idempotency="natural")
    def tag(name: str) -> None:
        tags.append(name)
        if is_row_committed:
            run("update accounts set name = 'synced'")
        connection.execute("insert into log values (1)" if is_row_committed else "update accounts set name = 'synced'")

    @tag.capture
    def read() -> list:
        run("select name from accounts")
        return list(tags)

    @tag.restore(arguments={"before": "captured"})
    def restore(before: list) -> None:
        tags[:] = before

    with closing(sqlite3.connect(tmp_path / "shop.db")) as connection, Sandbox() as sandbox:
        Sqlite(connection).run("create table log (number)")
        with suppress(ConnectionError), workflow("job", retry_within="30m"), connection:
            tag("new")
            raise ConnectionError
        tags += colleague
        sandbox.advance("1h")
        assert (tags, [each.kind for each in sandbox.incidents()]) == (left, kinds)
