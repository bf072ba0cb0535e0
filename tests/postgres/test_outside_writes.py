"""An undo does not silently take back the same value that a writer outside any workflow has written since."""

import contextvars
import logging
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

import psycopg
import pytest
from tests.postgres.databases import column, commit, wait_for_waiters
from tests.support.sandbox_console import read_into_console, read_page

from amends.producers import workflow

pytestmark = pytest.mark.sampled

SHOP = """
create table orders (id int primary key, state text, note text, stock int, updated_at int);
insert into orders select g, 'open', null, 10, 0 from generate_series(1, 3) g;
create table lines (of int references orders on update cascade, n int, state text, primary key (of, n));
create table zoned (id int, zone int, state text, primary key (id, zone)) partition by list (zone);
create table zoned1 partition of zoned for values in (1); insert into zoned values (1, 1, 'open');
create table twin (like orders including all); insert into twin table orders;
create table labels (label text, n int); insert into labels values ('old', 1);
"""
CANCEL = "update orders set state = 'secret' where id = 1"
INSERT = "insert into orders (id, state) values (4, 'secret')"
LABEL, RELABEL = "insert into labels values ('secret', 1)", "update labels set label = 'secret'"
MOVE = "update orders set id = 9 where id = 1"


@pytest.fixture
def shop(database):
    database.run(SHOP)
    database.install(counters=["stock"], ignored=["updated_at"])
    return database


def fail_before(sandbox, database, own, *outside):
    """Roll back a transaction after some that are made outside any workflow. Return the tables before the undo."""
    with sandbox.failing_workflow():
        commit(database, own)
        for each in outside:
            database.run(each)
        return database.contents()


def read_states(database):
    return [state for (state,) in database.run("select state from orders order by id")]


def read_fates(sandbox):
    return {step.fate for step in sandbox.status().steps}


SAME_VALUES = {
    "repeated update": (CANCEL, [CANCEL], "(id = 1) of orders"),
    "changed and changed back": (CANCEL, ["update orders set state = 'paid'", CANCEL], "(id = 1) of orders"),
    "upsert": (INSERT, [f"{INSERT} on conflict (id) do update set state = excluded.state"], "(id = 4) of orders"),
    "deleted and inserted again": (INSERT, ["delete from orders where id = 4", INSERT], "(id = 4) of orders"),
    "written in a savepoint": (f"savepoint s; {CANCEL}; release s", [CANCEL], "(id = 1) of orders"),
    "partition": ("update zoned set state = 'a'", ["update zoned1 set state = 'a'"], "(id = 1, zone = 1) of zoned"),
    "before a vacuum": (CANCEL, [CANCEL, "vacuum (freeze, analyze) orders"], "(id = 1) of orders"),
    "keyless update": (RELABEL, [RELABEL], "a row of labels"),
    "keyless replacement": (LABEL, [f"delete from labels; {LABEL}"], "a row of labels"),
    "keyless row among rewritten ones": (
        f"update labels set n = n; insert into labels table labels; {LABEL}",
        [f"{RELABEL} where label = 'secret'"],
        "a row of labels",
    ),
    "after a migration": (CANCEL, ["vacuum full orders", CANCEL], "(id = 1) of orders"),
}


@pytest.mark.parametrize("case", SAME_VALUES)
def test_a_write_of_the_same_value_is_a_conflict(shop, sandbox, case):
    own, outside, named = SAME_VALUES[case]
    written = fail_before(sandbox, shop, own, *outside)
    [incident] = sandbox.incidents()
    assert (incident.kind, shop.contents()) == ("changed_since", written)
    why = "has been written again, and without a primary key" if "keyless" in case else "was written again outside any"
    assert f"{named} {why}" in incident.detail
    assert "secret" not in repr([incident, sandbox.events()])


@pytest.mark.parametrize("writer", ["own", "kept", "undone", "undone before"])
@pytest.mark.parametrize(
    "statement",
    ["update orders set note = 'n'", "update twin set note = 'n'", "delete from orders"],
)
def test_a_workflows_later_write_does_not_hide_it(shop, sandbox, statement, writer):
    with sandbox.failing_workflow():
        commit(shop, CANCEL)
        if writer != "undone before":
            shop.run(CANCEL)
        with nullcontext() if writer == "own" else workflow("other", detached=True):
            commit(shop, statement)
        if writer.startswith("undone"):
            sandbox.roll_back("other")
        if writer == "undone before":
            shop.run(CANCEL)
    assert [each.kind for each in sandbox.incidents()] == ["changed_since"]
    assert ("open",) not in shop.run("select state from orders where id = 1")


