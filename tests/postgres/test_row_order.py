"""A rewind orders two workflows only if their transactions concern the same rows."""

import pytest
from tests.postgres.databases import Database, commit
from tests.support.sandbox_console import read_into_console

from amends.console.rewind.model import Selection
from amends.console.rewind.preview import build_members
from amends.console.rewind.selection import Retention, find_candidates, scan_others
from amends.producers import workflow

pytestmark = pytest.mark.sampled

SHOP = """
create table people (id int primary key, email text unique, name text, visits int, seen int, zone int,
    unique (zone, id));
create table orders (id int primary key, person bigint references people, state text);
create table stays (id int primary key, person int, zone int, foreign key (person, zone) references people (id, zone));
create table notes (person int references people, body text);
create table logins (id int primary key, name text); create unique index on logins (lower(name));
insert into people select g, 'secret' || g, 'secret', 0, 0, 7 from generate_series(1, 60) g;
insert into orders values (1, 1, 'new'), (2, 2, 'new');
"""
RENAME, VISIT = (
    "update people set name = 'x' where id = 1",
    "update people set visits = visits + 1, seen = 1 where id = 1",
)
JOIN, ALL = "insert into people (id, zone) values (99, 7)", "update people set name = 'y' where id > 1"

# The first workflow's transaction, the second's, and whether the first waits for the second.
CASES = {
    "other rows": (RENAME, "update people set name = 'x' where id = 2", False),
    "the same key in another table": (RENAME, "update orders set state = 'x' where id = 1", False),
    "the same row": (RENAME, "update people set email = 'x' where id = 1", True),
    "counters": (VISIT, VISIT, False),
    "a counter of a new row": (JOIN, "update people set visits = 1 where id = 99", True),
    "a counter and a deletion": ("update people set visits = 1 where id = 9", "delete from people where id = 9", True),
    "a new parent": (JOIN, "insert into orders values (9, 99)", True),
    "a new parent with a key of two columns": (JOIN, "insert into stays values (9, 99, 7)", True),
    "a new parent of a keyless row": (JOIN, "insert into notes values (99)", True),
    "a parent that lost its child": ("delete from orders where id = 2", "delete from people where id = 2", True),
    "a parent whose key stays": (RENAME, "insert into orders values (9, 1)", False),
    "siblings": ("insert into orders values (8, 1)", "insert into orders values (9, 1)", False),
    "a unique value": (
        "update people set email = null where id = 1",
        "insert into people (id, email) values (98, 'secret1')",
        True,
    ),
    "a changed key": ("update people set id = 99 where id = 9", "insert into people (id) values (9)", True),
    "a keyless table": ("insert into notes values (1)", "insert into notes values (2)", True),
    "an index on an expression": ("insert into logins values (1, 'a')", "insert into logins values (2, 'b')", True),
    "a large transaction first": (ALL, RENAME, True),
    "a large transaction later": (RENAME, ALL, True),
    "many children": (JOIN, "insert into orders select g, 99 from generate_series(10, 70) g", True),
}


@pytest.fixture(scope="module")
def shop(postgres):
    with Database(postgres, "postgres") as admin:
        admin.run("create database row_order template installed")
        admin.run("alter database row_order set search_path = work")
    with Database(postgres, "row_order") as database:
        database.install(counters=["visits"], ignored=["seen"])
        yield database


def preview(store, *ids):
    with store.reading_runs() as runs:
        candidates, unknown = find_candidates(runs, Selection(ids=ids), Retention())
        members = build_members(candidates, unknown, scan_others(runs, candidates, []), 0)
    return {each.workflow_id: each for each in members}


def run_both(shop, sandbox, first, second, between="select 1"):
    shop.run(f"drop schema if exists work cascade; create schema work; {SHOP}")
    for name, statement in (("first", first), ("second", second)):
        with workflow(name):
            commit(shop, statement)
        shop.run(between)
        sandbox.advance("1s")


@pytest.mark.parametrize("case", CASES)
def test_a_workflow_waits_only_for_one_that_depends_on_it(shop, sandbox, case):
    first, second, waits = CASES[case]
    run_both(shop, sandbox, first, second)
    with read_into_console(sandbox) as store:
        assert bool(preview(store, "first", "second")["first"].after) is waits
        assert waits or not preview(store, "first")["first"].later
    assert "secret" not in repr(sandbox.events())


def test_the_preview_names_a_later_writer_of_a_row_even_after_a_rename(shop, sandbox):
    rename = "do $$ begin alter table people rename id to number; exception when others then null; end $$"
    run_both(shop, sandbox, RENAME, "update people set email = 'x' where number = 1", rename)
    with read_into_console(sandbox) as store:
        [later] = preview(store, "first")["first"].later
    assert (later.workflow_id, later.resource) == ("second", "a row of work.people")
