"""A job's retry receives the replay of a payment that the first attempt's rollback refunds. Operators must be told."""

from contextlib import suppress

import pytest
import stripe
from tests.services.catalog.servers import Front
from tests.services.catalog.stripe_double.api import StripeDouble
from tests.services.catalog.vendors import Stripe
from tests.support.sandbox_console import read_into_console, read_page

from amends.console.metrics.exposition import render_metrics
from amends.producers import workflow
from amends.testing import AgentKilled
from amends.tools import compensable
from amends.tools.errors import Rejected

PAY = "stripe.payment_intents.create"
PAID = {"amount": 10_000, "currency": "eur", "payment_method": "pm_card_visa", "confirm": True}
KEY = {"idempotency_key": "cart-1"}
REPLAYED, UNFINISHED = "made nothing new", "its rollback has not finished"


@pytest.fixture
def shop(monkeypatch):
    monkeypatch.setattr(stripe, "enable_telemetry", False)
    with Front(StripeDouble()) as front:
        yield Stripe(front)


@pytest.fixture
def sandbox(shop, protected):
    with protected(shop) as sandbox:
        yield sandbox


@compensable("stock.hold", idempotency="natural")
def hold_stock() -> None:
    pass


@hold_stock.undo(idempotency="natural", commutes=True)
def release_stock() -> None:
    pass


def be_killed_after(sandbox, call):
    sandbox.kill_in("stock.hold")
    with pytest.raises(AgentKilled), workflow("first"):  # noqa: PT012 - the kill ends the whole block
        call()
        hold_stock()


def kept(shop):
    return shop.front.answer.kept()


def lost(store, sandbox):
    return [(each.workflow_id, each.undone_by) for each in store.overview(sandbox.now_ms).lost_effects]


def warnings(caplog):
    return [text for each in caplog.messages for text in (REPLAYED, UNFINISHED) if text in each]


@pytest.mark.parametrize("order", [None, ("first", "retry"), ("retry", "first")])
@pytest.mark.parametrize("retry_fails", [False, True])
@pytest.mark.parametrize("captures", [False, True])
def test_the_console_reports_a_refund_of_what_the_retry_relies_on(shop, sandbox, caplog, order, retry_fails, captures):
    held = shop.front.answer.act("POST", "payment_intents", **PAID, capture_method="manual")["id"] if captures else None

    def pay():
        return shop.api.payment_intents.capture(held, {}, KEY) if held else shop.api.payment_intents.create(PAID, KEY)

    be_killed_after(sandbox, pay)
    with sandbox.failing_workflow("retry") if retry_fails else workflow("retry"):
        pay()
    sandbox.advance("10m")
    assert (kept(shop), sandbox.phase("retry")) == (0, "COMPENSATED" if retry_fails else "SUCCEEDED")
    assert warnings(caplog) == [REPLAYED]
    with read_into_console(sandbox, order) as store:
        assert lost(store, sandbox) == ([] if retry_fails else [("retry", "first")])


def test_a_slow_undo_is_logged_and_shown_until_the_retry_is_rolled_back_too(shop, sandbox, caplog):
    sandbox.fail_undo(PAY, times=None)
    with suppress(KeyError), workflow("first", confirm_within="1s"):
        shop.api.payment_intents.create(PAID, KEY)
        raise KeyError
    with workflow("retry"):
        shop.api.payment_intents.create(PAID, KEY)
        sandbox.clear_faults()
        sandbox.advance("10m")
    assert (kept(shop), warnings(caplog)) == (0, [UNFINISHED, REPLAYED])
    with read_into_console(sandbox) as store:
        sample = f'amends_effects_lost{{tool="{PAY}",undone_by="first",workflow="retry"}} 1.0'
        assert sample in render_metrics(store, sandbox.now_ms).decode()
        for path in ("/", "/workflows/show?id=retry"):
            assert f"retry</a> relies on its {PAY}" in read_page(store, path)
        assert store.lost_effects(sandbox.now_ms + 8 * 86_400_000) == ()
    sandbox.roll_back("retry")
    with read_into_console(sandbox) as store:
        assert lost(store, sandbox) == []


def test_a_rollback_that_finishes_in_time_needs_no_warning(shop, sandbox, caplog):
    with suppress(KeyError), workflow("first"):
        shop.api.payment_intents.create(PAID, KEY)
        raise KeyError
    with workflow("retry"), pytest.raises(stripe.APIConnectionError) as raised:
        shop.api.payment_intents.create(PAID, KEY)
    assert isinstance(raised.value.__cause__, Rejected)
    with read_into_console(sandbox) as store:
        assert (kept(shop), lost(store, sandbox), warnings(caplog)) == (0, [], [])


@pytest.mark.parametrize("resumes", [False, True])
def test_both_remedies_that_the_warning_names_keep_one_payment(shop, sandbox, caplog, resumes):
    be_killed_after(sandbox, lambda: shop.api.payment_intents.create(PAID, KEY))
    with workflow("first", on_existing="resume") if resumes else workflow("retry"):
        shop.api.payment_intents.create(PAID, KEY if resumes else {"idempotency_key": "cart-1-attempt-2"})
    sandbox.advance("10m")
    with read_into_console(sandbox) as store:
        assert (kept(shop), lost(store, sandbox), warnings(caplog)) == (PAID["amount"], [], [])


def test_the_refund_of_an_equal_payment_under_another_key_is_not_reported(shop, sandbox):
    be_killed_after(sandbox, lambda: shop.api.payment_intents.create(PAID, {"idempotency_key": "cart-2"}))
    for name in ("order", "retry"):
        with workflow(name):
            shop.api.payment_intents.create(PAID, KEY)
    sandbox.advance("10m")
    with read_into_console(sandbox) as store:
        assert (kept(shop), lost(store, sandbox)) == (PAID["amount"], [])


@pytest.mark.parametrize("wanted", [{"name": "Ada", "phone": "1"}, {"phone": "1"}], ids=str)
def test_the_console_reports_a_field_that_is_set_back_after_the_retry_has_set_it(shop, sandbox, wanted):
    customers = shop.api.customers
    customer = shop.front.answer.act("POST", "customers", name="Old")["id"]
    be_killed_after(sandbox, lambda: customers.update(customer, {"name": "Ada"}))
    with workflow("retry"):
        customers.update(customer, wanted)
    sandbox.advance("10m")
    assert customers.retrieve(customer).name == "Old"
    with read_into_console(sandbox) as store:
        assert lost(store, sandbox) == ([("retry", "first")] if "name" in wanted else [])


def test_a_probe_reads_only_the_events_since_the_call(shop, sandbox):
    double = shop.front.answer
    now, double.clock = double.clock, lambda: now() - 20 * 86_400
    customer = double.act("POST", "customers", name="Ada")["id"]
    double.clock = now
    shop.front.lose = "answer"
    with sandbox.failing_workflow(), suppress(stripe.APIConnectionError):
        shop.api.customers.update(customer, {"name": "Bea"})
    sandbox.advance("10m")
    starts = [int(each.fields["created[gte]"]) for each in shop.front.requests if each.path == "/v1/events"]
    assert (double.get(customer)["name"], sandbox.incidents()) == ("Ada", [])
    assert starts[0] > now() - 3600
