"""A call that cannot be undone holds back the calls that it relies on, as a parcel does its payment."""

from contextlib import suppress

import pytest

from amends.producers import undo, workflow
from amends.schemas.commands import Phase
from amends.schemas.policy import Around, Policy
from amends.schemas.rules.versions import RULES_OF_0_9
from amends.testing import Sandbox
from amends.tools import KEY, compensable, irreversible, unclassified


class HasLeftError(Exception):
    pass


class Shop:
    """Its books are the names of the things that are in effect."""

    def __init__(self):
        self.books = set()

    def declare(self, name, *, is_stuck=False, **options):
        @compensable(f"{name}.make", label=f"the {name}", **options)
        def make(order: str = "", basis: str = "", *, key: str = KEY) -> dict:
            self.books.add(name)
            return {"id": f"{name}_00001", "basis": basis}

        @make.undo(arguments={"id": "output.id"}, refused_for_good_by=(HasLeftError,))
        def cancel(id: str, *, key: str = KEY) -> None:
            if is_stuck:
                raise HasLeftError(id)
            self.books.remove(name)

        return make


@pytest.fixture
def shop():
    return Shop()


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


def fulfil(shop, payment_options=None, **parcel_options):
    """Only the parcel, its payment and the payment's invoice belong together."""
    shop.declare("note")()
    invoice = shop.declare("invoice")()
    payment = shop.declare("payment", **payment_options or {})(basis=invoice["id"])
    shop.declare("contact")()
    shop.declare("parcel", is_stuck=True, **parcel_options)(basis=payment["id"])


HELD = {"invoice", "payment", "parcel"}


@pytest.mark.parametrize(
    ("decision", "left", "phase"),
    [
        ("accept-loss", HELD, Phase.CLOSED_WITH_LOSS),
        ("accept-harmless", {"parcel"}, Phase.CLOSED_WITH_LOSS),
        ("mark-undone", {"parcel"}, Phase.COMPENSATED),
    ],
)
def test_a_payment_waits_for_the_decision_on_its_parcel(sandbox, shop, decision, left, phase):
    with sandbox.failing_workflow():
        fulfil(shop)
    sandbox.advance("1d")
    (incident,) = sandbox.incidents()
    assert shop.books == HELD
    assert "also keeps payment.make (call 3), invoice.make (call 2) in effect" in incident.detail
    assert "- payment.make: waits for the decision on parcel.make, a later call that relies on it" in incident.detail
    assert sandbox.status().open_undos == 0, "an agent that waits for the rollback would hang"

    sandbox.decide(incident, decision)
    assert (shop.books, sandbox.phase(), sandbox.incidents()) == (left, phase, [])
    fate = "not undone: the loss was accepted" if "payment" in left else "undone"
    assert f"- payment.make: {fate}\n" in sandbox.status().story


@pytest.mark.parametrize(("shipped", "left"), [("7", {"payment", "parcel"}), ("8", {"parcel"})])
def test_a_shared_resource_holds_a_call_back(sandbox, shop, shipped, left):
    with sandbox.failing_workflow():
        shop.declare("payment", resources=["input.order"])("7")
        shop.declare("parcel", is_stuck=True, resources=["input.order"])(shipped)
    assert shop.books == left


@pytest.mark.parametrize(("field", "left"), [("id", {"payment"}), ("basis", set())])
def test_a_mail_holds_back_only_the_call_that_has_made_its_id(sandbox, shop, field, left):
    mail = irreversible("mail.send")(lambda text: None)
    with sandbox.failing_workflow():
        mail(shop.declare("payment")(basis="ada@example.com")[field])
    assert shop.books == left


def test_an_undeclared_tool_may_be_a_lookup_and_holds_nothing_back(sandbox, shop):
    look_up = unclassified("payments.look_up")(lambda payment: None)
    with sandbox.failing_workflow():
        look_up(shop.declare("payment")()["id"])
    assert (shop.books, [each.kind for each in sandbox.incidents()]) == (set(), ["unclassified"])


