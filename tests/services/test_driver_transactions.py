"""A retry gets no recorded result for a tool whose row `sqlite3` or SQLAlchemy's Core has rolled back."""

import sqlite3
from contextlib import closing, contextmanager, suppress

import pytest
from sqlalchemy import create_engine
from tests.services.transaction_cases import CASES, Service, play, retry

from amends.producers import workflow
from amends.testing import Sandbox


class Sqlite:
    def __init__(self, connection):
        self.connection = connection
        self.run("create table if not exists accounts (name text)")

    def run(self, *statement):
        return self.connection.execute(*statement)

    def transaction(self):
        return self.connection

    @contextmanager
    def savepoint(self):
        self.run("savepoint here")
        try:
            yield
        except Exception:
            self.run("rollback transaction to savepoint here")
            raise
        self.run("release here")

    def store(self, name):
        self.run("insert into accounts values (?)", (name,))

    def look(self):
        self.run("select name from accounts").fetchall()

    def take_rows(self):
        with self.transaction():
            return sorted(name for (name,) in self.run("delete from accounts returning name").fetchall())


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


def test_a_connection_that_threads_may_share_gets_no_callback():
    statements = []
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as connection, Sandbox():
        service = Service(Sqlite(connection))
        connection.set_trace_callback(statements.append)
        with suppress(ConnectionError), workflow("job", retry_within="30m"), connection:
            service.with_key("ada")
    assert statements[-1] == "COMMIT"
