"""Rollbacks to a savepoint: which steps are marked for compensation, for how long, and what continues meanwhile."""

from __future__ import annotations

import pytest
from tests.support.older_rows import encode_older_header
from tests.support.partition_ledger import LEASE_MS, Ledger, contract_of

from amends.processors.model.state.header import Header, RollbackDetails, StoredRollback
from amends.processors.store.changelog import decode_header, encode_header
from amends.schemas.attributes.workflows import BEHIND
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import Effect, Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import Around, Policy, encode_policy

CHARGE = contract_of("charge")
BOOK = contract_of("book")
PROBED = contract_of("probed", probe=True)


@pytest.fixture
def ledger() -> Ledger:
    return Ledger()


def paid_then_booked(ledger: Ledger) -> None:
    """A call, a savepoint, and a call after it."""
    ledger.start()
    ledger.did("charge", CHARGE)
    ledger.savepoint("paid")
    ledger.did("book", BOOK)


def test_only_what_came_after_the_savepoint_is_undone(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    assert (ledger.phase, ledger.workflow.header.epoch) == ("RUNNING", 1)
    assert ledger.commanded() == [[("book", 0, 0)]]
    ledger.undone("book")
    ledger.wait(5_000)
    assert ledger.phase == "RUNNING"
    assert ledger.step("charge").undo is None
    assert "back to savepoint 'paid'" in ledger.workflow.header.rollback.reason


def test_a_rollback_request_in_an_ended_epoch_gets_the_status_as_of_that_request(ledger: Ledger) -> None:
    """Seen by the simulation (seed 6008088): two processes of one workflow went back to one savepoint. The second heard
    of the first one's rollback, and was told that its own call had been undone, which came between the two."""
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.undone("book")
    ledger.did("late", BOOK)
    asked_at = ledger.undo_to("paid")
    told = ledger.of(StatusRecord)[-1]
    assert (told.epoch, told.folded_to, told.open_undos) == (1, asked_at, 1)


def test_a_workflow_undone_to_a_savepoint_goes_on_and_succeeds(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.undone("book")
    ledger.did("book-again", BOOK, epoch=1)
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    assert ledger.phase == "SUCCEEDED"
    assert len(ledger.commanded()) == 1


def test_a_savepoint_that_is_redelivered_after_later_calls_keeps_its_position(ledger: Ledger) -> None:
    """Events come at least once: what was called between the two would stand, and its agent believe it undone."""
    ledger.start()
    ledger.did("charge", CHARGE)
    taken = WorkflowEvent("w", 0, WorkflowStatus.SAVEPOINT, savepoint="paid", attributes={BEHIND: "2"})
    for _ in range(2):  # a client that recovers: nothing stands between
        ledger.append(taken)
    ledger.did("book", BOOK)
    ledger.append(taken)
    ledger.undo_to("paid")
    assert ledger.commanded() == [[("book", 0, 0)]]


def test_a_savepoint_that_is_taken_again_moves_to_the_latest_position(ledger: Ledger) -> None:
    ledger.start()
    at = ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SAVEPOINT, savepoint="paid", attributes={BEHIND: "0"}))
    ledger.did("charge", CHARGE)
    again = {BEHIND: str(at + 2)}
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.SAVEPOINT, savepoint="paid", attributes=again))
    ledger.did("book", BOOK)
    ledger.undo_to("paid")
    assert ledger.commanded() == [[("book", 0, 0)]]


def beats_for(ledger: Ledger, instance: str, ms: int, *, epoch: int) -> None:
    for _ in range(ms * 4 // LEASE_MS):
        beat = WorkflowEvent("w", epoch, WorkflowStatus.HEARTBEAT, instance=instance, lease_ms=LEASE_MS)
        ledger.append(beat)
        ledger.wait(LEASE_MS // 4)


def test_an_agent_that_has_not_seen_its_new_epoch_is_alive(ledger: Ledger) -> None:
    """It has asked for the undoing, and the processor, which was down, tells it late."""
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, agent_id="a", instance="p1", lease_ms=LEASE_MS))
    ledger.did("charge", CHARGE)
    ledger.savepoint("paid")
    ledger.undo_to("paid")
    beats_for(ledger, "p1", 3 * LEASE_MS, epoch=0)
    assert ledger.phase == "RUNNING"


