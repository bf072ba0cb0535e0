"""An undo waits for an operator where other rows may depend on its rows in a way that it cannot check."""

import pytest
from tests.postgres.commands import amends, check
from tests.postgres.databases import column, commit

from amends.producers import undo, workflow

PAGES = "create table pages (id int primary key, path text, children int); insert into pages values (1, 'AA', 0);"
KEEP_USED = """create function keep_used() returns trigger language plpgsql as $$ begin raise 'in use'; end $$;
create constraint trigger keep_used after delete on pages for each row execute function keep_used();"""


@pytest.mark.parametrize(
    ("index", "is_held"), [("(path)", True), ("(lower(path))", True), ("(id) include (path)", False)]
)
def test_a_moved_page_stays_if_an_editor_has_added_a_child(database, sandbox, index, is_held):
    database.run(f"{PAGES} create unique index on pages {index}")
    with sandbox.failing_workflow():
        commit(database, "update pages set path = 'BA'")
        database.run("update pages set children = 1; insert into pages values (2, 'BAA', 0)")
    if is_held:
        [incident] = sandbox.incidents()
        assert "may rely on its unique path" in incident.detail
        assert column(database, "select path from pages") == ["BA", "BAA"]
        sandbox.decide(incident, "undo-anyway")
    assert (database.run("select path, children from pages where id = 1"), sandbox.incidents()) == ([("AA", 1)], [])


def test_the_workflows_own_later_write_does_not_hold_a_unique_value(database, sandbox):
    database.run(f"{PAGES} create unique index on pages (path)")
    with sandbox.failing_workflow():
        commit(database, "update pages set path = 'BA'", "update pages set children = 1")
    assert (database.run("table pages"), sandbox.incidents()) == ([(1, "AA", 0)], [])


def test_a_constraint_trigger_holds_the_undo_and_is_named_beforehand(database, sandbox):
    database.run(PAGES + KEEP_USED)
    assert any("keep_used" in each and "public.pages" in each for each in check()["warnings"])
    with sandbox.failing_workflow():
        commit(database, "insert into pages values (2, 'B', 0)")
    [incident] = sandbox.incidents()
    assert ("keep_used" in incident.detail, column(database, "select id from pages")) == (True, [1, 2])
    sandbox.decide(incident, "undo-anyway")
    assert column(database, "select id from pages") == [1]


@pytest.mark.parametrize(("event", "refusal", "ids"), [("insert", "", [1]), ("delete", "final", [1, 2])])
def test_a_constraint_trigger_refuses_only_an_undo_that_would_fire_it_and_blames_nobody(
    database, sandbox, event, refusal, ids
):
    database.run(PAGES + KEEP_USED.replace("raise 'in use'", "return null").replace("after delete", f"after {event}"))
    with workflow("w", undo_for="1h"):
        commit(database, "insert into pages values (2, 'B', 0)")
    receipt = undo("w")
    assert (receipt.refusal, column(database, "select id from pages"), sandbox.incidents()) == (refusal, ids, [])
    assert ("keep_used" in receipt.cause, "changed" in receipt.text()) == (bool(refusal), False)


def test_a_constraint_trigger_of_another_table_holds_nothing(database, sandbox):
    database.run(f"{PAGES} {KEEP_USED} create table notes (id int primary key)")
    with sandbox.failing_workflow():
        commit(database, "insert into notes values (1)")
    assert (database.run("table notes"), sandbox.incidents()) == ([], [])


def test_a_schema_only_copy_is_reported_and_can_be_repaired(database):
    database.run("delete from amends.installation; delete from amends.secret")
    assert "schema-only copy" in check()["problems"][0]
    amends("install")
    assert check()["problems"] == []


def test_a_foreign_key_with_a_period_is_named_for_both_tables(database):
    if database.run("select current_setting('server_version_num')::int < 180000") == [(True,)]:
        pytest.skip("PERIOD needs PostgreSQL 18")
    database.run("""
        create table rooms (id int4range, open daterange, primary key (id, open without overlaps));
        create table stays (room int4range, during daterange,
            constraint is_open foreign key (room, period during) references rooms (id, period open))""")
    assert sum("cannot check the constraint is_open" in each for each in check()["warnings"]) == 2
