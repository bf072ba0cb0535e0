"""A rehearsal passes right contracts, and names the trial and the cure for each mistake."""

import asyncio
import logging
import os
import socket
import sqlite3
import ssl
import threading
import time
from contextlib import closing
from itertools import count
from uuid import uuid4

import httpx
import pytest
from tests.unit.testing import rehearsed_shop
from tests.unit.testing.rehearsed_shop import Shop, order, post, reserve

import amends
from amends.producers import current_run_id, once, workflow
from amends.testing import rehearse, rehearse_async
from amends.testing._world import describe_changes, flatten
from amends.tools import KEY, Present, Step, compensable, irreversible, reversible


@pytest.fixture
def shop(monkeypatch):
    with Shop() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("SHOP_URL", f"http://127.0.0.1:{server.server_port}")
        yield server
        server.shutdown()


def run(shop, calls, *, job=None, **options):
    defaults = {"world": shop.world, "reset": shop.reset}
    return rehearse(workflow.run("job", **job or {})(calls), **defaults | options)


def findings(shop, calls, **options):
    with pytest.raises(AssertionError, match="the rehearsal has failed") as failed:
        run(shop, calls, **options)
    return str(failed.value)


def row(table, name):
    return next(line for line in table.splitlines() if line.startswith(f"{name}  ")).removeprefix(name).split()


CONTINUED = {"retry_within": "30m", "remember_for": "14d"}


def test_right_contracts_pass_with_every_call_disturbed(shop):
    table = run(shop, lambda: [reserve(2), order("Ada"), order("Bob")], job=CONTINUED, edit=shop.edit)

    assert table.startswith("rollback: ok, sent again: ok, earlier twin: ok, later twin: ok, edit: ok")
    assert row(table, "shop.order #2") == ["ok", "ok", "ok", "ok", "ok", "-", "ok", "ok", "ok", "-"]


@pytest.mark.parametrize(
    ("mistake", "finding", "advice"),
    [
        ("no key", "WRONG, shop.order, kill", "The probe missed"),
        ("own key", "WRONG, job, sent again", "current_run_id"),
        ("probe by name", "WRONG, shop.order, down", "an effect that the call never had"),
        ("find ignores the status", "WRONG, shop.order, probe down", "cannot search must raise"),
        ("cancel ignores the status", "WRONG, shop.order, undo down", "must raise if its request fails"),
        ("second request", "shop.order, declined", "refused after it had written"),
        ("undo by name", "WRONG, job, earlier twin", "Select by the returned id"),
        ("blind undo", "note should be 'gift', but is absent", "InUse"),
        ("silent skip", "WRONG, job, edit", "InUse"),
        ("check hides errors", "WRONG, shop.order, undo down", "must raise if its request fails"),
        ("global", "WRONG, shop.order, own process", "in memory"),
    ],
)
def test_a_mistake_is_found_with_its_cure(shop, monkeypatch, mistake, finding, advice):
    monkeypatch.setenv("SHOP_MISTAKE", mistake)
    modules = [rehearsed_shop.__name__] if mistake == "global" else []

    report = findings(shop, lambda: order("Ada"), edit=shop.edit, modules=modules)

    assert advice in report.partition(finding)[2].partition("Advice:")[2].partition("\n")[0], report


@pytest.mark.parametrize(("has_probe", "advice"), [(False, "Add a probe"), (True, "probe's `Present` must have")])
def test_the_advice_for_an_incident_depends_on_the_contract(shop, has_probe, advice):
    book = compensable("shop.book")(lambda: shop.answer("order", {}))
    book.undo(arguments={"id": "output.id"})(lambda id: shop.answer("cancel", {"id": id}))
    if has_probe:
        book.probe(lambda: Present({}))

    assert advice in findings(shop, lambda: book()["id"]).partition("operator, shop.book, kill")[2]


def test_an_undo_that_is_repeated_is_found(shop, monkeypatch):
    monkeypatch.setenv("SHOP_MISTAKE", "undo without key")

    assert "undo lost: world.stock should be 9, but is 11" in findings(shop, lambda: reserve(2))


def test_an_accepted_incident_hides_no_wrong_effect(shop, monkeypatch):
    mails = []
    send = irreversible("mail.send")(lambda: mails.append("thanks"))
    options = {"world": lambda: {"stock": shop.stock, "mails": mails}, "accept": ["mail.send"]}

    assert "WRONG" not in run(shop, lambda: [reserve(2), send()], **options)
    monkeypatch.setenv("SHOP_MISTAKE", "wrong unit")
    assert "WRONG, job, rollback: world.stock should be 9, but is 27" in findings(
        shop, lambda: [reserve(2), send()], **options
    )


