"""The choice between tailing and seeking never costs much more than the cheaper of the two."""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator
from itertools import pairwise

import pytest

from amends.kafka.ledger_cache.tail_or_seek import QUIET_MS, SEEK_COST_RECORDS, SEEKS_KEPT, TailCredit, after_read

Read = tuple[int, int, int]  # first offset, last offset, at_ms


def costs(reads: Iterable[Read], *, seek_events: int = SEEK_COST_RECORDS) -> tuple[int, int, int]:
    """Return what is paid beside what was asked for, in events: by the choice, by following on, by always seeking."""
    chosen = followed = sought = 0
    worth: TailCredit | None = None
    for first, last, at_ms in reads:
        if worth is not None:
            wasted_records = worth.wasted_records(first, at_ms)
            followed += wasted_records
            sought += SEEK_COST_RECORDS
            # Let go on the way: what had been read until then, and a seek.
            chosen += wasted_records if worth.should_keep_tailing(first, at_ms) else worth.credit + SEEK_COST_RECORDS
        worth = after_read(worth, first, last, at_ms, seek_events=seek_events)
    return chosen, followed, sought


def steadily(gap: int, count: int, gap_ms: int = 0) -> list[Read]:
    return [(n * (gap + 5), n * (gap + 5) + 4, n * gap_ms) for n in range(count)]


@pytest.mark.parametrize("gap", [0, 1, 10, 20, 40, 100, 10_000])
def test_at_a_steady_rate_the_cheaper_strategy_is_chosen(gap: int) -> None:
    chosen, followed, sought = costs(steadily(gap, 1_000))
    assert chosen <= min(followed, sought) + 4 * SEEK_COST_RECORDS


def test_any_read_pattern_costs_at_most_about_twice_the_better_strategy() -> None:
    """Rates change at any time, also against us: never more than twice the better way, and its credit."""
    seed = random.randrange(10**9)
    print("seed", seed)
    chance = random.Random(seed)
    for _ in range(300):
        chosen, followed, sought = costs(any_reads(chance))
        assert chosen <= 2 * min(followed, sought) + (SEEKS_KEPT + 1) * SEEK_COST_RECORDS


def any_reads(chance: random.Random) -> Iterator[Read]:
    offset = at_ms = 0
    for _ in range(chance.randrange(1, 12)):
        mean, pause_ms = chance.choice([0, 5, 30, 35, 300, 5_000]), chance.choice([0, 10, 1_000])
        for _ in range(chance.randrange(1, 60)):
            offset += chance.randint(0, 2 * mean)
            at_ms += chance.randint(0, 2 * pause_ms)
            yield offset, offset + 3, at_ms
            offset += 4


def test_a_lane_that_was_idle_tails_from_its_second_read() -> None:
    worth = after_read(after_read(None, 0, 5, 0), 1_000_000, 1_000_010, 3_600_000)
    assert not worth.should_keep_tailing(1_000_012, 3_600_000)
    worth = after_read(worth, 1_000_005, 1_000_020, 3_600_004)  # of the same time, as commands of one failure are
    assert worth.should_keep_tailing(1_000_020 + SEEK_COST_RECORDS, 3_600_004)


def test_wasted_reads_of_an_idle_lane_are_bounded_in_records_and_in_time() -> None:
    worth = None
    for first, last, at_ms in steadily(0, 10_000):
        worth = after_read(worth, first, last, at_ms)
    assert worth is not None
    most = SEEKS_KEPT * SEEK_COST_RECORDS
    assert worth.should_keep_tailing(worth.asked_to + most, 0)
    assert not worth.should_keep_tailing(worth.asked_to + most + 1, 0)
    assert not worth.should_keep_tailing(worth.asked_to, (most + 1) * QUIET_MS)


def test_out_of_order_reads_still_earn_credit() -> None:
    reads = [(n * 3, n * 3 + 10, 0) for n in range(20)]
    random.Random(1).shuffle(reads)
    worth = None
    for before, now in pairwise([(0, 0, 0), *reads]):
        worth = after_read(worth, *now)
        assert worth.asked_to > max(before[1], now[1])
    assert worth is not None
    assert worth.credit > 0