def test_a_non_owners_heartbeats_in_an_ended_epoch_do_not_keep_the_workflow_alive(ledger: Ledger) -> None:
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, agent_id="a", instance="p1", lease_ms=LEASE_MS))
    ledger.savepoint("begun")
    ledger.undo_to("begun")
    beats_for(ledger, "p0", 3 * LEASE_MS, epoch=0)
    assert ledger.phase == "COMPENSATED"


@pytest.mark.parametrize("sent", [True, False])
def test_a_zombies_repeat_of_a_call_from_before_the_savepoint_does_not_get_it_undone(
    ledger: Ledger, sent: bool
) -> None:
    keyed = contract_of("charge", call=Idempotency.KEY)
    ledger.start()
    ledger.did("charge", keyed)
    ledger.savepoint("paid")
    ledger.did("book", BOOK)
    ledger.undo_to("paid")
    ledger.undone("book")
    if sent:
        ledger.started("charge", keyed, attempt="zombie")
    ledger.ended("charge", StepStatus.NOT_EXECUTED, attempt="zombie")
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    assert ledger.phase == "SUCCEEDED"
    assert ledger.step("charge").undo is None


@pytest.mark.parametrize("sent", [True, False])
def test_the_status_names_a_kept_step_that_was_resent_after_the_savepoint(ledger: Ledger, sent: bool) -> None:
    keyed = contract_of("charge", call=Idempotency.KEY)
    ledger.start()
    ledger.did("charge", keyed)
    ledger.savepoint("paid")
    ledger.undo_to("paid")
    assert ledger.of(StatusRecord)[-1].spared == ()
    if sent:
        ledger.started("charge", keyed, attempt="zombie")
    ledger.ended("charge", StepStatus.NOT_EXECUTED, attempt="zombie")
    told = ledger.of(StatusRecord)[-1]
    assert told.spared == (ledger.step("charge").step_id,)
    ledger.did("book", BOOK, epoch=1)
    assert ledger.of(StatusRecord)[-1] is told
    ledger.report(WorkflowStatus.FAILED, epoch=1)
    assert ledger.of(StatusRecord)[-1].spared == ()


@pytest.mark.parametrize("written", [True, False])
def test_the_status_names_a_kept_step_with_an_unacknowledged_intent(ledger: Ledger, written: bool) -> None:
    """Seen by the simulation (seed 113568562): without an acknowledgement the intent may stand behind the savepoint."""
    keyed = contract_of("charge", call=Idempotency.KEY)
    ledger.start()
    ledger.started("charge", keyed)
    if written:
        ledger.started("charge", keyed, attempt="unacknowledged")
    ledger.ended("charge", StepStatus.NOT_EXECUTED, attempt="unacknowledged")
    ledger.ended("charge", StepStatus.SUCCEEDED)
    ledger.savepoint("paid")
    ledger.undo_to("paid")
    assert ledger.of(StatusRecord)[-1].spared == (ledger.step("charge").step_id,)


