"""An undo's retry time limit runs from its first counted attempt, in ledger time."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.support.partition_ledger import Ledger, contract_of

from amends.processors.model.state.undo import UndoState
from amends.schemas.commands import DeadLetter, UndoCommand
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import ACCEPTED, Decision, Failure, Party, UndoEvent, UndoStatus, WorkflowStatus

WITHIN_MS = 10_000


def pay(*, within_ms: int | None = WITHIN_MS, backoff_ms: int = 100, **given: object) -> Contract:
    made = contract_of("pay", attempts_max=1_000, **given)  # type: ignore[arg-type]
    assert made.undo is not None
    return replace(made, undo=replace(made.undo, retry_within_ms=within_ms, backoff_ms=backoff_ms))


def rolling_back(contract: Contract) -> Ledger:
    ledger = Ledger()
    ledger.start()
    ledger.did("pay", contract)
    ledger.report(WorkflowStatus.FAILED)
    return ledger


def tries(ledger: Ledger, status: UndoStatus = UndoStatus.FAILED) -> None:
    """Carry out the attempt that is granted."""
    undo = ledger.step("pay").undo
    assert undo is not None
    ledger.undo("pay", UndoStatus.STARTED, generation=undo.generation, attempt=undo.attempt)
    ledger.undo("pay", status, generation=undo.generation, attempt=undo.attempt)


def state(ledger: Ledger) -> UndoState:
    undo = ledger.step("pay").undo
    assert undo is not None
    return undo.state


@pytest.mark.parametrize("ends", [UndoStatus.FAILED, UndoStatus.UNKNOWN])
def test_an_undo_is_given_up_on_when_its_time_is_over_however_many_attempts_are_left(ends: UndoStatus) -> None:
    ledger = rolling_back(pay())
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DUE, "what nobody tried has spent no time"
    first_at_ms = ledger.now_ms
    while state(ledger) is UndoState.DUE and ledger.now_ms < first_at_ms + WITHIN_MS * 2:
        tries(ledger, ends)
        ledger.wait(2_000, until=lambda: state(ledger) is not UndoState.DUE)
    assert state(ledger) is UndoState.DEAD
    assert ledger.now_ms <= first_at_ms + WITHIN_MS
    assert ledger.incidents() == {"undo_failed": "OPEN"}
    (letter,) = ledger.of(DeadLetter)
    assert "the time allowed for retries ended after " in letter.reason


def test_an_undo_whose_next_try_would_be_after_the_deadline_is_given_up_at_once() -> None:
    ledger = rolling_back(pay(backoff_ms=WITHIN_MS))
    tries(ledger)
    assert state(ledger) is UndoState.DEAD


def test_a_waiting_undo_is_given_up_at_the_deadline_and_not_started_afterwards() -> None:
    ledger = rolling_back(pay())
    tries(ledger)
    at_ms = ledger.now_ms
    ledger.wait(WITHIN_MS * 2, until=lambda: state(ledger) is UndoState.DEAD)  # no compensator is there
    assert ledger.now_ms - at_ms <= WITHIN_MS + 1_000
    attempts = len(ledger.of(UndoCommand))
    ledger.wait(WITHIN_MS)
    assert len(ledger.of(UndoCommand)) == attempts


def test_an_attempt_under_way_at_the_end_may_still_undo_it() -> None:
    ledger = rolling_back(pay())
    tries(ledger)
    ledger.undo("pay", UndoStatus.STARTED, attempt=1, lease_ms=WITHIN_MS * 3)
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.OPEN
    ledger.undo("pay", UndoStatus.UNDONE, attempt=1)
    assert ledger.phase == "COMPENSATED"


def test_an_operators_retry_restarts_the_time_limit() -> None:
    ledger = rolling_back(pay())
    tries(ledger)
    ledger.wait(WITHIN_MS * 2)
    ledger.resolve("pay", Decision.RETRY, writer=Party.PERSON, version=1)
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DUE
    tries(ledger)
    assert state(ledger) is UndoState.DUE
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DEAD


def test_the_time_limit_restarts_after_an_accepted_attempt() -> None:
    contract = pay(verify=True)
    assert contract.undo is not None
    ledger = rolling_back(replace(contract, undo=replace(contract.undo, accepted_ms=WITHIN_MS * 3)))
    tries(ledger)
    ledger.undo("pay", UndoStatus.STARTED, attempt=1)
    taken = Failure(ACCEPTED, "202")
    ledger.append(UndoEvent("w", "pay", 0, 1, UndoStatus.UNKNOWN, "o", error=taken))
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DUE, "the remote is at it"
    ledger.wait(WITHIN_MS)
    tries(ledger, UndoStatus.UNKNOWN)
    assert state(ledger) is UndoState.DUE
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DEAD


def test_the_time_survives_a_crash() -> None:
    ledger = rolling_back(pay())
    tries(ledger)
    before = ledger.step("pay")
    ledger.crash()
    assert ledger.step("pay") == before
    ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DEAD


def test_without_a_time_only_attempts_count() -> None:
    ledger = rolling_back(pay(within_ms=None, undo=Idempotency.NATURAL))
    for _ in range(5):
        tries(ledger, UndoStatus.UNKNOWN)
        ledger.wait(WITHIN_MS * 2)
    assert state(ledger) is UndoState.DUE


@pytest.mark.parametrize("is_taken", [False, True], ids=["unanswered", "taken for later"])
def test_an_operators_retry_waits_for_a_non_idempotent_undo_that_may_still_land(is_taken: bool) -> None:
    contract = contract_of("pay", undo=Idempotency.NEITHER, verify=True, attempts_max=1)
    assert contract.undo is not None
    ledger = rolling_back(contract)
    ledger.undo("pay", UndoStatus.STARTED)
    heard = Failure(ACCEPTED if is_taken else "TimeoutError", "")
    ledger.append(UndoEvent("w", "pay", 0, 0, UndoStatus.UNKNOWN, "o", error=heard))
    lands_until_ms = ledger.now_ms + (contract.undo.accepted_ms if is_taken else contract.undo.settle_ms)
    if is_taken:
        tries(ledger)
    assert state(ledger) is UndoState.DEAD
    sent = len(ledger.of(UndoCommand))
    ledger.resolve("pay", Decision.RETRY, writer=Party.PERSON, version=1)
    assert len(ledger.of(UndoCommand)) == sent
    ledger.wait(lands_until_ms - ledger.now_ms + 1_000, until=lambda: len(ledger.of(UndoCommand)) > sent)
    assert len(ledger.of(UndoCommand)) > sent
    assert ledger.now_ms >= lands_until_ms
