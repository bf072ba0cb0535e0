"""An agent's own refund gets no answer, its probe finds nothing, and the workflow fails. It may still land."""

from contextlib import nullcontext, suppress

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import KEY, Absent, AmendsError, NotConfirmed, Present, Step, compensable, irreversible


class Payments:
    def __init__(self, *, is_final=False, **undo_options):
        self.refunds, self.tips_returned, self._queued = {}, [], {}

        @compensable("pay.charge", key_ttl="24h")
        def charge(order: str, *, idempotency_key: str = KEY) -> dict:
            return {"id": "payment-81723"}

        @charge.undo(arguments={"payment": "output.id"}, agent_tool="pay.refund", covers=["pay.tip"], **undo_options)
        def take_back(payment: str) -> None:
            self.refunds[f"by amends {len(self.refunds)}"] = payment

        @compensable("pay.tip")
        def tip(payment: str) -> None:
            pass

        @tip.undo(arguments={"payment": "input.payment"})
        def return_tip(payment: str) -> None:
            self.tips_returned.append(payment)

        @irreversible("pay.refund", key_ttl="24h", destroys_data=False)
        def refund(payment: str, *, idempotency_key: str = KEY) -> dict:
            self._queued[idempotency_key] = payment
            raise TimeoutError

        @refund.probe
        def was_refunded(step: Step) -> Present | Absent:
            return Present({}, evidence=f"key {step.key}") if step.key in self.refunds else Absent(final=is_final)

        self.charge, self.tip, self.refund = charge, tip, refund

    def fail_in_refund(self, *, in_child=False):
        with suppress(TimeoutError), workflow("order"):
            payment = self.charge("7")["id"]
            with workflow("refund") if in_child else nullcontext():
                self.refund(payment)

    def work_off_queue(self):
        self.refunds.update(self._queued)


@pytest.fixture
def sandbox():
    with Sandbox() as opened:
        yield opened


@pytest.mark.parametrize("lands_after", ["30s", "150s", "9m"])
def test_a_refund_that_lands_late_is_not_paid_again(sandbox, lands_after):
    payments = Payments()
    payments.fail_in_refund()
    sandbox.advance(lands_after)
    payments.work_off_queue()
    sandbox.advance("30m")
    assert len(payments.refunds) == 1
    assert (sandbox.phase("order"), sandbox.incidents()) == ("COMPENSATED", [])


def test_a_refund_that_was_lost_is_paid_once_it_can_no_longer_land(sandbox):
    payments = Payments()
    payments.fail_in_refund()
    sandbox.advance("9m")
    assert payments.refunds == {}
    sandbox.advance("2m")
    assert list(payments.refunds) == ["by amends 0"]
    assert (sandbox.phase("order"), sandbox.incidents()) == ("COMPENSATED", [])


@pytest.mark.parametrize("options", [{"is_final": True}, {"idempotency": "natural", "commutes": True}])
def test_nothing_waits_if_the_request_cannot_land_or_a_second_undo_is_harmless(sandbox, options):
    payments = Payments(**options)
    payments.fail_in_refund()
    sandbox.advance("30s")
    assert list(payments.refunds) == ["by amends 0"]


def test_a_step_that_the_late_refund_covers_is_not_undone_alone(sandbox):
    payments = Payments()
    with suppress(AmendsError), workflow("order") as order:
        payment = payments.charge("7")["id"]
        order.savepoint("paid")
        payments.tip(payment)
        with suppress(TimeoutError):
            payments.refund(payment)
        with suppress(NotConfirmed):
            order.undo_to("paid", within="30s")
        order.leave_open("1h")
    sandbox.advance("150s")
    payments.work_off_queue()
    sandbox.advance("30m")
    assert (len(payments.refunds), payments.tips_returned) == (1, [])


def test_an_undo_window_that_closes_during_the_wait_is_reported(sandbox):
    payments = Payments(window="5m")
    payments.fail_in_refund()
    sandbox.advance("30m")
    assert payments.refunds == {}
    assert [each.kind for each in sandbox.incidents()] == ["window_closed"]


def test_a_childs_late_refund_is_not_paid_again(sandbox):
    payments = Payments()
    payments.fail_in_refund(in_child=True)
    sandbox.advance("150s")
    payments.work_off_queue()
    sandbox.advance("30m")
    assert len(payments.refunds) == 1
