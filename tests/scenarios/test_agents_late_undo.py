"""An agent's own refund gets no answer, its probe finds nothing, and the workflow fails. It may still land."""

from contextlib import nullcontext, suppress

import pytest

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import (
    KEY,
    Absent,
    AmendsError,
    LedgerUnavailable,
    NotConfirmed,
    Present,
    Rejected,
    Step,
    StillThere,
    Undone,
    compensable,
    irreversible,
)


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


def test_a_refund_that_names_only_a_part_of_the_target_is_not_paid_again(sandbox):
    refunds, queued = [], []

    @compensable("pay.charge")
    def charge(account: str) -> dict:
        return {"id": "payment-81723"}

    @charge.undo(arguments={"payment": "output.id", "account": "input.account"}, agent_tool="pay.refund")
    def take_back(payment: str, account: str) -> None:
        refunds.append("by amends")

    @charge.verify
    def is_refunded(step: Step) -> Undone | StillThere:
        return Undone() if refunds else StillThere()

    @irreversible("pay.refund", destroys_data=False)
    def refund(payment: str) -> None:
        queued.append("by the agent")
        raise TimeoutError

    @refund.probe
    def was_refunded(step: Step) -> Present | Absent:
        return Present(None, evidence=f"key {step.key}") if "by the agent" in refunds else Absent()

    with suppress(TimeoutError), workflow("order"):
        refund(charge("account-40917")["id"])
    sandbox.advance("150s")
    refunds += queued
    sandbox.advance("30m")
    assert refunds == ["by the agent"]


def test_a_retry_is_told_at_once_why_it_must_wait(sandbox):
    payments = Payments()
    with suppress(TimeoutError), workflow("order", on_existing="retry"):
        payments.refund(payments.charge("7")["id"])
    sandbox.advance("30s")
    asked_at_ms = sandbox.now_ms
    with pytest.raises(LedgerUnavailable, match="own undo got no answer"), workflow("order", on_existing="retry"):
        payments.charge("7")
    assert sandbox.now_ms - asked_at_ms < 5_000
    assert "may still land" in sandbox.status("order").story


@pytest.mark.parametrize("retry_after", ["1s", "30s", "5m"])
def test_a_retry_does_not_replay_a_charge_whose_refund_got_no_answer(sandbox, retry_after):
    payments = Payments()
    with suppress(TimeoutError), workflow("order", retry_within="30m"):
        payments.refund(payments.charge("7")["id"])
    sandbox.advance(retry_after)
    with pytest.raises(Rejected, match="has itself undone"), workflow("order", retry_within="30m"):
        payments.charge("7")
    payments.work_off_queue()
    sandbox.advance("15m")
    assert (len(payments.refunds), sandbox.phase("order")) == (1, "COMPENSATED")
