"""A workflow's timeline is exact and complete, and tells the operator what to do."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.support.record_samples import any_record

from amends.console.views import event_text
from amends.console.views.steps import LedgerEntry
from amends.console.views.timeline import WorkflowReport, build_workflow_report
from amends.schemas.attributes.decisions import BEFORE_UNDO
from amends.schemas.attributes.undos import REPORTED_DONE
from amends.schemas.commands import EndedEpoch, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.contract import Contract, Effect, UndoTerms
from amends.schemas.facts import (
    Decision,
    Failure,
    LedgerEvent,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode


def workflow(status: WorkflowStatus, **more: Any) -> WorkflowEvent:
    return WorkflowEvent(workflow_id="order-1", epoch=0, status=status, **more)


def step(status: StepStatus, *, name: str = "charge", attempt: str = "p1:1", epoch: int = 0, **more: Any) -> StepEvent:
    return StepEvent(
        workflow_id="order-1",
        step_id=f"{name}-step",
        attempt=attempt,
        epoch=epoch,
        status=status,
        tool_name=f"payments.{name}",
        side_effect_classification=Effect.COMPENSABLE,
        **more,
    )


def undo(status: UndoStatus, *, attempt: int = 0, **more: Any) -> UndoEvent:
    return UndoEvent("order-1", "charge-step", 0, attempt, status, owner="d1", **more)


def status_record(phase: Phase, epoch: int, offset: int = 0) -> StatusRecord:
    return StatusRecord("order-1", offset, epoch, phase, folded_to=99)


def story(
    *events: LedgerEvent | None, status: StatusRecord | None = None, incidents: tuple[Incident, ...] = ()
) -> WorkflowReport:
    entries = [LedgerEntry(offset, 1_000 + offset, event) for offset, event in enumerate(events)]
    return build_workflow_report("order-1", status, entries, incidents)


STARTED = workflow(WorkflowStatus.STARTED)
ABSENT = Resolution("order-1", Decision.ABSENT, Party.COMPENSATOR, "c1", step_id="charge-step", attempts=("p1:1",))


@pytest.mark.parametrize(
    ("ends", "expected"),
    [
        ([("1", StepStatus.STARTED)], "open"),
        ([("1", StepStatus.STARTED), ("1", StepStatus.SUCCEEDED)], "present"),
        ([("1", StepStatus.STARTED), ("1", StepStatus.UNKNOWN)], "unknown"),
        ([("1", StepStatus.STARTED), ("1", StepStatus.FAILED)], "absent"),
        ([("1", StepStatus.SUCCEEDED), ("1", StepStatus.STARTED)], "present"),
        ([("1", StepStatus.SUCCEEDED), ("1", StepStatus.FAILED)], "present"),
        ([("1", StepStatus.UNKNOWN), ("2", StepStatus.FAILED)], "unknown"),
        ([("1", StepStatus.UNKNOWN), ("2", StepStatus.STARTED)], "open"),
        ([("1", StepStatus.UNKNOWN), ("2", StepStatus.SUCCEEDED)], "present"),
        ([("1", StepStatus.FAILED), ("1", StepStatus.UNKNOWN)], "absent"),
        ([("1", StepStatus.REQUESTED)], "requested"),
        ([("1", StepStatus.STARTED), ("1", StepStatus.NOT_EXECUTED)], "absent"),
    ],
)
def test_a_steps_status_combines_its_attempts(ends: list[tuple[str, StepStatus]], expected: str) -> None:
    told = story(STARTED, *(step(status, attempt=attempt) for attempt, status in ends))
    assert [row.status for row in told.steps] == [expected]


def test_evidence_settles_an_unknown_step_and_never_takes_a_success_away() -> None:
    assert story(STARTED, step(StepStatus.UNKNOWN), ABSENT).steps[0].status == "absent"
    assert story(STARTED, step(StepStatus.UNKNOWN), ABSENT, step(StepStatus.SUCCEEDED)).steps[0].status == "present"


@pytest.mark.parametrize("start", [[STARTED], []], ids=["replayed", "start expired"])
@pytest.mark.parametrize(
    ("later", "expected"),
    [
        ([ABSENT, step(StepStatus.UNKNOWN, attempt="p1:2")], "unknown"),
        ([replace(ABSENT, attempts=(), probe_number=0)], "unknown"),
        ([replace(ABSENT, decision=Decision.PRESENT), replace(ABSENT, probe_number=1)], "present"),
    ],
    ids=["the retry times out too", "the probe came too early", "a probe looks after the undo"],
)
def test_a_probe_that_finds_nothing_settles_only_what_the_processor_lets_it(start, later, expected):
    assert story(*start, step(StepStatus.UNKNOWN), *later).steps[0].status == expected


def test_an_unknown_call_is_not_open_once_it_is_undone():
    contract = encode(Contract("payments.charge", Effect.COMPENSABLE, undo=UndoTerms("refund", "payments")))
    called = step(StepStatus.STARTED, contract=contract), step(StepStatus.UNKNOWN)
    failed = (STARTED, *called, workflow(WorkflowStatus.FAILED))
    assert story(*failed).open == ("payments.charge (charge-s): outcome unknown",)
    reverted = Resolution("order-1", Decision.MARK_UNDONE, Party.PERSON, "operator", step_id="charge-step")
    report = story(*failed, replace(reverted, version=0, attributes={BEFORE_UNDO: "true"}))
    assert (report.steps[0].status, report.steps[0].undo, report.open) == ("unknown", "marked as undone", ())


def test_an_attempt_that_timed_out_is_unknown() -> None:
    lost = Timeout("order-1", TimeoutKind.STEP, 0, 1, 2_000, step_id="charge-step", attempt="p1:1")
    assert story(STARTED, step(StepStatus.STARTED, lease_ms=1), lost).steps[0].status == "unknown"
    (within_lease,) = story(STARTED, step(StepStatus.STARTED, lease_ms=60_000), lost).steps
    assert (within_lease.status, within_lease.attempts) == ("open", (("p1:1", StepStatus.STARTED),))


def test_a_step_marked_for_compensation_is_open_until_its_undo_closes() -> None:
    contract = encode(Contract("payments.charge", Effect.COMPENSABLE, undo=UndoTerms("refund", "payments")))
    called = step(StepStatus.STARTED, contract=contract), step(StepStatus.SUCCEEDED, undo_arguments=b"{}")
    events: list[LedgerEvent | None] = [STARTED, *called, workflow(WorkflowStatus.FAILED)]
    rolling_back = status_record(Phase.TURNED, 1)
    assert "not undone yet" in story(*events, status=rolling_back).open[0]
    events.append(undo(UndoStatus.STARTED))
    assert "its undo is in progress" in story(*events, status=rolling_back).open[0]
    events.append(undo(UndoStatus.FAILED, error=Failure("Busy", "try later")))
    assert "waits for attempt 2" in story(*events, status=rolling_back).open[0]
    events.append(undo(UndoStatus.UNDONE, attempt=1, verified=True))
    told = story(*events, status=status_record(Phase.COMPENSATED, 1))
    assert told.open == ()
    assert told.to_do == ()
    assert told.steps[0].undo == "undone, verified"


def test_steps_that_a_rollback_kept_are_not_open_and_a_workflow_without_an_agent_gets_advice() -> None:
    status = replace(status_record(Phase.RUNNING, 1), turns=(EndedEpoch(0, 2),), vacant_since_ms=5)
    events = (
        STARTED,
        step(StepStatus.SUCCEEDED),
        workflow(WorkflowStatus.SAVEPOINT, savepoint="paid"),
        step(StepStatus.STARTED, name="late"),
        workflow(WorkflowStatus.ROLLBACK_REQUESTED, savepoint="paid"),
    )
    told = story(*events, status=status)
    assert [line.partition(" ")[0] for line in told.open] == ["payments.late"]
    assert "on_existing" in told.to_do[0]


def test_an_undos_success_is_not_shown_as_a_second_start() -> None:
    success = undo(UndoStatus.STARTED, attributes={REPORTED_DONE: "true"})
    _, text = event_text.describe_ledger_event(success, {"charge-step": "charge"})
    assert text == "undo of charge: reported success, which is checked next"


def test_a_late_end_of_an_older_attempt_does_not_reopen_an_undo() -> None:
    told = story(STARTED, step(StepStatus.SUCCEEDED), undo(UndoStatus.UNDONE, attempt=2), undo(UndoStatus.FAILED))
    assert told.steps[0].undo_closed


def test_an_undo_that_the_processor_does_not_count_is_not_shown_as_closed() -> None:
    never_granted = replace(undo(UndoStatus.UNDONE), generation=1)
    told = story(STARTED, step(StepStatus.SUCCEEDED), workflow(WorkflowStatus.FAILED), never_granted)
    assert (told.steps[0].undo_closed, len(told.open)) == (False, 1)


def test_the_open_incidents_of_the_workflow_are_its_next_actions() -> None:
    def incident(number: int, state: IncidentState, workflow_id: str = "order-1") -> Incident:
        return Incident(f"{number}" * 8, "dead", state, 1, f"look {number}", "", workflow_id, 0)

    incidents = (
        incident(1, IncidentState.OPEN),
        incident(2, IncidentState.CLOSED),
        incident(3, IncidentState.OPEN, "order-2"),
    )
    told = story(STARTED, status=status_record(Phase.TURNED, 1), incidents=incidents)
    assert len(told.to_do) == 1
    assert "amends incidents show 11111111" in told.to_do[0]


def test_a_step_that_waits_for_an_operator_names_its_incident() -> None:
    asked = Incident("7" * 32, "dead", IncidentState.OPEN, 1, "", "", "order-1", 0, step_id="charge-step")
    events = (STARTED, step(StepStatus.SUCCEEDED), workflow(WorkflowStatus.FAILED))
    told = story(*events, status=status_record(Phase.TURNED, 1), incidents=(asked,))
    assert told.open[0].endswith("not undone yet; incident 77777777")


def test_an_older_run_of_the_same_id_is_left_out() -> None:
    again = workflow(WorkflowStatus.STARTED)
    old, new = step(StepStatus.SUCCEEDED, name="old", workflow_offset=0), step(StepStatus.STARTED, workflow_offset=2)
    for status in (status_record(Phase.RUNNING, 0, offset=2), None):
        told = story(STARTED, old, again, new, status=status)
        assert told.workflow_offset == 2
        assert [row.tool for row in told.steps] == ["payments.charge"]


def test_heartbeats_are_counted_and_not_shown() -> None:
    told = story(STARTED, workflow(WorkflowStatus.HEARTBEAT), step(StepStatus.HEARTBEAT))
    assert told.heartbeats == 2
    assert len(told.moments) == 1


def test_a_proposal_that_was_repeated_is_one_line() -> None:
    silent = Timeout("order-1", TimeoutKind.HEARTBEAT, 0, 0, 2_000)
    told = story(STARTED, silent, silent, silent)
    assert [(moment.offset, moment.times) for moment in told.moments] == [(0, 1), (3, 3)]
    assert "timeout proposed" in told.moments[1].what


def test_an_unreadable_record_appears_in_the_timeline() -> None:
    assert "unreadable record" in story(STARTED, None).moments[1].what


def test_the_timeline_says_who_did_what() -> None:
    told = story(
        workflow(WorkflowStatus.STARTED, agent_id="fulfilment"),
        step(StepStatus.SUCCEEDED, agent_id="fulfilment", external_resource_ids={"payment_intent": "pi_1"}),
        workflow(WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON, by="ann", reason="wrong customer"),
        undo(UndoStatus.STARTED),
        Resolution("order-1", Decision.ACCEPT_LOSS, Party.PERSON, "ann", step_id="charge-step", reason="5 cents"),
    )
    assert [(moment.who, moment.what) for moment in told.moments] == [
        ("agent fulfilment", "workflow started"),
        ("agent fulfilment", "payments.charge succeeded (payment_intent=pi_1)"),
        ("person ann", "rollback requested: wrong customer"),
        ("compensator", "undo of payments.charge: started, attempt 1"),
        ("person ann", "payments.charge: loss accepted (5 cents)"),
    ]


def test_without_a_status_record_the_report_asks_for_a_processor() -> None:
    assert "check that a processor is running" in story(STARTED).to_do[0]


ANY_EVENT = any_record(StepEvent, WorkflowEvent, UndoEvent, Resolution, Timeout, Snapshot)


@pytest.mark.slow
@given(
    st.lists(ANY_EVENT, max_size=6), st.none() | any_record(StatusRecord), st.lists(any_record(Incident), max_size=2)
)
def test_any_events_give_a_report(events: list[Any], status: StatusRecord | None, incidents: list[Incident]) -> None:
    story = build_workflow_report(
        "order-1", status, [LedgerEntry(offset, offset, event) for offset, event in enumerate(events)], incidents
    )
    assert story.workflow_id == "order-1"
    assert len(story.moments) <= len(events)
    assert all(moment.what for moment in story.moments)


@given(ANY_EVENT)
def test_every_event_has_a_description(event: Any) -> None:
    _, what = event_text.describe_ledger_event(event, {})
    assert what


def test_two_calls_of_one_tool_are_told_apart_and_a_single_one_bears_no_id() -> None:
    first = StepEvent("order-1", "1" * 32, "p1:1", 0, StepStatus.SUCCEEDED, "payments.charge")
    second = StepEvent("order-1", "2" * 32, "p1:2", 0, StepStatus.SUCCEEDED, "payments.charge")
    other = StepEvent("order-1", "3" * 32, "p1:3", 0, StepStatus.SUCCEEDED, "shipping.label")
    begun = UndoEvent("order-1", "2" * 32, 0, 0, UndoStatus.STARTED, "d1", tool_name="payments.charge")
    assert [moment.what for moment in story(STARTED, first, second, other, begun).moments[1:]] == [
        "payments.charge (11111111) succeeded",
        "payments.charge (22222222) succeeded",
        "shipping.label succeeded",
        "undo of payments.charge (22222222): started, attempt 1",
    ]


def test_a_report_names_the_parent_the_children_and_their_outcomes() -> None:
    told = story(
        workflow(WorkflowStatus.STARTED, parent_workflow_id="cart-9"),
        workflow(WorkflowStatus.CHILD_STARTED, child_workflow_id="shipping-1"),
        workflow(WorkflowStatus.CHILD_STARTED, child_workflow_id="label-1"),
        workflow(WorkflowStatus.CHILD_STARTED, child_workflow_id="newsletter-1", detached=True),
        workflow(
            WorkflowStatus.CHILD_CLOSED,
            child_workflow_id="label-1",
            closed_as="TURNED",
            attributes={"child_started_offset": "2"},
        ),
    )
    assert told.parent == "cart-9"
    assert [(c.workflow_id, c.started_offset, c.closed_as) for c in told.children] == [
        ("shipping-1", 1, ""),
        ("label-1", 2, "TURNED"),
    ]
    assert told.moments[0].what == "workflow started, as a child of cart-9"
    assert told.moments[-1].what == "child workflow replied (label-1): remaining steps are waiting for an operator"
