"""Resolving an incident from the command line: the command confirms, writes once, and the processor applies it."""

from __future__ import annotations

import io
import json

import pytest
from tests.integration.console_fixtures import STEP, Amends, ManualProcessor, call
from tests.support.pipeline import MemoryPipeline
from tests.support.workflow_trees import WorkflowTrees

from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, NOT_FOUND, OK, USAGE
from amends.producers import workflow
from amends.schemas.commands import Incident, IncidentState, UndoCommand
from amends.schemas.facts import (
    Failure,
    Resolution,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import decode


def failed_undo(processor: ManualProcessor) -> Incident:
    undo = UndoEvent("order-1", STEP, 0, 0, UndoStatus.STARTED, "o")
    processor.write(
        WorkflowEvent("order-1", 0, WorkflowStatus.STARTED),
        call(StepStatus.STARTED),
        call(StepStatus.SUCCEEDED),
        WorkflowEvent("order-1", 0, WorkflowStatus.FAILED),
        undo,
        UndoEvent(
            "order-1", STEP, 0, 0, UndoStatus.FAILED, "o", retryable=False, error=Failure("Gone", "no such charge")
        ),
    )
    return processor.incident()


def rulings(processor: ManualProcessor) -> list[Resolution]:
    events = [decode(r.value) for r in processor.read(processor.settings.topics.ledger) if r.value != b"junk"]
    return [event for event in events if isinstance(event, Resolution)]


def test_a_decision_is_confirmed_written_once_and_applied_by_the_processor(
    processor: ManualProcessor, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    incident = failed_undo(processor)
    short = incident.incident_id[:8]
    assert f"amends incidents resolve {short} --decision" in amends("incidents", "show", short)[1]
    decision = (
        "incidents",
        "resolve",
        short,
        "--decision",
        "mark-undone",
        "--reason",
        "refunded by hand",
        "--by",
        "ann",
    )

    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert amends(*decision)[0] == FAILED
    code, out, _ = amends(*decision, "--dry-run")
    assert (code, "Nothing was written" in out) == (OK, True)
    assert rulings(processor) == []

    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    code, out, err = amends(*decision, "--evidence", "re_7")
    assert (code, err.strip()) == (OK, "Write this decision to the ledger? [y/N]:")
    (written,) = rulings(processor)
    assert (written.by, written.version, written.evidence) == ("ann", incident.version, "re_7")
    record = processor.read(processor.settings.topics.ledger)[-1]
    assert record.key == b"order-1"
    assert dict(record.headers)["ce_type"] == b"amends.Resolution.v1"

    processor.turn()
    assert (processor.incident().state, processor.incident().closed_by) == (IncidentState.CLOSED, "ann")
    code, _, err = amends(*decision, "--yes")
    assert (code, "was closed by ann" in err) == (NEEDS_ATTENTION, True)
    assert len(rulings(processor)) == 1


@pytest.mark.failure_case("C31")
def test_retry_sends_the_undo_command_again(processor: ManualProcessor, amends: Amends) -> None:
    incident = failed_undo(processor)
    code, out, err = amends(
        "incidents", "resolve", incident.incident_id, "--decision", "retry", "--reason", "it is back", "--yes", "--json"
    )
    assert code == OK, err
    assert json.loads(out)["written"] == [{"partition": 0, "offset": processor.partition.applied_to + 1}]
    processor.turn()
    commands = [decode(record.value) for record in processor.read(processor.settings.topics.undo("default"))]
    assert [c.entries[0].generation for c in commands if isinstance(c, UndoCommand)] == [1]
    assert processor.incident().state is IncidentState.CLOSED


def test_all_dead_undos_of_a_workflow_are_shown_confirmed_and_retried(
    processor: ManualProcessor, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    incident = failed_undo(processor)
    retry = ("workflows", "retry", "order-1", "--reason", "the remote is back", "--by", "ann")
    code, out, _ = amends(*retry, "--dry-run")
    assert (code, incident.incident_id[:8] in out, "no such charge" in out) == (OK, True, True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert amends(*retry)[0] == FAILED
    assert rulings(processor) == []
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    code, _, err = amends(*retry)
    assert (code, err.strip()) == (OK, "Retry 1 undo? [y/N]:")
    processor.turn()
    assert processor.incident().closed_by == "ann"
    code, _, err = amends(*retry, "--yes")
    assert (code, "'order-1' has no open incident whose undo" in err) == (NEEDS_ATTENTION, True)
    assert len(rulings(processor)) == 1


def test_a_retry_of_a_parent_names_the_descendant_whose_undo_remains(
    processor: ManualProcessor, amends: Amends, pipeline: MemoryPipeline
) -> None:
    trees = WorkflowTrees(pipeline)
    trees.stuck.add("hotel")
    with pipeline.failing(trees.charge), workflow("stay"):
        trees.child("hotel")
    pipeline.work(3)
    for entry in pipeline._entries:
        processor.publisher.publish_sync(processor.settings.topics.ledger, key=entry.key, value=entry.value)
    processor.turn()
    code, _, err = amends("workflows", "retry", "w", "--reason", "it is back", "--yes")
    assert (code, [each.workflow_id for each in rulings(processor)]) == (OK, ["w"])
    assert "Not retried: 1 abandoned undo of the child workflow 'hotel'. Run: amends workflows retry hotel" in err
    assert "'stay'" not in err


def test_evidence_names_the_attempts_that_are_in_the_ledger(processor: ManualProcessor, amends: Amends) -> None:
    processor.write(
        WorkflowEvent("order-1", 0, WorkflowStatus.STARTED),
        *(call(status, attempt=a) for a in ("p1", "p2") for status in (StepStatus.STARTED, StepStatus.UNKNOWN)),
        WorkflowEvent("order-1", 0, WorkflowStatus.FAILED),
    )
    processor.turn(wait_ms=60_000)
    incident = processor.incident()
    assert incident.kind == "unknown"
    resolve = ("incidents", "resolve", incident.incident_id, "--reason", "they have no record of it", "--yes")
    code, _, err = amends(*resolve, "--decision", "undo-anyway")
    assert (code, "present, mark-absent" in err) == (USAGE, True)
    assert amends(*resolve, "--decision", "mark-absent")[0] == OK
    assert [event.attempts for event in rulings(processor)] == [("p1", "p2")]
    processor.turn()
    assert processor.incident().state is IncidentState.CLOSED


def test_an_unreadable_record_is_resolved_by_its_offset(processor: ManualProcessor, amends: Amends) -> None:
    processor.write(WorkflowEvent("order-1", 0, WorkflowStatus.STARTED), b"junk")
    incident = processor.incident()
    assert incident.kind == "unreadable"
    resolve = ("incidents", "resolve", incident.incident_id, "--reason", "a test of ours", "--yes")
    assert amends(*resolve, "--decision", "mark-absent")[0] == OK
    assert [event.unread_offset for event in rulings(processor)] == [1]
    processor.turn()
    assert processor.incident().state is IncidentState.CLOSED


def test_an_unknown_incident_and_a_decision_without_a_reason_are_rejected(
    processor: ManualProcessor, amends: Amends
) -> None:
    incident = failed_undo(processor)
    assert amends("incidents", "resolve", "ffff", "--decision", "retry", "--reason", "x", "--yes")[0] == NOT_FOUND
    assert amends("incidents", "resolve", incident.incident_id, "--decision", "retry", "--reason", " ")[0] == USAGE
    assert amends("incidents", "resolve", incident.incident_id, "--decision", "sue", "--reason", "x")[0] == USAGE
    assert rulings(processor) == []
