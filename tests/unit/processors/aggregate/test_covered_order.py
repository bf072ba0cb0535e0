"""Guarantee 3 with covering undos: a step stays until the covered steps that depend on it are undone."""

from __future__ import annotations

import random
from typing import Any

import pytest
from tests.support.call_counter import Calls
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.plan_builders import begin, book, booking, commanded, covering, did, fail, ids, ledger

from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.planning.batches import EXAMINED_MAX
from amends.schemas.attributes.undos import HAS_KEY, PROVISIONAL
from amends.schemas.commands import UndoCommand
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import Decision, StepStatus, UndoStatus
from amends.schemas.rules.data_flow import RULES

ITEM, ITEM_WITHOUT_UNDO = contract_of("item"), contract_of("item", undo=None)


def shopped(*calls: str, item: Contract = ITEM, undo: Idempotency = Idempotency.KEY, **fields: object) -> Ledger:
    """A workflow that failed after these calls, each its name and those that it was built on: "item cart product"."""
    on = ledger()
    on.start()
    declared = {"item": item, "cart": covering("cart", "item", undo=undo), "shop": covering("shop", "cart")}
    for name, *bases in map(str.split, calls):
        tool = name.rstrip("0123456789")
        did(on, name, [f"for-{name}", *bases], [name], contract=declared.get(tool) or contract_of(tool), **fields)
    fail(on)
    return on


def undo_all(on: Ledger, chance: random.Random) -> dict[str, int]:
    """Carry out what is commanded, the runs in any order; return with which undo each step was gone."""
    gone: dict[str, int] = {}
    while heads := [left[0] for run in commanded(on) if (left := [name for name in run if name not in gone])]:
        count = len(gone)
        on.undone(chance.choice(heads))
        for step in on.workflow.steps:
            if step.undo is not None and step.undo.state in CLOSED_UNDO:
                gone.setdefault(step.step_id, count)
    assert (on.phase, on.incidents()) == ("COMPENSATED", {})
    return gone


@pytest.mark.parametrize(
    ("calls", "item"),
    [(("product", "cart"), ITEM), (("product", "cart"), ITEM_WITHOUT_UNDO), (("cart", "product"), ITEM_WITHOUT_UNDO)],
)
def test_the_dependency_of_a_covered_step_waits_for_the_covering_undo(calls: tuple[str, ...], item: Contract) -> None:
    on = shopped("other", *calls, "item cart product", item=item)
    assert commanded(on) == [["cart"], ["other"]]
    on.undone("cart")
    assert commanded(on)[-1] == ["product"]


@pytest.mark.parametrize(("item", "alone"), [(ITEM, ["item2"]), (ITEM_WITHOUT_UNDO, [])])
def test_without_resources_a_covered_step_keeps_the_reverse_order_if_it_can(item: Contract, alone: list[str]) -> None:
    on = shopped("cart", "item1 cart", "other", "item2 cart", item=item, touches=())
    assert commanded(on) == [[*alone, "other", "cart"]]