@pytest.mark.parametrize(
    "migration",
    [
        "vacuum full orders",
        "alter table orders add extra int",
        "alter table orders alter updated_at type bigint",
        "grant select on orders to public",
    ],
)
def test_a_write_before_a_migration_needs_a_check(shop, sandbox, migration):
    fail_before(sandbox, shop, CANCEL, CANCEL, migration)
    assert sandbox.status().story.startswith("undone, but needs a check: ")


def test_a_write_before_the_workflows_own_truncation_needs_a_check(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, CANCEL)
        shop.run(CANCEL)
        commit(shop, "truncate orders cascade")
    assert sandbox.status().story.startswith("undone, but needs a check: ")


# The transaction, then the statement of another workflow that is undone first.
HIDING = {
    "a counter": (CANCEL, "update orders set stock = stock - 1"),
    "an ignored column": (CANCEL, "update orders set updated_at = 1"),
    "another column": (CANCEL, "update orders set note = 'n'"),
    "a changed key": (CANCEL, MOVE),
    "a swapped key": (CANCEL, f"{MOVE}; update orders set id = 1 where id = 2; update orders set id = 2 where id = 9"),
    "a keyless update": (RELABEL, "update labels set n = 2"),
    "a keyless deletion": (RELABEL, "delete from labels"),
}


def run_around(sandbox, database, case, outside):
    """Roll back a later workflow and then the first. `outside` has a statement for each of the three gaps."""
    own, later = HIDING[case]
    with sandbox.failing_workflow():
        commit(database, own)
        database.run(outside[0])
        with workflow("other", detached=True):
            commit(database, later)
        database.run(outside[1])
        sandbox.roll_back("other")
        for incident in sandbox.incidents("other"):
            sandbox.decide(incident, "undo-anyway")
        database.run(outside[2])


@pytest.mark.parametrize("gap", [0, 2], ids=["before the other workflow", "after its undo"])
@pytest.mark.parametrize("case", HIDING)
def test_the_undo_of_another_workflow_does_not_hide_it(shop, sandbox, case, gap):
    run_around(sandbox, shop, case, [HIDING[case][0] if each == gap else "select 1" for each in range(3)])
    is_held = [each.kind for each in sandbox.incidents("test")] == ["changed_since"]
    assert is_held or (gap == 0 and sandbox.status("test").story.startswith("undone, but needs a check: "))


@pytest.mark.parametrize("case", [each for each in HIDING if each != "a keyless deletion"])
def test_a_write_that_another_undo_has_replaced_needs_a_check(shop, sandbox, case):
    again = f"update orders set state = state where state = 'secret'; {RELABEL} where label = 'secret'"
    run_around(sandbox, shop, case, ["select 1", again, "select 1"])
    assert sandbox.status("test").story.startswith("undone, but needs a check: ")


@pytest.mark.parametrize("case", HIDING)
def test_a_write_to_another_row_is_not_reported_after_another_undo(shop, sandbox, case):
    shop.run(f"{CANCEL}; update orders set state = 'open'")  # before the workflow, so it does not count either
    before = shop.contents()
    run_around(sandbox, shop, case, ["update orders set id = id where id = 3; update twin set id = id"] * 3)
    assert ({step.fate for step in sandbox.status("test").steps}, shop.contents()) == ({"undone"}, before)


def test_a_writer_that_began_before_another_undo_is_noticed(shop, sandbox):
    with psycopg.connect(shop.url, autocommit=True) as other, sandbox.failing_workflow():
        commit(shop, CANCEL)
        with workflow("other", detached=True):
            commit(shop, "update orders set note = 'n'")
        contextvars.Context().run(other.execute, "begin; select pg_current_xact_id()")
        sandbox.roll_back("other")
        contextvars.Context().run(other.execute, f"{CANCEL}; commit")
    assert ([each.kind for each in sandbox.incidents()], read_states(shop)[0]) == (["changed_since"], "secret")


@pytest.mark.parametrize("order", [("a", "b"), ("b", "a")])
def test_each_workflow_deletes_its_own_copy_of_a_keyless_row(shop, sandbox, order):
    shop.run(LABEL)
    before = shop.contents()
    for name in "ab":
        with workflow(name):
            commit(shop, LABEL)
    for name in order:
        sandbox.roll_back(name)
    assert ([sandbox.status(name).story.split(":")[0] for name in order], shop.contents()) == (["undone"] * 2, before)


