"""A partition's index starts where waiting readers need it, and never returns a duplicate or a gap."""

from __future__ import annotations

from amends.kafka.ledger_cache.index import LOOKBACK_MAX_RECORDS, PartitionIndex, PendingRead
from amends.kafka.records import Record


def record(offset: int) -> Record:
    return Record("amends.ledger", 0, offset, 0, b"k", b"%d" % offset)


def waiting(index: PartitionIndex, first: int, last: int) -> None:
    index.wait(PendingRead(b"k", first, last, 0.0, lambda told: None), 0)


def held(index: PartitionIndex) -> list[int]:
    return [record.offset for record in index.select(b"k", 0, 10**9)]


def filled(first: int, end: int) -> PartitionIndex:
    index = PartitionIndex()
    index.restart_at(first)
    for offset in range(first, end):
        index.add(record(offset), 0)
    return index


def test_reading_begins_at_the_first_awaited_offset() -> None:
    index = PartitionIndex()
    waiting(index, 70, 90)
    waiting(index, 50, 80)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset) == (50, 50)


def test_cached_records_are_kept_for_an_adjoining_read_and_dropped_before_a_gap() -> None:
    index = filled(10, 15)
    waiting(index, 12, 20)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset, held(index)) == (10, 15, [10, 11, 12, 13, 14])
    index.take_waiters()
    waiting(index, 16, 20)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset, held(index)) == (16, 16, [])


def test_a_read_of_old_offsets_does_not_delay_recent_reads() -> None:
    index = PartitionIndex()
    waiting(index, 0, 10**6)
    waiting(index, 10**6 - 5, 10**6)
    index.seek_to_waiters()
    assert index.next_offset == 10**6 - LOOKBACK_MAX_RECORDS


def test_old_cached_records_are_kept_while_a_reader_needs_them() -> None:
    index = filled(10, 15)
    waiting(index, 12, 10**6)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset) == (10, 15)


def test_an_offset_gap_restarts_the_index() -> None:
    index = PartitionIndex()
    index.restart_at(10)
    for offset in (10, 11, 14, 15):
        index.add(record(offset), 0)
    assert (index.begins_at, index.next_offset, held(index)) == (14, 16, [14, 15])


def test_cached_records_count_again_once_tailing_resumes_with_the_same_last_record() -> None:
    index = filled(10, 15)
    index.let_go()
    assert (index.resumes_at, index.reached(12)) == (14, False)
    for offset in (14, 15):
        index.add(record(offset), 0)
    assert index.reached(12)
    assert held(index) == [10, 11, 12, 13, 14, 15]


def test_the_cache_is_dropped_if_the_ledger_was_recreated_while_not_tailed() -> None:
    index = filled(10, 15)
    index.let_go()
    index.add(Record("amends.ledger", 0, 14, 0, b"k", b"another"), 0)
    index.add(record(15), 0)
    assert (index.begins_at, held(index)) == (14, [14, 15])


def test_a_ledger_that_ends_before_the_cached_records_is_followed_from_its_end() -> None:
    index = filled(10, 15)
    index.resume_within(0, 12)
    assert (index.begins_at, index.resumes_at, held(index)) == (12, 12, [])


def test_records_fetched_before_a_seek_are_not_added_again() -> None:
    index = PartitionIndex()
    index.restart_at(20)
    for offset in (18, 19, 20, 21, 20, 21, 22):
        index.add(record(offset), 0)
    assert held(index) == [20, 21, 22]
