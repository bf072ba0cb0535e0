"""A timer queue with at most one due time per workflow run."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heapify, heappop, heappush, heapreplace
from itertools import count

from amends.processors.store.workflow_store import Slot

SPARE_ENTRIES = 1_024
"""How many heap entries beyond twice the number of timers are tolerated before the heap is rebuilt."""


class TimerQueue:
    """Due times of runs, earliest first. Ties fire in the order in which they were set.

    Nearly every event extends a lease. Postponing a timer therefore leaves its heap entry in place until the entry
    reaches the top, and only an earlier time adds an entry. The heap grows with the number of timers, not with the
    number of events. The entries of cancelled timers are removed in bulk, because one early timer can keep them from
    reaching the top for days.
    """

    __slots__ = ("_entered", "_heap", "_numbers", "_set")

    def __init__(self) -> None:
        self._set: dict[Slot, tuple[int, int]] = {}  # due time and sequence number
        self._entered: dict[Slot, tuple[int, int]] = {}  # the slot's valid heap entry; any others are stale
        self._heap: list[tuple[int, int, Slot]] = []  # a valid entry is never later than its due time
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._set)

    def __iter__(self) -> Iterator[Slot]:
        return iter(self._set)

    def __contains__(self, slot: Slot) -> bool:
        return slot in self._set

    def set(self, slot: Slot, at_ms: int | None) -> None:
        """Replace the slot's due time. None cancels the timer."""
        if at_ms is None:
            if self._set.pop(slot, None) is not None and len(self._heap) > 2 * len(self._set) + SPARE_ENTRIES:
                self._rebuild()
            return
        before = self._set.get(slot)
        if before is not None and before[0] == at_ms:
            return
        made = self._set[slot] = (at_ms, next(self._numbers))
        entered = self._entered.get(slot)
        if entered is None or at_ms < entered[0]:
            self._entered[slot] = made
            heappush(self._heap, (*made, slot))

    def _rebuild(self) -> None:
        self._entered = self._set.copy()
        self._heap = [(*due, slot) for slot, due in self._set.items()]
        heapify(self._heap)

    def take(self, until_ms: int) -> Slot | None:
        """Remove and return a slot that is due by `until_ms`, or None if there is none."""
        if not self._heap or self._heap[0][0] > until_ms:  # fast path
            return None
        at_ms = self.next_ms()
        if at_ms is None or at_ms > until_ms:
            return None
        slot = heappop(self._heap)[2]
        del self._set[slot], self._entered[slot]
        return slot

    def next_ms(self) -> int | None:
        """Return the earliest due time, or None if no timer is set."""
        heap = self._heap
        while heap:
            at_ms, number, slot = heap[0]
            entry = (at_ms, number)
            due = self._set.get(slot)
            if self._entered.get(slot) != entry:
                heappop(heap)
            elif due is None:
                heappop(heap)
                del self._entered[slot]
            elif due != entry:  # the timer was postponed
                self._entered[slot] = due
                heapreplace(heap, (*due, slot))
            else:
                return at_ms
        return None

    def later_than(self, at_ms: int) -> list[Slot]:
        """Return the slots that are due after `at_ms`."""
        return [slot for slot, (due_ms, _) in self._set.items() if due_ms > at_ms]