@pytest.mark.parametrize(
    ("is_shown", "finding"), [(True, "outside its tools"), (False, "succeeded without shop.order")]
)
def test_a_paid_flag_that_survives_the_rollback_is_found(shop, is_shown, finding):
    def calls():
        if not shop.answers.get("paid"):
            order("Ada")
            shop.answers["paid"] = True

    assert finding in findings(shop, calls, world=lambda: (shop.world(), is_shown and shop.answers.get("paid")))


def test_a_retry_that_repeats_work_is_found(shop):
    ids = count()

    def calls():
        reserve.options(call_id=str(next(ids)))(2)
        order("Ada")

    assert "after the retry, world.stock should be 7, but is 5" in findings(shop, calls, job=CONTINUED)


def test_a_capture_that_hides_an_outage_is_found(shop, monkeypatch):
    monkeypatch.setenv("SHOP_MISTAKE", "find ignores the status")
    cancel = reversible("shop.cancel")(lambda: post("cancel", id=0))
    cancel.capture(writes="`null`")(lambda: post("find", where={}) or None)
    cancel.restore(arguments={"rows": "captured"})(lambda rows=(): shop.orders.update(enumerate(rows)))

    report = findings(shop, lambda: [cancel()], reset=lambda: shop.orders.update({0: {"id": 0}}))

    assert "WRONG, job, reads down: world.orders[0].id should be 0, but is absent" in report


def test_accept_excuses_neither_a_broken_undo_nor_a_hidden_effect(shop):
    book = compensable("shop.book")(lambda: post("order"))
    book.undo(arguments={"id": "output.number"})(lambda id: post("cancel", id=id))
    scrap = irreversible("shop.scrap")(lambda: post("stock", add=-1))

    assert "operator, job, rollback" in findings(shop, lambda: [book()], accept=["shop.book"])
    assert "shop.reserve shares world.stock" in findings(shop, lambda: [reserve(1), scrap()], accept=["shop.scrap"])


def test_a_world_that_shows_nothing_proves_nothing(shop):
    assert "unseen, job, rollback: shop.order has not" in findings(shop, lambda: order("Ada"), world=lambda: shop.stock)


@pytest.mark.parametrize("value", ["PARIS", "Paris"])
def test_a_tool_without_sockets_is_marked_and_a_reformatted_value_is_explained(shop, value):
    cities = {}
    move = reversible("crm.move")(lambda city: cities.update(ada=city.title()))
    move.capture(writes="input.city")(lambda: cities["ada"])
    move.restore(arguments={"city": "captured"})(lambda city: cities.update(ada=city))
    options = {"world": lambda: cities, "reset": lambda: cities.update(ada="Rome")}

    if value == "Paris":
        assert row(run(shop, lambda: move(value), **options), "crm.move")[:3] == ["ok", "ok*", "-"]
    else:
        assert "reformats the value" in findings(shop, lambda: move(value), **options)


def test_async_tools_and_handlers_share_the_client_of_an_async_test(shop):
    async def test():
        async with httpx.AsyncClient(base_url=os.environ["SHOP_URL"], trust_env=False, timeout=60) as client:

            @compensable("shop.take")
            async def take(count: int, *, key: str = KEY) -> None:
                (await client.post("/stock", json={"add": -count, "key": key})).raise_for_status()

            @take.undo(arguments={"count": "input.count"})
            async def give(count: int, *, key: str = KEY) -> None:
                (await client.post("/stock", json={"add": count, "key": key})).raise_for_status()

            @workflow.run("job", **CONTINUED)
            async def job():
                await asyncio.gather(take(1), take(2))

            async def world():
                return shop.stock

            return await rehearse_async(job, world=world, reset=shop.reset)

    assert row(asyncio.run(test()), "shop.take") == ["ok", "ok", "ok", "ok", "ok", "-", "-", "ok", "ok", "-"]


def test_a_hung_job_ends_the_rehearsal_and_nothing_stays_patched(shop):
    def patched():
        return dict(vars(socket.socket)), dict(vars(ssl.SSLSocket)), logging.getLogger("amends").level

    before = patched()
    released = threading.Event()

    with pytest.raises(AssertionError, match="the trial 'rollback' did not end"):
        rehearse(released.wait, world=shop.world, reset=shop.reset, timeout="200ms")

    released.set()
    assert patched() == before


