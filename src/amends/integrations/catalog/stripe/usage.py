"""Find the work that others have built on a customer or a subscription since a call created it.

The workflow's own later steps are undone first. What they leave behind does not count: ended subscriptions, cancelled
or refunded payments, void invoices and restored fields.

Fields that Stripe returns only when expanded, such as `tax`, are not compared. Neither are a customer's setup intents
and credit grants, or a subscription item's fields other than its price and quantity.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from amends.integrations.catalog.service import (
    Json,
    NoEffectError,
    Service,
    UnclearError,
    build_path,
    recorded_output,
    sent_fields,
)
from amends.integrations.catalog.stripe.api import (
    RESTORE_PREFIX,
    as_parameter,
    id_of,
    is_localstripe,
    list_all,
    list_changed_fields,
    list_if_offered,
    list_matching,
    read_customer,
    retrieve,
    skip_if_unavailable,
    stripe_of,
)
from amends.integrations.catalog.stripe.attribution import key_of, list_events, request_of
from amends.integrations.catalog.stripe.payment_probes import is_declined
from amends.integrations.catalog.stripe.payments import UNCONFIRMED
from amends.integrations.catalog.stripe.refunds import Share, is_paid_or_held
from amends.integrations.outgoing.origins import build_key_prefix
from amends.integrations.outgoing.responses import RESPONSE
from amends.tools.step import Step

ENDED = ("canceled", "incomplete_expired")
UNPAID = ("open", "uncollectible")

# The request shows the value of a field that is stored as sent. The ignored fields are those that Stripe or the
# workflow's own undone steps change, and those that have a check of their own.
_CUSTOMER_AS_SENT = ("address", "description", "email", "metadata", "name", "phone", "preferred_locales", "shipping")
_CUSTOMER_IGNORED = (
    *("currency", "default_currency", "delinquent", "next_invoice_sequence", "account_balance", "customer_account"),
    *("sources", "cards", "subscriptions", "tax_ids"),
)
_SUBSCRIPTION_AS_SENT = ("description", "metadata")
_SUBSCRIPTION_IGNORED = (
    *("status", "current_period_start", "current_period_end", "billing_cycle_anchor", "start", "trial_start"),
    *("latest_invoice", "pending_setup_intent", "next_pending_invoice_item_invoice", "presentment_details"),
    *("canceled_at", "ended_at", "cancellation_details.reason", "status_details"),
    *("discount", "items", "plan", "quantity"),
)


def first_use(uses: Iterator[str]) -> str | None:
    """Return the first use that a search finds. A search that cannot be completed counts as one."""
    try:
        return next(uses, None)
    except UnclearError as error:
        return f"amends cannot tell whether others use it: {error}"
    except NoEffectError as error:
        if error.status != 403:
            raise
        return f"amends cannot tell whether others use it, because the token lacks a permission: {error}"


def uses_of_customer(step: Step, customer: Json) -> Iterator[str]:
    """Yield what deleting the call's customer would take from others."""
    stripe = stripe_of(step)
    id = customer["id"]
    owned = {"customer": id}
    subscriptions = list(list_all(stripe, "subscriptions", {**owned, "status": "all"}))
    for each in subscriptions:
        if each["status"] not in ENDED:
            yield f"{id} has the subscription {each['id']}, which is {each['status']}"
    changed = list_changed_fields(step, customer, _CUSTOMER_AS_SENT, _CUSTOMER_IGNORED)
    if RESPONSE not in recorded_output(step) and customer.get("balance", 0) != int(
        sent_fields(step).get("balance") or 0
    ):
        changed.append("balance")
    if changed:
        yield f"the {', '.join(dict.fromkeys(changed))} of {id} changed since the call"
    intents = [each for each in list_matching(stripe, "payment_intents", {}, owned) if id_of(each["customer"]) == id]
    for each in intents:
        if is_paid_or_held(stripe, each) or (each["status"] in UNCONFIRMED and not is_declined(each)):
            yield f"{id} has the payment {each['id']}, which is {each['status']}"
    charges = list(list_all(stripe, "charges", owned))
    for each in charges:
        if not each.get("payment_intent") and Share(stripe, each, "").left:
            yield f"{id} has the charge {each['id']}"
    for each in list_all(stripe, "invoices", owned):
        is_one_off = _subscription_of(each) is None
        if each["status"] in UNPAID or (is_one_off and each["status"] != "void"):
            yield f"{id} has the invoice {each['id']}, which is {each['status']}"
    yield from _uses_of_billing(step, stripe, customer)
    yield from _saved_methods(step, stripe, customer, [*intents, *charges, *subscriptions])


