"""A rollback at Stripe reverts what its own calls did, and keeps the work of others. The double's state decides."""

from contextlib import nullcontext, suppress
from contextvars import ContextVar

import pytest
import stripe
from tests.services.catalog.actors import CARD, PAID
from tests.services.catalog.vendors import CASES

from amends.integrations.catalog.stripe import CONTRACTS, accounts
from amends.producers import workflow
from amends.tools.errors import AmendsError

pytestmark = pytest.mark.sampled

HOLD = {
    **PAID,
    "capture_method": "manual",
    "payment_method_options": {"card": {"request_multicapture": "if_available"}},
}
KEY = {"idempotency_key": "cart-1"}


def kinds(sandbox):
    return [each.kind for each in sandbox.incidents()]


def force(sandbox):
    [incident] = sandbox.incidents()
    assert incident.kind == "changed_since"
    sandbox.decide(incident, "undo-anyway")
    assert (kinds(sandbox), sandbox.phase()) == ([], "COMPENSATED")


# --- one actor ------------------------------------------------------------------------------------------------------

UNDOABLE = [
    case
    for case in CASES
    if CONTRACTS.tools.get(case.partition(":")[0], {}).get("effect") == "compensable" and ":items" not in case
]


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("case", UNDOABLE)
def test_each_call_is_undone_without_an_operator(case, lost, shop, protected):
    def look():
        customers = [(each["name"], each["email"], each["metadata"]) for each in shop.double.all("customer")]
        running = [e["cancel_at_period_end"] for e in shop.double.all("subscription") if e["status"] != "canceled"]
        return (
            shop.double.kept(),
            customers,
            running,
            [e for e in shop.double.all("payment_intent") if "order" in e["metadata"]],
        )

    call = CASES[case](shop)
    before = look()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose(lost, call) if lost else call()
    if (case, lost) == ("stripe.payment_intents.update", "answer"):  # no event shows who updated a payment intent
        assert kinds(sandbox) == ["undo_withheld"]
    else:
        assert (kinds(sandbox), look(), shop.double.held()) == ([], before, 0)


def test_the_later_steps_of_the_workflow_do_not_count_as_the_work_of_others(shop, protected):
    api = shop.api
    with protected(shop) as sandbox, sandbox.failing_workflow():
        customer = api.customers.create(
            {"name": "Ada", "balance": -300, "metadata": {"crm_token": "hunter2-hunter2"}}
        ).id
        card = api.payment_methods.attach(shop.card(), {"customer": customer}).id
        api.customers.update(customer, {"balance": -500, "invoice_settings": {"default_payment_method": card}})
        subscription = api.subscriptions.create(shop.subscribing(customer))
        item = {"id": subscription["items"].data[0].id, "quantity": 3}
        api.subscriptions.update(subscription.id, {"items": [item], "metadata": {"seats": "3"}})
        intent = api.payment_intents.create({**HOLD, "confirm": False, "customer": customer}).id
        api.payment_intents.update(intent, {"amount": 9000})
        api.payment_intents.confirm(intent)
        api.payment_intents.capture(intent, {"amount_to_capture": 2000, "final_capture": False})
        api.payment_intents.capture(intent, {"amount_to_capture": 3000, "final_capture": False})
        with pytest.raises(stripe.CardError):
            api.payment_intents.create({**PAID, "customer": customer, "payment_method": "pm_card_chargeDeclined"})
    assert [each.detail for each in sandbox.incidents()] == []
    assert (shop.double.kept(), shop.double.held(), shop.double.all("customer")) == (0, 0, [])


