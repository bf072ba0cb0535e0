"""Since Python 3.14, a module needs no `__future__` import to name what only a type checker imports."""

import sys
from contextlib import nullcontext, suppress
from types import ModuleType

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import ContractError

PROGRAM = """
import functools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from pydantic import BaseModel, SecretStr

from amends.producers import once, workflow
from amends.tools import KEY, Secret, Step, compensable

if TYPE_CHECKING:
    from amends.tools import NotRecorded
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


LATE_CLASSES = """
@compensable("order")
def order(line: Line, pin: Pin) -> Line:
    books.append(line.cents)
    return line

@order.undo(arguments={"line": "output"})
def cancel(line: Line, key: str = KEY) -> None:
    books.append(-line.cents)

@workflow.run("login", remember_for="1h")
def log_in() -> Latest:
    return Latest("pin_of_ada")

@workflow.run("echo", remember_for="1h")
def echo(pin: Pin) -> str:
    return pin

@compensable("quoted")
def quoted(pins: list["Pin"]) -> None: ...

@compensable("sign_in")
def sign_in(login: Login) -> None:
    raise ValueError(f"wrong password {login.password.get_secret_value()}")

@compensable("sign_in_unseen")
def sign_in_unseen(login: Amount) -> None:
    sign_in.__wrapped__(login)

@compensable("connect")
def connect(token: Annotated[object, NotRecorded]) -> None: ...

def declare_locally():
    Token = Annotated[str, Secret]

    @compensable("local")
    def local(cents: Amount, token: Token) -> None: ...

    return local

@compensable("lock")
def lock(later: Latest) -> None: ...

@compensable("block")
def block(card: Card) -> Card:
    return card

@block.undo(arguments={"card": "output"})
def unblock(card: Card, key: str = KEY) -> None: ...

@lock.undo(arguments={"pin": "input.later.pin"})
def unlock(pin: str, key: str = KEY) -> None: ...

class Latest(Later): ...

class Login(BaseModel):
    password: SecretStr

@dataclass
class Line:
    cents: int

type Pin = Annotated[str, Secret]
"""


@pytest.fixture
def shop(monkeypatch):
    header = "" if sys.version_info >= (3, 14) else "from __future__ import annotations"
    module = ModuleType("deferred_shop")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(header + PROGRAM + LATE_CLASSES, vars(module))
    return module


def test_a_class_may_be_defined_below_its_tool(shop):
    with Sandbox() as sandbox:
        for _ in range(2):
            with suppress(TimeoutError), workflow("job", retry_within="30m"):
                assert shop.order(shop.Line(700), "pin_of_ada") == shop.Line(700)
                raise TimeoutError
        sandbox.advance("1h")
        assert (shop.books, sandbox.incidents(), "pin_of_ada" in repr(sandbox.events())) == ([700, -700], [], False)


def test_check_names_a_handler_whose_class_is_never_imported(shop):
    advice = [text for tool in (shop.pay, shop.order) for text in tool.tool.problems() if "TYPE_CHECKING" in text]
    assert [text.partition(" as its")[0] for text in advice] == ["a handler of pay cannot get cents"]


def test_check_names_a_handler_whose_class_has_such_a_field(shop):
    assert any("a handler of block cannot get card" in text for text in shop.block.tool.problems())


SECRET_USES = {
    "a job's result": lambda shop: shop.log_in(),
    "a job's argument": lambda shop: shop.echo("pin_of_ada"),
    "a quoted alias": lambda shop: shop.quoted(["pin_of_ada"]),
    "an unknown mark": lambda shop: shop.connect("pin_of_ada"),
    "an error": lambda shop: shop.sign_in(shop.Login(password="pin_of_ada")),
    "an error and an unknown class": lambda shop: shop.sign_in_unseen(shop.Login(password="pin_of_ada")),
}
if sys.version_info >= (3, 14):  # as text, a local name cannot be evaluated
    SECRET_USES["a local alias"] = lambda shop: shop.declare_locally()(5, "pin_of_ada")


@pytest.mark.parametrize("use", SECRET_USES)
def test_a_late_secret_stays_out_of_the_ledger(shop, use):
    with Sandbox() as sandbox:
        with suppress(ValueError), nullcontext() if "job" in use else workflow("outer"):
            SECRET_USES[use](shop)
        ledger = repr(sandbox.events())
    assert ("STARTED" in ledger, "pin_of_ada" in ledger) == (True, False)


def test_an_undo_that_reads_a_part_of_a_late_secret_is_refused_before_the_call(shop):
    with pytest.raises(ContractError, match="reads a secret"):
        _ = shop.lock.tool.contract


def test_a_name_for_type_checkers_hides_no_tool_and_shows_no_secret(shop):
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
