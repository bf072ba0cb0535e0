"""Closed runs are evicted without decoding their steps, a limited number at a time, and only if nothing is open."""

from __future__ import annotations

import pytest
from tests.support.partition_ledger import Ledger
from tests.unit.processors.state_machine.eviction_builders import CONFIG, GRACE_MS, PAY, other_event, succeeded

from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine import partition
from amends.processors.store import changelog, workflow_store
from amends.schemas.facts import WorkflowEvent, WorkflowStatus


@pytest.fixture(autouse=True)
def closed_runs_are_kept_as_bytes(monkeypatch):
    monkeypatch.setattr(workflow_store, "HOT_MAX", 0)


def with_late_effect(ledger):
    """Return the ledger after a success and a later effect, which opens an incident on its step alone."""
    succeeded(ledger).did("late", PAY, workflow_offset=0)
    assert [step is not None for step, _ in ledger.workflow.list_open_incidents()] == [True]
    return ledger


def end_grace_period(ledger):
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)


def test_a_finished_run_is_evicted_whole_without_decoding_its_steps(monkeypatch):
    ledger = succeeded()
    ledger.checkpoint()
    monkeypatch.delattr(changelog, "decode_step")
    end_grace_period(ledger)
    ledger.checkpoint()
    assert ledger.partition.workflow_ids() == ["other"]
    assert not [key for key in ledger.changelog if key.startswith(b"w")]
    assert (b"w", None) in [(record.key, record.value) for record in ledger.raw]


@pytest.mark.parametrize("fails_over", [False, True])
def test_an_incident_on_a_step_keeps_a_closed_run(fails_over):
    ledger = with_late_effect(Ledger(CONFIG))
    ledger.checkpoint()
    if fails_over:
        ledger.crash()
    end_grace_period(ledger)
    assert "w" in ledger.partition.workflow_ids()


def test_a_finished_run_that_gets_an_incident_is_kept_and_snapshotted():
    ledger = succeeded(Ledger(PartitionConfig(grace_ms=GRACE_MS, carry_after_ms=2 * GRACE_MS)))
    ledger.checkpoint()
    ledger.did("late", PAY, workflow_offset=0)
    ledger.checkpoint()
    ledger.wait(3 * GRACE_MS, step_ms=GRACE_MS)
    assert ledger.workflow.header.replay.snapshot_at_ms


def test_a_finished_run_keeps_no_snapshot_timer():
    ledger = succeeded(Ledger(PartitionConfig(grace_ms=GRACE_MS, carry_after_ms=2 * GRACE_MS)))
    ledger.checkpoint()
    assert ledger.partition.next_due_ms() is None


def test_many_runs_are_evicted_in_portions_without_further_events(monkeypatch):
    monkeypatch.setattr(partition, "EVICTIONS_MAX", 2)
    ledger = Ledger(CONFIG)
    for name in "abcde":
        ledger.append(WorkflowEvent(name, 0, WorkflowStatus.STARTED))
        ledger.append(WorkflowEvent(name, 0, WorkflowStatus.SUCCEEDED))
    end_grace_period(ledger)
    held = [ledger.partition.held()]
    while ledger.partition.next_due_ms() <= ledger.now_ms:
        ledger.look()
        held.append(ledger.partition.held())
    assert held == [4, 2, 1]
