"""Prints what rollbacks would undo, or have undone, for all commands that request them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal

from amends.console.cli.output import show_table, show_title
from amends.console.views.effects.impact import CANNOT_UNDO, FATE_TEXTS, Impact, ToolTotals, Totals
from amends.console.views.money import Money
from amends.schemas.text import format_count


def format_amounts(amounts: Mapping[str, str]) -> str:
    return " + ".join(str(Money(Decimal(amount), currency)) for currency, amount in amounts.items())


def describe_totals(totals: Totals) -> str:
    """Return a text such as "3 calls, 75.00 EUR, 2 database rows"."""
    rows = format_count(totals.rows, "database row") if totals.rows else ""
    return ", ".join(filter(None, (format_count(totals.calls, "call"), format_amounts(totals.amounts), rows)))


def show_tools(title: str, tools: Sequence[ToolTotals], *, fate_column: str = "") -> None:
    """Print one row for each tool and fate, or nothing if there are none."""
    if not tools:
        return
    show_title(title)
    columns = ["tool", "workflows", "calls", "amount", "rows", fate_column][: 6 if fate_column else 5]
    rows = (
        (each.tool, t.workflows, t.calls, format_amounts(t.amounts), t.rows or "", FATE_TEXTS[each.fate])
        for each in tools
        for t in [each.totals]
    )
    show_table(columns, (row[: len(columns)] for row in rows), none="")


def show_impact(impact: Impact) -> None:
    """Print what would be undone and, separately, what cannot be."""
    show_tools(f"To undo: {describe_totals(impact.to_undo)}", [t for t in impact.tools if t.fate not in CANNOT_UNDO])
    if tables := impact.to_undo.tables:
        show_title("Database rows to restore")
        rows = ((each.table, each.inserted, each.updated, each.deleted) for each in tables)
        show_table(["table", "inserted", "updated", "deleted"], rows, none="")
    lasting = [each for each in impact.tools if each.fate in CANNOT_UNDO]
    show_tools(f"Cannot be undone: {describe_totals(impact.cannot_undo)}", lasting, fate_column="why")
