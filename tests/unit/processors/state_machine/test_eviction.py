"""Workflow runs, the grace period, eviction and replay. The ledger alone determines which run an event belongs to."""

from __future__ import annotations

import dataclasses

import pytest
from tests.support.partition_ledger import LEASE_MS, Entry, Ledger
from tests.unit.processors.state_machine.eviction_builders import (
    CONFIG,
    GRACE_MS,
    PAY,
    forgotten,
    other_event,
    rolled_back,
    succeeded,
)

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.header import Header
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog
from amends.processors.store.pending_replay import PendingReplay
from amends.schemas.commands import Incident, StatusRecord, UndoCommand
from amends.schemas.facts import StepEvent, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode


def content(workflow: Workflow) -> tuple[Header, dict[int, object]]:
    return workflow.header, dict(enumerate(workflow.steps))


# --- instances --------------------------------------------------------------------------------------------------------


def test_a_start_within_the_grace_period_gets_the_status_of_the_existing_workflow() -> None:
    ledger = succeeded()
    ledger.now_ms += GRACE_MS
    asked = ledger.start()
    status = ledger.of(StatusRecord)[-1]
    assert (status.workflow_offset, status.answers_offset, status.phase) == (0, asked, "SUCCEEDED")


@pytest.mark.parametrize("dropped", [False, True])
def test_a_start_after_the_grace_period_begins_a_new_run(dropped: bool) -> None:
    ledger = succeeded()
    ledger.now_ms += GRACE_MS + 1
    if dropped:
        other_event(ledger)
        assert ledger.partition.workflow("w") is None
    start = ledger.start()
    assert (ledger.workflow.header.started_offset, ledger.phase, ledger.workflow.steps) == (start, "RUNNING", [])
    status = ledger.of(StatusRecord)[-1]
    assert (status.workflow_offset, status.phase) == (start, "RUNNING")


def test_an_event_belongs_to_the_run_that_it_names() -> None:
    ledger = succeeded()
    ledger.now_ms += GRACE_MS + 1
    second = ledger.start()
    ledger.did("stock", PAY, workflow_offset=second)
    ledger.append(rolled_back(0))
    assert [[e.step_id for e in c.entries] for c in ledger.of(UndoCommand)] == [["pay"]]
    assert ledger.workflow.header.phase == "RUNNING"
    assert [step.step_id for step in ledger.workflow.steps] == ["stock"]


def test_an_event_that_names_no_run_goes_to_the_newest_or_is_an_orphan_after_the_grace_period() -> None:
    ledger = succeeded()
    ledger.now_ms += GRACE_MS
    ledger.ended("late", StepStatus.FAILED)
    assert [step.step_id for step in ledger.workflow.steps] == ["pay", "late"]
    assert ledger.incidents() == {}
    ledger = forgotten()
    ledger.ended("late", StepStatus.FAILED)
    assert ledger.incidents() == {"stray": "OPEN"}


def test_the_grace_period_is_the_same_whether_or_not_the_state_was_evicted() -> None:
    held, dropped = succeeded(), succeeded()
    for ledger in (held, dropped):
        ledger.now_ms += GRACE_MS + 1
    other_event(dropped)
    for ledger in (held, dropped):
        ledger.ended("late", StepStatus.UNKNOWN)
        ledger.start()
        ledger.ended("pay", StepStatus.UNKNOWN)
        assert ledger.incidents() == {"stray": "OPEN"}
        assert [step.step_id for step in ledger.workflow.steps] == ["pay"]


def test_the_status_record_of_an_id_is_that_of_its_newest_run() -> None:
    ledger = succeeded()
    ledger.now_ms += GRACE_MS + 1
    second = ledger.start()
    ledger.append(rolled_back(0))
    ledger.undo("pay", UndoStatus.STARTED, workflow_offset=0)
    ledger.undo("pay", UndoStatus.UNDONE, workflow_offset=0)
    assert ledger.of(StatusRecord)[-1].workflow_offset == second


# --- forgetting -------------------------------------------------------------------------------------------------------


def test_a_closed_workflow_is_evicted_with_tombstones_after_its_grace_period() -> None:
    ledger = succeeded()
    ledger.checkpoint()
    assert [key for key in ledger.changelog if key.startswith(b"w")]
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    ledger.checkpoint()
    assert [key for key in ledger.changelog if key.startswith(b"w")] == []
    assert ledger.partition.held() == 1
    tombstone = ledger.raw[-1]
    assert (tombstone.topic, tombstone.key, tombstone.value) == ("amends.workflows", b"w", None)


def test_a_workflow_with_an_open_incident_is_not_evicted() -> None:
    ledger = succeeded()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.FAILED, workflow_offset=0))
    assert ledger.incidents() == {"failed_after_success": "OPEN"}
    ledger.now_ms += 10 * GRACE_MS
    other_event(ledger)
    assert ledger.partition.workflow("w") is not None


