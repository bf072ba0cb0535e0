"""Snapshots keep an open workflow's state in the ledger after its first events have expired."""

from __future__ import annotations

import dataclasses
import json
import zlib

import pytest
from tests.support.partition_ledger import LEASE_MS, Ledger, contract_of

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.processors.state_machine.partition import Partition
from amends.processors.store.snapshots import SnapshotAssembler
from amends.schemas.facts import Party, Snapshot, StepStatus, Timeout, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode

HOUR_MS = 3_600_000
CONFIG = PartitionConfig(grace_ms=60_000, carry_after_ms=HOUR_MS)
PAY = contract_of("pay")
LABEL = contract_of("label", probe=True)


def open_for_long(steps: int = 3) -> Ledger:
    """A workflow that has been at work for an hour, beside another one."""
    ledger = Ledger(CONFIG)
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=100 * HOUR_MS))
    start = ledger.start(lease_ms=100 * HOUR_MS)
    for number in range(steps):
        ledger.did(f"pay{number}", PAY, workflow_offset=start)
    ledger.started("label", LABEL, undo_arguments=None, workflow_offset=start, lease_ms=100 * HOUR_MS)
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    return ledger


def list_snapshots(ledger: Ledger) -> list[Snapshot]:
    found = [decode(entry.value) for entry in ledger.entries]
    return [event for event in found if isinstance(event, Snapshot) and event.workflow_id == "w"]


def content(workflow: Workflow) -> tuple[Header, list[Step]]:
    """All of the state but that it is carried."""
    header = workflow.header
    return dataclasses.replace(
        header, applied_to=-1, replay=dataclasses.replace(header.replay, snapshot_at_ms=0, snapshot_to=-1)
    ), workflow.steps


def rebuilt(ledger: Ledger) -> Ledger:
    """The state built anew from what the ledger still holds."""
    anew = Ledger(CONFIG, ledger.now_ms, ledger_start=ledger.ledger_start)
    anew.entries = list(ledger.entries)
    anew.partition = Partition(0, CONFIG)
    for entry in anew.entries[anew.ledger_start :]:
        anew.partition.apply_record(entry)
        anew.look()
    return anew


