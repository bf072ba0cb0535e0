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


def test_reading_begins_with_the_first_offset_that_somebody_waits_for() -> None:
    index = PartitionIndex()
    waiting(index, 70, 90)
    waiting(index, 50, 80)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset) == (50, 50)


def test_what_is_held_is_kept_where_a_later_read_joins_it_and_dropped_where_a_gap_would_be() -> None:
    index = filled(10, 15)
    waiting(index, 12, 20)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset, held(index)) == (10, 15, [10, 11, 12, 13, 14])
    index.take_waiters()
    waiting(index, 16, 20)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset, held(index)) == (16, 16, [])


def test_nobody_waits_for_all_that_another_wants_from_long_ago() -> None:
    index = PartitionIndex()
    waiting(index, 0, 10**6)
    waiting(index, 10**6 - 5, 10**6)
    index.seek_to_waiters()
    assert index.next_offset == 10**6 - LOOKBACK_MAX_RECORDS


def test_what_is_held_of_long_ago_is_kept_for_who_still_wants_it() -> None:
    index = filled(10, 15)
    waiting(index, 12, 10**6)
    index.seek_to_waiters()
    assert (index.begins_at, index.next_offset) == (10, 15)


def test_a_record_that_leaves_one_out_begins_the_index_anew() -> None:
    index = PartitionIndex()
    index.restart_at(10)
    for offset in (10, 11, 14, 15):
        index.add(record(offset), 0)
    assert (index.begins_at, index.next_offset, held(index)) == (14, 16, [14, 15])


def test_what_is_held_of_a_ledger_that_was_let_go_counts_once_its_last_record_came_again() -> None:
    index = filled(10, 15)
    index.let_go()
    assert (index.resumes_at, index.reached(12)) == (14, False)
    for offset in (14, 15):
        index.add(record(offset), 0)
    assert index.reached(12)
    assert held(index) == [10, 11, 12, 13, 14, 15]


def test_nothing_is_held_of_a_ledger_that_was_made_anew_while_it_was_let_go() -> None:
    index = filled(10, 15)
    index.let_go()
    index.add(Record("amends.ledger", 0, 14, 0, b"k", b"another"), 0)
    index.add(record(15), 0)
    assert (index.begins_at, held(index)) == (14, [14, 15])


def test_a_ledger_that_ends_before_what_is_held_is_followed_from_its_end() -> None:
    index = filled(10, 15)
    index.resume_within(0, 12)
    assert (index.begins_at, index.resumes_at, held(index)) == (12, 12, [])


def test_what_the_client_had_fetched_before_it_was_sent_elsewhere_is_not_taken_again() -> None:
    index = PartitionIndex()
    index.restart_at(20)
    for offset in (18, 19, 20, 21, 20, 21, 22):
        index.add(record(offset), 0)
    assert held(index) == [20, 21, 22]
