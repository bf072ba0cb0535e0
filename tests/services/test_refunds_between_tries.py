"""Support refunds a charge between two tries, and the provider answers its key with the same payment."""

import asyncio
import sqlite3
import threading
from contextlib import closing, suppress

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, Absent, OutcomeUnknown, Present, Step, StillThere, Undone, compensable


class Shop:
    """Its handlers open their own connections, as they must in a compensator."""

    def __init__(self, path, *, stores_row=True, has_probe=True, has_provider=True):
        self.path = path
        self.db = sqlite3.connect(path)
        self.db.execute("create table payments (key primary key)")
        self.charged = set()
        self.refunded = set()
        self.confirmed = 0

        @compensable("charge", resources=["input.order"], settles_in="1ms")
        def charge(order: int, key: str = KEY) -> dict:
            if has_provider:
                self.charged.add(key)
            if stores_row:  # a compensator that sends the call again has no transaction around it
                run = self.db.execute if threading.current_thread() is threading.main_thread() else self.query
                run(f"insert or ignore into payments values ('{key}')")
            return {"id": key}

        @charge.undo(arguments={"id": "output.id"})
        def refund(id: str, key: str = KEY) -> None:
            self.query(f"delete from payments where key = '{id}'")
            self.refunded |= self.charged & {id}

        def find(step: Step):
            is_found = step.key in (self.charged if has_provider else self.list_rows())
            return Present({"id": step.key}, evidence=step.key) if is_found else Absent()

        @charge.verify
        def check(id: str):
            is_there = id not in self.refunded if has_provider else id in self.list_rows()
            return StillThere() if is_there else Undone()

        if has_probe:
            charge.probe(find)
        self.charge = charge

    def query(self, sql):
        with closing(sqlite3.connect(self.path)) as db, db:
            return db.execute(sql).fetchall()

    def list_rows(self):
        return [key for (key,) in self.query("select key from payments")]

    def count_rows(self):
        return len(self.list_rows())

    def run_job(self, *, fails=False, **options):
        with workflow("job", retry_within="30m", **options), self.db:
            self.charge(7)
            if fails:
                raise ConnectionError
            self.confirmed += 1

    def run_turn(self, *, fails=False):
        tools = protect([self.charge], chat="keep")
        with answering("Pay."), tools.task(thread="chat") as task:
            with self.db:
                (told,) = task.call_tools([("charge", {"order": 7}, f"call-{fails}")])
                if fails:
                    raise ConnectionError
            task.finish("Done.")
        return told.text


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.fixture
def open_shop(tmp_path):
    shops = []
    yield lambda **options: shops.append(Shop(tmp_path / "shop.db", **options)) or shops[0]
    shops[0].db.close()


def fail(sandbox, shop, run, how, pause="2m"):
    if how != "after_the_call":
        getattr(sandbox, how)(shop.charge)
    with suppress(OSError, AgentKilled):
        run(fails=True)
    sandbox.advance(pause)


FAILURES = pytest.mark.parametrize("how", ["after_the_call", "lose_answer", "kill_in"])
ROWS = pytest.mark.parametrize("stores_row", [True, False])


@FAILURES
@ROWS
@pytest.mark.parametrize("pause", ["40s", "10m"])
def test_a_job_confirms_nothing(sandbox, open_shop, how, stores_row, pause):
    shop = open_shop(stores_row=stores_row)
    fail(sandbox, shop, shop.run_job, how, pause)
    shop.refunded |= shop.charged
    for _ in range(3):
        with pytest.raises(OutcomeUnknown, match="Someone may have cancelled it"):
            shop.run_job()
        sandbox.advance("1m")
    sandbox.advance("1h")
    assert (shop.confirmed, len(shop.charged), shop.count_rows(), sandbox.incidents()) == (0, 1, 0, [])


