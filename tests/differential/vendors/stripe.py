"""Stripe's SDK on the double that honours idempotency keys."""

import stripe
from tests.differential.vendors.base import Family, HttpVendor, Residue, Selector, prefixed
from tests.services.catalog.stripe_double.api import TOKEN, StripeDouble

_ENDED = ("canceled", "incomplete_expired")
_STAMP = "amends_"  # amends adds its key to the metadata of what it creates, so that a probe can find that


class Stripe(HttpVendor):
    name, host, token = "stripe", "api.stripe.com", TOKEN
    create_double = StripeDouble

    def create_clients(self, *, retries, is_colleague):
        addresses = {"api": self.front.url}
        return {"stripe": stripe.StripeClient(TOKEN, base_addresses=addresses, max_network_retries=retries).v1}

    def read(self):
        for each in self.front.answer.account().objects.values():
            if not each.get("deleted") and (fields := _describe(each)) is not None:
                metadata = {key: value for key, value in each["metadata"].items() if not key.startswith(_STAMP)}
                yield each["object"], each["id"], fields | prefixed("metadata", metadata)

    @staticmethod
    def is_live(kind, fields):
        return bool(fields["+kept"] or fields["held"]) if kind == "charge" else fields.get("status") not in _ENDED


def _describe(found):
    match found["object"]:
        case "customer":
            return {"name": found["name"], "description": found["description"], "+balance": found["balance"]}
        case "payment_intent":
            return {name: found[name] for name in ("amount", "description", "status")}
        case "charge":
            is_held = found["status"] == "succeeded" and not found["captured"] and not found["_is_released"]
            kept = found["amount_captured"] and found["amount_captured"] - found["amount_refunded"]
            return {"+kept": kept, "held": is_held, "is_direct": not found["payment_intent"]}
        case "subscription":
            return {name: found[name] for name in ("status", "quantity", "cancel_at_period_end", "description")}
        case "invoiceitem" if not found["proration"]:
            return {"amount": found["amount"], "is_pending": not found["invoice"]}
    return None


def _is_settled(kind, _field, fields):
    is_over = fields.get("status") in ("succeeded", "canceled")
    return not Stripe.is_live(kind, fields) if kind == "charge" else kind == "payment_intent" and is_over


def _has_ended(wanted, but=None):
    return lambda kind, field, fields: kind == wanted and field != but and fields["status"] in _ENDED


RESIDUES = (
    Residue("if the payment intent has been cancelled", _has_ended("payment_intent", but="status")),
    Residue("if the subscription has ended", _has_ended("subscription", but="status")),
    Residue(
        "the payment and its refund", lambda kind, field, fields: field != "+kept" and _is_settled(kind, field, fields)
    ),
    Residue("the authorization that the capture used", lambda _kind, field, _fields: field in ("held", "status")),
    Residue("the cancelled subscription", _has_ended("subscription")),
)

_EUROS = "'amount': $amount, 'currency': 'eur'"
_PAY = f"{_EUROS}, 'payment_method': 'pm_card_visa'"
_HOLD = (
    "'amount': 1000, 'currency': 'eur', 'payment_method': 'pm_card_visa', 'confirm': True, 'capture_method': 'manual', "
    "'payment_method_options': {'card': {'request_multicapture': 'if_available'}}"
)
_CARD = "'payment_method': 'pm_card_visa', 'invoice_settings': {'default_payment_method': 'pm_card_visa'}"
_NUMBER = "{'number': '4242424242424242', 'exp_month': 12, 'exp_year': 2040}"


def _intents(*statuses):
    return Selector("payment_intent", lambda fields: fields["status"] in statuses)


