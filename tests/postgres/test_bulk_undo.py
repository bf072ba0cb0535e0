"""Many commits are undone through one connection and in few transactions, with the result of undoing each by itself.

`POSTGRES_BULK_SEEDS=300` compares more random jobs.
"""

import os
import random
import time
from contextlib import suppress
from types import SimpleNamespace

import psycopg
import pytest
from tests.postgres.databases import column, commit

from amends.compensators.core.effects import CallUndo, Send
from amends.integrations.postgres import database as connections
from amends.integrations.postgres.undo import dry_check, restore, together
from amends.processors.planning import batches
from amends.producers import undo, workflow
from amends.schemas.commands import Phase
from amends.schemas.facts import UndoEvent, UndoStatus
from amends.testing import _executor

SEEDS = range(int(os.environ.get("POSTGRES_BULK_SEEDS", "4")))

TABLES = """
drop table if exists shelves, items, notes;
create table shelves (id int primary key, code text unique);
create table items (
    id int primary key, shelf text references shelves (code), name text unique, state text, stock int, seen int);
create table notes (text text);
insert into shelves values (1, 'a'), (2, 'b'), (3, 'c');
insert into items select id, 'a', 'item ' || id, 'A', 100, 0 from generate_series(1, 8) id;
"""
ORDINARY = [
    "insert into items values ({new}, '{code}', null, 'A', 5, 0)",
    "insert into items values ({new}, null, null, 'A', 5, 0); update items set stock = stock - 1 where id = 1",
    "update items set state = '{state}' where id = {id}",
    "update items set state = '{state}', seen = seen + 1 where id in ({id}, {new})",
    "update items set stock = stock + {amount} where id = {id}",
    "update items set shelf = '{code}' where id = {id}",
]
RARE = [
    "delete from items where id = {id}",
    "update items set seen = {amount} where id = {id}",
    "update items set name = 'name {state}' where id = {id}",
    "update items set id = {new} where id = {id}",
    "update items set state = state where id = {id}",
    "delete from shelves where code = '{code}'",
    "insert into shelves values ({new}, '{code}')",
    "insert into notes values ('{state}')",
]


@pytest.fixture(autouse=True)
def _tables(database):
    database.run(TABLES)
    database.install(counters=["stock"], ignored=["seen"])


@pytest.fixture
def restores(monkeypatch):
    """How many transactions each restore has been given, whether or not it was kept."""
    sizes = []
    real = restore.restore

    def counted(view, tag, decisions, *earlier):
        sizes.append(1 + len(earlier))
        return real(view, tag, decisions, *earlier)

    for module in (restore, together, dry_check):
        monkeypatch.setattr(module, "restore", counted)
    return sizes


@pytest.fixture
def opened(monkeypatch):
    """The connections that undos have opened. None is closed for being idle, however slow the machine is."""
    found = []
    real = connections._open
    monkeypatch.setattr(connections, "KEEP_S", 600)
    monkeypatch.setattr(connections, "_open", lambda url: found.append(real(url)) or found[-1])
    yield found
    for each in found:
        each.close()


def add_items(count):
    add = "insert into items (id, state) values ({}, 'A'); update items set stock = stock - 1 where id = 1"
    return [add.format(100 + each) for each in range(count)]


def work(database, *transactions, id="job"):
    with workflow(id, undo_for="1h"):
        commit(database, *transactions)


def list_outcomes(sandbox, id="job"):
    events = (each for each in sandbox.events(id) if isinstance(each, UndoEvent))
    return [each for each in events if each.status is not UndoStatus.STARTED]


def test_an_undo_of_many_commits_needs_one_connection_and_one_restore_for_each_batch(
    database, sandbox, restores, opened
):
    before = database.contents()
    work(database, *add_items(40))
    assert undo("job").is_undone
    assert (database.contents(), restores, len(opened)) == (before, [40, 32, 8], 1)
    outcomes = {each.step_id: (each.status, each.verified, each.evidence) for each in list_outcomes(sandbox)}
    assert list(outcomes.values()) == [(UndoStatus.UNDONE, True, "2 row(s) were restored")] * 40
    assert not any(each.attributes for each in list_outcomes(sandbox))


def test_a_refusal_halves_the_list_to_find_its_cause(database, sandbox, restores):
    work(database, *add_items(32))
    database.run("update items set state = 'B' where id = 100")
    edited = database.contents()
    receipt = undo("job")
    assert [bool(each.cause) for each in receipt.changes] == [True] + [False] * 31
    assert (receipt.refusal, database.contents()) == ("changed", edited)
    assert len(restores) <= 11


