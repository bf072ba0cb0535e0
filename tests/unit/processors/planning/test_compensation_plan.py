"""The compensation plan: parallel undos, dependencies, undo windows, covering undos and the agent's own undos."""

from __future__ import annotations

import dataclasses
import json
import random
from typing import Any

import pytest
from tests.support.call_counter import Calls
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.plan_builders import LANES, begin, book, booking, commanded, covering, did, fail, ids, ledger

from amends.processors.planning.batches import LANE_BATCHES_MAX, TOOL_BATCHES_MAX, UNDO_BATCH_MAX
from amends.schemas.commands import UndoCommand
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import Decision, Party, StepEvent, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import Policy, encode_policy
from amends.schemas.rules.data_flow import RULES, values_in

# --- order ------------------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C28")
def test_independent_steps_are_undone_in_parallel() -> None:
    on = ledger()
    on.start()
    for name in ("a", "b", "c"):
        did(on, name, [f"id-{name}"])
    fail(on)
    assert commanded(on) == [["c"], ["b"], ["a"]]


def test_a_dependency_chain_is_one_batch_with_the_dependency_last() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "apart", ["y-1"])
    did(on, "built", ["made-1"])
    fail(on)
    assert commanded(on) == [["built", "base"], ["apart"]]


def test_lanes_run_in_parallel_unless_a_dependency_orders_them() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "built", ["made-1"], contract=contract_of("built", lane="other"))
    did(on, "apart", ["y-1"], contract=contract_of("apart", lane="other"))
    fail(on)
    assert commanded(on) == [["apart"], ["built"]]
    on.undone("built")
    assert commanded(on)[2:] == [["base"]]


def test_a_step_with_two_dependents_waits_for_both() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"], contract=dataclasses.replace(contract_of("base"), resources=("input.k",)))
    for name in ("left", "right"):
        declared = dataclasses.replace(contract_of(name), resources=("input.k",))
        did(on, name, ["made-1"], contract=declared, touches=ids(name))
    fail(on)
    assert commanded(on) == [["right"], ["left"]]
    on.undone("left")
    assert ["base"] not in commanded(on)
    on.undone("right")
    assert commanded(on)[-1] == ["base"]


@pytest.mark.parametrize("later", [{"uses": ["base-1"]}, {"uses": ["x-1"], "after": ("base",)}, {"data_flow": 0}])
def test_a_resent_call_has_the_dependencies_of_all_its_sends(later: dict[str, Any]) -> None:
    """Seen by the simulation (seed 415887): who resumed knew the id that the process before it had not been told."""
    on = ledger()
    on.start()
    did(on, "base", ["y-1"], ["base-1"])
    begin(on, "x", ["x-1"])
    on.ended("x", StepStatus.FAILED)
    begin(on, "x", attempt="q1", **later)
    on.ended("x", StepStatus.SUCCEEDED, attempt="q1", data_flow=RULES, makes=ids("z-1"))
    fail(on)
    assert commanded(on) == [["x", "base"]]


def test_a_declared_dependency_is_respected() -> None:
    on = ledger()
    on.start()
    did(on, "a", ["x-1"])
    did(on, "b", ["y-1"], after=("a",))
    fail(on)
    assert commanded(on) == [["b", "a"]]


@pytest.mark.parametrize("is_ordered_before", [False, True])
def test_a_declared_dependency_is_respected_if_the_call_was_requested_before_it(is_ordered_before: bool) -> None:
    """Seen by the simulation (seed 113241823): steps are numbered when they are first seen, not when they start."""
    on = ledger()
    on.start()
    on.savepoint("begun")
    if is_ordered_before:
        did(on, "x", ["x-2"])
        did(on, "y", ["y-2"])
        on.undo_to("begun")
        on.undone("x")
        on.undone("y")
    epoch = int(is_ordered_before)
    on.append(StepEvent("w", "b", "p1", epoch, StepStatus.REQUESTED, "b"))
    for name, after in (("a", ()), ("b", ("a",))):
        begin(on, name, [f"{name}-1"], after=after, epoch=epoch)
        on.ended(name, StepStatus.SUCCEEDED, data_flow=RULES, epoch=epoch)
    on.sent.clear()
    on.report(WorkflowStatus.FAILED, epoch=epoch)
    assert commanded(on) == [["b", "a"]]


@pytest.mark.parametrize("uses", [(), ("*",)])
def test_a_step_that_names_no_ids_or_too_many_falls_back_to_lifo(uses: tuple[str, ...]) -> None:
    on = ledger()
    on.start()
    did(on, "a", ["x-1"])
    on.started("b", contract_of("b"), data_flow=RULES, uses=uses)
    on.ended("b", StepStatus.SUCCEEDED, data_flow=RULES)
    did(on, "c", ["y-1"])
    fail(on)
    assert commanded(on) == [["c", "b", "a"]]


def test_a_policy_can_make_undos_sequential() -> None:
    on = ledger()
    policy = encode_policy(Policy(parallel_undos=False))
    on.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=30_000, policy=policy))
    for name in ("a", "b", "c"):
        did(on, name, [f"id-{name}"])
    fail(on)
    assert commanded(on) == [["c", "b", "a"]]


