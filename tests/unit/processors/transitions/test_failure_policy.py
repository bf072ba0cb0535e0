"""Policies: what counts as a failure, what follows from it, and what happens after the pivot."""

from __future__ import annotations

import dataclasses

import pytest
from tests.support.partition_ledger import LEASE_MS, Ledger, contract_of

from amends.producers.model.effects import StatusView
from amends.producers.model.rollback_report import build_rollback_report
from amends.schemas.commands import StatusRecord
from amends.schemas.contract import Contract, Effect, Idempotency
from amends.schemas.facts import Decision, Party, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import (
    Around,
    FailedBy,
    PastPivot,
    Policy,
    UnreadablePolicy,
    decode_policy,
    encode_policy,
)

CHARGE = contract_of("charge")
BOOK = contract_of("book")
MAIL = contract_of("mail", effect=Effect.IRREVERSIBLE, undo=None)
FINISH = Policy(past_pivot=PastPivot.FINISH, finish_attempts_max=2, finish_within_ms=600_000)


@pytest.fixture
def ledger() -> Ledger:
    return Ledger()


def begun(ledger: Ledger, policy: Policy | bytes, *, deadline_ms: int | None = None) -> None:
    data = policy if isinstance(policy, bytes) else encode_policy(policy)
    ledger.append(
        WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS, policy=data, deadline_ms=deadline_ms)
    )


def fails(ledger: Ledger, step: str, contract: Contract = CHARGE, epoch: int = 0) -> None:
    ledger.started(step, contract, epoch=epoch)
    ledger.ended(step, StepStatus.FAILED, epoch=epoch)


# --- as data ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "policy",
    [
        Policy(),
        FINISH,
        Policy(around_waiting=Around.GO_ON, before_irreversible=Around.GO_ON),
        Policy(failed_calls_max=0, failed_by=frozenset({FailedBy.DEADLINE}), around_waiting=Around.HALT),
    ],
)
def test_a_policy_survives_a_serialization_round_trip(policy: Policy) -> None:
    assert decode_policy(encode_policy(policy)) == policy


@pytest.mark.parametrize("data", [b"", b"[]", b"{", b'{"new":1}', b'{"failed_calls_max":-1}', b'{"past_pivot":"fly"}'])
def test_an_invalid_policy_is_unreadable(data: bytes) -> None:
    with pytest.raises(UnreadablePolicy):
        decode_policy(data)


def test_a_policy_that_cannot_be_read_is_an_incident_and_the_default_is_kept(ledger: Ledger) -> None:
    begun(ledger, b'{"newer":true}')
    assert ledger.incidents() == {"policy_unreadable": "OPEN"}
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.phase == "COMPENSATED"


# --- budgets of failure -----------------------------------------------------------------------------------------------


def test_a_workflow_is_rolled_back_when_its_failed_calls_exceed_the_limit(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_calls_max=2))
    fails(ledger, "a")
    fails(ledger, "b", BOOK)
    ledger.ended("b", StepStatus.FAILED)  # a repeat
    assert ledger.phase == "RUNNING"
    fails(ledger, "c")
    assert ledger.phase == "COMPENSATED"
    assert "the limit of 2 failed calls was exceeded" in ledger.workflow.header.rollback.reason


def test_a_tool_has_a_budget_of_its_own(ledger: Ledger) -> None:
    once = dataclasses.replace(CHARGE, failed_calls_max=0)
    ledger.start()
    fails(ledger, "b", BOOK)
    assert ledger.phase == "RUNNING"
    fails(ledger, "c", once)
    assert "the limit of 0 failed calls of charge was exceeded" in ledger.workflow.header.rollback.reason


def test_a_new_epoch_has_a_new_budget(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_calls_max=1))
    ledger.savepoint("here")
    fails(ledger, "a")
    ledger.undo_to("here")
    fails(ledger, "b", epoch=1)
    assert ledger.phase == "RUNNING"


