"""Whose turn it is: pages wait in lines, and the lines take turns, so that a flood holds up only its like. Pure."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable


class Lines:
    """Names, each in one line. Within a line, what has waited longest is first."""

    def __init__(self) -> None:
        self._lines: OrderedDict[Hashable, OrderedDict[str, None]] = OrderedDict()
        self._line_of: dict[str, Hashable] = {}

    def __len__(self) -> int:
        return len(self._line_of)

    def first(self) -> str | None:
        for names in self._lines.values():
            return next(iter(names))
        return None

    def put(self, name: str, line: Hashable) -> None:
        """Who is in that line already keeps his place."""
        if self._line_of.get(name) != line:
            self.take_out(name)
            self._line_of[name] = line
            self._lines.setdefault(line, OrderedDict())[name] = None

    def had_turn(self, name: str) -> None:
        """He goes to the end of his line, and that behind the others."""
        line = self._line_of[name]
        self._lines[line].move_to_end(name)
        self._lines.move_to_end(line)

    def take_out(self, name: str) -> None:
        if (line := self._line_of.pop(name, None)) is not None:
            del self._lines[line][name]
            if not self._lines[line]:
                del self._lines[line]
