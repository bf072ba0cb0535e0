"""Looking again, deciding a whole cause at once, and stopping an undo that has no incident."""

from contextlib import closing, suppress
from dataclasses import replace

import pytest

from amends.common.errors import SettingsWrong
from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.decisions.model import Action, ActionRequest, BulkFilter, MemberState, Outcome, Target
from amends.kafka.settings import KafkaSettings
from amends.producers import Unconfirmed, workflow
from amends.testing import Sandbox
from amends.tools import Absent, Present, Step, compensable, irreversible


class Shop:
    """Takes payments whose answers are lost. Its probe fails until `is_up` is set."""

    def __init__(self, bench, **options):
        self.bench, self.paid, self.is_up = bench, set(), False

        @compensable("shop.pay", settles_in="1s", **options)
        def pay(order: str) -> None:
            self.paid.add(order)
            raise TimeoutError("no answer")

        @pay.undo(arguments={"order": "input.order"}, lane="shop")
        def refund(order: str) -> None:
            self.paid.remove(order)

        @pay.probe(attempts=3)
        def find(step: Step):
            if not self.is_up:
                raise ValueError("cannot tell")
            return Present(evidence=step.key) if step.input["order"] in self.paid else Absent()

        self.pay = pay

    def fail(self, order, seconds=300):
        with self.bench.pipeline.failing(self.pay, id=order), pytest.raises(TimeoutError):
            self.pay(order)
        self.bench.pipeline.work(seconds)


def on_incident(action, incident):
    return ActionRequest(action, Target.INCIDENT, incident.incident_id, "why", incident.version)


def on_step(action, order="a"):
    return ActionRequest(action, Target.WORKFLOW, order, "why")


def test_a_retry_asks_the_probe_again_as_often_as_needed(bench):
    shop, service = Shop(bench), bench.service()
    shop.fail("a")
    (first,) = bench.open_incidents()
    assert not service.perform(on_step(Action.RETRY), "ann").ok  # that would run the undo without evidence
    assert service.perform(on_incident(Action.RETRY, first), "ann").outcome is Outcome.WRITTEN
    bench.pipeline.work(300)
    (second,) = bench.open_incidents()
    assert (second.kind, shop.paid) == ("unknown", {"a"})
    assert service.perform(on_incident(Action.MARK_ABSENT, first), "bob").outcome is Outcome.CONFLICT
    shop.is_up = True
    assert service.perform(on_incident(Action.RETRY, second), "ann").outcome is Outcome.WRITTEN
    bench.pipeline.work(60)
    assert (shop.paid, bench.open_incidents()) == (set(), [])


def test_a_success_that_waits_for_a_call_is_confirmed_by_looking_again():
    shop = Shop(None)
    with Sandbox() as sandbox:
        with suppress(Unconfirmed), workflow("test"), pytest.raises(TimeoutError):
            shop.pay("a")
        sandbox.advance("10m")
        shop.is_up = True
        sandbox.decide(*sandbox.incidents(), "retry")
        assert (shop.paid, sandbox.phase()) == ({"a"}, "SUCCEEDED")


@pytest.mark.parametrize(("action", "paid"), [(Action.RETRY, set()), (Action.MARK_ABSENT, {"a", "b"})])
def test_a_cause_of_unknown_calls_is_decided_at_once(bench, action, paid):
    shop, service = Shop(bench), bench.service()
    shop.fail("a")
    shop.fail("b")
    shop.is_up = True
    bulk = service.run(service.preview(action, BulkFilter(kind="unknown"), "ann").id, "ann", "why")
    bench.pipeline.work(60)
    assert [each.state for each in service.progress(bulk.id).members] == [MemberState.DONE] * 2
    assert (shop.paid, bench.open_incidents()) == (paid, [])


@pytest.mark.parametrize("rule", ["accept_loss", "retry"])
def test_emails_are_called_harmless_in_bulk_by_two_operators(bench, rule):
    service = bench.service()
    charge = bench.bank.tool("shop.charge", deletes_data=True)
    send = irreversible("mail.send", second_person=[rule])(lambda: None)
    bench.bank.mode = "up"
    for order in "ab":
        with bench.pipeline.failing(charge, send, id=order):
            charge(order)
            send()
    for by, refunds in (("ann", {}), ("ann", {}), ("bob", {"a": 1, "b": 1})):
        service.run(service.preview(Action.ACCEPT_HARMLESS, BulkFilter(tool="mail.send"), by).id, by, "why")
        bench.pipeline.work(5)
        assert bench.bank.refunds == refunds
    assert bench.open_incidents() == []


@pytest.mark.parametrize(
    ("action", "phase"), [(Action.MARK_UNDONE, "COMPENSATED"), (Action.ACCEPT_LOSS, "CLOSED_WITH_LOSS")]
)
def test_an_undo_that_waits_for_its_retry_can_be_stopped(bench, action, phase):
    assert bench.fail("a", bench.bank.tool("shop.charge", attempts=8)) is None
    service = bench.service()
    (option,) = (each for each in service.options(Target.WORKFLOW, "a") if each.action is action)
    request = replace(on_step(action), step_id=option.step_id, version=option.version)
    assert service.perform(request, "ann").outcome is Outcome.WRITTEN
    assert service.perform(request, "bob").outcome is Outcome.CONFLICT
    bench.bank.mode = "up"
    bench.pipeline.work(300)
    assert (bench.bank.refunds, bench.status("a").phase) == ({}, phase)


@pytest.mark.parametrize(("action", "paid"), [(Action.MARK_ABSENT, set()), (Action.MARK_UNDONE, {"a"})])
def test_two_operators_stop_a_call_that_waits_for_its_probe(bench, action, paid):
    shop, service = Shop(bench, second_person=["mark_absent", "mark_undone"]), bench.service()
    shop.fail("a", seconds=2)
    assert bench.open_incidents() == []
    assert service.perform(on_step(action), "ann").outcome is Outcome.NEEDS_SECOND
    assert service.perform(on_step(action), "bob").outcome is Outcome.WRITTEN
    assert bench.status("a").phase == "COMPENSATED"
    shop.paid, shop.is_up = set(paid), True  # a refund by hand leaves the payment visible
    bench.pipeline.work(300)
    assert (shop.paid, bench.open_incidents()) == (paid, [])


def test_the_operator_must_choose_among_several_waiting_steps(bench):
    charge = bench.bank.tool("shop.charge", attempts=8)
    with bench.pipeline.failing(charge, id="a"):
        charge("first")
        charge("second")
    bench.pipeline.work(1)
    assert "choose one step" in bench.service().perform(on_step(Action.MARK_UNDONE), "ann").message
    assert bench.decisions() == []


def test_decisions_that_0_6_would_misread_are_refused_beside_it(bench):
    shop, service = Shop(bench), bench.service()
    shop.fail("a")
    send = irreversible("mail.send")(lambda: None)
    with bench.pipeline.failing(send, id="b"):
        send()
    shop.fail("c", seconds=2)
    requests = [
        on_incident(Action.RETRY, *bench.open_incidents("a")),
        on_incident(Action.ACCEPT_HARMLESS, *bench.open_incidents("b")),
        on_step(Action.MARK_UNDONE, "c"),
    ]
    with closing(KafkaLedger(KafkaSettings(records_of="0.6.0"))) as ledger:
        ledger.check(service.perform(on_step(Action.MARK_ABSENT, "c"), "ann", dry_run=True).events)
        for request in requests:
            with pytest.raises(SettingsWrong, match="AMENDS_KAFKA__RECORDS_OF"):
                ledger.check(service.perform(request, "ann", dry_run=True).events)
