"""`amends audit`: who decided what, when and why."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.common.clock import wall_ms
from amends.console.cli.filters import known_value
from amends.console.cli.options import AsCsv, AsJson, Kafka, Limit, Since, Until, parse_period_options
from amends.console.cli.output import format_timestamp, show_csv, show_json, show_note, show_table, truncate_text
from amends.console.client.backend import open_backend
from amends.console.decisions.model import AUDIT_ACTIONS
from amends.console.store.audit.coverage import describe_gaps
from amends.console.store.audit.csv_rows import build_audit_table
from amends.console.store.filters import AuditQuery

OUTCOMES = ("applied", "unconfirmed", "ignored", "rejected", "unverified")
CLOCK_SKEW_MS = 60_000  # between this machine and the console

app = typer.Typer()


@app.command("audit")
def audit(
    context: typer.Context,
    by: Annotated[str | None, typer.Option("--by", help="Only what this operator decided or confirmed.")] = None,
    workflow: Annotated[str | None, typer.Option("--workflow", help="Only decisions on this workflow.")] = None,
    action: Annotated[str | None, typer.Option("--action", help="Only this action, such as retry.")] = None,
    outcome: Annotated[str | None, typer.Option("--outcome", help=f"Only one of {', '.join(OUTCOMES)}.")] = None,
    bulk: Annotated[str | None, typer.Option("--bulk", help="Only those of this bulk action or rewind.")] = None,
    since: Since = None,
    until: Until = None,
    limit: Limit = 100,
    as_csv: AsCsv = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List operators' decisions and whether they took effect, newest first.

    The list reaches back as far as the audit topic's retention. Reasons expire earlier, with the ledger. With --csv,
    the limit applies only if you give it.
    """
    if as_csv and as_json:
        raise typer.BadParameter("choose either --csv or --json")
    action = known_value("action", action, AUDIT_ACTIONS)
    outcome = known_value("outcome", outcome, OUTCOMES)
    period = parse_period_options(since, until)
    source = context.get_parameter_source("limit")
    query = AuditQuery(by, workflow, action, outcome, period.since_ms, period.until_ms, bulk)
    with open_backend(kafka) as backend:
        rows = backend.audit(query, 2**31 if as_csv and source and source.name == "DEFAULT" else limit).shown()
        now_ms = wall_ms()
        coverage = backend.audit_coverage()
    for warning in coverage.warnings:
        show_note(f"amends: {warning}")
    if gaps := coverage.find_gaps(period.since_ms or 0, min(period.until_ms or now_ms, now_ms - CLOCK_SKEW_MS)):
        show_note(f"amends: decisions may be missing {describe_gaps(gaps)}")
    if as_json:
        show_json(rows)
        return
    if as_csv:
        show_csv(*build_audit_table(rows))
        return
    show_table(
        ["when (UTC)", "operator", "action", "workflow", "tool or lane", "amount", "bulk id", "outcome", "reason"],
        [
            (
                format_timestamp(row.at_ms),
                row.by,
                row.action,
                row.workflow_id,
                row.tool or row.lane,
                ", ".join(map(str, row.amounts)),
                row.bulk_id,
                f"{row.outcome}: {row.note}" if row.note else row.outcome,
                ("(expired)" if row.text_expired else truncate_text(row.reason, 200))
                + (f" (accepted the risk: {truncate_text(row.accepted_risk, 200)})" if row.accepted_risk else ""),
            )
            for row in rows
        ],
        none="no decisions",
    )
