"""A double of Stripe's API for the real SDK, written from Stripe's documentation.

    double = StripeDouble()
    with Front(double) as front:                      # `front.lose` loses the next request or answer
        api = stripe.StripeClient(TOKEN, base_addresses={"api": front.url}).v1
        customer = api.customers.create({"balance": -500})
        double.act("POST", f"customers/{customer.id}", name="Kim")   # a second actor, whom amends does not intercept
        assert double.get(customer.id)["name"] == "Kim"

Each token that starts with `sk_test_` is an account, and so is each `Stripe-Account` below it. Ids are consecutive, so
equal programs get equal ids. To let a lost request arrive late, call `double(front.requests[-1])`.
"""

import base64
import copy
import itertools
import threading
import time
from urllib.parse import urlencode, urlsplit

from tests.services.catalog.servers import Request
from tests.services.catalog.stripe_double import billing, connect, payments
from tests.services.catalog.stripe_double.routes import dispatch
from tests.services.catalog.stripe_double.store import Account, ApiError, parse_form

TOKEN = "sk_test_fake_token"
KEY_LIFE_S = 24 * 3600

_BASIL = "2025-03-31"  # from this API version on, an invoice no longer names its payment intent or subscription


class StripeDouble:
    """Answers requests for a `Front`. `clock` returns the Unix time."""

    def __init__(self, clock=time.time):
        self.clock = clock
        self._accounts, self._numbers, self._lock = {}, itertools.count(1), threading.RLock()
        self._failure = None

    def __call__(self, request):
        with self._lock:
            try:
                return self._answer(request)
            except ApiError as error:
                return error.status, error.body, {}

    def _answer(self, request):
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        token = base64.b64decode(token).decode().rstrip(":") if scheme == "Basic" else token
        if not token.startswith("sk_test_"):
            raise ApiError("Invalid API Key provided.", 401)
        account = self.account(token, request.headers.get("stripe-account"))
        given = parse_form(urlsplit(request.target).query) | parse_form(request.data.decode())
        key = request.headers.get("idempotency-key") if request.method == "POST" else None
        saved = account.keys.get(key)
        if saved and self.clock() - saved["at"] < KEY_LIFE_S:
            if saved["request"] != (request.path, given):
                message = "Keys for idempotent requests can only be used with the parameters they were first used with."
                raise ApiError(message, type="idempotency_error")
            status, body = copy.deepcopy(saved["response"])
            return status, body, {"Idempotent-Replayed": "true", "Idempotency-Key": key, "Stripe-Should-Retry": "false"}
        account.request = {"id": f"req_{len(account.objects)}", "idempotency_key": key}
        try:
            status, body = 200, self._execute(account, request, copy.deepcopy(given))
        except ApiError as error:
            if not error.is_saved:
                raise
            status, body = error.status, error.body
        finally:
            account.request = {"id": None, "idempotency_key": None}
        if key:
            response = copy.deepcopy((status, body))
            account.keys[key] = {"at": self.clock(), "request": (request.path, given), "response": response}
        return status, body, {"Idempotency-Key": key} if key else {}

    def _execute(self, account, request, given):
        failure = None
        if request.method != "GET":
            failure, self._failure = self._failure, None
        if failure != "before":
            found = dispatch(account, request.method, request.path, given)
        if failure:
            raise ApiError("An unknown error occurred.", 500, type="api_error")
        shown = account.render(found, given.get("expand", ()))
        return _without_old_fields(shown) if request.headers.get("stripe-version", _BASIL) >= _BASIL else shown

    # --- what a test can do -----------------------------------------------------------------------------------------

    def act(self, method, path, /, *, token=TOKEN, key=None, **parameters):
        """Make a request without HTTP, and return its object. Raises ApiError if it is refused."""
        headers = {"authorization": f"Bearer {token}", "stripe-version": "2024-06-20", "idempotency-key": key}
        data = urlencode([pair for name, value in parameters.items() for pair in _flatten(name, value)])
        status, body, _ = self(Request(method, f"/v1/{path}", headers, data.encode()))
        if status != 200:
            raise ApiError(status=status, **body["error"])
        return body

    def fail_next_write(self, *, after_effect):
        """Answer the next write with status 500, which is saved for its idempotency key."""
        self._failure = "after" if after_effect else "before"

    def complete_payment(self, intent, token=TOKEN):
        """Let the customer pass the authentication, or the bank finish a payment that is processing."""
        with self._lock:
            account = self.account(token)
            found = account.find("payment_intent", intent)
            {"requires_action": payments.attempt_payment, "processing": payments.settle}[found["status"]](
                account, found
            )

    def finish_captures(self, token=TOKEN):
        """Finish the asynchronous captures, for which Stripe takes up to an hour."""
        with self._lock:
            account = self.account(token)
            for charge in account.all("charge", captured=True, balance_transaction=None):
                before = account.render(charge)
                connect.book(account, charge)
                account.emit("charge.updated", charge, before)

    def dispute(self, charge, token=TOKEN):
        """Let the cardholder dispute a charge."""
        self.account(token).find("charge", charge)["disputed"] = True

    def renew(self, subscription, token=TOKEN):
        """Start the next period of a subscription, which issues an invoice."""
        with self._lock:
            billing.renew(self.account(token), self.account(token).find("subscription", subscription))

    # --- what a test can read ---------------------------------------------------------------------------------------

    def account(self, token=TOKEN, connected=None):
        """Return the live store of an account."""
        if (token, connected) not in self._accounts:
            id = connected or f"acct_{len(self._accounts):014d}"
            self._accounts[token, connected] = Account(id, lambda: self.clock(), self._numbers)
        return self._accounts[token, connected]

    def get(self, id, token=TOKEN):
        """Return a copy of an object."""
        with self._lock:
            return self.account(token).render(self.account(token).objects[id])

    def all(self, kind, token=TOKEN, **wanted):
        """Return copies of the objects of a kind, such as "charge", that are not deleted, oldest first."""
        with self._lock:
            return self.account(token).render(self.account(token).all(kind, **wanted))

    def kept(self, token=TOKEN):
        """Return the money that was captured and not refunded."""
        charges = self.all("charge", token)
        return sum(each["amount_captured"] - each["amount_refunded"] for each in charges if each["amount_captured"])

    def shared(self, token=TOKEN):
        """Return the money that remains transferred to sellers, and the application fees that remain collected."""
        transferred = sum(each["amount"] - each["amount_reversed"] for each in self.all("transfer", token))
        return transferred, sum(each["amount"] - each["amount_refunded"] for each in self.all("application_fee", token))

    def held(self, token=TOKEN):
        """Return the money that is authorized and can still be captured."""
        with self._lock:
            charges = self.account(token).all("charge", status="succeeded", captured=False, _is_released=False)
            return sum(each["amount"] - each["amount_captured"] for each in charges)


def _flatten(name, value):
    if isinstance(value, dict | list):
        for key, part in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _flatten(f"{name}[{key}]", part)
    else:
        yield name, str(value).lower() if isinstance(value, bool) else value


def _without_old_fields(value):
    if isinstance(value, list):
        return [_without_old_fields(each) for each in value]
    if not isinstance(value, dict):
        return value
    removed = ("payment_intent", "subscription") if value.get("object") == "invoice" else ()
    return {name: _without_old_fields(part) for name, part in value.items() if name not in removed}
