"""A reversible tool sets the stock in its caller's transaction, and other jobs sell from the same stock."""

import sqlite3
from asyncio import CancelledError
from contextlib import ExitStack, closing, suppress
from functools import partial
from unittest.mock import Mock

import pytest

from amends.console.views.timeline import is_heartbeat
from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import undo, workflow
from amends.schemas.facts import StepStatus
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, compensable, reversible


class Shop:
    def __init__(self, path):
        self.path = path
        self.db = sqlite3.connect(path)
        self.after_write = lambda: None
        self.query("create table stock as select 10 as left_over")

        @reversible("set_stock", resources=["'stock'"], idempotency="natural")
        def set_stock(number: int) -> None:
            self.db.execute("update stock set left_over = ?", [number])
            self.after_write()

        @compensable("mail")
        def mail(key: str = KEY) -> None:
            pass

        set_stock.capture(writes="input.number")(self.count)
        set_stock.restore(arguments={"number": "captured"})(self.write)
        mail.undo()(lambda key=KEY: None)
        self.set_stock = set_stock
        self.mail = mail

    def query(self, sql):
        with closing(sqlite3.connect(self.path)) as db, db:
            return db.execute(sql).fetchall()

    def count(self):
        return self.query("select left_over from stock")[0][0]

    def write(self, number):
        self.query(f"update stock set left_over = {number}")


@pytest.fixture
def shop(tmp_path):
    opened = Shop(tmp_path / "shop.db")
    yield opened
    opened.db.close()


OTHERS = pytest.mark.parametrize(
    ("is_committed", "sold_by_others", "left", "kinds"),
    [
        (False, 0, 10, []),
        (False, 1, 9, ["changed_since"]),
        (False, 2, 8, []),
        (True, 0, 10, []),
        (True, 1, 8, ["changed_since"]),
    ],
)


@OTHERS
def test_the_undo_of_a_killed_job_keeps_what_others_have_sold(shop, is_committed, sold_by_others, left, kinds):
    with Sandbox() as sandbox:
        sandbox.kill_in(shop.mail, after_effect=False)
        with suppress(AgentKilled), workflow("job", retry_within="30m"), shop.db:
            shop.set_stock(9)
            if is_committed:
                shop.db.commit()
            shop.mail()
        shop.write(shop.count() - sold_by_others)
        sandbox.advance("1h")
        assert (shop.count(), [each.kind for each in sandbox.incidents()]) == (left, kinds)


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_retry_that_has_set_the_value_again_can_be_undone(shop, is_killed):
    with Sandbox() as sandbox:
        if is_killed:
            sandbox.kill_in(shop.mail, after_effect=False)
        for is_last in (False, True):
            with suppress(AgentKilled, ConnectionError), workflow("job", retry_within="30m", undo_for="1d"), shop.db:
                shop.set_stock(9)
                shop.mail()
                if not is_last:
                    raise ConnectionError
            sandbox.advance("2m")
        assert shop.count() == 9
        undo("job")
        assert (shop.count(), sandbox.incidents()) == (10, [])


@pytest.mark.parametrize("ending", ["error", "fail", "undo_to"])
def test_a_commit_that_amends_does_not_see_blocks_no_undo(shop, ending):
    with Sandbox() as sandbox:
        with suppress(ValueError), workflow("job", retry_within="30m", fail_on=(ValueError,)) as wf:
            wf.savepoint("start")
            shop.set_stock(9)
            shop.db.isolation_level = None  # this commits
            if ending == "error":
                raise ValueError
            wf.fail("it is not wanted") if ending == "fail" else wf.undo_to("start")
        assert (shop.count(), sandbox.incidents()) == (10, [])


