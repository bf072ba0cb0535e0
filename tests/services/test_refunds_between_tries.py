"""Support refunds a charge between two tries, and the provider answers its key with the same payment."""

import asyncio
import sqlite3
import threading
from asyncio import CancelledError
from contextlib import closing, nullcontext, suppress
from functools import partial
from itertools import count
from uuid import uuid4

import pytest

from amends.integrations import answering
from amends.integrations.tool_loop import protect
from amends.producers import once, workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import (
    KEY,
    Absent,
    AlreadyUndone,
    NothingToUndo,
    OutcomeUnknown,
    Present,
    Rejected,
    Step,
    StillThere,
    Undone,
    compensable,
    current_step,
)


class Shop:
    """Its handlers open their own connections, as they must in a compensator."""

    def __init__(self, path, *, stores_row=True, has_probe=True, has_provider=True, has_key=True, guards=None):
        self.path = path
        self.db = sqlite3.connect(path)
        self.db.execute("create table payments (key primary key)")
        self.charged = set()
        self.refunded = set()
        self.confirmed = 0
        self.reads_row = not has_provider
        self.on_verify = lambda: None
        self.answer = AlreadyUndone()

        @compensable("charge", resources=["input.order"], settles_in="1ms")
        def charge(order: int, key: str = KEY if has_key else "") -> dict:
            key = key or current_step().key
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

        @charge.verify(guards=guards)
        def check(id: str):
            self.on_verify()
            if id in self.refunded:
                return self.answer
            return Undone() if self.reads_row and id not in self.list_rows() else StillThere()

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

    def run_turn(self, *, fails=False, message="Pay.", asks=1):
        tools = protect([self.charge], chat="keep")
        with answering(message), tools.task(thread="chat") as task:
            with self.db:
                for _ in range(asks):
                    (told,) = task.call_tools([("charge", {"order": 7}, uuid4().hex)])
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


@pytest.mark.parametrize(
    ("how", "stores_row", "has_key"),
    [("after_the_call", True, True), ("after_the_call", False, True), ("kill_in", False, False)],
)
def test_a_jobs_own_loop_does_not_charge_again(sandbox, open_shop, how, stores_row, has_key):
    shop = open_shop(stores_row=stores_row, has_key=has_key)
    fail(sandbox, shop, shop.run_job, how)
    shop.refunded |= shop.charged
    with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
        for _ in range(3):
            with pytest.raises(OutcomeUnknown):
                shop.charge(7)
        raise ConnectionError
    assert len(shop.charged) == 1


@ROWS
def test_a_caller_that_is_interrupted_inside_verify_keeps_its_key(sandbox, open_shop, stores_row):
    reads = count()

    def interrupt():
        if not next(reads):
            raise CancelledError

    shop = open_shop(stores_row=stores_row)
    fail(sandbox, shop, shop.run_job, "after_the_call")
    shop.refunded |= shop.charged
    shop.on_verify = interrupt
    with workflow("job", retry_within="30m"), shop.db:
        with pytest.raises(CancelledError):
            shop.charge(7)
        with pytest.raises(OutcomeUnknown):
            shop.charge(7)
    assert len(shop.charged) == 1


@FAILURES
@pytest.mark.parametrize("run", [Shop.run_job, Shop.run_turn])
def test_a_verify_that_misses_only_the_uncommitted_row_refuses_nothing(sandbox, open_shop, how, run):
    shop = open_shop(guards=False)  # As a guard, it would take the missing row for a refund.
    shop.reads_row = True
    fail(sandbox, shop, partial(run, shop), how)
    assert "cannot be found" not in str(run(shop))
    sandbox.advance("1h")
    assert (len(shop.charged - shop.refunded), shop.count_rows(), sandbox.incidents()) == (1, 1, [])


