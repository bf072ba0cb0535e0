"""A call that found its effect already there is not taken for its creator, and no effect is undone twice."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from tests.support.sandbox_console import read_into_console

from amends.producers import workflow
from amends.producers.deduplication import tree_ids
from amends.schemas.facts import Decision, Origin, Party, Resolution
from amends.testing import Sandbox
from amends.tools import KEY, Absent, InUse, Present, Step, compensable, current_step
from amends.tools.errors import ContractError

REFUNDS = []


def refund(order: object) -> None:
    REFUNDS.append(order)


@pytest.fixture
def sandbox():
    REFUNDS.clear()
    with Sandbox() as sandbox:
        yield sandbox


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def get_or_create(orders, name="shop.order", new_id="order-{:06}".format, **options):
    @compensable(name, **options)
    def order(cart: str, note: str = "") -> dict[str, Any]:
        is_new = cart not in orders
        return {"id": orders.setdefault(cart, new_id(len(orders) + 1)), "created": is_new}

    order.undo(arguments={"order": "output.id"})(refund)
    return order


def test_a_call_that_found_anothers_order_has_nothing_to_undo(sandbox):
    order = get_or_create({"cart-1": "theirs-1"}, existed_when="output.created == `false`")
    with sandbox.failing_workflow():
        order("cart-1")
        order("cart-2")
    assert (REFUNDS, sandbox.phase(), kinds(sandbox)) == (["order-000002"], "COMPENSATED", [])


def labels_tool(labels, existed_when):
    @compensable("repo.label", idempotency="natural", existed_when=existed_when)
    def label(name: str) -> dict[str, bool]:
        added = name not in labels
        labels.add(name)
        return {"added": added}

    @label.capture
    def has_label(name: str) -> bool:
        return name in labels

    @label.undo(arguments={"name": "input.name"}, idempotency="natural", commutes=True)
    def unlabel(name: str) -> None:
        labels.discard(name)

    return label


@pytest.mark.parametrize("retries", [False, True])
def test_an_operator_decides_if_only_the_lost_response_showed_who_made_the_effect(sandbox, retries):
    labels = {"urgent"}
    label = labels_tool(labels, "output.added == `false`")
    sandbox.lose_answer(label)
    with sandbox.failing_workflow():
        with suppress(TimeoutError):
            label("urgent")
        if retries:
            label("urgent")
    assert (labels, kinds(sandbox)) == ({"urgent"}, ["undo_withheld"])
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (labels, sandbox.phase()) == (set(), "COMPENSATED")


def test_an_unclear_origin_does_not_disturb_a_success(sandbox):
    label = labels_tool(set(), "output.added == `false`")
    sandbox.lose_answer(label)
    with workflow("test"):
        with suppress(TimeoutError):
            label("urgent")
        label("urgent")
    assert (sandbox.phase(), kinds(sandbox)) == ("SUCCEEDED", [])


@pytest.mark.parametrize("before", [set(), {"urgent"}])
def test_a_before_image_shows_the_origin_even_if_the_response_is_lost(sandbox, before):
    labels = set(before)
    label = labels_tool(labels, "captured")
    sandbox.lose_answer(label)
    with sandbox.failing_workflow():
        with suppress(TimeoutError):
            label("urgent")
        label("urgent")
    assert (labels, sandbox.phase()) == (before, "COMPENSATED")


@pytest.mark.parametrize(
    ("origin", "refunds", "incidents"),
    [("own", ["order-1"], []), ("existed", [], []), ("unclear", [], ["undo_withheld"])],
)
def test_a_probe_says_who_made_the_effect(sandbox, origin, refunds, incidents):
    order = get_or_create({})
    order.probe(lambda: Present({"id": "order-1"}, origin=origin))
    sandbox.lose_answer(order)
    with sandbox.failing_workflow(), suppress(TimeoutError):
        order("cart-1")
    assert (REFUNDS, kinds(sandbox)) == (refunds, incidents)


@pytest.mark.parametrize("new_id", ["order-{:06}".format, int, str])
def test_two_calls_that_return_one_id_are_undone_once(sandbox, new_id):
    order = get_or_create({}, new_id=new_id)
    with sandbox.failing_workflow():
        order("cart-a", "first")
        order("cart-a", "second")
        order("cart-b")
    assert (sorted(REFUNDS), sandbox.phase()) == ([new_id(1), new_id(2)], "COMPENSATED")


def test_two_tools_that_share_an_undo_run_it_once(sandbox):
    orders = {}
    with sandbox.failing_workflow():
        get_or_create(orders, "shop.order")("cart-a")
        get_or_create(orders, "shop.reorder")("cart-a")
    assert REFUNDS == ["order-000001"]


def test_a_rollback_to_a_savepoint_keeps_an_order_from_before_it(sandbox):
    order = get_or_create({})
    with workflow("test") as wf:
        order("cart-a", "first")
        wf.savepoint("ordered")
        order("cart-a", "second")
        wf.undo_to("ordered")
    assert (REFUNDS, sandbox.phase()) == ([], "SUCCEEDED")


def test_an_id_that_comes_back_after_its_undo_needs_an_operator(sandbox):
    order = get_or_create({})
    with sandbox.failing_workflow() as wf:
        wf.savepoint("start")
        order("cart-a", "first")
        wf.undo_to("start")
        order("cart-a", "second")
    assert (REFUNDS, kinds(sandbox)) == (["order-000001"], ["undo_withheld"])


@pytest.mark.parametrize(
    ("given", "left", "incidents"), [("acct_1001", 0, []), ("kim@example.test", 10, ["undo_withheld"])]
)
def test_equal_credits_are_both_reversed_unless_the_service_supplied_the_account(sandbox, given, left, incidents):
    balance = [0]

    @compensable("bank.credit")
    def credit(to: str, cents: int) -> dict[str, Any]:
        balance[0] += cents
        return {"account": "acct_1001", "cents": cents}

    @credit.undo(arguments={"account": "output.account", "cents": "output.cents"})
    def debit(account: str, cents: int) -> None:
        balance[0] -= cents

    with sandbox.failing_workflow():
        credit(given, 10)
        credit(given, 10)
    assert (balance, kinds(sandbox)) == ([left], incidents)


def test_an_undo_that_finds_its_target_in_use_runs_only_when_it_is_forced(sandbox):
    customers = {}

    @compensable("crm.create")
    def create(name: str) -> str:
        customers[name] = []
        return name

    @create.undo(arguments={"name": "output"})
    def delete(name: str) -> InUse | None:
        if customers[name] and not current_step().forced:
            return InUse(f"{name} has a subscription")
        del customers[name]
        return None

    with sandbox.failing_workflow():
        create("kim")
        customers["kim"].append("sold by another service")
    sandbox.decide(sandbox.incidents()[0], "retry")
    (incident,) = sandbox.incidents()
    assert (incident.kind, "kim has a subscription" in incident.detail, list(customers)) == (
        "changed_since",
        True,
        ["kim"],
    )
    sandbox.decide(incident, "undo-anyway")
    assert (customers, sandbox.phase()) == ({}, "COMPENSATED")


@pytest.mark.parametrize(
    ("answer", "refunds", "incidents"),
    [
        (Present({"id": "order-1"}), ["order-1"], []),
        (Present({"no": "id"}), [], ["arguments_missing"]),
        (Absent(), [], ["contradiction", "arguments_missing"]),
        (None, [], ["arguments_missing"]),
    ],
)
def test_the_probe_is_asked_for_an_id_that_a_success_lacks(sandbox, answer, refunds, incidents):
    @compensable("shop.order", idempotency="neither")
    def order(cart: str, key: str = KEY) -> dict[str, Any]:
        return {"status": "created"}

    order.undo(arguments={"order": "output.id"})(refund)

    @order.probe
    def find(step: Step):
        return answer

    with sandbox.failing_workflow():
        order("cart-1")
    assert (REFUNDS, sorted(kinds(sandbox))) == (refunds, sorted(incidents))


def nested(depth):
    return [nested(depth - 1)] if depth else 1


@pytest.mark.parametrize(
    ("value", "expression"),
    [(object(), "to_string(output.x)"), ({"a": object()}, "to_string(output.x)"), (nested(99), "{a: output.x}")],
)
def test_a_placeholder_never_reaches_an_undo(sandbox, value, expression):
    order = compensable("shop.order")(lambda: {"x": value})
    order.undo(arguments={"order": expression})(refund)
    with sandbox.failing_workflow():
        order()
    assert (REFUNDS, kinds(sandbox)) == ([], ["arguments_missing"])


@pytest.mark.parametrize("result", ["ok", "Booked your seat.", 1, 200])
def test_a_constant_result_is_not_taken_for_an_id(sandbox, result):
    reserve = compensable("seats.reserve")(lambda seat: result)

    @reserve.undo()
    def release(step: Step) -> None:
        REFUNDS.append(step.input["seat"])

    with sandbox.failing_workflow():
        reserve("a")
        reserve("b")
    assert (REFUNDS, sandbox.phase()) == (["b", "a"], "COMPENSATED")


@pytest.mark.parametrize(("field", "incidents"), [("cart_id", ["undo_withheld"]), ("id", [])])
def test_an_operator_decides_if_the_same_id_may_be_that_of_a_container(sandbox, field, incidents):
    add = compensable("cart.add")(lambda sku: {field: "cart-000001"})
    add.undo(arguments={"cart": f"output.{field}", "sku": "input.sku"})(lambda cart, sku: REFUNDS.append(sku))
    with sandbox.failing_workflow():
        add("tea")
        add("tea")
    assert (REFUNDS, kinds(sandbox)) == (["tea"], incidents)


def test_an_id_that_happens_to_equal_a_quantity_is_still_undone_once(sandbox):
    order = compensable("shop.order")(lambda cart, quantity: {"id": 1})
    order.undo(arguments={"order": "output.id"})(refund)
    with sandbox.failing_workflow():
        order("cart-a", 1)
        order("cart-a", 1)
    assert (REFUNDS, sandbox.phase()) == ([1], "COMPENSATED")


def test_an_order_that_an_earlier_call_found_already_there_is_not_undone_for_a_later_one(sandbox):
    order = get_or_create({"cart-1": "theirs-1"}, existed_when="output.created == `false`")
    order.probe(lambda: Present({"id": "theirs-1"}))
    with sandbox.failing_workflow(), suppress(TimeoutError):
        order("cart-1", "first")
        sandbox.lose_answer(order)
        order("cart-1", "second")
    assert (REFUNDS, sandbox.phase()) == ([], "COMPENSATED")


@pytest.mark.parametrize(
    ("found", "refunds", "incidents"), [({}, ["order-1"], []), ({"created": False}, [], ["undo_withheld"])]
)
def test_a_probes_output_never_proves_that_the_effect_existed_before(sandbox, found, refunds, incidents):
    order = get_or_create({}, existed_when="!(output.created)")
    order.probe(lambda: Present({"id": "order-1", **found}))
    sandbox.lose_answer(order)
    with sandbox.failing_workflow(), suppress(TimeoutError):
        order("cart-1")
    assert (REFUNDS, kinds(sandbox)) == (refunds, incidents)


def test_an_undo_that_was_withheld_after_its_command_keeps_its_key_when_the_answer_is_lost(sandbox):
    order = compensable("shop.order")(lambda cart: None)

    @order.undo(arguments={"cart": "input.cart"})
    def cancel(cart: str, key: str = KEY) -> None:
        REFUNDS.append(key)

    processor, commands = sandbox._parts.processor, []
    submit, processor.on_command = processor.on_command, commands.append
    with suppress(ZeroDivisionError), workflow("test"):
        order("cart-1")
        raise ZeroDivisionError
    step_id = commands[0].entries[0].step_id
    processor.append(Resolution("test", Decision.PRESENT, Party.COMPENSATOR, "probe", step_id, origin=Origin.UNCLEAR))
    assert kinds(sandbox) == ["undo_withheld"]
    sandbox.lose_undo_answer(order)
    processor.on_command = submit
    submit(commands[0])
    sandbox.settle()
    sandbox.decide(sandbox.incidents()[0], "undo-anyway")
    assert (len(REFUNDS), len(set(REFUNDS)), sandbox.phase()) == (2, 1, "COMPENSATED")


def test_an_order_that_is_made_again_under_an_id_that_an_earlier_call_found_is_not_skipped(sandbox):
    orders = {"cart-1": "order-000001"}
    order = get_or_create(orders, existed_when="output.created == `false`")
    with sandbox.failing_workflow():
        order("cart-1", "first")
        orders.clear()
        order("cart-1", "second")
    assert REFUNDS == ["order-000001"]


@pytest.mark.parametrize("parent_fails", [False, True])
def test_a_child_that_receives_its_parents_order_does_not_refund_it(sandbox, parent_fails):
    order = get_or_create({})
    with sandbox.failing_workflow() if parent_fails else workflow("test"):
        order("cart-a")
        with suppress(LookupError), workflow("child"):
            order("cart-a")
            raise LookupError
    sandbox.settle()
    assert (REFUNDS, [each.kind for each in sandbox.incidents("child")]) == (
        ["order-000001"] * parent_fails,
        ["undo_withheld"],
    )


@pytest.mark.parametrize(("child_tool", "earlier_orders"), [("shop.find_order", 0), ("shop.order", 3)])
def test_a_child_keeps_its_parents_order_after_many_ids_or_through_another_tool(
    sandbox, monkeypatch, child_tool, earlier_orders
):
    monkeypatch.setattr(tree_ids, "IDS_MAX", 2)
    orders = {}
    tools = {name: get_or_create(orders, name) for name in {"shop.order", child_tool}}
    with workflow("test"):
        for cart in (*map(str, range(earlier_orders)), "a"):
            tools["shop.order"](f"cart-{cart}")
        with suppress(LookupError), workflow("child"):
            tools[child_tool]("cart-a")
            raise LookupError
    sandbox.settle()
    assert (REFUNDS, [each.kind for each in sandbox.incidents("child")]) == ([], ["undo_withheld"])


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ({"existed_when": "output.created =="}, "not valid JMESPath"),
        ({"existed_when": "body.created"}, "must start from input or captured or output"),
        ({"destroys_data": "input.town"}, "no argument 'town'"),
    ],
)
def test_a_wrong_condition_is_refused_when_the_tool_is_declared(option, message):
    def book(city: str) -> dict[str, Any]:
        return {"city": city}

    with pytest.raises(ContractError, match=rf"test_found_effects\.py:\d+: .*{message}"):
        compensable("desk.book", **option)(book)


@pytest.mark.parametrize("found", ["before it was made", "while it was there", "after it was undone"])
def test_the_console_reports_only_the_removal_of_the_label_that_another_workflow_found(sandbox, found):
    labels = set()
    label = labels_tool(labels, "output.added == `false`")

    def find(when):
        sandbox.advance("5s")
        if when == found:
            was_there = bool(labels)
            labels.add("bug")
            with workflow("finder"):
                label("bug")
            if not was_there:
                labels.clear()
        sandbox.advance("5s")

    find("before it was made")
    with workflow("maker"):
        label("bug")
    find("while it was there")
    sandbox.roll_back("maker")
    find("after it was undone")
    with read_into_console(sandbox) as store:
        lost = [(each.workflow_id, each.undone_by) for each in store.lost_effects(sandbox.now_ms)]
    assert (labels, lost) == (set(), [("finder", "maker")] if found == "while it was there" else [])
