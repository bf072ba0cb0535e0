"""Stripe's contracts beyond do, undo and compare: states, retries, Connect, amounts and other writers."""

from contextlib import suppress

import pytest
import requests
import stripe

from amends.producers import workflow
from amends.schemas.facts import StepEvent
from amends.tools.calling.exemption import exempt

DECLINED = "4000000000000341"


@pytest.fixture
def shop(vendor):
    return vendor("stripe")


def amounts(shop, kind):
    return sorted(each["amount"] for each in shop.all(kind))


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def test_a_new_customer_is_deleted_with_the_card_that_the_workflow_saved(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_methods.attach(shop.card(), {"customer": shop.api.customers.create().id})
    assert (kinds(sandbox), shop.all("customers")) == ([], [])


def test_a_whole_order_is_undone_with_one_refund_for_each_payment(shop, protected):
    plan, before = shop.plan(), shop.state()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        customer = shop.customer()
        shop.api.customers.update(customer, {"name": "B"})
        shop.api.customers.update(customer, {"name": "C"})
        intent = shop.intent(customer=customer, capture_method="manual")
        shop.api.payment_intents.confirm(intent)
        shop.api.payment_intents.capture(intent)
        shop.api.subscriptions.create({"customer": customer, "items": [{"plan": plan}]})
    assert (kinds(sandbox), shop.state()) == ([], before)
    assert amounts(shop, "refunds") == [900, 1250]


def test_the_undo_refunds_only_what_is_left_of_the_payment(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.intent(confirm=True)
        with exempt():  # support refunds a part
            shop.api.refunds.create({"payment_intent": intent, "amount": 250})
    assert (kinds(sandbox), amounts(shop, "refunds")) == ([], [250, 1000])


@pytest.mark.parametrize("lost", ["answer", "request"])
def test_the_retries_of_the_sdk_never_charge_twice(lost, shop, protected):
    payment = shop.payment(confirm=True)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.front.lose = lost
        assert shop.client(retries=2).payment_intents.create(payment).status == "succeeded"
    assert (kinds(sandbox), amounts(shop, "charges"), amounts(shop, "refunds")) == ([], [1250], [1250])


def test_a_probe_does_not_take_an_equal_payment_for_the_lost_one(shop, protected):
    payment = shop.payment(confirm=True)
    with protected(shop) as sandbox:
        with workflow("other"):
            shop.api.payment_intents.create(payment)
        with sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
            shop.front.lose = "request"
            shop.api.payment_intents.create(payment)
    assert (kinds(sandbox), amounts(shop, "charges"), amounts(shop, "refunds")) == ([], [1250], [])


def test_a_probe_reads_past_the_first_page_and_knows_the_callers_own_key(shop, protected):
    for _ in range(45):
        shop.api.customers.create()
    with protected(shop) as sandbox, sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
        shop.front.lose = "answer"
        shop.api.customers.create({"name": "Ada"}, {"idempotency_key": "order-7"})
    [sent] = [each for each in shop.front.requests if "Ada" in each.data.decode()]
    assert sent.headers["idempotency-key"] == "order-7"
    # Another caller may have used the key, so the customer is found but not deleted.
    assert (kinds(sandbox), len(shop.all("customers"))) == (["undo_withheld"], 46)


def test_a_lost_refusal_to_confirm_does_not_refund_an_earlier_payment(shop, protected):
    intent = shop.intent(confirm=True)
    with protected(shop) as sandbox, sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
        shop.front.lose = "answer"
        shop.api.payment_intents.confirm(intent)
    assert (kinds(sandbox), amounts(shop, "refunds")) == ([], [])


@pytest.mark.parametrize("lost", [None, "answer"])
def test_a_declined_payment_needs_no_undo(lost, shop, protected):
    payment = {**shop.payment(confirm=True), "payment_method": shop.card(DECLINED)}
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.front.lose = lost
        with pytest.raises(stripe.APIConnectionError if lost else stripe.CardError):
            shop.api.payment_intents.create(payment)
    assert (kinds(sandbox), sandbox.undone("test")) == ([], [])


def test_a_probe_that_cannot_read_does_not_say_absent(shop, protected):
    payment = shop.payment(confirm=True)
    with protected(shop, token="revoked") as sandbox, sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
        shop.front.lose = "answer"
        shop.api.payment_intents.create(payment)
    assert kinds(sandbox) == ["unknown"]


def test_every_request_acts_on_the_connected_account(shop, protected):
    payment, customer, connected = shop.payment(confirm=True), shop.customer(), shop.client(stripe_account="acct_1")
    shop.front.requests.clear()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        connected.customers.update(customer, {"name": "B"})
        shop.front.lose = "answer"
        with suppress(stripe.APIConnectionError):
            connected.payment_intents.create(payment)
    assert {each.headers.get("stripe-account") for each in shop.front.requests} == {"acct_1"}
    assert (kinds(sandbox), amounts(shop, "refunds")) == ([], [1250])


def test_a_pending_refund_is_followed_and_not_repeated(shop, protected):
    localstripe, looks = shop.front.answer, []

    def slow_refunds(request):
        status, value = localstripe(request)
        if request.path == "/v1/refunds" and len(looks) < 3:
            looks.append(request.method)
            for refund in value.get("data", [value]):
                refund["status"] = "pending"
        return status, value

    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.intent(confirm=True)
        shop.front.answer = slow_refunds
    assert looks == ["POST", "GET", "GET"]
    assert (sandbox.phase("test"), amounts(shop, "refunds")) == ("COMPENSATED", [1250])


def test_an_unpaid_first_invoice_is_voided(shop, protected):
    card = shop.card(DECLINED)
    customer = shop.api.customers.create({"payment_method": card, "invoice_settings": {"default_payment_method": card}})
    plan = shop.plan()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.subscriptions.create({"customer": customer.id, "items": [{"plan": plan}]})
    assert (kinds(sandbox), [each["status"] for each in shop.all("invoices")]) == ([], ["void"])


@pytest.mark.parametrize(
    ("change", "expected", "incidents"), [({"name": "C"}, "C", ["changed_since"]), ({"email": "a@b.c"}, "Ada", [])]
)
def test_an_update_keeps_what_another_writer_changed(change, expected, incidents, shop, protected):
    customer = shop.customer()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.update(customer, {"name": "B"})
        with exempt():
            shop.api.customers.update(customer, change)
    [found] = shop.all("customers")
    assert (found["name"], found["email"], kinds(sandbox)) == (expected, change.get("email"), incidents)


def test_a_parameter_that_cannot_be_restored_needs_an_operator(shop, protected):
    subscription = shop.api.subscriptions.create(shop.subscription()).id
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.subscriptions.update(subscription, {"trial_end": 2_000_000_000, "cancel_at_period_end": True})
    [incident] = sandbox.incidents()
    assert "cannot restore trial_end" in incident.detail
    assert shop.all("subscriptions")[0]["cancel_at_period_end"] is False


def test_an_update_of_a_missing_object_raises_the_error_of_the_sdk(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow(), pytest.raises(stripe.InvalidRequestError):
        shop.api.customers.update("cus_missing", {"name": "B"})
    assert kinds(sandbox) == []


def test_amounts_are_recorded_in_major_units(shop, protected):
    subscription = shop.subscription()
    with protected(shop) as sandbox, workflow("test"):
        shop.intent(confirm=True)
        shop.api.charges.create(shop.charge(currency="jpy"))
        shop.api.subscriptions.create(subscription)
    money = [
        (e.attributes.get("amount"), e.attributes.get("currency")) for e in sandbox.events() if isinstance(e, StepEvent)
    ]
    assert {each for each in money if each[0]} == {("12.50", "EUR"), ("1250", "JPY"), ("9.00", "EUR")}


def test_a_user_overrides_one_option(shop, protected):
    ours = {"tools": {"stripe.payment_intents.create": {"undo": {"attempts": 1}}}}
    with protected(shop, ours) as sandbox, sandbox.failing_workflow():
        sandbox.fail_undo("stripe.payment_intents.create")
        shop.intent(confirm=True)
    assert (kinds(sandbox), amounts(shop, "refunds")) == (["undo_failed"], [])


@pytest.mark.filterwarnings("ignore:Use 'content=:DeprecationWarning")  # the SDK's own use of httpx
async def test_the_async_client_is_covered(shop, protected):
    payment, customer, before = shop.payment(confirm=True), shop.customer(), shop.state()
    transport = stripe.HTTPXClient()
    client = shop.client(http_client=transport)
    with protected(shop) as sandbox:
        async with sandbox.failing_workflow():
            await client.customers.update_async(customer, {"name": "B"})
            await client.payment_intents.create_async(payment)
    await transport.close_async()
    assert (kinds(sandbox), shop.state(), amounts(shop, "refunds")) == ([], before, [1250])


def test_a_secret_in_the_metadata_does_not_stop_an_update_and_is_not_recorded(shop, protected):
    customer = shop.api.customers.create({"name": "Ada", "metadata": {"crm_token": "hunter2-hunter2"}}).id
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.update(customer, {"name": "B"})
    assert (kinds(sandbox), shop.all("customers")[0]["name"]) == ([], "Ada")
    assert "hunter2" not in repr(sandbox.events())


def test_a_probe_does_not_say_absent_about_a_call_that_could_not_carry_the_key(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow(), suppress(requests.ConnectionError):
        shop.front.lose = "answer"
        requests.post(f"{shop.front.url}/v1/customers", json={"name": "Ada"}, auth=(shop.token, ""), timeout=30)
    assert (kinds(sandbox), len(shop.all("customers"))) == (["unknown"], 1)
