"""Partition bookkeeping shared by all engines: record order, offset gaps and what a checkpoint may cover."""

from __future__ import annotations

import pytest
from tests.contract.tally import Tally, decode

from amends.processors.engines.in_memory.engine import StoredRecord
from amends.processors.runtime.interfaces import LedgerHoleError
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.schemas.topics import Topics


def tenure(next_offset: int = 0) -> OwnedPartition:
    return OwnedPartition(0, Tally(0, Topics()), next_offset)


def event(offset: int, key: bytes = b"a") -> StoredRecord:
    return StoredRecord(Topics().ledger, 0, offset, 1_000 + offset, key, b"fact")


def test_an_event_that_was_already_applied_is_skipped() -> None:
    owned = tenure()
    assert owned.take(event(0))
    assert not owned.take(event(0))
    assert owned.next_offset == 1


def test_an_offset_gap_is_an_error_that_names_the_missing_events() -> None:
    owned = tenure(5)
    with pytest.raises(LedgerHoleError, match="expected offset 5 but found 7"):
        owned.take(event(7))
    assert owned.state_machine.applied_to == -1


def test_a_checkpoint_waits_for_earlier_output() -> None:
    owned = tenure()
    owned.take(event(0))
    [(first, _)] = owned.take_outputs(0, timers=False)
    cut = owned.cut()
    assert not owned.may_keep(cut)
    owned.confirm(first)
    assert owned.may_keep(cut)


def test_a_checkpoint_does_not_wait_for_later_output() -> None:
    owned = tenure()
    owned.take(event(0))
    [(first, _)] = owned.take_outputs(0, timers=False)
    cut = owned.cut()
    owned.take(event(1))
    owned.take_outputs(0, timers=False)
    owned.confirm(first)
    assert owned.may_keep(cut)
    assert cut.next_offset == 1


def test_the_changes_of_an_aborted_checkpoint_are_in_the_next_one() -> None:
    owned = tenure()
    owned.take(event(0, b"a"))
    owned.take(event(1, b"b"))
    owned.not_kept(owned.cut())
    owned.take(event(2, b"a"))
    cut = owned.cut()
    assert set(cut.changes) == {b"a", b"b"}
    value = cut.changes[b"a"]
    assert value is not None
    assert decode(value).count == 2
    owned.kept(cut)
    assert not owned.dirty


def test_ledger_time_never_goes_back() -> None:
    owned = tenure()
    owned.saw_time(5_000)
    owned.take(event(0))
    assert owned.applied_time_ms == 5_000


def tenure_with_incidents() -> OwnedPartition:
    """Return a partition that treats the output of its `Tally` as incident records."""
    return OwnedPartition(0, Tally(0, Topics()), 0, incidents_topic=Topics().workflows)


def test_the_incidents_of_an_aborted_checkpoint_precede_the_later_ones_in_the_next() -> None:
    owned = tenure_with_incidents()
    owned.take(event(0, b"a"))
    assert owned.take_outputs(0, timers=False) == []
    aborted = owned.cut()
    owned.take(event(1, b"b"))
    owned.take_outputs(0, timers=False)
    assert [record.key for record in aborted.incidents] == [b"a"]
    owned.not_kept(aborted)
    assert [record.key for record in owned.cut().incidents] == [b"a", b"b"]


def test_an_incident_without_a_new_event_needs_a_checkpoint() -> None:
    owned = tenure_with_incidents()
    owned.take(event(0))
    owned.kept(owned.cut())
    assert not owned.dirty
    owned.take_outputs(0, timers=False)
    assert owned.dirty
