"""An undo does not take back the same value that another workflow has written since."""

import contextvars
import re
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from tests.postgres.databases import column, commit, wait_for_waiters

from amends.producers import workflow
from amends.schemas.facts import UndoEvent, UndoStatus
from amends.schemas.later_updates import read_warnings, read_warnings_of_0_5

pytestmark = pytest.mark.sampled

SHOP = """
create table orders (id int primary key, state text, note text, stock int, updated_at int);
insert into orders select g, 'open', null, 10, 0 from generate_series(1, 3) g;
create table labels (post int, label text); insert into labels values (1, 'old');
create table zoned (id int, zone int, state text, primary key (id, zone)) partition by list (zone);
create table zoned1 partition of zoned for values in (1); insert into zoned values (1, 1, 'open');
create table twin (like orders including all); insert into twin table orders;
"""
CANCEL = "update orders set state = 'secret' where id = 1"
INSERT = "insert into orders (id, state) values (4, 'secret')"
LABEL = "insert into labels values (1, 'secret')"


@pytest.fixture
def shop(database):
    database.run(SHOP)
    database.install(counters=["stock"], ignored=["updated_at"])
    return database


def succeed(database, *transactions):
    """Run another workflow, and return its id."""
    name = f"other-{uuid.uuid4().hex[:8]}"
    with workflow(name, detached=True):
        commit(database, *transactions)
    return name


def fail_before(sandbox, database, own, *others):
    """Roll back a transaction after those of another workflow."""
    with sandbox.failing_workflow("own"):
        commit(database, own)
        succeed(database, *others)


def read_evidence(sandbox):
    undos = [each for each in sandbox.events("own") if isinstance(each, UndoEvent)]
    return next(each.evidence for each in undos if each.status is UndoStatus.UNDONE)


SAME_VALUES = {
    "repeated update": (CANCEL, [CANCEL], "(id = 1) of orders"),
    "with an ignored column": (CANCEL, ["update orders set state = 'secret', updated_at = 2"], "(id = 1) of orders"),
    "null": ("update orders set state = null where id = 1", ["update orders set state = null"], "(id = 1) of orders"),
    "changed and changed back": (CANCEL, ["update orders set state = 'paid'", CANCEL], "(id = 1) of orders"),
    "after a change to another column": (CANCEL, ["update orders set note = 'n'", CANCEL], "(id = 1) of orders"),
    "deleted and inserted again": (
        CANCEL,
        ["delete from orders where id = 1; insert into orders (id, state) values (1, 'secret')"],
        "(id = 1) of orders",
    ),
    "truncated and filled again": (INSERT, [f"truncate orders; {INSERT}"], "(id = 4) of orders"),
    "upsert": (INSERT, [f"{INSERT} on conflict (id) do update set state = excluded.state"], "(id = 4) of orders"),
    "deleted a second time": (
        "delete from orders where id = 1",
        ["insert into orders (id) values (1)", "delete from orders where id = 1"],
        "(id = 1) of orders",
    ),
    "changed key": ("update orders set id = 9 where id = 1", ["update orders set id = 9 where id = 9"], "of orders"),
    "keyless update": (LABEL, ["update labels set label = 'secret' where label <> 'old'"], "a row of labels"),
    "keyless replacement": (LABEL, [f"delete from labels; {LABEL}"], "a row of labels"),
    "partition": ("update zoned set state = 'a'", ["update zoned1 set state = 'a'"], "(id = 1, zone = 1) of zoned"),
    "among other tables": (CANCEL, [f"update twin set note = 'n'; {LABEL}; {CANCEL}"], "(id = 1) of orders"),
}


@pytest.mark.parametrize("case", SAME_VALUES)
def test_a_write_of_the_same_value_is_a_conflict(shop, sandbox, case):
    own, others, named = SAME_VALUES[case]
    with sandbox.failing_workflow("own"):
        commit(shop, own)
        succeed(shop, *others)
        written = shop.contents()
    [incident] = sandbox.incidents()
    assert (incident.kind, shop.contents()) == ("changed_since", written)
    why = "has been written again, and without a primary key" if "keyless" in case else "was written again by another"
    assert f"{named} {why}" in incident.detail
    assert "secret" not in repr([incident, sandbox.events("own")])


