"""Adds up calls by tool, currency and table. No I/O.

Before an operator confirms a bulk rollback, the preview shows what it would undo and what it cannot. Each call has a
`Fate` that says which applies, and this module adds up the calls of each fate.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from enum import StrEnum

from amends.console.views.money import Money, add_money
from amends.console.views.row_counts import RowCounts
from amends.schemas._record import Record


class Fate(StrEnum):
    """What will become, or has become, of a call's effect."""

    TO_UNDO = "to-undo"
    IRREVERSIBLE = "irreversible"
    WINDOW_CLOSED = "window-closed"
    NO_CONTRACT = "no-contract"  # Its tool declares no undo.
    UNDONE = "undone"
    NOTHING = "nothing"  # There turned out to be nothing to undo.
    LOST = "lost"  # It has an undo, but an operator accepted that its effect remains.


CANNOT_UNDO = frozenset({Fate.IRREVERSIBLE, Fate.WINDOW_CLOSED, Fate.NO_CONTRACT})
GONE = frozenset({Fate.UNDONE, Fate.NOTHING})

FATE_TEXTS = {
    Fate.TO_UNDO: "not undone yet",
    Fate.IRREVERSIBLE: "irreversible",
    Fate.WINDOW_CLOSED: "undo window closed",
    Fate.NO_CONTRACT: "no undo contract",
    Fate.UNDONE: "undone",
    Fate.NOTHING: "nothing to undo",
    Fate.LOST: "accepted as a loss",
}


@dataclass(frozen=True, slots=True)
class Totals:
    """A sum over calls. `workflows` counts a parent and its children as one."""

    workflows: int = 0
    calls: int = 0
    amounts: dict[str, str] = field(default_factory=dict)
    tables: tuple[RowCounts, ...] = ()  # the database rows that the calls changed
    calls_by_currency: dict[str, int] = field(default_factory=dict)  # of the calls that have an amount

    @property
    def rows(self) -> int:
        return sum(each.inserted + each.updated + each.deleted for each in self.tables)


class ToolTotals(Record):
    """The calls of one tool that have the same fate."""

    tool: str
    fate: Fate
    totals: Totals


class Impact(Record):
    """What a rollback of some workflows would do."""

    tools: tuple[ToolTotals, ...] = ()  # the calls that can be undone first, then by name
    to_undo: Totals = Totals()
    cannot_undo: Totals = Totals()


def add_totals(parts: Sequence[Totals], workflows: int | None = None) -> Totals:
    """Return the sum of `parts`. Give `workflows` if some of them are of the same workflow."""
    if len(parts) == 1 and workflows in (None, parts[0].workflows):
        return parts[0]
    amounts = add_money(Money(Decimal(text), currency) for part in parts for currency, text in part.amounts.items())
    tables = defaultdict[str, Counter[str]](Counter)
    calls = Counter[str]()
    for part in parts:
        calls.update(part.calls_by_currency)
        for each in part.tables:
            tables[each.table].update(inserted=each.inserted, updated=each.updated, deleted=each.deleted)
    return Totals(
        sum(part.workflows for part in parts) if workflows is None else workflows,
        sum(part.calls for part in parts),
        {money.currency: f"{money.amount:f}" for money in amounts},
        tuple(RowCounts(name, **rows) for name, rows in sorted(tables.items())),
        dict(calls),
    )


def group_by_tool(parts: Iterable[ToolTotals], workflows: int | None = None) -> tuple[ToolTotals, ...]:
    """Return one sum for each tool and fate. `workflows` is that of `add_totals`."""
    groups: defaultdict[tuple[bool, str, Fate], list[Totals]] = defaultdict(list)
    for part in parts:
        groups[part.fate in CANNOT_UNDO, part.tool, part.fate].append(part.totals)
    return tuple(
        ToolTotals(tool, fate, add_totals(totals, workflows)) for (_, tool, fate), totals in sorted(groups.items())
    )


def total_with_fate(workflows: Iterable[Sequence[ToolTotals]], fates: Container[Fate]) -> Totals:
    """Return the sum of the calls that have one of these fates, given the calls of each workflow."""
    found = [parts for tools in workflows if (parts := [each.totals for each in tools if each.fate in fates])]
    return add_totals([part for parts in found for part in parts], len(found))


def build_impact(workflows: Sequence[Sequence[ToolTotals]]) -> Impact:
    """Return the impact of rolling back workflows, given the calls of each."""
    tools = group_by_tool(each for tools in workflows for each in tools)
    return Impact(tools, total_with_fate(workflows, {Fate.TO_UNDO}), total_with_fate(workflows, CANNOT_UNDO))
