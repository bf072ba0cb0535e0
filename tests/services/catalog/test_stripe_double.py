"""The Stripe double behaves as Stripe documents, when the real SDK calls it."""

import pytest
import stripe
from tests.services.catalog.servers import Front
from tests.services.catalog.stripe_double.api import KEY_LIFE_S, TOKEN, StripeDouble

PAYMENT = {"amount": 1000, "currency": "eur", "payment_method": "pm_card_visa", "confirm": True}
KEY = {"idempotency_key": "cart-1"}


@pytest.fixture
def double():
    return StripeDouble(clock=lambda: 1000)


@pytest.fixture
def api(double, monkeypatch):
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    with Front(double) as front:
        yield stripe.StripeClient(TOKEN, base_addresses={"api": front.url}, max_network_retries=0).v1


def test_a_key_replays_the_first_response_for_one_day_in_one_account(api, double):
    first = api.payment_intents.create(PAYMENT, KEY)
    second = api.payment_intents.create(PAYMENT, KEY)
    assert "Idempotent-Replayed" not in first.last_response.headers
    assert (second.id, second.last_response.headers["Idempotent-Replayed"], double.kept()) == (first.id, "true", 1000)
    with pytest.raises(stripe.IdempotencyError):
        api.payment_intents.create({**PAYMENT, "amount": 5}, KEY)
    assert api.payment_intents.create(PAYMENT, {**KEY, "api_key": "sk_test_other"}).id != first.id
    double.clock = lambda: 1000 + KEY_LIFE_S
    api.payment_intents.create(PAYMENT, KEY)
    assert (double.kept(), double.kept("sk_test_other")) == (2000, 1000)


def test_a_server_error_is_saved_for_its_key_and_a_validation_error_is_not(api, double):
    with pytest.raises(stripe.InvalidRequestError):
        api.payment_intents.create({"amount": 1000}, KEY)
    double.fail_next_write(after_effect=True)
    for _ in range(2):
        with pytest.raises(stripe.APIError):
            api.payment_intents.create(PAYMENT, KEY)
    assert double.kept() == 1000


def test_a_payment_can_be_captured_and_refunded_in_parts(api, double):
    options = {"card": {"request_multicapture": "if_available"}}
    id = api.payment_intents.create({**PAYMENT, "capture_method": "manual", "payment_method_options": options}).id
    api.payment_intents.capture(id, {"amount_to_capture": 700, "final_capture": False}, KEY)
    api.refunds.create({"payment_intent": id, "amount": 100})
    assert (double.kept(), double.held(), double.get(id)["status"]) == (600, 300, "requires_capture")
    assert api.events.list({"type": "payment_intent.*"}).data[0].request.idempotency_key == "cart-1"
    intent = api.payment_intents.capture(id, {"amount_to_capture": 0, "expand": ["latest_charge"]})
    assert (intent.status, intent.latest_charge.captured, double.held()) == ("succeeded", True, 0)


def test_an_invoice_uses_the_credit_first_and_returns_it_when_it_is_voided(api, double):
    customer = api.customers.create({"balance": -500, "source": "tok_chargeDeclined"}).id
    price = double.act("POST", "prices", unit_amount=900, currency="eur")["id"]
    subscription = api.subscriptions.create({"customer": customer, "items": [{"price": price}]})
    invoice = api.invoices.retrieve(subscription.latest_invoice)
    assert (subscription.status, invoice.amount_due, double.get(customer)["balance"]) == ("incomplete", 400, 0)
    api.invoices.void_invoice(invoice.id)
    assert double.get(customer)["balance"] == -500


def test_deleting_a_customer_cancels_the_subscriptions(api, double):
    customer = api.customers.create({"source": "tok_visa"}).id
    price = double.act("POST", "prices", unit_amount=900, currency="eur")["id"]
    subscription = double.act("POST", "subscriptions", customer=customer, items=[{"price": price, "quantity": 2}])["id"]
    double.renew(subscription)
    api.customers.delete(customer)
    assert api.customers.retrieve(customer).deleted
    assert (double.get(subscription)["status"], double.kept()) == ("canceled", 3600)


def test_a_list_has_pages_and_starts_with_the_newest_object(api, double):
    ids = [double.act("POST", "customers")["id"] for _ in range(5)]
    assert [each.id for each in api.customers.list({"limit": 2}).auto_paging_iter()] == ids[::-1]