@pytest.mark.parametrize("is_answer_lost", [False, True])
@pytest.mark.parametrize(
    ("balance", "source"), [(-5000, "tok_visa"), (-500, "tok_visa"), (300, "tok_visa"), (-500, "tok_chargeDeclined")]
)
def test_the_balance_that_a_first_invoice_used_is_returned_once(balance, source, is_answer_lost, shop, protected):
    customer = shop.other("customers", balance=balance, source=source)

    def lose_the_first_adjustment(request):
        if request.method == "GET" and request.path.endswith("balance_transactions") and not seen:
            seen.append(request)
            shop.front.lose = "answer"
        return shop.double(request)

    seen = [] if is_answer_lost else [None]
    shop.front.answer = lose_the_first_adjustment
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.subscriptions.create(shop.subscribing(customer))
        shop.other(f"customers/{customer}/balance_transactions", amount=-7, currency="eur")
    assert (kinds(sandbox), shop.get(customer)["balance"], shop.double.kept()) == ([], balance - 7, 0)


# --- payments -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("lost", [None, "answer", "undo answer"])
@pytest.mark.parametrize(
    ("capture", "held"),
    [({}, 0), ({"amount_to_capture": 3000}, 0), ({"amount_to_capture": 1000, "final_capture": False}, 2000)],
)
def test_only_the_capture_of_the_call_is_refunded(capture, held, lost, shop, protected):
    intent = shop.other("payment_intents", **HOLD)
    shop.other(f"payment_intents/{intent}/capture", amount_to_capture=7000, final_capture=False)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.front.lose = lost
        with suppress(stripe.APIConnectionError):
            shop.api.payment_intents.capture(intent, capture)
        shop.front.lose = "answer" if lost == "undo answer" else None
    assert (kinds(sandbox), shop.double.kept(), shop.double.held()) == ([], 7000, held)


def test_a_capture_of_the_rest_does_not_include_one_that_came_just_before_it(shop, protected):
    intent = shop.other("payment_intents", **HOLD)

    def overtake(request):
        if request.path.endswith("/capture"):
            shop.other(f"payment_intents/{intent}/capture", amount_to_capture=7000, final_capture=False)
        return shop.double(request)

    shop.front.answer = overtake
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_intents.capture(intent)
    assert (kinds(sandbox), shop.double.kept()) == ([], 7000)


def test_a_refund_that_may_be_for_another_capture_needs_an_operator(shop, protected):
    intent = shop.other("payment_intents", **HOLD)
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.api.payment_intents.capture(intent, {"amount_to_capture": 3000, "final_capture": False})
            shop.other(f"payment_intents/{intent}/capture")
            shop.other("refunds", payment_intent=intent, amount=3000)
        assert shop.double.kept() == 7000
        force(sandbox)
    assert shop.double.kept() == 4000


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize(
    ("kind", "ours", "theirs", "parameters", "kept"),
    [
        ("payment_intents", CARD, "confirm", {}, 10_000),
        ("payment_intents", HOLD, "capture", {}, 10_000),
        ("payment_intents", HOLD, "capture", {"amount_to_capture": 10, "final_capture": False}, 10),
        ("charges", {"amount": 500, "currency": "eur", "source": "tok_visa", "capture": False}, "capture", {}, 500),
    ],
)
def test_money_that_another_took_with_our_payment_stays(kind, ours, theirs, parameters, kept, lost, shop, protected):
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.front.lose = lost
            with suppress(stripe.APIConnectionError):
                getattr(shop.api, kind).create(ours)
            shop.other(f"{kind}/{shop.double.all(kind[:-1])[0]['id']}/{theirs}", **parameters)
        assert shop.double.kept() == kept
        force(sandbox)
    assert (shop.double.kept(), shop.double.held()) == (0, 0)


def test_a_hold_that_we_confirmed_and_another_captured_stays(shop, protected):
    intent = shop.other("payment_intents", **CARD, capture_method="manual")
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_intents.confirm(intent)
        shop.other(f"payment_intents/{intent}/capture")
    assert (kinds(sandbox), shop.double.kept()) == (["changed_since"], 10_000)