@pytest.mark.parametrize(
    ("calls", "options", "message"),
    [
        (lambda: 1 / 0, {}, "must succeed without faults"),
        (lambda: None, {}, "no recorded call"),
        (lambda: reserve(1), {"world": count().__next__}, "does not change by itself"),
        (lambda: reserve(1), {"accept": ["shop.resreve"]}, "shop.resreve"),
        (lambda: reserve(1), {"modules": "shop"}, "lists of names"),
    ],
)
def test_a_wrong_setup_is_named(shop, calls, options, message):
    with pytest.raises((AssertionError, ValueError, TypeError), match=message):
        run(shop, calls, **options)


def test_rows_are_matched_in_any_order_and_a_duplicate_counts():
    rows = flatten([(1, "Rome"), (2, "Oslo")])

    assert not describe_changes(rows, flatten([(2, "Oslo"), (1, "Rome")]))
    assert describe_changes(rows, flatten([(2, "Oslo"), (1, "Bern")])) == ["world[1].1 should be 'Rome', but is 'Bern'"]
    assert describe_changes(flatten(["Ada"]), flatten(["Ada", "Ada"]))
    assert describe_changes(flatten([("mug", "a", 9), ("mug", "b", 2)]), flatten([("mug", "a", 2), ("mug", "b", 9)]))
    assert not describe_changes(flatten({1: (1, 0.3)}.values()), flatten([(1, 0.1 + 0.2)]))


class Accounts:
    """A service with accounts, and a database in which a job notes each of them under a new id, with the time."""

    def __init__(self, path):
        self.path = path
        self.accounts = {}
        self.query("create table notes (id, name unique, at)")

    def query(self, sql, *values):
        with closing(sqlite3.connect(self.path)) as connection, connection:
            return connection.execute(sql, values).fetchall()

    def note(self, name):
        self.query("insert or ignore into notes values (?, ?, ?)", str(uuid4()), name, time.time())

    def declare(self, after, is_async):
        def open_account(name: str, key: str = KEY) -> None:
            self.accounts[key] = name
            after(name)

        async def open_async(name: str, key: str = KEY) -> None:
            open_account(name, key)

        tool = compensable("crm.open")(open_async if is_async else open_account)

        @tool.undo(idempotency="natural", commutes=True)
        def close(step: Step) -> None:
            name = self.accounts.pop(step.key, None)
            if name not in self.accounts.values():
                self.query("delete from notes where name = ?", name)

        return tool

    def rehearse(self, job):
        def world():
            return {"accounts": list(self.accounts.values()), "notes": self.query("select * from notes")}

        return rehearse(job, world=world, reset=lambda: (self.accounts.clear(), self.query("delete from notes")))


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("declare", [amends.job(lambda: "job"), workflow.run("job", **CONTINUED)], ids=["job", "block"])
def test_a_change_in_memory_that_a_retry_would_lose_is_found(tmp_path, declare, is_async):
    crm = Accounts(tmp_path / "db")
    pending = []
    open_account = crm.declare(pending.append, is_async)

    def job():
        pending.clear()
        open_account(current_run_id())
        for name in pending:
            crm.note(name)

    async def async_job():
        pending.clear()
        await open_account(current_run_id())
        for name in pending:
            crm.note(name)

    with pytest.raises(AssertionError, match="retry: WRONG") as failed:
        crm.rehearse(declare(async_job if is_async else job))

    [finding] = str(failed.value).split("\nWRONG, crm.open, ")[1:]
    assert finding.startswith("retry: the retried job has changed 1 values instead of 4")
    assert "missing: world.notes[*].0, world.notes[*].1, world.notes[*].2\n" in finding
    assert "Let the tool commit its own writes" in finding


def test_a_retry_passes_with_kept_choices_generated_ids_and_times(tmp_path):
    crm = Accounts(tmp_path / "db")
    open_account = crm.declare(crm.note, is_async=False)

    @amends.job(lambda: "job")
    def job():
        open_account(once("name", lambda: str(uuid4())))
        once("second", lambda: open_account(f"second {current_run_id()}"))
        open_account(current_run_id())

    assert ", retry: ok\n" in crm.rehearse(job)
