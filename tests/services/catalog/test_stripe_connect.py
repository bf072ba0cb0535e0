"""The refund of a Connect payment takes back the seller's transfer and the platform's fee."""

from contextlib import suppress

import pytest

from amends.producers import undo, workflow

SPLIT = {"transfer_data": {"destination": "acct_seller"}, "application_fee_amount": 100}
PAYMENT = {"amount": 1000, "currency": "eur", "payment_method": "pm_card_visa", "confirm": True}


def test_the_double_moves_the_money_late_and_a_plain_refund_leaves_it(shop):
    charge = shop.api.payment_intents.create(PAYMENT | SPLIT).latest_charge
    assert [shop.get(charge)[name] for name in ("balance_transaction", "transfer", "application_fee")] == [None] * 3
    shop.api.refunds.create({"charge": charge, "amount": 500})
    shop.double.finish_captures()
    assert shop.double.shared() == (1000, 100)
    shop.api.refunds.create({"charge": charge, "reverse_transfer": True, "refund_application_fee": True})
    assert shop.double.shared() == (500, 50)


def test_an_early_refund_waits_for_the_transfer_and_the_fee(shop, protected):
    with protected(shop) as sandbox:
        with suppress(KeyError), workflow("order"):
            shop.api.payment_intents.create(PAYMENT | SPLIT)
            raise KeyError
        sandbox.advance("59m")
        assert (shop.double.kept(), sandbox.incidents()) == (1000, [])
        shop.double.finish_captures()
        sandbox.advance("1h")
        assert (shop.double.kept(), shop.double.shared(), sandbox.incidents()) == (0, (0, 0), [])


def test_an_early_undo_is_accepted_and_waits_too(shop, protected):
    with protected(shop) as sandbox:
        with workflow("order", undo_for="1h"):
            shop.api.payment_intents.create(PAYMENT | SPLIT)
        assert (undo("order").refusal, shop.double.kept()) == ("", 1000)
        shop.double.finish_captures()
        sandbox.advance("10m")
        assert (shop.double.kept(), shop.double.shared(), sandbox.incidents()) == (0, (0, 0), [])


@pytest.mark.parametrize("terms", [{}, SPLIT | {"capture_method": "automatic"}, SPLIT | {"capture_method": "manual"}])
def test_any_other_payment_is_undone_at_once(shop, protected, terms):
    with protected(shop) as sandbox:
        with sandbox.failing_workflow():
            shop.api.payment_intents.create(PAYMENT | terms)
        shop.double.finish_captures()
        assert (shop.double.kept(), shop.double.held(), shop.double.shared()) == (0, 0, (0, 0))