@pytest.mark.parametrize("last_status", [UndoStatus.STARTED, UndoStatus.FAILED, UndoStatus.UNKNOWN, None])
@pytest.mark.parametrize("overtaking", ["first", "cart"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_rollback_that_0_6_0_began_in_another_order_finishes(
    last_status: UndoStatus | None, overtaking: str, restarts: bool
) -> None:
    """That release took calls without a common id for independent, so an earlier call's undo could start first."""
    on = shopped("first", "cart", "other", "item cart", "last", touches=())
    if last_status is None:
        on.undone(overtaking)
    else:
        on.undo(overtaking, UndoStatus.STARTED)
        on.undo(overtaking, last_status)
    on.sent.clear()
    if restarts:
        on.crash()
    undone = []
    for _ in range(10):
        on.wait(10_000)
        for command in on.of(UndoCommand)[-1:]:
            on.sent.clear()
            for entry in command.entries:
                on.undone(entry.step_id, attempt=entry.attempt, generation=entry.generation)
                undone.append(entry.step_id)
    assert (on.phase, on.workflow.list_open_incidents()) == ("COMPENSATED", [])
    assert undone.count(overtaking) == (0 if last_status is None else 1)
    assert ("item" in undone) == (overtaking == "first" or last_status is UndoStatus.FAILED)


def test_the_dependency_waits_for_the_outermost_covering_undo() -> None:
    on = shopped("product", "shop", "cart shop", "item cart product")
    assert commanded(on) == [["shop"]]


def test_a_step_that_is_found_late_is_not_closed_by_an_earlier_covering_undo() -> None:
    on = ledger()
    on.start()
    did(on, "cart", ["for-cart"], ["cart"], contract=covering("cart", "item"))
    begin(on, "item", ["cart"], contract=contract_of("item", undo=Idempotency.NATURAL, probe=True))
    on.ended("item", StepStatus.UNKNOWN)
    fail(on)
    on.resolve("item", Decision.ABSENT, "p1", probe_number=0, attributes={PROVISIONAL: "true"})
    on.undone("cart")
    on.wait(60_000, step_ms=60_000)
    on.resolve("item", Decision.PRESENT, "p1", probe_number=1, attributes={HAS_KEY: "true"})
    on.wait(60_000, step_ms=60_000)
    assert commanded(on)[-1] == ["item"]


def test_no_batch_includes_a_step_that_waits_for_a_covering_undo() -> None:
    on = shopped("product", "cart", "item cart product", "review product")
    assert commanded(on) == [["review"], ["cart"]]


def test_a_covered_step_is_undone_alone_if_the_covering_undo_waits_for_its_dependency() -> None:
    on = shopped("cart", "item1 cart", "voucher cart", "item2 cart voucher")
    assert commanded(on) == [["item2", "voucher", "cart"]]
    assert not on.of(UndoCommand)[0].at_once, "with the cart STARTED, the item would hold the voucher no more"


def test_a_covered_step_without_an_undo_goes_with_the_covering_undo_after_its_dependency() -> None:
    on = shopped("product", "cart", "voucher cart product", "item cart voucher", item=ITEM_WITHOUT_UNDO)
    gone = undo_all(on, random.Random(0))
    assert sorted(gone, key=gone.__getitem__) == ["voucher", "cart", "item", "product"]


def test_a_covered_step_is_not_undone_alone_while_the_agent_may_have_reverted_the_covering_step() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1", booking(covers=("item",)))
    did(on, "voucher", ["v-1"], ["voucher-1"])
    did(on, "item", ["bk-1", "voucher-1"], touches=ids("seat"))
    fail(on)
    assert commanded(on)[0][0] == "item"
    on.sent.clear()
    begin(on, "cancel", ["bk-1"], touches=ids("booking"))
    on.wait(6_000)
    assert commanded(on) == []


def test_a_covering_undo_that_waits_for_an_operator_blocks_nothing() -> None:
    on = shopped("product", "cart", "item cart product", undo=Idempotency.NEITHER)
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.UNKNOWN)
    assert (commanded(on), on.incidents()) == ([["cart"], ["product"]], {"undo_failed": "OPEN"})


def test_many_blocked_undos_do_not_hide_a_ready_one_of_the_same_tool() -> None:
    many = range(1, EXAMINED_MAX + 1)
    on = shopped("product0", *(f"product{n}" for n in many), "cart", *(f"item{n} cart product{n}" for n in many))
    assert commanded(on) == [["cart"], ["product0"]]


def test_an_undo_command_names_the_steps_that_may_turn_out_to_cover_it() -> None:
    """The command of the item is under way when the cart is heard of: the read back lets one of the two run."""
    on = ledger()
    on.start()
    begin(on, "cart", ["c-1"], contract=covering("cart", "item"))
    did(on, "item", ["cart-1"])
    fail(on)
    on.ended("cart", StepStatus.SUCCEEDED, data_flow=RULES, makes=ids("cart-1"))
    named = [(entry.step_id, entry.covered_by) for command in on.of(UndoCommand) for entry in command.entries]
    assert named == [("item", ("cart",)), ("cart", ())]


def test_no_step_is_undone_alone_while_an_outer_covering_undo_may_be_reverting_it() -> None:
    on = shopped("shop", "cart shop", "product")
    on.undo("shop", UndoStatus.STARTED)
    did(on, "item", ["cart", "product"])
    on.undo("shop", UndoStatus.UNKNOWN)
    on.wait(2_000)
    assert not any("item" in run for run in commanded(on))


def test_a_step_covered_in_only_some_sends_waits_for_the_covering_undo_and_shares_its_doubt() -> None:
    on, item = shopped("cart"), contract_of("item", call=Idempotency.KEY)
    on.undo("cart", UndoStatus.STARTED)
    begin(on, "item", ["x-1"], contract=item)
    on.ended("item", StepStatus.UNKNOWN)
    begin(on, "item", ["x-1", "cart"], contract=item, attempt="p2")
    on.ended("item", StepStatus.SUCCEEDED, attempt="p2")
    on.wait(1_500)
    on.undo("cart", UndoStatus.UNKNOWN)
    assert (commanded(on), on.incidents()) == ([["cart"]], {"undo_failed": "OPEN"})


def test_the_covering_undo_waits_until_an_unknown_undo_of_a_covered_step_has_settled() -> None:
    on = shopped("cart", "product", "item cart product", item=contract_of("item", undo=Idempotency.NEITHER))
    on.undo("item", UndoStatus.STARTED)
    on.wait(6_000)
    on.sent.clear()
    on.undo("item", UndoStatus.UNKNOWN)
    assert commanded(on) == [["product"]]
    on.wait(1_100)
    assert commanded(on) == [["product"], ["cart"]]


def test_a_covered_step_whose_window_has_closed_stays_covered() -> None:
    on = shopped("cart", "product", "item cart product", item=contract_of("item", window_ms=0))
    on.wait(1_000)
    assert (commanded(on), on.incidents()) == ([["cart"]], {})


def drawn_calls(chance: random.Random) -> list[str]:
    tools = ("shop", "cart", "cart", "item", "item", "item", "product", "product")
    names = [f"{chance.choice(tools)}{number}" for number in range(chance.randint(4, 12))]
    return [" ".join([name, *chance.sample(names[:n], min(n, chance.randint(0, 3)))]) for n, name in enumerate(names)]


@pytest.mark.parametrize("seed", range(60))
@pytest.mark.parametrize("fields", [{}, {"touches": ()}], ids=["resources", "no resources"])
def test_no_step_is_reverted_before_its_dependents_under_any_coverage(seed: int, fields: dict[str, Any]) -> None:
    chance = random.Random(seed)
    calls = drawn_calls(chance)
    gone = undo_all(shopped(*calls, **fields), chance)
    for name, *bases in map(str.split, calls):
        assert all(gone[base] >= gone[name] for base in bases), (seed, name, calls, gone)


@pytest.mark.parametrize("seed", range(30))
def test_covering_undos_never_wait_for_one_another(seed: int) -> None:
    chance = random.Random(seed)
    calls = [call for call in drawn_calls(chance) if not call.startswith("item")] + ["cart"]
    names = [call.split()[0] for call in calls]
    carts = [name for name in names if name.startswith("cart")]
    items = [f"item{20 + n} {chance.choice(carts)} {chance.choice(names)}" for n in range(4)]
    assert len(undo_all(shopped(*calls, *items, item=ITEM_WITHOUT_UNDO), chance)) == len(calls) + len(items), seed


def test_a_step_covered_by_the_second_of_two_covering_undos_opens_no_incident() -> None:
    assert shopped("cart1", "cart2", "item cart2", item=ITEM_WITHOUT_UNDO).incidents() == {}


def test_a_covering_undo_costs_the_same_among_many() -> None:
    def cost(size: int) -> int:
        on = shopped(*(call for n in range(size) for call in (f"cart{n}", f"item{n} cart{n}")))
        calls = Calls()
        with calls.counted():
            on.undone(f"cart{size - 1}")
        return calls.made

    assert cost(300) < 1.2 * cost(30)
