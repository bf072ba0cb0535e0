"""What protects a payment whose tool declares neither `guards` nor `key_ttl`."""

from __future__ import annotations

import contextlib

import pytest

import amends
from amends.tools.errors import ContractError, OutcomeUnknown
from amends.tools.overrides.from_data import contract_from

DAY_MS = 86_400_000
type Objection = amends.InUse | amends.StillThere


class Bank:
    """Moves money once for each key that it remembers."""

    def __init__(self):
        self.moves = []
        self.keys = set()

    def pay(self, key, cents):
        if key not in self.keys:
            self.keys.add(key)
            self.moves.append(cents)
        return "pay_00000001"


@pytest.fixture
def bank():
    return Bank()


def declare_charge(bank, undo_options=None, **options):
    @amends.compensable("payments.charge", **options)
    def charge(cents: int, *, key: str = amends.KEY) -> str:
        return bank.pay(key, cents)

    @charge.undo(arguments={"cents": "input.cents"}, **(undo_options or {}))
    def refund(cents: int, *, key: str = amends.KEY) -> None:
        bank.pay(key, -cents)

    return charge


def list_kinds(sandbox):
    return [incident.kind for incident in sandbox.incidents()]


@pytest.mark.parametrize("has_support_refunded", [True, False])
def test_a_payment_is_refunded_once(bank, has_support_refunded):
    charge = declare_charge(bank)

    @charge.verify
    def is_refunded():
        return amends.Undone() if -100 in bank.moves else amends.StillThere()

    with amends.Sandbox() as sandbox:
        with sandbox.failing_workflow():
            charge(100)
            if has_support_refunded:
                bank.pay("support", -100)
        sandbox.advance("1h")
        assert (bank.moves, list_kinds(sandbox)) == ([100, -100], [])


def plain() -> amends.Undone | amends.StillThere: ...
def objecting() -> amends.InUse | amends.StillThere: ...
def objecting_by_alias() -> Objection: ...


@pytest.mark.parametrize(
    ("idempotency", "handler", "options", "guards"),
    [
        ("neither", plain, {}, True),
        ("key", plain, {"guards": False}, False),
        ("natural", plain, {}, False),
        ("natural", plain, {"guards": True}, True),
        ("natural", objecting, {}, True),
        ("natural", objecting_by_alias, {}, True),
        ("natural", objecting, {"guards": False}, False),
    ],
)
def test_a_verify_guards_unless_a_needless_undo_is_harmless(idempotency, handler, options, guards):
    declared = amends.contract("charge", effect="compensable")
    declared.verify(**options)(handler)  # before the undo, on which the rule depends

    @declared.undo(idempotency=idempotency)
    def refund(*, key: str = amends.KEY) -> None: ...

    assert declared.tool.contract.verify.guards is guards


def test_an_override_can_turn_a_guard_off(bank):
    charge = declare_charge(bank)
    charge.verify(plain)
    assert not contract_from("payments.charge", {"verify": {"guards": False}}, over=charge.tool.contract).verify.guards


def test_a_request_that_could_never_allow_the_undo_does_not_guard_by_default(bank):
    request = {"http": {"method": "GET", "url": "{base}/refunds"}, "credentials": "bank", "undone_when": 200}
    contract = contract_from("payments.charge", {"verify": request}, over=declare_charge(bank).tool.contract)
    assert not contract.verify.guards


@pytest.mark.parametrize(
    ("verify", "message"), [({"guards": True}, "Add still_there_when"), ({"guards": "no"}, "must be True or False")]
)
def test_a_guard_that_cannot_work_is_refused(bank, verify, message):
    request = {"http": {"method": "GET", "url": "{base}/refunds"}, "credentials": "bank", "undone_when": 200}
    with pytest.raises(ContractError, match=message):
        contract_from("payments.charge", {"verify": request | verify}, over=declare_charge(bank).tool.contract)


@pytest.mark.parametrize(
    ("options", "pause", "is_forgotten", "kinds"),
    [({}, "23h", False, []), ({}, "2d", True, ["unknown"]), ({"key_ttl": "30d"}, "2d", False, [])],
)
def test_a_resumed_payment_is_paid_once(bank, options, pause, is_forgotten, kinds):
    charge = declare_charge(bank, **options)
    with amends.Sandbox() as sandbox:
        sandbox.lose_answer(charge)
        with amends.workflow("order-7") as order:
            with contextlib.suppress(Exception):
                charge(100)
            order.pause("waiting for the customer", lasting="3d")
        sandbox.advance(pause)
        if is_forgotten:
            bank.keys.clear()
        with contextlib.suppress(OutcomeUnknown), amends.workflow("order-7", on_existing="resume_only"):
            charge(100)
        sandbox.advance("1h")
        assert (bank.moves, list_kinds(sandbox)) == ([100], kinds)


def test_the_key_of_an_undo_lasts_from_its_own_first_use(bank):
    charge = declare_charge(bank)
    with amends.Sandbox() as sandbox:
        with amends.workflow("order-7", undo_for="14d"):
            charge(100)
        sandbox.advance("13d")
        sandbox.lose_undo_answer(charge)
        amends.undo("order-7")
        sandbox.advance("1h")
        assert (bank.moves, list_kinds(sandbox)) == ([100, -100], [])


def test_a_key_that_is_declared_as_data_lasts_a_day():
    request = {"method": "POST", "url": "{base}/refunds", "headers": {"Idempotency-Key": "{key}"}}
    entry = {"effect": "compensable", "idempotency": "key", "undo": {"http": request, "credentials": "bank"}}
    contract = contract_from("payments.charge", entry)
    assert (contract.call.key_ttl_ms, contract.undo.key_ttl_ms) == (DAY_MS, DAY_MS)

    longer = contract_from("payments.charge", {"key_ttl": "30d"}, over=contract)
    assert contract_from("payments.charge", {"idempotency": "key"}, over=longer).call.key_ttl_ms == 30 * DAY_MS
