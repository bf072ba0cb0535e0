"""Builds state tables by running the real code on each combination of state and event.

Rows are events and columns are states. A cell shows the resulting state and the incidents opened (+) or closed (-). An
empty cell means that the event changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from amends.processors.model.state.base import StoredIncident

Grid = tuple[list[str], list[list[str]]]
"""Head and rows; the first cell of each is the name of the row."""


def grid(corner: str, columns: Iterable[str], rows: Iterable[str], cell: Callable[[str, str], str]) -> Grid:
    names = list(columns)
    return [corner, *names], [[row, *(cell(name, row) for name in names)] for row in rows]


def change(before: str, after: str, old: Iterable[StoredIncident], new: Iterable[StoredIncident]) -> str:
    opened, closed = kinds(new) - kinds(old), kinds(old) - kinds(new)
    marks = [*(f"+{kind}" for kind in sorted(opened)), *(f"-{kind}" for kind in sorted(closed))]
    return ", ".join([after] * (after != before) + marks)


def kinds(incidents: Iterable[StoredIncident]) -> set[str]:
    return {trouble.kind for trouble in incidents if trouble.closed_at_ms is None}
