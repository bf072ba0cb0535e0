"""Chooses the rows of a long list that a page shows, and folds the others into links.

What the operator has unfolded is part of the page's address, as in `show=steps.26-50,events.1-25`. A live update
therefore keeps it current, and unfolding needs no script.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

WHOLE_MAX = 20
"""A list of up to this many rows is not folded."""
FOCUS_MAX = 5
UNFOLDED_AT_ONCE = 25
RANGES_MAX = 100
_RANGE = re.compile(r"([a-z]+)\.([0-9]{1,9})-([0-9]{1,9})")


@dataclass(frozen=True, slots=True)
class Run[Row]:
    """Consecutive rows with their numbers, which are all shown or all folded."""

    name: str  # of the list
    rows: tuple[tuple[int, Row], ...]
    is_folded: bool

    @property
    def choices(self) -> list[tuple[str, str]]:
        """The ways to unfold these rows, each as a label and an item of `show`."""
        rows = self.rows
        size = UNFOLDED_AT_ONCE
        parts = {f"Show the first {size}": rows[:size], f"Show the last {size}": rows[-size:]}
        parts = parts if len(rows) > size else {"Show": rows}
        return [(label, format_range(self.name, part[0][0], part[-1][0])) for label, part in parts.items()]


def format_range(name: str, *numbers: int) -> str:
    """Return the item of `show` that unfolds the rows of a list from the lowest to the highest of these numbers."""
    return f"{name}.{min(numbers)}-{max(numbers)}"


def fold_rows[Row](name: str, rows: Sequence[tuple[int, Row]], focus: Iterable[int], show: str) -> list[Run[Row]]:
    """Split numbered rows into runs that are shown and runs that are folded.

    Args:
        focus: The numbers of the rows that are shown in any case.
        show: The value of the query parameter. Items that are not valid are ignored.
    """
    items = filter(None, map(_RANGE.fullmatch, show.split(",")[-RANGES_MAX:]))
    ranges = [range(int(item[2]), int(item[3]) + 1) for item in items if item[1] == name]
    shown = set(focus)

    def is_folded(row: tuple[int, Row]) -> bool:
        return len(rows) > WHOLE_MAX and row[0] not in shown and not any(row[0] in each for each in ranges)

    runs = ((tuple(run), folded) for folded, run in groupby(rows, is_folded))
    return [Run(name, run, folded and len(run) > 1) for run, folded in runs]
