"""The store agrees with the processor, across restarts, rebuilds and pruning."""

from __future__ import annotations

import contextlib
import sqlite3
from dataclasses import replace

import pytest
from tests.support.partition_ledger import contract_of
from tests.support.signing import Keys

from amends.console.store import StoreError, WorkflowQuery
from amends.console.views.decision_outcomes import CANNOT_TELL
from amends.console.views.read_model import IncidentFilter
from amends.kafka.records import Record, TopicPartition
from amends.schemas.facts import Decision, Party, Resolution, StepStatus, UndoEvent, UndoStatus, WorkflowStatus
from amends.schemas.keys import is_archive_key
from amends.schemas.serialization.codec import encode
from amends.schemas.topics import Topics


def everything(store):
    workflows, incidents = store.workflows().rows, store.incidents(IncidentFilter(closed_too=True)).rows
    return (
        [store.workflow(row.workflow_id, row.workflow_offset) for row in workflows],
        [store.incident(row.incident.incident_id) for row in incidents],
        *(store.overview(1_000_000), store.totals(), store.rates(1_100_000), store.dead_letters(), store.audit()),
    )


@pytest.mark.slow
def test_restarts_repeats_and_the_order_of_topics_do_not_change_the_result(ledger, open_store):
    ledger.order("fine", end="SUCCEEDED")
    ledger.stuck("stuck")
    ledger.stuck("lost")
    ledger.resolve("s", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    ledger.order("silent")
    ledger.wait(70_000)
    records, at_once = ledger.records(), open_store()
    at_once.ingest(records)
    records.sort(key=lambda record: record.topic)
    for end in range(len(records)):
        with contextlib.closing(open_store("restarted.db")) as store:
            store.ingest(records[: end + 1])
    assert everything(open_store("restarted.db")) == everything(at_once)
    assert [row.phase for row in at_once.workflows().rows] == ["TURNED", "CLOSED_WITH_LOSS", "TURNED", "SUCCEEDED"]


def test_a_heartbeat_timeout_applies_exactly_when_it_does_in_the_processor(ledger, read):
    ledger.order("w")
    ledger.now_ms += 100_000  # a Kafka outage, which extends the lease
    while ledger.phase == "RUNNING":
        ledger.wait(5_000)
        assert read().workflows().rows[0].phase == read().workflow("w").status.phase == ledger.phase
    assert sum(line.times for line in read().workflow("w").timeline if line.kind == "timeout") > 1


def test_the_archived_status_of_an_evicted_workflow_is_not_listed(ledger, read):
    ledger.order("w", end="FAILED")
    ledger.undone("s")
    ledger.now_ms += ledger.config.grace_ms + 1
    ledger.order("other")
    assert any(is_archive_key(record.key) for record in ledger.records())
    assert [row.workflow_id for row in read().statuses().rows] == ["other"]


def test_a_failed_transaction_leaves_neither_rows_nor_offsets(ledger, open_store):
    ledger.order("w", end="SUCCEEDED")
    store = open_store()

    def interrupted():
        yield from ledger.records()[:2]
        raise OSError("gone")

    with pytest.raises(OSError, match="gone"):
        store.ingest(interrupted())
    assert (store.positions(), store.workflows().rows) == ({}, ())
    store.ingest(ledger.records())
    assert (store.workflow("w").row.phase, store.totals().workflows_started) == ("SUCCEEDED", 1)


def test_unreadable_records_are_counted_and_hide_nothing(ledger, open_store):
    store = open_store()
    for topic in ("amends.ledger", "amends.workflows", "amends.incidents"):
        store.ingest(Record(topic, 1, n, 1, key, b"junk") for n, key in enumerate([None, b"\xff", b"x"]))
    ledger.stuck("w")
    store.ingest(ledger.records())
    assert (store.freshness().unreadable, len(store.workflows().rows), store.incidents().total) == (9, 1, 1)


@pytest.mark.parametrize("grace_ms", [300_000, 3_600_000], ids=["same-grace", "longer-grace"])
def test_a_reused_id_has_several_runs(ledger, open_store, grace_ms):
    ledger.config = replace(ledger.config, grace_ms=300_000)
    ledger.crash()
    ledger.order("w", end="SUCCEEDED")
    ledger.now_ms += 400_000
    offset = ledger.start()
    ledger.started("t", contract_of("ship"), workflow_offset=offset)
    store = open_store(grace_ms=grace_ms)
    store.ingest(ledger.records())
    assert [(row.phase, row.tools) for row in store.workflow("w").runs] == [
        ("RUNNING", ("ship",)),
        ("SUCCEEDED", ("pay",)),
    ]
    assert [step.tool for step in store.workflow("w", 0).steps] == ["pay"]


def test_an_open_workflow_whose_start_has_expired_is_restored_from_its_snapshot(ledger, open_store):
    ledger.config = replace(ledger.config, carry_after_ms=5_000)
    ledger.crash()
    ledger.stuck("w", "25")
    expired = len(ledger.entries)
    ledger.start()  # without the expired events, this looks like the start of another run
    ledger.wait(6_000)
    store = open_store()
    store.ingest(ledger.records(expired))
    assert [(step.tool, step.undo_state) for step in store.workflow("w").steps] == [("pay", "dead")]
    assert [(row.workflow_offset, row.incidents_open) for row in store.workflows().rows] == [(0, 1)]
    assert store.workflows(WorkflowQuery("pay")) == store.workflows()


def test_pruning_keeps_what_is_open_and_does_not_lower_counters(ledger, read):
    ledger.order("old", end="SUCCEEDED")
    ledger.stuck("settled")
    ledger.resolve("s", Decision.MARK_UNDONE, writer=Party.PERSON)
    ledger.stuck("stuck")
    ledger.order("running")
    ledger.order("late", end="SUCCEEDED")
    ledger.started("t", contract_of("pay"))
    ledger.ended("t", StepStatus.SUCCEEDED)
    oldest = {TopicPartition("amends.ledger", 0): len(ledger.entries), TopicPartition("dlq.amends.undo.default", 0): 9}
    ledger.order("new", end="FAILED")
    ledger.undo("s", UndoStatus.NOTHING_TO_UNDO)
    store = read()
    totals, stuck = store.totals(), store.workflow("stuck")
    while store.prune(oldest):
        pass
    assert [row.workflow_id for row in store.workflows().rows] == ["new", "late", "running", "stuck"]
    assert [row.key for row in store.dead_letters().rows] == ["stuck"]
    assert store.incidents(IncidentFilter(closed_too=True)).total == 2
    assert (store.ledger_entries("old"), store.holders(["ch_old"])) == ([], [])
    assert [(row.workflow_id, row.text_expired) for row in store.audit().rows] == [("settled", True)]
    assert (store.totals(), store.workflow("stuck")) == (totals, stuck)
    ledger.workflow_id = "running"
    ledger.report(WorkflowStatus.FAILED)
    assert [each.workflow_id for each in read().waiting_undos()] == ["stuck", "running"]


@pytest.mark.parametrize("database", ["sqlite"])
def test_a_database_of_another_prefix_or_version_is_emptied(ledger, open_store, tmp_path):
    ledger.order("w")
    for name in ("prefix.db", "version.db"):
        with contextlib.closing(open_store(name)) as store:
            store.ingest(ledger.records())
    with contextlib.closing(sqlite3.connect(tmp_path / "version.db")) as connection:
        connection.execute("PRAGMA user_version=999")
    for store in (open_store("prefix.db", Topics("other")), open_store("version.db")):
        assert (store.positions(), store.workflows().rows) == ({}, ())


@pytest.mark.parametrize("database", ["sqlite"])
def test_a_file_that_is_in_use_or_foreign_is_refused_and_left_alone(open_store, tmp_path):
    open_store("used.db")
    (tmp_path / "text.db").write_text("my notes " * 100)
    with contextlib.closing(sqlite3.connect(tmp_path / "foreign.db")) as connection:
        connection.execute("CREATE TABLE mine (x)")
    before = (tmp_path / "foreign.db").read_bytes()
    for name, why in [("used.db", "another console"), ("text.db", "not a database"), ("foreign.db", "another program")]:
        with pytest.raises(StoreError, match=why):
            open_store(name)
    assert (tmp_path / "foreign.db").read_bytes() == before


def test_unsigned_and_copied_decisions_change_nothing_even_after_a_restart(ledger, open_store, tmp_path):
    keys = Keys(tmp_path)
    ledger.stuck("w")
    records, at_ms = ledger.records(), ledger.now_ms
    retry = keys.sign(Resolution("w", Decision.RETRY, Party.PERSON, "ann", step_id="s"), at_ms)
    failed = UndoEvent("w", "s", 1, 0, UndoStatus.FAILED, "o", retryable=False)
    forged = Resolution("w", Decision.ACCEPT_LOSS, Party.PERSON, "cfo", step_id="s")
    for offset, event in enumerate([retry, replace(failed, status=UndoStatus.STARTED), failed, retry, forged], 6):
        records.append(Record("amends.ledger", 0, offset, at_ms, b"w", encode(event)))
        with contextlib.closing(open_store("signed.db", keyring=keys.keyring)) as store:
            store.ingest(records)
    store = open_store("signed.db", keyring=keys.keyring)
    assert [(row.by, row.outcome, row.note) for row in store.audit().rows] == [
        ("cfo", "unverified", f"it is not signed{CANNOT_TELL}"),
        ("ann", "unverified", f"it is a copy of the decision at offset 6{CANNOT_TELL}"),
        ("ann", "applied", ""),
    ]
    detail = store.workflow("w")
    assert (detail.steps[0].undo_state, detail.timeline[-1].status) == ("dead", "ignored")
    assert store.ledger_entries("w")[-1].event == failed


def test_a_bug_in_storing_one_workflow_does_not_stop_the_others(ledger, read, monkeypatch):
    def fail_for_one_tool(step, contract):
        if step.tool_name == "odd":
            raise TypeError("a bug")

    monkeypatch.setattr("amends.console.store.runs.step_rows.closes_at_ms", fail_for_one_tool)
    ledger.stuck("first", tool="odd")
    ledger.stuck("second")
    assert [undo.workflow_id for undo in read().waiting_undos()] == ["second"]