@pytest.mark.failure_case("C14")
def test_each_effect_of_two_tries_is_undone_once(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.undone("book")
    ledger.did("book-again", BOOK, epoch=1)
    ledger.undo_to("paid", epoch=1)
    ledger.undone("book-again")
    ledger.report(WorkflowStatus.FAILED, epoch=2)
    ledger.undone("charge")
    assert ledger.phase == "COMPENSATED"
    assert ledger.commanded() == [[("book", 0, 0)], [("book-again", 0, 0)], [("charge", 0, 0)]]


def test_a_call_of_the_ended_epoch_is_marked_for_compensation_when_it_lands(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.undone("book")
    ledger.did("straggler", BOOK)
    assert ledger.commanded()[-1] == [("straggler", 0, 0)]
    assert ledger.phase == "RUNNING"


def test_a_call_in_flight_at_the_rollback_is_undone_once_it_has_ended(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.started("flight", CHARGE)
    ledger.undo_to("paid")
    assert ledger.commanded() == []  # what was built before it waits
    ledger.ended("flight", StepStatus.SUCCEEDED)
    assert ledger.commanded() == [[("flight", 0, 0), ("book", 0, 0)]]


def test_a_later_full_rollback_marks_every_remaining_step(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.did("book-again", BOOK, epoch=1)
    ledger.report(WorkflowStatus.FAILED, epoch=1)
    assert ledger.phase == "TURNED"
    assert ledger.commanded()[-1] == [("book-again", 0, 0), ("book", 0, 0), ("charge", 0, 0)]
    ledger.undone("book-again")
    ledger.undone("book")
    ledger.undone("charge")
    assert ledger.phase == "COMPENSATED"


def test_an_attempt_after_the_savepoint_marks_a_step_first_tried_before_it(ledger: Ledger) -> None:
    keyed = contract_of("keyed", call=Idempotency.KEY)
    ledger.start()
    ledger.started("keyed", keyed)
    ledger.ended("keyed", StepStatus.FAILED)
    ledger.savepoint("here")
    ledger.started("keyed", keyed, attempt="p2")
    ledger.ended("keyed", StepStatus.SUCCEEDED, attempt="p2")
    ledger.undo_to("here")
    assert ledger.commanded() == [[("keyed", 0, 0)]]


@pytest.mark.parametrize("status", [None, StepStatus.UNKNOWN])
def test_a_savepoint_over_an_open_or_unknown_call_is_void_and_the_older_one_is_meant(
    ledger: Ledger, status: StepStatus | None
) -> None:
    ledger.start()
    ledger.did("charge", CHARGE)
    ledger.savepoint("paid")
    ledger.started("probed", PROBED)
    if status is not None:
        ledger.ended("probed", status)
    ledger.savepoint("booked")
    ledger.ended("probed", StepStatus.SUCCEEDED)
    ledger.undo_to("booked")
    assert ledger.commanded() == [[("probed", 0, 0)]]
    reason = ledger.workflow.header.rollback.reason
    assert "'booked' was taken while a call was open or unknown, so back to savepoint 'paid' before it" in reason


def test_a_void_savepoint_with_none_before_it_means_the_start(ledger: Ledger) -> None:
    ledger.start()
    ledger.did("charge", CHARGE)
    ledger.started("book", BOOK)
    ledger.savepoint("booked")
    ledger.ended("book", StepStatus.SUCCEEDED)
    ledger.undo_to("booked")
    assert ledger.phase == "RUNNING"
    assert ledger.commanded() == [[("book", 0, 0), ("charge", 0, 0)]]
    assert "the start of the workflow" in ledger.workflow.header.rollback.reason


def test_a_savepoint_while_a_record_cannot_be_read_is_void(ledger: Ledger) -> None:
    ledger.start()
    ledger.append(None, raw=b"nonsense", key=b"w")
    ledger.savepoint("paid")
    assert ledger.workflow.header.rollback.savepoints[-1].void


def test_a_marked_call_that_is_still_unknown_does_not_void_a_savepoint(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.started("probed", PROBED)
    ledger.ended("probed", StepStatus.UNKNOWN)
    ledger.undo_to("paid")
    ledger.savepoint("again", epoch=1)
    assert not ledger.workflow.header.rollback.savepoints[-1].void


def test_a_savepoint_of_an_ended_epoch_is_not_kept(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.savepoint("late", epoch=0)
    assert [s.name for s in ledger.workflow.header.rollback.savepoints] == ["paid"]


def test_savepoints_that_were_undone_are_gone(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.savepoint("booked")
    ledger.undo_to("paid")
    assert [s.name for s in ledger.workflow.header.rollback.savepoints] == ["paid"]


def test_a_request_of_an_ended_epoch_starts_no_rollback(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    for writer in (Party.AGENT, Party.PERSON, Party.AGENT, Party.PERSON):
        ledger.undo_to("paid", writer=writer)
    assert ledger.workflow.header.epoch == 1


def test_an_agent_that_names_an_unknown_savepoint_causes_a_full_rollback(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("piad")
    assert ledger.phase == "TURNED"
    assert "no savepoint 'piad' is known" in ledger.workflow.header.rollback.reason


def test_an_operator_who_names_an_unknown_savepoint_undoes_nothing(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("piad", writer=Party.PERSON)
    assert ledger.phase == "RUNNING"
    assert ledger.commanded() == []
    assert ledger.incidents() == {"savepoint_unknown": "OPEN"}


def test_an_irreversible_call_after_the_savepoint_is_an_incident_and_the_workflow_continues(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("begun")
    ledger.did("mail", contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.did("book", BOOK)
    ledger.undo_to("begun")
    ledger.undone("book")
    assert ledger.incidents() == {"irreversible": "OPEN"}
    assert ledger.phase == "RUNNING"


def test_a_reported_success_waits_for_steps_that_were_marked_earlier(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("begun")
    ledger.did("mail", contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.undo_to("begun")
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    assert ledger.phase == "FINISHING"
    ledger.resolve("mail", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert ledger.phase == "SUCCEEDED"


def test_an_unknown_marked_call_is_reconciled_while_the_workflow_runs(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("begun")
    ledger.started("probed", PROBED)
    ledger.ended("probed", StepStatus.UNKNOWN)
    ledger.undo_to("begun")
    ledger.wait(1_500)
    assert [p.step_id for p in ledger.probes()] == ["probed"]
    ledger.resolve("probed", Decision.ABSENT, "p1")
    assert not ledger.workflow.is_compensating


def test_a_marked_call_that_proved_absent_does_not_invalidate_a_reported_success(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("begun")
    ledger.started("probed", PROBED)
    ledger.ended("probed", StepStatus.UNKNOWN)
    ledger.undo_to("begun")
    ledger.resolve("probed", Decision.ABSENT, "p1")
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    assert ledger.phase == "SUCCEEDED"


def test_an_effect_of_an_ended_epoch_that_lands_after_success_is_undone_and_the_success_remains(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.undone("book")
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    ledger.did("straggler", BOOK)
    assert ledger.phase == "SUCCEEDED"
    ledger.crash()
    ledger.undo("straggler", UndoStatus.STARTED)
    ledger.wait(LEASE_MS * 3, until=lambda: ledger.step("straggler").undo.attempt == 1)  # type: ignore[union-attr]
    ledger.undone("straggler", attempt=1)
    assert not ledger.workflow.is_compensating
    assert ledger.phase == "SUCCEEDED"


def test_an_agent_that_dies_during_a_partial_rollback_is_detected_and_everything_is_undone(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.wait(LEASE_MS * 3, until=lambda: ledger.phase == "TURNED")
    ledger.undone("book")
    ledger.undone("charge")
    assert ledger.phase == "COMPENSATED"


def test_the_agent_has_a_full_lease_from_the_start_of_a_rollback(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    at = ledger.undo_to("paid", writer=Party.PERSON)
    assert ledger.workflow.header.armed_offset == at


def test_a_finished_workflow_can_be_contained_back_to_a_savepoint(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.undo_to("paid", writer=Party.PERSON)
    assert ledger.phase == "TURNED"
    ledger.undone("book")
    assert ledger.phase == "COMPENSATED"
    assert ledger.step("charge").undo is None
    ledger.report(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)  # and then wholly
    ledger.undone("charge")
    assert ledger.phase == "COMPENSATED"


def test_a_crash_at_any_point_of_a_savepoint_changes_nothing() -> None:
    events = Ledger()
    paid_then_booked(events)
    events.undo_to("paid")
    events.undo("book", UndoStatus.STARTED)
    events.undo("book", UndoStatus.UNDONE)
    events.did("book-again", BOOK, epoch=1)
    events.savepoint("later", epoch=1)
    straight = (events.workflow.header, events.workflow.steps)
    for end in range(1, len(events.entries)):
        again = Ledger()
        for entry in events.entries[:end]:
            again.entries.append(entry)
            again.partition.apply_record(entry)
        again.crash()
        for entry in events.entries[end:]:
            again.entries.append(entry)
            again.partition.apply_record(entry)
        assert (again.workflow.header, again.workflow.steps) == straight


def test_partial_rollbacks_are_bounded_and_the_last_is_a_full_one(ledger: Ledger) -> None:
    ledger.start()
    epoch = 0
    while ledger.phase == "RUNNING":
        ledger.savepoint("try", epoch=epoch)
        ledger.undo_to("try", epoch=epoch)
        epoch += 1
        assert epoch < 100
    assert len(ledger.workflow.header.rollbacks) == 1


def test_an_old_header_without_stored_rollbacks_means_a_full_rollback() -> None:
    old = Header("w", 3, 1, Phase.TURNED, 1, rollback=RollbackDetails(at_ms=9, reason="the agent failed"))
    data = encode_older_header(old)
    assert decode_header(data).rollbacks == (StoredRollback(0, -1, 9, "the agent failed"),)
    assert decode_header(encode_header(Header("w", 3, 1, Phase.RUNNING))).rollbacks == ()


# --- what the agent is told -------------------------------------------------------------------------------------------


def test_the_status_shows_when_a_partial_rollback_is_closed_and_each_steps_outcome(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    first = ledger.of(StatusRecord)[-1]
    assert (first.epoch, first.open_undos, first.dead_undos, first.savepoint) == (1, 1, 0, "paid")
    ledger.undone("book")
    last = ledger.of(StatusRecord)[-1]
    assert (last.open_undos, last.dead_undos) == (0, 0)
    assert [(s.tool_name, s.fate, s.is_open) for s in last.steps] == [("book", "undone", False)]
    assert "- book: undone" in last.story
    assert "charge" not in last.story


def test_the_status_shows_which_steps_wait_for_an_operator(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("begun")
    ledger.did("mail", contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.undo_to("begun")
    last = ledger.of(StatusRecord)[-1]
    assert (last.open_undos, last.dead_undos) == (0, 1)
    assert last.steps[0].is_open
    assert "NOT undone: a person must decide" in last.story


@pytest.mark.parametrize("policy", [Policy(around_waiting=Around.HALT), Policy(before_irreversible=Around.HALT)])
def test_an_agent_continues_while_a_halt_leaves_steps_to_an_operator(ledger: Ledger, policy: Policy) -> None:
    ledger.append(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS, policy=encode_policy(policy)))
    ledger.savepoint("begun")
    ledger.did("charge", CHARGE)
    effect = Effect.IRREVERSIBLE if policy.before_irreversible is Around.HALT else Effect.COMPENSABLE
    ledger.did("mail", contract_of("mail", effect=effect, undo=None))
    ledger.undo_to("begun")
    last = ledger.of(StatusRecord)[-1]
    assert (last.open_undos, last.dead_undos) == (0, 1)
    assert [(s.tool_name, s.is_open) for s in last.steps] == [("mail", True), ("charge", True)]
    ledger.resolve("mail", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert ledger.of(StatusRecord)[-1].open_undos == 1


def test_the_status_names_the_range_of_each_rollback(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.undo_to("paid")
    ledger.start(on_existing="resume")
    (turn,) = ledger.of(StatusRecord)[-1].turns
    assert (turn.epoch, turn.offset) == (0, ledger.workflow.header.rollback.savepoints[0].offset)


def test_the_report_lists_only_the_steps_of_the_last_rollback(ledger: Ledger) -> None:
    ledger.start()
    ledger.savepoint("a")
    ledger.did("charge", CHARGE)
    ledger.savepoint("b")
    ledger.did("book", BOOK)
    ledger.undo_to("b")
    ledger.undone("book")
    ledger.undo_to("a", epoch=1)
    assert [s.tool_name for s in ledger.of(StatusRecord)[-1].steps] == ["charge"]


def test_progress_of_a_full_rollback_publishes_no_extra_status_records(ledger: Ledger) -> None:
    paid_then_booked(ledger)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone("book")
    ledger.undone("charge")
    assert ledger.published_phases() == ["RUNNING", "TURNED", "COMPENSATED"]