def test_a_long_open_workflow_gets_one_snapshot_per_interval() -> None:
    ledger = open_for_long()
    assert len(list_snapshots(ledger)) == 1
    ledger.wait(HOUR_MS - 1, step_ms=HOUR_MS // 4)
    assert len(list_snapshots(ledger)) == 1
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    assert len(list_snapshots(ledger)) == 2


def test_a_snapshot_does_not_change_live_state() -> None:
    ledger = open_for_long()
    before = content(ledger.workflow)
    [snapshot] = list_snapshots(ledger)
    ledger.append(snapshot)
    assert content(ledger.workflow) == before
    assert ledger.workflow.header.replay.snapshot_to == snapshot.folded_to


def test_a_closed_workflow_gets_no_snapshot() -> None:
    ledger = Ledger(CONFIG)
    start = ledger.start()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
    ledger.wait(3 * HOUR_MS, step_ms=HOUR_MS // 4)
    assert list_snapshots(ledger) == []


def test_a_snapshot_and_the_later_events_give_the_same_state_as_a_full_replay() -> None:
    ledger = open_for_long()
    start = ledger.workflow.header.started_offset
    ledger.ended("label", StepStatus.UNKNOWN, workflow_offset=start)
    ledger.did("stock", contract_of("stock"), workflow_offset=start)
    ledger.ledger_start = list_snapshots(ledger)[0].folded_to + 1
    anew = rebuilt(ledger)
    assert content(anew.workflow) == content(ledger.workflow)
    assert anew.incidents().get("start_gone", "CLOSED") == "CLOSED"
    request = WorkflowEvent(
        "w", 0, WorkflowStatus.ROLLBACK_REQUESTED, workflow_offset=start, writer=Party.PERSON, by="ann"
    )
    for each in (ledger, anew):
        each.append(request)
        each.wait(2_000)
    assert anew.commanded() == ledger.commanded()
    assert anew.probes() == ledger.probes()


def test_events_between_a_snapshots_state_and_its_record_are_applied() -> None:
    """A snapshot is as of the moment it was made; what others wrote before it stood on the ledger is behind it."""
    ledger = open_for_long()
    start = ledger.workflow.header.started_offset
    [snapshot] = list_snapshots(ledger)
    ledger.ended("label", StepStatus.UNKNOWN, workflow_offset=start)
    late = ledger.append(dataclasses.replace(snapshot, timestamp_ms=1))
    ledger.ledger_start = snapshot.folded_to + 1
    ledger.entries[late - 2] = dataclasses.replace(ledger.entries[late - 2], value=b"", key=None)  # the first snapshot
    anew = rebuilt(ledger)
    assert content(anew.workflow) == content(ledger.workflow)


def test_a_snapshot_is_ignored_if_the_events_right_after_its_state_have_expired() -> None:
    ledger = open_for_long()
    [snapshot] = list_snapshots(ledger)
    ledger.ledger_start = snapshot.folded_to + 2
    anew = rebuilt(ledger)
    assert anew.incidents() == {"start_gone": "OPEN"}


def test_a_snapshot_whose_rows_are_not_json_is_ignored():
    packed = zlib.compress(json.dumps({"silences": "[0,[]]", "header": '["w",', "steps": [], "contracts": []}).encode())
    ledger = Ledger(CONFIG)
    start = ledger.start()
    ledger.append(Snapshot("w", start, start, packed))
    assembler = SnapshotAssembler(b"w", start)
    assembler.take(ledger.entries[-1])
    assert assembler.newest(0) is None


def test_a_long_workflow_is_snapshotted_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("amends.processors.store.snapshots.PART_BYTES_MAX", 200)
    ledger = open_for_long(steps=20)
    assert len(list_snapshots(ledger)) > 3
    ledger.ledger_start = list_snapshots(ledger)[0].folded_to + 1
    anew = rebuilt(ledger)
    assert content(anew.workflow) == content(ledger.workflow)


@pytest.mark.failure_case("C42")
def test_two_thousand_steps_with_their_arguments_fit_into_a_few_records() -> None:
    ledger = Ledger(CONFIG)
    start = ledger.start(lease_ms=100 * HOUR_MS)
    for number in range(2_000):
        ledger.did(f"pay{number}", PAY, workflow_offset=start, undo_arguments=b'{"id": "pi_%032d"}' % number)
    ledger.wait(HOUR_MS, step_ms=HOUR_MS)
    sizes = [len(snapshot.state) for snapshot in list_snapshots(ledger)]
    assert len(sizes) == 1
    assert max(sizes) < 600_000


@pytest.mark.failure_case("C18")
def test_an_idle_gap_before_the_snapshot_still_counts_after_it() -> None:
    ledger = Ledger(CONFIG)
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=100 * HOUR_MS))
    start = ledger.start()
    ledger.did("pay", PAY, workflow_offset=start)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, workflow_offset=start, lease_ms=4 * HOUR_MS))
    ledger.now_ms += 3 * HOUR_MS  # an outage
    ledger.wait(HOUR_MS // 2, step_ms=HOUR_MS // 4)
    ledger.ledger_start = list_snapshots(ledger)[0].folded_to + 1
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    anew = rebuilt(ledger)
    assert anew.phase == ledger.phase == "RUNNING"
    assert content(anew.workflow) == content(ledger.workflow)


def test_an_undone_step_is_not_undone_again_after_a_snapshot() -> None:
    ledger = open_for_long(steps=1)
    start = ledger.workflow.header.started_offset
    ledger.ended("label", StepStatus.FAILED, workflow_offset=start)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.FAILED, workflow_offset=start))
    ledger.undo("pay0", UndoStatus.STARTED, workflow_offset=start, lease_ms=100 * HOUR_MS)
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    ledger.ledger_start = list_snapshots(ledger)[-1].folded_to + 1
    ledger.undo("pay0", UndoStatus.UNDONE, workflow_offset=start)
    anew = rebuilt(ledger)
    assert anew.phase == ledger.phase == "COMPENSATED"
    assert anew.commanded() == []


def test_an_evicted_workflow_is_replayed_from_its_snapshot() -> None:
    ledger = open_for_long()
    start = ledger.workflow.header.started_offset
    ledger.ended("label", StepStatus.FAILED, workflow_offset=start)
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
    ledger.now_ms += 10 * LEASE_MS
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.HEARTBEAT))
    assert ledger.partition.workflow("w") is None
    ledger.ledger_start = list_snapshots(ledger)[0].folded_to + 1
    ledger.append(
        WorkflowEvent("w", 0, WorkflowStatus.ROLLBACK_REQUESTED, workflow_offset=start, writer=Party.PERSON, by="ann")
    )
    assert [[e[0] for e in command] for command in ledger.commanded()] == [["pay2", "pay1", "pay0"]]


def test_no_event_is_lost_while_it_waits_for_the_search_for_an_expired_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("amends.processors.store.pending_replay.WAITING_MAX", 2)
    ledger = Ledger(CONFIG)
    for _ in range(4):
        ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=100 * HOUR_MS))
    ledger.ledger_start = 2
    ledger.replays = False
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, workflow_offset=1))
    start = ledger.start()
    ledger.did("pay0", PAY, workflow_offset=start)
    ledger.did("pay1", PAY, workflow_offset=start)
    ledger.replays = True
    ledger.look()
    assert [step.step_id for step in ledger.workflow.steps] == ["pay0", "pay1"]


