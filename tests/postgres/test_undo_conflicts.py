"""Other writers' work survives an undo, or stops it until an operator decides."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace

import pytest
from tests.postgres.databases import Database, column, commit, wait_for_waiters

from amends.integrations.mcp_proxy.sql_tool import load_contract
from amends.integrations.postgres.transactions import TRANSACTION, new_tag
from amends.integrations.postgres.undo import handlers
from amends.producers import workflow
from amends.schemas.contract import is_restorable
from amends.testing import AgentKilled
from amends.tools import Step
from amends.tools.answers import Absent, Present, Unknown

pytestmark = pytest.mark.sampled

SHOP = """
create table people (id int primary key, email text unique, name text, n int);
create table orders (id int primary key, person int references people on delete cascade on update cascade);
insert into people select g, 'secret' || g, 'secret', g from generate_series(1, 3) g;
insert into orders values (1, 1), (2, 2);
create table bystander (id int primary key, n int); insert into bystander values (1, 0);
"""
SWAP = """update people set email = null where id = 1; update people set email = 'secret1' where id = 2;
update people set email = 'secret2' where id = 1"""
SWAP_KEYS = "update people set id = -id where id < 3; update people set id = 3 + id where id < 0"
OWNERS = "select array[o.id, n] from orders o join people p on p.id = person"
SKIP = {"skip_conflicts": True}


@pytest.fixture
def shop(database):
    database.run(SHOP)
    return database


def fail(sandbox, database, own, other):
    """Roll back one transaction after another writer's, and return the incident, with nothing restored."""
    with sandbox.failing_workflow():
        commit(database, f"update bystander set n = 1; {own}")
        database.run(other)
        written = database.contents()
    [incident] = sandbox.incidents()
    assert (incident.kind, database.contents()) == ("changed_since", written)
    return incident


def test_changes_to_other_columns_and_rows_survive(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, f"update people set n = 0; {SWAP}")
        shop.run("update people set name = 'theirs' where id = 3; insert into people (id) values (4)")
    assert shop.run("select * from people order by id") == [
        (1, "secret1", "secret", 1),
        (2, "secret2", "secret", 2),
        (3, "secret3", "theirs", 3),
        (4, None, None, None),
    ]


PARTS = """create table t (id int, zone int, n int, primary key (id, zone)) partition by list (zone);
create table t1 partition of t for values in (1); create table t2 partition of t for values in (2);
insert into t values (1, 1, 1), (2, 1, 2);"""

