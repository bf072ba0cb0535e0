"""The undo and verify handlers of payment intents and charges.

A payment has up to three steps, and each can be another caller's: creation, confirmation and capture. An undo reverts
only those that its call made. If money from a later step is still there, the payment is in use. The workflow's own
later steps have been undone by then, so they leave none.

- Undoing a creation cancels the payment, or refunds what is left of it. An operator decides (`changed_since`) if
  another request has confirmed or captured it, or changed its terms.
- Undoing a confirmation refunds the payment or releases its hold, which ends the intent. One that waits for the
  customer has to be confirmed again. An operator decides if another request has captured it.
- Undoing a capture refunds its amount, and other captures stay. An operator decides if the payment has several captures
  and someone else's refund.
- A disputed payment always needs an operator.
- A declined payment counts as refused. Its failed payment intent stays.
- With Connect, handlers act on the call's `Stripe-Account`. A refund also reverses the charge's transfer and
  application fee.
- A payment that is processing is retried for about seven hours. A pending refund is followed for ten days, and one that
  fails opens an incident.

A gate's limit on amounts works for `payment_intents.create` and `charges.create`. Stripe names the amount or currency
of other payments only in its response, so such a limit rejects a workflow that starts with one.
"""

from __future__ import annotations

from contextlib import suppress

from amends.integrations.catalog.service import (
    Json,
    NeedsOperatorError,
    NoEffectError,
    Service,
    UnclearError,
    build_path,
    recorded_output,
    sent_fields,
)
from amends.integrations.catalog.stripe.api import (
    id_of,
    is_set,
    list_changed_fields,
    retrieve,
    skip_if_unavailable,
    stripe_of,
)
from amends.integrations.catalog.stripe.attribution import key_of, list_events
from amends.integrations.catalog.stripe.refunds import (
    PROCESSING_RETRY,
    Check,
    Reversal,
    Share,
    charge_of,
    is_paid_or_held,
)
from amends.tools.answers import InUse, NotUndone, StillThere, Undone
from amends.tools.runner import current_step, leave_to_operator
from amends.tools.step import Step

UNCONFIRMED = ("requires_payment_method", "requires_confirmation")
CAPTURE_EVENTS = ("payment_intent.amount_capturable_updated", "payment_intent.succeeded", "payment_intent.processing")

_AS_SENT = ("amount", "customer", "description", "metadata", "receipt_email", "setup_future_usage", "shipping")
_SET_BY_STRIPE = (
    *("status", "next_action", "last_payment_error", "latest_charge", "charges", "review", "processing"),
    *("presentment_details", "client_secret", "payment_record"),
)
_SET_BY_CONFIRMING = {  # an update sets these too, so they count until there is an attempt to pay
    *("payment_method", "source", "amount_details", "payment_details", "allowed_payment_method_types"),
    *("payment_method_options", "payment_method_types", "payment_method_configuration_details"),
    *("receipt_email", "setup_future_usage", "shipping", "capture_method", "excluded_payment_method_types", "hooks"),
}
_CAPTURE_GAP_S = 3600  # how long before a capture, at most, its before-image was read


def undo_intent(step: Step) -> Reversal:
    """Cancel or refund the payment intent that the call created."""
    stripe, intent = _read_intent(step)
    if not current_step().forced and (use := _find_use_of_created(step, stripe, intent)):
        return InUse(use)
    return reverse_intent(stripe, intent, step.step_id)


def verify_intent(step: Step) -> Check:
    """Check that the call's payment intent is cancelled or refunded."""
    return check_intent(*_read_intent(step), step.step_id)


def undo_confirmation(step: Step) -> Reversal:
    """Take back the payment that the call started. Its payment intent stays open if Stripe allows that."""
    stripe, intent = _read_intent(step)
    if not _is_own_attempt(step, intent):
        return Undone(f"nothing is left of the call's attempt to pay {intent['id']}")
    if intent["status"] == "requires_action":  # setting the payment method asks for a new confirmation
        before = step.captured if isinstance(step.captured, dict) and "payment_method" in step.captured else intent
        fields = {"payment_method": _method_of(before) or ""}
        if stripe.send_form("POST", build_path("v1", "payment_intents", intent["id"]), fields)["status"] in UNCONFIRMED:
            return Undone(f"{intent['id']} has to be confirmed again")
        if not current_step().forced:
            return leave_to_operator(
                f"{intent['id']} still waits for the customer, and only cancelling it would stop that"
            )
    elif not current_step().forced and (use := _find_later_capture(step, stripe, intent)):
        return InUse(use)
    return reverse_intent(stripe, intent, step.step_id)


def verify_confirmation(step: Step) -> Check:
    """Check that nothing is paid, held or under way through the call's confirmation."""
    stripe, intent = _read_intent(step)
    if not _is_own_attempt(step, intent):
        return Undone(f"nothing is left of the call's attempt to pay {intent['id']}")
    return check_intent(stripe, intent, step.step_id)


def undo_intent_capture(step: Step) -> Reversal:
    """Refund the amount that the call captured. Other captures, and what can still be captured, stay."""
    stripe, intent = _read_intent(step)
    if intent["status"] == "processing":
        return _not_yet(intent)
    return Share.of_intent(stripe, intent, step.step_id, _captured_amount(step)).refund()


def verify_intent_capture(step: Step) -> Check:
    """Check that the amount that the call captured is refunded."""
    stripe, intent = _read_intent(step)
    return Share.of_intent(stripe, intent, step.step_id, _captured_amount(step)).check()


def undo_charge(step: Step) -> Reversal:
    """Refund the charge that the call created or captured, or release its hold."""
    share = _read_charge(step)
    is_hold = not is_set(step, "capture", default=True)
    if is_hold and share.charge["captured"] and share.left and not current_step().forced:
        return InUse(f"the call only authorized {share.charge['id']}, and another request has captured it")
    return share.refund()


