"""A timer fires at the time that was set last, and the queue does not accumulate stale entries."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from amends.processors.store.timer_queue import SPARE_ENTRIES, TimerQueue
from amends.processors.store.workflow_store import Slot

TIMES = st.one_of(st.none(), st.integers(0, 30))


def slots(count: int) -> list[Slot]:
    return [Slot(b"w%d" % number, number, b"w%d" % number) for number in range(count)]


@given(st.lists(st.one_of(st.tuples(st.integers(0, 3), TIMES), st.integers(0, 30)), max_size=60))
def test_timers_fire_in_the_same_order_as_with_a_linear_search(asked: list[tuple[int, int | None] | int]) -> None:
    alarms, held = TimerQueue(), slots(4)
    awaited: dict[int, tuple[int, int]] = {}  # by number of the slot: when, and when that was set
    for moment, each in enumerate(asked):
        if isinstance(each, tuple):
            number, at_ms = each
            alarms.set(held[number], at_ms)
            if at_ms is None:
                awaited.pop(number, None)
            elif number not in awaited or awaited[number][0] != at_ms:
                awaited[number] = (at_ms, moment)
        else:
            soonest = min(awaited, key=lambda n: awaited[n], default=None)
            rings = soonest is not None and awaited[soonest][0] <= each
            assert alarms.take(each) is (held[soonest] if rings and soonest is not None else None)
            if rings and soonest is not None:
                del awaited[soonest]
        assert alarms.next_ms() == min((at_ms for at_ms, _ in awaited.values()), default=None)
        assert {s.started for s in alarms.later_than(7)} == {n for n, (at_ms, _) in awaited.items() if at_ms > 7}


def test_a_timer_that_is_postponed_repeatedly_takes_no_more_memory() -> None:
    alarms, held = TimerQueue(), slots(3)
    for now_ms in range(1_000):
        for slot in held:
            alarms.set(slot, now_ms + 30_000)
    assert len(alarms._heap) == len(held)
    assert alarms.next_ms() == 30_999


def test_cancelled_timers_behind_an_earlier_one_do_not_accumulate():
    timers, (first, postponed, *others) = TimerQueue(), slots(5 * SPARE_ENTRIES)
    timers.set(postponed, 1)
    timers.set(first, 2)
    timers.set(postponed, 3)
    for slot in others:
        timers.set(slot, 4)
        timers.set(slot, None)
    assert len(timers._entered) == len(timers._heap) < 2 * SPARE_ENTRIES
    assert [timers.take(9) for _ in range(3)] == [first, postponed, None]
