"""Events are delivered at least once, so a duplicate changes nothing."""

from __future__ import annotations

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.schemas.commands import UndoCommand
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import Decision, Party, StepEvent, StepStatus, UndoStatus, WorkflowStatus

NATURAL = contract_of("natural", call=Idempotency.NATURAL)


def undone_by_the_world() -> Ledger:
    ledger = Ledger()
    ledger.start()
    ledger.did("natural", NATURAL)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("natural", UndoStatus.STARTED)
    ledger.undo("natural", UndoStatus.NOTHING_TO_UNDO)
    return ledger


def test_a_repeated_success_is_no_new_effect_where_nothing_was_to_be_undone() -> None:
    ledger = undone_by_the_world()
    ledger.ended("natural", StepStatus.SUCCEEDED)
    assert ledger.phase == "COMPENSATED"
    assert ledger.commanded() == [[("natural", 0, 0)]]


def test_an_end_that_contradicts_a_success_is_no_new_effect() -> None:
    ledger = undone_by_the_world()
    ledger.ended("natural", StepStatus.FAILED)
    assert ledger.phase == "COMPENSATED"
    assert ledger.incidents() == {"contradiction": "OPEN"}


@pytest.mark.failure_case("C6")
def test_a_success_discovered_after_nothing_was_found_is_undone() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.started("natural", NATURAL, attempt="p1")
    ledger.ended("natural", StepStatus.UNKNOWN, attempt="p1")
    ledger.started("natural", NATURAL, attempt="p2")
    ledger.ended("natural", StepStatus.SUCCEEDED, attempt="p2")
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(1_500)
    ledger.undo("natural", UndoStatus.STARTED)
    ledger.undo("natural", UndoStatus.NOTHING_TO_UNDO)
    assert ledger.phase == "COMPENSATED"
    ledger.ended("natural", StepStatus.SUCCEEDED, attempt="p1")
    assert ledger.phase == "TURNED"
    assert ledger.commanded()[-1] == [("natural", 1, 0)]


def test_an_unexecuted_resend_is_uncounted_once_however_often_it_is_reported() -> None:
    keyed = contract_of("keyed", call=Idempotency.KEY)
    ledger = Ledger()
    ledger.start()
    ledger.started("keyed", keyed, undo_arguments=None)
    ledger.ended("keyed", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    for attempt in ("c1", "c2"):
        for status in (StepStatus.STARTED, StepStatus.UNKNOWN if attempt == "c1" else StepStatus.NOT_EXECUTED):
            event = StepEvent("w", "keyed", attempt, 1, status, "keyed", writer=Party.COMPENSATOR)
            ledger.append(event)
    ledger.append(StepEvent("w", "keyed", "c2", 1, StepStatus.NOT_EXECUTED, "keyed", writer=Party.COMPENSATOR))
    assert ledger.step("keyed").reconciliation.resends == 1


def test_an_unexecuted_resend_is_repeated_only_after_the_lane_has_drained() -> None:
    """A command in the lane is void by the STARTED of the one before; one more at once would be void too, for ever."""
    ledger = Ledger()
    ledger.start()
    ledger.started("keyed", contract_of("keyed", call=Idempotency.KEY), undo_arguments=None)
    ledger.ended("keyed", StepStatus.UNKNOWN)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(1_500)
    assert len(ledger.resends()) == 1
    for attempt in ("c1", "c2", "c3"):
        for status in (StepStatus.STARTED, StepStatus.NOT_EXECUTED):
            ledger.append(StepEvent("w", "keyed", attempt, 1, status, "keyed", writer=Party.COMPENSATOR))
    assert len(ledger.resends()) == 1
    ledger.wait(1_500)
    assert ledger.resends()[-1].attempts == ("p1", "c1", "c2", "c3")
    assert len(ledger.resends()) == 2


def sent_again_beside_its_undo(contract: Contract, *, attempts: int) -> Ledger:
    """A sleeper makes the call once more behind the first attempt's start: before or after that took, nobody knows."""
    ledger = Ledger()
    ledger.start()
    ledger.did("natural", contract)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("natural", UndoStatus.STARTED)
    ledger.started("natural", contract, attempt="p2")
    ledger.ended("natural", StepStatus.SUCCEEDED, attempt="p2")
    for attempt in range(1, attempts):
        ledger.undo("natural", UndoStatus.UNKNOWN, attempt=attempt - 1)
        ledger.undo("natural", UndoStatus.STARTED, attempt=attempt)
    ledger.sent.clear()
    ledger.undo("natural", UndoStatus.UNDONE, attempt=attempts - 1)
    ledger.wait(2_000)
    return ledger


@pytest.mark.parametrize("attempts", [1, 2])
def test_a_call_resent_during_its_keyed_undo_is_neither_undone_twice_nor_lost(attempts: int) -> None:
    ledger = sent_again_beside_its_undo(NATURAL, attempts=attempts)
    assert (ledger.commanded(), ledger.incidents()) == ([], {"undo_failed": "OPEN"})
    ledger.resolve("natural", Decision.RETRY, writer=Party.PERSON)
    assert ledger.commanded()[0][0][:2] == ("natural", 1)


def test_a_call_resent_during_its_undo_is_verified_if_the_tool_has_a_verify() -> None:
    ledger = sent_again_beside_its_undo(contract_of("natural", call=Idempotency.NATURAL, verify=True), attempts=1)
    asked = {(entry.generation, entry.verify_first) for run in ledger.of(UndoCommand) for entry in run.entries}
    assert (asked, ledger.incidents()) == ({(1, True)}, {})
