"""The ready-made contracts "stripe": payments, refunds, customers and subscriptions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from amends.integrations.catalog.entries import (
    edit_handlers,
    projection,
    python,
    python_undo,
    read_check,
)
from amends.integrations.catalog.service import Json
from amends.integrations.catalog.stripe.api import HEADERS, KEY_FIELD
from amends.integrations.catalog.stripe.updates import CUSTOMER, INTENT, SUBSCRIPTION, StripeEdit
from amends.tools.contracts.ready_made import ContractSet

URL = "https://api.stripe.com"
KEY_TTL = "24h"

_SETTLES_IN = "90s"  # Stripe goes on after the caller has lost its connection, and its SDK allows a request 80 seconds
_STAMPED = {"key_field": f"metadata[{KEY_FIELD}]"}
_STATEMENT = "the payment and its refund on the customer's statement, Stripe's fees, and any receipts"
_SPENT_HOLD = f"the part of the authorization that the capture used or released, and any metadata it set; {_STATEMENT}"
_NOTICES = "the webhook events of the change"


def _call(effect: str, method: str, paths: str | list[str], docs: str, request: Json, **options: Any) -> Json:
    """Return the entry of a recorded call.

    Each call sends an idempotency key, but is declared `neither`, so that a probe resolves a lost response before the
    call is repeated. A repeat under the same key is not enough: localstripe ignores keys, and Stripe replays a saved
    error even if the call took effect.
    """
    paths = [paths] if isinstance(paths, str) else paths
    readable = read_check("stripe", f"/v1/{docs.partition('/')[0]}", query={"limit": 1})
    checks = {"reachable": read_check("stripe", "/"), "credentials": readable}
    if "undo" in options:
        refunds = read_check("stripe", "/v1/refunds", query={"limit": 1})
        checks["undo_credentials"] = refunds if "amount" in options else readable
    key = {"key_header": "Idempotency-Key", "replay_header": "Idempotent-Replayed"} if method == "POST" else {}
    return {
        "effect": effect,
        "request": {
            "method": method,
            "url": [f"{URL}/v1/{path}" for path in paths],
            "headers": [*HEADERS, "content-type"],
        }
        | key
        | request,
        "idempotency": "neither",
        **({"key_ttl": KEY_TTL} if key else {}),
        "settles_in": _SETTLES_IN,
        "destroys_data": False,  # an update's before-image keeps what it overwrites
        "checks": checks,
        "docs": f"https://docs.stripe.com/api/{docs}",
        "tested_against": "localstripe",
        **options,
    }


def _harmless(paths: list[str], docs: str, **request: str) -> Json:
    return {
        "effect": "read_only",
        "request": {"method": "POST", "url": [f"{URL}/v1/{path}" for path in paths], **request},
        "docs": f"https://docs.stripe.com/api/{docs}",
        "tested_against": "localstripe",
    }


def _before(kind: str, fields: Iterable[str]) -> Json:
    url = f"{{base}}/v1/{kind}/{{input.path.id}}"
    return {"capture": {"url": url, "output": projection(fields), "absent_when": 404}}


def _on_replay(kind: str, *undone_when: str) -> Json:
    return {"on_replay": {"url": f"{{base}}/v1/{kind}/{{output.id}}", "undone_when": list(undone_when)}}


def _on_payment_replay(*undone_when: str) -> Json:
    """Read a payment intent's charge, which shows its refunds, or the intent itself if it had no charge yet."""
    kind = "{output.latest_charge && 'charges' || 'payment_intents'}"
    return {
        "on_replay": {
            "url": f"{{base}}/v1/{kind}/{{output.latest_charge.id || output.latest_charge || output.id}}",
            "query": {"expand[]": "{output.latest_charge && 'payment_intent' || 'latest_charge'}"},
            "undone_when": [
                *("body.refunded", "body.latest_charge.refunded"),
                *("body.status == 'canceled'", "body.payment_intent.status == 'canceled'"),
                *undone_when,
            ],
        }
    }