# More tables, the workflow's write, the other write, the incident's words, and a query's values after skip_conflicts.
CONFLICTS = {
    "same column": (
        "",
        "update people set name = 'secret own'",
        "update people set name = 'secret other' where id = 2",
        "(id = 2) of people has another value in name",
        ("select name from people", ["secret", "secret", "secret other"]),
    ),
    "one of two columns": (
        "",
        "update people set name = 'secret own', n = 7",
        "update people set name = 'secret other' where id = 2",
        "(id = 2) of people has another value in name now (the call's change is still in n)",
        ("select id from people where n = 7", [2]),
    ),
    "inserted row changed": (
        "",
        "insert into people (id) values (4), (5)",
        "update people set name = 'secret' where id = 5",
        "(id = 5) of people has another value in name",
        ("select id from people", [1, 2, 3, 5]),
    ),
    "deleted row": (
        "",
        "update people set n = 0",
        "delete from people where id = 3",
        "(id = 3) of people has been deleted",
        ("select n from people", [1, 2]),
    ),
    "reused key": (
        "",
        "delete from people where id > 1",
        "insert into people values (3, null, 'secret', 30)",
        "(id = 3) of people has been inserted again",
        ("select n from people", [1, 2, 30]),
    ),
    "reused unique value, whose row has children": (
        "",
        "delete from people",
        "insert into people values (7, 'secret2')",
        "(id = 2) of people would violate the constraint people_email_key on email",
        ("select id from people union all select -id from orders", [-1, 1, 3, 7]),
    ),
    "new dependent row": (
        "",
        "insert into people (id) values (4), (5)",
        "insert into orders values (9, 4)",
        "(id = 4) of people is in use: a row of orders refers to it with person",
        ("select id from people union all select -id from orders", [-9, -2, -1, 1, 2, 3, 4]),
    ),
    "dependent row whose key is equal under an extension's operator": (
        """create schema more; create extension citext schema more; create table t (id more.citext primary key);
        create table u (t more.citext references t)""",
        "insert into t values ('a'), ('b')",
        "insert into u values ('A')",
        "(id = a) of t is in use",
        ("select id::text from t", ["a"]),
    ),
    "deleted parent": (
        "",
        "delete from orders",
        "delete from people where id = 1",
        "(id = 1) of orders refers with person to a row of people that is gone",
        ("select id from orders", [2]),
    ),
    "check constraint": (
        "alter table people add constraint small check (n + length(name) < 10)",
        "update people set n = 0",
        "update people set name = 'secret..' where id = 3",
        "(id = 3) of people would violate the constraint small on n, name",
        ("select n from people", [0, 1, 2]),
    ),
    "deferrable unique": (
        "alter table people add constraint once unique nulls not distinct (n) deferrable; "
        "update people set n = null where id = 1",
        "update people set n = id + 10",
        "insert into people (id, n) values (4, null), (5, 2)",
        "of people would violate the constraint once on n",
        ("select coalesce(n, 0) from people", [0, 2, 3, 11, 12]),
    ),
    "deferrable exclusion": (
        """create table t (a int, live bool, constraint apart exclude using gist (int4range(a, a + 5) with &&)
            where (live) deferrable); insert into t values (10, true), (20, true)""",
        "delete from t",
        "insert into t values (12, true), (22, false)",
        "a row of t would violate the constraint apart on int4range(a,",
        ("select a from t", [12, 20, 22]),
    ),
    "changed key": (
        "",
        "update people set id = id + 10; update people set n = 0 where id = 13",
        "update people set name = 'secret other' where id = 11",
        "(id = 11) of people has another value in name",
        ("select id from people union all select -person from orders", [-12, -11, 11, 12, 13]),
    ),
    "keys that follow each other": (
        "delete from orders",
        "update people set id = -id; update people set id = 1 - id",
        "update people set n = 20 where id = 3",
        "(id = 3) of people has another value in n",
        ("select email from people", ["secret1", "secret2", "secret3"]),
    ),
    "new child of a row whose key was swapped": (
        "",
        SWAP_KEYS,
        "insert into orders values (9, 1)",
        "(id = 1) of people has taken another row's key, and a row of orders",
        (OWNERS, [[1, 1], [2, 2], [9, 2]]),
    ),
    "changed row whose key was swapped": (
        "",
        SWAP_KEYS,
        "update people set email = 'secret other' where id = 1",
        "(id = 1) of people has another value in email",
        (OWNERS, [[1, 1], [2, 2]]),
    ),
    "new child of a row whose unique value was swapped": (
        "create table t (email text references people (email) on update cascade)",
        SWAP,
        "insert into t values ('secret1')",
        "(id = 2) of people has taken another row's key, and a row of t",
        ("select n from t join people using (email)", [2]),
    ),
    "new child of one of two equal rows that swapped keys": (
        "create table t (id int primary key); create table u (id int, t int references t on update cascade);"
        "insert into t values (1), (2); insert into u values (1, 1), (2, 2)",
        "update t set id = -id; update t set id = 3 + id",
        "insert into u values (9, 1)",
        "(id = 1) of t has taken another row's key, and a row of u",
        ("select array[id, t] from u", [[1, 2], [2, 1], [9, 1]]),
    ),
    "new child of a row that swapped keys with one in another partition": (
        """create table t (id int primary key, n int) partition by list (id);
        create table t1 partition of t for values in (1); create table t2 partition of t for values in (2);
        create table t3 partition of t default; create table u (id int, t int references t on update cascade);
        insert into t values (1, 1), (2, 2); insert into u values (1, 1), (2, 2)""",
        "update t set id = -id; update t set id = 3 + id",
        "insert into u values (9, 1)",
        "(id = 1) of t has taken another row's key, and a row of u",
        ("select array[u.id, n] from u join t on t.id = u.t", [[1, 1], [2, 2], [9, 2]]),
    ),
    "new copy of a child whose parents swapped keys": (
        "create table t (id int primary key, n int); create table u (t int references t on update cascade);"
        "insert into t values (1, 1), (2, 2); insert into u values (1), (2)",
        "update t set id = -id; update t set id = 3 + id",
        "insert into u values (1)",
        "(id = 1) of t has taken another row's key, and a row of u",
        ("select array[t, n] from u join t on id = t", [[1, 2], [1, 2], [2, 1]]),
    ),
    "move between partitions": (
        PARTS,
        "update t set zone = 2 where id = 1; update t set n = 0 where id = 2",
        "update t set n = 10 where id = 1",
        "(id = 1, zone = 2) of t has another value in n",
        ("select array[id, zone, n] from t", [[1, 2, 10], [2, 1, 2]]),
    ),
    "keyless row": (
        "create table t (a int, b int); insert into t values (1, 1), (1, 1), (5, 5)",
        "update t set a = 2 where a = 1; delete from t where a = 5",
        "update t set b = 3 where ctid = (select min(ctid) from t)",
        "a row of t has been changed",
        ("select array[a, b] from t", [[2, 1], [2, 3], [5, 5]]),
    ),
    "value in an added column": (
        "",
        "insert into people (id) values (4), (5)",
        "alter table people add phone text; update people set phone = 'secret' where id = 4",
        "(id = 4) of people has another value in phone",
        ("select id from people", [1, 2, 3, 4]),
    ),
}


