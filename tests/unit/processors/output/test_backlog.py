"""The processor's metrics of open incidents, dead letters and waiting undos."""

import gc

import pytest
from prometheus_client.parser import text_string_to_metric_families
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.aggregate.workflow import Workflow
from amends.processors.output.backlog import Backlog, Group, Item, Total
from amends.processors.runtime.backlog_metrics import SERIES_MAX, collect_backlog_metrics
from amends.processors.runtime.health import prometheus_metrics
from amends.processors.runtime.watchdog import Progress
from amends.processors.store import workflow_store
from amends.schemas.contract import Effect
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowStatus


def scrape(seen, now_ms):
    families = collect_backlog_metrics(seen, now_ms)
    samples = (sample for family in families for sample in family.samples)
    return {(each.name.removeprefix("amends_processor_"), *each.labels.values()): each.value for each in samples}


def reported(ledger):
    return scrape(Progress(backlogs=(ledger.partition.backlog(),)), ledger.now_ms)


def nonzero(ledger):
    return {key: value for key, value in reported(ledger).items() if value}


def fail(ledger, workflow_id):
    ledger.workflow_id = workflow_id
    ledger.start()
    ledger.did("pay", contract_of("pay", attempts_max=1))
    ledger.report(WorkflowStatus.FAILED)


@pytest.mark.parametrize("restarts", [False, True])
def test_an_undo_is_counted_as_waiting_then_as_an_incident_and_a_dead_letter_then_as_nothing(restarts):
    ledger = Ledger()

    def after_seconds(seconds):
        ledger.now_ms += seconds * 1_000
        if restarts:
            ledger.crash()
        return nonzero(ledger)

    fail(ledger, "first")
    after_seconds(2)
    fail(ledger, "second")
    waiting, age = ("undos_waiting", "0", "default"), ("undo_oldest_waiting_seconds", "0", "default")
    assert after_seconds(3) == {waiting: 2, age: 5}
    ledger.workflow_id = "first"
    ledger.undo("pay", UndoStatus.STARTED)
    ledger.undo("pay", UndoStatus.FAILED)
    assert after_seconds(1) == {
        waiting: 1,
        age: 4,
        ("incidents_open", "0", "undo_failed", "pay", "default"): 1,
        ("incident_oldest_age_seconds", "0", "undo_failed", "pay", "default"): 1,
        ("dead_letters_open", "0", "default"): 1,
    }
    ledger.resolve("pay", Decision.MARK_UNDONE, writer=Party.PERSON)
    ledger.workflow_id = "second"
    ledger.undone("pay")
    assert reported(ledger)["incidents_open", "0", "undo_failed", "pay", "default"] == 0
    assert after_seconds(1) == {}


def test_a_new_owner_counts_the_incidents_of_runs_that_it_need_not_decode():
    ledger = Ledger(workflow_id="running")
    ledger.start(lease_ms=10**9)
    ledger.started("wire", contract_of("wire", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.ended("wire", StepStatus.UNKNOWN)
    ledger.append(None, raw=b"garbage", key=b"running")
    ledger.append(None, raw=b"garbage", key=b"never started")
    ledger.wait(5_000)
    before = nonzero(ledger)
    assert before["incidents_open", "0", "unreadable", "", ""] == before["dead_letters_open", "0", "ledger"] == 2
    ledger.crash()
    assert nonzero(ledger) == before


def test_a_missing_lane_is_counted_across_a_restart():
    ledger = Ledger()
    ledger.start()
    ledger.did("ship", contract_of("ship", lane="post"))
    ledger.report(WorkflowStatus.FAILED)
    ledger.crash()
    assert nonzero(ledger)["incidents_open", "0", "lane_missing", "", ""] == 1


def test_an_incident_of_all_partitions_is_reported_once():
    totals = {Group(Item.INCIDENT, "crm", "paused", is_shared=True): Total(1, 0)}
    text = prometheus_metrics(lambda: Progress(backlogs=(Backlog(0, 0, totals), Backlog(1, 0, totals))))().decode()
    (family,) = (each for each in text_string_to_metric_families(text) if each.name.endswith("incidents_open"))
    assert [(each.labels["partition"], each.value) for each in family.samples] == [("all", 1)]


def test_a_partition_that_is_catching_up_measures_ages_in_ledger_time():
    backlogs = (Backlog(0, 3_000, {Group(Item.UNDO, "crm"): Total(1, 1_000)}),)
    key = ("undo_oldest_waiting_seconds", "0", "crm")
    assert scrape(Progress(backlogs=backlogs, waiting=((0, 5, 100),)), 9_000)[key] == 2
    assert scrape(Progress(backlogs=backlogs, waiting=((0, 5, 0),)), 9_000)[key] == 8


def test_the_series_are_limited_without_losing_an_incident():
    totals = {Group(Item.INCIDENT, "crm", "unknown", f"tool{number}"): Total(1, 0) for number in range(1_000)}
    counts = [v for k, v in scrape(Progress(backlogs=(Backlog(0, 0, totals),)), 0).items() if k[0] == "incidents_open"]
    assert (len(counts), sum(counts)) == (SERIES_MAX + 1, 1_000)


def test_a_finished_rollback_is_released_from_memory_although_the_totals_were_never_read(monkeypatch):
    monkeypatch.setattr(workflow_store, "HOT_MAX", 0)
    ledger = Ledger()
    fail(ledger, "released-before-a-scrape")
    ledger.undo("pay", UndoStatus.STARTED)
    ledger.undo("pay", UndoStatus.UNDONE)
    ledger.partition.changes()
    gc.collect()
    decoded = [each.header.workflow_id for each in gc.get_objects() if type(each) is Workflow]
    assert "released-before-a-scrape" not in decoded
