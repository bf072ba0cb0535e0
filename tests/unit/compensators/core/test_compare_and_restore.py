"""A compare-and-restore undo restores the before-image only over the value that its own call wrote.

The tests cover the comparison, the undo attempt that uses it, and the attempts that the processor grants.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.compensator_harness import CompensatorHarness, entry, run_of
from tests.support.partition_ledger import Ledger, contract_of

from amends.compensators.core.compare_and_restore import compare_with_images
from amends.compensators.core.effects import (
    CallUndo,
    Compare,
    Comparison,
    Inconclusive,
    MatchesAfterImage,
    MatchesBeforeImage,
    MatchesNeitherImage,
    Succeeded,
    Uncertain,
    Wait,
)
from amends.compensators.core.execute_command import decide
from amends.schemas.commands import DeadLetter, Incident, UndoCommand
from amends.schemas.contract import COMPARE, Contract, Idempotency
from amends.schemas.facts import (
    CHANGED_SINCE,
    Decision,
    Failure,
    Party,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowStatus,
)
from amends.schemas.payload.placeholders import Opaque
from amends.schemas.serialization.codec import encode
from amends.tools.step import Step

OTHER = MatchesNeitherImage(Failure(CHANGED_SINCE, "somebody else changed it since"))
BEFORE = MatchesBeforeImage("as before")


# --- what an image says ---------------------------------------------------------------------------------------------


def _step(captured: Any, **more: Any) -> Step:
    return Step("w", "s", "crm.move", "", "k", {"city": "Bonn"}, captured=captured, **more)


def _contract(**more: Any) -> bytes:
    return encode(replace(contract_of("crm.move", undo=Idempotency.NATURAL), captures=True, restores=COMPARE, **more))


@pytest.mark.parametrize(
    ("image", "says"),
    [
        ("Bonn", MatchesAfterImage),
        ("Rome", MatchesBeforeImage),
        ("Kyiv", MatchesNeitherImage),
        (None, MatchesNeitherImage),
    ],
)
def test_the_current_value_matches_the_after_image_the_before_image_or_neither(image: Any, says: type) -> None:
    assert isinstance(compare_with_images(_step("Rome", written="Bonn", written_known=True), _contract(), image), says)


@pytest.mark.parametrize("held", [str, lambda text: [{"city": text}], lambda text: {text: 1}, lambda text: {1: text}])
def test_text_that_looks_the_same_and_is_spelt_otherwise_is_another_value(held: Any) -> None:
    composed, decomposed = held("K\u00f6ln"), held("Ko\u0308ln")
    normalising = _step(decomposed, written=composed, written_known=True)
    assert isinstance(compare_with_images(normalising, _contract(), composed), MatchesAfterImage)
    overwritten = _step("Rome", written=composed, written_known=True)
    assert isinstance(compare_with_images(overwritten, _contract(), decomposed), MatchesNeitherImage)


@pytest.mark.parametrize(
    ("image", "says"),
    [("Rome", MatchesBeforeImage), ("Bonn", MatchesNeitherImage), ("Kyiv", MatchesNeitherImage)],
)
def test_without_an_after_image_only_the_before_image_can_be_recognised(image: str, says: type) -> None:
    comparison = compare_with_images(_step("Rome"), _contract(), image)
    assert isinstance(comparison, says)
    if isinstance(comparison, MatchesNeitherImage):
        assert "what the call wrote is unknown" in comparison.error.message


@pytest.mark.parametrize(
    ("image", "says"), [("Rome", MatchesBeforeImage), ("Bonn", MatchesAfterImage), ("Kyiv", MatchesNeitherImage)]
)
def test_the_declared_write_is_the_after_image_of_an_interrupted_call(image: str, says: type) -> None:
    assert isinstance(compare_with_images(_step("Rome"), _contract(writes="input.city"), image), says)


def test_a_declared_write_that_reads_the_output_needs_the_output() -> None:
    contract = _contract(writes="output.city")
    assert isinstance(compare_with_images(_step("Rome"), contract, "Bonn"), MatchesNeitherImage)
    known = _step("Rome", output={"city": "Bonn"}, output_known=True)
    assert isinstance(compare_with_images(known, contract, "Bonn"), MatchesAfterImage)


def test_a_call_that_changed_nothing_has_nothing_to_undo() -> None:
    assert isinstance(
        compare_with_images(_step("Rome", written="Rome", written_known=True), _contract(), "Rome"), MatchesBeforeImage
    )


def test_values_are_compared_and_not_how_they_are_spelt() -> None:
    step = _step({"a": 1, "b": [1, 2.0]}, written={"a": 2}, written_known=True)
    assert isinstance(compare_with_images(step, _contract(), {"b": [1, 2], "a": 1.0}), MatchesBeforeImage)
    assert isinstance(compare_with_images(step, _contract(), {"b": [2, 1], "a": 1}), MatchesNeitherImage)


def test_a_value_that_was_not_recorded_never_compares_equal() -> None:
    opaque = Opaque("a.Kind", "x" * 64, "text")
    assert isinstance(compare_with_images(_step(opaque), _contract(), opaque), Inconclusive)
    assert isinstance(compare_with_images(_step("Rome"), _contract(), object()), Inconclusive)


# --- what an attempt makes of it ------------------------------------------------------------------------------------


def _played(*shows: Comparison, **more: Any) -> tuple[CompensatorHarness, UndoEvent]:
    given = {"compares": True, **more.pop("entry", {})}
    harness = CompensatorHarness(compares=list(shows), **more)
    harness.play(decide(run_of(entry(**given)), "o1", "me"))
    outcome = harness.written()[-1]
    assert isinstance(outcome, UndoEvent)
    return harness, outcome


def test_an_unchanged_write_is_restored_and_compared_again() -> None:
    harness, outcome = _played(MatchesAfterImage(), BEFORE)
    assert [type(e) for e in harness.effects if isinstance(e, Compare | CallUndo)] == [Compare, CallUndo, Compare]
    assert (outcome.status, outcome.verified, outcome.evidence) == (UndoStatus.UNDONE, True, "as before")


def test_nothing_is_called_if_the_current_value_is_the_before_image() -> None:
    harness, outcome = _played(BEFORE)
    assert (harness.called(), outcome.status, outcome.verified) == ([], UndoStatus.NOTHING_TO_UNDO, True)


def test_after_an_unknown_attempt_the_before_image_means_that_the_undo_took_effect() -> None:
    harness, outcome = _played(BEFORE, entry={"verify_first": True})
    assert (harness.called(), outcome.status, outcome.verified) == ([], UndoStatus.UNDONE, True)


@pytest.mark.failure_case("C29")
def test_another_writers_value_is_not_overwritten_and_goes_to_an_operator() -> None:
    harness, outcome = _played(OTHER)
    assert (harness.called(), outcome.status, outcome.retryable) == ([], UndoStatus.FAILED, False)
    assert outcome.error == OTHER.error


def test_a_failed_read_is_retried() -> None:
    harness, outcome = _played(Inconclusive(Failure("X", "down")))
    assert (harness.called(), outcome.status, outcome.retryable) == ([], UndoStatus.FAILED, True)


def test_a_successful_undo_whose_effect_is_not_visible_is_unknown() -> None:
    harness, outcome = _played(MatchesAfterImage(), calls=lambda _: Succeeded())
    assert (outcome.status, any(isinstance(effect, Wait) for effect in harness.effects)) == (UndoStatus.UNKNOWN, True)
    _, changed = _played(MatchesAfterImage(), OTHER)
    assert changed.status is UndoStatus.UNKNOWN


def test_an_undo_with_an_unknown_outcome_is_left_to_the_next_attempt() -> None:
    _, outcome = _played(MatchesAfterImage(), calls=lambda _: Uncertain(Failure("X", "cut")))
    assert outcome.status is UndoStatus.UNKNOWN


def test_a_tool_with_a_verify_uses_it_after_the_handler() -> None:
    harness, outcome = _played(MatchesAfterImage(), entry={"verify": "tool.s1"})
    assert [type(e) for e in harness.effects].count(Compare) == 1
    assert (outcome.status, outcome.verified) == (UndoStatus.UNDONE, True)


def test_a_comparison_that_takes_half_the_lease_releases_the_attempt() -> None:
    harness, outcome = _played(MatchesAfterImage(), ms_per_clock=250)
    assert (harness.called(), outcome.status) == ([], UndoStatus.RELEASED)


# --- what the processor grants --------------------------------------------------------------------------------------


def _compares(undo: Idempotency = Idempotency.NATURAL, call: Idempotency = Idempotency.NEITHER) -> Contract:
    return replace(contract_of("crm.move", undo=undo, call=call), captures=True, restores=COMPARE)


def _failed(ledger: Ledger, error: str) -> None:
    ledger.undo("move", UndoStatus.STARTED)
    failure = Failure(error, "somebody else changed it since")
    ledger.append(UndoEvent("w", "move", 0, 0, UndoStatus.FAILED, "o", retryable=False, error=failure))


def test_a_command_says_that_its_undo_compares() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("move", _compares())
    ledger.report(WorkflowStatus.FAILED)
    assert [e.compares for c in ledger.of(UndoCommand) for e in c.entries] == [True]


def test_a_changed_value_opens_a_changed_since_incident_with_a_dead_letter() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("move", _compares())
    ledger.report(WorkflowStatus.FAILED)
    _failed(ledger, CHANGED_SINCE)
    assert ledger.incidents() == {"changed_since": "OPEN"}
    (letter,) = ledger.of(DeadLetter)
    assert "somebody else changed it since" in letter.reason
    (incident,) = ledger.of(Incident)
    assert "If the data is right as it is, use `accept-loss`" in incident.detail
    ledger.wait(100_000)
    assert len(ledger.commanded()) == 1
    ledger.resolve("move", Decision.ACCEPT_LOSS, writer=Party.PERSON, version=1)
    assert (ledger.phase, ledger.incidents()) == ("CLOSED_WITH_LOSS", {"changed_since": "CLOSED"})


def test_an_operators_retry_compares_again() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("move", _compares())
    ledger.report(WorkflowStatus.FAILED)
    _failed(ledger, CHANGED_SINCE)
    ledger.resolve("move", Decision.RETRY, writer=Party.PERSON, version=1)
    assert ledger.commanded() == [[("move", 0, 0)], [("move", 1, 0)]]
    ledger.undone("move", generation=1)
    assert (ledger.phase, ledger.incidents()) == ("COMPENSATED", {"changed_since": "CLOSED"})


def test_a_call_of_unknown_outcome_is_compared_and_not_sent_again() -> None:
    for call in (Idempotency.NEITHER, Idempotency.NATURAL, Idempotency.KEY):
        for undo in Idempotency:
            ledger = Ledger()
            ledger.start()
            ledger.started("move", _compares(undo, call))
            ledger.ended("move", StepStatus.UNKNOWN)
            ledger.report(WorkflowStatus.FAILED)
            ledger.wait(5_000)
            assert (ledger.commanded(), ledger.resends()) == ([[("move", 0, 0)]], []), (call, undo)


def test_an_effect_that_lands_after_nothing_was_found_is_compared_again() -> None:
    for call in (Idempotency.NEITHER, Idempotency.KEY):
        for undo in (Idempotency.NATURAL, Idempotency.KEY):
            ledger = Ledger()
            ledger.start()
            ledger.started("move", _compares(undo, call))
            ledger.ended("move", StepStatus.UNKNOWN)
            ledger.report(WorkflowStatus.FAILED)
            ledger.wait(5_000)
            ledger.undo("move", UndoStatus.STARTED)
            ledger.undo("move", UndoStatus.NOTHING_TO_UNDO)
            assert ledger.phase == "COMPENSATED"
            ledger.ended("move", StepStatus.SUCCEEDED)
            assert ledger.commanded()[-1] == [("move", 1, 0)], (call, undo)


def test_an_undo_in_doubt_is_retried_on_any_service_because_it_compares_first() -> None:
    ledger = Ledger()
    ledger.start()
    ledger.did("move", _compares(Idempotency.NEITHER))
    ledger.report(WorkflowStatus.FAILED)
    ledger.undo("move", UndoStatus.STARTED)
    ledger.undo("move", UndoStatus.UNKNOWN)
    ledger.wait(3_000)
    entries = [e for c in ledger.of(UndoCommand) for e in c.entries]
    assert [(e.attempt, e.verify_first) for e in entries] == [(0, False), (1, True)]
