"""A write that amends cannot record is refused or reported, and a transaction has one workflow."""

import asyncio
import contextvars
import io
import time
from contextlib import closing, contextmanager, nullcontext, suppress

import psycopg
import psycopg2
import psycopg2.extras
import pytest
from tests.postgres.clients import DRIVERS, ITEMS, arguments, connect, numbers, open_transactions, steps

from amends.integrations import intercept
from amends.integrations.postgres import steps as step_module
from amends.integrations.postgres.checks import check_database
from amends.integrations.postgres.recording import _warn_of_dblink
from amends.integrations.postgres.transactions import new_tag
from amends.producers import ProducerSettings, workflow
from amends.schemas.facts import StepEvent, StepStatus
from amends.testing import Sandbox, _agents
from amends.tools.errors import LedgerUnavailable, OutcomeUnknown, Rejected

UPDATE = "update items set n = n + 1 where id = 1"
SECOND = "update items set n = n + 1 where id = 2"
UNCOVERED = f"""
create table loose (n int); drop trigger amends_rows on loose;
create procedure batches() language plpgsql as $$ begin {UPDATE}; commit; end $$
"""


@pytest.fixture
def connection(database):
    database.run(ITEMS)
    with psycopg.connect(database.url) as opened:
        yield opened


@contextmanager
def recording(unclassified, settings=None):
    sandbox = Sandbox(contracts=["postgres"], settings=settings)
    with sandbox, intercept(contracts=["postgres"], unclassified=unclassified):
        yield sandbox


@pytest.mark.parametrize("name", ["psycopg", "psycopg2", "asyncpg"])
async def test_a_commit_that_would_bypass_the_ledger_is_refused(database, sandbox, name):
    database.run(ITEMS)
    bypasses = [
        f"{UPDATE}; commit",
        f"begin; {UPDATE}; commit",
        f"{UPDATE}; set constraints all immediate; commit and chain",
        f"{UPDATE}; reset all",
        f"{UPDATE}; prepare transaction 'first'",
    ]
    async with connect(name, database.url) as client, workflow("test"):
        for text in bypasses:
            with pytest.raises(Exception, match=r"without being recorded|cannot PREPARE"):
                await client.run(text)
            assert (numbers(database), open_transactions(database)) == ([0, 0, 0], 0)
        await client.run(SECOND)
    sandbox.roll_back("test")
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


@pytest.mark.parametrize("driver", [psycopg, psycopg2])
def test_two_phase_commit_is_refused(database, sandbox, driver):
    database.run(f"{ITEMS}; {UNCOVERED}")
    before = database.contents()
    with closing(driver.connect(database.url)) as connection, workflow("test"):
        for text, finish in ((UPDATE, connection.tpc_prepare), ("insert into loose values (1)", connection.tpc_commit)):
            connection.tpc_begin("first")
            connection.cursor().execute(text)
            with pytest.raises(Rejected, match="two-phase commit"):
                finish()
            assert open_transactions(database) == 0
            connection.tpc_rollback()
    assert database.contents() == before


@pytest.mark.parametrize("policy", ["record", "block", "allow"])
def test_what_cannot_be_undone_follows_the_unclassified_policy(database, connection, policy, caplog):
    database.run(UNCOVERED)
    connection.autocommit = True
    preventable = [
        "insert into loose values (1)",
        f"{SECOND}; insert into loose values (2)",
        "create table more (n int)",
        "call batches()",
        f"reset all; {UPDATE}",
        f"reset all; {UPDATE} and 'a rollback' <> ''",
    ]
    past = [f"commit; {UPDATE}", f"rollback; {UPDATE}", f"commit; {UPDATE}; commit; select 1 / 0"]
    past.append(f"commit; {UPDATE}; commit; begin")
    with recording(policy) as sandbox:
        for number, text in enumerate(preventable + past):
            before, is_blocked = database.contents(), policy == "block" and text in preventable
            caplog.clear()
            with (
                sandbox.failing_workflow(f"w{number}"),
                pytest.raises(Rejected) if is_blocked else suppress(psycopg.errors.DivisionByZero),
            ):
                connection.execute(text)
            is_loud = policy != "allow" and not is_blocked
            assert (database.contents() == before) == is_blocked, text
            assert (bool(sandbox.incidents(f"w{number}")), "amends cannot undo" in caplog.text) == (is_loud,) * 2, text


