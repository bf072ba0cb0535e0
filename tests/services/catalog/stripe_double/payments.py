"""Payment methods, payment intents, charges and refunds, after docs.stripe.com/api and /payments/multicapture."""

from tests.services.catalog.stripe_double import connect
from tests.services.catalog.stripe_double.store import ApiError, allow, assign, flag

_TEST_CARDS = {
    "4000000000000002": "declined",
    "4000000000000341": "declined",
    "pm_card_chargeDeclined": "declined",
    "pm_card_chargeCustomerFail": "declined",
    "tok_chargeDeclined": "declined",
    "4000002760003184": "authenticates",
    "pm_card_authenticationRequired": "authenticates",
    "pm_usBankAccount_processing": "processes",
}
_DESCRIPTIVE = ("description", "metadata", "receipt_email", "shipping")
_TERMS = (
    *("capture_method", "currency", "customer", "payment_method", "payment_method_options", "payment_method_types"),
    *("setup_future_usage", "statement_descriptor", "statement_descriptor_suffix"),
)
_CONFIRMING = ("off_session", "return_url", "error_on_requires_action")
_UNCONFIRMED = ("requires_payment_method", "requires_confirmation", "requires_action")


def create_method(account, given):
    allow(given, "type", "card", "billing_details", "metadata")
    number = given.get("card", {}).get("number", "4242")
    return account.add(
        "payment_method", type="card", customer=None, card={"last4": number[-4:]}, _acts=_TEST_CARDS.get(number)
    )


def find_method(account, id):
    """Return a payment method. Each use of a test name, such as `pm_card_visa`, makes a new one."""
    if id.startswith(("pm_card_", "pm_usBank", "tok_visa", "tok_charge")):
        return account.add("payment_method", type="card", customer=None, card={}, _acts=_TEST_CARDS.get(id))
    return account.named("token" if id.startswith("tok_") else "payment_method", id)


def attach_method(account, given, id):
    allow(given, required=["customer"])
    method, customer = find_method(account, id), account.named("customer", given["customer"])
    if method.get("customer") not in (None, customer["id"]):
        raise ApiError("The payment method is already attached to another customer.")
    method["customer"] = customer["id"]
    account.emit("payment_method.attached", method)
    return method


def detach_method(account, _given, id):
    method = account.find("payment_method", id)
    method["customer"] = None
    account.emit("payment_method.detached", method)
    return method


def create_token(account, given):
    return account.add("token", type="card", _acts=_TEST_CARDS.get(given.get("card", {}).get("number")))


def create_setup(account, given):
    setup = account.add("setup_intent", status="requires_payment_method", customer=given.get("customer"))
    setup["payment_method"] = given.get("payment_method")
    return confirm_setup(account, {}, setup["id"]) if flag(given, "confirm") else setup


def confirm_setup(account, given, id):
    setup = account.find("setup_intent", id)
    method = find_method(account, given.get("payment_method") or setup["payment_method"] or "")
    if setup["customer"]:
        attach_method(account, {"customer": setup["customer"]}, method["id"])
    setup.update(status="succeeded", payment_method=method["id"])
    return setup


def cancel_setup(account, _given, id):
    account.find("setup_intent", id)["status"] = "canceled"
    return account.objects[id]


# --- payment intents ------------------------------------------------------------------------------------------------


def create_intent(account, given):
    names = (*_DESCRIPTIVE, *_TERMS, *_CONFIRMING, *connect.TERMS, "confirm", "automatic_payment_methods")
    allow(given, *names, required=["amount", "currency"])
    terms = dict.fromkeys((*_DESCRIPTIVE, *_TERMS)) | {"metadata": {}, "capture_method": "automatic_async"}
    _set_terms(account, terms, given)
    terms |= connect.read_terms(given)
    if flag(given, "confirm") and not terms["payment_method"]:
        raise ApiError("You cannot confirm this PaymentIntent because it's missing a payment method.")
    intent = account.add("payment_intent", **terms, amount_capturable=0, amount_received=0, latest_charge=None)
    intent.update(client_secret=f"{intent['id']}_secret_double", last_payment_error=None, canceled_at=None)
    account.emit("payment_intent.created", intent)
    return _confirm(account, intent) if flag(given, "confirm") else intent


def _set_terms(account, intent, given):
    if given.get("customer"):
        account.named("customer", given["customer"])
    if given.get("payment_method"):
        given = {**given, "payment_method": find_method(account, given["payment_method"])["id"]}
    assign(intent, given, (*_DESCRIPTIVE, *_TERMS))
    if "amount" in given:
        intent["amount"] = int(given["amount"])
    if "status" not in intent or "payment_method" in given:  # a new payment method always needs a new confirmation
        intent["status"] = "requires_confirmation" if intent["payment_method"] else "requires_payment_method"