@pytest.mark.parametrize("case", CONFLICTS)
def test_a_conflict_restores_nothing_until_the_operator_skips_it(shop, sandbox, case):
    schema, own, other, named, (query, values) = CONFLICTS[case]
    shop.run(schema)
    incident = fail(sandbox, shop, own, other)
    assert named in incident.detail
    assert "secret" not in repr([incident, sandbox.events()])
    sandbox.decide(incident, "edit-args", arguments=SKIP)
    [rest] = sandbox.incidents()
    assert "Among the rows left, " in rest.detail
    assert "secret" not in repr([rest, sandbox.events()])
    sandbox.decide(rest, "accept-loss")
    assert (column(shop, query), sandbox.phase()) == (values, "CLOSED_WITH_LOSS")
    assert column(shop, "select n from bystander") == [0]


@pytest.mark.parametrize("deleted", ["id = 3", "id >= 2"], ids=["no row restored", "some rows restored"])
def test_skipping_a_row_keeps_the_copy_that_an_earlier_step_made_of_it(shop, sandbox, deleted):
    shop.run("create table archive (like people including all)")
    with sandbox.failing_workflow():
        commit(shop, f"insert into archive select * from people where {deleted}", f"delete from people where {deleted}")
        shop.run("insert into people values (9, 'secret3')")
    for decision, arguments in (("edit-args", SKIP), ("retry", None), ("accept-loss", None)):
        [conflict] = [each for each in sandbox.incidents() if each.kind == "changed_since"]
        assert "(id = 3)" in conflict.detail
        sandbox.decide(conflict, decision, arguments=arguments)
    assert [each.kind for each in sandbox.incidents()] == ["undo_withheld"]
    assert (column(shop, "select id from people"), 3 in column(shop, "select id from archive")) == ([1, 2, 9], True)


def test_a_value_is_not_restored_into_a_column_that_has_been_converted(shop, sandbox):
    conversion = "alter table people alter n type bigint using n * 100"
    incident = fail(sandbox, shop, "delete from people where id = 3", conversion)
    assert "the column n of people has been altered" in incident.detail
    assert "edit-args with" not in incident.detail
    sandbox.decide(incident, "undo-anyway")
    assert column(shop, "select n from people") == [3, 100, 200]


def test_swapped_keys_are_restored_with_the_children_that_followed_them(shop, sandbox):
    shop.run("create table t (person int primary key references people on update cascade, n int)")
    shop.run("insert into t values (1, 1), (2, 2)")
    before = shop.contents()
    with sandbox.failing_workflow():
        commit(shop, SWAP_KEYS)
    assert (shop.contents(), sandbox.incidents()) == (before, [])


