"""The handlers that restore the updated fields of customers, subscriptions and payment intents.

The restored fields include a subscription's prices and quantities. An operator decides if the update issued an invoice,
or if the new value has been changed, spent, paid or billed.

An operator decides on an update that issued an invoice, or set a parameter such as `coupon`.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection
from typing import Any

from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.service import ChangedSince, Json, build_path, sent_fields
from amends.integrations.catalog.stripe.api import (
    RESTORE_PREFIX,
    as_parameter,
    id_of,
    list_if_offered,
    present,
    read_customer,
    retrieve,
    stripe_of,
)
from amends.integrations.catalog.stripe.attribution import Author, find_change
from amends.integrations.catalog.stripe.balances import adjust_balance, is_marked
from amends.integrations.catalog.stripe.payment_probes import is_declined
from amends.integrations.catalog.stripe.refunds import is_paid_or_held
from amends.integrations.catalog.stripe.usage import ENDED, items_of, price_of
from amends.tools.answers import Absent, Present, StillThere, Undone, Unknown
from amends.tools.runner import current_step
from amends.tools.step import Step

_MERGED = ("metadata", "invoice_settings")
"""The hashes whose keys Stripe updates one by one. Each key is a field of its own, such as `metadata[order]`."""

_DESCRIPTIVE = ("metadata", "description")
_EDITABLE = ("requires_payment_method", "requires_confirmation", "requires_action")
_BILLED = ("items", "default_tax_rates", "pause_collection")
_NOT_STORED = ("expand", "proration_behavior", "proration_date", "payment_behavior", "off_session", "validate")


class StripeEdit(Edit):
    """Restores the parameters of an update that the object shows under the same name."""

    blank = ""
    event = ""
    """The type of the event of an update."""

    def __init__(self, kind: str, restorable: Collection[str]) -> None:
        self._kind = kind
        self._restorable = restorable
        self.recorded = (*restorable, *_MERGED, "latest_invoice")
        """The fields that the before-image must have."""

    def read(self, step: Step) -> Json:
        return retrieve(stripe_of(step), self._kind, step.input["path"]["id"])

    def fields(self, step: Step, found: Json) -> Json:
        fields: Json = {}
        for name, sent in sent_fields(step).items():
            if name in _MERGED:
                held = found.get(name) or {}
                keys = sent if isinstance(sent, dict) else held  # an empty value clears all keys
                fields |= {f"{name}[{key}]": text for key in keys if (text := as_parameter(held.get(key)))}
            elif name in self._restorable:
                fields[name] = as_parameter(found.get(name))
        return fields

    def is_applied(self, step: Step, fields: Json) -> bool:
        wanted = self.fields(step, sent_fields(step))
        return all(_includes(fields.get(name, ""), wanted.get(name, "")) for name in fields.keys() | wanted.keys())

    def write(self, step: Step, previous: Json, current: Json) -> None:
        fields = {name: _replacing(current.get(name), value) for name, value in previous.items()}
        self._send_restore(step, fields)

    def _send_restore(self, step: Step, fields: Json) -> None:
        key = f"{RESTORE_PREFIX}{uuid.uuid4()}"  # a new one each time, so that no saved error sticks
        stripe_of(step).send_form("POST", build_path("v1", self._kind, step.input["path"]["id"]), fields, key)

    def lasting(self, step: Step) -> list[str]:
        return [name for name in sent_fields(step) if name not in (*self._restorable, *_MERGED, *_NOT_STORED)]

    def find_lasting_use(self, step: Step) -> str | None:
        """Return how others have used the call's values in a way that the object's fields do not show, or None."""
        return None

    def undo(self, step: Step) -> None:
        if not current_step().forced and (use := self.find_lasting_use(step)):
            raise ChangedSince(f"{use}. Nothing was restored")
        super().undo(step)

    def probe(self, step: Step) -> Present | Absent | Unknown:
        """Check the object's fields, and ask the events which request has changed them."""
        answer = super().probe(step)
        found = self.read(step)
        if found.get("deleted"):
            return Absent(f"{found['id']} is deleted, and nothing is left of any update")
        current = self.fields(step, found)
        is_as_before = current == self.fields(step, self.before_image(step))
        # Even then the call may have taken effect: another writer or an invoice may have reverted it.
        change = find_change(step, found, [self.event], lambda shown: self.is_result(step, shown, current))
        if change.left is not None and not isinstance(answer, Present):
            return present(change.left)
        if not is_as_before and (change.author is Author.OTHER or isinstance(answer, Present)):
            return change.answer(found)
        return answer

    def is_result(self, step: Step, shown: Json, current: Json) -> bool:
        """Return whether an event, with this copy of the object, shows the update that gave it its current fields."""
        return self.fields(step, shown) == current

    def changed_by_call(self, step: Step) -> set[str]:
        """Return the names of the fields in which the before-image and the after-image differ."""
        before = self.fields(step, self.before_image(step))
        after = self.fields(step, self.after_image(step))
        return {name for name in before.keys() | after.keys() if before.get(name, "") != after.get(name, "")}


