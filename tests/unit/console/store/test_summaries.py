"""A closed workflow is kept as a summary, and its events are fetched from Kafka."""

from __future__ import annotations

import pytest
from tests.support.console_pages import read_page
from tests.support.partition_ledger import contract_of
from tests.unit.console.store.conftest import list_calls

from amends.console.store import PayloadsUnavailableError
from amends.console.store.database import RowRejectedError
from amends.console.store.database.schema import TABLES
from amends.console.store.ledger_writer import LedgerWriter
from amends.kafka.records import TopicPartition
from amends.schemas.facts import StepStatus, WorkflowEvent, WorkflowStatus


def dump(store):
    with store.database.reading() as db:
        return repr([db.all(f"SELECT * FROM {table}") for table in TABLES])


def test_only_workflows_that_are_open_or_needed_an_operator_keep_their_payloads(ledger, read):
    for name in ("open", "stuck", "paid"):
        ledger.stuck(name) if name == "stuck" else ledger.order(name)
        ledger.started("t", contract_of("ship"), input_payload=b"to-" + name.encode())
        ledger.ended("t", StepStatus.SUCCEEDED)
    assert "to-paid" in dump(read())
    ledger.report(WorkflowStatus.SUCCEEDED)
    store = read()
    assert [name for name in ("open", "stuck", "paid") if f"to-{name}" in dump(store)] == ["open", "stuck"]
    assert store.workflow("paid").steps[1].arguments.text == "to-paid"
    store.ledger.is_down = True
    assert [store.workflow(name).steps[1].arguments.text for name in ("open", "stuck")] == ["to-open", "to-stuck"]


@pytest.mark.parametrize(("fault", "why"), [("is_down", "no broker answers"), ("start", "Kafka has deleted")])
def test_the_page_shows_the_summary_and_says_why_the_rest_is_missing(ledger, read, fault, why):
    ledger.order("w", "7.50", end="FAILED")
    ledger.undone("s")
    store = read()
    assert "cannot be shown" not in read_page(store, "/workflows/show?id=w")
    setattr(store.ledger, fault, 1)
    detail = store.workflow("w")
    assert (detail.status.phase, detail.steps, detail.calls) == ("COMPENSATED", (), list_calls(store, "w", 0))
    assert [(c.tool, c.undo_state, str(c.amount), c.resources) for c in detail.calls] == [
        ("pay", "undone", "7.50 EUR", (("id", "ch_w"),))
    ]
    page = read_page(store, "/workflows/show?id=w")
    assert all(text in page for text in (why, "ch_w", "7.50"))


def test_without_kafka_a_list_of_events_fails_and_a_late_event_waits(ledger, read):
    ledger.order("w", end="SUCCEEDED")
    store = read()
    store.ledger.is_down = True
    assert "no broker answers" in read_page(store, "/workflows/events?id=w&step=s")
    ledger.started("late", contract_of("ship"))
    with pytest.raises(PayloadsUnavailableError, match="no broker answers"):
        read()
    store.ledger.is_down = False
    assert [step.tool for step in read().workflow("w").steps] == ["pay", "ship"]


def test_a_late_event_does_not_hide_a_workflow_whose_events_have_expired(ledger, read):
    ledger.order("w", end="SUCCEEDED")
    store = read()
    store.ledger.start = end = len(ledger.entries)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, "a", 0))
    assert [(row.phase, row.steps) for row in read().workflows().rows] == [("SUCCEEDED", 1)]
    store.prune({TopicPartition("amends.ledger", 0): end})
    assert "ch_w" in dump(store)
    store.prune({TopicPartition("amends.ledger", 0): len(ledger.entries)})
    assert "ch_w" not in dump(store)


def test_a_new_run_of_an_id_fetches_only_the_newest_runs_and_a_late_event_its_own(ledger, read, monkeypatch):
    store, fetched = read(), []
    serve = store.ledger.read
    monkeypatch.setattr(store.ledger, "read", lambda part, offsets: fetched.extend(offsets) or serve(part, offsets))
    for _ in range(6):
        ledger.now_ms += ledger.config.grace_ms + 1
        ledger.order("w", end="SUCCEEDED")
        fetched.clear()
        read()
    assert len(fetched) == 8
    ledger.started("late", contract_of("ship"), workflow_offset=0)
    assert [row.steps for row in read().workflows().rows] == [1, 1, 1, 1, 1, 2]
    assert store.ledger_offsets("w").offsets == tuple(range(len(ledger.entries)))


@pytest.mark.parametrize("error", [RowRejectedError, RuntimeError])
def test_no_offsets_are_listed_from_before_a_record_that_was_not_stored(ledger, read, monkeypatch, error):
    """The processor would not read that record when it replays the workflow, and would not undo its call."""
    ledger.order("w", end="SUCCEEDED")
    apply = LedgerWriter.apply

    def reject_the_result(self, record, *arguments):
        if record.offset == 2:
            raise error("a faulty value")
        apply(self, record, *arguments)

    monkeypatch.setattr(LedgerWriter, "apply", reject_the_result)
    ledger.order("later")
    assert [read().ledger_offsets(name).offsets for name in ("w", "later")] == [(3,), (4, 5, 6)]
