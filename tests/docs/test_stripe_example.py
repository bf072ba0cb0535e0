"""The Stripe example and the demo's payment tools, against localstripe through the official client."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
import stripe
from examples.stripe_payments import payments
from tests.support import processed_ledger
from tests.support.pipeline import memory_pipeline

from amends.local.servers.readiness import answers, wait_for
from amends.local.story import tools as demo
from amends.local.supervision.child_process import free_port
from amends.processors.model.config import PartitionConfig
from amends.producers import workflow
from amends.tools import Absent, NotUndone, StillThere, Unknown

GOOD, DECLINED, NEEDS_CUSTOMER = "4242424242424242", "4000000000000341", "4000002760003184"


@pytest.fixture(scope="module")
def address():
    port = free_port()
    command = [sys.executable, "-m", "amends.local.story.payments", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            assert wait_for(lambda: answers(port), alive=lambda: server.poll() is None, deadline_ms=60_000)
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()


@pytest.fixture
def pipeline(address, monkeypatch):
    monkeypatch.setenv("STRIPE_URL", address)
    monkeypatch.setenv("STORY_PAYMENTS_URL", address)
    monkeypatch.setenv("STRIPE_KEY", "sk_test_1")
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    monkeypatch.setattr(processed_ledger, "PartitionConfig", lambda lanes: PartitionConfig(lanes=lanes | {"payments"}))
    yield from memory_pipeline(monkeypatch)


def saved_card(number=GOOD):
    api = payments.api()
    customer = api.customers.create().id
    card = {"number": number, "exp_month": 12, "exp_year": 2040, "cvc": "123"}
    method = api.payment_methods.create({"type": "card", "card": card}).id
    api.payment_methods.attach(method, {"customer": customer})
    return customer, method


def intents_of(customer):
    return [each for each in payments.api().payment_intents.list({"limit": 100}).data if each.customer == customer]


def refunded(payment):
    return [each.amount for each in payments.api().refunds.list({"payment_intent": payment}).data]


@pytest.fixture
def refunds(monkeypatch):
    """Sets the status that the client sees, because every refund succeeds in localstripe."""
    seen = SimpleNamespace(status="succeeded")
    create, listed = stripe.RefundService.create, stripe.RefundService.list

    def with_status(refund):
        refund["status"] = seen.status
        return refund

    def list_with_status(*arguments):
        page = listed(*arguments)
        page["data"] = [with_status(each) for each in page.data]
        return page

    monkeypatch.setattr(stripe.RefundService, "create", lambda *arguments: with_status(create(*arguments)))
    monkeypatch.setattr(stripe.RefundService, "list", list_with_status)
    return seen


def test_the_card_is_charged_and_refunded_once_and_the_client_secret_is_not_recorded(pipeline):
    customer, card = saved_card()
    with pipeline.failing(payments.charge):
        payments.charge(customer, card, 500)
        [intent] = intents_of(customer)
        assert (intent.status, refunded(intent.id)) == ("succeeded", [])
    pipeline.work(30)
    assert (refunded(intent.id), pipeline.end()) == ([500], ["COMPENSATED"])
    assert intent.client_secret not in repr(pipeline.all_events())


@pytest.mark.parametrize(
    ("number", "error"), [(DECLINED, stripe.CardError), (NEEDS_CUSTOMER, payments.NotChargedError)]
)
def test_a_payment_that_does_not_go_through_raises_and_cannot_complete_later(pipeline, number, error):
    customer, card = saved_card(number)
    with pipeline.failing(payments.charge), pytest.raises(error):
        payments.charge(customer, card, 500)
    pipeline.work(30)
    assert [each.status for each in intents_of(customer)] in (["requires_payment_method"], ["canceled"])
    assert pipeline.end() == ["COMPENSATED"]


@pytest.mark.parametrize("status", ["failed", "canceled"])
def test_a_failed_refund_opens_an_incident(pipeline, refunds, status):
    refunds.status = status
    with pipeline.failing(payments.charge):
        payments.charge(*saved_card(), 500)
    pipeline.work(30)
    assert pipeline.end() == ["TURNED", "undo_failed"]


@pytest.mark.parametrize("status", ["pending", "requires_action"])
def test_a_refund_in_progress_is_awaited_and_not_repeated(pipeline, refunds, status):
    refunds.status = status
    with pipeline.failing(payments.charge):
        payment = payments.charge(*saved_card(), 500)["id"]
    pipeline.work(30)
    assert pipeline.end() == ["TURNED"]
    refunds.status = "succeeded"
    pipeline.work(300)
    assert (refunded(payment), pipeline.end()) == ([500], ["COMPENSATED"])


def test_a_charge_whose_answer_was_lost_is_not_sent_again_once_its_key_has_expired(pipeline, monkeypatch):
    customer, card = saved_card()
    create = stripe.PaymentIntentService.create

    def lose_answer(*arguments):
        create(*arguments)
        raise TimeoutError

    monkeypatch.setattr(stripe.PaymentIntentService, "create", lose_answer)
    with pipeline.failing(payments.charge):
        payments.charge(customer, card, 500)
    pipeline.pass_by(25 * 3_600_000)
    pipeline.work(120)
    assert (len(intents_of(customer)), pipeline.end()) == (1, ["TURNED", "unknown"])


@pytest.mark.parametrize(("number", "answer"), [(DECLINED, Absent), (NEEDS_CUSTOMER, Unknown)])
def test_the_demo_does_not_take_an_unpaid_intent_for_a_charge(pipeline, number, answer):
    with pytest.raises((stripe.CardError, RuntimeError)):
        demo.charge.__wrapped__("o-1", saved_card(number)[1], 500, idempotency_key=number)
    assert isinstance(demo.find_charge(SimpleNamespace(key=number)), answer)


@pytest.mark.parametrize(
    ("status", "undo", "verify"), [("failed", NotUndone, StillThere), ("requires_action", Unknown, Unknown)]
)
def test_the_demo_does_not_take_an_unpaid_refund_for_an_undo(pipeline, refunds, status, undo, verify):
    refunds.status = status
    with workflow("w"):
        payment = demo.charge("o-1", saved_card()[1], 500)["id"]
    assert isinstance(demo.refund(payment), undo)
    assert isinstance(demo.look_for_refund(payment), verify)