def test_the_order_is_the_same_after_a_restart() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "apart", ["y-1"])
    did(on, "built", ["made-1"])
    fail(on)
    before = commanded(on)
    on.sent.clear()
    on.crash()
    assert commanded(on) == before


# --- what waits -------------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C24")
def test_an_undo_in_backoff_blocks_only_its_dependencies() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "apart", ["y-1"])
    did(on, "built", ["made-1"], contract=contract_of("built", lane="other"))
    fail(on)
    on.undo("built", UndoStatus.STARTED)
    on.undo("built", UndoStatus.FAILED)
    on.undone("apart")
    assert [c for c in commanded(on) if "base" in c] == []
    on.wait(500)
    on.undone("built", attempt=1)
    assert commanded(on)[-1] == ["base"]


def test_an_open_call_blocks_only_the_steps_that_it_names() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "apart", ["y-1"])
    begin(on, "open", ["made-1"])
    fail(on)
    assert commanded(on) == [["apart"]]
    on.ended("open", StepStatus.FAILED)
    assert commanded(on)[-1] == ["base"]


def test_an_undo_refers_to_the_executed_send_although_a_later_one_named_more_ids() -> None:
    on = ledger()
    intent = on.start() + 1
    declared = begin(on, "a", ["x-1"], contract=contract_of("a", call=Idempotency.NATURAL))
    begin(on, "a", ["x-1", "y-1"], contract=declared, attempt="q1")
    on.ended("a", StepStatus.NOT_EXECUTED, attempt="q1")
    on.ended("a", StepStatus.SUCCEEDED)
    fail(on)
    assert [entry.started_offset for command in on.of(UndoCommand) for entry in command.entries] == [intent]


def test_a_step_that_cannot_be_undone_blocks_no_other() -> None:
    on = ledger()
    on.start()
    did(on, "base", ["x-1"], ["made-1"])
    did(on, "built", ["made-1"], contract=contract_of("built", undo=None))
    fail(on)
    assert commanded(on) == [["base"]]


def test_running_undos_stay_within_the_tool_and_lane_limits() -> None:
    on = ledger()
    on.start()
    same = contract_of("same")
    for number in range(3 * LANE_BATCHES_MAX):
        did(on, f"s{number}", [f"id-{number}"], contract=same if number % 2 else contract_of(f"t{number}"))
    fail(on)
    first = commanded(on)
    assert len(first) == LANE_BATCHES_MAX
    assert sum(1 for run in first if int(run[0][1:]) % 2) == TOOL_BATCHES_MAX
    for run in first:
        on.undo(run[0], UndoStatus.STARTED, owner=run[0])
    assert len(commanded(on)) == LANE_BATCHES_MAX
    on.undo(first[0][0], UndoStatus.UNDONE, owner=first[0][0])
    assert len(commanded(on)) == LANE_BATCHES_MAX + 1


# --- windows ----------------------------------------------------------------------------------------------------------


def with_window(tool: str, window_ms: int, **more: object) -> Contract:
    contract = contract_of(tool, **more)  # type: ignore[arg-type]
    assert contract.undo is not None
    return dataclasses.replace(contract, undo=dataclasses.replace(contract.undo, window_ms=window_ms))


@pytest.mark.failure_case("C30")
def test_the_window_that_closes_first_goes_first_within_what_order_allows() -> None:
    on = ledger()
    on.start()
    did(on, "soon", ["a-1"], contract=with_window("soon", 20_000))
    did(on, "sooner", ["b-1"], contract=with_window("sooner", 10_000))
    did(on, "never", ["c-1"])
    fail(on)
    assert commanded(on) == [["sooner"], ["soon"], ["never"]]


@pytest.mark.failure_case("C30")
def test_a_window_that_has_closed_is_an_incident_and_never_automatic() -> None:
    on = ledger()
    on.start(lease_ms=300_000)
    did(on, "late", ["a-1"], contract=with_window("late", 10_000))
    on.wait(11_000)
    fail(on)
    assert commanded(on) == []
    assert on.incidents() == {"window_closed": "OPEN"}
    on.resolve("late", Decision.RETRY, writer=Party.PERSON)
    assert commanded(on) == [["late"]]
    on.undone("late", attempt=1)
    assert on.phase == "COMPENSATED"
    assert on.incidents() == {"window_closed": "CLOSED"}


@pytest.mark.failure_case("C30")
def test_an_incident_warns_before_the_window_closes_and_the_undo_can_still_run() -> None:
    on = ledger()
    on.start()
    did(on, "first", ["a-1"], contract=with_window("first", 40_000))
    fail(on)
    on.wait(29_000)
    assert on.incidents() == {}
    on.wait(2_000)
    assert on.incidents() == {"window_closing": "OPEN"}
    on.undone("first")
    assert on.incidents() == {"window_closing": "CLOSED"}
    assert on.phase == "COMPENSATED"