KEYLESS_OWN_WRITES = {
    "replaced in savepoints": [LABEL, f"savepoint a; delete from labels; release a; savepoint b; {LABEL}; release b"],
    "deleted and inserted again": ["delete from labels", "insert into labels values ('old', 1)"],
}


@pytest.mark.parametrize("case", KEYLESS_OWN_WRITES)
def test_a_workflows_own_keyless_writes_are_not_reported(shop, sandbox, case):
    before = shop.contents()
    with sandbox.failing_workflow():
        commit(shop, *KEYLESS_OWN_WRITES[case])
    assert (sandbox.incidents(), shop.contents(), read_fates(sandbox)) == ([], before, {"undone"})


def test_a_copy_that_an_outsider_inserted_earlier_opens_no_incident(shop, sandbox):
    with workflow("other"):
        commit(shop, LABEL)
    shop.run(LABEL)
    with sandbox.failing_workflow():
        commit(shop, LABEL, "update labels set n = 2")
    assert (sandbox.incidents(), column(shop, "select n from labels")) == ([], [1, 1, 1])


def test_a_keyless_row_that_an_undone_workflow_wrote_is_the_transactions_own(shop, sandbox):
    before = shop.contents()
    for name, statements in (("first", LABEL), ("later", f"update labels set n = 2 where label = 'secret'; {LABEL}")):
        with workflow(name):
            commit(shop, statements)
    for name in ("later", "first"):
        sandbox.roll_back(name)
    assert (sandbox.incidents(), shop.contents()) == ([], before)


@pytest.mark.parametrize("start", ["begin", "begin; select pg_current_xact_id()"], ids=["later", "began earlier"])
def test_an_untouched_copy_does_not_hide_a_write_to_another(shop, sandbox, start):
    with psycopg.connect(shop.url, autocommit=True) as other, sandbox.failing_workflow():
        contextvars.Context().run(other.execute, start)
        commit(shop, f"{RELABEL}; {LABEL}")
        contextvars.Context().run(other.execute, f"{RELABEL} where ctid = (select min(ctid) from labels); commit")
        commit(shop, "update labels set n = 2")
    assert sandbox.status().story.startswith("undone, but needs a check: ")


@pytest.mark.parametrize("way", ["began earlier", "behind an undo"])
def test_a_deleted_keyless_row_that_may_have_been_inserted_again_needs_a_check(shop, sandbox, way):
    with psycopg.connect(shop.url, autocommit=True) as other, sandbox.failing_workflow():
        contextvars.Context().run(other.execute, "begin" + "; select pg_current_xact_id()" * (way == "began earlier"))
        commit(shop, "delete from labels")
        contextvars.Context().run(other.execute, "insert into labels values ('old', 1); commit")
        if way == "behind an undo":
            commit(shop, "delete from labels")
    assert sandbox.status().story.startswith("undone, but needs a check: ")


@pytest.mark.parametrize("is_outside", [True, False])
@pytest.mark.parametrize(
    "again",
    ["insert into labels values ('old', 1, 7)", "insert into labels values ('old', 0); update labels set n = 1"],
)
def test_a_deleted_keyless_row_that_was_inserted_again_is_not_doubled(shop, sandbox, again, is_outside):
    shop.run("alter table labels add updated_at int")
    with sandbox.failing_workflow():
        commit(shop, "delete from labels")
        if is_outside:
            shop.run(again)
        else:
            with workflow("other", detached=True):
                commit(shop, again)
    [incident] = sandbox.incidents()
    assert ("may have been inserted again" in incident.detail, len(shop.contents()["labels"])) == (True, 1)
    sandbox.decide(incident, "undo-anyway")
    assert len(shop.contents()["labels"]) == 2


@pytest.mark.parametrize(
    ("table", "own", "again", "later"),
    [
        ("orders", INSERT, "update orders set state = state", "update orders set note = 'n' where id = 4"),
        ("labels", RELABEL, RELABEL, "update labels set n = 2"),
    ],
    ids=["with a key", "without a key"],
)
def test_a_new_column_does_not_hide_it(shop, sandbox, table, own, again, later):
    with sandbox.failing_workflow():
        commit(shop, own)
        shop.run(again)
        commit(shop, later)
        shop.run(f"alter table {table} add extra int")
    assert sandbox.status().story.startswith("undone, but needs a check: ")