@pytest.mark.parametrize(
    ("then", "status", "kept"),
    [("nothing", "requires_confirmation", 0), ("authenticates", "succeeded", 0), ("pays anew", "succeeded", 10_000)],
)
def test_a_confirmation_that_waits_for_the_customer_is_taken_back_alone(then, status, kept, shop, protected):
    intent = shop.other("payment_intents", **{**CARD, "payment_method": "pm_card_authenticationRequired"})
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_intents.confirm(intent)
        if then == "authenticates":
            shop.double.complete_payment(intent)
        elif then == "pays anew":
            shop.other(f"payment_intents/{intent}/confirm", payment_method="pm_card_visa")
    assert (kinds(sandbox), shop.get(intent)["status"], shop.double.kept()) == ([], status, kept)


def test_a_confirmation_that_waits_for_the_customer_gives_back_the_payment_method(shop, protected):
    intent = shop.get(shop.other("payment_intents", **CARD))
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_intents.confirm(intent["id"], {"payment_method": "pm_card_authenticationRequired"})
    assert (kinds(sandbox), shop.get(intent["id"])) == ([], intent)


def test_a_lost_update_back_to_the_first_amount_is_not_taken_as_absent(shop, protected):
    intent = shop.other("payment_intents", **CARD)
    shop.other(f"payment_intents/{intent}", amount=5)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("answer", shop.api.payment_intents.update, intent, {"amount": CARD["amount"]})
    assert kinds(sandbox) == ["undo_withheld"]


