"""How a compensator executes a command: the order of operations and every possible outcome."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from typing import Any

import pytest
from tests.support.compensator_harness import AS_OF, LEASE_MS, CompensatorHarness, entry, probe, resend, run_of

from amends.compensators.core.effects import (
    AskProbe,
    AskVerify,
    AwaitSent,
    CallAnswer,
    CallForward,
    CallUndo,
    Claim,
    Deferred,
    Inconclusive,
    IsStillThere,
    IsUndone,
    LedgerEntry,
    MatchesAfterImage,
    MatchesBeforeImage,
    NotBegun,
    NotDeployed,
    ProbeAnswer,
    ReadBack,
    ReadClock,
    Refused,
    Renew,
    Send,
    Settle,
    Succeeded,
    Uncertain,
    Unreadable,
    Unwritten,
    VerifyAnswer,
    Wait,
    Write,
)
from amends.compensators.core.execute_command import decide
from amends.compensators.core.idempotency_registry import Busy, ClaimRequest, Closing, Done, Ended, State
from amends.schemas.commands import UndoCommand
from amends.schemas.facts import (
    Decision,
    Failure,
    LedgerEvent,
    Party,
    Resolution,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
)
from amends.schemas.keys import digest

ERROR = Failure("RuntimeError", "no")
_ANSWERS: list[tuple[CallAnswer, UndoStatus]] = [
    (Succeeded(), UndoStatus.UNDONE),
    (Succeeded(nothing=True), UndoStatus.NOTHING_TO_UNDO),
    (Refused(ERROR), UndoStatus.FAILED),
    (Refused(ERROR, retryable=True), UndoStatus.FAILED),
    (Uncertain(ERROR), UndoStatus.UNKNOWN),
    (NotBegun("full"), UndoStatus.RELEASED),
    (NotDeployed(ERROR), UndoStatus.FAILED),
    (Deferred("breaker"), UndoStatus.DEFERRED),
]
SETTLED = {
    UndoStatus.UNDONE: State.DONE,
    UndoStatus.NOTHING_TO_UNDO: State.DONE,
    UndoStatus.UNKNOWN: State.IN_DOUBT,
    UndoStatus.FAILED: State.FAILED,
    UndoStatus.RELEASED: State.FAILED,
    UndoStatus.DEFERRED: State.FAILED,
}

BEFORE: dict[str, list[LedgerEvent | None]] = {
    "owned": [],
    "lost": [UndoEvent("w", "s1", 0, 1, UndoStatus.STARTED, "other")],
    "closed": [UndoEvent("w", "s1", 0, 1, UndoStatus.UNDONE, "other")],
    "released": [StepEvent("w", "s9", "a", 0, StepStatus.STARTED, "t")],
    "unreadable": [None],
}


def last_undo(harness: CompensatorHarness) -> UndoEvent:
    event = harness.written()[-1]
    assert isinstance(event, UndoEvent)
    return event


def test_an_undo_is_claimed_started_checked_timed_run_recorded_and_settled_in_this_order() -> None:
    harness = CompensatorHarness()
    report = harness.play(decide(run_of(entry()), "me", "c1"))
    kinds = [type(effect) for effect in harness.effects]
    assert kinds == [Claim, ReadClock, Write, ReadBack, ReadClock, CallUndo, Send, AwaitSent, Settle]
    assert harness.undo_summaries() == ["s1 STARTED", "s1 UNDONE"]
    assert harness.effects[3] == ReadBack(AS_OF + 1, AS_OF + 1)
    assert report is not None
    assert report.ends == (("tool.s1", "UNDONE"),)


@pytest.mark.failure_case("C23")
@pytest.mark.parametrize(("answer", "status"), _ANSWERS, ids=lambda value: str(value)[:24])
def test_each_handler_result_maps_to_one_attempt_outcome(answer: CallAnswer, status: UndoStatus) -> None:
    harness = CompensatorHarness(calls=lambda step: answer)
    harness.play(decide(run_of(entry()), "me", "c1"))
    event = last_undo(harness)
    assert event.status is status
    if isinstance(answer, Refused):
        assert (event.retryable, event.error) == (answer.retryable, ERROR)
    if isinstance(answer, NotDeployed):
        assert event.retryable, "a deployment under way may bring the handler: the budget decides"
    settle = harness.effects[-1]
    assert isinstance(settle, Settle)
    assert settle.state is SETTLED[status]


@pytest.mark.parametrize("registry", ["absent", "busy", "ended", "done", "below", "lease over"])
@pytest.mark.parametrize("before", BEFORE)
def test_the_handler_runs_only_with_a_granted_claim_an_owned_attempt_and_a_fresh_lease(
    registry: str, before: str
) -> None:
    for case in product(
        (0, LEASE_MS // 2 - 1, LEASE_MS // 2),
        (Succeeded(), Uncertain(ERROR)),
        (None, IsUndone(), IsStillThere(), Inconclusive()),
    ):
        _check_when_the_handler_runs(registry, before, *case)


def _check_when_the_handler_runs(
    registry: str, before: str, clock_ms: int, answer: CallAnswer, verify_first: VerifyAnswer | None
) -> None:
    undo = entry(verify=None if verify_first is None else "v", verify_first=verify_first is not None)
    harness = CompensatorHarness(before=BEFORE[before], calls=lambda step: answer, ms_per_clock=clock_ms)
    harness.verifies = [verify_first or IsUndone(), IsUndone()]
    _prepare(harness, registry)
    harness.play(decide(run_of(undo), "me", "c1"))

    goes = registry != "busy"  # what the registry says of ends may be another ledger's: the read back decides
    young = 2 * clock_ms < LEASE_MS and (not isinstance(verify_first, IsStillThere) or 4 * clock_ms < LEASE_MS)
    asks = goes and before == "owned" and 2 * clock_ms < LEASE_MS
    runs = asks and young and (verify_first is None or isinstance(verify_first, IsStillThere))
    assert bool(harness.called()) == runs
    if not goes:
        assert harness.undo_summaries() == []
    elif before in ("lost", "closed", "unreadable"):
        assert harness.undo_summaries() == ["s1 STARTED"], "whoever lost writes nothing more"
    elif before == "released" or not asks:
        assert harness.undo_summaries() == ["s1 STARTED", "s1 RELEASED"]
    else:
        assert sum(event != "s1 STARTED" for event in harness.undo_summaries()) == 1, "an owned attempt has one end"
    for call in (effect for effect in harness.effects if isinstance(effect, CallUndo)):
        assert 0 < call.begin_within_ms <= LEASE_MS // 2
        assert call.end_within_ms - call.begin_within_ms == LEASE_MS // 2


def _prepare(harness: CompensatorHarness, registry: str) -> None:
    attempt = {"below": 0, "ended": 2}.get(registry, 1)
    if registry == "absent":
        return
    lease_ms = 0 if registry == "lease over" else LEASE_MS
    (go,) = harness.registry.claim_now((ClaimRequest("undo-s1-0", attempt, "other", lease_ms),))
    assert not isinstance(go, Busy | Ended | Done)
    if registry == "done":
        closing = Closing(1, UndoStatus.UNDONE, "other", evidence="re_1")
        harness.registry.settle_now("undo-s1-0", attempt, go.fence, State.DONE, closing)


@pytest.mark.failure_case("C27")
def test_stale_registry_entries_from_another_ledger_never_skip_an_undo() -> None:
    """Found by a newcomer: a Redis kept while the ledger was made anew answered "done", and nothing was undone."""
    for registry in ("done", "ended"):
        harness = CompensatorHarness()
        _prepare(harness, registry)
        harness.play(decide(run_of(entry()), "me", "c1"))
        assert harness.called() == ["s1"]
        assert harness.undo_summaries() == ["s1 STARTED", "s1 UNDONE"]


def test_an_undo_that_the_ledger_also_shows_as_done_is_not_repeated() -> None:
    harness = CompensatorHarness(before=BEFORE["closed"])
    _prepare(harness, "done")
    harness.play(decide(run_of(entry()), "me", "c1"))
    assert harness.called() == []


# --- verify ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("answers", "status"),
    [
        ([IsUndone("gone")], UndoStatus.UNDONE),
        ([Inconclusive(ERROR)], UndoStatus.UNKNOWN),
        ([IsStillThere(), IsUndone()], UndoStatus.UNDONE),
        ([IsStillThere(), IsStillThere()], UndoStatus.UNKNOWN),
        ([IsStillThere(), Inconclusive()], UndoStatus.UNKNOWN),
    ],
)
def test_verify_after_the_handler_decides_and_still_there_is_given_time(
    answers: list[VerifyAnswer], status: UndoStatus
) -> None:
    harness = CompensatorHarness(verifies=list(answers))
    harness.play(decide(run_of(entry(verify="v")), "me", "c1"))
    event = last_undo(harness)
    assert (event.status, event.verified) == (status, status is UndoStatus.UNDONE)
    waits = [effect for effect in harness.effects if isinstance(effect, Wait | Renew)]
    assert bool(waits) == isinstance(answers[0], IsStillThere)
    assert harness.called() == ["s1"]


def test_nothing_to_undo_is_verified_too() -> None:
    harness = CompensatorHarness(calls=lambda step: Succeeded(nothing=True), verifies=[IsUndone()])
    harness.play(decide(run_of(entry(verify="v")), "me", "c1"))
    assert (last_undo(harness).status, last_undo(harness).verified) == (UndoStatus.NOTHING_TO_UNDO, True)


@pytest.mark.failure_case("C33")
@pytest.mark.parametrize(
    ("first", "status", "called"),
    [
        (IsUndone(), UndoStatus.UNDONE, False),
        (Inconclusive(), UndoStatus.UNKNOWN, False),
        (IsStillThere(), UndoStatus.UNDONE, True),
    ],
)
def test_after_an_unknown_attempt_the_handler_runs_only_on_still_there(
    first: VerifyAnswer, status: UndoStatus, called: bool
) -> None:
    harness = CompensatorHarness(verifies=[first, IsUndone()])
    harness.play(decide(run_of(entry(verify="v", verify_first=True)), "me", "c1"))
    assert bool(harness.called()) == called
    assert (last_undo(harness).status, last_undo(harness).verified) == (status, status is UndoStatus.UNDONE)


def test_a_failed_handler_is_not_verified() -> None:
    harness = CompensatorHarness(calls=lambda step: Uncertain(ERROR))
    harness.play(decide(run_of(entry(verify="v")), "me", "c1"))
    assert not any(isinstance(effect, AskVerify) for effect in harness.effects)


# --- the ledger out of reach ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("certain", [True, False])
def test_without_an_acknowledged_started_nothing_is_done(certain: bool) -> None:
    harness = CompensatorHarness(unwritten={1: Unwritten(certain)})
    harness.play(decide(run_of(entry()), "me", "c1"))
    assert harness.called() == []
    assert harness.written() == []


def test_an_outcome_is_written_until_it_is_acknowledged() -> None:
    harness = CompensatorHarness(unwritten={2: Unwritten(False), 3: Unwritten(True)})
    harness.play(decide(run_of(entry()), "me", "c1"))
    assert harness.undo_summaries() == ["s1 STARTED", "s1 UNDONE"]
    assert isinstance(harness.effects[-1], Settle)


@pytest.mark.parametrize("at_once", [False, True])
def test_an_attempt_whose_ownership_cannot_be_checked_is_neither_run_nor_released(at_once: bool) -> None:
    harness = CompensatorHarness(reads_back=lambda events: Unreadable("gone"))
    harness.play(decide(run_of(entry("s1"), entry("s2"), at_once=at_once), "me", "c1"))
    assert harness.called() == []
    assert set(harness.undo_summaries()) <= {"s1 STARTED", "s2 STARTED"}


def another_ledger(events: tuple[LedgerEntry, ...]) -> tuple[LedgerEntry, ...]:
    """What stood at these offsets before the ledger was made anew: the same workflow, of another delivery."""
    own = events[-1]
    match own.event:
        case UndoEvent():
            return (*events[:-1], LedgerEntry(own.offset, replace(own.event, owner="somebody")))
        case StepEvent():
            return (*events[:-1], LedgerEntry(own.offset, replace(own.event, attempt="somebody")))
        case _:
            raise AssertionError(own)


@pytest.mark.parametrize("command", [run_of(entry()), resend()], ids=["undo", "resend"])
@pytest.mark.parametrize(
    "shown", [lambda events: (), lambda events: events[:-1], another_ledger], ids=["nothing", "less", "another ledger"]
)
def test_nothing_is_called_unless_the_ownership_check_ends_with_its_own_started_event(command: Any, shown: Any) -> None:
    before = UndoEvent("w", "s7", 0, 1, UndoStatus.STARTED, "other")
    harness = CompensatorHarness(before=[before], reads_back=shown)
    harness.play(decide(command, "me", "c1"))
    assert not any(isinstance(effect, CallUndo | CallForward) for effect in harness.effects)


@pytest.mark.parametrize("command", [run_of(entry()), resend()], ids=["undo", "resend"])
def test_a_command_of_a_ledger_that_was_longer_calls_nothing(command: Any) -> None:
    harness = CompensatorHarness()
    harness.play(decide(replace(command, as_of=AS_OF + 50), "me", "c1"))
    assert not any(isinstance(effect, CallUndo | CallForward) for effect in harness.effects)


# --- runs -----------------------------------------------------------------------------------------------------------

RUN = (entry("s1"), entry("s2"), entry("s3"))
FIRST_ATTEMPTS = tuple(replace(each, attempt=0) for each in RUN)


@pytest.mark.parametrize("at_once", [False, True])
def test_a_batch_undoes_its_members_in_plan_order(at_once: bool) -> None:
    harness = CompensatorHarness()
    harness.play(decide(run_of(*RUN, at_once=at_once), "me", "c1"))
    assert harness.called() == ["s1", "s2", "s3"]
    assert sum(isinstance(effect, ReadBack) for effect in harness.effects) == (1 if at_once else 3)


def _waits_between_handlers(run: UndoCommand) -> list[int]:
    """Return how many handlers had been called each time that outcomes were waited for."""
    harness = CompensatorHarness(compares=[MatchesAfterImage(), MatchesBeforeImage()])
    harness.play(decide(run, "me", "c1"))
    assert harness.called() == ["s1", "s2", "s3"]
    assert [event for event in harness.undo_summaries() if event.endswith("UNDONE")] == [
        "s1 UNDONE",
        "s2 UNDONE",
        "s3 UNDONE",
    ]
    assert sum(isinstance(effect, Settle) for effect in harness.effects) == 3
    kinds = [type(effect) for effect in harness.effects if isinstance(effect, CallUndo | AwaitSent)]
    return [kinds[:index].count(CallUndo) for index, kind in enumerate(kinds) if kind is AwaitSent]


def test_a_batch_started_at_once_waits_for_its_outcomes_once() -> None:
    assert _waits_between_handlers(run_of(*FIRST_ATTEMPTS, at_once=True)) == [3]
    assert _waits_between_handlers(run_of(*FIRST_ATTEMPTS)) == [1, 2, 3]


@pytest.mark.parametrize("looks", [{"verify": "v"}, {"compares": True}], ids=["verifies", "compares"])
def test_the_outcome_of_an_undo_that_checks_external_state_is_written_before_the_next_undo(
    looks: dict[str, Any],
) -> None:
    first, second, third = FIRST_ATTEMPTS
    run = run_of(first, replace(second, **looks), third, at_once=True)
    assert _waits_between_handlers(run) == [2, 3]


def test_of_outcomes_sent_together_those_that_are_not_acknowledged_are_written_again() -> None:
    harness = CompensatorHarness(unwritten={5: Unwritten(False), 7: Unwritten(True)})
    harness.play(decide(run_of(*FIRST_ATTEMPTS, at_once=True), "me", "c1"))
    assert harness.called() == ["s1", "s2", "s3"]
    assert harness.undo_summaries()[3:] == ["s1 UNDONE", "s3 UNDONE", "s2 UNDONE"]
    assert sum(isinstance(effect, Settle) for effect in harness.effects) == 3


@pytest.mark.parametrize("answer", [answer for answer, _ in _ANSWERS[2:]])
def test_the_first_undo_that_does_not_close_ends_the_batch(answer: CallAnswer) -> None:
    harness = CompensatorHarness(calls=lambda step: answer if step == "s2" else Succeeded())
    harness.play(decide(run_of(*RUN), "me", "c1"))
    assert harness.called() == ["s1", "s2"]
    assert not any(event.startswith("s3") for event in harness.undo_summaries())


@pytest.mark.parametrize("answer", [answer for answer, _ in _ANSWERS[2:]])
def test_a_batch_started_at_once_releases_the_owned_members_that_it_did_not_reach(answer: CallAnswer) -> None:
    harness = CompensatorHarness(calls=lambda step: answer if step == "s1" else Succeeded())
    harness.play(decide(run_of(*RUN, at_once=True), "me", "c1"))
    assert harness.called() == ["s1"]
    assert harness.undo_summaries()[-2:] == ["s2 RELEASED", "s3 RELEASED"]
    settled = [effect.state for effect in harness.effects if isinstance(effect, Settle)]
    assert settled[-2:] == [State.FAILED, State.FAILED]


@pytest.mark.parametrize(("at_once", "closed"), list(product((False, True), repeat=2)))
def test_a_batch_continues_past_a_lost_member_only_if_that_is_closed(at_once: bool, closed: bool) -> None:
    events: list[LedgerEvent | None] = [UndoEvent("w", "s1", 0, 1, UndoStatus.STARTED, "other")]
    if closed:
        events.append(UndoEvent("w", "s1", 0, 1, UndoStatus.UNDONE, "other"))
    harness = CompensatorHarness(before=events)
    harness.play(decide(run_of(*RUN, at_once=at_once), "me", "c1"))
    assert harness.called() == (["s2", "s3"] if closed else [])
    assert "s1 RELEASED" not in harness.undo_summaries(), "it is somebody else's"
    if at_once and not closed:
        assert harness.undo_summaries()[-2:] == ["s2 RELEASED", "s3 RELEASED"]


@pytest.mark.parametrize("at_once", [False, True])
def test_a_busy_member_ends_the_batch_and_leaves_the_rest_unclaimed(at_once: bool) -> None:
    harness = CompensatorHarness()
    harness.registry.claim_now((ClaimRequest("undo-s2-0", 1, "other", LEASE_MS),))
    harness.play(decide(run_of(*RUN, at_once=at_once), "me", "c1"))
    assert harness.called() == ["s1"]
    (go,) = harness.registry.claim_now((ClaimRequest("undo-s3-0", 1, "x", LEASE_MS),))
    assert not isinstance(go, Busy)


@pytest.mark.parametrize("at_once", [False, True])
def test_a_member_that_is_done_is_skipped(at_once: bool) -> None:
    harness = CompensatorHarness(before=BEFORE["closed"])
    _prepare(harness, "done")
    harness.play(decide(run_of(*RUN, at_once=at_once), "me", "c1"))
    assert harness.called() == ["s2", "s3"]


def test_a_slow_member_of_a_batch_started_at_once_makes_the_others_release_their_attempts() -> None:
    harness = CompensatorHarness(call_takes_ms=LEASE_MS // 2)
    harness.play(decide(run_of(*RUN, at_once=True), "me", "c1"))
    assert harness.called() == ["s1"]
    assert harness.undo_summaries()[-2:] == ["s2 RELEASED", "s3 RELEASED"]


def test_an_unwritten_member_ends_the_batch_and_later_started_members_are_released() -> None:
    harness = CompensatorHarness(unwritten={2: Unwritten(False)})
    harness.play(decide(run_of(*RUN, at_once=True), "me", "c1"))
    assert harness.called() == ["s1"]
    assert harness.undo_summaries() == ["s1 STARTED", "s3 STARTED", "s1 UNDONE", "s3 RELEASED"]


# --- cut off anywhere, delivered again ------------------------------------------------------------------------------


@pytest.mark.failure_case("C26")
@pytest.mark.parametrize(("at_once", "flush"), list(product((False, True), repeat=2)))
def test_no_handler_runs_twice_after_a_crash_at_any_point_and_a_redelivery(at_once: bool, flush: bool) -> None:
    command = run_of(*RUN, at_once=at_once)
    whole = CompensatorHarness()
    whole.play(decide(command, "first", "c1"))
    for cut in range(1, len(whole.effects)):
        harness = CompensatorHarness()
        harness.play(decide(command, "first", "c1"), cut_after=cut)
        if flush:
            harness.registry.flush()
        for owner in ("second", "third"):
            harness.now_ms += 2 * LEASE_MS
            harness.play(decide(command, owner, "c2"))
        assert len(harness.called()) == len(set(harness.called())), f"cut after {cut}"


@pytest.mark.failure_case("C26", "C27")
def test_two_deliveries_interleaved_in_every_way_run_the_handler_once_with_no_registry_at_all() -> None:
    command = run_of(entry())
    length = 8
    for pattern in product((0, 1), repeat=length):
        harness = CompensatorHarness()
        both = [decide(command, "a", "c1"), decide(command, "b", "c2")]
        answers: list[object] = [None, None]
        for turn in (*pattern, *(0,) * length, *(1,) * length):
            harness.registry.flush()
            try:
                effect = both[turn].send(answers[turn])
            except StopIteration:
                continue
            harness.effects.append(effect)
            answers[turn] = harness.do(effect)
        assert len(harness.called()) == 1, pattern


# --- probes and re-sends --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("decision", [Decision.PRESENT, Decision.ABSENT, Decision.UNKNOWN])
def test_a_probe_takes_no_claim_and_names_the_attempts_that_it_covers(decision: Decision) -> None:
    harness = CompensatorHarness(probes=ProbeAnswer(decision, output_payload=b"x"), unwritten={1: Unwritten(False)})
    harness.play(decide(probe(), "me", "c1"))
    assert [type(effect) for effect in harness.effects] == [AskProbe, Write, Wait, Write]
    (event,) = harness.written()
    assert isinstance(event, Resolution)
    assert (event.decision, event.attempts, event.probe_number) == (decision, ("a1", "a2"), 3)
    assert (event.writer, event.by, event.step_id, event.output_payload) == (Party.COMPENSATOR, "c1", "s1", b"x")


@pytest.mark.parametrize(
    ("answer", "status"),
    [
        (Succeeded(output_payload=b"out", undo_arguments=b"{}"), StepStatus.SUCCEEDED),
        (Refused(ERROR), StepStatus.FAILED),
        (Uncertain(ERROR), StepStatus.UNKNOWN),
        (NotBegun("full"), StepStatus.NOT_EXECUTED),
        (NotDeployed(ERROR), StepStatus.NOT_EXECUTED),
        (Deferred("breaker"), StepStatus.NOT_EXECUTED),
    ],
)
def test_a_resend_is_a_separate_attempt_with_one_outcome(answer: CallAnswer, status: StepStatus) -> None:
    harness = CompensatorHarness(calls=lambda step: answer)
    harness.play(decide(resend(), "me", "c1"))
    assert harness.step_summaries() == ["me STARTED", f"me {status.value}"]
    kinds = [type(effect) for effect in harness.effects]
    assert kinds == [ReadClock, Write, ReadBack, ReadClock, CallForward, Write]
    event = harness.written()[-1]
    assert isinstance(event, StepEvent)
    assert event.writer is Party.COMPENSATOR
    if isinstance(answer, Succeeded):
        assert (event.output_payload, event.undo_arguments) == (b"out", b"{}")


def test_a_resend_that_is_outdated_late_or_unchecked_is_not_executed() -> None:
    moved = StepEvent("w", "s1", "a9", 0, StepStatus.STARTED, "t")
    for harness in (
        CompensatorHarness(before=[moved]),
        CompensatorHarness(ms_per_clock=LEASE_MS // 2),
        CompensatorHarness(reads_back=lambda events: Unreadable("gone")),
    ):
        harness.play(decide(resend(), "me", "c1"))
        assert not any(isinstance(effect, CallForward) for effect in harness.effects)
        assert harness.step_summaries() == ["me STARTED", "me NOT_EXECUTED"]


@pytest.mark.parametrize(("certain", "events"), [(True, []), (False, ["me NOT_EXECUTED"])])
def test_a_resend_whose_started_event_is_unacknowledged_is_not_sent(certain: bool, events: list[str]) -> None:
    harness = CompensatorHarness(unwritten={1: Unwritten(certain)})
    harness.play(decide(resend(), "me", "c1"))
    assert harness.step_summaries() == events


def test_an_outcome_that_the_ledger_rejects_is_written_without_the_result() -> None:
    too_large = Unwritten(certain=True, too_large=True)
    probed = CompensatorHarness(
        probes=ProbeAnswer(Decision.PRESENT, output_payload=b"x", undo_arguments=b"{}"), unwritten={1: too_large}
    )
    probed.play(decide(probe(), "me", "c1"))
    (resolution,) = probed.written()
    assert isinstance(resolution, Resolution)
    assert (resolution.output_payload, resolution.undo_arguments) == (None, b"{}")
    resent = CompensatorHarness(
        calls=lambda step: Succeeded(output_payload=b"out", undo_arguments=b"{}"), unwritten={2: too_large}
    )
    resent.play(decide(resend(), "me", "c1"))
    outcome = resent.written()[-1]
    assert isinstance(outcome, StepEvent)
    assert (outcome.output_payload, outcome.undo_arguments, outcome.payload_digest) == (None, b"{}", digest(b"out"))


def test_every_event_names_workflow_run_key_version_attempt_and_owner() -> None:
    harness = CompensatorHarness()
    command = replace(run_of(entry(attempt=3, generation=2)), traceparent="00-1-2-01")
    harness.play(decide(command, "me", "c1"))
    for event in harness.written():
        assert isinstance(event, UndoEvent)
        assert (event.generation, event.attempt, event.owner, event.workflow_offset) == (2, 3, "me", 7)
        assert event.traceparent == "00-1-2-01"
        assert (event.lease_ms is not None) == (event.status is UndoStatus.STARTED)
