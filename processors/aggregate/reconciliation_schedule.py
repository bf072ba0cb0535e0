"""Cache when each of a workflow's unknown steps is next due for reconciliation.

An event changes one step, but the planner needs the probe times of all unknown steps, and the timers need the times at
which their reconciliation ends. A computed time stays valid for a known period while the step and the workflow's
context are unchanged, so only steps that changed or whose period ended are recomputed. The cache is not stored: a
restored workflow computes each step once.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable
from typing import Final, NamedTuple

from amends.processors.model.undo_window import Timetable


class Due(NamedTuple):
    """A step's due time, valid from `since_ms` up to but excluding `until_ms`."""

    at_ms: int | None  # None if time alone never makes it due
    since_ms: int
    until_ms: int | None


NEVER = Due(None, 0, None)
_EMPTY: Final = Timetable()


class ReconciliationSchedule:
    """Steps ordered by due time. Call `refresh` before any query."""

    __slots__ = ("_about", "_due", "_looked_at", "_since", "_stale", "_until", "asked_at_ms", "known")

    def __init__(self) -> None:
        self._due = self._since = self._until = _EMPTY  # allocated lazily: most steps are dropped before any refresh
        self.known: set[int] = set()
        """The tracked steps. Most workflows have none."""
        self._stale: set[int] = set()
        self._looked_at: set[int] = set()
        self.asked_at_ms = 0
        """When the caller last queried the schedule, so that it can detect a clock that went back."""
        self._about: object = None

    def touch(self, number: int) -> None:
        """Start tracking a step, or note that it has changed."""
        self.known.add(number)
        self._stale.add(number)

    def drop(self, number: int) -> None:
        """Stop tracking a step."""
        self.known.discard(number)
        self._stale.discard(number)
        if number in self._looked_at:
            self._looked_at.discard(number)
            for table in (self._due, self._since, self._until):
                table.set(number, None)

    def refresh(self, now_ms: int, about: object, look: Callable[[int], Due]) -> None:
        """Recompute, with `look`, the due times that may be stale at `now_ms`.

        Args:
            about: What the due times depend on besides the steps and the time. If it changes, all are recomputed.
        """
        if about != self._about:
            self._stale.update(self.known)
            self._about = about
        while self._until.entries and self._until.entries[0][0] <= now_ms:
            self._reopen(self._until.entries[0][1])
        while self._since.entries and self._since.entries[-1][0] > now_ms:  # time went back
            self._reopen(self._since.entries[-1][1])
        if self._stale:
            if self._due is _EMPTY:
                self._due = Timetable()
                self._since = Timetable()
                self._until = Timetable()
            for number in self._stale:
                found = look(number)
                self._due.set(number, found.at_ms)
                self._since.set(number, found.since_ms or None)
                self._until.set(number, found.until_ms)
            self._looked_at |= self._stale
            self._stale.clear()

    def _reopen(self, number: int) -> None:
        self._stale.add(number)
        self._since.set(number, None)
        self._until.set(number, None)

    def invalidate_all(self) -> None:
        """Recompute every step at the next refresh, which discards all postponements."""
        self._stale.update(self.known)

    def put_off(self, number: int, at_ms: int) -> bool:
        """Postpone a step to `at_ms`, until it changes. Return False if it has no due time to postpone."""
        if not self._due.has(number):
            return False
        self._due.set(number, at_ms)
        return True

    def due(self, now_ms: int) -> list[int]:
        """Return the steps that are due."""
        return [number for _, number in self._due.entries[: self._behind(now_ms)]]

    def next_ms(self, now_ms: int) -> int | None:
        """Return the earliest due time after `now_ms`."""
        behind = self._behind(now_ms)
        return self._due.entries[behind][0] if behind < len(self._due.entries) else None

    def upcoming(self, now_ms: int) -> list[tuple[int, int]]:
        """Return the steps that are due, and the next one, each with its time."""
        return self._due.upcoming(now_ms)

    def first_ms(self) -> int | None:
        """Return the earliest due time, which may be in the past."""
        return self._due.entries[0][0] if self._due.entries else None

    def _behind(self, now_ms: int) -> int:
        return bisect_right(self._due.entries, (now_ms + 1, -1))


NOTHING_DUE: Final = ReconciliationSchedule()
"""The shared, always empty schedule of workflows that never needed one.

Most never do, and allocating two schedules would cost more than applying an event.
"""