UNRELATED = {
    "another row": (CANCEL, "update orders set state = state where id = 2"),
    "the same key in another table": (CANCEL, "update twin set state = 'secret'; update twin set state = 'secret'"),
    "a counter": ("update orders set stock = stock - 1", "update orders set stock = stock + 0"),
    "another copy of a keyless row": (LABEL, LABEL),
    "a keyless row that was deleted": (
        "delete from labels",
        "insert into labels values (1, 'old'); delete from labels",
    ),
    "a rolled back savepoint": (CANCEL, f"savepoint s; {CANCEL}; rollback to s; update twin set note = 'n'"),
}


@pytest.mark.parametrize("case", UNRELATED)
def test_an_unrelated_write_does_not_stop_the_undo(shop, sandbox, case):
    own, other = UNRELATED[case]
    before = shop.contents()
    fail_before(sandbox, shop, own, other)
    assert (sandbox.incidents(), shop.contents()["orders"]) == ([], before["orders"])
    assert len(shop.contents()["labels"]) == 1 + (other == LABEL)
    assert read_warnings_of_0_5(read_evidence(sandbox)).later_update == ""


@pytest.mark.parametrize("lost_answers", [0, 1])
def test_an_update_of_other_columns_is_kept_and_named(shop, sandbox, lost_answers):
    if lost_answers:
        sandbox.lose_undo_answer("postgres.transaction")
    fail_before(sandbox, shop, "update orders set state = 'secret'", "update orders set note = 'secret' where id = 2")
    assert shop.run("select state, note from orders where id = 2") == [("open", "secret")]
    text = read_warnings_of_0_5(read_evidence(sandbox)).later_update
    assert "updated the row (id = 2) of orders" in text
    assert "secret" not in text


def test_the_result_names_the_updated_rows_of_every_table(shop, sandbox):
    shop.run("insert into orders (id) select generate_series(4, 9)")
    statements = "update orders set {0} = 'a'; update twin set {0} = 'a' where id < 3"
    fail_before(sandbox, shop, statements.format("state"), statements.format("note"))
    orders, twin = read_warnings_of_0_5(read_evidence(sandbox)).later_update.split(", and ")
    assert re.search(r"of orders and 8 more \((id = \d; ){4}\.\.\.\)$", orders), orders
    assert set(re.findall(r"id = \d|twin and 1 more", twin)) == {"id = 1", "id = 2", "twin and 1 more"}


@pytest.mark.parametrize("decision", ["undo-anyway", "edit-args"])
def test_every_row_that_another_workflow_wrote_is_named_before_or_after_a_decision(shop, sandbox, decision):
    others = "update orders set state = 'paid' where id = 2", "update orders set note = 'n' where id = 3"
    fail_before(sandbox, shop, "update orders set state = 'secret'", CANCEL, *others)
    [incident] = sandbox.incidents()
    named = "(id = 2) of orders has another value in state now, and there are conflicts in 1 more (id = 1)"
    assert f"{named}. To restore only the rows" in incident.detail
    sandbox.decide(incident, decision, arguments={"skip_conflicts": True} if decision == "edit-args" else None)
    result = sandbox.incidents()[0].detail if decision == "edit-args" else read_evidence(sandbox)
    assert "updated the row (id = 3) of orders. If it also wrote the same value" in result


def test_skipping_is_not_offered_for_a_single_row(shop, sandbox):
    fail_before(sandbox, shop, CANCEL, CANCEL)
    assert "To restore only the rows" not in sandbox.incidents()[0].detail


def test_a_workflows_own_transaction_that_was_repaired_by_hand_is_no_conflict(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, INSERT, "update orders set note = 'own' where id in (1, 4)")
        shop.run("update orders set note = 'theirs' where id = 1")
    shop.run("update orders set note = null")
    sandbox.decide(next(each for each in sandbox.incidents() if each.kind == "changed_since"), "mark-undone")
    assert (sandbox.incidents(), column(shop, "select id from orders")) == ([], [1, 2, 3])


def test_an_earlier_write_of_the_same_value_is_no_conflict(shop, sandbox):
    succeed(shop, CANCEL, CANCEL, "update orders set state = 'open'")
    with sandbox.failing_workflow():
        commit(shop, CANCEL)
    assert (sandbox.incidents(), column(shop, "select distinct state from orders")) == ([], ["open"])


def test_a_workflows_own_repetition_is_no_conflict(shop, sandbox):
    with sandbox.failing_workflow():
        commit(shop, f"{CANCEL}; {CANCEL}", CANCEL)
        with workflow("child"):
            commit(shop, CANCEL)
    assert (sandbox.incidents(), column(shop, "select distinct state from orders")) == ([], ["open"])