@pytest.mark.parametrize("case", [name for name in CONFLICTS if "swapped keys" in name])
def test_a_swap_that_is_not_logged_as_one_is_restored_if_no_other_writer_is_involved(shop, sandbox, case):
    schema, own, *_ = CONFLICTS[case]
    shop.run(schema)
    before = shop.contents()
    with sandbox.failing_workflow():
        commit(shop, own)
    assert (shop.contents(), sandbox.incidents()) == (before, [])


def test_undo_anyway_lets_a_new_child_follow_a_swapped_key(shop, sandbox):
    sandbox.decide(fail(sandbox, shop, SWAP_KEYS, "insert into orders values (9, 1)"), "undo-anyway")
    assert (column(shop, OWNERS), sandbox.incidents()) == ([[1, 1], [2, 2], [9, 1]], [])


def test_retry_checks_again(shop, sandbox):
    before = shop.contents()
    sandbox.decide(fail(sandbox, shop, "insert into people values (4)", "insert into orders values (9, 4)"), "retry")
    [incident] = sandbox.incidents()
    shop.run("delete from orders where id = 9")
    sandbox.decide(incident, "retry")
    assert (shop.contents(), sandbox.phase()) == (before, "COMPENSATED")


def test_undo_anyway_overwrites_only_the_conflicting_values(shop, sandbox):
    shop.run("insert into people values (5, 'secret5', 'secret', 5)")
    shop.install(counters=["people.n"])
    own = "delete from people where id = 5; update people set name = 'own', n = n + 10; insert into people values (4)"
    other = """update people set name = 'other', email = 'kept' || id, n = n + 100; delete from people where id = 3;
    update people set n = null where id = 2; insert into people values (5, 'reused', 'other', 50)"""
    sandbox.decide(fail(sandbox, shop, own, other), "undo-anyway")
    assert shop.run("select * from people order by id") == [
        (1, "kept1", "secret", 101),
        (2, "kept2", "secret", 2),
        (5, "secret5", "secret", 5),
    ]


@pytest.mark.parametrize(
    ("own", "other"),
    [
        CONFLICTS["new dependent row"][1:3],
        ("update people set id = 13 where id = 3", "delete from people where id = 13"),
        ("update pairs set a = 2 where id = 1", "update pairs set a = null, b = null"),
    ],
    ids=["constraint", "deleted after a change of key", "match full"],
)
def test_undo_anyway_breaks_no_constraint_and_brings_no_deleted_row_back(shop, sandbox, own, other):
    shop.run(
        """create table pairs (id int primary key, a int, b int, c int, d int, unique (c, d),
            foreign key (a, b) references pairs (c, d) match full);
        insert into pairs values (1, 1, 1, 1, 1), (2, null, null, 2, 1)"""
    )
    incident = fail(sandbox, shop, own, other)
    written = shop.contents()
    sandbox.decide(incident, "undo-anyway")
    [incident] = sandbox.incidents()
    assert shop.contents() == written
    sandbox.decide(incident, "edit-args", arguments=SKIP)
    assert (len(sandbox.incidents()), column(shop, "select n from bystander")) == (1, [0])
    assert set(shop.contents()["people"]) <= set(written["people"])


@pytest.mark.parametrize("decision", ["undo-anyway", "accept-loss"])
def test_earlier_steps_wait_for_a_conflict_and_continue_afterwards(shop, sandbox, decision):
    with sandbox.failing_workflow():
        commit(shop, "update people set n = 10", "update people set name = 'own'", "update people set n = 20")
        shop.run("update people set name = 'other'")
    incidents = {each.kind: each for each in sandbox.incidents()}
    assert shop.run("select name, n from people where id = 1") == [("other", 10)]
    sandbox.decide(incidents["changed_since"], decision)
    expected = ([("secret", 1)], "COMPENSATED")
    if decision == "accept-loss":  # The earlier step may hold the last copy of what this one has overwritten.
        assert shop.run("select name, n from people where id = 1") == [("other", 10)]
        sandbox.decide(*sandbox.incidents(), "undo-anyway")
        expected = ([("other", 1)], "CLOSED_WITH_LOSS")
    assert (shop.run("select name, n from people where id = 1"), sandbox.phase()) == expected