def _require(intent, action, *statuses):
    if intent["status"] not in statuses:
        message = f"You cannot {action} this PaymentIntent because it has a status of {intent['status']}."
        raise ApiError(message, code="payment_intent_unexpected_state")


def update_intent(account, given, id):
    allow(given, "amount", *_DESCRIPTIVE, *_TERMS)
    intent = account.find("payment_intent", id)
    if given.keys() & {"amount", *_TERMS}:
        _require(intent, "update", *_UNCONFIRMED)
    _set_terms(account, intent, given)  # Stripe has no event for this
    return intent


def confirm_intent(account, given, id):
    allow(given, "payment_method", "capture_method", "receipt_email", "setup_future_usage", "shipping", *_CONFIRMING)
    intent = account.find("payment_intent", id)
    _require(intent, "confirm", *_UNCONFIRMED)
    if not (given.get("payment_method") or intent["payment_method"]):
        _require(intent, "confirm")
    _set_terms(account, intent, given)
    return _confirm(account, intent)


def _confirm(account, intent):
    acts = account.objects[intent["payment_method"]]["_acts"]
    if acts == "authenticates":
        intent["status"] = "requires_action"
        account.emit("payment_intent.requires_action", intent)
        return intent
    return attempt_payment(account, intent, acts)


def attempt_payment(account, intent, acts=None):
    """Make the charge of a confirmed payment intent. Raises the card error of a decline."""
    charge = _add_charge(account, intent, intent["payment_method"], acts, payment_intent=intent["id"])
    intent.update(latest_charge=charge["id"], last_payment_error=None)
    if acts == "declined":
        error = {"type": "card_error", "code": "card_declined"}
        intent.update(status="requires_payment_method", payment_method=None, last_payment_error=error)
        account.emit("payment_intent.payment_failed", intent)
        raise ApiError("Your card was declined.", 402, **error, payment_intent=account.render(intent))
    if intent["setup_future_usage"] and intent["customer"]:
        attach_method(account, {"customer": intent["customer"]}, intent["payment_method"])
    if acts == "processes":
        intent["status"] = "processing"
        account.emit("payment_intent.processing", intent)
    elif intent["capture_method"] == "manual":
        intent.update(status="requires_capture", amount_capturable=intent["amount"])
        account.emit("payment_intent.amount_capturable_updated", intent)
    else:
        settle(account, intent)
    return intent


def settle(account, intent):
    """Complete a payment that needs no capture."""
    charge = account.objects[intent["latest_charge"]]
    charge.update(status="succeeded", paid=True, captured=True, amount_captured=intent["amount"])
    if intent["capture_method"] != "automatic_async":
        connect.book(account, charge)
    intent.update(status="succeeded", amount_received=intent["amount"])
    account.emit("payment_intent.succeeded", intent)


def capture_intent(account, given, id):
    allow(given, "amount_to_capture", "final_capture", "metadata", "statement_descriptor_suffix")
    intent = account.find("payment_intent", id)
    _require(intent, "capture", "requires_capture")
    amount, is_final = (
        int(given.get("amount_to_capture", intent["amount_capturable"])),
        flag(given, "final_capture", True),
    )
    card = (intent["payment_method_options"] or {}).get("card") or {}
    if not is_final and card.get("request_multicapture") != "if_available":
        raise ApiError("Multicapture is not available for this PaymentIntent.")
    if amount > intent["amount_capturable"]:
        raise ApiError("The amount is greater than the amount that can be captured.", code="amount_too_large")
    if amount < 1 and not (is_final and intent["amount_received"]):
        raise ApiError("The amount to capture must be at least 1.", code="amount_too_small")
    assign(intent, given, ("metadata", "statement_descriptor_suffix"))
    intent["amount_received"] += amount
    intent["amount_capturable"] = 0 if is_final else intent["amount_capturable"] - amount
    charge = account.objects[intent["latest_charge"]]
    charge["amount_captured"] += amount
    if not intent["amount_capturable"]:
        intent["status"] = "succeeded"
        charge.update(captured=True, refunded=charge["amount_refunded"] == charge["amount_captured"])
        connect.book(account, charge)
        account.emit("charge.captured", charge)
        account.emit("payment_intent.succeeded", intent)
    if card.get("request_multicapture"):
        account.emit("payment_intent.amount_capturable_updated", intent)
    return intent