@pytest.mark.parametrize("name", ["psycopg", "psycopg2", "asyncpg"])
async def test_a_write_that_committed_before_the_ledger_failed_is_not_safe_to_retry(database, sandbox, name):
    database.run(f"{ITEMS}; {UNCOVERED}")
    async with connect(name, database.url) as client, workflow("test"):
        await client.run("select 1")
        with sandbox.ledger_down():
            with pytest.raises(LedgerUnavailable):
                await client.run("call batches()")
            assert numbers(database) == [0, 0, 0]
            with pytest.raises(OutcomeUnknown, match="The SQL has run") as raised:
                await client.run(f"commit; {UPDATE}")
    assert (numbers(database), raised.value.retry_safe) == ([1, 0, 0], False)


def test_a_begin_among_other_statements_leaves_the_transaction_open(database, sandbox, connection):
    connection.autocommit = True
    with sandbox.failing_workflow():
        connection.execute(f"set lock_timeout = '9s'; begin; {UPDATE}")
        connection.execute("rollback")
        quoted = r"""select '; begin;', e'''\'; begin;' as "; begin;" /* ; begin; */ -- ; begin;"""
        connection.execute(f"do $x$ declare n int; begin null; end $x$; {SECOND}; {quoted}")
        assert (numbers(database), open_transactions(database)) == ([0, 1, 0], 0)
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


def test_a_write_after_a_rollback_to_a_savepoint_in_one_text_is_undone(database, sandbox, connection):
    with sandbox.failing_workflow():
        connection.execute("savepoint first")
        connection.execute(SECOND)
        connection.execute(f"rollback to first; {UPDATE}")
        connection.commit()
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


def test_a_database_with_dblink_gets_a_warning_from_the_agent_and_from_the_check(database, sandbox, caplog):
    def read_and_check():
        with workflow(new_tag()), psycopg.connect(database.url) as connection:
            connection.execute("select 1")
        with psycopg.connect(database.url, autocommit=True) as connection:
            return caplog.text.count("extension dblink"), "dblink" in "".join(check_database(connection).warnings)

    _warn_of_dblink.cache_clear()
    assert read_and_check() == (0, False)
    database.run("create extension dblink")
    assert read_and_check() == read_and_check() == (1, True)


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("name", ["DictCursor", "RealDictCursor", "NamedTupleCursor"])
def test_a_psycopg2_cursor_that_is_constructed_directly_is_recorded(database, sandbox, name, autocommit):
    database.run(ITEMS)
    with closing(psycopg2.connect(database.url)) as connection, sandbox.failing_workflow():
        connection.autocommit = autocommit
        getattr(psycopg2.extras, name)(connection).execute(UPDATE)
        connection.commit()
        assert numbers(database) == [1, 0, 0]
    assert (numbers(database), sandbox.incidents()) == ([0, 0, 0], [])


@pytest.mark.parametrize("is_intercepted", [True, False])
def test_a_psycopg2_cursor_with_two_base_classes_is_initialised_by_both(database, is_intercepted):
    class Cursor(psycopg2.extras.LoggingCursor, psycopg2.extras.RealDictCursor):
        pass

    def read():
        with closing(psycopg2.connect(database.url, psycopg2.extras.LoggingConnection)) as connection:
            connection.initialize(io.StringIO())
            cursor = connection.cursor(cursor_factory=Cursor)
            cursor.execute("select 1 as n")
            return cursor.fetchall()

    with recording("allow"):
        inside = read() if is_intercepted else None
    assert (inside or read()) == [{"n": 1}]