def test_a_disputed_payment_is_not_refunded(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.double.dispute(shop.api.payment_intents.create(PAID).latest_charge)
    assert kinds(sandbox) == ["changed_since"]
    assert "disputed" in sandbox.incidents()[0].detail


def test_an_amount_that_another_has_paid_is_not_reported_as_restored(shop, protected):
    intent = shop.other("payment_intents", **CARD)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.payment_intents.update(intent, {"amount": 12_000})
        shop.other(f"payment_intents/{intent}/confirm")
    assert (kinds(sandbox), shop.double.kept()) == (["changed_since"], 12_000)


# --- customers and subscriptions ------------------------------------------------------------------------------------

USES_OF_A_CUSTOMER = {
    "subscription": lambda s, id: s.other("subscriptions", **s.subscribing(id, trial_period_days=7)),
    "payment": lambda s, id: s.other("payment_intents", **PAID, customer=id),
    "open payment": lambda s, id: s.other("payment_intents", **CARD, customer=id),
    "charge": lambda s, id: s.other("charges", amount=100, currency="eur", customer=id),
    "card": lambda s, id: s.other("payment_methods/pm_card_visa/attach", customer=id),
    "credit": lambda s, id: s.other(f"customers/{id}/balance_transactions", amount=-100, currency="eur"),
    "invoice item": lambda s, id: s.other("invoiceitems", amount=100, currency="eur", customer=id),
    "email": lambda s, id: s.other(f"customers/{id}", email="kim@example.test"),
    "metadata": lambda s, id: s.other(f"customers/{id}", metadata={"crm": "7"}),
}


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("use", USES_OF_A_CUSTOMER)
def test_a_customer_that_others_use_is_deleted_only_by_force(use, lost, shop, protected):
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.front.lose = lost
            with suppress(stripe.APIConnectionError):
                shop.api.customers.create({"source": "tok_visa"})
            USES_OF_A_CUSTOMER[use](shop, shop.double.all("customer")[0]["id"])
        assert len(shop.double.all("customer")) == 1
        force(sandbox)
    assert shop.double.all("customer") == []


def test_a_card_that_the_workflow_made_the_default_does_not_keep_its_customer(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        customer = shop.api.customers.create().id
        card = shop.api.payment_methods.attach("pm_card_visa", {"customer": customer}).id
        shop.api.customers.update(customer, {"invoice_settings": {"default_payment_method": card}})
    assert (kinds(sandbox), shop.double.all("customer")) == ([], [])


SAVING_A_CARD = {
    "attach": lambda api, id, card: api.payment_methods.attach(card, {"customer": id}),
    "setup": lambda api, id, card: api.setup_intents.create({"customer": id, "payment_method": card, "confirm": True}),
    "confirm": lambda api, id, card: api.setup_intents.confirm(
        api.setup_intents.create({"customer": id}).id, {"payment_method": card}
    ),
}


@pytest.mark.parametrize("saver", ["same workflow", "other workflow", "no workflow"])
@pytest.mark.parametrize("way", SAVING_A_CARD)
def test_a_saved_card_keeps_a_new_customer_only_if_another_saved_it(way, saver, shop, protected):
    with protected(shop) as sandbox:
        with workflow("first"):
            customer = shop.api.customers.create().id
            SAVING_A_CARD[way](shop.api, customer, shop.card())
        if saver != "same workflow":
            with workflow("second") if saver == "other workflow" else nullcontext():
                SAVING_A_CARD[way](shop.api, customer, shop.card())
        sandbox.roll_back("first")
    expected = ([], 0) if saver == "same workflow" else (["changed_since"], 1)
    assert (kinds(sandbox), len(shop.double.all("customer"))) == expected


def test_saving_a_card_keeps_the_callers_key_and_is_repeated_under_one_key(shop, protected):
    setup = {"customer": shop.other("customers"), "payment_method": "pm_card_visa", "confirm": True}
    with protected(shop), workflow("first"):
        shop.api.setup_intents.create(setup, KEY)
        assert shop.front.requests[-1].headers["idempotency-key"] == KEY["idempotency_key"]
        shop.front.lose = "answer"
        shop.client(retries=1).setup_intents.create(setup)
    assert len(shop.double.all("setup_intent")) == 2


def test_a_customer_stays_if_the_token_may_not_look_for_uses(shop, protected):
    denied = 403, {"error": {"type": "invalid_request_error", "message": "The key lacks a permission."}}
    shop.front.answer = lambda request: denied if request.path == "/v1/invoices" else shop.double(request)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.create()
    assert (kinds(sandbox), len(shop.double.all("customer"))) == (["changed_since"], 1)


def test_a_new_customer_stays_if_it_replaced_one_that_was_deleted(shop, protected):
    old = shop.other("customers", name="Ada")
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.create({"name": "Ada"})
        shop.api.customers.delete(old)
    assert sorted(kinds(sandbox)) == ["irreversible", "undo_withheld"]
    assert [each["name"] for each in shop.double.all("customer")] == ["Ada"]


USES_OF_A_SUBSCRIPTION = {
    "renewal": lambda s, found: s.double.renew(found["id"]),
    "seats": lambda s, found: s.other(
        f"subscriptions/{found['id']}", items=[{"id": found["items"]["data"][0]["id"], "quantity": 5}]
    ),
    "invoice item": lambda s, found: s.other(
        "invoiceitems", amount=100, customer=found["customer"], subscription=found["id"]
    ),
}


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("use", USES_OF_A_SUBSCRIPTION)
def test_a_subscription_that_others_use_is_cancelled_only_by_force(use, lost, shop, protected):
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.front.lose = lost
            with suppress(stripe.APIConnectionError):
                shop.api.subscriptions.create(shop.subscribing())
            [found] = shop.double.all("subscription")
            USES_OF_A_SUBSCRIPTION[use](shop, found)
            kept = shop.double.kept()
        assert (shop.get(found["id"])["status"], shop.double.kept()) == ("active", kept)
        force(sandbox)
    assert (shop.get(found["id"])["status"], shop.double.kept()) == ("canceled", kept - 2000)


def test_a_first_invoice_that_bills_the_items_of_others_is_not_refunded(shop, protected):
    subscribing = shop.subscribing()
    shop.other("invoiceitems", amount=700, currency="eur", customer=subscribing["customer"])
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.subscriptions.create(subscribing)
    assert (kinds(sandbox), shop.double.kept()) == (["changed_since"], 2700)


def test_a_first_invoice_that_another_paid_is_not_refunded(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        invoice = shop.api.subscriptions.create(shop.subscribing(payment_behavior="default_incomplete")).latest_invoice
        shop.other(f"invoices/{invoice}/pay")
    assert (kinds(sandbox), shop.double.kept()) == (["changed_since"], 2000)


@pytest.mark.parametrize("lost", [None, "answer"])
@pytest.mark.parametrize("credit", [500, 5000])
def test_credit_that_an_invoice_has_spent_is_taken_back_only_by_force(credit, lost, shop, protected):
    subscribing = shop.subscribing()
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.front.lose = lost
            with suppress(stripe.APIConnectionError):
                shop.api.customers.update(subscribing["customer"], {"balance": -credit})
            shop.other("subscriptions", **subscribing)
        force(sandbox)
    assert shop.get(subscribing["customer"])["balance"] == min(credit, 2000)


@pytest.mark.parametrize("theirs", [-7, -500, 200])
def test_a_credit_is_taken_back_once_if_the_balance_moves_after_a_lost_undo(theirs, shop, protected):
    customer = shop.other("customers")

    def move_after_the_undo(request):
        if request.method != "POST":
            return shop.double(request)
        answer, shop.front.answer = shop.double(request), shop.double
        shop.other(f"customers/{customer}/balance_transactions", amount=theirs, currency="eur")
        return answer

    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.customers.update(customer, {"balance": -500})
        shop.front.answer, shop.front.lose = move_after_the_undo, "answer"
    assert (shop.get(customer)["balance"], kinds(sandbox)) == (theirs, [])


@pytest.mark.parametrize("change", ["seats", "end"])
def test_an_update_that_a_renewal_has_acted_on_needs_an_operator(change, shop, protected):
    found = shop.get(shop.other("subscriptions", **shop.subscribing()))
    seats = {"items": [{"id": found["items"]["data"][0]["id"], "quantity": 5}]}
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.api.subscriptions.update(found["id"], seats if change == "seats" else {"cancel_at_period_end": True})
        shop.double.renew(found["id"])
    assert kinds(sandbox) == ["changed_since"]


# --- probes ---------------------------------------------------------------------------------------------------------

EQUAL_CHANGES = {
    "confirm": lambda s: ("payment_intents", s.other("payment_intents", **CARD), "confirm", {}),
    "capture": lambda s: ("payment_intents", s.other("payment_intents", **HOLD), "capture", {}),
    "cancel": lambda s: ("payment_intents", s.other("payment_intents", **CARD), "cancel", {}),
    "charge": lambda s: ("charges", s.double.act("POST", "charges", **s.charge(capture=False))["id"], "capture", {}),
    "customer": lambda s: ("customers", s.other("customers"), "update", {"name": "Kim"}),
    "subscription": lambda s: (
        "subscriptions",
        s.other("subscriptions", **s.subscribing()),
        "update",
        {"description": "A"},
    ),
}


@pytest.mark.parametrize("has_events", [True, False])
@pytest.mark.parametrize("change", EQUAL_CHANGES)
def test_an_equal_change_of_another_is_not_taken_for_a_lost_request(change, has_events, shop, protected):
    kind, id, verb, parameters = EQUAL_CHANGES[change](shop)
    if not has_events:
        shop.front.answer = lambda request: (403, {}) if request.path == "/v1/events" else shop.double(request)
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("request", getattr(getattr(shop.api, kind), verb), id, parameters)
        shop.other(f"{kind}/{id}/{verb}".removesuffix("/update"), **parameters)
        theirs = shop.get(id), shop.double.kept()
    assert (shop.get(id), shop.double.kept()) == theirs
    assert kinds(sandbox) == ([] if has_events else ["irreversible" if verb == "cancel" else "undo_withheld"])


@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("change", [each for each in EQUAL_CHANGES if each != "cancel"])
def test_a_retry_after_a_request_that_never_arrived_is_one_effect(change, retries, shop, protected):
    kind, id, verb, parameters = EQUAL_CHANGES[change](shop)
    call, kept = getattr(getattr(shop.client(retries), kind), verb), shop.double.kept()
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.front.lose = "request"
        try:
            call(id, parameters)
        except stripe.APIConnectionError:
            call(id, parameters)
    assert (kinds(sandbox), shop.double.kept()) == ([], kept)
    assert all(shop.get(id)[name] is None for name in parameters)


def test_no_absence_counts_while_the_sdk_would_still_wait_for_stripe(shop, protected):
    def note_read(request):
        asked_at.append(sandbox.now_ms)
        return shop.double(request)

    asked_at = []
    with protected(shop) as sandbox, sandbox.failing_workflow():
        sent_at = sandbox.now_ms
        shop.lose("request", shop.api.customers.create)
        shop.front.answer = note_read
    assert asked_at[-1] - sent_at > stripe.RequestsClient()._timeout * 1000


ACCOUNT = "51AbCdEfGhIjKlMn0"


@pytest.mark.parametrize(
    ("token", "incidents"),
    [
        (f"sk_test_{ACCOUNT}{'b' * 80}", []),
        (f"sk_test_51ZzZzZzZzZzZzZz9{'a' * 80}", ["unknown"]),
        ("sk_test_other", ["unknown"]),
    ],
)
def test_an_empty_search_counts_only_in_the_account_of_the_call(token, incidents, shop, protected):
    shop.token = f"sk_test_{ACCOUNT}{'a' * 80}"
    with protected(shop, token=token) as sandbox, sandbox.failing_workflow():
        shop.lose("request", shop.client().payment_intents.create, PAID)
    assert kinds(sandbox) == incidents
    assert ACCOUNT not in repr(sandbox.events())


def test_an_undo_in_another_account_does_not_take_the_customer_as_deleted(shop, protected):
    with protected(shop, token="sk_test_other") as sandbox, sandbox.failing_workflow():
        shop.api.customers.create()
    assert (kinds(sandbox), len(shop.double.all("customer"))) == (["undo_failed"], 1)


def test_a_payment_whose_server_error_was_saved_is_found_and_refunded(shop, protected):
    shop.double.fail_next_write(after_effect=True)
    with protected(shop) as sandbox, sandbox.failing_workflow(), pytest.raises(stripe.APIError):
        shop.api.payment_intents.create(PAID)
    assert (kinds(sandbox), shop.double.kept(), len(shop.double.all("refund"))) == ([], 0, 1)


@pytest.mark.parametrize(("named", "incidents"), [(True, []), (False, ["unknown"])])
def test_a_step_without_a_recorded_account_is_absent_only_if_it_names_an_object(
    named, incidents, shop, protected, monkeypatch
):
    monkeypatch.setattr(accounts, "current_caller", ContextVar("caller", default=None))  # 0.3.0 recorded no account
    payment = {**PAID, "customer": shop.other("customers")} if named else PAID
    with protected(shop) as sandbox, sandbox.failing_workflow():
        shop.lose("request", shop.api.payment_intents.create, payment)
    assert kinds(sandbox) == incidents


# --- keys that the caller chose -------------------------------------------------------------------------------------


@pytest.mark.parametrize("lost", [None, "answer", "request"])
def test_the_payment_of_another_workflow_with_the_same_key_stays(lost, shop, protected):
    with protected(shop) as sandbox:
        with workflow("first"):
            shop.api.payment_intents.create(PAID, KEY)
        with sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
            shop.front.lose = lost
            shop.api.payment_intents.create(PAID, KEY)
    assert (kinds(sandbox), shop.double.kept()) == (["undo_withheld"] if lost else [], 10_000)


def replayed_calls(shop):
    api, customer, subscribing = shop.api, shop.other("customers"), shop.subscribing()
    hold, unpaid = shop.other("payment_intents", **HOLD), shop.other("payment_intents", **CARD)
    subscription = shop.get(shop.other("subscriptions", **shop.subscribing()))
    seats = {"items": [{"id": subscription["items"]["data"][0]["id"], "quantity": 5}]}
    charge = shop.charge()
    return {
        "payment": lambda: api.payment_intents.create(PAID, KEY),
        "hold": lambda: api.payment_intents.create(HOLD, KEY),
        "unconfirmed": lambda: api.payment_intents.create(CARD, KEY),
        "confirm": lambda: api.payment_intents.confirm(unpaid, {}, KEY),
        "capture": lambda: api.payment_intents.capture(hold, {"amount_to_capture": 5, "final_capture": False}, KEY),
        "charge": lambda: api.charges.create(charge, KEY),
        "customer": lambda: api.customers.create({"name": "Ada"}, KEY),
        "update": lambda: api.customers.update(customer, {"name": "Ada"}, KEY),
        "subscription": lambda: api.subscriptions.create(subscribing, KEY),
        "seats": lambda: api.subscriptions.update(subscription["id"], seats, KEY),
    }


@pytest.mark.parametrize(
    "name",
    ["payment", "hold", "unconfirmed", "confirm", "capture", "charge", "customer", "update", "subscription", "seats"],
)
def test_a_replay_succeeds_only_until_the_first_call_is_undone(name, shop, protected):
    call = replayed_calls(shop)[name]
    with protected(shop) as sandbox:
        with workflow("first"):
            first = call()
        with sandbox.failing_workflow("second"):
            assert call().id == first.id
        sandbox.roll_back("first")
        with pytest.raises((AmendsError, stripe.APIConnectionError), match="has since been undone"), workflow("third"):
            call()
    assert (kinds(sandbox), sandbox.undone("second"), sandbox.phase("first")) == ([], [], "COMPENSATED")


@pytest.mark.parametrize("name", ["credit", "capture"])
def test_a_call_with_an_expired_key_is_undone_although_the_first_one_was(name, shop, protected):
    customer, hold = shop.other("customers"), shop.other("payment_intents", **HOLD)
    call = {
        "credit": lambda: shop.api.customers.update(customer, {"balance": -500}, KEY),
        "capture": lambda: shop.api.payment_intents.capture(
            hold, {"amount_to_capture": 5, "final_capture": False}, KEY
        ),
    }[name]
    with protected(shop) as sandbox:
        for each in ("first", "second"):
            with sandbox.failing_workflow(each):
                call()
            shop.double.account().keys.clear()
    assert (kinds(sandbox), shop.get(customer)["balance"], shop.double.kept()) == ([], 0, 0)


@pytest.mark.parametrize("change", [{"description": "Invoice 7"}, {"metadata": {"order": "7"}}, {"amount": 7}])
def test_a_payment_intent_that_another_has_edited_is_not_cancelled(change, shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create({**HOLD, "confirm": False}).id
        shop.other(f"payment_intents/{intent}", **change)
    assert (kinds(sandbox), shop.get(intent)["status"]) == (["changed_since"], "requires_confirmation")


def test_the_terms_of_a_declined_confirmation_are_not_anothers_edit(shop, protected):
    with protected(shop) as sandbox, sandbox.failing_workflow():
        intent = shop.api.payment_intents.create({**HOLD, "confirm": False}).id
        terms = {"payment_method": "pm_card_chargeDeclined", "receipt_email": "ada@example.com"}
        with pytest.raises(stripe.CardError):
            shop.api.payment_intents.confirm(intent, terms)
    assert (kinds(sandbox), shop.get(intent)["status"]) == ([], "canceled")
