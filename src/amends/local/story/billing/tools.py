"""The billing agent's only declared tool. The compensator imports this module too."""

from __future__ import annotations

from typing import Any

from amends.local.story import tools
from amends.tools import KEY, Absent, NotUndone, Present, Step, StillThere, Undone, Unknown, compensable

LANE = "payments"


@compensable(
    "payments.charge_subscription",
    idempotency="neither",
    lease="20s",
    amount="input.cents",
    amount_unit="minor",
    currency="input.currency",
)
def charge(order: str, payment_method: str, cents: int, currency: str, *, idempotency_key: str = KEY) -> dict[str, Any]:
    return tools.create_payment(order, payment_method, cents, idempotency_key, currency)


@charge.undo(arguments={"payment_intent": "output.id"}, idempotency="neither", lease="20s", settles_in="500ms")
def refund(payment_intent: str) -> Unknown | NotUndone | None:
    return tools.refund(payment_intent)


@charge.probe(settles_in="500ms")
def find_charge(step: Step) -> Present | Absent | Unknown:
    return tools.find_charge(step)


@charge.verify
def look_for_refund(payment_intent: str) -> Undone | StillThere | Unknown:
    return tools.look_for_refund(payment_intent)
