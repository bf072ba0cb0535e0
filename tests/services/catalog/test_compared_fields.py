"""What a request can set counts as the work of others. What the vendor adds by itself does not."""

from contextlib import suppress

import pytest
import requests
import stripe

INTENT = {"amount": 500, "currency": "eur"}
TERMS = {
    "shipping": {"name": "Bob", "address": {"line1": "1 Quay"}},
    "receipt_email": "bob@example.com",
    "setup_future_usage": "off_session",
    "capture_method": "manual",
    "payment_method": "pm_card_visa",
}
KEPT = ["changed_since"]
DENIED = 403, {"error": {"type": "invalid_request_error", "message": "The key lacks the required permissions."}}


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def listing(kind, status):
    return 200, {"object": "list", "has_more": False, "data": [{"id": "x_1", "object": kind, "status": status}]}


@pytest.mark.parametrize("name", TERMS)
def test_an_intent_that_another_request_has_updated_is_kept(name, shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create(INTENT).id
        shop.other(f"payment_intents/{intent}", **{name: TERMS[name]})
    assert kinds(sandbox) == KEPT
    assert shop.get(intent)["status"] != "canceled"


@pytest.mark.parametrize("name", TERMS)
def test_the_workflows_own_update_does_not_keep_its_intent(name, shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create(INTENT).id
        shop.api.payment_intents.update(intent, {name: TERMS[name]})
    assert (kinds(sandbox), shop.get(intent)["status"]) == ([], "canceled")


@pytest.mark.parametrize("method", ["pm_card_chargeDeclined", "pm_card_authenticationRequired"])
def test_the_terms_that_an_unpaid_confirmation_set_do_not_keep_an_intent(method, shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow(), suppress(stripe.CardError):
        intent = shop.api.payment_intents.create(INTENT).id
        shop.api.payment_intents.confirm(intent, {**TERMS, "payment_method": method})
    assert (kinds(sandbox), shop.get(intent)["status"]) == ([], "canceled")


def test_a_key_that_may_not_read_events_still_undoes_an_unpaid_confirmation(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create(INTENT).id
        shop.api.payment_intents.confirm(intent, {**TERMS, "payment_method": "pm_card_authenticationRequired"})
        shop.front.answer = lambda request: DENIED if request.path.endswith("/events") else shop.double(request)
    assert (kinds(sandbox), shop.get(intent)["status"]) == ([], "canceled")


def test_a_payment_record_does_not_keep_an_intent(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create(INTENT).id
        shop.double.account().objects[intent]["payment_record"] = "pr_1"
    assert (kinds(sandbox), shop.get(intent)["status"]) == ([], "canceled")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"cancellation_details": {"comment": "Too dear"}}, KEPT),
        ({"cancellation_details": {"reason": "payment_failed"}}, []),
        ({"status_details": {"paused": {"transitioned_at": 1}}}, []),
    ],
)
def test_only_leaves_that_a_request_can_set_keep_a_subscription(fields, expected, shop, protected):
    terms = shop.subscribing(shop.other("customers", source="tok_visa"))
    with protected(shop) as sandbox, sandbox.failing_workflow():
        subscription = shop.api.subscriptions.create(terms).id
        shop.double.account().objects[subscription].update(fields)
    assert kinds(sandbox) == expected


@pytest.mark.parametrize(
    ("path", "response", "expected"),
    [
        ("/v1/checkout/sessions", listing("checkout.session", "open"), KEPT),
        ("/v1/checkout/sessions", listing("checkout.session", "expired"), []),
        ("/v1/checkout/sessions", DENIED, []),
        ("/v1/quotes", listing("quote", "draft"), KEPT),
        ("/v1/quotes", listing("quote", "open"), KEPT),
        ("/v1/quotes", listing("quote", "canceled"), []),
        ("/v1/quotes", DENIED, []),
        ("/cash_balance", (200, {"available": {"eur": 100}}), KEPT),
        ("/cash_balance", (200, {"available": {"eur": 0}}), []),
        ("/cash_balance", (200, {"available": None}), []),
        ("/cash_balance", DENIED, []),
    ],
)
def test_a_customer_is_kept_for_open_business_that_the_key_may_read(path, response, expected, shop, protected):
    def answer(request):
        if request.path.endswith(path) and customer in request.target:
            return response
        return shop.double(request)

    with protected(shop) as sandbox, sandbox.failing_workflow():
        customer = shop.api.customers.create({"name": "Ada"}).id
        shop.front.answer = answer
    assert kinds(sandbox) == expected
    assert bool(shop.double.all("customer")) == bool(expected)


@pytest.mark.parametrize(("later_body", "expected"), [("Red", []), ("Green", KEPT)])
@pytest.mark.parametrize("path", ["issues", "issues/1/comments"])
@pytest.mark.parametrize("media", ["full", "html", "text"])
def test_only_an_edit_counts_whatever_githubs_media_type(media, path, later_body, expected, hub, protected):
    mock = hub.mock
    accept = f"application/vnd.github.{media}+json"
    shown = {"full": ["body", "body_html", "body_text"], "html": ["body_html"], "text": ["body_text"]}

    def answer(request):
        status, found = mock(request)
        if request.headers.get("accept") == accept:
            body = found.pop("body")
            found |= dict.fromkeys(shown[media], body)
        return status, found

    hub.front.answer = answer
    headers = {"accept": accept, "authorization": f"Bearer {hub.token}"}
    with protected(hub) as sandbox, sandbox.failing_workflow():
        url = f"{hub.front.url}/repos/acme/shop/{path}"
        made = requests.post(url, json={"title": "Build", "body": "Red"}, headers=headers, timeout=10).json()
        stored = mock.issues[made["number"]] if path == "issues" else mock.comments[made["id"]]
        stored["body"] = later_body
    assert kinds(sandbox) == expected


@pytest.mark.parametrize(("field", "expected"), [("from_url", []), ("app_unfurl_url", []), ("title_link", KEPT)])
def test_a_link_preview_is_not_an_edit(field, expected, slack, protected):
    with protected(slack) as sandbox, sandbox.failing_workflow():
        slack.message()
        [message] = slack.mock.messages.values()
        message["attachments"] = [{"id": 1, field: "https://example.com/orders/7"}]
    assert kinds(sandbox) == expected
    assert bool(slack.mock.messages) == bool(expected)