def test_a_conflict_does_not_slow_the_commits_after_it(database, sandbox, restores):
    with sandbox.failing_workflow():
        commit(database, *add_items(32))
        database.run("update items set state = 'B' where id = 101")
    assert column(database, "select id from items where id >= 100") == [100, 101]
    assert database.run("select stock from items where id = 1") == [(98,)]
    assert sandbox.incidents()[0].kind == "changed_since"
    assert len(restores) <= 11


def test_a_row_that_a_colleague_has_locked_holds_up_only_its_own_undo(database, sandbox, monkeypatch):
    def release_for_the_last(view, tag, decisions):
        left.append(column(database, "select id from items where id >= 100"))
        if left[-1] == [100]:
            colleague.rollback()
        return real(view, tag, decisions)

    left = []
    real = restore.restore
    monkeypatch.setattr(restore, "restore", release_for_the_last)
    with psycopg.connect(database.url) as colleague, sandbox.failing_workflow("job"):
        commit(database, *add_items(4))
        colleague.execute("select from items where id = 100 for update", prepare=False)
    assert left == [[100, 101], [100]]
    assert [each.status for each in list_outcomes(sandbox)] == [UndoStatus.UNDONE] * 4


def set_column(name, *values):
    return [f"update items set {name} = '{each}' where id = 1" for each in values]


@pytest.mark.parametrize(
    ("transactions", "by_colleague"),
    [
        (set_column("state", "B", "A"), "update items set state = 'C' where id = 1"),
        (set_column("name", "B", "C"), "update items set name = 'B' where id = 2"),
        (set_column("shelf", "b", "c"), "delete from shelves where code = 'b'"),
        (set_column("state", "B", "C"), "alter table items add check (state <> 'B')"),
        (
            ["delete from shelves where code = 'b'", "insert into shelves values (4, 'b')"],
            "update items set shelf = 'b' where id = 2",
        ),
    ],
)
def test_a_conflict_with_a_state_in_between_is_not_hidden(database, sandbox, transactions, by_colleague):
    work(database, *transactions)
    database.run(by_colleague)
    edited = database.contents()
    assert (undo("job").refusal, database.contents(), sandbox.incidents()) == ("changed", edited, [])


@pytest.mark.parametrize("last_effect", [CallUndo, Send])
def test_after_a_kill_between_the_commit_and_its_outcomes_nothing_is_undone_twice(
    database, sandbox, restores, monkeypatch, last_effect
):
    def decide_until_killed(*arguments):
        steps = real(*arguments)
        answer = None
        while True:
            try:
                effect = steps.send(answer)
            except StopIteration:
                return
            answer = yield effect
            if isinstance(effect, last_effect) and not at_kill:
                at_kill.append(database.contents())
                return

    at_kill = []
    real = _executor.decide
    monkeypatch.setattr(_executor, "decide", decide_until_killed)
    before = database.contents()
    with sandbox.failing_workflow("job"):
        commit(database, *add_items(4))
    assert (at_kill, database.contents(), restores) == ([before], before, [4])
    assert (sandbox.phase("job"), sandbox.incidents()) == (Phase.COMPENSATED, [])
    outcomes = [(each.status, each.evidence) for each in list_outcomes(sandbox)]
    assert outcomes == [(UndoStatus.UNDONE, "2 row(s) were restored")] * 4


def test_a_lost_answer_leaves_each_undo_unknown_until_it_is_checked(database, sandbox, restores):
    before = database.contents()
    sandbox.lose_undo_answer("postgres.transaction")
    with sandbox.failing_workflow("job"):
        commit(database, *add_items(3))
    assert [each.status for each in list_outcomes(sandbox)] == [UndoStatus.UNKNOWN] * 3 + [UndoStatus.UNDONE] * 3
    assert (database.contents(), restores, sandbox.incidents()) == (before, [3], [])


def test_a_kept_connection_sees_a_migration_between_two_undos(database, sandbox, opened):
    work(database, "delete from shelves where id = 2", "delete from shelves where id = 3", id="first")
    work(database, "insert into shelves values (4, 'd')", "insert into shelves values (5, 'e')", id="second")
    assert undo("first").is_undone
    database.run("create table bins (shelf int references shelves); insert into bins values (4)")
    assert (undo("second").refusal, len(opened)) == ("changed", 1)
    assert column(database, "select id from shelves") == [1, 2, 3, 4, 5]


