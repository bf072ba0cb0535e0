"""A batch takes back the calls of a record that always fails, with the savepoint that the guide shows."""

import sqlite3
from contextlib import closing, suppress

import pytest

from amends.producers import workflow
from amends.testing import AgentKilled, Sandbox
from amends.tools import KEY, compensable


@pytest.mark.parametrize("failure", ["none", "error", "kill"])
@pytest.mark.parametrize("is_charged_inside", [False, True])
@pytest.mark.parametrize("skips_stored", [False, True])
def test_only_the_failing_record_is_refunded(failure, is_charged_inside, skips_stored):
    statement = {}

    @compensable("charge", resources=["input.order"])
    def charge(order: int, key: str = KEY) -> str:
        statement.setdefault(key, f"+{order}")
        return key

    @charge.undo(arguments={"payment": "output"})
    def refund(payment: str, key: str = KEY) -> None:
        statement.setdefault(key, statement[payment].replace("+", "-"))

    def bill(order):
        if not is_charged_inside:
            charge(order)
        with db:
            db.execute("insert or ignore into orders values (?)", [order])
            if is_charged_inside:
                charge(order)
            if order == 2:
                raise ValueError("the address is invalid")

    def list_stored():
        return [order for (order,) in db.execute("select id from orders")]

    def run(failure):
        with workflow("batch", retry_within="30m") as wf:
            for order in sorted({1, 2, 3, 4} - set(list_stored() if skips_stored else ())):
                if order == 4 and failure == "error":
                    raise ConnectionError
                if order == 4 and failure == "kill":
                    sandbox.kill_in(charge)
                wf.savepoint(f"order {order}")
                try:
                    bill(order)
                except ValueError as error:
                    wf.undo_to(f"order {order}", reason=str(error))

    with Sandbox() as sandbox, closing(sqlite3.connect(":memory:")) as db:
        db.execute("create table orders (id primary key)")
        if failure != "none":
            with suppress(ConnectionError, AgentKilled):
                run(failure)
            sandbox.advance("2m")
        run("none")
        sandbox.advance("1h")
        assert list(statement.values()) == ["+1", "+2", "-2", "+3", "+4"]
        assert (list_stored(), sandbox.incidents()) == ([1, 3, 4], [])