@FAILURES
@ROWS
def test_without_a_probe_a_job_still_does_not_succeed(sandbox, open_shop, how, stores_row):
    shop = open_shop(stores_row=stores_row, has_probe=False)
    fail(sandbox, shop, shop.run_job, how)
    shop.refunded |= shop.charged
    for _ in range(3):
        with pytest.raises(OutcomeUnknown, match="Someone may have cancelled it"):
            shop.run_job()
        sandbox.advance("1m")
    sandbox.advance("1h")
    assert (len(shop.charged), shop.count_rows(), sandbox.incidents()) == (1, 0, [])


@FAILURES
@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("has_provider", [True, False])
def test_a_job_succeeds_at_once_if_nobody_has_refunded(sandbox, open_shop, how, has_probe, has_provider):
    shop = open_shop(has_probe=has_probe, has_provider=has_provider)
    fail(sandbox, shop, shop.run_job, how)
    shop.run_job()
    sandbox.advance("1h")
    assert (len(shop.charged), shop.refunded, shop.count_rows(), sandbox.incidents()) == (has_provider, set(), 1, [])


def test_fail_on_starts_afresh_after_the_check_of_a_commit(sandbox, open_shop):
    shop = open_shop(has_probe=False)
    fail(sandbox, shop, shop.run_job, "after_the_call")
    shop.refunded |= shop.charged
    with pytest.raises(OutcomeUnknown):
        shop.run_job(fail_on=(OutcomeUnknown,))
    shop.run_job(fail_on=(OutcomeUnknown,))
    assert (shop.list_rows(), sandbox.incidents()) == ([*shop.charged - shop.refunded], [])
    assert shop.count_rows() == 1


def test_an_async_job_checks_its_commit_too(sandbox, open_shop):
    async def retry():
        async with workflow("job", retry_within="30m"):
            with shop.db:
                shop.charge(7)

    shop = open_shop(has_probe=False)
    fail(sandbox, shop, shop.run_job, "after_the_call")
    shop.refunded |= shop.charged
    with pytest.raises(OutcomeUnknown, match="Someone may have cancelled it"):
        asyncio.run(retry())


def test_a_payment_that_the_job_has_used_up_is_no_refund(sandbox, open_shop):
    shop = open_shop()
    spend = compensable("spend")(lambda payment, key=KEY: shop.refunded.add(payment))
    spend.undo(idempotency="natural", commutes=True)(lambda: None)
    for is_last in (False, True):
        with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
            spend(shop.charge(7)["id"])
            if not is_last:
                raise ConnectionError
    assert (shop.count_rows(), sandbox.incidents()) == (1, [])


@pytest.mark.parametrize("undone_by", ["input.seat", "output.id"])
def test_a_refusal_that_a_tool_returns_after_an_outage_reaches_the_job(sandbox, undone_by):
    hold = compensable("hold", settles_in="1ms")(lambda seat, key=KEY: {"id": None, "status": "sold out"})
    hold.undo(arguments={"id": undone_by})(lambda id, key=KEY: None)
    hold.verify(lambda id: Undone())
    sandbox.lose_request(hold)
    with suppress(OSError), workflow("job", retry_within="30m"):
        hold("7A")
    with workflow("job", retry_within="30m"):
        assert hold("7A")["status"] == "sold out"


@FAILURES
@ROWS
def test_a_chats_model_is_told(sandbox, open_shop, how, stores_row):
    shop = open_shop(stores_row=stores_row)
    fail(sandbox, shop, shop.run_turn, how)
    shop.refunded |= shop.charged
    told = shop.run_turn()
    assert shop.charged - shop.refunded or "cannot be found any more" in told


@FAILURES
@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("has_provider", [True, False])
def test_a_chat_continues_if_nobody_has_refunded(sandbox, open_shop, how, has_probe, has_provider):
    shop = open_shop(has_probe=has_probe, has_provider=has_provider)
    fail(sandbox, shop, shop.run_turn, how)
    assert "id" in shop.run_turn()
    sandbox.advance("1h")
    assert (len(shop.charged - shop.refunded), shop.count_rows(), sandbox.incidents()) == (has_provider, 1, [])