def test_a_retry_succeeds_once_the_other_workflow_is_undone(shop, sandbox):
    with sandbox.failing_workflow("own"):
        commit(shop, CANCEL)
        other = succeed(shop, CANCEL)
    [incident] = sandbox.incidents()
    sandbox.roll_back(other)
    sandbox.decide(incident, "retry")
    assert (sandbox.incidents(), column(shop, "select distinct state from orders")) == ([], ["open"])


def test_a_retry_succeeds_once_a_person_has_reverted_another_value(shop, sandbox):
    fail_before(sandbox, shop, CANCEL, "update orders set state = 'paid' where id = 1")
    [incident] = sandbox.incidents()
    shop.run(CANCEL)
    sandbox.decide(incident, "retry")
    assert (sandbox.incidents(), column(shop, "select distinct state from orders")) == ([], ["open"])


@pytest.mark.parametrize(
    ("decision", "arguments", "states"),
    [("undo-anyway", None, ["open"] * 3), ("edit-args", {"skip_conflicts": True}, ["open", "open", "secret"])],
)
def test_an_operator_overwrites_or_skips_the_row(shop, sandbox, decision, arguments, states):
    fail_before(sandbox, shop, "update orders set state = 'secret'", CANCEL)
    [incident] = sandbox.incidents()
    sandbox.decide(incident, decision, arguments=arguments)
    assert column(shop, "select state from orders") == states


def test_a_key_that_was_added_after_the_installation_identifies_the_row(shop, sandbox):
    shop.run("create table late (id int, state text, note text); insert into late values (1, 'open', null)")
    shop.run("alter table late add primary key (id)")
    write = "update late set state = 'paid'"
    fail_before(sandbox, shop, write, "update late set note = 'n'", write)
    assert [each.kind for each in sandbox.incidents()] == ["changed_since"]


def test_the_undo_sees_a_transaction_that_began_earlier_and_commits_while_it_waits(shop, sandbox):
    with psycopg.connect(shop.url, autocommit=True) as other, ThreadPoolExecutor(1) as pool:

        def send(statements):  # as another agent's driver sends them
            contextvars.Context().run(other.execute, statements)

        def commit_when_awaited():
            wait_for_waiters(shop)
            send("commit")

        send(f"begin; set local amends.tag = '{uuid.UUID(int=2**127)} 0'; set local amends.observe = on; {LABEL}")
        with sandbox.failing_workflow():
            commit(shop, CANCEL)
            send(CANCEL)
            committed = pool.submit(commit_when_awaited)
        committed.result()
    assert [each.kind for each in sandbox.incidents()] == ["changed_since"]
    assert column(shop, "select state from orders where id = 1") == ["secret"]


def read_last_warnings(sandbox):
    event = [each for each in sandbox.events("own") if isinstance(each, UndoEvent)][-1]
    return read_warnings(event.evidence if event.error is None else event.error.message, event.attributes)


@pytest.mark.parametrize("is_partial", [False, True])
@pytest.mark.parametrize("is_answer_lost", [False, True])
def test_a_reworded_warning_reaches_the_ledger(shop, sandbox, monkeypatch, is_answer_lost, is_partial):
    monkeypatch.setattr("amends.integrations.postgres.undo.results.describe_later_update", "Check {}".format)
    with sandbox.failing_workflow("own"):
        commit(shop, "update orders set state = 'secret'")
        succeed(shop, "update orders set note = 'n' where id = 2", CANCEL)
    if is_answer_lost:
        sandbox.lose_undo_answer("postgres.transaction")
    if is_partial:
        sandbox.decide(sandbox.incidents()[0], "edit-args", arguments={"skip_conflicts": True})
    else:
        sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert read_last_warnings(sandbox).later_update.startswith("Check the row (id = ")


def test_a_result_that_0_5_has_stored_keeps_its_warning(shop, sandbox, monkeypatch):
    monkeypatch.setattr("amends.integrations.postgres.undo.handlers.pack_evidence", lambda evidence, _: evidence)
    sandbox.lose_undo_answer("postgres.transaction")
    fail_before(sandbox, shop, CANCEL, "update orders set note = 'n' where id = 1")
    assert "updated the row (id = 1) of orders" in read_last_warnings(sandbox).later_update
