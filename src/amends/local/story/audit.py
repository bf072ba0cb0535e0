"""Checks the demo's result by reading the services' own records, never those of amends.

Each service keeps a history, which shows how often each effect was created and how often it was undone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Literal
from urllib.parse import quote

from amends.local.story.remote import call
from amends.schemas._record import Record

Kind = Literal["charge", "reservation", "label", "order", "mail", "flight", "hotel"]
ExpectedState = Literal["standing", "undone", "undone or never done"]

MADE: Mapping[str, Kind] = {
    "stock reserved": "reservation",
    "label bought": "label",
    "order booked": "order",
    "mail sent": "mail",
    "flight booked": "flight",
    "hotel booked": "hotel",
}
UNMADE = ("stock released", "label voided", "order cancelled", "flight cancelled", "hotel cancelled")
STRIPE_TOKEN = "sk_test_amends"  # noqa: S105 - localstripe accepts any token of this form


class ServiceEffect(Record):
    """One effect in an external service. `undone` counts its undos; more than one is a bug in amends."""

    kind: Kind
    id: str
    order: str
    undone: int
    detail: str = ""

    @property
    def is_in_effect(self) -> bool:
        return self.undone == 0

    def __str__(self) -> str:
        state = {0: "in effect", 1: "undone"}.get(self.undone, f"UNDONE {self.undone} TIMES")
        return f"{self.kind} {self.id} of {self.order}{self.detail and f' ({self.detail})'}: {state}"


class Addresses(Record):
    """The base URLs of the services."""

    payments: str
    warehouse: str
    shipping: str


def read_service_effects(addresses: Addresses) -> list[ServiceEffect]:
    """Return every effect ever created, by service and then oldest first. Raises remote.Unavailable."""
    others = read_history_effects(addresses.warehouse) + read_history_effects(addresses.shipping)
    return _charges(addresses.payments) + others


def read_history_effects(base: str) -> list[ServiceEffect]:
    """Return every effect that the service at the URL `base` has created, oldest first. Raises remote.Unavailable."""
    return _things(call("GET", f"{base}/history"))


def count_refunds(base: str) -> int:
    """Return how many refunds the payment service at the URL `base` has made. Raises remote.Unavailable."""
    return len(_stripe_list(f"{base}/v1/refunds"))


def audit_effects(things: Iterable[ServiceEffect], expected: Mapping[str, Mapping[Kind, ExpectedState]]) -> list[str]:
    """Compare the effects with the expected final state and return a message for each difference.

    `expected` gives, for each order, the final state of each kind of effect ("standing" means still in effect). An
    effect is reported if it is left behind, wrongly undone, created or undone twice, missing, or not expected at all.
    """
    problems: list[str] = []
    found: dict[tuple[str, Kind], list[ServiceEffect]] = {}
    for thing in things:
        found.setdefault((thing.order, thing.kind), []).append(thing)
    for (order, kind), several in found.items():
        wanted = expected.get(order, {}).get(kind)
        if len(several) > 1:
            problems.append(f"done twice: {len(several)} × {kind} for {order}")
        problems += [problem for thing in several if (problem := _wrong(thing, wanted)) is not None]
    for order, kinds in expected.items():
        missing = [
            kind for kind, wanted in kinds.items() if wanted != "undone or never done" and (order, kind) not in found
        ]
        problems += [f"missing: {kind} for {order} was never done" for kind in missing]
    return problems


def _wrong(thing: ServiceEffect, wanted: ExpectedState | None) -> str | None:
    if wanted is None:
        return f"unexpected: {thing}"
    if thing.undone > 1:
        return f"undone twice: {thing}"
    if wanted == "standing" and not thing.is_in_effect:
        return f"wrongly undone: {thing}"
    if wanted != "standing" and thing.is_in_effect:
        return f"left behind: {thing}"
    return None


def _charges(base: str) -> list[ServiceEffect]:
    """Return the payment service's charges, with how often each was refunded."""
    refunded = Counter[str]()
    for refund in _stripe_list(f"{base}/v1/refunds"):
        refunded[str(refund["payment_intent"])] += int(refund["amount"])
    charges = []
    for intent in reversed(_stripe_list(f"{base}/v1/payment_intents")):
        if intent["status"] != "succeeded":
            continue
        identity = str(intent["id"])
        amount = int(intent["amount"])
        back = refunded[identity]
        times = -(-back // amount)
        detail = f"{amount / 100:.2f} charged, {back / 100:.2f} refunded"
        charges.append(ServiceEffect("charge", identity, str(intent["metadata"].get("order", "?")), times, detail))
    return charges


def _stripe_list(url: str) -> list[dict[str, Any]]:
    """Fetch all pages of a list from the payment service."""
    found: list[dict[str, Any]] = []
    after = ""
    while True:
        page = call("GET", f"{url}?limit=100{after}", token=STRIPE_TOKEN)
        found += page["data"]
        if not page["has_more"] or not page["data"]:
            return found
        after = f"&starting_after={quote(str(page['data'][-1]['id']))}"


def _things(history: list[dict[str, Any]]) -> list[ServiceEffect]:
    undone = Counter(entry["id"] for entry in history if entry["effect"] in UNMADE)
    made = [entry for entry in history if entry["effect"] in MADE]
    return [ServiceEffect(MADE[one["effect"]], one["id"], one["order_id"], undone[one["id"]]) for one in made]
