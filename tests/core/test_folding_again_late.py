"""Several instances of one id while one is folded again: when the pass is read, and by whom, changes nothing."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest
from tests.core.ledger import Ledger
from tests.core.test_forgetting import GRACE_MS, PAY, TERMS, forgotten, other_fact, rolled_back, succeeded

from amends.processors import parked
from amends.schemas.commands import UndoCommand, WorkflowEcho
from amends.schemas.facts import Party, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.family import CHILD_STARTED_OFFSET, SINCE_MS


@dataclass(frozen=True)
class Passes:
    """When passes over the ledger are read."""

    when: str

    def hold(self, ledger: Ledger) -> None:
        ledger.refolds = self.when == "at once"

    def read(self, ledger: Ledger) -> None:
        if self.when == "by the next owner":
            ledger.crash()
        ledger.refolds = True
        ledger.look()


@pytest.fixture(params=["at once", "late", "by the next owner", "behind more than memory takes"])
def passes(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Passes:
    if request.param == "behind more than memory takes":
        monkeypatch.setattr(parked, "WAITING_MAX", 0)
    return Passes(request.param)


def late(start: int) -> StepEvent:
    return StepEvent("w", "pay", "p1", 0, StepStatus.SUCCEEDED, "pay", workflow_offset=start)


def echo_of(ledger: Ledger) -> tuple[int, str] | None:
    """Return what the compacted topic holds."""
    last = [e for e in ledger.raw if e.topic == "amends.workflows" and e.key == b"w"][-1]
    echo = [e for e in ledger.of(WorkflowEcho) if e.workflow_id == "w"][-1]
    return None if last.value is None else (echo.workflow_offset, echo.phase.value)


def test_a_start_that_waited_meets_the_instance_of_its_time_though_the_grace_is_over_by_now() -> None:
    ledger = forgotten()
    ledger.refolds = False
    ledger.append(late(0))
    second = ledger.start()
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=second))
    ledger.crash()
    asked = ledger.start()
    ledger.now_ms += GRACE_MS + 1
    other_fact(ledger)
    ledger.refolds = True
    ledger.look()
    echo = [echo for echo in ledger.of(WorkflowEcho) if echo.workflow_id == "w"][-1]
    assert (echo.workflow_offset, echo.answers_offset, echo.phase) == (second, asked, "SUCCEEDED")


def test_a_fact_of_a_later_forgotten_instance_is_not_lost(passes: Passes) -> None:
    ledger = forgotten()
    second = len(ledger.entries)
    forgotten(ledger)
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.append(rolled_back(second))
    passes.read(ledger)
    assert [command.workflow_offset for command in ledger.of(UndoCommand)] == [second]


def test_a_start_behind_the_newest_is_not_overtaken_while_an_older_one_is_folded_again(passes: Passes) -> None:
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


def test_a_refused_start_that_is_placed_again_begins_nothing(passes: Passes) -> None:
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
    assert echo_of(ledger) == (third, "RUNNING")


@pytest.mark.parametrize("undone", [False, True])
def test_an_instance_folded_again_second_knows_of_the_one_that_began_meanwhile(passes: Passes, undone: bool) -> None:
    ledger = forgotten()
    second = len(ledger.entries)
    forgotten(ledger)
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.append(late(second))
    third = ledger.start()
    if undone:
        ledger.append(rolled_back(second))
    passes.read(ledger)
    assert echo_of(ledger) == (third, "RUNNING")


def test_a_child_that_was_refused_stays_so_when_a_waiting_start_supersedes_who_refused_it(passes: Passes) -> None:
    ledger = Ledger(TERMS)
    first = ledger.start(lease_ms=100 * GRACE_MS)
    ledger.now_ms += 2 * GRACE_MS
    at_ms = ledger.now_ms
    family: dict[str, Any] = {"parent_workflow_id": "p", "parent_workflow_offset": 7, "child_started_at_ms": at_ms}
    told = {CHILD_STARTED_OFFSET: "9"}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, attributes=told, **family))  # refused: the id is in use
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=first))
    ledger.now_ms += GRACE_MS
    passes.hold(ledger)
    asks = WorkflowStatus.ROLLBACK_REQUESTED
    ledger.append(WorkflowEvent("w", 0, asks, writer=Party.PARENT, attributes={**told, SINCE_MS: str(at_ms)}, **family))
    ledger.now_ms += 1
    second = ledger.start()
    passes.read(ledger)
    assert echo_of(ledger) == (second, "RUNNING")


@pytest.mark.parametrize("readable", [True, False])
def test_what_names_no_start_and_waits_is_not_lost_when_the_newest_is_opened_again(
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


def test_what_names_no_start_and_was_folded_is_no_stray_afterwards(passes: Passes) -> None:
    ledger = forgotten()
    ledger.ledger_start = len(ledger.entries)
    succeeded(ledger)
    passes.hold(ledger)
    ledger.append(late(0))
    ledger.said(WorkflowStatus.HEARTBEAT)
    ledger.now_ms += GRACE_MS + 1
    ledger.start()
    passes.read(ledger)
    assert ledger.incidents() == {"start_gone": "OPEN"}


def test_a_resume_begins_nothing_while_a_start_that_is_none_is_looked_for(passes: Passes) -> None:
    ledger = Ledger(TERMS)
    start = ledger.start()
    ledger.did("pay", PAY, workflow_offset=start)
    passes.hold(ledger)
    ledger.append(late(1))
    ledger.start(on_existing="resume")
    ledger.append(late(1))
    passes.read(ledger)
    assert echo_of(ledger) == (start, "RUNNING")
