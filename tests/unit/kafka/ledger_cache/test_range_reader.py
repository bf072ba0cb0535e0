"""Concurrent requests for nearby offset ranges are served by one read."""

from __future__ import annotations

import random

import pytest

from amends.kafka.errors import RecordGone
from amends.kafka.ledger_cache.range_reader import GAP_MAX_RECORDS, MergedRange, Range, group_nearby_ranges, rounds
from amends.kafka.records import Record


def wanted(partition: int, first: int, last: int) -> Range:
    return Range(partition, b"k", first, last, 0.0)


def test_ranges_that_overlap_or_nearly_touch_are_joined_and_others_are_not() -> None:
    near, far = wanted(0, 20, 25), wanted(0, 26 + GAP_MAX_RECORDS, 9_000)
    inside, elsewhere = wanted(0, 3, 4), wanted(1, 3, 4)
    first = wanted(0, 0, 10)
    assert group_nearby_ranges([far, elsewhere, near, inside, first]) == [[first, inside, near], [far], [elsewhere]]


def test_no_range_is_lost_and_no_gap_costs_more_than_a_seek() -> None:
    seed = random.randrange(10**9)
    print("seed", seed)
    chance = random.Random(seed)
    for _ in range(200):
        ranges = [
            wanted(chance.randrange(3), (at := chance.randrange(60_000)), at + chance.randrange(50)) for _ in range(30)
        ]
        together = group_nearby_ranges(ranges)
        assert sorted(map(id, ranges)) == sorted(id(wanted) for group in together for wanted in group)
        for group in together:
            asked = {offset for wanted in group for offset in range(wanted.from_offset, wanted.to_offset + 1)}
            assert len({wanted.partition for wanted in group}) == 1
            assert max(asked) - min(asked) + 1 - len(asked) <= GAP_MAX_RECORDS * (len(group) - 1)


def test_each_round_reads_one_offset_range_per_partition() -> None:
    groups = [[wanted(0, 0, 1)], [wanted(0, 9_000, 9_001)], [wanted(2, 5, 6)]]
    read = [[(stretch.partition, stretch.begins_at) for stretch in stretches] for stretches in rounds(groups)]
    assert read == [[(0, 0), (2, 5)], [(0, 9_000)]]


def test_a_range_with_a_missing_record_fails_and_a_later_one_is_answered() -> None:
    broken, whole, unread = wanted(0, 10, 13), wanted(0, 13, 15), wanted(0, 14, 20)
    stretch = MergedRange([broken, whole, unread])
    for offset in (10, 11, 13, 14, 15):
        stretch.add(Record("amends.ledger", 0, offset, 0, b"k", b""))
    stretch.answer()
    assert [record.offset for record in whole.future.result()] == [13, 14, 15]
    for refused in (broken, unread):
        with pytest.raises(RecordGone):
            refused.future.result()
