"""For any event order, a rollback permanently marks the steps that the protocol names, and undoes no others."""

from __future__ import annotations

from hypothesis import given
from tests.properties.replay import after, decided, looked_at, restored, state_of
from tests.support.event_samples import Appended, Sample, ledger_of, partition, returning_stories

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import NOWHERE, Attempt, AttemptState
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Phase, UndoCommand


def held(fold: Partition) -> Workflow:
    found = fold.workflow("w")
    assert found is not None
    return found


def stands_at(attempt: Attempt) -> int:
    if attempt.started_offset == NOWHERE and attempt.state is not AttemptState.NOT_EXECUTED:
        return attempt.ended_offset
    return attempt.started_offset


def marked(workflow: Workflow) -> set[str]:
    return {step.step_id for step in workflow.steps if step.number in workflow.marked}


@given(returning_stories())
def test_no_sequence_of_events_makes_the_state_machine_raise(samples: list[Sample]) -> None:
    fold, _ = after(ledger_of(samples))
    fold.changes()
    assert [t.reason for t in held(fold).header.incidents if t.kind == "poisoned"] == []


@given(returning_stories())
def test_a_step_marked_for_compensation_stays_marked(samples: list[Sample]) -> None:
    fold, before = partition(), set[str]()
    for record in ledger_of(samples):
        fold.apply_record(record)
        now = marked(held(fold))
        assert before <= now
        before = now


@given(returning_stories())
def test_marked_steps_are_those_started_after_the_savepoint_in_an_ended_epoch(samples: list[Sample]) -> None:
    """Told anew from every turn there ever was, and where each attempt stands."""
    fold, turns, epoch = partition(), list[tuple[int, int, bool]](), 0
    for record in ledger_of(samples):
        fold.apply_record(record)
        header = held(fold).header
        if header.epoch > epoch:
            turns.append((epoch, header.rollbacks[-1].offset, header.rollbacks[-1].final))
            epoch = header.epoch
    workflow = held(fold)
    for step in workflow.steps:
        positions = [(a.epoch, stands_at(a)) for a in step.attempts if not a.repeats]
        expected = any(
            (turn_offset == NOWHERE and final)
            or any(offset > turn_offset and (final or epoch <= turn_epoch) for epoch, offset in positions)
            for turn_epoch, turn_offset, final in turns
        )
        assert (step.number in workflow.marked) is expected


@given(returning_stories())
def test_only_steps_marked_for_compensation_are_undone(samples: list[Sample]) -> None:
    fold = partition()
    for record in ledger_of(samples):
        fold.apply_record(record)
        for sent in looked_at(fold, record.appended_at_ms):
            if isinstance(sent, UndoCommand):
                assert {entry.step_id for entry in sent.entries} <= marked(held(fold))


@given(returning_stories())
def test_no_workflow_closes_while_a_marked_step_has_an_outstanding_undo(samples: list[Sample]) -> None:
    fold, phase = partition(), Phase.NONE
    for record in ledger_of(samples):
        fold.apply_record(record)
        workflow = held(fold)
        now = workflow.header.phase
        if now in (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS) or (now is Phase.SUCCEEDED and phase is not now):
            assert not workflow.is_compensating
        phase = now


@given(returning_stories())
def test_state_survives_a_serialization_round_trip(samples: list[Sample]) -> None:
    fold = partition()
    for record in ledger_of(samples):
        fold.apply_record(record)
    again = restored(dict(fold.changes()), fold.folded_to)
    assert state_of(again) == state_of(fold)


@given(returning_stories())
def test_a_crash_in_the_middle_changes_no_decision(samples: list[Sample]) -> None:
    records: list[Appended] = ledger_of(samples)
    lived, sent = after(records)
    died, sent_by_both = after(records, restored_before=len(records) // 2)
    assert state_of(lived) == state_of(died)
    assert decided(sent) == decided(sent_by_both)
