"""With several runs of one workflow id, the result of a replay does not depend on when or where it happens."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any

import pytest
from tests.support.partition_ledger import Entry, Ledger
from tests.unit.processors.state_machine.eviction_builders import (
    CONFIG,
    GRACE_MS,
    PAY,
    forgotten,
    other_event,
    rolled_back,
    succeeded,
)

from amends.processors.state_machine.routing import is_past_grace
from amends.processors.store import pending_replay
from amends.schemas.attributes.calls import FENCE
from amends.schemas.attributes.children import CHILD_STARTED_OFFSET, SINCE_MS
from amends.schemas.commands import Incident, StatusRecord, UndoCommand
from amends.schemas.facts import Party, StepEvent, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus


@dataclass(frozen=True)
class Passes:
    """When passes over the ledger are read."""

    when: str

    def hold(self, ledger: Ledger) -> None:
        ledger.replays = self.when == "at once"

    def read(self, ledger: Ledger) -> None:
        if self.when == "by the next owner":
            ledger.crash()
        ledger.replays = True
        ledger.look()


@pytest.fixture(params=["at once", "late", "by the next owner", "behind more than memory takes"])
def passes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Passes:
    if request.param == "behind more than memory takes":
        monkeypatch.setattr(pending_replay, "WAITING_MAX", 0)
    return Passes(request.param)


def late(start: int) -> StepEvent:
    return StepEvent("w", "pay", "p1", 0, StepStatus.SUCCEEDED, "pay", workflow_offset=start)


def two_forgotten() -> tuple[Ledger, int]:
    """Return a ledger with two forgotten instances of one id, and where the second began."""
    ledger = forgotten()
    second = len(ledger.entries)
    return forgotten(ledger), second


def status_of(ledger: Ledger) -> tuple[int, str] | None:
    """Return what the compacted topic holds."""
    last = [e for e in ledger.raw if e.topic == "amends.workflows" and e.key == b"w"][-1]
    status = [e for e in ledger.of(StatusRecord) if e.workflow_id == "w"][-1]
    return None if last.value is None else (status.workflow_offset, status.phase.value)


def test_a_delayed_start_finds_the_run_of_its_time_although_the_grace_period_has_ended() -> None:
    ledger = forgotten()
    ledger.replays = False
    ledger.append(late(0))
    second = ledger.start()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=second))
    ledger.crash()
    asked = ledger.start()
    ledger.now_ms += GRACE_MS + 1
    other_event(ledger)
    ledger.replays = True
    ledger.look()
    status = [status for status in ledger.of(StatusRecord) if status.workflow_id == "w"][-1]
    assert (status.workflow_offset, status.answers_offset, status.phase) == (second, asked, "SUCCEEDED")


def test_an_event_of_a_later_evicted_run_is_not_lost(passes: Passes) -> None:
    ledger, second = two_forgotten()
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.append(rolled_back(second))
    passes.read(ledger)
    assert [command.workflow_offset for command in ledger.of(UndoCommand)] == [second]


def test_a_start_after_the_newest_run_is_not_overtaken_while_an_older_one_is_replayed(passes: Passes) -> None:
    ledger = forgotten()
    second = len(ledger.entries)
    succeeded(ledger, "stock")
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.now_ms += GRACE_MS + 1
    third = ledger.start()
    ledger.append(rolled_back(second))
    passes.read(ledger)
    assert (ledger.workflow.header.started_offset, ledger.phase) == (third, "RUNNING")


def test_a_rejected_start_that_is_routed_again_begins_no_run(passes: Passes) -> None:
    ledger = forgotten()
    ledger.ledger_start = len(ledger.entries)
    succeeded(ledger)
    passes.hold(ledger)
    ledger.append(late(0))  # its start is gone
    ledger.now_ms += GRACE_MS
    ledger.start()  # within the grace of the second: refused
    ledger.now_ms += 1
    third = ledger.start()
    passes.read(ledger)
    assert status_of(ledger) == (third, "RUNNING")


@pytest.mark.parametrize("undone", [False, True])
def test_a_run_that_is_replayed_second_sees_the_run_that_began_meanwhile(passes: Passes, undone: bool) -> None:
    ledger, second = two_forgotten()
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.append(late(second))
    third = ledger.start()
    if undone:
        ledger.append(rolled_back(second))
    passes.read(ledger)
    assert status_of(ledger) == (third, "RUNNING")


def test_a_rejected_child_stays_rejected_when_a_waiting_start_supersedes_the_blocking_run(passes: Passes) -> None:
    ledger = Ledger(CONFIG)
    first = ledger.start(lease_ms=100 * GRACE_MS)
    ledger.now_ms += 2 * GRACE_MS
    at_ms = ledger.now_ms
    link_fields: dict[str, Any] = {"parent_workflow_id": "p", "parent_workflow_offset": 7, "child_started_at_ms": at_ms}
    told = {CHILD_STARTED_OFFSET: "9"}
    ledger.append(
        WorkflowEvent("w", 0, WorkflowStatus.STARTED, attributes=told, **link_fields)
    )  # refused: the id is in use
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=first))
    ledger.now_ms += GRACE_MS
    passes.hold(ledger)
    asks = WorkflowStatus.ROLLBACK_REQUESTED
    ledger.append(
        WorkflowEvent("w", 0, asks, writer=Party.PARENT, attributes={**told, SINCE_MS: str(at_ms)}, **link_fields)
    )
    ledger.now_ms += 1
    second = ledger.start()
    passes.read(ledger)
    assert status_of(ledger) == (second, "RUNNING")


@pytest.mark.parametrize("readable", [True, False])
def test_a_waiting_event_without_a_start_offset_is_not_lost_when_the_newest_run_reopens(
    passes: Passes, readable: bool
) -> None:
    ledger = forgotten()
    second = len(ledger.entries)
    succeeded(ledger)
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.now_ms += GRACE_MS + 1
    if readable:
        ledger.ended("effect", StepStatus.SUCCEEDED)
    else:
        ledger.append(None, raw=b"rubbish", key=b"w")
    ledger.append(rolled_back(second))
    passes.read(ledger)
    assert ledger.incidents() == {"stray" if readable else "unreadable": "OPEN"}


def test_an_applied_event_without_a_start_offset_does_not_become_an_orphan_later(passes: Passes) -> None:
    ledger = forgotten()
    ledger.ledger_start = len(ledger.entries)
    succeeded(ledger)
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.report(WorkflowStatus.HEARTBEAT)
    ledger.now_ms += GRACE_MS + 1
    ledger.start()
    passes.read(ledger)
    assert ledger.incidents() == {"start_gone": "OPEN"}


def test_a_resume_begins_no_run_while_a_wrong_start_offset_is_searched_for(passes: Passes) -> None:
    ledger = Ledger(CONFIG)
    start = ledger.start()
    ledger.did("pay", PAY, workflow_offset=start)
    passes.hold(ledger)
    ledger.append(late(1))
    ledger.start(on_existing="resume")
    ledger.append(late(1))
    passes.read(ledger)
    assert status_of(ledger) == (start, "RUNNING")


def test_an_orphan_event_is_reported_although_the_replay_later_reopens_its_workflow(passes: Passes) -> None:
    ledger = forgotten()
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.report(WorkflowStatus.HEARTBEAT)
    ledger.append(rolled_back(0))
    passes.read(ledger)
    assert ledger.incidents() == {"stray": "OPEN"}


@pytest.mark.parametrize(("asked_for", "phase"), [("20", "TURNED"), ("15", "RUNNING")])
def test_a_child_passes_no_fence_while_a_request_that_may_concern_it_waits(
    passes: Passes, asked_for: str, phase: str
) -> None:
    """Seen by the simulation (seed 117442914): it was told to go on, and made a call that can't be undone."""
    ledger = Ledger(CONFIG)
    of: dict[str, Any] = {"parent_workflow_id": "p", "parent_workflow_offset": 7, "child_started_at_ms": ledger.now_ms}
    started, asks = WorkflowStatus.STARTED, WorkflowStatus.ROLLBACK_REQUESTED
    start = ledger.append(WorkflowEvent("w", 0, started, attributes={CHILD_STARTED_OFFSET: "11"}, **of))
    passes.hold(ledger)
    ledger.append(WorkflowEvent("w", 0, asks, writer=Party.PARENT, attributes={CHILD_STARTED_OFFSET: asked_for}, **of))
    resumes = {CHILD_STARTED_OFFSET: "20", "on_existing": "resume"}
    ledger.append(WorkflowEvent("w", 0, started, attributes=resumes, **of))
    call = ledger.started("wire", PAY, workflow_offset=start, attributes={FENCE: "strict"})
    passes.read(ledger)
    assert {status.phase.value for status in ledger.of(StatusRecord) if status.folded_to >= call} == {phase}


