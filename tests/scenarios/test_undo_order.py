"""The order of undos does not depend on how values are spelt."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest

from amends.producers import workflow
from amends.schemas.attributes.undo_requests import CHECKS, INTENT_OFFSET
from amends.schemas.facts import Decision
from amends.schemas.rules.undo_requests import CONFIRM, INTEND, build_request
from amends.testing import Sandbox
from amends.tools import NotUndone, compensable
from amends.tools.errors import NotConfirmed, WorkflowTurned


def roll_back_order_and_parcel(order: object, *, declares: bool, **undo_options: Any) -> list[str]:
    """Return the undos in the order in which they succeed, if the parcel's is refused once."""
    undone = []
    refusals = [NotUndone("429")]

    @compensable("shop.order", resources=["input.customer"] if declares else [])
    def place(customer: str) -> dict[str, object]:
        return {"order": {"code": order}, "status": "in_progress"}

    @place.undo(arguments={"order": "output.order.code"}, **undo_options)
    def cancel(order: object) -> None:
        undone.append("order")

    @compensable("shop.ship", resources=["input.depot"] if declares else [])
    def ship(order: object, depot: str) -> None: ...

    @ship.undo(arguments={"depot": "input.depot"})
    def recall(depot: str) -> NotUndone | None:
        if refusals:
            return refusals.pop()
        undone.append("parcel")
        return None

    with Sandbox() as sandbox, sandbox.failing_workflow():
        place("ada@example.com")
        ship(order, "depot-north")
    return undone


@pytest.mark.parametrize("order", [17, "17", "blue", "ord_3Nk17"])
@pytest.mark.parametrize("declares", [False, True])
@pytest.mark.parametrize("undo_options", [{}, {"covers": ["shop.item"]}, {"agent_tool": "shop.cancel"}])
def test_an_undo_waits_for_the_retry_of_a_later_one(order: object, declares: bool, undo_options: Any) -> None:
    assert roll_back_order_and_parcel(order, declares=declares, **undo_options) == ["parcel", "order"]


def test_the_sandbox_runs_independent_undos_of_one_lane_in_sequence() -> None:
    seen = []

    @compensable("stock.reserve", resources=["input.sku"])
    def reserve(sku: int) -> None: ...

    @reserve.undo(arguments={"sku": "input.sku"})
    async def release(sku: int) -> None:
        seen.append(sku)
        for _ in range(1_000):
            await asyncio.sleep(0)
        seen.append(sku)

    with Sandbox() as sandbox, sandbox.failing_workflow():
        reserve(1)
        reserve(2)
    assert seen == [2, 2, 1, 1]


def test_a_retry_that_is_on_its_way_does_not_overtake_a_users_undo(pipeline) -> None:
    undone = []
    refusals = [PermissionError("locked")]

    @compensable("shop.book")
    def book(item: str) -> None: ...

    @book.undo(arguments={"item": "input.item"}, refused_for_good_by=(PermissionError,))
    def cancel(item: str) -> None:
        if refusals:
            raise refusals.pop()
        undone.append(item)

    pipeline.tools.add(book)
    with suppress(WorkflowTurned), workflow("w", undo_for="1h") as trip:
        trip.savepoint("start")
        book("flight")
        with pytest.raises(NotConfirmed):
            trip.undo_to("start", within="1ms")
        pipeline.work(1)
        trip.undo_to("start")  # it reports the flight as left to an operator
        book("train")
        pipeline.rule("undo_failed", Decision.RETRY)  # its command waits for a compensator
        status = pipeline.last_status("w")
        intent = pipeline.add(build_request(status, INTEND, pipeline.now_ms, **{CHECKS: "{}"}))
        pipeline.add(build_request(status, CONFIRM, pipeline.now_ms, **{INTENT_OFFSET: str(intent)}))
    pipeline.work(5)
    assert undone == ["train", "flight"]
