"""A chat's call meets an earlier turn's rollback or probe, whose service is down. The shop's books are the judge."""

import asyncio
import uuid
from contextlib import suppress

import pytest

from amends.integrations import EarlierTaskOpen, answering
from amends.integrations.tool_loop import protect
from amends.testing import Sandbox
from amends.tools import KEY, Absent, Present, Step, compensable

ORDER = ("input.order",)


class Shop:
    def __init__(self, chat, pay_resources=ORDER, ship_resources=ORDER):
        self.books = []
        self.is_down = True

        @compensable("shop.pay", resources=pay_resources)
        def pay(order: str, key: str = KEY) -> str:
            self.books.append(f"pay {order}")
            if chat == "keep":  # only a call without an answer is undone there
                raise TimeoutError
            return "payment-77"

        @pay.probe
        def find(step: Step) -> Present | Absent:
            self._reach()
            return Present("payment-77", evidence=step.key)

        @pay.undo(arguments={"id": "output"}, idempotency="natural", commutes=True)
        def refund(id: str) -> None:
            self._reach()
            self.books.remove("pay order-1")

        @compensable("shop.ship", resources=ship_resources)
        def ship(order: str | None, note: str = "") -> None:
            self.books.append(f"ship {order}")

        ship.undo(arguments={"order": "input.order"})(lambda order: self.books.remove(f"ship {order}"))
        self.tools = protect([pay, ship], chat=chat)
        with suppress(asyncio.CancelledError):
            self.turn("pay", error=asyncio.CancelledError, order="order-1")

    def _reach(self):
        if self.is_down:
            raise ConnectionRefusedError

    def turn(self, tool, error=None, **arguments):
        with answering(uuid.uuid4()), self.tools.task(thread="chat") as task:
            task.call_tools([(tool, arguments, uuid.uuid4().hex)])
            if error:
                raise error
            task.finish("Done.")


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.mark.parametrize("chat", [True, "keep"])
@pytest.mark.parametrize(("pay", "ship"), [(ORDER, ORDER), (ORDER, ()), ((), ORDER)])
def test_only_declared_resources_let_a_call_pass_before_the_undo_is_overdue(sandbox, chat, pay, ship):
    shop = Shop(chat, pay, ship)
    began_ms = sandbox.now_ms
    shop.turn("ship", order="order-2")
    assert (sandbox.now_ms - began_ms < 25_000) is bool(pay and ship)
    assert shop.books == ["pay order-1", "ship order-2"]
    shop.is_down = False
    sandbox.advance("30m")
    assert (shop.books, sandbox.incidents()) == (["ship order-2"], [])


@pytest.mark.parametrize(
    ("chat", "arguments"),
    [
        (True, {"order": "order-1"}),
        ("keep", {"order": "order-1"}),
        (True, {"order": None}),
        (True, {"order": "order-2", "note": "payment-77"}),
    ],
)
def test_a_call_that_may_touch_what_is_being_undone_is_not_made(sandbox, chat, arguments):
    shop = Shop(chat)
    with pytest.raises(EarlierTaskOpen):
        shop.turn("ship", **arguments)
    assert shop.books == ["pay order-1"]
