"""Charge a saved card with Stripe, and refund it if the workflow fails."""

import os

import stripe

from amends.tools import KEY, Accepted, AlreadyUndone, NotUndone, StillThere, Undone, Unknown, compensable


class NotChargedError(Exception):
    """The payment needed the customer's help, so it was cancelled."""


def api():
    address = os.environ.get("STRIPE_URL", stripe.DEFAULT_API_BASE)
    return stripe.StripeClient(os.environ["STRIPE_KEY"], base_addresses={"api": address}, max_network_retries=0).v1


@compensable("payments.charge", refused_by=(stripe.CardError, NotChargedError), key_ttl="24h")
def charge(customer: str, card: str, cents: int, *, idempotency_key: str = KEY) -> dict[str, str]:
    intent = api().payment_intents.create(
        {
            "customer": customer,
            "payment_method": card,
            "amount": cents,
            "currency": "eur",
            "confirm": True,
            "off_session": True,
        },
        {"idempotency_key": idempotency_key},
    )
    if intent.status == "requires_action":
        api().payment_intents.cancel(intent.id)
        raise NotChargedError(intent.id)
    if intent.status != "succeeded":
        raise RuntimeError(f"{intent.id} is {intent.status}")  # the outcome is unknown
    return {"id": intent.id}  # not the whole intent, which holds its client_secret


@charge.undo(arguments={"payment": "output.id"}, key_ttl="24h", done_within="10d", residue="two statement lines")
def refund(payment: str, *, idempotency_key: str = KEY) -> Undone | Accepted | NotUndone:
    made = api().refunds.create({"payment_intent": payment}, {"idempotency_key": idempotency_key})
    if made.status == "succeeded":
        return Undone(made.id)
    if made.status in ("failed", "canceled"):
        return NotUndone(f"{made.id} is {made.status}", retryable=False, key_refused=True)
    return Accepted(f"{made.id} is {made.status}")  # pending or requires_action


@charge.verify(guards=True)
def is_refunded(payment: str) -> AlreadyUndone | StillThere | Unknown:
    refunds = list(api().refunds.list({"payment_intent": payment}).auto_paging_iter())
    repaid = sum(each.amount for each in refunds if each.status == "succeeded")
    if repaid >= api().payment_intents.retrieve(payment).amount:
        return AlreadyUndone(f"{repaid} cents were refunded")
    if any(each.status in ("pending", "requires_action") for each in refunds):
        return Unknown("a refund is in progress")
    return StillThere(f"only {repaid} cents were refunded")
