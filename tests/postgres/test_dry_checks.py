"""An application's undo checks a workflow's transactions together, and leaves no trace of that."""

import psycopg
import pytest
from tests.postgres.databases import column, commit
from tests.support.dry_checks import check_and_undo

from amends.producers import undo, workflow


@pytest.fixture(autouse=True)
def _seats(database):
    database.run("create table seats (id int primary key, seat text); insert into seats values (1, '1A')")
    database.install()


def move(database):
    commit(database, "update seats set seat = '2B'")
    commit(database, "insert into seats values (2, '3C')")
    commit(database, "update seats set seat = '4D' where id = 2")


def read(database):
    return column(database, "select seat from seats")


def test_its_own_later_writes_are_no_conflict(database, sandbox):
    assert (check_and_undo(sandbox, lambda: move(database), lambda: read(database)), read(database)) == (1, ["1A"])


def test_a_check_gives_up_on_a_locked_row_and_a_later_request_succeeds(database, sandbox):
    with workflow("job", undo_for="1h"):
        move(database)
    with psycopg.connect(database.url) as colleague:
        colleague.execute("select from seats for update")
        assert undo("job").refusal == "unchecked"
    assert read(database) == ["2B", "4D"]
    assert undo("job").is_undone
    assert (read(database), sandbox.incidents()) == (["1A"], [])


@pytest.mark.parametrize("id", [1, 2])
def test_a_colleagues_edit_refuses_all_transactions(database, sandbox, id):
    with workflow("job", undo_for="1h"):
        move(database)
    database.run(f"update seats set seat = '9F' where id = {id}")
    edited = read(database)
    assert (undo("job").refusal, read(database), sandbox.incidents()) == ("changed", edited, [])
