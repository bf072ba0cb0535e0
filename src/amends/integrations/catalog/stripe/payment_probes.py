"""The probes of payment intents, charges and refunds."""

from __future__ import annotations

from dataclasses import replace

from amends.integrations.catalog.creations import search_from
from amends.integrations.catalog.service import Json, sent_fields
from amends.integrations.catalog.stripe.api import is_set, list_all, present, retrieve, stripe_of
from amends.integrations.catalog.stripe.attribution import Author, Change, answer_for, find_by_key, find_change
from amends.integrations.catalog.stripe.payments import CAPTURE_EVENTS, UNCONFIRMED
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step

_CONFIRMATION_EVENTS = (*CAPTURE_EVENTS, "payment_intent.requires_action", "payment_intent.canceled")
_PROGRESS = ("status", "latest_charge", "payment_method", "amount_received", "amount_capturable")


def probe_intent(step: Step) -> Present | Absent | Unknown:
    """Find the payment intent that the call created. One whose payment the call saw declined counts as a refusal."""
    found = find_by_key(step, "payment_intents", {}, _hints(step))
    confirms = is_set(step, "confirm")
    found = [each for each in found if not (confirms and is_declined(each))]
    answer = answer_for(found)
    if isinstance(answer, Present) and confirms and _has_several_attempts(step, found[0]):
        message = f"the call created {found[0]['id']}, but its payment failed, and another request has tried again"
        return replace(answer, origin="unclear", evidence=message)
    return answer


def probe_charge(step: Step) -> Present | Absent | Unknown:
    """Find the charge that the call created."""
    return answer_for([each for each in find_by_key(step, "charges", {}, _hints(step)) if each["status"] != "failed"])


def probe_refund(step: Step) -> Present | Absent | Unknown:
    """Find the refund that the call created."""
    sent = sent_fields(step)
    query = {"charge": sent["charge"]} if sent.get("charge") else {"payment_intent": sent.get("payment_intent")}
    return answer_for(find_by_key(step, "refunds", query, {}))


def probe_confirmation(step: Step) -> Present | Absent | Unknown:
    """Check whether the call has moved the payment intent on from the state in which the agent read it."""
    intent = _read_intent(step)
    id = intent["id"]
    status = intent["status"]
    if not isinstance(step.captured, dict):
        return Unknown(f"{id} could not be read before the call")
    before = step.captured["status"]
    if status in UNCONFIRMED or before not in (*UNCONFIRMED, "requires_action"):
        return Absent(f"{id} was {before} and is {status}")
    change = find_change(step, intent, _CONFIRMATION_EVENTS, lambda shown: shown["status"] not in UNCONFIRMED)
    if status in ("canceled", before) and change.author in (Author.UNCLEAR, Author.EMULATED):
        return Unknown(f"{id} is {status}, which does not show whether it was confirmed")
    return change.answer(_as_left(intent, change))


def probe_intent_capture(step: Step) -> Present | Absent | Unknown:
    """Check whether the call has captured money from a payment intent that was waiting for that."""
    intent = _read_intent(step)
    if not isinstance(step.captured, dict):
        return Unknown(f"{intent['id']} could not be read before the call")
    has_moved = intent["status"] in ("succeeded", "processing")
    has_received = intent.get("amount_received") != step.captured.get("amount_received")
    if step.captured["status"] != "requires_capture" or not (has_moved or has_received):
        return Absent(f"{intent['id']} was {step.captured['status']} and is {intent['status']}")
    change = find_change(
        step, intent, CAPTURE_EVENTS, lambda shown: all(shown[n] == intent[n] for n in ("status", "amount_received"))
    )
    return change.answer(_as_left(intent, change))


def probe_charge_capture(step: Step) -> Present | Absent | Unknown:
    """Check whether the call has captured a charge that was not captured."""
    charge = retrieve(stripe_of(step), "charges", step.input["path"]["id"])
    if not isinstance(step.captured, dict):
        return Unknown(f"{charge['id']} could not be read before the call")
    if step.captured["captured"] or not charge["captured"]:
        return Absent(f"the capture of {charge['id']} is as it was")
    return find_change(step, charge, ["charge.captured"], lambda _: True).answer(charge)


def probe_cancellation(step: Step) -> Present | Absent:
    """Check whether the call has cancelled the payment intent."""
    intent = _read_intent(step)
    if intent["status"] != "canceled":
        return Absent(f"{intent['id']} is {intent['status']}")
    change = find_change(step, intent, ["payment_intent.canceled"], lambda _: True)
    return Absent(f"another request cancelled {intent['id']}") if change.author is Author.OTHER else present(intent)


def is_declined(intent: Json) -> bool:
    """Return whether the latest attempt to pay a payment intent has failed."""
    return intent["status"] == "requires_payment_method" and bool(intent.get("last_payment_error"))


def _read_intent(step: Step) -> Json:
    return retrieve(stripe_of(step), "payment_intents", step.input["path"]["id"])


def _as_left(intent: Json, change: Change) -> Json:
    """Return the intent as the call left it. An event has the shape of the account's API version, not the call's."""
    return intent | {name: value for name, value in (change.left or {}).items() if name in _PROGRESS}


def _has_several_attempts(step: Step, intent: Json) -> bool:
    if "amount_received" not in intent:  # localstripe, which cannot list the charges of an intent
        return False
    charges = list_all(stripe_of(step), "charges", {"payment_intent": intent["id"]})
    return any(each["status"] == "failed" and each.get("payment_intent") == intent["id"] for each in charges)


def _hints(step: Step) -> Json:
    customer = sent_fields(step).get("customer") or None
    return {"created": {"gt": search_from(step)}, "customer": customer}