def test_an_undo_that_waited_until_its_window_closed_is_an_incident_and_no_longer_commanded() -> None:
    on = ledger()
    on.start()
    did(on, "first", ["a-1"], contract=with_window("first", 40_000))
    fail(on)
    on.wait(41_000)
    assert on.incidents() == {"window_closing": "CLOSED", "window_closed": "OPEN"}
    on.sent.clear()
    on.wait(60_000)
    assert commanded(on) == []


def test_an_attempt_in_progress_when_the_window_closes_may_finish() -> None:
    on = ledger()
    on.start()
    did(on, "first", ["a-1"], contract=with_window("first", 10_000))
    fail(on)
    on.wait(9_000)
    on.undo("first", UndoStatus.STARTED, lease_ms=30_000)
    on.wait(5_000)
    assert on.incidents() == {"window_closing": "OPEN"}
    on.undo("first", UndoStatus.FAILED)
    on.wait(2_000)
    assert on.incidents() == {"window_closing": "CLOSED", "window_closed": "OPEN"}


def cart(on: Ledger, *, item: Contract | None = None, undo: Idempotency = Idempotency.KEY) -> None:
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item", undo=undo))
    for name in ("i1", "i2"):
        did(on, name, ["cart-1"], contract=item or contract_of("item"), touches=())
    did(on, "note", ["cart-1"])


@pytest.mark.parametrize("declared", [contract_of("item"), contract_of("item", undo=None)])
def test_one_undo_covers_later_steps_that_use_its_steps_output(declared: Contract) -> None:
    on = ledger()
    cart(on, item=declared)
    fail(on)
    assert commanded(on) == [["note", "cart"]]
    on.undone("note")
    on.undone("cart")
    assert on.phase == "COMPENSATED"
    assert on.incidents() == {}
    for name in ("i1", "i2"):
        undo = on.step(name).undo
        assert undo is not None
        assert "cart" in undo.evidence


def test_a_covered_step_is_undone_alone_once_the_covering_undo_is_given_up() -> None:
    on = ledger()
    cart(on)
    fail(on)
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.FAILED, retryable=False)
    assert commanded(on)[-1] == ["i2", "i1"]


def test_a_covered_step_without_an_undo_is_an_incident_once_the_covering_undo_is_given_up() -> None:
    on = ledger()
    cart(on, item=contract_of("item", undo=None))
    fail(on)
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.FAILED, retryable=False)
    assert on.incidents() == {"undo_failed": "OPEN", "no_undo": "OPEN"}


def test_a_covered_step_waits_for_an_operator_if_the_covering_undo_may_have_taken_effect() -> None:
    on = ledger()
    cart(on, undo=Idempotency.NEITHER)
    fail(on)
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.UNKNOWN)
    assert on.incidents() == {"undo_failed": "OPEN"}
    before = commanded(on)
    on.wait(20_000)
    assert commanded(on) == before
    on.resolve("cart", Decision.MARK_UNDONE, writer=Party.PERSON)
    assert commanded(on) == before
    assert on.phase == "COMPENSATED"


@pytest.mark.parametrize("is_known", [True, False])
def test_a_covered_step_is_closed_if_the_covering_undo_found_nothing_after_an_unknown_attempt(
    *, is_known: bool
) -> None:
    on = ledger()
    cart(on)
    fail(on)
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    if is_known:
        on.undo("cart", UndoStatus.NOTHING_TO_UNDO)
        assert commanded(on)[-1] == ["i2", "i1"]
        return
    on.undo("cart", UndoStatus.UNKNOWN)
    on.wait(20_000)
    on.undo("cart", UndoStatus.STARTED, attempt=1)
    on.undo("cart", UndoStatus.NOTHING_TO_UNDO, attempt=1)
    assert on.phase == "COMPENSATED"


def test_a_covered_step_is_undone_alone_once_an_operator_accepts_the_loss_of_the_covering_undo() -> None:
    on = ledger()
    cart(on, undo=Idempotency.NEITHER)
    fail(on)
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.UNKNOWN)
    on.resolve("cart", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert commanded(on)[-1] == ["i2", "i1"]


def in_doubt(on: Ledger) -> None:
    """The covering undo is given up on, and may have taken."""
    on.undone("note")
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.UNKNOWN)


