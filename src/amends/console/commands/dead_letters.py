"""`amends dead-letters list|show|export|redrive`: abandoned undos, and records that could not be read.

A redrive is a decision in the ledger. Copying the record back to its topic would bypass the attempt and version checks.

For an abandoned undo, a redrive is a retry of the incident with the same checks, and is possible only once. For an
unreadable command, the processors send fresh commands.

docs/operations/dead-letters.md describes the records and their headers.
"""

from __future__ import annotations

from typing import Annotated

import typer

from amends.console.cli.exit_codes import Stop
from amends.console.cli.options import AsJson, Check, Kafka, Limit
from amends.console.cli.output import (
    follow_up,
    format_timestamp,
    show_fields,
    show_json,
    show_table,
    show_text,
    show_title,
    truncate_text,
)
from amends.console.client.backend import open_backend
from amends.console.client.incident_values import read_values, show_call
from amends.console.client.interface import LEDGER
from amends.console.commands.actions.bulk import add_bulk_command
from amends.console.decisions.model import Action
from amends.console.views.causes import simplify_error
from amends.console.views.read_model import DeadLetterRow
from amends.console.views.undo_arguments import explain_references

app = typer.Typer(no_args_is_help=True, help="Inspect, export and redrive given-up undos and unreadable records.")

EXPORT_MAX = 1_000_000
_STATES = {True: "open", False: "closed", None: ""}

Lane = Annotated[
    str | None, typer.Option("--lane", help=f"Only this lane, or `{LEDGER}` for unreadable ledger records.")
]
Tool = Annotated[str | None, typer.Option("--tool", help="Only dead letters of this tool.")]
Workflow = Annotated[str | None, typer.Option("--workflow", help="Only dead letters of this workflow.")]
OpenOnly = Annotated[bool, typer.Option("--open", help="Hide dead letters that are settled or superseded.")]


@app.command("list")
def list_dead_letters(
    lane: Lane = None,
    tool: Tool = None,
    workflow: Workflow = None,
    open_only: OpenOnly = False,
    limit: Limit = 100,
    check: Check = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List dead letters, newest first."""
    with open_backend(kafka) as backend:
        found = backend.dead_letters(lane=lane, tool=tool, workflow=workflow, open_only=open_only, limit=limit)
        if as_json:
            show_json(found.shown())
        else:
            _show_rows(found.shown())
        if check:
            backend.check(found)


@app.command("export")
def export_dead_letters(
    lane: Lane = None, tool: Tool = None, workflow: Workflow = None, open_only: OpenOnly = False, kafka: Kafka = None
) -> None:
    """Print all dead letters as JSON Lines, oldest first. Each line has the fields of `show --json`."""
    with open_backend(kafka) as backend:
        found = backend.dead_letters(lane=lane, tool=tool, workflow=workflow, open_only=open_only, limit=EXPORT_MAX)
    for row in reversed(found.rows):
        show_json(row, one_line=True)
    if found.total != len(found.rows):
        raise Stop(f"only the newest {len(found.rows)} dead letters were exported: select fewer with --lane or --tool")


def _show_rows(rows: list[DeadLetterRow]) -> None:
    show_table(
        ["dead letter", "since (UTC)", "workflow or key", "tool", "attempts", "incident", "reason"],
        [
            (
                row.id,
                format_timestamp(row.dead_at_ms),
                row.key,
                row.tool or "(unreadable)",
                row.letter.attempts_spent if row.letter else "",
                f"{row.incident_id[:8]} {'superseded' if row.superseded else _STATES[row.incident_open]}".strip(),
                truncate_text(simplify_error(row.reason), 100),
            )
            for row in rows
        ],
        none="no dead letters",
    )


@app.command("show")
def show_dead_letter(
    dead_letter: Annotated[str, typer.Argument(metavar="LANE:PARTITION:OFFSET", help="The id as `list` shows it.")],
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Show a dead letter: the cause, what was tried, what to do, and the original bytes."""
    with open_backend(kafka) as backend:
        row = backend.dead_letter(dead_letter)
        call = read_values(backend, backend.incident(row.incident_id)).call if row.incident_open else None
    if as_json:
        show_json(row)
        return
    fields: list[tuple[str, object]] = [("dead letter", row.id), ("since (UTC)", format_timestamp(row.dead_at_ms))]
    if row.letter is not None:
        letter = row.letter
        fields += [("workflow", letter.workflow_id), ("step", letter.step_id), ("tool", letter.tool_name)]
        fields += [("lane", letter.lane), ("attempts", letter.attempts_spent)]
        arguments = explain_references(letter.arguments).decode(errors="replace")
        fields += [("key", letter.key), ("arguments", "" if arguments == "{}" else arguments)]
        fields += [("last error", "" if letter.last_error in row.reason else simplify_error(letter.last_error))]
    fields += [("incident", row.incident_id), ("incident state", _STATES[row.incident_open])]
    fields += [("closed (UTC)", format_timestamp(row.closed_at_ms)), ("closed by", row.closed_by)]
    if row.letter is None or row.incident_open is False:  # otherwise the letter's text begins with the reason
        fields += [("reason", simplify_error(row.reason))]
    show_fields([*fields, *((f"error {name}", text) for name, text in row.errors if text != row.reason)])
    if call is not None:
        show_call(call, follow_up("ledger dump --payloads --workflow", row.key, kafka))
    if row.incident_open is False:
        show_title("Nothing is left to decide")
        show_text(f"Details: {follow_up('incidents show', row.incident_id[:8], kafka)}")
    elif row.letter is not None:
        show_title("What to do")
        show_text(simplify_error(row.letter.text))
    show_title(f"Original record, {len(row.original)} bytes")
    show_text(truncate_text(row.original.hex(" ", 4), 1_200))


add_bulk_command(app, Action.REDRIVE)