def cancel_intent(account, given, id):
    allow(given, "cancellation_reason")
    intent = account.find("payment_intent", id)
    _require(intent, "cancel", *_UNCONFIRMED, "requires_capture")
    if intent["amount_received"]:
        raise ApiError("A partially captured PaymentIntent cannot be canceled.", code="payment_intent_unexpected_state")
    if intent["status"] == "requires_capture":
        account.objects[intent["latest_charge"]]["_is_released"] = True
    intent.update(status="canceled", amount_capturable=0, canceled_at=account.now())
    account.emit("payment_intent.canceled", intent)
    return intent


# --- charges and refunds --------------------------------------------------------------------------------------------


def _add_charge(account, terms, method, acts, payment_intent=None):
    status = {"declined": "failed", "processes": "pending"}.get(acts, "succeeded")
    copied = {name: terms.get(name) for name in ("amount", "currency", "customer", "description", *connect.TERMS)}
    charge = account.add("charge", **copied, status=status, paid=status == "succeeded", payment_method=method)
    charge.update(payment_intent=payment_intent, metadata=dict(terms.get("metadata") or {}), _is_released=False)
    charge.update(captured=False, amount_captured=0, amount_refunded=0, refunded=False, disputed=False)
    charge.update(balance_transaction=None, transfer=None, application_fee=None)
    return charge


def default_method(account, customer):
    """Return the payment method with which a customer pays by default, or None."""
    id = customer["invoice_settings"].get("default_payment_method") or customer["default_source"]
    return account.objects.get(id)


def create_charge(account, given):
    allow(given, "source", "customer", "capture", *_DESCRIPTIVE, *connect.TERMS, required=["amount", "currency"])
    customer = account.named("customer", given["customer"]) if "customer" in given else None
    method = find_method(account, given["source"]) if "source" in given else None
    if (method := method or (customer and default_method(account, customer))) is None:
        raise ApiError("Must provide source or customer with an active card.", code="missing")
    terms = {**given, **connect.read_terms(given), "amount": int(given["amount"])}
    charge = _add_charge(account, terms, method["id"], method["_acts"])
    if charge["status"] == "failed":
        raise ApiError("Your card was declined.", 402, type="card_error", code="card_declined", charge=charge["id"])
    if flag(given, "capture", True):
        charge.update(captured=True, amount_captured=charge["amount"])
        connect.book(account, charge)
    account.emit("charge.succeeded", charge)
    return charge


def capture_charge(account, given, id):
    allow(given, "amount", "receipt_email")
    charge = account.find("charge", id)
    amount = int(given.get("amount", charge["amount"]))
    if charge["payment_intent"]:
        raise ApiError("This charge was created by a PaymentIntent. Capture the PaymentIntent instead.")
    if charge["captured"] or charge["refunded"]:
        state = "captured" if charge["captured"] else "refunded"
        raise ApiError(f"Charge {id} has already been {state}.", code=f"charge_already_{state}")
    if not 0 < amount <= charge["amount"] or charge["status"] != "succeeded":
        raise ApiError("This amount cannot be captured.", code="amount_too_large")
    charge.update(captured=True, amount_captured=amount)
    connect.book(account, charge)
    account.emit("charge.captured", charge)
    return charge


def create_refund(account, given):
    allow(given, "charge", "payment_intent", "amount", "reason", "metadata", *connect.REVERSALS)
    intent = account.named("payment_intent", given["payment_intent"]) if "payment_intent" in given else {}
    charge = account.named("charge", given.get("charge") or intent.get("latest_charge"))
    is_hold = not charge["amount_captured"]
    left = (charge["amount"] if is_hold else charge["amount_captured"]) - charge["amount_refunded"]
    amount = int(given.get("amount", left))
    if charge["status"] != "succeeded" or (is_hold and charge["payment_intent"]):
        raise ApiError("The payment has no captured charge to refund. Cancel the PaymentIntent instead.")
    if charge["disputed"]:
        raise ApiError(f"Charge {charge['id']} has been charged back.", code="charge_disputed")
    if not left:
        raise ApiError(f"Charge {charge['id']} has already been refunded.", code="charge_already_refunded")
    if not 0 < amount <= left or (is_hold and amount != left):
        raise ApiError(f"Refund amount ({amount}) does not fit the unrefunded amount on the charge ({left}).")
    connect.reverse(account, charge, given, amount)
    charge["amount_refunded"] += amount
    charge.update(refunded=amount == left and (is_hold or charge["captured"]), _is_released=is_hold)
    refund = account.add("refund", amount=amount, currency=charge["currency"], charge=charge["id"], status="succeeded")
    refund["payment_intent"] = charge["payment_intent"]
    assign(refund, given, ("metadata", "reason"))
    account.emit("charge.refunded", charge)
    return refund