def test_a_covered_steps_window_warns_while_the_covering_undo_waits_for_an_operator() -> None:
    on = ledger()
    cart(on, item=with_window("item", 60_000), undo=Idempotency.NEITHER)
    fail(on)
    in_doubt(on)
    assert on.incidents() == {"undo_failed": "OPEN"}
    on.wait(46_000)
    assert on.incidents() == {"undo_failed": "OPEN", "window_closing": "OPEN"}
    on.resolve("cart", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert commanded(on)[-1] == ["i2", "i1"]


@pytest.mark.parametrize("failed_after_ms", [0, 11_000])
def test_a_covered_steps_closed_window_is_reported_and_the_covering_undo_still_closes_it(
    failed_after_ms: int,
) -> None:
    on = ledger()
    cart(on, item=with_window("item", 10_000), undo=Idempotency.NEITHER)
    on.wait(failed_after_ms)
    fail(on)
    assert "window_closing" not in on.incidents()
    in_doubt(on)
    on.wait(11_000)
    assert on.incidents()["window_closed"] == "OPEN"
    on.resolve("cart", Decision.MARK_UNDONE, writer=Party.PERSON)
    assert "OPEN" not in on.incidents().values()
    assert on.phase == "COMPENSATED"


def test_a_covered_steps_window_does_not_warn_while_the_covering_undo_is_due() -> None:
    on = ledger()
    cart(on, item=with_window("item", 10_000))
    fail(on)
    on.wait(11_000)
    assert on.incidents() == {}
    on.undone("note")
    on.undone("cart")
    assert on.phase == "COMPENSATED"


def test_a_covered_call_that_is_open_holds_the_covering_undo() -> None:
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    begin(on, "i1", ["cart-1"], contract=contract_of("item"))
    fail(on)
    assert commanded(on) == []
    on.ended("i1", StepStatus.SUCCEEDED, data_flow=RULES)
    assert commanded(on) == [["cart"]]


@pytest.mark.parametrize("first_end", [StepStatus.FAILED, StepStatus.UNKNOWN])
def test_a_call_that_was_sent_before_the_covering_step_too_is_undone_once(first_end: StepStatus) -> None:
    """Seen by the simulation (seed 28400678): the cart went first, with the item, which was undone once more."""
    on = ledger()
    on.start()
    item = contract_of("item", call=Idempotency.KEY)
    begin(on, "i1", ["x-1"], contract=item)
    on.ended("i1", first_end)
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    begin(on, "i1", ["cart-1"], contract=item, attempt="q1")
    on.ended("i1", StepStatus.SUCCEEDED, attempt="q1", data_flow=RULES)
    fail(on)
    on.wait(20_000, until=lambda: bool(commanded(on)))
    if first_end is StepStatus.UNKNOWN:  # alone and first
        assert commanded(on) == [["i1", "cart"]]
        return
    on.undo("cart", UndoStatus.STARTED)  # the only send that took effect named the cart
    on.undo("cart", UndoStatus.UNDONE)
    assert (commanded(on), on.phase) == ([["cart"]], "COMPENSATED")


def test_the_covering_undo_waits_until_no_covered_call_can_still_land() -> None:
    """Seen by the simulation: an item that was put in twice landed once more behind the undo of its cart."""
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    item = contract_of("item", call=Idempotency.NATURAL)
    begin(on, "i1", ["cart-1"], contract=item)
    on.ended("i1", StepStatus.UNKNOWN)
    begin(on, "i1", ["cart-1"], contract=item, attempt="q1")
    on.ended("i1", StepStatus.SUCCEEDED, attempt="q1", data_flow=RULES)
    fail(on)
    assert commanded(on) == []
    on.wait(20_000, until=lambda: bool(commanded(on)))
    assert commanded(on) == [["cart"]]
    on.undone("cart")
    assert on.phase == "COMPENSATED"


def rolled_back_twice(on: Ledger) -> None:
    """The item alone is to be undone, and then the cart, too, before that was begun."""
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    on.savepoint("s")
    did(on, "i1", ["cart-1"], contract=contract_of("item"))
    on.undo_to("s")
    assert commanded(on) == [["i1"]]
    on.sent.clear()
    on.report(WorkflowStatus.ROLLBACK_REQUESTED, epoch=1, writer=Party.PERSON)
    assert commanded(on) == [["cart"]]


def test_a_covered_step_stays_covered_if_its_own_undo_was_started_and_released() -> None:
    """Seen by the simulation (seeds 20007870, 20052814): the item was undone once more, alone."""
    on = ledger()
    rolled_back_twice(on)
    on.undo("i1", UndoStatus.STARTED)
    on.undo("i1", UndoStatus.RELEASED)
    on.undone("cart")
    assert "i1" not in [name for run in commanded(on) for name in run]
    assert on.phase == "COMPENSATED"


def test_a_covered_step_is_closed_if_its_own_undo_is_released_after_the_covering_one() -> None:
    on = ledger()
    rolled_back_twice(on)
    on.undo("i1", UndoStatus.STARTED)
    on.undone("cart")
    assert on.phase == "TURNED"
    on.undo("i1", UndoStatus.RELEASED)
    assert "i1" not in [name for run in commanded(on) for name in run]
    assert on.phase == "COMPENSATED"


def test_a_covered_step_is_undone_alone_if_its_own_undo_may_have_taken_effect() -> None:
    on = ledger()
    rolled_back_twice(on)
    on.undo("i1", UndoStatus.STARTED)
    on.undo("i1", UndoStatus.UNKNOWN)
    on.wait(20_000)
    assert commanded(on)[-1] == ["i1", "cart"]


def test_an_operators_retry_waits_for_the_covering_undo_in_progress() -> None:
    on = ledger()
    rolled_back_twice(on)
    on.undo("i1", UndoStatus.UNKNOWN)
    on.undo("i1", UndoStatus.FAILED, attempt=1, retryable=False)
    on.undo("cart", UndoStatus.STARTED)
    on.sent.clear()
    on.resolve("i1", Decision.RETRY, writer=Party.PERSON)
    on.undo("cart", UndoStatus.UNDONE)
    assert (commanded(on), on.phase) == ([], "COMPENSATED")


def test_a_transitively_covered_step_is_closed_with_both_covering_steps() -> None:
    on = ledger()
    on.start()
    did(on, "shop", ["s-1"], ["shop-1"], contract=covering("shop", "cart"))
    did(on, "cart", ["shop-1"], ["cart-1"], contract=covering("cart", "item"))
    did(on, "item", ["cart-1"])
    fail(on)
    on.undone("shop")
    assert (commanded(on), on.phase) == ([["shop"]], "COMPENSATED")


def raced(item: Contract, *, ends_first: bool = True) -> Ledger:
    """An item is put into the cart while that is being undone."""
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    fail(on)
    on.undo("cart", UndoStatus.STARTED)
    on.sent.clear()
    begin(on, "i1", ["cart-1"], contract=item)
    if ends_first:
        on.ended("i1", StepStatus.SUCCEEDED, data_flow=RULES)
    on.undo("cart", UndoStatus.UNDONE)
    on.crash()
    on.ended("i1", StepStatus.SUCCEEDED, data_flow=RULES)
    on.wait(2_000)
    return on


@pytest.mark.parametrize("ends_first", [True, False])
@pytest.mark.parametrize("undo", [Idempotency.KEY, Idempotency.NEITHER])
def test_a_call_that_raced_its_covering_undo_is_undone_only_on_an_operators_decision(
    undo: Idempotency, *, ends_first: bool
) -> None:
    on = raced(contract_of("item", undo=undo), ends_first=ends_first)
    assert (commanded(on), on.incidents()) == ([], {"undo_failed": "OPEN"})
    on.resolve("i1", Decision.RETRY, writer=Party.PERSON)
    assert commanded(on) == [["i1"]]


@pytest.mark.parametrize("item", [contract_of("item", verify=True), contract_of("item", undo=Idempotency.NATURAL)])
def test_a_call_that_raced_its_covering_undo_needs_no_operator_if_a_second_undo_is_harmless(item: Contract) -> None:
    on = raced(item)
    asks_first = {entry.verify_first for command in on.of(UndoCommand) for entry in command.entries}
    assert (asks_first, on.incidents()) == ({item.verify is not None}, {})


def test_a_call_between_two_attempts_of_its_covering_undo_is_in_doubt_if_the_first_is_unknown() -> None:
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    fail(on)
    on.undo("cart", UndoStatus.STARTED)
    on.undo("cart", UndoStatus.UNKNOWN)
    did(on, "i1", ["cart-1"], contract=contract_of("item"))
    on.undo("cart", UndoStatus.STARTED, attempt=1)
    on.undo("cart", UndoStatus.UNDONE, attempt=1)
    assert (on.phase, on.incidents()) == ("TURNED", {"undo_failed": "OPEN"})


def test_a_call_that_began_after_its_covering_undo_is_undone_alone() -> None:
    on = ledger()
    rolled_back_twice(on)
    on.undone("cart")
    did(on, "i2", ["cart-1"], contract=contract_of("item"))
    assert (commanded(on)[-1], on.incidents()) == (["i2"], {})


def test_no_undo_covers_an_irreversible_call() -> None:
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    did(on, "i1", ["cart-1"], contract=contract_of("item", effect=Effect.IRREVERSIBLE, undo=None))
    fail(on)
    on.undone("cart")
    assert on.incidents() == {"irreversible": "OPEN"}


def test_a_call_is_covered_only_if_each_of_its_sends_uses_the_covering_steps_output() -> None:
    """Seen by the simulation (seed 20006936): what took effect was the send of a process that did not know the cart."""
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    begin(on, "i1", ["order-7"], contract=contract_of("item"))
    begin(on, "i1", ["order-7", "cart-1"], contract=contract_of("item"), attempt="q1")
    for attempt in ("p1", "q1"):
        on.ended("i1", StepStatus.SUCCEEDED, attempt=attempt, data_flow=RULES)
    on.crash()
    fail(on)
    assert commanded(on) == [["i1", "cart"]]


def test_a_step_unrelated_to_the_covering_step_is_not_covered() -> None:
    on = ledger()
    on.start()
    did(on, "cart", ["c-1"], ["cart-1"], contract=covering("cart", "item"))
    did(on, "other", ["cart-2"], contract=contract_of("item"))
    fail(on)
    assert commanded(on) == [["other"], ["cart"]]


CANCEL = contract_of("cancel", effect=Effect.IRREVERSIBLE)


def test_a_step_that_the_agent_undid_itself_is_not_undone_again() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    book(on, "b2", "bk-2")
    did(on, "c1", ["bk-1"], contract=CANCEL)
    fail(on)
    assert commanded(on) == [["b2"]]
    on.undone("b2")
    assert on.phase == "COMPENSATED"
    assert on.incidents() == {}
    undo = on.step("b1").undo
    assert undo is not None
    assert "by the agent" in undo.evidence


def test_a_covered_step_counts_as_undone_if_the_agent_reverted_the_covering_step() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1", booking(covers=("item",)))
    item = contract_of("item", call=Idempotency.KEY)
    did(on, "i1", ["bk-1"], contract=item)
    did(on, "c1", ["bk-1"], contract=CANCEL)
    did(on, "i2", ["bk-1"], contract=item)
    fail(on)
    assert commanded(on) == [["i2"]]
    on.undone("i2")
    assert on.phase == "COMPENSATED"


@pytest.mark.parametrize(("cancel", "undone"), [(StepStatus.SUCCEEDED, []), (StepStatus.FAILED, [["b1"]])])
def test_a_covered_step_waits_for_a_dead_agents_attempt_at_the_covering_step(
    cancel: StepStatus, undone: list[list[str]]
) -> None:
    on = ledger()
    on.start()
    contract = booking(covers=("item",))
    begin(on, "b1", ["flight-7"], contract=contract, attempt="p0")
    book(on, "b1", "bk-1", contract)
    did(on, "i1", ["bk-1"], contract=contract_of("item"))
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", cancel)
    fail(on)
    assert commanded(on) == []
    on.ended("b1", StepStatus.NOT_EXECUTED, attempt="p0")
    assert commanded(on) == undone
    assert on.phase == ("TURNED" if undone else "COMPENSATED")


@pytest.mark.parametrize(("later_ms", "incidents"), [(999, {"undo_failed": "OPEN"}), (1_000, {})])
def test_an_unknown_call_is_covered_by_the_agents_revert_only_if_it_had_settled(
    later_ms: int, incidents: dict[str, str]
) -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1", booking(covers=("item",)))
    begin(on, "i1", ["bk-1"], contract=contract_of("item", probe=True))
    on.ended("i1", StepStatus.UNKNOWN)
    on.wait(later_ms)
    did(on, "c1", ["bk-1"], contract=CANCEL)
    fail(on)
    on.resolve("i1", Decision.PRESENT, "p1", probe_number=0)
    assert (commanded(on), on.incidents()) == ([], incidents)


def test_a_step_that_the_agent_reverted_with_one_before_the_savepoint_is_not_undone_again() -> None:
    """Seen by the simulation (529 and 549, usurped, covering, taking back and savepoints)."""
    on = ledger()
    on.start()
    book(on, "b1", "bk-1", booking(covers=("item",)))
    on.savepoint("s")
    item = contract_of("item", call=Idempotency.KEY)
    did(on, "i1", ["bk-1"], contract=item)
    did(on, "c1", ["bk-1"], contract=CANCEL)
    did(on, "i2", ["bk-1"], contract=item)
    on.sent.clear()
    on.undo_to("s")
    assert commanded(on) == [["i2"]]
    assert on.incidents() == {"irreversible": "OPEN"}
    assert on.step("b1").undo is None


@pytest.mark.failure_case("C7")
def test_a_cancellation_with_an_unknown_outcome_is_probed_first() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    begin(on, "c1", ["bk-1"], contract=contract_of("cancel", effect=Effect.IRREVERSIBLE, probe=True))
    on.ended("c1", StepStatus.UNKNOWN)
    fail(on)
    on.wait(2_000)
    assert commanded(on) == []
    assert len(on.probes()) == 1
    on.resolve("c1", Decision.PRESENT, "p1", probe_number=0)
    assert commanded(on) == []
    assert on.phase == "COMPENSATED"


def test_an_unknown_cancellation_blocks_its_booking_until_an_operator_decides() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    fail(on)
    on.wait(20_000)
    assert on.incidents() == {"unknown": "OPEN"}
    assert commanded(on) == []
    on.resolve("c1", Decision.MARK_ABSENT, "p1", writer=Party.PERSON)
    assert commanded(on) == [["b1"]]


@pytest.mark.parametrize(
    ("end", "phase"), [(StepStatus.SUCCEEDED, "COMPENSATED"), (StepStatus.UNKNOWN, "CLOSED_WITH_LOSS")]
)
def test_a_cancellation_that_an_operator_keeps_counts_as_the_undo_of_its_booking(end: StepStatus, phase: str) -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    on.savepoint("booked")
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", end)
    on.undo_to("booked")
    on.wait(20_000)
    on.resolve("c1", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    on.report(WorkflowStatus.FAILED, epoch=1)
    assert commanded(on) == []
    assert on.phase == phase


def test_an_unknown_cancellation_blocks_its_booking_while_it_is_resent() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    fail(on)
    on.wait(20_000)
    begin(on, "c1", ["bk-1"], contract=CANCEL, attempt="q1")
    on.ended("c1", StepStatus.SUCCEEDED)
    on.ended("c1", StepStatus.NOT_EXECUTED, attempt="q1")
    assert (commanded(on), on.phase) == ([], "COMPENSATED")


def test_accepting_the_loss_of_an_unknown_cancellation_includes_the_covered_steps() -> None:
    on = ledger()
    on.start()
    book(on, "b1", "bk-1", booking(covers=("item",)))
    did(on, "i1", ["bk-1"], contract=contract_of("item"))
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    fail(on)
    on.wait(20_000)
    on.resolve("c1", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert commanded(on) == []
    assert on.phase == "CLOSED_WITH_LOSS"


def test_an_accepted_loss_holds_if_another_process_resends_the_call_under_its_key() -> None:
    """Seen by the simulation (seed 20032508): a cancellation nobody knew of, and another process that called again."""
    on = ledger()
    on.start()
    declared = dataclasses.replace(booking(), call=contract_of("book", call=Idempotency.KEY).call)
    book(on, "b1", "bk-1", declared)
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    begin(on, "b1", ["flight-7"], contract=declared, attempt="p2")
    on.ended("b1", StepStatus.SUCCEEDED, attempt="p2")
    fail(on)
    on.wait(20_000)
    on.resolve("c1", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    on.wait(20_000)
    assert commanded(on) == []
    assert on.resends() == []
    assert on.phase == "CLOSED_WITH_LOSS"


def test_a_failed_cancellation_that_is_resent_undoes_a_booking_made_in_between() -> None:
    on = ledger()
    on.start()
    begin(on, "c1", ["bk-0"], contract=CANCEL)
    on.ended("c1", StepStatus.FAILED)
    book(on, "b1", "bk-1")
    begin(on, "c1", ["bk-1"], contract=CANCEL, attempt="q1")
    on.ended("c1", StepStatus.SUCCEEDED, attempt="q1")
    fail(on)
    assert commanded(on) == []
    assert on.phase == "COMPENSATED"


@pytest.mark.parametrize("refused_first", [False, True])
def test_a_booking_is_not_closed_by_a_failed_send_of_a_cancellation(*, refused_first: bool) -> None:
    """Seen by the simulation (seed 106055790): two processes, each with a booking of its own, under one step."""
    on = ledger()
    on.start()
    book(on, "b1", "bk-1")
    book(on, "b2", "bk-2")
    begin(on, "c1", ["bk-2"], contract=CANCEL, attempt="q1")
    if refused_first:
        on.ended("c1", StepStatus.FAILED, attempt="q1")
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.FAILED, attempt="q1")
    on.ended("c1", StepStatus.SUCCEEDED)
    fail(on)
    on.wait(20_000)
    assert (on.phase, on.incidents()["undo_failed"]) == ("TURNED", "OPEN")
    assert all("b1" not in run for run in commanded(on))


@pytest.mark.parametrize("rolled_back_first", [False, True])
def test_an_operator_decides_on_a_booking_that_only_one_send_of_a_cancellation_named(
    *, rolled_back_first: bool
) -> None:
    """Under one key the remote may have answered the second send with what it did for the first."""
    on = ledger()
    on.start()
    begin(on, "c1", ["bk-0"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    book(on, "b1", "bk-1")
    if rolled_back_first:
        fail(on)
    on.sent.clear()  # what was commanded until here is released by the send that follows
    begin(on, "c1", ["bk-1"], contract=CANCEL, attempt="q1")
    on.ended("c1", StepStatus.SUCCEEDED, attempt="q1")
    on.report(WorkflowStatus.FAILED)
    on.wait(20_000)
    assert (commanded(on), on.incidents()["undo_failed"]) == ([], "OPEN")


def test_a_step_is_not_undone_if_the_agent_may_have_cancelled_its_kept_covering_step() -> None:
    on = ledger()
    on.start(lease_ms=600_000)
    book(on, "b1", "bk-1", booking(covers=("item",)))
    on.savepoint("s")
    did(on, "i1", ["bk-1"], contract=contract_of("item"))
    begin(on, "c1", ["bk-1"], contract=CANCEL)
    on.ended("c1", StepStatus.UNKNOWN)
    on.undo_to("s")
    on.wait(20_000)
    assert on.incidents()["undo_failed"] == "OPEN"
    on.resolve("c1", Decision.PRESENT, "p1", writer=Party.PERSON)
    assert (commanded(on), on.incidents()["undo_failed"]) == ([], "CLOSED")


def nested(on: Ledger) -> None:
    """A booking covers a cart, and that an item, which stands behind a savepoint; the booking is being cancelled."""
    book(on, "b1", "bk-1", booking(covers=("cart",)))
    did(on, "cart", ["bk-1"], ["cart-1"], contract=covering("cart", "item"))
    on.savepoint("s")
    did(on, "item", ["cart-1"])
    begin(on, "c1", ["bk-1"], contract=CANCEL)


@pytest.mark.parametrize(("end", "undone"), [(StepStatus.SUCCEEDED, []), (StepStatus.FAILED, [["item"]])])
def test_steps_that_a_kept_booking_covers_wait_for_its_cancellation_and_not_an_earlier_one(
    end: StepStatus, undone: list[list[str]]
) -> None:
    on = ledger()
    on.start()
    did(on, "c0", ["bk-1"], contract=CANCEL)
    nested(on)
    on.undo_to("s")
    assert commanded(on) == []
    on.ended("c1", end)
    assert (commanded(on), "undo_failed" in on.incidents()) == (undone, False)


def test_accepting_the_loss_of_a_cancellation_includes_transitively_covered_steps() -> None:
    on = ledger()
    on.start()
    nested(on)
    on.ended("c1", StepStatus.UNKNOWN)
    fail(on)
    on.wait(20_000)
    on.resolve("c1", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert (commanded(on), on.phase) == ([], "CLOSED_WITH_LOSS")


def test_a_rollback_costs_the_same_per_cancelled_booking_however_many_share_an_account() -> None:
    def cost(count: int) -> float:
        on, calls = ledger(), Calls()
        on.start()
        for number in range(count):
            given = {"booking": number, "account": "acct-1"}
            did(on, f"b{number}", ["acct-1"], contract=booking(), undo_arguments=json.dumps(given).encode())
            on.started(f"c{number}", CANCEL, data_flow=RULES, uses=(*ids("acct-1"), *values_in(given, given)))
            on.ended(f"c{number}", StepStatus.SUCCEEDED, data_flow=RULES)
        with calls.counted():
            fail(on)
        assert on.phase == "COMPENSATED"
        return calls.made / count

    assert cost(200) < 1.5 * cost(20)


def test_one_cancellation_undoes_one_of_several_under_one_id() -> None:
    on = ledger()
    on.start()
    for step in ("b1", "b2", "b3"):
        book(on, step, "seat-1")
    did(on, "c1", ["seat-1"], contract=CANCEL)
    fail(on)
    assert commanded(on) == [["b2", "b1"]]


@pytest.mark.failure_case("C7")
def test_a_booking_discovered_after_its_cancellation_is_not_undone_again() -> None:
    on = ledger()
    on.start()
    declared = dataclasses.replace(booking(), probe=contract_of("book", probe=True).probe)
    begin(on, "b1", ["flight-7"], contract=declared, undo_arguments=b'{"booking": "bk-1"}')
    on.ended("b1", StepStatus.UNKNOWN)
    did(on, "c1", ["bk-1"], contract=CANCEL)
    fail(on)
    on.wait(2_000)
    on.resolve("b1", Decision.PRESENT, "p1", probe_number=0)
    assert commanded(on) == []
    assert on.phase == "COMPENSATED"


# --- any graph --------------------------------------------------------------------------------------------------------


def random_graph(chance: random.Random, on: Ledger) -> dict[str, set[str]]:
    """Make a workflow of steps that name what earlier ones made; return who is built on whom, directly."""
    bases: dict[str, set[str]] = {}
    for number in range(chance.randint(2, 12)):
        name = f"s{number}"
        bases[name] = {base for base in bases if chance.random() < 0.25}
        lane = chance.choice(LANES)
        contract = dataclasses.replace(contract_of(name, lane=lane), resources=("input.k",))
        uses = [f"own-{number}", *(f"made-{base}" for base in bases[name])]
        did(on, name, uses, [f"made-{name}"], contract=contract, touches=ids(f"key-{number}"))
    return bases


@pytest.mark.failure_case("C28")
@pytest.mark.parametrize("seed", range(60))
def test_no_undo_is_commanded_before_its_dependents_are_closed_or_left_to_an_operator(seed: int) -> None:
    chance = random.Random(seed)
    on = ledger()
    on.start()
    bases = random_graph(chance, on)
    fail(on)
    over: set[str] = set()
    attempts = dict.fromkeys(bases, 0)
    seen = 0
    for _ in range(400):
        for run in commanded(on)[seen:]:
            before = set(over)
            for name in run:
                missing = {later for later in bases if name in bases[later]} - before
                assert not missing, (seed, name, missing)
                before.add(name)
        seen = len(commanded(on))
        due = [run for run in commanded(on) if run[0] not in over]
        if not due:
            on.wait(300)
            if over == set(bases):
                break
            continue
        for name in chance.choice(due):
            if name in over:
                continue
            on.undo(name, UndoStatus.STARTED, attempt=attempts[name])
            how = chance.random()
            if how < 0.7:
                on.undo(name, UndoStatus.UNDONE, attempt=attempts[name])
                over.add(name)
            else:
                on.undo(name, UndoStatus.FAILED, attempt=attempts[name], retryable=how < 0.85)
                attempts[name] += 1
                if how >= 0.85 or attempts[name] == 3:
                    over.add(name)
                on.wait(500)
                break
    assert over == set(bases), seed


@pytest.mark.slow
@pytest.mark.failure_case("C42")
@pytest.mark.parametrize("shape", ["chain", "apart", "hub"])
def test_planning_an_event_costs_the_same_among_two_thousand_steps(shape: str) -> None:
    def cost(size: int) -> float:
        on = ledger()
        on.start()
        contracts = [contract_of(f"t{n}") for n in range(8)]
        for number in range(size):
            uses = {"chain": [], "apart": [f"u-{number}"], "hub": ["made-0"] if number else ["u-0"]}[shape]
            did(on, f"s{number}", uses, [f"made-{number}"], contract=contracts[number % 8])
        fail(on)
        count = 100
        calls = Calls()
        done: set[str] = set()
        for _ in range(count):
            name = next(e for run in commanded(on) for e in run if e not in done)
            with calls.counted():
                on.undone(name)
            done.add(name)
            if len(on.sent) > UNDO_BATCH_MAX:
                on.sent = on.sent[-UNDO_BATCH_MAX:]
        return calls.made / count

    small, large = cost(150), cost(2_000)
    print(f"{small:g} calls, {large:g}")
    assert large < 4 * small + 100, (small, large)  # apart, all that is under way is looked at once an event