PAYMENTS = Family(
    "payments",
    "stripe",
    setup=(
        f"stripe.payment_intents.create({{{_PAY}, 'description': 'data-intent'}})",
        f"stripe.payment_intents.create({{{_HOLD}}})",
        "stripe.charges.create({'amount': 1000, 'currency': 'eur', 'source': 'tok_visa'})",
        "stripe.charges.create({'amount': 1000, 'currency': 'eur', 'source': 'tok_visa', 'capture': False})",
    ),
    calls=(
        f"payment_intents.create: stripe.payment_intents.create({{{_PAY}, 'confirm': True}}$key)",
        f"payment_intents.create: stripe.payment_intents.create({{{_PAY}}}$key)",
        f"payment_intents.create: stripe.payment_intents.create({{{_HOLD}}}$key)",
        "payment_intents.update: stripe.payment_intents.update($intent, {'metadata': {$name: $text}}$key)",
        "payment_intents.update: stripe.payment_intents.update($open_intent, {'amount': $amount}$key)",
        "payment_intents.confirm: stripe.payment_intents.confirm($open_intent, {}$key)",
        "payment_intents.capture: stripe.payment_intents.capture($held_intent, {}$key)",
        "payment_intents.capture: stripe.payment_intents.capture($held_intent, "
        "{'amount_to_capture': $amount, 'final_capture': False}$key)",
        "payment_intents.cancel: stripe.payment_intents.cancel($open_intent, {}$key)",
        f"charges.create: stripe.charges.create({{{_EUROS}, 'source': 'tok_visa'}}$key)",
        f"charges.create: stripe.charges.create({{{_EUROS}, 'source': 'tok_visa', 'capture': False}}$key)",
        "charges.capture: stripe.charges.capture($held_charge, {}$key)",
        "refunds.create: stripe.refunds.create({'charge': $paid_charge, 'amount': 50}$key)",
        f"tokens.create: stripe.tokens.create({{'card': {_NUMBER}}})",
        f"payment_methods.create: stripe.payment_methods.create({{'type': 'card', 'card': {_NUMBER}}})",
        "setup_intents: stripe.setup_intents.create({'usage': 'off_session'})",
    ),
    selectors={
        "intent": Selector("payment_intent", is_built_on=False),
        "open_intent": _intents("requires_confirmation"),
        "held_intent": _intents("requires_capture"),
        "held_charge": Selector("charge", lambda fields: fields["held"] and fields["is_direct"]),
        "paid_charge": Selector("charge", lambda fields: fields["+kept"] > 0, is_built_on=False),
    },
)

_SUBSCRIBE = "stripe.subscriptions.create({'customer': $customer, 'items': [{'price': 'tea'}]}$key)"
_CREATE = f"customers.create: stripe.customers.create({{'description': $text, {_CARD}}}$key)"
_DESCRIBE = "customers.update: stripe.customers.update($customer, {'description': $text}$key)"
_DELETE = "customers.delete: stripe.customers.delete($customer)"

BILLING = Family(
    "billing",
    "stripe",
    setup=(
        "stripe.plans.create({'id': 'tea', 'amount': 900, 'currency': 'eur', 'interval': 'month'})",
        f"stripe.customers.create({{'description': 'data-customer', {_CARD}}})",
        "stripe.subscriptions.create({'customer': $customer, 'items': [{'price': 'tea'}]})",
        "stripe.customers.update($customer, {'balance': -400})",
    ),
    calls=(
        _CREATE,
        _DESCRIBE,
        "customers.update: stripe.customers.update($customer, {'name': $name, 'metadata': {$name: $text}}$key)",
        "customers.update: stripe.customers.update($customer, {'balance': -$amount}$key)",
        _DELETE,
        f"subscriptions.create: {_SUBSCRIBE}",
        "subscriptions.update: stripe.subscriptions.update($subscription, {'cancel_at_period_end': True}$key)",
        "subscriptions.update: stripe.subscriptions.update($subscription, {'description': $text}$key)",
        "subscriptions.cancel: stripe.subscriptions.cancel($subscription)",
        "payment_methods.attach: stripe.payment_methods.attach('pm_card_visa', {'customer': $customer})",
        "invoices.create_preview: stripe.invoices.create_preview({'customer': $customer})",
    ),
    foreign=(
        _SUBSCRIBE,
        "stripe.invoice_items.create({'customer': $customer, 'amount': $amount, 'currency': 'eur'})",
        "stripe.customers.balance_transactions.create($customer, {'amount': -$amount, 'currency': 'eur'})",
    ),
    selectors={
        "customer": Selector("customer"),
        "subscription": Selector("subscription", lambda fields: fields["status"] not in _ENDED),
    },
    sources=(("stripe.customers.retrieve($customer).description", _DELETE),),
    sinks=(_CREATE, _DESCRIBE),
)
