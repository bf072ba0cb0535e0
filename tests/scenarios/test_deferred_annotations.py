"""Since Python 3.14, a module needs no `__future__` import to name what only a type checker imports."""

import sys
from types import ModuleType

import pytest

from amends.testing import Sandbox

PROGRAM = """
import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from amends.producers import once, workflow
from amends.tools import KEY, Secret, Step, compensable

if TYPE_CHECKING:
    from billing import Amount

books = []

@dataclass
class Card:
    limit: Amount
    number: Annotated[str, Secret]

def logged(function):
    @functools.wraps(function)
    def wrapper(order: Amount, *arguments, **keywords):
        return function(order, *arguments, **keywords)
    return wrapper

@compensable("pay", resources=["input.order"])
@logged
def pay(
    order: int, cents: Amount, card: Card, token: Annotated[str, Secret], more: list[Later], key: str = KEY
) -> dict:
    books.append(cents)
    return {"cents": cents}

@pay.undo(arguments={"cents": "output.cents"})
def refund(cents: Amount, step: Step, key: str = KEY) -> None:
    books.append(-cents)

@dataclass
class Later:
    pin: Annotated[str, Secret]

def quote(order: Amount) -> int:
    return 1250 + len(books)

@workflow.run("order-{order}", retry_within="30m")
def job(order: Amount) -> None:
    pay(order, once("price", quote, order), Card(1, "4242424242424242"), "tok_very_secret", [Later("pin_of_ada")])
    raise TimeoutError
"""


def test_a_name_for_type_checkers_hides_no_tool_and_shows_no_secret(monkeypatch):
    header = "" if sys.version_info >= (3, 14) else "from __future__ import annotations"
    shop = ModuleType("deferred_shop")
    monkeypatch.setitem(sys.modules, shop.__name__, shop)
    exec(header + PROGRAM, vars(shop))
    with Sandbox() as sandbox:
        for _ in range(2):
            with pytest.raises(TimeoutError):
                shop.job(7)
        sandbox.advance("1h")
        assert (shop.books, sandbox.incidents()) == ([1250, -1250], [])
        ledger = repr(sandbox.events())
    assert [each for each in ("1250", "4242424242424242", "tok_very_secret", "pin_of_ada") if each in ledger] == [
        "1250"
    ]