def test_a_write_to_a_foreign_table_is_reported_and_a_read_is_not(database, bare_database, sandbox, connection):
    bare_database.run(ITEMS)
    database.run(
        f"""create extension postgres_fdw; create server other foreign data wrapper postgres_fdw
            options (host '127.0.0.1', port '{database.server.port}', dbname '{bare_database.name}');
        create user mapping for postgres server other options (user 'postgres');
        create foreign table remote (n int) server other options (table_name 'items')"""
    )
    with sandbox.failing_workflow():
        for text in ("select * from remote", "update remote set n = 1"):
            connection.execute(text)
            connection.commit()
    assert (numbers(bare_database), len(steps(sandbox)), len(sandbox.incidents())) == ([1, 1, 1], 1, 1)


def test_a_write_after_reset_all_is_reported_whatever_follows_it(database, sandbox, connection):
    def write():
        connection.execute("reset all")
        connection.execute(UPDATE)

    def return_to_savepoint():
        write()
        connection.execute("savepoint first")
        connection.execute("rollback to first")

    def fail_in_block():
        write()
        with suppress(psycopg.DataError), connection.transaction():
            connection.execute("select 1 / 0")

    def write_in_block():
        with connection.transaction():
            write()

    def leave_workflow():
        write()
        contextvars.Context().run(connection.execute, "select 1")

    def write_in_one_text():
        connection.execute(f"reset all; {UPDATE}; savepoint first; rollback to first")

    for case in (return_to_savepoint, fail_in_block, write_in_block, leave_workflow, write_in_one_text):
        with sandbox.failing_workflow(case.__name__):
            connection.execute("select 1")
            case()
            connection.execute("select 1")
            connection.commit()
        assert len(sandbox.incidents(case.__name__)) == 1, case.__name__


@pytest.mark.parametrize("policy", ["record", "block", "allow"])
def test_a_database_without_amends_follows_the_unclassified_policy(bare_database, policy):
    bare_database.run(ITEMS)
    with recording(policy) as sandbox, psycopg.connect(bare_database.url) as connection:
        with sandbox.failing_workflow():
            connection.execute("select * from items")
            connection.commit()
            assert steps(sandbox) == []
            connection.execute(UPDATE)
            with pytest.raises(Rejected, match="amends postgres install") if policy == "block" else nullcontext():
                connection.commit()
        assert (numbers(bare_database)[0], len(sandbox.incidents())) == (policy != "block", policy == "record")


def test_a_transaction_that_began_before_its_workflow_keeps_the_earlier_writes(database, sandbox, connection):
    connection.execute(SECOND)
    with sandbox.failing_workflow():
        connection.execute(UPDATE)
        connection.commit()
    assert (numbers(database), sandbox.incidents()) == ([0, 1, 0], [])


def test_a_commit_after_the_workflow_passes_only_if_that_has_succeeded(database, sandbox, connection):
    with sandbox.failing_workflow():
        connection.execute(UPDATE)
    with pytest.raises(Rejected, match="ended without a confirmed success"):
        connection.commit()
    with workflow("good"):
        connection.execute(SECOND)
    connection.commit()
    assert (numbers(database), steps(sandbox)) == ([0, 1, 0], [])


def test_a_workflow_that_has_only_read_has_no_part_in_the_rest_of_the_transaction(database, sandbox, connection):
    database.run(UNCOVERED)
    with sandbox.failing_workflow("reader"):
        connection.execute("select * from items")
    connection.execute("insert into loose values (1)")
    connection.commit()
    with sandbox.failing_workflow("second-reader"):
        connection.execute("select * from items")
    with workflow("writer"):
        connection.execute("insert into loose values (2)")
        connection.commit()
    assert (database.contents()["loose"], [each.workflow_id for each in steps(sandbox)]) == (["(1)", "(2)"], ["writer"])