def test_a_move_between_partitions_does_not_hide_it(shop, sandbox):
    shop.run("create table zoned2 partition of zoned for values in (2); alter table zoned add updated_at int")
    with sandbox.failing_workflow():
        commit(shop, "update zoned set state = 'a'")
        with workflow("other", detached=True):
            commit(shop, "update zoned set zone = 2")
        shop.run("update zoned set state = 'a', updated_at = 5")
        sandbox.roll_back("other")
    assert [each.detail for each in sandbox.incidents()] == []
    assert sandbox.status("test").story.startswith("undone, but needs a check: ")


@pytest.mark.parametrize("name", ["inserted", "updated", "done", "found", "versions", "moves", "locked", "v"])
@pytest.mark.parametrize("key", ["primary key", ""])
def test_a_table_may_have_the_name_of_a_subquery(database, sandbox, name, key):
    database.run(f"create table {name} (id int {key}, n int); insert into {name} values (1, 0), (2, 0)")
    before = database.contents()
    with sandbox.failing_workflow():
        changes = f"delete from {name} where id = 1; update {name} set n = 1; insert into {name} values (3, 0)"
        commit(database, changes, f"update {name} set n = 2")
    assert (sandbox.incidents(), database.contents()) == ([], before)


@pytest.mark.parametrize("has_error", [False, True])
def test_a_partial_undo_needs_a_check_after_the_rest_is_accepted(shop, sandbox, has_error):
    outside = "update orders set state = 'paid' where id = 1; update orders set note = 'n', stock = 80 where id = 2"
    fail_before(sandbox, shop, "update orders set state = 'secret', stock = stock - 1", outside)
    sandbox.decide(sandbox.incidents()[0], "edit-args", arguments={"skip_conflicts": True})
    [incident] = sandbox.incidents()
    conflict = "(id = 1) of orders has another value in state now (the call's change is still in stock)"
    assert f"{conflict}. Check totals" in incident.detail
    if has_error:
        shop.run("alter table amends.closed rename to away")
        sandbox.decide(incident, "retry")
        sandbox.advance("1h")
    sandbox.decide(sandbox.incidents()[0], "accept-loss")
    headline, step, residue = sandbox.status().story.split("\n")
    assert "leaves behind: " in residue
    assert headline.startswith("closed with a loss that was accepted, but needs a check: ")
    assert "A counter is wrong if another writer" in step


def test_a_keyless_write_before_a_migration_needs_a_check(shop, sandbox):
    fail_before(sandbox, shop, RELABEL, RELABEL, "alter table labels add extra int")
    assert sandbox.status().story.startswith("undone, but needs a check: ")


def test_the_consoles_pages_ask_for_the_check(shop, sandbox):
    with sandbox.failing_workflow():
        with workflow("child"):
            commit(shop, "update orders set state = 'secret', stock = 9 where id = 1")
        shop.run("update orders set stock = 50")
    with read_into_console(sandbox) as store:
        parent, child = (read_page(store, f"/workflows/show?id={name}") for name in ("test", "child"))
    assert all("This rollback needs a check." in page and "Undone, needs a check" in page for page in (parent, child))
    assert len(re.findall(r'toned warn">Another writer[^<]* the row \(id = 1\) of orders', child)) == 2


def test_the_report_says_that_the_undo_cannot_see_who_relied_on_a_row(shop, sandbox):
    fail_before(sandbox, shop, INSERT, f"{INSERT} on conflict do nothing")
    last = sandbox.status().story.split("\n")[-1]
    assert last.startswith("The undo of postgres.transaction leaves behind: ")
    assert "ON CONFLICT DO NOTHING" in last


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize("has_loss", [False, True])
def test_a_parents_report_has_the_warnings_of_its_descendants(shop, sandbox, depth, has_loss):
    with sandbox.failing_workflow():
        with workflow("child"), workflow("grandchild") if depth == 2 else nullcontext():
            commit(shop, f"{CANCEL}; update orders set stock = 9 where id = 2")
            commit(shop, "insert into twin (id) values (4)")
        shop.run(
            "update orders set note = 'n'; update twin set note = 'n'" if has_loss else "update orders set note = 'n'"
        )
    for incident in [each for each in sandbox.incidents() if each.kind == "changed_since"]:
        sandbox.decide(incident, "accept-loss")
    outcome = "closed with a loss that was accepted" if has_loss else "undone"
    story = sandbox.status("test").story
    assert story.startswith(f"{outcome}, but needs a check: ")
    assert ", but needs a check: another writer" in story.split("\n")[1]
    assert "A counter is wrong if another writer" in story.split("\n")[1]
    assert story.split("\n")[2].startswith("The undo of workflow child leaves behind: a risk to others")


