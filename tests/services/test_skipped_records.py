"""A batch takes back the calls of a record that fails, with the job for each record that the guide shows."""

import sqlite3
from collections import Counter
from contextlib import closing, suppress

import pytest

from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, AlreadyEnded, compensable


@pytest.mark.parametrize("failure", [None, "lose_answer", "kill_in"])
@pytest.mark.parametrize("pause", ["2m", "1d"])
@pytest.mark.parametrize("is_corrected", [False, True])
def test_only_the_failing_record_is_refunded(failure, pause, is_corrected):
    charges = {}
    refunded = set()
    invalid = {2}

    @compensable("charge", resources=["input.order"])
    def charge(order: int, key: str = KEY) -> str:
        charges.setdefault(key, order)
        return key

    @charge.undo(arguments={"payment": "output"})
    def refund(payment: str, key: str = KEY) -> None:
        refunded.add(payment)

    @workflow.run("fulfil-{order}", retry_within="30m", remember_for="14d", fail_on=(ValueError,))
    def fulfil(order: int) -> None:
        payment = charge(order)
        with db:
            db.execute("insert or replace into orders values (?, ?)", [order, payment])
            if order in invalid:
                raise ValueError("the address is invalid")

    def fulfil_all(failure):
        for order in (1, 2, 3, 4):
            if order == 4 and failure:
                getattr(sandbox, failure)(charge)
            with suppress(ValueError, AlreadyEnded):
                fulfil(order)

    with Sandbox() as sandbox, closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table orders (id primary key, payment)")
        with suppress(OSError, AgentKilled):
            fulfil_all(failure)
        sandbox.advance(pause)
        if is_corrected:
            invalid.clear()
        fulfil_all(None)
        sandbox.advance("1h")
        paid = sorted((order, key) for key, order in charges.items() if key not in refunded)
        assert paid == db.execute("select * from orders order by id").fetchall()
        assert [order for order, _ in paid] == sorted({1, 2, 3, 4} - invalid)
        times_charged = Counter(charges.values())
        assert (times_charged[1], times_charged[3], sandbox.incidents()) == (1, 1, [])
