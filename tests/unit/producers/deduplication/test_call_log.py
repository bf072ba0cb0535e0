"""Which step a call belongs to when its STARTED event was never acknowledged."""

from __future__ import annotations

from dataclasses import replace

import pytest

from amends.producers.deduplication.call_log import CallLog
from amends.producers.model.effects import Admit, AdmitAgain, Admitted, Pending, Recorded, StatusView
from amends.producers.model.savepoints import LedgerPosition
from amends.schemas.commands import EndedEpoch, Phase
from amends.schemas.contract import CallTerms, Contract, Effect, Idempotency
from amends.schemas.facts import StepEvent, StepStatus

CONTRACT = Contract("shop.charge", Effect.COMPENSABLE, call=CallTerms(Idempotency.KEY))
RUNNING = StatusView(0, 0, Phase.RUNNING)


def admitted(book: CallLog, status: StatusView, attempt: str) -> Admitted:
    found = book.admit(Admit(CONTRACT, "charge 1", "the charge", False, status), attempt, 0)
    assert isinstance(found, Admitted)
    return found


def noted(book: CallLog, call: Admitted, status: StepStatus, epoch: int = 0) -> StepEvent:
    event = StepEvent("w", call.step_id, call.attempt, epoch, status, "shop.charge", call_id=call.call_id)
    book.note(event)
    return event


def test_a_call_that_ended_before_a_savepoint_is_not_marked_by_a_rollback_to_it() -> None:
    """Its intent may stand on the ledger though nobody said so; but it stands before the savepoint."""
    book = CallLog("w")
    noted(book, admitted(book, RUNNING, "a/1"), StepStatus.NOT_EXECUTED)  # no acknowledgement came
    again = admitted(book, RUNNING, "a/2")
    started = noted(book, again, StepStatus.STARTED)
    book.record_position(started, 7)
    noted(book, again, StepStatus.SUCCEEDED)
    book.keep_savepoint("paid", LedgerPosition(0, 9))
    rolling_back = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 9),))
    met = book.admit(Admit(CONTRACT, "charge 1", "the charge", False, rolling_back), "a/3", 0)
    assert isinstance(met, Recorded)
    assert met.step_id == again.step_id


def test_a_call_that_ended_after_the_savepoint_is_marked_wherever_its_intent_is() -> None:
    book = CallLog("w")
    book.keep_savepoint("begun", LedgerPosition(0, 3))
    first = admitted(book, RUNNING, "a/1")
    noted(book, first, StepStatus.NOT_EXECUTED)
    book.keep_savepoint("tried", LedgerPosition(0, 9))
    rolling_back = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 3),))
    assert admitted(book, rolling_back, "a/2").step_id != first.step_id


def test_a_call_that_another_process_gave_up_is_answered_from_the_local_step() -> None:
    """Where each send is a step of its own, that of the other one is newer, and has no effect."""
    neither = replace(CONTRACT, call=CallTerms(Idempotency.NEITHER))
    asked = Admit(neither, "charge 1", "the charge", False, RUNNING)
    book = CallLog("w")
    mine = book.admit(asked, "a/1", 0)
    assert isinstance(mine, Admitted)
    book.record_position(noted(book, mine, StepStatus.STARTED), 7)
    noted(book, mine, StepStatus.SUCCEEDED)
    theirs = StepEvent("w", "theirs", "b/1", 0, StepStatus.STARTED, "shop.charge", call_id="the charge")
    gave_up = replace(theirs, status=StepStatus.NOT_EXECUTED)
    book.remember(((9, theirs), (10, gave_up)))
    met = book.admit(asked, "a/2", 0)
    assert isinstance(met, Recorded)
    assert met.step_id == mine.step_id


def test_a_kept_call_is_found_although_another_process_repeated_it_and_was_rolled_back() -> None:
    """Seen by the simulation (seed 1284807): it was done once more, beside what stood before the savepoint."""
    book = CallLog("w")
    mine = admitted(book, RUNNING, "a/1")
    book.record_position(noted(book, mine, StepStatus.STARTED), 7)
    noted(book, mine, StepStatus.SUCCEEDED)
    theirs = StepEvent("w", "theirs", "b/1", 1, StepStatus.STARTED, "shop.charge", call_id="the charge")
    book.remember(((12, theirs), (13, replace(theirs, status=StepStatus.SUCCEEDED))))
    rolling_back = replace(RUNNING, epoch=2, turns=(EndedEpoch(0, 9), EndedEpoch(1, 9)))
    met = book.admit(Admit(CONTRACT, "charge 1", "the charge", False, rolling_back), "a/2", 0)
    assert isinstance(met, Recorded)
    assert met.step_id == mine.step_id


