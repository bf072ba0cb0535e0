"""Charge a saved card with Stripe, and refund it if the workflow fails."""

import os

import stripe

import amends


class NotChargedError(Exception):
    """The payment needed the customer's help, so it was cancelled."""


def api():
    address = os.environ.get("STRIPE_URL", stripe.DEFAULT_API_BASE)
    return stripe.StripeClient(os.environ["STRIPE_KEY"], base_addresses={"api": address}, max_network_retries=0).v1


@amends.compensable("payments.charge", refused_by=(stripe.CardError, NotChargedError))
def charge(customer: str, card: str, cents: int, *, idempotency_key: str = amends.KEY) -> dict[str, str]:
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


@charge.undo(arguments={"payment": "output.id"}, done_within="10d", residue="two statement lines")
def refund(payment: str, *, idempotency_key: str = amends.KEY) -> amends.Undone | amends.Accepted | amends.NotUndone:
    made = api().refunds.create({"payment_intent": payment}, {"idempotency_key": idempotency_key})
    if made.status == "succeeded":
        return amends.Undone(made.id)
    if made.status in ("failed", "canceled"):
        return amends.NotUndone(f"{made.id} is {made.status}", retryable=False, key_refused=True)
    return amends.Accepted(f"{made.id} is {made.status}")  # pending or requires_action


@charge.verify
def is_refunded(payment: str) -> amends.AlreadyUndone | amends.StillThere | amends.Unknown:
    refunds = list(api().refunds.list({"payment_intent": payment}).auto_paging_iter())
    repaid = sum(each.amount for each in refunds if each.status == "succeeded")
    if repaid >= api().payment_intents.retrieve(payment).amount:
        return amends.AlreadyUndone(f"{repaid} cents were refunded")
    if any(each.status in ("pending", "requires_action") for each in refunds):
        return amends.Unknown("a refund is in progress")
    return amends.StillThere(f"only {repaid} cents were refunded")