@FAILURES
@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("has_provider", [True, False])
def test_a_job_succeeds_at_once_if_nobody_has_refunded(sandbox, open_shop, how, has_probe, has_provider):
    shop = open_shop(has_probe=has_probe, has_provider=has_provider)
    fail(sandbox, shop, shop.run_job, how)
    shop.run_job()
    sandbox.advance("1h")
    assert (len(shop.charged), shop.refunded, shop.count_rows(), sandbox.incidents()) == (has_provider, set(), 1, [])


def test_fail_on_starts_afresh(sandbox, open_shop):
    shop = open_shop(has_probe=False)
    fail(sandbox, shop, shop.run_job, "after_the_call")
    shop.refunded |= shop.charged
    with pytest.raises(OutcomeUnknown):
        shop.run_job(fail_on=(OutcomeUnknown,))
    shop.run_job(fail_on=(OutcomeUnknown,))
    assert (shop.list_rows(), sandbox.incidents()) == ([*shop.charged - shop.refunded], [])
    assert shop.count_rows() == 1


def test_an_async_verify_that_misses_only_the_uncommitted_row_refuses_nothing(sandbox, open_shop):
    shop = open_shop()

    @compensable("store", settles_in="1ms")
    async def store(key: str = KEY) -> None:
        shop.db.execute("insert into payments values ('row')")

    @store.verify
    async def check():
        return StillThere() if shop.list_rows() else Undone()

    async def run_tries():
        for is_last in (False, True):
            with suppress(ConnectionError):
                async with workflow("job", retry_within="30m"):
                    with shop.db:
                        await store()
                        if not is_last:
                            raise ConnectionError

    store.undo()(lambda key=KEY: None)
    store.probe(lambda: Present(None))
    asyncio.run(run_tries())
    assert shop.list_rows() == ["row"]


def test_a_payment_that_the_job_has_used_up_is_no_refund(sandbox, open_shop):
    shop = open_shop()
    shop.answer = Undone()
    spend = compensable("spend")(lambda payment, key=KEY: shop.refunded.add(payment))
    spend.undo(idempotency="natural", commutes=True)(lambda: None)
    for is_last in (False, True):
        with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
            spend(shop.charge(7)["id"])
            if not is_last:
                raise ConnectionError
    assert (shop.count_rows(), sandbox.incidents()) == (1, [])


@ROWS
def test_already_undone_counts_even_if_a_later_call_has_named_the_payment(sandbox, open_shop, stores_row):
    shop = open_shop(stores_row=stores_row)
    note = compensable("note")(lambda payment, key=KEY: None)
    note.undo(idempotency="natural", commutes=True)(lambda: None)
    with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
        note(shop.charge(7)["id"])
        raise ConnectionError
    shop.refunded |= shop.charged
    sandbox.advance("1m")
    with pytest.raises(OutcomeUnknown):
        shop.run_job()


def test_a_chat_hears_of_the_refund_of_a_payment_that_a_later_call_has_named(sandbox, open_shop):
    shop = open_shop(stores_row=False)

    @compensable("note")
    def note(payment: str, key: str = KEY) -> None:
        pass

    note.undo()(lambda key=KEY: None)
    with suppress(OSError), answering("Pay."), protect([shop.charge, note], chat="keep").task(thread="chat") as task:
        task.call_tools([("charge", {"order": 7}, "first")])
        task.call_tools([("note", {"payment": min(shop.charged)}, "second")])
        raise ConnectionError
    shop.refunded |= shop.charged
    sandbox.advance("1m")
    assert "cannot be found any more" in shop.run_turn()


@pytest.mark.parametrize(("error", "expected"), [(TimeoutError, 1), (ValueError, 6)])
def test_a_batch_asks_a_service_that_is_down_only_once(sandbox, open_shop, error, expected):
    """Any other error may come from the check's thread, so each order is asked about again in the job's own."""
    reads = []

    def raise_error():
        reads.append(error)
        raise error

    shop = open_shop()
    shop.on_verify = raise_error
    for _ in range(2):
        with suppress(ConnectionError), workflow("job", retry_within="30m"), shop.db:
            for order in range(3):
                shop.charge(order)
            raise ConnectionError
    assert len(reads) == expected


