"""For any event order, a rollback permanently marks the steps that the protocol names, and undoes no others."""

from __future__ import annotations

from hypothesis import given
from tests.properties.replay import decided, poll_output, replay, restored, state_of
from tests.support.event_samples import Appended, Sample, ledger_of, partition, returning_stories

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import Attempt, AttemptState
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Phase, UndoCommand


def held(machine: Partition) -> Workflow:
    found = machine.workflow("w")
    assert found is not None
    return found


def position_of(attempt: Attempt) -> int:
    if attempt.started_offset == NOWHERE and attempt.state is not AttemptState.NOT_EXECUTED:
        return attempt.ended_offset
    return attempt.started_offset


def marked(workflow: Workflow) -> set[str]:
    return {step.step_id for step in workflow.steps if step.number in workflow.marked}


@given(returning_stories())
def test_no_sequence_of_events_makes_the_state_machine_raise(samples: list[Sample]) -> None:
    machine, _ = replay(ledger_of(samples))
    machine.changes()
    assert [t.reason for t in held(machine).header.incidents if t.kind == "poisoned"] == []


@given(returning_stories())
def test_a_step_marked_for_compensation_stays_marked(samples: list[Sample]) -> None:
    machine, before = partition(), set[str]()
    for record in ledger_of(samples):
        machine.apply_record(record)
        now = marked(held(machine))
        assert before <= now
        before = now


@given(returning_stories())
def test_marked_steps_are_those_started_after_the_savepoint_in_an_ended_epoch(samples: list[Sample]) -> None:
    """The expected steps are derived independently, from all rollbacks and the attempts' offsets."""
    machine, rollbacks, epoch = partition(), list[tuple[int, int, bool]](), 0
    for record in ledger_of(samples):
        machine.apply_record(record)
        header = held(machine).header
        if header.epoch > epoch:
            rollbacks.append((epoch, header.rollbacks[-1].offset, header.rollbacks[-1].final))
            epoch = header.epoch
    workflow = held(machine)
    for step in workflow.steps:
        positions = [(a.epoch, position_of(a)) for a in step.attempts if not a.repeats]
        expected = any(
            (rollback_offset == NOWHERE and final)
            or any(offset > rollback_offset and (final or epoch <= rollback_epoch) for epoch, offset in positions)
            for rollback_epoch, rollback_offset, final in rollbacks
        )
        assert (step.number in workflow.marked) is expected


@given(returning_stories())
def test_only_steps_marked_for_compensation_are_undone(samples: list[Sample]) -> None:
    machine = partition()
    for record in ledger_of(samples):
        machine.apply_record(record)
        for sent in poll_output(machine, record.appended_at_ms):
            if isinstance(sent, UndoCommand):
                assert {entry.step_id for entry in sent.entries} <= marked(held(machine))


@given(returning_stories())
def test_no_workflow_closes_while_a_marked_step_has_an_outstanding_undo(samples: list[Sample]) -> None:
    machine, phase = partition(), Phase.NONE
    for record in ledger_of(samples):
        machine.apply_record(record)
        workflow = held(machine)
        now = workflow.header.phase
        if now in (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS) or (now is Phase.SUCCEEDED and phase is not now):
            assert not workflow.is_compensating
        phase = now


@given(returning_stories())
def test_state_survives_a_serialization_round_trip(samples: list[Sample]) -> None:
    machine = partition()
    for record in ledger_of(samples):
        machine.apply_record(record)
    again = restored(dict(machine.changes()), machine.applied_to)
    assert state_of(again) == state_of(machine)


@given(returning_stories())
def test_a_crash_in_the_middle_changes_no_decision(samples: list[Sample]) -> None:
    records: list[Appended] = ledger_of(samples)
    lived, sent = replay(records)
    died, sent_by_both = replay(records, restored_before=len(records) // 2)
    assert state_of(lived) == state_of(died)
    assert decided(sent) == decided(sent_by_both)