def test_an_open_workflow_is_not_evicted() -> None:
    ledger = Ledger(CONFIG)
    ledger.start(lease_ms=100 * GRACE_MS)
    ledger.now_ms += 10 * GRACE_MS
    other_event(ledger)
    assert ledger.phase == "RUNNING"


def test_restored_workflows_are_evicted_too() -> None:
    ledger = succeeded()
    ledger.crash()
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    ledger.checkpoint()
    assert [key for key in ledger.changelog if key.startswith(b"w")] == []


def test_slots_stay_few_while_workflows_pass_by() -> None:
    ledger = Ledger(PartitionConfig(grace_ms=1_000))
    most = 0
    for number in range(500):
        ledger.workflow_id = f"w{number}"
        ledger.now_ms += 10
        start = ledger.start()
        ledger.append(WorkflowEvent(ledger.workflow_id, 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
        most = max(most, ledger.partition.held())
        if number % 100 == 0:
            ledger.checkpoint()
    assert most <= 103
    ledger.checkpoint()
    assert len(ledger.changelog) <= 104


def test_memory_stays_flat_over_ten_thousand_events() -> None:
    """Of 5,000 short workflows, one each 10 ms, with a grace of a second."""
    partition, most, kept = Partition(0, PartitionConfig(grace_ms=1_000)), 0, set[bytes]()
    for number in range(5_000):
        name, start, at_ms = f"w{number}", 2 * number, 1_000_000 + 10 * number
        for offset, event in enumerate(
            (
                WorkflowEvent(name, 0, WorkflowStatus.STARTED),
                WorkflowEvent(name, 0, WorkflowStatus.SUCCEEDED, workflow_offset=start),
            ),
            start,
        ):
            partition.apply_record(Entry(offset, at_ms, name.encode(), encode(event)))
        if number % 50 == 0:
            partition.outputs(at_ms)
            for key, value in partition.changes():
                (kept.discard if value is None else kept.add)(key)
            most = max(most, partition.held(), len(kept))
    assert most <= 2 * 50 + 101


# --- replaying --------------------------------------------------------------------------------------------------------


def test_an_operator_can_undo_an_evicted_success() -> None:
    ledger = forgotten()
    ledger.append(rolled_back(0))
    assert ledger.commanded() == [[("pay", 0, 0)]]
    assert ledger.of(UndoCommand)[0].workflow_offset == 0
    ledger.undo("pay", UndoStatus.STARTED, workflow_offset=0)
    ledger.undo("pay", UndoStatus.UNDONE, workflow_offset=0)
    assert ledger.phase == "COMPENSATED"
    assert ledger.of(StatusRecord)[-1].phase == "COMPENSATED"
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    assert ledger.partition.workflow("w") is None


def test_replayed_state_equals_the_evicted_state() -> None:
    ledger = succeeded()
    before = content(ledger.workflow)
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    duplicate = StepEvent("w", "pay", "p1", 0, StepStatus.SUCCEEDED, "pay", workflow_offset=0)
    offset = ledger.append(duplicate)
    assert ledger.incidents() == {}
    # Known again, and forgotten again at once: nothing of it is open.
    assert ledger.partition.workflow("w") is None
    ledger.crash()
    ledger.replays = False
    ledger.append(duplicate)
    stretch = ledger.partition.next_replay()
    assert stretch is not None
    for entry in ledger.entries[: offset + 2]:
        stretch.take(entry)
    ledger.partition.finish_replay(stretch)
    again = content(ledger.workflow)
    assert dataclasses.replace(again[0], applied_to=before[0].applied_to) == before[0]
    assert again[1] == before[1]


def test_events_that_arrive_during_a_replay_wait_and_keep_their_order() -> None:
    ledger = forgotten()
    ledger.replays = False
    ledger.append(rolled_back(0))
    ledger.undo("pay", UndoStatus.STARTED, workflow_offset=0)
    ledger.undo("pay", UndoStatus.UNDONE, workflow_offset=0)
    start = ledger.append(WorkflowEvent("x", 0, WorkflowStatus.STARTED))
    found = ledger.partition.workflow("x")
    assert found is not None, "the fold goes on with other keys"
    assert found.header.started_offset == start
    assert ledger.partition.workflow("w") is None
    ledger.replays = True
    ledger.look()
    assert ledger.phase == "COMPENSATED"


@pytest.mark.parametrize("checkpoint", [False, True])
def test_a_new_owner_restarts_an_unfinished_replay(checkpoint: bool) -> None:
    ledger = forgotten()
    ledger.checkpoint()
    ledger._committed = ledger.partition.applied_to
    ledger.replays = False
    ledger.append(rolled_back(0))
    ledger.undo("pay", UndoStatus.STARTED, workflow_offset=0)
    second = ledger.start()
    ledger.crash(checkpoint=checkpoint)
    ledger.undo("pay", UndoStatus.UNDONE, workflow_offset=0)
    ledger.replays = True
    ledger.look()
    # The STARTED came while the first was being undone: a refusal to be, and no instance.
    assert (ledger.workflow.header.started_offset, ledger.phase) == (0, "COMPENSATED")
    assert ledger.of(StatusRecord)[-1].answers_offset == second


@pytest.mark.parametrize("checkpoint", [False, True])
def test_a_run_that_begins_while_an_older_one_is_replayed_is_not_lost(checkpoint: bool) -> None:
    ledger = forgotten()
    ledger.checkpoint()
    ledger._committed = ledger.partition.applied_to
    ledger.replays = False
    ledger.append(StepEvent("w", "pay", "p1", 0, StepStatus.SUCCEEDED, "pay", workflow_offset=0))
    second = ledger.start()
    ledger.did("stock", PAY, workflow_offset=second)
    ledger.crash(checkpoint=checkpoint)
    ledger.replays = True
    ledger.look()
    assert (ledger.workflow.header.started_offset, ledger.phase) == (second, "RUNNING")
    assert [step.step_id for step in ledger.workflow.steps] == ["stock"]
    assert ledger.of(StatusRecord)[-1].workflow_offset == second


def test_two_evicted_runs_of_one_id_are_replayed_one_after_the_other() -> None:
    ledger = forgotten()
    second = ledger.start()
    ledger.did("stock", PAY, workflow_offset=second)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=second))
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    assert ledger.partition.workflow("w") is None
    ledger.replays = False
    ledger.append(rolled_back(second))
    ledger.append(rolled_back(0))
    ledger.crash()
    ledger.replays = True
    ledger.look()
    assert sorted(e.step_id for c in ledger.of(UndoCommand) for e in c.entries) == ["pay", "stock"]