def test_a_payment_waits_for_every_call_that_relies_on_it(sandbox, shop):
    with sandbox.failing_workflow():
        fulfil(shop)
        irreversible("mail.send")(lambda text: None)("payment_00001")
    incidents = {each.tool_name: each for each in sandbox.incidents()}
    sandbox.decide(incidents["parcel.make"], "mark-undone")
    assert shop.books == HELD
    sandbox.decide(incidents["mail.send"], "accept-harmless")
    assert shop.books == {"parcel"}


@pytest.mark.parametrize(
    ("policy", "options", "before"),
    [
        (Policy(around_waiting=Around.GO_ON), {}, {"parcel"}),
        (None, {"around_waiting": "go_on"}, {"parcel"}),
        (Policy(around_waiting=Around.HALT), {}, {*HELD, "note", "contact"}),
    ],
)
def test_an_explicit_choice_replaces_the_default(sandbox, shop, policy, options, before):
    with suppress(KeyError), workflow("test", policy=policy):
        fulfil(shop, **options)
        raise KeyError
    sandbox.settle()
    assert shop.books == before
    sandbox.decide(*sandbox.incidents(), "accept-loss")
    assert shop.books == {"parcel"}


def test_a_run_from_before_the_upgrade_goes_on_around_the_parcel(sandbox, shop, monkeypatch):
    monkeypatch.setattr("amends.producers.flows.lifecycle.CURRENT_RULES", RULES_OF_0_9)
    with sandbox.failing_workflow():
        fulfil(shop)
    assert shop.books == {"parcel"}


def test_keeping_a_payment_needs_as_many_operators_as_its_own_loss(sandbox, shop):
    with sandbox.failing_workflow():
        fulfil(shop, {"second_person": ["accept_loss"]})
    sandbox.decide(*sandbox.incidents(), "accept-loss", by="ann")
    assert sandbox.phase() is Phase.TURNED
    sandbox.decide(*sandbox.incidents(), "accept-loss", by="bob")
    assert (shop.books, sandbox.phase()) == (HELD, Phase.CLOSED_WITH_LOSS)


def test_a_users_undo_does_not_refund_a_parcel_that_has_left(sandbox, shop):
    with workflow("test", undo_for="1h"):
        fulfil(shop)
    assert "Not undone yet: the invoice, the payment, the parcel." in undo("test").text()
    assert shop.books == HELD
    sandbox.decide(*sandbox.incidents(), "accept-loss")
    assert "stays in effect: the invoice, the payment, the parcel." in undo("test").text()
    assert shop.books == HELD


def test_a_users_undo_refunds_despite_a_receipt_that_is_declared_to_stay(sandbox, shop):
    with workflow("test", undo_for="1h"):
        irreversible("mail.send", pivot=False)(lambda text: None)(shop.declare("payment")()["id"])
    undo("test")
    assert (shop.books, sandbox.incidents()) == (set(), [])


def test_an_id_that_a_result_only_mentions_holds_nothing_back(shop, sandbox):
    @compensable("payment.make")
    def pay(*, key: str = KEY) -> dict:
        shop.books.add("payment")
        return {"id": "pay_00001", "customer": "cus_00001"}

    pay.undo(arguments={"id": "output.id"})(lambda id: shop.books.remove("payment"))
    welcome = irreversible("mail.send")(lambda customer: None)
    with sandbox.failing_workflow():
        welcome(pay()["customer"])
    assert shop.books == set()


def test_a_call_is_held_back_by_its_id_although_its_undo_takes_its_number(shop, sandbox):
    @compensable("payment.make")
    def pay(*, key: str = KEY) -> dict:
        shop.books.add("payment")
        return {"id": "pay_00001", "number": 7}

    pay.undo(arguments={"number": "output.number"})(lambda number: shop.books.remove("payment"))
    with sandbox.failing_workflow():
        shop.declare("parcel", is_stuck=True)(basis=pay()["id"])
    assert shop.books == {"payment", "parcel"}