# --- any ledger -------------------------------------------------------------------------------------------------------

LEDGERS = 600
HAPPENS = {"start": 4, "success": 4, "late": 3, "turn": 1, "undone": 1, "stray": 1, "time": 4, "other": 2}
"""What is written next, and how often."""


def _lives_of_one_id(chance: Random) -> Ledger:
    """Return a ledger of which every pass was read at once."""
    ledger = Ledger(CONFIG)
    starts = [ledger.start(lease_ms=1_000 * GRACE_MS)]
    for what in chance.choices(list(HAPPENS), list(HAPPENS.values()), k=chance.randint(4, 22)):
        named = chance.choice(starts)
        match what:
            case "start":
                at = ledger.start(lease_ms=1_000 * GRACE_MS, on_existing=chance.choice(("resume", "refuse")))
                if ledger.workflow.header.started_offset == at:
                    starts.append(at)
                    ledger.started(f"pay{at}", PAY, workflow_offset=at)
                    ledger.ended(f"pay{at}", StepStatus.SUCCEEDED, workflow_offset=at)
            case "success":
                ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=starts[-1]))
            case "late":
                ledger.append(WorkflowEvent("w", 0, WorkflowStatus.HEARTBEAT, workflow_offset=named))
            case "turn":
                ledger.append(rolled_back(named))
            case "undone" if named:
                ledger.undo(f"pay{named}", UndoStatus.UNDONE, workflow_offset=named)
            case "stray":
                ledger.report(WorkflowStatus.HEARTBEAT)
            case "time":
                ledger.now_ms += chance.choice((GRACE_MS // 2, GRACE_MS + 1))
            case _:
                other_event(ledger)
    return ledger


def _applied_with_mishaps(entries: list[Entry], chance: Random) -> Ledger:
    """Apply the same records while passes take their time and owners die."""
    ledger, stretch = Ledger(CONFIG, replays=False), None
    reads, dies = chance.choice((0.0, 0.1, 0.3)), chance.choice((0.0, 0.1, 0.3))
    for entry in entries:
        ledger.now_ms = entry.appended_at_ms
        ledger.append(None, raw=entry.value, key=entry.key)
        if chance.random() < dies:
            ledger.crash(checkpoint=chance.random() < 0.7)
            stretch = None
        stretch = stretch or (ledger.partition.next_replay() if chance.random() < 0.5 else None)
        if stretch is not None and (chance.random() < reads or entry is entries[-1]):
            for each in ledger.entries[stretch.from_offset : stretch.to_offset + 1]:
                stretch.take(each)
            ledger.partition.finish_replay(stretch)
            stretch = None
    ledger.replays = True
    ledger.look()
    return ledger


def _outcome(ledger: Ledger) -> tuple[object, ...]:
    """Return all but what is past its grace, which may or may not have been dropped: state, status and incidents."""
    slots, at_ms = ledger.partition._slots, ledger.entries[-1].appended_at_ms
    held = (slots.hot(slot) for slot in slots.of(b"w"))
    state = {w.header.started_offset: (w.header, w.steps) for w in held if not is_past_grace(w, at_ms, GRACE_MS)}
    status = status_of(ledger)
    incidents = {incident.incident_id: incident.state.value for incident in ledger.of(Incident)}
    return (
        state,
        status if status and status[0] in state else None,
        {id for id, record in incidents.items() if record == "OPEN"},
    )


@pytest.mark.slow
def test_state_depends_only_on_the_ledger_and_not_on_the_timing_of_replays(monkeypatch: pytest.MonkeyPatch) -> None:
    for seed in range(LEDGERS):
        chance = Random(seed)
        monkeypatch.setattr(pending_replay, "WAITING_MAX", chance.choice((1_000, 1, 0)))
        at_once = _lives_of_one_id(chance)
        assert _outcome(_applied_with_mishaps(at_once.entries, chance)) == _outcome(at_once), f"seed {seed}"