def test_a_call_that_takes_effect_only_at_the_commit_is_sent_again(sandbox, open_shop):
    """The tool stores a request in an outbox, so the service knows nothing of a call that was rolled back."""
    shop = open_shop()
    queue = compensable("queue", settles_in="1ms")(
        lambda key=KEY: shop.db.execute("insert into payments values (1)").rowcount
    )
    queue.undo()(lambda key=KEY: None)
    queue.probe(lambda: Absent())
    queue.verify(lambda: Undone())
    shop.charge = lambda _: queue()
    fail(sandbox, shop, shop.run_job, "after_the_call")
    shop.run_job()
    assert shop.list_rows() == [1]


def test_a_declined_payment_that_the_probe_finds_is_no_cancellation(sandbox, open_shop):
    shop = open_shop()
    shop.answer = NothingToUndo()
    fail(sandbox, shop, shop.run_job, "lose_answer")
    shop.refunded |= shop.charged  # no money has moved
    shop.run_job()
    assert shop.count_rows() == 1


def test_a_refusal_that_a_tool_returns_after_an_outage_reaches_the_job(sandbox):
    hold = compensable("hold", settles_in="1ms")(lambda seat, key=KEY: {"id": "h1", "status": "sold out"})
    hold.undo(arguments={"id": "output.id"})(lambda id, key=KEY: None)
    hold.probe(lambda: Absent())
    hold.verify(lambda id: Undone())
    sandbox.lose_request(hold)
    with suppress(OSError), workflow("job", retry_within="30m"):
        hold("7A")
    with workflow("job", retry_within="30m"):
        assert hold("7A")["status"] == "sold out"


@pytest.mark.parametrize("how", ["after_the_call", "kill_in"])
@ROWS
def test_a_chats_model_is_told(sandbox, open_shop, how, stores_row):
    shop = open_shop(stores_row=stores_row)
    fail(sandbox, shop, shop.run_turn, how)
    shop.refunded |= shop.charged
    assert "cannot be found any more" in shop.run_turn(asks=2)
    assert len(shop.charged) == 1
    shop.run_turn(message="Yes, pay again.", asks=2)
    assert len(shop.charged - shop.refunded) == 1


@FAILURES
@pytest.mark.parametrize("has_probe", [True, False])
@pytest.mark.parametrize("has_provider", [True, False])
def test_a_chat_continues_if_nobody_has_refunded(sandbox, open_shop, how, has_probe, has_provider):
    shop = open_shop(has_probe=has_probe, has_provider=has_provider)
    fail(sandbox, shop, shop.run_turn, how)
    assert '{"id": ' in shop.run_turn()
    sandbox.advance("1h")
    assert (len(shop.charged - shop.refunded), shop.count_rows(), sandbox.incidents()) == (has_provider, 1, [])


@pytest.mark.parametrize("agent_tool", ["void", None])
@pytest.mark.parametrize("uses_once", [False, True])
def test_a_card_check_that_voids_its_own_authorisation_continues_inside_once(sandbox, agent_tool, uses_once):
    authorised = set()
    voided = set()
    authorise = compensable("authorise")(lambda key=KEY: authorised.add(key) or key)
    authorise.undo(arguments={"id": "output"}, agent_tool=agent_tool)(lambda id, key=KEY: voided.add(id))
    authorise.verify(lambda id: AlreadyUndone() if id in voided else StillThere())
    void = compensable("void")(lambda id, key=KEY: voided.add(id))
    void.undo(idempotency="natural", commutes=True)(lambda: None)

    def check_card() -> None:
        void(authorise())

    def run(*, fails=False):
        with workflow("job", retry_within="30m"):
            once("card check", check_card) if uses_once else check_card()
            if fails:
                raise ConnectionError

    with suppress(ConnectionError):
        run(fails=True)
    with nullcontext() if uses_once else pytest.raises(Rejected if agent_tool else OutcomeUnknown, match="`once`"):
        run()
    assert (len(authorised), authorised - voided, sandbox.incidents()) == (1, set(), [])