def test_no_other_contract_counts_as_restorable_without_a_capture():
    assert is_restorable(load_contract())
    assert not is_restorable(replace(load_contract(), tool_name="crm.delete"))


def test_an_earlier_step_waits_for_a_conflict_in_an_insertion(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, "update people set n = 10", "insert into people values (4)")
        shop.run("insert into orders values (9, 4)")
    [incident] = sandbox.incidents()
    assert column(shop, "select n from people") == [10, 10, 10, None]
    sandbox.decide(incident, "accept-loss")
    assert (column(shop, "select n from people"), sandbox.phase()) == ([1, 2, 3, None], "CLOSED_WITH_LOSS")


def test_steps_on_one_row_are_undone_newest_first_also_in_children(shop, sandbox):
    before, values = shop.contents(), iter(range(10, 99))

    def write():
        commit(shop, f"update people set n = {next(values)}")

    with sandbox.failing_workflow():
        write()
        write()
        with workflow("first"):
            write()
            with workflow("grandchild"):
                write()
            write()
        with workflow("second"):
            write()
        write()
    assert ([each.detail for each in sandbox.incidents()], shop.contents()) == ([], before)


def test_a_repeated_undo_changes_nothing(shop, sandbox):
    shop.install(counters=["people.n"])
    before = shop.contents()
    sandbox.lose_undo_answer(TRANSACTION)
    with sandbox.failing_workflow():
        commit(shop, "update people set n = n + 5")
    assert (shop.contents(), sandbox.phase()) == (before, "COMPENSATED")


def test_counters_are_undone_by_difference_beside_concurrent_writers(shop, sandbox):
    shop.install(counters=["people.n"])
    stop = threading.Event()

    def add():
        with Database(shop.server, shop.name) as other:
            count = 0
            while not count or not stop.wait(0.005):
                other.run("update people set n = n + 1 where id = 1")
                count += 1
            return count

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(add) for _ in range(3)]
        try:
            with sandbox.failing_workflow():
                commit(shop, *["update people set n = n - 1000 where id = 1"] * 5)
        finally:
            stop.set()
    assert sandbox.incidents() == []
    assert column(shop, "select n from people where id = 1") == [1 + sum(each.result() for each in writers)]


def test_ignored_columns_keep_a_later_value_and_untouched_counters_come_back_exactly(database, sandbox):
    database.run("create table t (id int primary key, stamp int, n numeric); insert into t values (1, 0, 1), (2, 0, 1)")
    database.install(ignored=["stamp"], counters=["n"])
    with sandbox.failing_workflow():
        commit(database, "update t set stamp = 1, n = (array[1.50, 'Infinity'])[id]; insert into t values (3, 1)")
        database.run("update t set stamp = 2 where id > 1")
    assert database.contents() == {"t": ["(1,0,1)", "(2,2,1)"]}


def test_a_writer_that_waits_during_a_unique_swap_still_finds_its_row(shop, sandbox):
    # This check pauses the undo while it inserts the swapped rows again.
    shop.run(
        """create function pause() returns bool language sql as $$
        select case when exists (select from public.people where id = 1) then true
            else pg_advisory_xact_lock_shared(7) is not null end $$;
        alter table people add check (pause())"""
    )

    def write_meanwhile():
        try:
            wait_for_waiters(shop)
            writer = pool.submit(other.run, "update people set name = 'theirs' where id = 2 returning id")
            wait_for_waiters(shop, 2)
        finally:
            shop.run("select pg_advisory_unlock(7)")
        return writer.result()

    with Database(shop.server, shop.name) as other, ThreadPoolExecutor() as pool, sandbox.failing_workflow():
        commit(shop, SWAP)
        shop.run("select pg_advisory_lock(7)")
        written = pool.submit(write_meanwhile)
    assert written.result() == [(2,)]
    assert shop.run("select email, name from people where id = 2") == [("secret2", "theirs")]


