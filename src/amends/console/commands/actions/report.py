"""`amends report`: the amounts recovered, lost and still at risk."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.console.cli.options import AsCsv, AsJson, Kafka, Since, Until, parse_period_options
from amends.console.cli.output import format_timestamp, show_csv, show_json, show_note, show_table, show_text
from amends.console.client.backend import open_backend
from amends.console.store.audit.report import (
    COLUMNS,
    CSV_COLUMNS,
    CurrencyFigures,
    Grouping,
    Report,
    ReportQuery,
    ReportRow,
    format_undo_time,
)

app = typer.Typer()


@app.command("report")
def report(
    by: Annotated[Grouping, typer.Option("--by", case_sensitive=False, help="List one row for each.")] = Grouping.DAY,
    since: Since = None,
    until: Until = None,
    tenant: Annotated[str | None, typer.Option("--tenant", help="Only this tenant's calls.")] = None,
    agent: Annotated[str | None, typer.Option("--agent", help="Only this agent's calls.")] = None,
    tool: Annotated[str | None, typer.Option("--tool", help="Only this tool's calls.")] = None,
    as_csv: AsCsv = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Show the amounts recovered, lost and still at risk, and the time to undo, by default for the last 30 days.

    A row is marked as partial if entries may be missing, or if the period has only a part of its day, week or month.
    "Unconfirmed" means that an effect is gone, but the ledger does not show that its amount came back.
    """
    if as_csv and as_json:
        raise typer.BadParameter("choose either --csv or --json")
    period = parse_period_options(since, until)
    with open_backend(kafka) as backend:
        found = backend.report(ReportQuery(period.since_ms, period.until_ms, by, tenant, agent, tool))
    for warning in found.warnings:
        show_note(f"amends: {warning}")
    if as_json:
        show_json(found)
    elif as_csv:
        show_csv((by.value, *CSV_COLUMNS), found.list_csv_rows())
    else:
        _show(found)


def _show(found: Report) -> None:
    total = found.total
    start, end = (format_timestamp(max(at_ms, 1))[:16] for at_ms in (total.since_ms, total.until_ms))
    show_text(f"From {start} to {end} UTC. {found.coverage.describe()}\n")
    columns = [name for number, name in enumerate(COLUMNS) if number < 3 or total.count_calls(name)]
    named = [*((row.name or f"(no {found.by})", row) for row in found.rows), ("total", total)]
    show_table(
        [found.by.value, *(name.replace("_", " ") for name in columns), "time to undo (median, 95%, longest)"],
        (line for name, row in named for line in _list_lines(name, row, columns)),
        none="no call had to be undone" if total.complete else "no undone call is known",
    )
    if found.at_risk_outside:
        show_text(f"\nMore is at risk from outside this period: {', '.join(map(str, found.at_risk_outside))}")


def _list_lines(name: str, row: ReportRow, columns: list[str]) -> list[list[str]]:
    lines = [["", *(_format_figure(each, column) for column in columns), ""] for each in row.currencies]
    for first in lines[:1]:
        first[0] = name if row.complete else f"{name} (partial)"
        if (time := row.undo_time) is not None:
            first[-1] = ", ".join(map(format_undo_time, (time.median_ms, time.p95_ms, time.longest_ms)))
    return lines


def _format_figure(line: CurrencyFigures, column: str) -> str:
    if not (calls := getattr(line, column).calls):
        return "-"
    return f"{calls:,} without an amount" if line.currency is None else str(line.money(column))