def test_a_send_that_fails_after_the_success_undoes_nothing(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_calls_max=0))
    keyed = contract_of("charge", call=Idempotency.KEY)
    ledger.started("a", keyed, attempt="slow")
    ledger.did("a", keyed)
    ledger.report(WorkflowStatus.SUCCEEDED)
    ledger.ended("a", StepStatus.FAILED, attempt="slow")
    assert (ledger.phase, ledger.commanded()) == ("SUCCEEDED", [])


def test_a_failed_resend_does_not_count_against_the_agents_failure_budget(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_calls_max=0))
    keyed = contract_of("charge", call=Idempotency.KEY)
    ledger.savepoint("here")
    ledger.started("a", keyed)
    ledger.ended("a", StepStatus.UNKNOWN)
    ledger.undo_to("here")
    ledger.started("a", keyed, attempt="again", epoch=1, writer=Party.COMPENSATOR)
    ledger.ended("a", StepStatus.FAILED, attempt="again", epoch=1, writer=Party.COMPENSATOR)
    assert (ledger.phase, ledger.workflow.header.epoch) == ("RUNNING", 1)


# --- what counts ------------------------------------------------------------------------------------------------------


def test_missed_heartbeats_that_are_no_failure_are_an_incident_until_the_agent_returns(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_by=frozenset({FailedBy.ERROR})))
    ledger.wait(LEASE_MS * 3)
    assert ledger.phase == "RUNNING"
    assert ledger.incidents() == {"agent_silent": "OPEN"}
    before = len(ledger.entries)
    ledger.wait(LEASE_MS * 3)
    assert len(ledger.entries) == before  # and is not found again and again
    ledger.report(WorkflowStatus.HEARTBEAT)
    assert ledger.incidents() == {"agent_silent": "CLOSED"}


def test_an_error_that_is_no_failure_is_an_incident(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_by=frozenset({FailedBy.SILENCE})))
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.phase == "RUNNING"
    assert ledger.incidents() == {"agent_failed": "OPEN"}


def test_a_deadline_that_is_no_failure_is_one_incident(ledger: Ledger) -> None:
    begun(ledger, Policy(failed_by=frozenset()), deadline_ms=5_000)
    ledger.wait(LEASE_MS)
    assert ledger.incidents() == {"deadline_passed": "OPEN"}
    assert ledger.phase == "RUNNING"


# --- around what waits for a person -----------------------------------------------------------------------------------


def mailed_between(ledger: Ledger, policy: Policy) -> None:
    begun(ledger, policy)
    ledger.did("charge", CHARGE)
    ledger.did("mail", MAIL)
    ledger.did("book", BOOK)
    ledger.report(WorkflowStatus.FAILED)


def test_by_default_an_undo_that_waits_for_an_operator_blocks_nothing(ledger: Ledger) -> None:
    mailed_between(ledger, Policy())
    ledger.undone("book")
    assert ("charge", 0, 0) in [one for run in ledger.commanded() for one in run]