@pytest.mark.parametrize("earlier", ["stock = stock - 1", "updated_at = 1", "note = 'n'"])
@pytest.mark.parametrize("then", ["select 1", "update orders set note = 'own'"])
def test_the_undo_of_an_earlier_workflow_is_not_an_outside_write(shop, sandbox, earlier, then):
    with workflow("other"):
        commit(shop, f"update orders set {earlier} where id = 1")
    with sandbox.failing_workflow():
        commit(shop, "update orders set state = 'secret', updated_at = 2 where id = 1")
        sandbox.roll_back("other")
        commit(shop, then)
    assert (sandbox.incidents(), read_fates(sandbox), read_states(shop)) == ([], {"undone"}, ["open"] * 3)


NO_WRITES = {
    "nothing": (CANCEL, "select 1"),
    "own writes in savepoints": (f"savepoint a; {CANCEL}; savepoint b; {CANCEL}; savepoint c; {INSERT}", "select 1"),
    "own write that was rolled back": (f"{CANCEL}; savepoint s; {CANCEL}; rollback to s", "select 1"),
    "own write in an exception block": (f"do $$ begin {CANCEL}; exception when others then null; end $$", "select 1"),
    "another row": (CANCEL, "update orders set state = state where id = 2"),
    "a rolled back write": (CANCEL, f"begin; {CANCEL}; rollback"),
    "a lock": (CANCEL, "select from orders for update"),
    "a freeze": (CANCEL, "vacuum (full, freeze) orders"),
    "another copy of a keyless row": (f"{LABEL}; {LABEL}", "update labels set n = n where label = 'old'"),
}


@pytest.mark.parametrize("case", NO_WRITES)
def test_what_does_not_write_the_row_again_is_not_reported(shop, sandbox, case):
    before = shop.contents()
    fail_before(sandbox, shop, *NO_WRITES[case])
    assert (sandbox.incidents(), shop.contents(), read_fates(sandbox)) == ([], before, {"undone"})


@pytest.mark.parametrize("is_own", [True, False], ids=["own", "another workflow's"])
@pytest.mark.parametrize(
    "later",
    [
        "update orders set note = 'n'; update lines set state = 'b'",
        "delete from lines; delete from orders",
        "truncate orders cascade",
        "update orders set id = 9 where id = 4; update orders set id = 8 where id = 9",
    ],
)
def test_the_undo_of_a_later_transaction_is_not_an_outside_write(shop, sandbox, later, is_own):
    before = shop.contents()
    with sandbox.failing_workflow():
        commit(shop, f"{INSERT}; insert into lines values (4, 1, 'a'); {CANCEL}")
        if is_own:
            commit(shop, later)
        else:
            with workflow("other", detached=True):
                commit(shop, later)
            sandbox.roll_back("other")
    assert (sandbox.incidents(), shop.contents(), read_fates(sandbox)) == ([], before, {"undone"})


@pytest.mark.parametrize("other", ["note = 'n'", "updated_at = 2", "stock = 3"])
def test_a_write_that_changes_another_column_too_is_kept_and_reported(shop, sandbox, caplog, other):
    with caplog.at_level(logging.WARNING):
        fail_before(sandbox, shop, CANCEL, f"update orders set state = 'secret', {other} where id = 1")
    assert (sandbox.incidents(), column(shop, f"select state from orders where {other}")) == ([], ["open"])
    assert "postgres.transaction: undone, but needs a check" in sandbox.status().story
    assert "workflow 'test' needs a check" in caplog.text
    assert "updated the row (id = 1) of orders" in caplog.text
    assert "secret" not in caplog.text


@pytest.mark.parametrize(
    ("decision", "arguments", "states"),
    [
        ("retry", None, ["secret"] * 3),
        ("undo-anyway", None, ["open"] * 3),
        ("edit-args", {"skip_conflicts": True}, ["secret", "open", "open"]),
    ],
)
def test_only_an_operator_who_overwrites_takes_the_value_back(shop, sandbox, decision, arguments, states):
    fail_before(sandbox, shop, "update orders set state = 'secret'", CANCEL)
    [incident] = sandbox.incidents()
    sandbox.decide(incident, decision, arguments=arguments)
    assert read_states(shop) == states