class CustomerEdit(StripeEdit):
    """Restores a customer, unless it has been deleted.

    The balance is a counter, so its undo is a marked transaction. Writing the previous value would leave no sign that
    it has been done, and a later attempt could take the same credit back again.
    """

    event = "customer.updated"

    def read(self, step: Step) -> Json:
        return read_customer(stripe_of(step), step.input["path"]["id"])

    def matters(self, field: str, found: Json) -> bool:
        return not found.get("deleted")

    def find_lasting_use(self, step: Step) -> str | None:
        """Return what has brought the balance back to its previous value, unless that was a restore."""
        if "balance" not in self.changed_by_call(step):
            return None
        if self.read(step).get("balance") != self.before_image(step)["balance"]:
            return None
        transactions = self._transactions(step)
        if not transactions or any(is_marked(each, step.step_id) for each in transactions):
            return None
        newest = transactions[0]
        if (newest["type"], newest["amount"]) == ("adjustment", -self._balance_change(step)):
            return None
        return f"{id_of(newest.get('invoice')) or newest['id']} has used up the balance that the call set"

    def undo(self, step: Step) -> None:
        if current_step().forced and "balance" in self.changed_by_call(step):
            self._take_back_balance(step)
        super().undo(step)

    def write(self, step: Step, previous: Json, current: Json) -> None:
        if "balance" in previous and self._transactions(step):  # an emulator has none
            self._take_back_balance(step)
            previous = {name: value for name, value in previous.items() if name != "balance"}
        if previous:
            super().write(step, previous, current)

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        return field == "balance" and any(is_marked(each, step.step_id) for each in self._transactions(step))

    def verify(self, step: Step) -> Undone | StillThere:
        return StillThere(use) if (use := self.find_lasting_use(step)) else super().verify(step)

    def _compare(self, step: Step) -> tuple[Json, Json, list[str]]:
        previous, current, changed_since = super()._compare(step)
        if "balance" in previous and any(is_marked(each, step.step_id) for each in self._transactions(step)):
            del previous["balance"]
        return previous, current, [name for name in changed_since if name in previous]

    def _take_back_balance(self, step: Step) -> None:
        found = self.read(step)
        change = self._balance_change(step)
        if found.get("deleted") or (
            found["balance"] == self.before_image(step)["balance"] and not self.find_lasting_use(step)
        ):
            return
        own = next((each for each in self._transactions(step) if self._is_of_call(step, each)), {})
        adjust_balance(stripe_of(step), found["id"], -change, own.get("currency") or found["currency"], step.step_id)

    def _is_of_call(self, step: Step, transaction: Json) -> bool:
        written = self._balance_change(step), self.after_image(step)["balance"]
        return (transaction["amount"], transaction["ending_balance"]) == written

    def _balance_change(self, step: Step) -> int:
        return int(self.after_image(step)["balance"]) - int(self.before_image(step)["balance"])

    def _transactions(self, step: Step) -> list[Json]:
        return list_if_offered(stripe_of(step), "balance_transactions", {}, step.input["path"]["id"])


class IntentEdit(StripeEdit):
    """Restores a payment intent. Once it is paid or cancelled, only its descriptive fields can be changed."""

    event = "payment_intent.created"

    def is_result(self, step: Step, shown: Json, current: Json) -> bool:
        return False  # an update of a payment intent has no event, so nothing shows who made it

    def matters(self, field: str, found: Json) -> bool:
        return found["status"] in _EDITABLE or field.startswith(_DESCRIPTIVE)

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        return field == "payment_method" and is_declined(found)  # Stripe removes a method that was declined

    def find_lasting_use(self, step: Step) -> str | None:
        terms = sorted(name for name in self.changed_by_call(step) if not name.startswith(_DESCRIPTIVE))
        found = self.read(step)
        if terms and self.after_image(step)["status"] in _EDITABLE and is_paid_or_held(stripe_of(step), found):
            before = self.fields(step, self.before_image(step))
            current = self.fields(step, found)
            if any(before.get(name) != current.get(name) for name in terms):
                return f"another request has confirmed {found['id']} with the {', '.join(terms)} that the call set"
        return None