def test_a_connection_that_the_server_has_closed_costs_no_attempt(database, sandbox, opened):
    before = database.contents()
    for id in ("first", "second"):
        with sandbox.failing_workflow(id):
            commit(database, *add_items(2))
        assert [each.status for each in list_outcomes(sandbox, id)] == [UndoStatus.UNDONE] * 2
        database.run(f"select pg_terminate_backend({opened[-1].info.backend_pid}, 60000)")
    assert (database.contents(), len(opened)) == (before, 2)


def test_an_idle_connection_is_closed(database, monkeypatch):
    monkeypatch.setattr(connections, "KEEP_S", 0.01)
    with connections.connect(database.url, keeps=True) as first:
        pass
    deadline = time.monotonic() + 60
    while not first.closed:
        assert time.monotonic() < deadline
        time.sleep(0.01)
    with connections.connect(database.url, keeps=True) as second:
        assert second.execute("select 1").fetchall() == [(1,)]


def test_undos_through_pgbouncer_leave_nothing_in_the_shared_session(
    database, sandbox, pgbouncer, monkeypatch, restores, opened
):
    def read_session():
        with psycopg.connect(pooled.url, autocommit=True) as other:
            return other.execute(
                "select pg_backend_pid(), current_setting('session_replication_role'), "
                "current_setting('lock_timeout'), current_setting('search_path'), "
                "(select count(*) from pg_class where relnamespace = pg_my_temp_schema()), "
                "(select count(*) from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())"
            ).fetchall()

    pooled = SimpleNamespace(url=f"postgresql://postgres@127.0.0.1:{pgbouncer}/{database.name}")
    monkeypatch.setenv("AMENDS_POSTGRES__URL", pooled.url)
    before = database.contents(), read_session()
    for id in ("first", "second"):
        work(pooled, "insert into notes values ('a')", *add_items(3), id=id)
        assert undo(id).is_undone
        assert (database.contents(), read_session()) == before
    assert (max(restores), len(opened)) == (2, 1)


def run_job(database, sandbox, seed, id):
    """Make random commits beside a colleague's, take them back, and return everything that a user could compare."""
    rng = random.Random(seed)
    history = []

    def draw():
        statement = rng.choice(RARE if rng.random() < 0.2 else ORDINARY).format(
            id=rng.choice([1, 1, 2, rng.randint(3, 14)]),
            new=rng.randint(9, 14),
            code=rng.choice("abc"),
            state=rng.choice("ABC"),
            amount=rng.choice([-1, 1, 2]),
        )
        history.append(statement)
        return statement

    def write_as_colleague():
        history.append("a colleague:")
        with suppress(psycopg.IntegrityError):
            database.run(draw())

    def write_in_workflow():
        with suppress(psycopg.IntegrityError):
            commit(database, draw())

    database.run(TABLES)
    with workflow(id, undo_for="1h"):
        for _ in range(rng.randint(4, 12)):
            write_in_workflow()
            if rng.random() < 0.08:
                write_as_colleague()
    for number in range(rng.choice([0, 1, 1, 2])):
        if rng.random() < 0.6:
            write_as_colleague()
        else:
            history.append("another workflow:")
            with workflow(f"{id}-other-{number}"):
                write_in_workflow()
    if seed % 2:
        receipt = undo(id)
        answer = receipt.refusal, [(each.state, each.was_found, each.cause) for each in receipt.changes]
    else:
        answer = sandbox.roll_back(id)
    sandbox.settle()
    outcomes = [
        (each.status, each.verified, each.evidence, each.error, each.attributes)
        for each in list_outcomes(sandbox, id)
        if each.status is not UndoStatus.RELEASED
    ]
    return history, database.contents(), answer, outcomes, [each.kind for each in sandbox.incidents(id)]


def test_the_shortcut_leaves_the_same_rows_and_answers_as_undoing_one_by_one(database, sandbox, restores, monkeypatch):
    monkeypatch.setattr(batches, "UNDO_BATCH_MAX", 6)
    for seed in SEEDS:
        with monkeypatch.context() as patch:
            patch.setattr(together, "_MAY_MERGE", "select false")
            expected = run_job(database, sandbox, seed, f"alone-{seed}")
        assert run_job(database, sandbox, seed, f"together-{seed}") == expected, (seed, expected[0])
    assert sum(size > 1 for size in restores) >= len(SEEDS)