@pytest.mark.parametrize("policy", [Policy(around_waiting=Around.HALT), Policy(before_irreversible=Around.HALT)])
def test_a_halt_keeps_earlier_steps_until_an_operator_has_decided(ledger: Ledger, policy: Policy) -> None:
    if policy.before_irreversible is None:
        begun(ledger, policy)
        ledger.did("charge", CHARGE)
        ledger.did("mail", contract_of("mail", undo=None))
        ledger.did("book", BOOK)
        ledger.report(WorkflowStatus.FAILED)
    else:
        mailed_between(ledger, policy)
    ledger.undone("book")
    assert ledger.commanded() == [[("book", 0, 0)]]
    ledger.resolve("mail", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert ledger.commanded()[-1] == [("charge", 0, 0)]


@pytest.mark.parametrize(("of_policy", "of_tool"), [(Around.GO_ON, Around.HALT), (Around.HALT, Around.GO_ON)])
@pytest.mark.parametrize("waits", [MAIL, contract_of("mail", undo=None)])
def test_a_tools_around_waiting_overrides_the_policy(
    ledger: Ledger, of_policy: Around, of_tool: Around, waits: Contract
) -> None:
    begun(ledger, Policy(around_waiting=of_policy, before_irreversible=of_policy))
    ledger.did("charge", CHARGE)
    ledger.did("mail", dataclasses.replace(waits, around_waiting=of_tool))
    ledger.did("book", BOOK)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone("book")
    charged = ("charge", 0, 0) in [one for run in ledger.commanded() for one in run]
    assert charged is (of_tool is Around.GO_ON)
    ledger.resolve("mail", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    assert ledger.commanded()[-1][-1] == ("charge", 0, 0)


def test_of_two_waiting_undos_only_the_one_whose_tool_halts_blocks(ledger: Ledger) -> None:
    ledger.start()
    ledger.did("charge", CHARGE)
    ledger.did("mail", dataclasses.replace(MAIL, around_waiting=Around.HALT))
    ledger.did("book", BOOK)
    ledger.did("note", MAIL)
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.commanded() == [[("book", 0, 0)]]


# --- past the pivot ---------------------------------------------------------------------------------------------------


def past_pivot(ledger: Ledger) -> None:
    begun(ledger, FINISH)
    ledger.did("charge", CHARGE)
    ledger.did("mail", MAIL)


def test_before_the_pivot_a_failure_undoes(ledger: Ledger) -> None:
    begun(ledger, FINISH)
    ledger.did("charge", CHARGE)
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.phase == "TURNED"


def test_past_the_pivot_a_failure_undoes_nothing_and_another_agent_finishes(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    assert (ledger.phase, ledger.workflow.header.epoch) == ("RUNNING", 1)
    ledger.wait(LEASE_MS * 4)
    assert ledger.phase == "RUNNING"  # nobody is there: nobody is silent
    ledger.start(on_existing="resume")
    ledger.did("book", BOOK, epoch=1)
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    assert ledger.phase == "SUCCEEDED"
    assert ledger.commanded() == []


def test_a_workflow_that_awaits_an_agent_shows_since_when_and_is_an_incident_only_by_policy(
    ledger: Ledger,
) -> None:
    past_pivot(ledger)
    ledger.wait(500)
    failed_at_ms = ledger.now_ms
    ledger.report(WorkflowStatus.FAILED)
    vacant = ledger.of(StatusRecord)[-1]
    assert (vacant.phase, vacant.vacant_since_ms, vacant.incidents_open) == ("RUNNING", failed_at_ms, 0)
    assert vacant.story.startswith("waits for an agent: ")
    ledger.start(on_existing="resume")
    assert ledger.of(StatusRecord)[-1].vacant_since_ms == 0
    ledger.workflow_id = "at-once"
    policy = encode_policy(dataclasses.replace(FINISH, finish_attempts_max=0))
    ledger.append(WorkflowEvent("at-once", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS, policy=policy))
    ledger.did("mail", MAIL)
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.incidents() == {"unfinished": "OPEN"}


def test_a_tool_says_whether_its_calls_are_a_pivot(ledger: Ledger) -> None:
    begun(ledger, FINISH)
    ledger.did("mail", dataclasses.replace(MAIL, pivot=False))
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.phase == "TURNED"
    ledger.workflow_id = "other"
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED, lease_ms=LEASE_MS, policy=encode_policy(FINISH)))
    ledger.did("charge", dataclasses.replace(CHARGE, pivot=True))
    ledger.report(WorkflowStatus.FAILED)
    assert ledger.workflow.header.lease.awaits_agent


def test_a_call_that_the_failed_agent_still_had_in_flight_is_undone(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    ledger.did("straggler", BOOK)
    assert ledger.commanded() == [[("straggler", 0, 0)]]


def test_the_original_agent_may_itself_continue_past_the_pivot(ledger: Ledger) -> None:
    begun(ledger, FINISH, deadline_ms=5_000)
    ledger.did("mail", MAIL)
    ledger.wait(6_000)
    assert ledger.workflow.header.lease.awaits_agent
    ledger.report(WorkflowStatus.HEARTBEAT, epoch=1)  # its heart knows of the epoch before it does
    assert ledger.workflow.header.lease.awaits_agent
    assert ledger.of(StatusRecord)[-1].vacant_since_ms > 0
    ledger.did("book", BOOK, epoch=1)
    assert not ledger.workflow.header.lease.awaits_agent
    assert ledger.of(StatusRecord)[-1].vacant_since_ms == 0, "people are told to begin a second agent"
    ledger.report(WorkflowStatus.SUCCEEDED, epoch=1)
    before = len(ledger.entries)
    ledger.wait(FINISH.finish_within_ms + LEASE_MS, step_ms=5_000)
    assert (ledger.phase, len(ledger.entries)) == ("SUCCEEDED", before)


def test_a_dead_successor_is_found_and_counts_as_an_attempt(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    ledger.start(on_existing="resume")
    ledger.wait(LEASE_MS * 3, until=lambda: ledger.workflow.header.lease.awaits_agent)
    assert ledger.workflow.header.failures.finish_attempts == 2
    assert ledger.incidents() == {}
    ledger.start(on_existing="resume")
    ledger.report(WorkflowStatus.FAILED, epoch=2)
    assert ledger.incidents() == {"unfinished": "OPEN"}
    ledger.start(on_existing="resume")  # a person brought one more
    assert ledger.incidents() == {"unfinished": "CLOSED"}


def test_a_workflow_that_no_agent_finishes_becomes_an_incident_in_time(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    ledger.wait(FINISH.finish_within_ms + LEASE_MS, step_ms=5_000)
    assert ledger.incidents() == {"unfinished": "OPEN"}
    assert ledger.phase == "RUNNING"
    before = len(ledger.entries)
    ledger.wait(LEASE_MS * 2)
    assert len(ledger.entries) == before


def test_a_rollback_request_past_the_pivot_is_obeyed(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    ledger.report(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)
    assert ledger.phase == "TURNED"
    assert ledger.incidents() == {"irreversible": "OPEN"}


def test_a_deadline_past_the_pivot_gives_way_to_the_time_to_finish(ledger: Ledger) -> None:
    begun(ledger, FINISH, deadline_ms=5_000)
    ledger.did("mail", MAIL)
    ledger.wait(6_000)
    assert ledger.workflow.header.lease.awaits_agent
    epoch = ledger.workflow.header.epoch
    ledger.wait(LEASE_MS)
    assert ledger.workflow.header.epoch == epoch == 1


def test_a_deadline_during_a_rollback_to_a_savepoint_hides_no_accepted_loss(ledger: Ledger) -> None:
    begun(ledger, FINISH, deadline_ms=5_000)
    ledger.did("mail", MAIL)
    ledger.savepoint("sent")
    ledger.did("book", BOOK)
    ledger.did("reminder", contract_of("reminder", effect=Effect.IRREVERSIBLE, undo=None))
    ledger.undo_to("sent")
    ledger.resolve("reminder", Decision.ACCEPT_LOSS, writer=Party.PERSON)
    ledger.wait(6_000)
    ledger.undone("book")
    status = ledger.of(StatusRecord)[-1]
    assert (status.epoch, status.open_undos) == (2, 0)
    assert ("reminder", "not undone: the loss was accepted") in [(s.tool_name, s.fate) for s in status.steps]
    assert not build_rollback_report("sent", StatusView(0, 2, status.phase, steps=status.steps)).is_undone


def test_a_workflow_that_awaits_an_agent_survives_a_crash(ledger: Ledger) -> None:
    past_pivot(ledger)
    ledger.report(WorkflowStatus.FAILED)
    before = ledger.workflow.header
    ledger.crash()
    assert ledger.workflow.header == before
    ledger.wait(FINISH.finish_within_ms + LEASE_MS, step_ms=5_000)
    assert ledger.incidents() == {"unfinished": "OPEN"}