def _updating(kind: str, edit: StripeEdit, *undone_when: str) -> Json:
    """Return the request options of an update. A replay is stale if a field that it sent now has another value."""
    fields = {name: name for name in edit.recorded} | {"items": "items.data[*].[price.id, quantity]"}
    stale = [f"input.body.{n} != `null` && body.{fields[n]} != output.{fields[n]}" for n in edit.recorded[:-1]]
    return _before(kind, edit.recorded) | _on_replay(kind, *stale, *undone_when)


def _finding(probe: str) -> Json:
    """Return a probe that searches for the call's key, and the capture that records where and from when."""
    return {"capture": python("stripe.accounts:note_caller"), "probe": python(f"stripe.{probe}")}


def _money(amount: str = "to_number(input.body.amount) || output.amount") -> Json:
    return {"amount": amount, "currency": "input.body.currency || output.currency", "amount_unit": "minor"}


def _reversal(handlers: str, residue: str = _STATEMENT) -> Json:
    module, name = handlers.split(":")
    options = {"idempotency": "key", "key_ttl": KEY_TTL, "done_within": "10d", "residue": residue}
    return python_undo(f"stripe.{module}:undo_{name}", f"stripe.{module}:verify_{name}", **options)


_MONEY_SENT = {  # without `output`, so that a gate or an approval knows the amount before the call
    "amount": "to_number(input.body.amount || input.query.amount)",
    "currency": "input.body.currency || input.query.currency",
    "amount_unit": "minor",
}
_STATE = ("status", "captured", "amount_received")

_PAYMENTS = {
    "payment_intents.create": _call(
        "compensable",
        "POST",
        "payment_intents",
        "payment_intents/create",
        _STAMPED | _on_payment_replay(),
        **_MONEY_SENT,
        **_reversal("payments:intent"),
        **_finding("payment_probes:probe_intent"),
    ),
    "payment_intents.update": _call(
        "compensable",
        "POST",
        "payment_intents/{id}",
        "payment_intents/update",
        _updating("payment_intents", INTENT),
        residue=f"{_NOTICES}, and the changed terms if the payment intent has been cancelled since",
        resources=["input.path.id"],
        **edit_handlers("stripe.updates:INTENT"),
    ),
    "payment_intents.confirm": _call(
        "compensable",
        "POST",
        "payment_intents/{id}/confirm",
        "payment_intents/confirm",
        _before("payment_intents", (*_STATE, "payment_method"))
        | _on_payment_replay("output.status == 'requires_action' && body.status == 'requires_confirmation'"),
        existed_when="captured.status == 'requires_action' && output.status == 'requires_action'"
        " && !input.body.payment_method",
        probe=python("stripe.payment_probes:probe_confirmation"),
        **_money("output.amount"),
        **_reversal("payments:confirmation", f"a payment intent that cannot be paid again; {_STATEMENT}"),
    ),
    "payment_intents.capture": _call(
        "compensable",
        "POST",
        "payment_intents/{id}/capture",
        "payment_intents/capture",
        _before("payment_intents", _STATE)
        | _on_payment_replay(
            "body.amount_refunded > `0` && body.amount_refunded >= to_number(input.body.amount_to_capture)",
            "body.amount_refunded > `0` && !contains(keys(input.body), 'amount_to_capture')",
        ),
        probe=python("stripe.payment_probes:probe_intent_capture"),
        **_money("to_number(input.body.amount_to_capture) || output.amount"),
        **_reversal("payments:intent_capture", _SPENT_HOLD),
    ),
    "payment_intents.cancel": _call(
        "irreversible",
        "POST",
        "payment_intents/{id}/cancel",
        "payment_intents/cancel",
        {},
        probe=python("stripe.payment_probes:probe_cancellation"),
        **_money("output.amount"),
    ),
    "charges.create": _call(
        "compensable",
        "POST",
        "charges",
        "charges/create",
        _STAMPED | _on_replay("charges", "body.refunded"),
        **_MONEY_SENT,
        **_reversal("payments:charge"),
        **_finding("payment_probes:probe_charge"),
    ),
    "charges.capture": _call(
        "compensable",
        "POST",
        "charges/{id}/capture",
        "charges/capture",
        _before("charges", _STATE) | _on_replay("charges", "body.refunded"),
        probe=python("stripe.payment_probes:probe_charge_capture"),
        **_money(),
        **_reversal("payments:charge", _SPENT_HOLD),
    ),
    "refunds.create": _call(
        "irreversible",
        "POST",
        "refunds",
        "refunds/create",
        _STAMPED | _on_replay("refunds", "body.status == 'failed'", "body.status == 'canceled'"),
        probe=python("stripe.payment_probes:probe_refund"),
        **_money(),
    ),
}