def recalled(ledger: Ledger) -> Ledger:
    """The state built anew from what the ledger still holds, as an engine builds it: it recalls what is carried."""
    anew = Ledger(CONFIG, ledger.now_ms, ledger_start=ledger.ledger_start)
    anew.entries = list(ledger.entries)
    for entry in anew.entries[anew.ledger_start :]:
        anew.partition.recall(entry)
    anew.partition.restored(anew.ledger_start - 1)
    for entry in anew.entries[anew.ledger_start :]:
        anew.partition.apply_record(entry)
        anew.look()
    return anew


def proposed(ledger: Ledger) -> list[object]:
    return [decode(output.value) for output in ledger.partition.timeouts(ledger.now_ms)]


def resumed_between_its_start_and_a_snapshot() -> Ledger:
    """The ledger no longer holds the start of `w`, but where another process resumed it."""
    ledger = Ledger(CONFIG)
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=100 * HOUR_MS))
    start = ledger.start(lease_ms=100 * HOUR_MS)
    ledger.did("pay0", PAY, workflow_offset=start)
    ledger.ledger_start = ledger.start(lease_ms=100 * HOUR_MS)
    ledger.did("pay1", PAY, workflow_offset=start)
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    assert len(list_snapshots(ledger)) == 1
    ledger.did("pay2", PAY, workflow_offset=start)
    return ledger


def test_a_resume_begins_no_new_run_if_the_original_start_has_expired() -> None:
    ledger = resumed_between_its_start_and_a_snapshot()
    start = ledger.workflow.header.started_offset
    anew = recalled(ledger)
    assert content(anew.workflow) == content(ledger.workflow)
    assert anew.workflow.header.started_offset == start < ledger.ledger_start
    assert anew.incidents() == {}
    for each in (ledger, anew):
        each.append(WorkflowEvent("w", 0, WorkflowStatus.FAILED, workflow_offset=start))
    assert anew.commanded() == ledger.commanded() == [[("pay2", 0, 0), ("pay1", 0, 0), ("pay0", 0, 0)]]


@pytest.mark.parametrize("heartbeats", [0, 2])
def test_a_start_rejected_because_of_an_expired_run_hides_no_later_run(heartbeats: int) -> None:
    ledger = Ledger(CONFIG)
    ledger.start()
    ledger.report(WorkflowStatus.FAILED)
    ledger.ledger_start = ledger.start()
    for _ in range(heartbeats):  # its answer is late
        ledger.report(WorkflowStatus.HEARTBEAT)
    ledger.now_ms += CONFIG.grace_ms + 1
    start = ledger.start()
    ledger.started("pay", PAY, workflow_offset=start)
    anew = recalled(ledger)
    assert content(anew.workflow) == content(ledger.workflow)
    assert anew.partition.held() == 1


def test_a_restored_snapshot_sends_nothing_until_the_ledger_is_applied_up_to_it() -> None:
    ledger = resumed_between_its_start_and_a_snapshot()
    [snapshot] = list_snapshots(ledger)
    anew = Ledger(CONFIG, ledger.now_ms)
    for entry in ledger.entries[ledger.ledger_start :]:
        anew.partition.recall(entry)
    anew.partition.restored(ledger.ledger_start - 1)
    for entry in ledger.entries[ledger.ledger_start : snapshot.folded_to]:
        anew.partition.apply_record(entry)
        anew.look()
    outputs = [*anew.sent, *proposed(anew)]
    assert [record for record in outputs if getattr(record, "workflow_id", "w") == "w"] == []


def test_a_preloaded_snapshot_survives_a_failover_before_its_record_is_reached() -> None:
    ledger = resumed_between_its_start_and_a_snapshot()
    anew = Ledger(CONFIG, ledger.now_ms)
    for entry in ledger.entries[ledger.ledger_start :]:
        anew.partition.recall(entry)
    anew.partition.restored(ledger.ledger_start - 1)
    anew.partition.apply_record(ledger.entries[ledger.ledger_start])
    anew.entries = ledger.entries
    anew.crash()
    assert content(anew.workflow) == content(ledger.workflow)


def test_the_idle_gap_between_a_snapshots_state_and_the_ledgers_first_record_counts() -> None:
    ledger = Ledger(CONFIG)
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=100 * HOUR_MS))
    start = ledger.start(lease_ms=HOUR_MS + LEASE_MS)
    ledger.did("pay", PAY, workflow_offset=start)
    ledger.wait(HOUR_MS, step_ms=HOUR_MS // 4)
    [snapshot] = list_snapshots(ledger)
    late = Ledger(CONFIG, ledger.now_ms + 3 * HOUR_MS, [*ledger.entries[:-1]])
    late.ledger_start = snapshot.folded_to + 1
    late.append(snapshot)
    anew = recalled(late)
    anew.look()
    assert [event for event in proposed(anew) if isinstance(event, Timeout)] == []
    assert anew.phase == "RUNNING"
