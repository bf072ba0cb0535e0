"""The CLI's report takes its open items and waits from the same replay as the pages."""

from contextlib import suppress

import pytest
from tests.support.action_bench import ActionBench

from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.decisions.planning.history import replay_run
from amends.console.views.steps import LedgerEntry
from amends.console.views.timeline import build_workflow_report
from amends.console.views.times import format_timestamp
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.store.snapshots import build_snapshot_events
from amends.processors.transitions import reducer
from amends.schemas.facts import StepEvent, UndoEvent, UndoStatus
from amends.tools import NotUndone, compensable


@pytest.fixture
def bench(pipeline):
    return ActionBench(pipeline)


def report(bench, entries=None):
    return build_workflow_report("a", bench.status("a"), entries or bench.entries("a"), bench.open_incidents())


def fail_with_a_refund_that_asks_for_half_an_hour(bench):
    bench.bank.refund = lambda order: NotUndone("busy", retry_after="30m")
    bench.fail("a", bench.bank.tool("shop.charge", attempts=3))


def test_a_retry_is_announced_for_the_time_that_the_service_asked_for(bench):
    fail_with_a_refund_that_asks_for_half_an_hour(bench)
    failed = next(
        e for e in bench.entries("a") if isinstance(e.event, UndoEvent) and e.event.status is UndoStatus.FAILED
    )
    (wait,) = report(bench).to_do
    assert f"try its undo again, not before {format_timestamp(failed.appended_at_ms + 1_800_000)} UTC" in wait


def test_an_undo_of_a_paused_tool_waits_for_an_operator(bench):
    fail_with_a_refund_that_asks_for_half_an_hour(bench)
    assert bench.service().perform(ActionRequest(Action.PAUSE, Target.TOOL, "shop.charge", "outage"), "ann").ok
    bench.pipeline.work(1)
    assert "waiting for an operator to resume shop.charge" in report(bench).to_do[0]


def test_a_decision_that_awaits_a_second_operator_does_not_show_as_taken(bench):
    incident = bench.fail("a", bench.bank.tool("shop.charge", call={"second_person": ["accept_loss"]}))
    request = ActionRequest(Action.ACCEPT_LOSS, Target.INCIDENT, incident.incident_id, "small")
    assert bench.service().perform(request, "ann").outcome == "needs-second"
    assert [step.undo_closed for step in report(bench).steps] == [False]
    assert "not undone yet" in report(bench).open[0]
    assert bench.service().perform(request, "bob").outcome == "written"
    assert [step.undo for step in report(bench).steps] == ["accepted as a loss"]


def test_a_run_whose_start_has_expired_is_replayed_from_its_snapshot(bench):
    fail_with_a_refund_that_asks_for_half_an_hour(bench)
    entries, contracts = bench.entries("a"), PartitionContracts()
    contracts.of(next(e.event.contract for e in entries if isinstance(e.event, StepEvent) and e.event.contract))
    last, workflow = entries[-1], replay_run("a", entries[0].offset, entries).workflow
    (snapshot,) = build_snapshot_events(workflow, contracts, IdleGaps(), last.offset, last.appended_at_ms)
    assert "cannot be replayed" in report(bench, [last]).to_do[0]
    assert report(bench, [last, LedgerEntry(last.offset + 1, 0, snapshot)]).to_do == report(bench).to_do


def test_an_error_in_the_replay_is_logged_without_its_message_and_leaves_no_state(bench, monkeypatch, caplog):
    bench.fail("a", bench.bank.tool("shop.charge"))
    entries = bench.entries("a")
    monkeypatch.setattr(reducer, "apply_start", lambda *_: {}["4242 4242"])
    assert replay_run("a", entries[0].offset, entries).workflow is None
    assert f"offset {entries[0].offset} of workflow 'a': the processor raised KeyError" in caplog.text
    assert "4242" not in caplog.text


def test_a_refund_waits_for_the_undo_of_a_later_call_and_not_for_its_compensator(bench):
    charge, label = bench.bank.tool("shop.charge"), bench.bank.tool("ship.label", attempts=3)
    with bench.pipeline.failing(charge, label, id="a"):
        charge("a")
        label("a")
    bench.pipeline.work(1)
    refund, void = report(bench).to_do
    assert refund.endswith("waiting for the undo of a later call to finish first")
    assert "to try its undo again" in void


def test_a_failing_probe_is_named_with_its_error_and_without_a_past_time(bench):
    charge = compensable("shop.charge")(lambda: 1 / 0)
    charge.undo(arguments={"id": "output.id"})(lambda id: None)

    @charge.probe
    def was_charged():
        raise ConnectionRefusedError("refused\nby the bank")

    with bench.pipeline.failing(charge, id="a"), suppress(ZeroDivisionError):
        charge()
    bench.pipeline.work(10)
    error = "its last probe failed: ConnectionRefusedError: refused by the bank"
    assert report(bench).to_do[0].endswith(f"waiting for evidence of whether the call took effect; {error}")
    bench.pipeline.work(60)
    assert report(bench).to_do[0].endswith(f"shop.charge to work again, while amends keeps trying; {error}")