def _uses_of_billing(step: Step, stripe: Service, customer: Json) -> Iterator[str]:
    id = customer["id"]
    for each in _pending_items(stripe, customer):
        if not each.get("proration"):  # an update of a subscription and its undo leave two that offset each other
            yield f"{id} has the pending invoice item {each['id']}"
    if not {"balance", "currency"} <= customer.keys():  # an emulator
        return
    for each in list_if_offered(stripe, "subscription_schedules", {"customer": id}):
        if each["status"] in ("not_started", "active"):
            yield f"{id} has the subscription schedule {each['id']}"
    if len(list_if_offered(stripe, "tax_ids", {}, id)) > len(sent_fields(step).get("tax_id_data") or ()):
        yield f"{id} has a new tax id"
    for kind in ("checkout/sessions", "quotes"):
        with skip_if_unavailable():
            for each in list_all(stripe, kind, {"customer": id}):
                if each["status"] in ("draft", "open"):
                    yield f"{id} has the {each['object']} {each['id']}"
    with skip_if_unavailable():
        cash = stripe.get(build_path("v1", "customers", id, "cash_balance")).get("available") or {}
        if any(cash.values()):
            yield f"{id} has a cash balance"


def _saved_methods(step: Step, stripe: Service, customer: Json, payments: list[Json]) -> Iterator[str]:
    """Yield the customer's payment methods, except those that the workflow saved or that an undone step used."""
    id = customer["id"]
    sent = sent_fields(step)
    if "balance" in customer:
        saved = list_if_offered(stripe, "payment_methods", {}, id)
    else:  # localstripe has only this list
        saved = list(list_all(stripe, "payment_methods", {"customer": id, "type": "card"}))
    used = {id_of(each.get(name)) for each in payments for name in ("payment_method", "default_payment_method")}
    named = [sent[name] for name in ("payment_method", "source") if sent.get(name)]
    ids = [each["id"] for each in saved]
    renamed = sum(each not in ids for each in named)  # a token or a test name is saved under a new id, before any other
    others = {each for each in ids[: max(0, len(ids) - renamed)] if each not in used and each not in named}
    others = {each for each in others if not _is_saved_by_workflow(step, customer, each)}
    for each in sorted(others - _undone_defaults(step, customer) if others else ()):
        yield f"{id} has the payment method {each}, and nothing shows that this workflow saved it"


def _is_saved_by_workflow(step: Step, customer: Json, method: str) -> bool:
    """Return whether a request of the step's workflow saved a payment method. Such a request is not a step."""
    prefix = build_key_prefix(step.workflow_id)
    try:
        events = list_events(step, {"id": method}, ["payment_method.attached"], customer["created"])
        return any(str(key_of(each)).startswith(prefix) for each in events)
    except NoEffectError as error:
        if is_localstripe(error):  # it serves only tests, and names no request
            return True
        if error.status != 404:
            raise
        return False


def _undone_defaults(step: Step, customer: Json) -> set[object]:
    """Return the payment methods that were the customer's default until an undo restored that setting."""
    try:
        events = [
            e for e in list_events(step, customer, ["customer.updated"]) if str(key_of(e)).startswith(RESTORE_PREFIX)
        ]
    except (NoEffectError, UnclearError):
        return set()
    settings = [each["data"].get("previous_attributes", {}).get("invoice_settings") or {} for each in events]
    return {each.get("default_payment_method") for each in settings}


