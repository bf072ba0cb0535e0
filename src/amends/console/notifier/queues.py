"""The queues and timers that order a backlog's work. No I/O."""

from __future__ import annotations

import heapq
import itertools
from collections import OrderedDict
from collections.abc import Hashable, Iterator


class RoundRobinQueues[Name: Hashable]:
    """FIFO queues of names, served round-robin. Each name is in at most one queue."""

    def __init__(self) -> None:
        self._lines: OrderedDict[Hashable, OrderedDict[Name, None]] = OrderedDict()
        self._line_of: dict[Name, Hashable] = {}

    def __len__(self) -> int:
        return len(self._line_of)

    def first(self) -> Name | None:
        for names in self._lines.values():
            return next(iter(names))
        return None

    def put(self, name: Name, line: Hashable) -> None:
        """Add a name to a queue. A name that is already in that queue keeps its position."""
        if self._line_of.get(name) != line:
            self.take_out(name)
            self._line_of[name] = line
            self._lines.setdefault(line, OrderedDict())[name] = None

    def mark_attempted(self, name: Name) -> None:
        """Move a name to the back of its queue, and that queue to the back of the rotation."""
        line = self._line_of[name]
        self._lines[line].move_to_end(name)
        self._lines.move_to_end(line)

    def take_out(self, name: Name) -> None:
        if (line := self._line_of.pop(name, None)) is not None:
            del self._lines[line][name]
            if not self._lines[line]:
                del self._lines[line]


class Timers[Name: Hashable]:
    """At most one timer for each name."""

    def __init__(self) -> None:
        self._due_at_ms: dict[Name, int] = {}
        self._heap: list[tuple[int, int, Name]] = []  # replaced timers stay here until they are due
        self._order = itertools.count()

    @property
    def next_at_ms(self) -> int | None:
        return self._heap[0][0] if self._heap else None

    def set(self, name: Name, at_ms: int) -> None:
        if self._due_at_ms.get(name) != at_ms:
            self._due_at_ms[name] = at_ms
            heapq.heappush(self._heap, (at_ms, next(self._order), name))

    def pop_due(self, now_ms: int) -> Iterator[Name]:
        while self._heap and self._heap[0][0] <= now_ms:
            at_ms, _, name = heapq.heappop(self._heap)
            if self._due_at_ms.get(name) == at_ms:
                del self._due_at_ms[name]
                yield name