def test_writing_the_same_value_once_more_is_no_repair(shop, sandbox):
    fail_before(sandbox, shop, CANCEL, CANCEL)
    shop.run(CANCEL)
    sandbox.decide(sandbox.incidents()[0], "retry")
    assert "If that write was your repair, use undo-anyway" in sandbox.incidents()[0].detail
    assert read_states(shop)[0] == "secret"


def test_a_retry_succeeds_once_an_operator_has_repaired_every_row(shop, sandbox):
    fail_before(sandbox, shop, "update orders set state = 'secret'", "update orders set state = 'paid' where id < 3")
    for id in (1, 2):
        [incident] = sandbox.incidents()
        shop.run(f"update orders set state = 'secret' where id = {id}")
        sandbox.decide(incident, "retry")
    assert (sandbox.incidents(), read_states(shop)) == ([], ["open"] * 3)


def test_the_undo_sees_a_write_that_commits_while_it_waits(shop, sandbox):
    with psycopg.connect(shop.url, autocommit=True) as other, ThreadPoolExecutor(1) as pool:

        def send(statements):
            contextvars.Context().run(other.execute, statements)

        def commit_when_awaited():
            wait_for_waiters(shop)
            send("commit")

        with sandbox.failing_workflow():
            commit(shop, CANCEL)
            send(f"begin; {CANCEL}")
            committed = pool.submit(commit_when_awaited)
        committed.result()
    assert [each.kind for each in sandbox.incidents()] == ["changed_since"]
    assert read_states(shop) == ["secret", "open", "open"]


def test_restoring_a_unique_column_does_not_deadlock_with_a_writer_that_refers_to_the_row(shop, sandbox):
    shop.run("alter table orders add unique (note)")
    with psycopg.connect(shop.url, autocommit=True) as other, ThreadPoolExecutor(1) as pool:

        def finish_when_awaited():
            wait_for_waiters(shop)
            other.execute("update orders set updated_at = 5 where id = 1; commit")

        with sandbox.failing_workflow():
            commit(shop, "update orders set note = 'n' where id = 1")
            contextvars.Context().run(other.execute, "begin; insert into lines values (1, 1, 'a')")
            finished = pool.submit(finish_when_awaited)
        finished.result()
    assert shop.run("select note, updated_at from orders where id = 1") == [(None, 5)]
    assert "deadlock" not in repr(sandbox.events())


def test_the_undo_of_an_insertion_does_not_deadlock_with_a_writer_that_refers_to_the_row(shop, sandbox):
    with psycopg.connect(shop.url, autocommit=True) as other, ThreadPoolExecutor(1) as pool:

        def finish_when_awaited():
            wait_for_waiters(shop)
            other.execute("update orders set updated_at = 5 where id = 4; commit")

        with sandbox.failing_workflow():
            commit(shop, INSERT)
            contextvars.Context().run(other.execute, "begin; insert into lines values (4, 1, 'a')")
            finished = pool.submit(finish_when_awaited)
        finished.result()
    [incident] = sandbox.incidents()
    assert (incident.kind, column(shop, "select of from lines")) == ("changed_since", [4])
    assert "deadlock" not in repr(sandbox.events())


@pytest.mark.parametrize(
    "late", ["update orders set state = 'shipped'", "update orders set note = 'n'", "delete from orders"]
)
def test_an_agent_that_commits_while_the_undo_waits_for_its_lock_causes_no_conflict(shop, sandbox, monkeypatch, late):
    before, is_frozen, follow = shop.contents(), threading.Event(), sandbox.runtime.ledger.follow

    def follow_until_frozen(id, listener):
        return follow(id, lambda status: is_frozen.is_set() or listener(status))

    monkeypatch.setattr(sandbox.runtime.ledger, "follow", follow_until_frozen)
    with ThreadPoolExecutor(1) as pool, workflow("test") as wf, psycopg.connect(shop.url) as agent:
        commit(shop, CANCEL)
        agent.execute(late)
        is_frozen.set()
        rolled_back = pool.submit(sandbox.roll_back)
        wait_for_waiters(shop)
        agent.commit()
        rolled_back.result()
        wf.leave_open("1s")
    sandbox.advance("1m")
    assert (sandbox.incidents(), shop.contents(), read_fates(sandbox)) == ([], before, {"undone"})
