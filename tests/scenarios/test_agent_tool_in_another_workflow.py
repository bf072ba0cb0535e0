"""A rollback does not repeat an undo that the agent has made in a parent, child or sibling workflow."""

from __future__ import annotations

from contextlib import suppress
from contextvars import Context

import pytest

from amends.producers import workflow
from amends.producers.deduplication import tree_undos
from amends.schemas.contract import Around
from amends.schemas.policy import Policy
from amends.testing import AgentKilled, Sandbox
from amends.tools import compensable, irreversible


class BrokenError(Exception):
    pass


class Shop:
    """Counts charges and refunds. `charge_id` is undone by one id, and `charge` by an order and an amount."""

    def __init__(self):
        self.charges, self.refunds, self.is_closed = [], [], False

        @compensable("shop.charge")
        def charge(order: str, amount: int = 10) -> None:
            self.charges.append(order)

        @charge.undo(arguments={"order": "input.order", "amount": "input.amount"}, agent_tool="shop.refund")
        def undo_charge(order: str, amount: int) -> None:
            self.refunds.append(order)

        @compensable("shop.charge_id")
        def charge_id(order: str) -> str:
            self.charges.append(order)
            return order

        @charge_id.undo(arguments={"order": "output"}, agent_tool="shop.refund")
        def undo_charge_id(order: str) -> None:
            self.refunds.append(order)

        @irreversible("shop.refund", refused_by=(PermissionError,))
        def refund(order: str, amount: int = 10) -> None:
            if self.is_closed:
                raise PermissionError
            self.refunds.append(order)

        @compensable("shop.reserve")
        def reserve(order: str) -> None:
            self.charges.append(order)

        @reserve.undo(arguments={"order": "input.order"}, agent_tool="shop.release")
        def undo_reserve(order: str) -> None:
            self.refunds.append(order)

        @compensable("shop.release")
        def release(order: str) -> None:
            self.refunds.append(order)

        @release.undo(arguments={"order": "input.order"})
        def undo_release(order: str) -> None:
            self.charges.append(order)

        self.charge, self.charge_id, self.refund = charge, charge_id, refund
        self.reserve, self.release = reserve, release

    def run(self, script, name="parent"):
        """Make calls such as "charge 1". A list is the script of a child workflow."""
        for number, each in enumerate(script):
            if isinstance(each, list):
                with workflow(f"{name}.{number}"):
                    self.run(each, f"{name}.{number}")
            else:
                tool, order = each.split()
                getattr(self, tool).options(call_id=str(number))(f"order-{order}")

    def is_even(self):
        return bool(self.charges) and sorted(self.refunds) == sorted(self.charges)


@pytest.fixture
def sandbox():
    with Sandbox() as sandbox:
        yield sandbox


@pytest.fixture
def shop(sandbox):
    return Shop()


def undos_for_operator(sandbox):
    return [each.workflow_id for each in sandbox.incidents() if each.kind == "undo_failed"]


def apart(function):
    """Run a function outside the current workflow's context, so that its workflows share nothing in memory."""
    return Context().run(function)


SCRIPTS = {
    "by the parent": [["charge 1", "charge 2"], "refund 1"],
    "by a child": ["charge 1", "charge 2", ["refund 1"]],
    "by a sibling": [["charge 1", "charge 2"], ["refund 1"]],
    "two levels up": [[["charge 1", "charge 2"]], "refund 1"],
    "two levels down": ["charge 1", "charge 2", [["refund 1"]]],
    "by a cousin": [[["charge 1", "charge 2"]], [["refund 1"]]],
}


@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
def test_a_charge_that_a_relative_has_refunded_is_not_refunded_again(sandbox, shop, script):
    with sandbox.failing_workflow("parent"):
        shop.run(script)
    assert shop.is_even()
    assert not undos_for_operator(sandbox)


@pytest.mark.parametrize("script", SCRIPTS.values(), ids=SCRIPTS)
def test_an_operator_decides_after_a_kill_during_the_refund(sandbox, shop, script):
    sandbox.kill_in(shop.refund)
    with pytest.raises(AgentKilled), workflow("parent"):
        shop.run(script)
    sandbox.settle()
    assert shop.is_even()


@pytest.mark.parametrize(
    "script",
    [
        [["charge 1"], ["charge 1"], "refund 1"],
        [["charge 1"], "charge 1", "refund 1"],
        ["charge 1", ["charge 1"], ["refund 1"]],
        ["charge 1", ["charge 1", "refund 1"]],
        [["charge 1", "charge 1"], "refund 1"],
        [["charge 1", "charge 1"], "refund 1", ["refund 1"]],
        [["charge 1"], "refund 1", ["charge 1"]],
        ["charge 1", ["refund 1"], "charge 1"],
        ["charge 1", ["refund 1", "charge 1"], ["refund 1"]],
        [["reserve 1"], "release 1"],
        ["reserve 1", ["release 1"]],
        [["reserve 1"], ["release 1"]],
    ],
    ids=str,
)
def test_a_refund_counts_for_one_charge_and_only_while_it_is_in_effect(sandbox, shop, script):
    with sandbox.failing_workflow("parent"):
        shop.run(script)
    assert shop.is_even()
    assert not undos_for_operator(sandbox)