@pytest.mark.parametrize(("after_ms", "made"), [(999, True), (1_000, False)])
def test_a_key_that_another_process_used_and_that_has_expired_is_not_reused(after_ms: int, made: bool) -> None:
    """Seen by the simulation (seed 1320364): who resumed had read on to before the other's intent only, and its call
    was a second effect of one step, of which one was undone."""
    aging = replace(CONTRACT, call=CallTerms(Idempotency.KEY, key_ttl_ms=1_500, lease_ms=500))
    asked = Admit(aging, "charge 1", "the charge", False, RUNNING)
    book = CallLog("w")
    mine = book.admit(asked, "b/1", 5_000 + after_ms)
    assert isinstance(mine, Admitted)
    book.record_position(noted(book, mine, StepStatus.STARTED), 20)
    theirs = StepEvent("w", mine.step_id, "a/1", 0, StepStatus.STARTED, "shop.charge", call_id="charge 1")
    theirs = replace(theirs, timestamp_ms=5_000)
    book.remember(((9, theirs), (10, replace(theirs, status=StepStatus.UNKNOWN))))
    found = book.admit_again(AdmitAgain(asked, mine, 20, 5_000 + after_ms))
    assert isinstance(found, Admitted if made else Pending)


def test_a_call_that_only_appears_marked_follows_the_processors_status() -> None:
    """Seen by the simulation (seeds 8179586, 9131929): a call that stood before a savepoint was sent again behind it,
    which added nothing, and was made anew after a turn to there: two effects of one call, and one was the agent's."""
    book = CallLog("w")
    first = admitted(book, RUNNING, "a/1")
    book.record_position(noted(book, first, StepStatus.STARTED), 7)
    noted(book, first, StepStatus.UNKNOWN)  # its remote did it, as the ledger has heard by now
    book.keep_savepoint("paid", LedgerPosition(0, 9))
    again = admitted(book, RUNNING, "a/2")
    assert again.step_id == first.step_id
    book.record_position(noted(book, again, StepStatus.STARTED), 12)
    noted(book, again, StepStatus.SUCCEEDED)
    rolling_back = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 9),))
    asked = Admit(CONTRACT, "charge 1", "the charge", False, rolling_back)
    spared = book.admit(replace(asked, status=replace(rolling_back, spared=frozenset({first.step_id}))), "a/3", 0)
    assert isinstance(spared, Recorded)
    assert spared.step_id == first.step_id
    anew = book.admit(asked, "a/3", 0)
    assert isinstance(anew, Admitted)
    assert anew.step_id != first.step_id


def test_two_processes_derive_the_same_step_id_for_a_call_whose_intent_neither_saw() -> None:
    """Seen by the simulation (seed 8210819): who had given the call up knew that it stood, if at all, behind the
    savepoint; who read only that it had been given up did not, and sent again what the other made anew."""
    mine, theirs = CallLog("w"), CallLog("w")
    first = admitted(mine, RUNNING, "a/1")
    gave_up = noted(mine, first, StepStatus.NOT_EXECUTED)
    theirs.remember(((12, gave_up),))
    rolling_back = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 9),))
    names = {admitted(book, rolling_back, f"{number}/2").step_id for number, book in enumerate((mine, theirs))}
    assert len(names) == 1
    assert names != {first.step_id}


@pytest.mark.parametrize(("read", "made"), [(b"before", True), (b"what the other wrote", False)])
def test_a_call_whose_capture_may_have_read_the_effect_of_another_process_is_not_made(read: bytes, made: bool) -> None:
    """Seen by the simulation (seed 8365777): to its remote both are one call, but what this one read before it would be
    put back by the undo."""
    reads = replace(CONTRACT, captures=True)
    asked = Admit(reads, "put 1", "the row", False, RUNNING)
    book = CallLog("w")
    mine = book.admit(asked, "b/1", 0)
    assert isinstance(mine, Admitted)
    started = replace(noted(book, mine, StepStatus.STARTED), captured=read)
    book.started(started)
    book.record_position(started, 20)
    theirs = StepEvent("w", mine.step_id, "a/1", 0, StepStatus.STARTED, "shop.charge", call_id="the row")
    book.remember(((9, replace(theirs, captured=b"before")), (10, replace(theirs, status=StepStatus.UNKNOWN))))
    found = book.admit_again(AdmitAgain(asked, mine, 20, 0))
    assert isinstance(found, Admitted if made else Pending)
    book.note(replace(started, status=StepStatus.NOT_EXECUTED))
    again = book.admit(asked, "b/2", 0)
    assert isinstance(again, Admitted)
    assert again.captured == b"before"


def test_an_intent_redelivered_after_a_savepoint_keeps_its_original_position() -> None:
    """Seen by the simulation (seed 604065): who resumed after a turn to the savepoint made the call once more."""
    before = CallLog("w")
    call = admitted(before, RUNNING, "a/1")
    started, ended = noted(before, call, StepStatus.STARTED), noted(before, call, StepStatus.SUCCEEDED)
    book = CallLog("w")
    book.remember(((5, started), (6, ended), (18, started)))
    rolling_back = replace(RUNNING, epoch=1, turns=(EndedEpoch(0, 7),))
    met = book.admit(Admit(CONTRACT, "charge 1", "the charge", False, rolling_back), "b/1", 0)
    assert isinstance(met, Recorded)
    assert met.step_id == call.step_id
