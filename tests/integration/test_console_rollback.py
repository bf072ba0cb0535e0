"""Requesting a rollback from the command line: the command confirms, writes once, and the right workflows roll back."""

from __future__ import annotations

import json
import os
import signal
from dataclasses import replace

import pytest
from tests.integration.console_fixtures import STEP, Amends, ManualProcessor, call

from amends.console.actions.service import ActionService
from amends.console.cli.exit_codes import INTERRUPTED, NEEDS_ATTENTION, NOT_FOUND, OK, USAGE
from amends.console.cli.output import as_json
from amends.console.client import ordered_rollback
from amends.kafka.errors import KafkaFault
from amends.schemas.facts import StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode

pytestmark = pytest.mark.sampled

WHY = ("--reason", "a bad prompt", "--by", "ann", "--yes")


def succeeded(processor: ManualProcessor) -> None:
    processor.write(
        WorkflowEvent("order-1", 0, WorkflowStatus.STARTED, agent_id="shopper"),
        call(StepStatus.STARTED),
        call(StepStatus.SUCCEEDED),
        WorkflowEvent("order-1", 0, WorkflowStatus.SUCCEEDED),
    )


def phase(processor: ManualProcessor) -> str:
    found = processor.partition.workflow("order-1")
    assert found is not None
    return found.header.phase.value


def test_a_successful_workflow_is_undone_on_an_operators_request(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    assert phase(processor) == "SUCCEEDED"
    code, out, _ = amends("workflows", "undo", "order-1", *WHY)
    assert (code, "Written to" in out) == (OK, True)
    processor.turn()
    assert phase(processor) == "TURNED"
    found = processor.partition.workflow("order-1")
    assert found is not None
    assert "ann" in found.header.rollback.reason
    assert "a bad prompt" in found.header.rollback.reason
    assert [s.step_id for s in found.steps if s.undo is not None] == [STEP]


def test_a_rollback_in_progress_is_not_requested_again(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    amends("workflows", "undo", "order-1", *WHY)
    processor.turn()
    code, out, err = amends("workflows", "undo", "order-1", *WHY)
    assert code == NEEDS_ATTENTION
    assert "already rolling back" in out
    assert "nothing to roll back" in err


def test_a_dry_run_writes_nothing(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    code, out, _ = amends("workflows", "undo", "order-1", *WHY, "--dry-run", "--json")
    assert code == OK
    assert [r["by"] for r in json.loads(out)["requests"]] == ["ann"]
    processor.turn()
    assert phase(processor) == "SUCCEEDED"


def test_an_unknown_workflow_is_reported_as_not_found(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    code, _, err = amends("workflows", "undo", "order-2", *WHY)
    assert (code, "order-2" in err) == (NOT_FOUND, True)


def test_an_evicted_workflow_is_undone_by_its_id(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    processor.now_ms += 2 * 3_600_000
    processor.write(WorkflowEvent("order-1", 0, WorkflowStatus.HEARTBEAT, workflow_offset=0))
    for output in processor.partition.outputs(processor.now_ms):
        processor.publisher.publish_sync(output.topic, key=output.key, value=output.value, partition=0)
    code, out, _ = amends("workflows", "undo", "order-1", *WHY, "--dry-run", "--json")
    assert code == OK
    assert [r["workflow_offset"] for r in json.loads(out)["requests"]] == [0]


def test_contain_rolls_back_only_the_named_agents_workflows(processor: ManualProcessor, amends: Amends) -> None:
    succeeded(processor)
    code, _, err = amends("contain", *WHY)
    assert (code, "--agent" in err) == (USAGE, True)
    code, out, _ = amends("contain", "--agent", "somebody-else", *WHY)
    assert (code, "no matching workflows" in out) == (OK, True)
    code, out, _ = amends("contain", "--agent", "shopper", "--since", "1h", *WHY)
    assert (code, "Written to" in out) == (OK, True)
    processor.turn()
    assert phase(processor) == "TURNED"


@pytest.mark.parametrize("cause", ["no progress", "a fault", "SIGINT", "SIGTERM"])
def test_contain_requests_every_rollback_although_no_processor_runs(processor, amends, monkeypatch, cause) -> None:
    for name in ("order-1", "order-2", "order-3"):
        events = (
            WorkflowEvent(name, 0, WorkflowStatus.STARTED, agent_id="shopper"),
            replace(call(StepStatus.STARTED), workflow_id=name),
            replace(call(StepStatus.SUCCEEDED), workflow_id=name, external_resource_ids={"customer": "c-1"}),
            WorkflowEvent(name, 0, WorkflowStatus.SUCCEEDED),
        )
        offset = processor.partition.applied_to + 1
        later = (replace(each, workflow_offset=offset) for each in events[1:])
        processor.write(events[0], *later, key=name.encode())
    before, progress = processor.partition.applied_to + 1, ActionService.progress

    def disturb(self, bulk_id):
        if cause == "a fault":
            raise KafkaFault("the status topic cannot be read")
        if cause.startswith("SIG"):
            os.kill(os.getpid(), getattr(signal, cause))
        return progress(self, bulk_id)

    monkeypatch.setattr(ActionService, "progress", disturb)
    monkeypatch.setattr(ordered_rollback, "STALLED_AFTER_S", 0 if cause == "no progress" else 600)
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job starts with it ignored
    try:
        code, out, err = amends("contain", "--agent", "shopper", *WHY, "--json")
    finally:
        signal.signal(signal.SIGINT, handler)

    records, shown = processor.read(processor.settings.topics.ledger, before), json.loads(out)
    assert code == (INTERRUPTED if cause.startswith("SIG") else OK)
    assert [each.key for each in records] == [b"order-3", b"order-2", b"order-1"]
    assert shown["requests"] == [as_json(decode(each.value)) for each in records]
    assert [each["offset"] for each in shown["written"]] == [each.offset for each in records]
    assert (shown["forced"], "order-2, order-1" in err) == (["order-2", "order-1"], True)
