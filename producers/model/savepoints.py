"""The agent's view of a workflow's savepoints, and of which calls a rollback has marked for compensation.

The processor makes that decision and publishes it in the status record: a call is marked if it belongs to an ended
epoch and its STARTED comes after the savepoint. The producer applies the same rule only to match repeated calls.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from amends.schemas._record import Record
from amends.schemas.commands import EndedEpoch
from amends.schemas.rules.savepoints import SAVEPOINTS_MAX

IN_FLIGHT = 2**62
"""A placeholder offset for an event that is not acknowledged yet. It sorts after every real offset."""


class LedgerPosition(Record):
    """An event's epoch and ledger offset."""

    epoch: int
    offset: int


def is_rolled_back(positions: Iterable[LedgerPosition], turns: tuple[EndedEpoch, ...]) -> bool:
    """Return whether a rollback includes any of these positions, which marks them for compensation."""
    return bool(turns) and any(p.epoch <= t.epoch and p.offset > t.offset for p in positions for t in turns)


class SavepointRef(NamedTuple):
    """The savepoint that a name refers to."""

    offset: int  # of the last savepoint with this name, which is the one that the processor keeps
    is_clear: bool  # this scope means that savepoint, or an earlier one with no call between the two


@dataclass(slots=True)
class _Savepoint:
    name: str
    position: LedgerPosition
    counts: dict[str, int] | None  # call counts at the savepoint; None if an earlier scope took it and it is unmatched
    written: tuple[int, str] = (0, "")  # the event's timestamp and BEHIND attribute, which identify duplicates
    is_matched: bool = False


class Savepoints:
    """A workflow's savepoints in the order they were taken. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self) -> None:
        self.has_any = False
        self._taken: list[_Savepoint] = []
        self._match_counts: dict[str, int] = {}
        self._doubted: set[str] = set()  # the ledger may hold a later savepoint with one of these names
        self._dropped: set[int] = set()

    def names(self, turns: tuple[EndedEpoch, ...], calls: Collection[int]) -> dict[str, SavepointRef]:
        """Return the savepoints available for a rollback, by name and oldest first.

        Args:
            calls: The offsets of the calls that took effect or may have.
        """
        found: dict[str, SavepointRef] = {}
        passed: dict[str, _Savepoint] = {}  # the last savepoint of each name that this scope has passed
        for each in self._remaining(turns):
            if each.counts is not None:
                passed[each.name] = each
            meant = passed.get(each.name, each)
            is_other = meant.is_matched and any(meant.position.offset < at < each.position.offset for at in calls)
            found[each.name] = SavepointRef(each.position.offset, not is_other and each.name not in self._doubted)
        return found

    def list_dropped(self, turns: tuple[EndedEpoch, ...]) -> set[int]:
        """Return the offsets of the savepoints that the processor has dropped to make room for later ones."""
        held: list[_Savepoint] = []
        for each in self._taken:
            earlier = tuple(turn for turn in turns if turn.epoch < each.position.epoch)
            held = [s for s in held if s.name != each.name and not is_rolled_back((s.position,), earlier)]
            held.append(each)
            if len(held) > SAVEPOINTS_MAX:
                self._dropped.add(held.pop(0).position.offset)
        return self._dropped

    def remembered(self, name: str, position: LedgerPosition, written: tuple[int, str]) -> None:
        """Add a savepoint that an earlier scope took.

        If its event was written more than once, the first copy counts. The processor does the same, except when nothing
        lies between the copies.
        """
        self.has_any = True
        known = ((s.name, s.position.epoch, s.written) for s in self._taken)
        if (name, position.epoch, written) not in known:
            self._taken.append(_Savepoint(name, position, None, written))

    def meet(self, name: str, turns: tuple[EndedEpoch, ...], counts: dict[str, int]) -> int:
        """Count a savepoint, and return the offset at which an earlier scope took it, or IN_FLIGHT if none did."""
        number = self._match_counts.get(name, 0)
        self._match_counts[name] = number + 1
        same = [s for s in self._remaining(turns) if s.name == name]
        if number >= len(same):
            return IN_FLIGHT
        same[number].counts = dict(counts)
        same[number].is_matched = True
        return same[number].position.offset

    def return_to(self, name: str) -> dict[str, int]:
        """Go back to the last savepoint of this name that the scope has passed, and return its call counts."""
        passed = [s for s in self._taken if s.counts is not None]
        while passed and passed[-1].name != name:
            later = passed.pop()
            later.counts = None
            self._match_counts[later.name] -= 1
        return dict(passed[-1].counts or {}) if passed else {}

    def ahead(self, turns: tuple[EndedEpoch, ...]) -> int:
        """Return the offset of the next savepoint that this scope has yet to reach, or IN_FLIGHT if there is none."""
        remaining = self._remaining(turns)
        passed = max((s.position.offset for s in remaining if s.counts is not None), default=-1)
        return min((s.position.offset for s in remaining if s.position.offset > passed), default=IN_FLIGHT)

    def doubt(self, name: str) -> None:
        """Note that a savepoint may or may not have been written."""
        self._doubted.add(name)

    def kept(self, name: str, position: LedgerPosition, counts: dict[str, int]) -> None:
        """Note that a savepoint was written."""
        self.has_any = True
        self._doubted.discard(name)
        self._taken.append(_Savepoint(name, position, dict(counts)))

    def undone_to(self, turns: tuple[EndedEpoch, ...], started_offset: int, name: str) -> dict[str, int] | None:
        """Drop the savepoints that were rolled back, and return the call counts at the last rollback's target.

        Returns None if this scope does not know those counts.

        Args:
            name: The target savepoint. The processor may have moved it to a duplicate, if nothing lies between the two.
        """
        self._taken = self._remaining(turns)
        self._match_counts = Counter(s.name for s in self._taken if s.counts is not None)
        if not turns or turns[-1].offset == started_offset:
            return {}
        found = next(
            (s for s in reversed(self._taken) if s.name == name or s.position.offset == turns[-1].offset), None
        )
        return None if found is None or found.counts is None else dict(found.counts)

    def _remaining(self, turns: tuple[EndedEpoch, ...]) -> list[_Savepoint]:
        return [s for s in self._taken if not is_rolled_back((s.position,), turns)]