@pytest.mark.parametrize(("tool", "left"), [("charge_id", []), ("charge", ["service"])])
@pytest.mark.parametrize("service_refunds", [False, True])
def test_a_service_and_its_caller_refund_once(sandbox, shop, tool, left, service_refunds):
    charges, refunds = [f"{tool} 1", f"{tool} 2"], ["refund 1"]

    def serve():
        with workflow("service", parent=reference):
            shop.run(refunds if service_refunds else charges)

    with sandbox.failing_workflow("parent") as parent:
        reference = parent.reference()
        shop.run(charges if service_refunds else [])
        apart(serve)
        shop.run([] if service_refunds else refunds)
    assert shop.is_even()
    assert undos_for_operator(sandbox) == (["parent"] if left and service_refunds else left)


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize("end", ["parent fails", "pause expires", "kill"])
def test_the_charge_of_a_paused_child_is_refunded_once(sandbox, shop, end, is_refused):
    shop.is_closed = is_refused
    if end == "kill":
        sandbox.kill_in(shop.refund, after_effect=not is_refused)
    with suppress(BrokenError, AgentKilled), workflow("parent"):
        with workflow("child") as child:
            shop.run(["charge 1", "charge 2"])
            child.pause("a question", "10s")
        with suppress(PermissionError):
            shop.refund("order-1")
        if end == "pause expires":
            sandbox.advance("20s")
            assert shop.is_even()
            assert undos_for_operator(sandbox) == ([] if is_refused else ["child"])
        raise BrokenError
    sandbox.settle()
    if end == "kill":
        assert shop.refunds == (["order-2"] if is_refused else ["order-1", "order-2"])
        assert undos_for_operator(sandbox) == ["child"]
    else:
        assert shop.is_even()
        assert not undos_for_operator(sandbox)


def test_an_operator_who_rolls_back_only_the_child_decides_and_can_still_run_the_undo(sandbox, shop):
    with workflow("parent"):
        shop.run([["charge 1", "charge 2"], "refund 1"])
    assert not sandbox.incidents()
    sandbox.roll_back("parent.0")
    assert shop.is_even()
    (incident,) = sandbox.incidents()
    sandbox.decide(incident, "retry")
    assert shop.refunds == ["order-1", "order-2", "order-1"]


@pytest.mark.parametrize("refunds", [["refund 1"], [["refund 1"]]], ids=["parent", "sibling"])
@pytest.mark.parametrize("charger", ["child", "grandchild", "paused child"])
def test_a_refund_after_a_resume_is_not_repeated_when_only_the_child_is_rolled_back(sandbox, shop, charger, refunds):
    charges = ["charge 1", "charge 2"]
    with workflow("parent") as parent:
        with workflow("child") as child:
            shop.run([charges] if charger == "grandchild" else charges, "child")
            if charger == "paused child":
                child.pause("a question", "10s")
        parent.pause("a question", "1h")
    with workflow("parent", on_existing="resume") as parent:
        shop.run(refunds)
        parent.pause("another question", "1h")
    sandbox.advance("20s") if charger == "paused child" else sandbox.roll_back("child")
    assert shop.is_even()
    assert undos_for_operator(sandbox) == ["child.0" if charger == "grandchild" else "child"]


@pytest.mark.parametrize("refunded", ["by the parent", "two levels up"])
def test_a_rollback_that_halts_at_the_refund_does_not_let_a_child_repeat_it(sandbox, shop, refunded):
    with suppress(BrokenError), workflow("parent", policy=Policy(before_irreversible=Around.HALT)):
        shop.run(SCRIPTS[refunded])
        raise BrokenError
    sandbox.settle()
    assert shop.refunds == ["order-1"]
    sandbox.roll_back("parent.0")
    assert shop.is_even()


def test_an_operator_decides_after_a_partial_refund(sandbox, shop):
    with sandbox.failing_workflow("parent"):
        shop.run([["charge 1", "charge 2"]])
        shop.refund("order-1", 4)
    assert shop.refunds == ["order-1", "order-2"]
    assert undos_for_operator(sandbox) == ["parent.0"]


def test_an_operator_decides_if_it_is_unclear_which_of_two_equal_charges_was_refunded(sandbox, shop):
    with sandbox.failing_workflow("parent"):
        shop.run(["charge 1", ["refund 1"], ["charge 1"], "refund 1"])
    assert shop.is_even()
    assert undos_for_operator(sandbox) == ["parent.2"]


def test_a_refund_outlasts_a_rollback_to_a_savepoint(sandbox, shop):
    with sandbox.failing_workflow("parent") as parent:
        shop.run(["charge 1", "charge 2"])
        parent.savepoint("paid")
        shop.run([["refund 1"]])
        parent.undo_to("paid")
    assert shop.is_even()


def test_a_refund_that_a_rollback_to_a_savepoint_has_counted_does_not_count_again(sandbox, shop):
    with sandbox.failing_workflow("parent") as parent:
        shop.run(["charge 1"])
        parent.savepoint("paid")
        shop.run([["charge 1"], "refund 1"])
        parent.undo_to("paid")
    assert shop.is_even()


def test_more_refunds_than_a_request_can_list_are_not_repeated(sandbox, shop):
    with sandbox.failing_workflow("parent"):
        shop.run([["charge 0", "reserve 99"], *(f"refund {order}" for order in range(70))])
    assert (shop.refunds.count("order-0"), shop.refunds.count("order-99")) == (1, 1)


@pytest.mark.parametrize("charger", ["remote child", "remote grandchild", "parent of a remote child", ""])
def test_an_undo_that_a_relative_could_make_unnoticed_is_reported_once(shop, caplog, charger):
    tree_undos._log_warning.cache_clear()
    charges = ["charge 1", "charge 2"]

    def serve():
        with workflow("service", parent=reference):
            shop.run(charges if charger == "remote child" else [charges], "service")

    with suppress(BrokenError), workflow("parent") as parent:
        with workflow("child"):
            shop.run(charges)
        if "remote" in charger:
            reference = parent.reference()
            apart(serve) if charger.startswith("remote") else shop.run(charges)
        raise BrokenError
    assert caplog.text.count("the undo of shop.charge may be repeated") == bool(charger)