def uses_of_subscription(step: Step, subscription: Json, invoice: Json | None) -> Iterator[str]:
    """Yield what cancelling the call's subscription, and taking back its first invoice, would take from others."""
    stripe = stripe_of(step)
    id = subscription["id"]
    has_ended = subscription["status"] in ENDED
    latest = id_of(subscription.get("latest_invoice"))
    if latest != (invoice and invoice["id"]):
        yield f"{id} has been billed again, with the invoice {latest}"
    if not has_ended:
        changed = list_changed_fields(step, subscription, _SUBSCRIPTION_AS_SENT, _SUBSCRIPTION_IGNORED)
        if _quantities(subscription) != _first_quantities(step):
            changed.append("items")
        if changed:
            yield f"the {', '.join(changed)} of {id} changed since the call"
        if _is_last_set_by_other(step, subscription):
            yield f"another request has changed {id} back to the call's terms, and may rely on them"
    for each in _pending_items(stripe, read_customer(stripe, id_of(subscription["customer"]))):
        if _subscription_of(each) == id and (has_ended or not each.get("proration")):
            yield f"{id} has the pending invoice item {each['id']}"
    if invoice is not None and invoice["status"] != "void":
        yield from _uses_of_invoice(step, stripe, invoice)


def _is_last_set_by_other(step: Step, subscription: Json) -> bool:
    """Return whether the latest request that changed a subscription's terms was neither the call nor an undo."""
    # A payment sets the method.
    no_terms = {*_SUBSCRIPTION_IGNORED, "cancellation_details", "default_payment_method"} - {"items"}
    try:
        for event in list_events(step, subscription, ["customer.subscription.updated"]):
            if request_of(event) and not no_terms.issuperset(event["data"].get("previous_attributes") or ()):
                return key_of(event) != step.key and not str(key_of(event)).startswith(RESTORE_PREFIX)
    except NoEffectError as error:
        if error.status != 404 and not is_localstripe(error):
            raise
    return False


def _uses_of_invoice(step: Step, stripe: Service, invoice: Json) -> Iterator[str]:
    id = invoice["id"]
    sent = sent_fields(step)
    lines = invoice.get("lines") or {"data": [], "has_more": False}
    added = [each for each in lines["data"] if each.get("type") == "invoiceitem" and not each.get("proration")]
    if len(added) > len(sent.get("add_invoice_items") or ()):
        yield f"the first invoice {id} also bills invoice items that were pending before the call"
    if invoice.get("post_payment_credit_notes_amount") or invoice.get("pre_payment_credit_notes_amount"):
        yield f"the first invoice {id} has a credit note"
    if invoice["status"] != "paid" or not invoice["amount_due"]:
        return
    if invoice.get("paid_out_of_band") or not invoice["amount_paid"] or not invoice.get("payment_intent"):
        yield f"the first invoice {id} was paid outside Stripe"
        return
    intent = retrieve(stripe, "payment_intents", id_of(invoice["payment_intent"]))
    was_unpaid = (
        recorded_output(step).get("status") == "incomplete"
        or sent.get("payment_behavior") == "default_incomplete"
        or sent.get("collection_method") == "send_invoice"
    )
    if was_unpaid and is_paid_or_held(stripe, intent):
        yield f"the call left the first invoice {id} unpaid, and another request has paid it"
    if intent["status"] == "succeeded" and (use := Share.of_intent(stripe, intent, step.step_id).find_use()):
        yield use


def items_of(found: Json) -> list[Json]:
    """Return the items of a subscription, or of the parameters of a request."""
    items = found.get("items") or []
    listed: list[Json] = items["data"] if isinstance(items, dict) else items
    return listed


def price_of(item: Json) -> Any:
    """Return the id of the price of a subscription item, or None."""
    return id_of(item.get("price") or item.get("plan"))


def _quantities(found: Json) -> Json:
    return {price_of(item): as_parameter(item.get("quantity")) or "1" for item in items_of(found)}


def _first_quantities(step: Step) -> Json:
    made = recorded_output(step)
    sent = _quantities(sent_fields(step))
    return _quantities(made) if RESPONSE in made or None in sent or not sent else sent


def _subscription_of(item: Json) -> object:
    details = (item.get("parent") or {}).get("subscription_details") or {}  # API versions from 2025-03-31
    return id_of(item.get("subscription") or details.get("subscription"))


def _pending_items(stripe: Service, customer: Json) -> list[Json]:
    if "currency" not in customer:  # a deleted customer, or an emulator without billing
        return []
    listed = list_if_offered(stripe, "invoiceitems", {"customer": customer["id"]})
    return [each for each in listed if not each.get("invoice")]