@pytest.mark.parametrize("error", [ConnectionError, CancelledError])
@OTHERS
def test_the_undo_of_a_tool_that_has_raised_keeps_what_others_have_sold(
    shop, error, is_committed, sold_by_others, left, kinds
):
    shop.after_write = Mock(side_effect=error)
    with Sandbox() as sandbox:
        with suppress(error), workflow("job", retry_within="30m"), shop.db:
            try:
                shop.set_stock(9)
            finally:
                if is_committed:
                    shop.db.commit()
        shop.write(shop.count() - sold_by_others)
        sandbox.advance("1h")
        assert (shop.count(), [each.kind for each in sandbox.incidents()]) == (left, kinds)


@pytest.mark.parametrize("raises_again", [False, True])
@OTHERS
def test_a_further_attempt_counts_as_rolled_back_only_if_the_first_does(
    shop, raises_again, is_committed, sold_by_others, left, kinds
):
    with Sandbox() as sandbox:
        for is_first in (True, False):
            shop.after_write = Mock(side_effect=ConnectionError if is_first or raises_again else None)
            with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
                with suppress(ConnectionError):
                    shop.set_stock(9)
                if is_first and is_committed:
                    shop.db.commit()
                raise ConnectionError
            shop.after_write.assert_called_once()
            sandbox.advance("2m")
        shop.write(shop.count() - sold_by_others)
        sandbox.advance("1h")
        assert (shop.count(), [each.kind for each in sandbox.incidents()]) == (left, kinds)


def test_a_further_attempt_that_commits_and_is_killed_is_undone(shop):
    shop.after_write = Mock(side_effect=ConnectionError)
    with Sandbox() as sandbox:
        with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
            shop.set_stock(9)
        sandbox.advance("2m")
        shop.after_write = shop.db.commit
        sandbox.kill_in(shop.set_stock)
        with suppress(AgentKilled), workflow("job", retry_within="30m"):
            shop.set_stock(9)
        assert shop.count() == 9
        sandbox.advance("1h")
        assert (shop.count(), sandbox.incidents()) == (10, [])


def test_a_rollback_after_the_try_is_reported(shop):
    with Sandbox() as sandbox:
        with suppress(ConnectionError), shop.db, workflow("job", retry_within="30m"):
            shop.set_stock(9)
            raise ConnectionError
        shop.write(8)
        sandbox.advance("1h")
        assert (shop.count(), sandbox.incidents()) == (8, [])


def test_an_outcome_that_was_queued_in_an_outage_allows_for_the_rollback_too(shop):
    with Sandbox() as sandbox, ExitStack() as outage:
        shop.after_write = lambda: outage.enter_context(sandbox.ledger_down())
        with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
            shop.set_stock(9)
            outage.close()
            raise ConnectionError
        shop.write(8)
        sandbox.advance("1h")
        assert (shop.count(), sandbox.incidents()) == (8, [])


def test_a_timeline_shows_a_committed_call_once(shop):
    with Sandbox() as sandbox:
        with workflow("job", retry_within="30m"), shop.db:
            shop.set_stock(9)
        outcomes = [it for it in sandbox.events("job") if getattr(it, "status", None) is StepStatus.SUCCEEDED]
    assert [is_heartbeat(each) for each in outcomes] == [False, True]


def run_job(shop):
    with workflow("job", retry_within="30m", undo_for="1d"):
        shop.set_stock(9)
    return partial(undo, "job")


def run_turn(shop):
    tools = protect([shop.set_stock], chat="keep", undo_for="1d")
    with answering("message"), tools.task(thread="chat") as task:
        task.call_tools([("set_stock", {"number": 9}, "call")])
        task.finish("Done.")
    return partial(undo, "message", thread="chat")


@pytest.mark.parametrize("run", [run_job, run_turn])
@pytest.mark.parametrize("pause", ["1s", "2h"])
def test_a_write_that_is_committed_after_the_success_can_be_undone(shop, run, pause):
    with Sandbox() as sandbox:
        with shop.db:
            press_undo = run(shop)
        assert shop.count() == 9
        sandbox.advance(pause)
        press_undo()
        sandbox.advance("1m")
        assert (shop.count(), sandbox.incidents()) == (10, [])