_BILLING = {
    "customers.create": _call(
        "compensable",
        "POST",
        "customers",
        "customers/create",
        _STAMPED | _on_replay("customers", "body.deleted"),
        residue="the deleted customer's id and history",
        **python_undo("stripe.billing:undo_customer", "stripe.billing:verify_customer", deletes_data=True),
        **_finding("billing:probe_customer"),
    ),
    "customers.update": _call(
        "compensable",
        "POST",
        "customers/{id}",
        "customers/update",
        _updating("customers", CUSTOMER, "body.deleted"),
        residue=_NOTICES,
        resources=["input.path.id"],
        **edit_handlers("stripe.updates:CUSTOMER", deletes_data=True),
    ),
    "customers.delete": _call(
        "irreversible",
        "DELETE",
        "customers/{id}",
        "customers/delete",
        {},
        destroys_data=True,
        probe=python("stripe.billing:probe_customer_deletion"),
    ),
    "subscriptions.create": _call(
        "compensable",
        "POST",
        ["subscriptions", "customers/{id}/subscriptions"],
        "subscriptions/create",
        _STAMPED | _on_replay("subscriptions", "body.status == 'canceled'", "body.status == 'incomplete_expired'"),
        **_finding("billing:probe_subscription"),
        # A subscription has no total, and JMESPath cannot multiply a price by a quantity.
        amount="output.latest_invoice.amount_due || (output.quantity == `1` && output.plan.amount)",
        currency="output.currency || output.plan.currency",
        amount_unit="minor",
        **_reversal("billing:subscription", f"the cancelled subscription and its invoice; {_STATEMENT}"),
    ),
    "subscriptions.update": _call(
        "compensable",
        "POST",
        "subscriptions/{id}",
        "subscriptions/update",
        _updating("subscriptions", SUBSCRIPTION),
        residue=f"{_NOTICES}, prorations for the time until the undo, and the changes if the subscription has ended",
        resources=["input.path.id"],
        **edit_handlers("stripe.updates:SUBSCRIPTION"),
    ),
    "subscriptions.cancel": _call(
        "irreversible",
        "DELETE",
        "subscriptions/{id}",
        "subscriptions/cancel",
        {},
        probe=python("stripe.billing:probe_subscription_cancellation"),
    ),
}

_SAVES_METHOD = {"key_header": "Idempotency-Key"}  # the key then shows which workflow saved a payment method
_NOT_RECORDED = {
    "payment_methods.create": _harmless(["payment_methods"], "payment_methods/create"),
    "payment_methods.attach": _harmless(["payment_methods/{id}/attach"], "payment_methods/attach", **_SAVES_METHOD),
    "tokens.create": _harmless(["tokens"], "tokens/create_card"),
    "setup_intents": _harmless(
        ["setup_intents", "setup_intents/{id}/confirm", "setup_intents/{id}/cancel"], "setup_intents", **_SAVES_METHOD
    ),
    "invoices.create_preview": _harmless(["invoices/create_preview"], "invoices/create_preview"),
}

CONTRACTS = ContractSet(
    "stripe", {f"stripe.{name}": entry for name, entry in (_PAYMENTS | _BILLING | _NOT_RECORDED).items()}, URL
)
