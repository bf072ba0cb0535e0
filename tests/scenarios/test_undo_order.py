"""The order of undos does not depend on how values are spelt."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from amends.testing import Sandbox
from amends.tools import NotUndone, compensable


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
