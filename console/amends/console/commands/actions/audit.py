"""`amends audit`: who decided what, when and why."""

from __future__ import annotations

from typing import Annotated

import typer

from amends.console.cli.filters import known_value
from amends.console.cli.options import AsJson, Kafka, Limit, Since, since_ms
from amends.console.cli.output import format_timestamp, show_json, show_table, truncate_text
from amends.console.client.backend import open_backend
from amends.console.decisions.model import Action
from amends.console.store.filters import AuditQuery

ACTIONS = [*(action.value.replace("-", "_") for action in Action), "reset_breaker"]
OUTCOMES = ("applied", "unconfirmed", "ignored", "rejected")

app = typer.Typer()


@app.command("audit")
def audit(
    by: Annotated[str | None, typer.Option("--by", help="Only this operator's decisions.")] = None,
    workflow: Annotated[str | None, typer.Option("--workflow", help="Only decisions on this workflow.")] = None,
    action: Annotated[str | None, typer.Option("--action", help="Only this action, such as retry.")] = None,
    outcome: Annotated[str | None, typer.Option("--outcome", help=f"Only one of {', '.join(OUTCOMES)}.")] = None,
    since: Since = None,
    limit: Limit = 100,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List operators' decisions and whether they took effect, newest first.

    The list reaches back as far as the ledger's retention.
    """
    query = AuditQuery(
        by, workflow, known_value("action", action, ACTIONS), known_value("outcome", outcome, OUTCOMES), since_ms(since)
    )
    with open_backend(kafka) as backend:
        rows = backend.audit(query, limit).shown()
    if as_json:
        show_json(rows)
        return
    show_table(
        ["when (UTC)", "operator", "action", "workflow", "tool or lane", "outcome", "reason"],
        [
            (
                format_timestamp(row.at_ms),
                row.by,
                row.action,
                row.workflow_id,
                row.tool or row.lane,
                f"{row.outcome}: {row.note}" if row.note else row.outcome,
                truncate_text(row.reason, 200)
                + (f" (accepted the risk: {truncate_text(row.accepted_risk, 200)})" if row.accepted_risk else ""),
            )
            for row in rows
        ],
        none="no decisions",
    )