def test_the_undo_waits_for_a_dependent_row_that_is_not_committed_yet(shop, sandbox):
    with Database(shop.server, shop.name) as other, ThreadPoolExecutor() as pool, sandbox.failing_workflow():
        commit(shop, "insert into people values (4)")
        other.run("begin; insert into orders values (9, 4)")
        pool.submit(wait_for_waiters, shop).add_done_callback(lambda _: other.run("commit"))
    [incident] = sandbox.incidents()
    assert "(id = 4) of people is in use" in incident.detail


def build_step(database, tag):
    [(name,)] = database.run("select amends.database()")
    return Step("test", "step", TRANSACTION, "1", "key", {"tag": tag, "database": name})


@pytest.mark.parametrize(("end", "answer"), [("commit", Present), ("rollback", Absent)])
def test_the_probe_waits_for_an_open_transaction(shop, end, answer):
    tag = new_tag()
    with ThreadPoolExecutor() as pool, Database(shop.server, shop.name) as agent:
        agent.run(f"begin; set local amends.tag = '{tag} 0'; delete from orders; select amends.prepare_commit('{tag}')")
        probed = pool.submit(handlers.probe, build_step(shop, tag))
        wait_for_waiters(shop)
        agent.run(end)
        assert isinstance(probed.result(), answer)


def test_the_probe_does_not_call_a_pruned_transaction_absent(database):
    assert isinstance(handlers.probe(build_step(database, str(uuid.UUID(int=1)))), Unknown)


@pytest.mark.parametrize(
    "loss",
    [
        "update amends.installation set keep = '-2 days'; select amends.prune()",
        "delete from amends.changes",
        "delete from amends.changes where ctid = (select min(ctid) from amends.changes)",
        "drop schema amends cascade",
    ],
    ids=["pruned", "lost", "partly lost", "uninstalled"],
)
def test_a_missing_log_is_an_incident(shop, sandbox, loss):
    with sandbox.failing_workflow():
        commit(shop, "delete from orders")
        shop.run(loss)
    assert [each.kind for each in sandbox.incidents()] == ["undo_failed"]
    assert column(shop, "select id from orders") == []


def test_a_commit_whose_agent_was_killed_is_undone(shop, sandbox):
    before = shop.contents()
    sandbox.kill_in(TRANSACTION)
    with suppress(AgentKilled), workflow("test"):
        commit(shop, "delete from people")
    assert shop.contents() != before
    sandbox.settle()
    assert (shop.contents(), sandbox.phase()) == (before, "COMPENSATED")


def test_each_step_is_undone_in_its_own_database(shop, bare_database, sandbox, monkeypatch):
    bare_database.install()
    bare_database.run(SHOP)
    before = shop.contents()
    monkeypatch.setenv("AMENDS_POSTGRES__URL", f"{shop.server.url('missing')} {shop.url}")
    with sandbox.failing_workflow():
        commit(bare_database, "delete from people")
        commit(shop, "update people set n = 0")
    [incident] = sandbox.incidents()
    assert bare_database.name in incident.detail
    assert "postgresql://" not in repr(sandbox.events())
    assert (shop.contents(), bare_database.contents()["people"]) == (before, [])
    monkeypatch.setenv("AMENDS_POSTGRES__URL", f"{shop.url} {bare_database.url}")
    sandbox.decide(incident, "retry")
    assert (bare_database.contents(), sandbox.phase()) == (before, "COMPENSATED")


KEPT_KEYS = {
    "renumbered": (SHOP, "update people set id = -id; update people set id = case id when -3 then 4 else -id end"),
    "reloaded": (
        """create table t (id int primary key, n int) partition by hash (id);
        create table t0 partition of t for values with (modulus 1, remainder 0);
        create table u (id int primary key, t int references t on delete cascade);
        insert into t values (1, 1), (2, 2); insert into u values (1, 1), (2, 2)""",
        "delete from t; insert into t values (1, 1), (2, 9); insert into u values (1, 1), (2, 2)",
    ),
}


@pytest.mark.parametrize("case", KEPT_KEYS)
def test_a_child_that_the_transaction_wrote_back_unchanged_is_no_conflict(database, sandbox, case):
    schema, own = KEPT_KEYS[case]
    database.run(schema)
    before = database.contents()
    with sandbox.failing_workflow():
        commit(database, own)
    assert (database.contents(), sandbox.incidents()) == (before, [])
