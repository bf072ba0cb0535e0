"""Appends records for an engine under test, and tracks the state that they must produce."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.contract.engine_worlds import World
from tests.contract.tally import Count

if TYPE_CHECKING:
    pass


KEYS = [f"workflow-{number}".encode() for number in range(8)]  # on both partitions


class ExpectedState:
    """Events appended, and the state they must lead to."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.events = 0
        self.expected: dict[bytes, Count] = {}
        self._appended: list[tuple[bytes, int, bytes]] = []

    def write(self, events: int) -> int:
        """Append events to all keys in turn; return how many there are now."""
        for _ in range(events):
            key = KEYS[self.events % len(KEYS)]
            value = b"fact %d" % self.events
            offset = self._append(key, value)
            self.expected[key] = self.expected.get(key, Count()).with_event(offset, 0, value)
            self.events += 1
        return self.events

    def first_offset(self, key: bytes) -> int:
        return next(offset for written, offset, _ in self._appended if written == key)

    def forget(self, key: bytes) -> None:
        """Have a key dropped."""
        self._append(key, b"forget")
        self.expected.pop(key)

    def again(self, key: bytes) -> None:
        """Have a key that was dropped counted anew, from its first event."""
        self._append(key, b"again %d" % self.first_offset(key))
        count = Count()
        for written, offset, value in self._appended:
            count = count.with_event(offset, 0, value) if written == key else count
        self.expected[key] = count

    def _append(self, key: bytes, value: bytes) -> int:
        offset = self._world.append(key, value)
        self._appended.append((key, offset, value))
        return offset
