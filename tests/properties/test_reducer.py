"""For any events in any order, the state machine is total and deterministic, and decides nothing twice."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from tests.properties.replay import decided, poll_output, replay, restored, state_of
from tests.support.event_samples import Sample, events, ledger_of, partition, stories

from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand


@given(stories())
def test_no_sequence_of_events_makes_the_state_machine_raise(samples: list[Sample]) -> None:
    machine, _ = replay(ledger_of(samples))
    machine.changes()
    workflow = machine.workflow("w")
    assert workflow is not None
    assert [t.reason for t in workflow.header.incidents if t.kind == "poisoned"] == []


@given(st.lists(st.builds(Sample, events(), st.just(10)), min_size=1, max_size=8))
def test_events_of_a_workflow_that_never_started_undo_nothing(samples: list[Sample]) -> None:
    without_start = [
        one for one in samples if getattr(one.event, "status", None) != "STARTED" or hasattr(one.event, "step_id")
    ]
    if without_start:
        _, sent = replay(ledger_of(without_start))
        assert not [record for record in sent if isinstance(record, UndoCommand | ProbeCommand | ResendCommand)]


@given(stories())
def test_an_event_applied_twice_changes_nothing(samples: list[Sample]) -> None:
    once, twice = partition(), partition()
    for record in ledger_of(samples):
        once.apply_record(record)
        twice.apply_record(record)
        twice.apply_record(record)
        assert state_of(once) == state_of(twice)
        assert poll_output(once, record.appended_at_ms) == poll_output(twice, record.appended_at_ms)
    assert once.changes() == twice.changes()


@given(stories(), st.data())
def test_a_restore_at_any_point_leaves_the_same_state(samples: list[Sample], data: st.DataObject) -> None:
    records = ledger_of(samples)
    at = data.draw(st.integers(0, len(records) - 1), label="restored before")
    lived, sent = replay(records)
    died, sent_by_both = replay(records, restored_before=at)
    assert state_of(lived) == state_of(died)
    assert decided(sent) == decided(sent_by_both)


@given(stories(), st.data())
def test_a_state_machine_that_lost_its_memory_writes_the_same_changelog(
    samples: list[Sample], data: st.DataObject
) -> None:
    """The state depends only on the ledger, not on when checkpoints were taken."""
    records = ledger_of(samples)
    machine, kept = partition(), dict[bytes, bytes | None]()
    for record in records:
        machine.apply_record(record)
        if data.draw(st.booleans(), label="checkpoint"):
            kept.update(machine.changes())
            if data.draw(st.booleans(), label="crash"):
                machine = restored(kept, record.offset)
    kept.update(machine.changes())
    straight = partition()
    for record in records:
        straight.apply_record(record)
    assert kept == dict(straight.changes())


@settings(max_examples=200)
@given(stories(), st.data())
def test_nothing_is_decided_twice(samples: list[Sample], data: st.DataObject) -> None:
    """An attempt of an undo has one key and one set of arguments, whoever commands it and how often."""
    at = data.draw(st.integers(0, len(samples) - 1), label="restored before")
    _, sent = replay(ledger_of(samples), restored_before=at)
    known: dict[tuple[str, int, int], tuple[str, bytes]] = {}
    for command in sent:
        if isinstance(command, UndoCommand):
            for entry in command.entries:
                what = (entry.key, entry.arguments)
                assert known.setdefault((entry.step_id, entry.generation, entry.attempt), what) == what


@given(stories())
def test_state_survives_a_serialization_round_trip(samples: list[Sample]) -> None:
    machine = partition()
    for record in ledger_of(samples):
        machine.apply_record(record)
    again = restored(dict(machine.changes()), machine.applied_to)
    assert state_of(again) == state_of(machine)