class SubscriptionEdit(StripeEdit):
    """Restores a subscription that has not ended, including the prices and quantities of its items."""

    event = "customer.subscription.updated"

    def fields(self, step: Step, found: Json) -> Json:
        fields = super().fields(step, found)
        if "items" in fields:
            fields["items"] = {price_of(item): str(item.get("quantity") or "") for item in items_of(found)}
        return fields

    def is_applied(self, step: Step, fields: Json) -> bool:
        wanted = sent_fields(step)
        others = super().fields(step, wanted)
        if not all(_includes(fields.get(n, ""), others.get(n, "")) for n in {*fields, *others} - {"items"}):
            return False
        prices = {item["id"]: price_of(item) for item in items_of(self.before_image(step))}
        for item in items_of(wanted):
            price = price_of(item) or prices.get(item.get("id"))
            if (price in fields["items"]) == (item.get("deleted") == "true"):
                return False
            if "quantity" in item and fields["items"].get(price) != item["quantity"]:
                return False
        return True

    def write(self, step: Step, previous: Json, current: Json) -> None:
        fields = {name: _replacing(current.get(name), value) for name, value in previous.items() if name != "items"}
        if "items" in previous:
            fields["items"] = _item_changes(items_of(self.read(step)), items_of(self.before_image(step)))
            if sent_fields(step).get("proration_behavior") == "none":  # otherwise the prorations offset each other
                fields["proration_behavior"] = "none"
        self._send_restore(step, fields)

    def lasting(self, step: Step) -> list[str]:
        lasting = super().lasting(step)
        for item in items_of(sent_fields(step)):
            lasting += [f"items[{name}]" for name in item if name not in ("id", "price", "plan", "quantity", "deleted")]
        if isinstance(step.output, dict) and isinstance(step.captured, dict):
            invoice = id_of(step.output.get("latest_invoice"))
            if invoice != id_of(step.captured.get("latest_invoice")):
                lasting.append(f"the invoice {invoice} that the update issued")
        return lasting

    def matters(self, field: str, found: Json) -> bool:
        return found["status"] not in ENDED

    def find_lasting_use(self, step: Step) -> str | None:
        found = self.read(step)
        left = self.after_image(step)
        changed = self.changed_by_call(step)
        invoice = id_of(found.get("latest_invoice"))
        if changed.intersection(_BILLED) and invoice != id_of(left.get("latest_invoice")):
            return f"the invoice {invoice} was issued while {found['id']} had the call's terms"
        ends = [name for name in changed & {"cancel_at", "cancel_at_period_end"} if left.get(name) and found.get(name)]
        if ends and found["status"] in ENDED:
            return f"{found['id']} has ended, as the call had scheduled, and cannot be resumed"
        return None


def _item_changes(current: list[Json], previous: list[Json]) -> list[Json]:
    """Return the `items` parameter that turns the current items into the previous ones."""
    by_price = {price_of(item): item["id"] for item in current}
    spare = [id for price, id in by_price.items() if price not in map(price_of, previous)]
    changes = []
    for item in previous:
        id = by_price.get(price_of(item)) or (spare.pop(0) if spare else None)
        name = "price" if item.get("price") else "plan"
        changes.append({"id": id, name: price_of(item), "quantity": item.get("quantity")})
    return [*changes, *({"id": id, "deleted": True} for id in spare)]


def _includes(held: Any, wanted: Any) -> bool:
    if isinstance(held, dict) and isinstance(wanted, dict):
        return all(_includes(held.get(name, ""), part) for name, part in wanted.items())
    return bool(held == wanted)


def _replacing(current: Any, previous: Any) -> Any:
    """Return `previous`, with the keys that only `current` has set to "", which removes them."""
    if isinstance(current, dict) and isinstance(previous, dict):
        return {name: _replacing(current.get(name), previous.get(name, "")) for name in {**current, **previous}}
    return previous


CUSTOMER = CustomerEdit(
    "customers",
    (
        *("address", "balance", "business_name", "default_source", "description", "email", "individual_name"),
        *("invoice_prefix", "name", "phone", "preferred_locales", "shipping", "tax_exempt"),
    ),
)
INTENT = IntentEdit(
    "payment_intents",
    (
        *("amount", "capture_method", "currency", "customer", "description", "payment_method", "receipt_email"),
        *("setup_future_usage", "shipping", "statement_descriptor", "statement_descriptor_suffix"),
    ),
)
SUBSCRIPTION = SubscriptionEdit(
    "subscriptions",
    (
        *("cancel_at", "cancel_at_period_end", "collection_method", "days_until_due", "default_payment_method"),
        *("default_source", "default_tax_rates", "description", "items", "pause_collection"),
    ),
)
