"""The handlers that create and remove customers and subscriptions.

A new customer is deleted. An operator decides (`changed_since`) if it was edited, or has a subscription, payment,
invoice, payment method, open Checkout session, quote or balance that the workflow did not undo.

A new subscription is cancelled at once. Its first invoice is refunded in full, or voided if it is unpaid, and any
credit that it used is returned. An operator decides if it was renewed or changed, or if its first invoice bills other
items, has a credit note, or was paid later by another request.

Saving a card is not a step, so the card stays saved. amends puts a prefix before that request's idempotency key, so
that Stripe's events show which workflow saved the card. If you choose that key yourself, or a child workflow or a
browser saves the card, it counts as someone else's, unless an undone payment used it or an undone update made it the
default.
"""

from __future__ import annotations

from amends.integrations.catalog.creations import search_from
from amends.integrations.catalog.service import (
    Json,
    NeedsOperatorError,
    Service,
    build_path,
    recorded_output,
    sent_fields,
)
from amends.integrations.catalog.stripe.api import id_of, list_all, present, read_customer, retrieve, stripe_of
from amends.integrations.catalog.stripe.attribution import answer_for, find_by_key
from amends.integrations.catalog.stripe.balances import adjust_balance, is_adjusted
from amends.integrations.catalog.stripe.payments import check_intent, reverse_intent
from amends.integrations.catalog.stripe.refunds import Check, Reversal
from amends.integrations.catalog.stripe.usage import ENDED, UNPAID, first_use, uses_of_customer, uses_of_subscription
from amends.tools.answers import Absent, InUse, Present, StillThere, Undone, Unknown
from amends.tools.runner import current_step
from amends.tools.step import Step

_INVOICE_VERSION = "2024-06-20"  # later API versions no longer name an invoice's payment intent on the invoice


def undo_customer(step: Step) -> InUse | None:
    """Delete the customer that the call created, unless others use it."""
    stripe = stripe_of(step)
    customer = read_customer(stripe, recorded_output(step).get("id"))
    if customer.get("deleted"):
        return None
    if not current_step().forced and (use := first_use(uses_of_customer(step, customer))):
        return InUse(use)
    stripe.send_json("DELETE", build_path("v1", "customers", customer["id"]))
    return None


def verify_customer(step: Step) -> Undone | StillThere:
    """Check that the call's customer is deleted."""
    id = recorded_output(step).get("id")
    return Undone(f"{id} is deleted") if read_customer(stripe_of(step), id).get("deleted") else StillThere()


def probe_customer(step: Step) -> Present | Absent | Unknown:
    """Find the customer that the call created."""
    clock = {"test_clock": sent_fields(step).get("test_clock")}  # such a customer is listed only with its clock
    return answer_for(find_by_key(step, "customers", clock, {"created": {"gt": search_from(step)}}))


def probe_customer_deletion(step: Step) -> Present | Absent:
    """Check whether the customer is deleted. A DELETE has no key to show by whom, but nothing will be undone."""
    customer = read_customer(stripe_of(step), step.input["path"]["id"])
    return present(customer) if customer.get("deleted") else Absent(f"{customer['id']} exists")


def undo_subscription(step: Step) -> Reversal:
    """Cancel the subscription that the call created, and take back its first invoice, unless others use them.

    An unpaid invoice is voided, which returns the customer's credit. For a paid one, the undo returns credit and money.
    """
    stripe = stripe_of(step)
    id = recorded_output(step).get("id")
    subscription = retrieve(stripe, "subscriptions", id)
    if not current_step().forced and (use := first_use(uses_of_subscription(step, subscription, _first_invoice(step)))):
        return InUse(use)
    if subscription["status"] not in ENDED:
        stripe.send_json("DELETE", build_path("v1", "subscriptions", id))
    invoice = _first_invoice(step)  # cancelling an incomplete subscription voids it
    if invoice is not None and invoice["status"] in UNPAID:
        _for_invoices(step).send_form("POST", build_path("v1", "invoices", invoice["id"], "void"), {})
    elif invoice is not None and invoice["status"] == "paid":
        if amount := _balance_to_return(stripe, subscription, invoice):
            customer = id_of(subscription["customer"])
            currency = invoice.get("currency") or subscription["currency"]
            adjust_balance(stripe, customer, amount, currency, invoice["id"])
        if invoice["amount_paid"]:
            return reverse_intent(stripe, _payment_of(stripe, invoice), step.step_id)
    return Undone(f"{id} is cancelled")


def verify_subscription(step: Step) -> Check:
    """Check that the call's subscription has ended, and that its first invoice has cost the customer nothing."""
    stripe = stripe_of(step)
    id = recorded_output(step).get("id")
    subscription = retrieve(stripe, "subscriptions", id)
    if (status := subscription["status"]) not in ENDED:
        return StillThere(f"{id} is {status}")
    invoice = _first_invoice(step)
    if invoice is not None and invoice["status"] in UNPAID:
        return StillThere(f"{invoice['id']} is {invoice['status']}")
    if invoice is not None and invoice["status"] == "paid":
        amount = _balance_to_return(stripe, subscription, invoice)
        if amount and not is_adjusted(stripe, id_of(subscription["customer"]), invoice["id"]):
            return StillThere(f"the balance that {invoice['id']} used is not returned")
        if invoice["amount_paid"]:
            return check_intent(stripe, _payment_of(stripe, invoice), step.step_id)
    return Undone(f"{id} is {status}")


def probe_subscription(step: Step) -> Present | Absent | Unknown:
    """Find the subscription that the call created."""
    customer = step.input["path"].get("id") or sent_fields(step).get("customer")
    return answer_for(find_by_key(step, "subscriptions", {"customer": customer, "status": "all"}, {}))


def probe_subscription_cancellation(step: Step) -> Present | Absent:
    """Check whether the subscription has ended. A DELETE has no key to show by whom, but nothing will be undone."""
    found = retrieve(stripe_of(step), "subscriptions", step.input["path"]["id"])
    return present(found) if found["status"] in ENDED else Absent(f"{found['id']} is {found['status']}")


def _for_invoices(step: Step) -> Service:
    """Return the connection with an API version in which voiding an invoice returns the balance that it used."""
    return Service("stripe", {**stripe_of(step).headers, "stripe-version": _INVOICE_VERSION})


def _first_invoice(step: Step) -> Json | None:
    """Return the subscription's first invoice. A probe's output can name a later one."""
    made = recorded_output(step)
    stripe = _for_invoices(step)
    if (id := id_of(made.get("latest_invoice"))) is None:
        return None
    invoice = retrieve(stripe, "invoices", id)
    if invoice.get("billing_reason") in (None, "subscription_create"):
        return invoice
    listed = list_all(stripe, "invoices", {"subscription": made["id"]})
    return next((each for each in listed if each["billing_reason"] == "subscription_create"), None)


def _balance_to_return(stripe: Service, subscription: Json, invoice: Json) -> int:
    """Return the adjustment that reverses what an invoice did to the balance. A deleted customer needs none."""
    amount = int((invoice.get("starting_balance") or 0) - (invoice.get("ending_balance") or 0))
    return 0 if not amount or read_customer(stripe, id_of(subscription["customer"])).get("deleted") else amount


def _payment_of(stripe: Service, invoice: Json) -> Json:
    if not invoice.get("payment_intent"):
        raise NeedsOperatorError(
            f"the subscription is cancelled, but {invoice['id']} was paid without a payment intent"
        )
    return retrieve(stripe, "payment_intents", id_of(invoice["payment_intent"]))