def test_a_transaction_with_the_writes_of_two_workflows_is_rolled_back(database, sandbox, connection):
    with workflow("first"):
        connection.execute(UPDATE)
    with workflow("second"):
        with connection.transaction():
            connection.execute(SECOND)
        with pytest.raises(Rejected, match=r"several workflows \('first', 'second'\)"):
            connection.commit()
    assert (numbers(database), open_transactions(database), steps(sandbox)) == ([0, 0, 0], 0, [])


def test_a_parent_commits_the_writes_of_a_child_only_if_that_has_succeeded(database, sandbox, connection):
    def write_in_child(name, error=None):
        with connection.transaction():
            connection.execute(UPDATE)
            with suppress(KeyError), workflow(name):
                connection.execute(SECOND)
                if error:
                    raise error

    with sandbox.failing_workflow():
        with pytest.raises(Rejected, match="'bad' wrote in it"):
            write_in_child("bad", KeyError)
        write_in_child("good")
        with connection.transaction(), suppress(KeyError), connection.transaction(), workflow("taken-back"):
            connection.execute(SECOND)
            raise KeyError
        assert numbers(database) == [1, 1, 0]
    assert (numbers(database), len(steps(sandbox, "test")), sandbox.incidents()) == ([0, 0, 0], 1, [])


@pytest.mark.parametrize("name", DRIVERS)
async def test_nothing_commits_while_the_ledger_is_down_or_slow(database, sandbox, name, monkeypatch):
    async def write_in_transaction():
        async with client.transaction():
            await client.run(UPDATE)

    def is_held(event):
        return isinstance(event, StepEvent) and event.status is StepStatus.STARTED and open_transactions(database)

    def write_late(ledger, event):
        while is_held(event):
            time.sleep(0.01)
        return write(ledger, event)

    async def write_late_async(ledger, event):
        return await asyncio.to_thread(write_late, ledger, event)

    database.run(ITEMS)
    write = _agents._Connection.write
    async with connect(name, database.url) as client, workflow("test"):
        await client.run("select 1")
        with sandbox.ledger_down():
            assert await client.value("select count(*) from items") == 3
            for attempt in (lambda: client.run(UPDATE), write_in_transaction):
                with pytest.raises(LedgerUnavailable):
                    await attempt()
        with monkeypatch.context() as slow:
            slow.setattr(step_module, "LEDGER_WITHIN_S", 0.05)
            slow.setattr(_agents._Connection, "write", write_late)
            slow.setattr(_agents._Connection, "write_async", write_late_async)
            for attempt in (lambda: client.run(UPDATE), write_in_transaction):
                with pytest.raises(LedgerUnavailable, match="rolled back to release its locks"):
                    await attempt()
        assert (numbers(database), open_transactions(database)) == ([0, 0, 0], 0)
        await write_in_transaction()
    assert (numbers(database), sandbox.incidents()) == ([1, 0, 0], [])


@pytest.mark.parametrize(("mode", "name"), [("observe", "psycopg"), ("observe", "asyncpg"), ("off", "psycopg2")])
async def test_observe_and_off_mode_reject_nothing(database, monkeypatch, mode, name):
    monkeypatch.setenv("AMENDS_MODE", mode)
    database.run(f"{ITEMS}; {UNCOVERED}")
    with recording("block", ProducerSettings(mode=mode)) as sandbox:
        async with connect(name, database.url) as client:
            async with sandbox.failing_workflow():
                for text in (UPDATE, f"{UPDATE}; commit", "call batches()", "insert into loose values (1)"):
                    await client.run(text)
                with sandbox.ledger_down():
                    await client.run(UPDATE)
                await client.run("begin")
                await client.run(SECOND)
            async with workflow("second"):
                await client.run(SECOND)
                await client.run("commit")
        assert (numbers(database), database.contents()["loose"]) == ([4, 2, 0], ["(1)"])
        assert any("tables" in each for each in arguments(sandbox)) == (mode == "observe")
