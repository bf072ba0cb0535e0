"""The tool and the agent of the console demo. The compensator imports this module too.

The charge is that of the other scenarios, but it declares its amount, and its refund gives up after two attempts.
"""

from __future__ import annotations

import contextlib
import sys
from typing import Any

from amends.local.story import tools
from amends.producers import workflow
from amends.tools import KEY, Absent, NotUndone, Present, Step, StillThere, Undone, Unknown, compensable

LANE = "payments"
PAID = 12
STUCK = 40
TENANTS = ("north-shop", "south-shop", "outlet")


class OutOfStockError(Exception):
    """The reason why an order fails after its card was charged."""


@compensable(
    "payments.charge_card",
    idempotency="neither",
    lease="20s",
    amount="input.amount_cents",
    amount_unit="minor",
    currency="EUR",
)
def charge(order: str, payment_method: str, amount_cents: int, *, idempotency_key: str = KEY) -> dict[str, Any]:
    return tools.create_payment(order, payment_method, amount_cents, idempotency_key)


@charge.undo(
    arguments={"payment_intent": "output.id"},
    idempotency="neither",
    lease="20s",
    settles_in="500ms",
    attempts=2,
    backoff="200ms",
    window="12h",
)
def refund(payment_intent: str) -> Unknown | NotUndone | None:
    return tools.refund(payment_intent)


@charge.probe(settles_in="500ms")
def find_charge(step: Step) -> Present | Absent | Unknown:
    return tools.find_charge(step)


@charge.verify
def look_for_refund(payment_intent: str) -> Undone | StillThere | Unknown:
    return tools.look_for_refund(payment_intent)


def orders() -> dict[str, bool]:
    """Return each order's id and whether it fails."""
    return {f"order-{1001 + number}": number >= PAID for number in range(PAID + STUCK)}


def cents_of(order: str) -> int:
    """Return an order's price, which varies between 15 and 135 euros."""
    return 1_500 + int(order.rpartition("-")[2]) * 3_770 % 12_000


def take_orders(payment_method: str) -> None:
    """Charge every order, and fail those whose goods are out of stock."""
    for number, (order, fails) in enumerate(orders().items()):
        tenant = TENANTS[number % len(TENANTS)]
        with contextlib.suppress(OutOfStockError), workflow(order, agent="checkout", tenant=tenant):
            charge(order, payment_method, cents_of(order))
            if fails:
                raise OutOfStockError("the warehouse has none left")


if __name__ == "__main__":
    take_orders(sys.argv[1])