def test_a_start_that_the_ledger_no_longer_holds_is_an_incident_and_nothing_is_replayed() -> None:
    ledger = forgotten()
    ledger.ledger_start = 1
    ledger.append(rolled_back(0))
    assert ledger.commanded() == []
    assert ledger.incidents() == {"start_gone": "OPEN"}
    assert ledger.of(Incident)[-1].workflow_offset == 0
    ledger.crash()
    ledger.append(rolled_back(0))
    assert len(ledger.of(Incident)) == 1


def test_an_event_that_names_a_wrong_start_offset_is_an_orphan_and_creates_no_workflow() -> None:
    ledger = forgotten()
    ledger.append(rolled_back(1))
    assert ledger.incidents() == {"stray": "OPEN"}
    ledger.checkpoint()
    assert [key for key in ledger.changelog if b"@1" in key and key.startswith(b"w")] == []


def test_a_timeout_rejected_because_of_an_idle_gap_stays_rejected_in_a_replay() -> None:
    ledger = Ledger(CONFIG)
    start = ledger.start()
    ledger.did("pay", PAY, workflow_offset=start)
    ledger.now_ms += LEASE_MS * 2  # an outage: nobody wrote
    ledger.wait(LEASE_MS // 2)  # proposals that are refused, because of the silence
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
    assert ledger.phase == "SUCCEEDED"
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    ledger.append(StepEvent("w", "pay", "p1", 0, StepStatus.SUCCEEDED, "pay", workflow_offset=0))
    assert ledger.commanded() == []
    assert ledger.published_phases()[-1] == "SUCCEEDED"


# --- state of 0.1.0 ---------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C39")
def test_state_from_0_1_0_is_restored_and_evicted_on_time() -> None:
    ledger = succeeded()
    ledger.checkpoint()
    key = changelog.header_key(b"w", 0)
    ledger.changelog[b"w"] = ledger.changelog.pop(key)
    ledger.changelog[changelog.step_key(b"w", 0)] = ledger.changelog.pop(changelog.step_key(key, 0))
    ledger._committed = ledger.partition.applied_to
    ledger.crash(checkpoint=False)
    assert [step.step_id for step in ledger.workflow.steps] == ["pay"]
    ledger.append(StepEvent("w", "late", "p1", 0, StepStatus.FAILED, "late", workflow_offset=0))
    ledger.crash()
    assert [step.step_id for step in ledger.workflow.steps] == ["pay", "late"]
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    ledger.checkpoint()
    assert [key for key in ledger.changelog if key.startswith(b"w")] == []


def test_a_new_owner_rewrites_a_pending_replay_in_its_first_checkpoint() -> None:
    """No offset shows a replay's progress, so another owner's progress must not be mixed with it."""
    key, partition = changelog.header_key(b"w", 3), Partition(0, CONFIG)
    pending = changelog.encode_pending_replay(PendingReplay(3, 9))
    partition.restore(key, pending)
    partition.restored(9)
    assert (key, pending) in partition.changes()
    assert partition.changes() == []