def verify_charge(step: Step) -> Check:
    """Check that the call's charge is refunded."""
    return _read_charge(step).check()


def reverse_intent(stripe: Service, intent: Json, mark: str) -> Reversal:
    """Cancel a payment intent that is not paid. Otherwise, release what it holds and refund what it has received."""
    path = build_path("v1", "payment_intents", intent["id"])
    # These requests have no key: Stripe refuses a second one, and a saved error would stick.
    if intent["status"] == "requires_capture" and intent.get("amount_received"):
        intent = stripe.send_form("POST", f"{path}/capture", {"amount_to_capture": 0, "final_capture": True})
    elif intent["status"] in (*UNCONFIRMED, "requires_action", "requires_capture"):
        intent = stripe.send_form("POST", f"{path}/cancel", {})
    if intent["status"] == "canceled":
        return Undone(f"{intent['id']} is cancelled")
    return Share.of_intent(stripe, intent, mark).refund() if intent["status"] == "succeeded" else _not_yet(intent)


def check_intent(stripe: Service, intent: Json, mark: str) -> Check:
    """Check that a payment intent is cancelled or refunded."""
    if intent["status"] == "succeeded":
        return Share.of_intent(stripe, intent, mark).check()
    message = f"{intent['id']} is {intent['status']}"
    return Undone(message) if intent["status"] == "canceled" else StillThere(message)


def _read_intent(step: Step) -> tuple[Service, Json]:
    stripe = stripe_of(step)
    return stripe, retrieve(stripe, "payment_intents", recorded_output(step).get("id"))


def _read_charge(step: Step) -> Share:
    stripe = stripe_of(step)
    return Share(stripe, retrieve(stripe, "charges", recorded_output(step).get("id")), step.step_id)


def _not_yet(intent: Json) -> NotUndone:
    return NotUndone(f"{intent['id']} is {intent['status']} and cannot be refunded yet", retry_after=PROCESSING_RETRY)


def _method_of(intent: Json) -> object:
    return id_of(intent.get("payment_method") or intent.get("source"))


def _is_own_attempt(step: Step, intent: Json) -> bool:
    """Return whether the intent's latest attempt to pay is the call's. A customer's authentication continues it."""
    left = recorded_output(step)
    if intent["status"] in UNCONFIRMED:
        return False
    if left.get("status") == "requires_action":
        return _method_of(left) == _method_of(intent)
    return charge_of(left) in (None, charge_of(intent))


def _find_use_of_created(step: Step, stripe: Service, intent: Json) -> str | None:
    id = intent["id"]
    if is_set(step, "confirm") and _is_own_attempt(step, intent):
        return _find_later_capture(step, stripe, intent)
    if is_paid_or_held(stripe, intent):
        return f"another request has confirmed {id}, which is now {intent['status']}"
    changed = list_changed_fields(step, intent, _AS_SENT, _SET_BY_STRIPE)
    if not changed or intent["status"] not in UNCONFIRMED:
        return None
    if _SET_BY_CONFIRMING.issuperset(changed) and _was_attempted(step, intent):
        return None
    return f"another request has changed the {' and '.join(changed)} of {id}"


def _was_attempted(step: Step, intent: Json) -> bool:
    if charge_of(intent) or intent.get("last_payment_error"):
        return True
    # An undone confirmation that waited for the customer leaves only an event.
    with skip_if_unavailable(), suppress(UnclearError):
        try:
            return any(list_events(step, intent, ["payment_intent.requires_action"]))
        except NoEffectError as error:
            if error.status != 403:
                raise
            return True  # a key that may not read events skips this check
    return False


def _find_later_capture(step: Step, stripe: Service, intent: Json) -> str | None:
    """Return what another request has done with a hold that the call placed, or None."""
    id = intent["id"]
    if intent.get("capture_method") != "manual" or intent["status"] == "canceled":
        return None
    is_captured = intent["status"] == "succeeded" or intent.get("amount_received")
    if is_captured and Share.of_intent(stripe, intent, step.step_id).left:
        return f"the call only authorized {id}, and another request has captured it"
    if intent["status"] == "requires_capture" and intent["amount"] != recorded_output(step).get("amount"):
        return f"another request has changed the amount that {id} holds"
    return None


def _captured_amount(step: Step) -> int | None:
    """Return how much the call captured, or None if the service has no multicapture."""
    if (sent := sent_fields(step).get("amount_to_capture")) not in (None, ""):
        return int(sent)
    left = recorded_output(step)
    if "amount_received" not in left:
        return None
    if not isinstance(step.captured, dict):
        raise NeedsOperatorError(f"{left['id']} could not be read before the call, so the captured amount is unknown")
    return int(left["amount_received"]) - max(step.captured.get("amount_received") or 0, _received_by_events(step))


def _received_by_events(step: Step) -> int:
    """Return what was received just before the call. Another capture may have come after the before-image was read."""
    left = recorded_output(step)
    if ((left.get("payment_method_options") or {}).get("card") or {}).get("request_multicapture") != "if_available":
        return 0
    try:
        captured_at = next(
            (each["created"] for each in list_events(step, left, CAPTURE_EVENTS) if key_of(each) == step.key), None
        )
        events = list_events(step, left, CAPTURE_EVENTS, captured_at - _CAPTURE_GAP_S) if captured_at else ()
        received = [each["data"]["object"]["amount_received"] for each in events]
    except NoEffectError as error:
        if error.status not in (403, 404):
            raise
        return 0
    except UnclearError:
        return 0
    return int(max((each for each in received if each < left["amount_received"]), default=0))
