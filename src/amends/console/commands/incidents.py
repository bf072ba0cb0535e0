"""`amends incidents list|show|resolve`: problems that need an operator, and the operator's decisions.

Each command shows what it will write and asks for confirmation, unless you pass `--yes`. Without `AMENDS_CONSOLE__URL`
it needs the `decisions` ACLs. Your name and your reason stay in the ledger. If two operators act at once, the first
decision in the ledger counts, and the second operator is told who made it, even while the processor is down. If Kafka
does not acknowledge a decision, amends says that it may or may not have been written; repeat it.

- If a retry, an edit, a redrive or a rollback could undo a call twice, every command refuses it and exits with 4, even
  with `--yes`. Check the service, then add `--accept-risk`. The audit trail shows the warning that you accepted.
- On a parent's `child_waits` incident, `mark-undone` and `accept-loss` are refused while the child has an open incident
  or an undo to run. Decide the child's incident, which the message names; the parent's closes with it.
- `retry` and `edit-args` give the undo a fresh retry limit. On `breaker_open`, `retry` tries the tool at once on every
  partition, and on `child_waits` it repeats the request to the child.
- `edit-args` replaces all of the undo's arguments, and refuses unknown names. If the handler now takes other names than
  it did when the call was recorded, add `--other-names`. An edit takes a new idempotency key, so it is rejected if an
  earlier attempt may have taken effect.
- After `accept-loss` on a step, the workflow closes as `CLOSED_WITH_LOSS`.
- `mark-absent` says that none of the call's recorded attempts took effect. On `unreadable`, it treats the record as if
  it had never been written.
- While an undo attempt is running, `mark-undone` and `accept-loss` wait for it to end.
- Under the two-person rule (`second_person`), a decision takes effect once a second operator has made the same one. An
  API token cannot be either of them.
- Printed commands are quoted for a POSIX shell; replace only the words in capitals. Control characters in ids and
  errors appear as escapes. `--json` has the exact ids.

A decision that the incident does not take exits with 2, and one on a closed incident with 4. In `list`, an unknown
`--kind` or `--lane` exits with 2. No list of all tools and agents exists, so an unknown `--tool` or `--agent` gets only
a warning.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated

import typer

from amends.console.cli.filters import ANY_SPELLING
from amends.console.cli.options import AsJson, Check, Kafka, Limit
from amends.console.cli.output import as_json as as_json_value
from amends.console.cli.output import (
    follow_up,
    format_timestamp,
    show_fields,
    show_json,
    show_table,
    show_text,
    show_title,
)
from amends.console.client.backend import open_backend
from amends.console.client.decide import decide, print_write_result
from amends.console.client.incident_values import read_values, show_call, show_values
from amends.console.commands.actions.bulk import add_bulk_commands
from amends.console.decisions.model import Action, ActionRequest, ActionResult, Target
from amends.console.decisions.runbook import point_to_runbook, runbook_section
from amends.console.operations.write_decision import AcceptRisk, By, DryRun, Reason, Yes, require_reason
from amends.console.views.causes import simplify_error
from amends.console.views.read_model import IncidentFilter
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY, UNCONFIRMED, UNCONFIRMED_BY
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Resolution
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, DECISION_NAMES, decision_label
from amends.schemas.rules.incident_kinds import find_kind
from amends.schemas.text import escape_line

if TYPE_CHECKING:
    Choice = Action
else:  # the values of `--decision`
    Choice = StrEnum("Choice", {action.name: action.value for action in Action if action in DECISION_NAMES})

WAITING_MAX = 50

app = typer.Typer(no_args_is_help=True, help="List, inspect and resolve incidents.")


@app.command("list")
def list_incidents(
    closed_too: Annotated[bool, typer.Option("--all", help="Include closed incidents.")] = False,
    kind: Annotated[str | None, typer.Option("--kind", help="Only incidents of this kind.")] = None,
    workflow: Annotated[str | None, typer.Option("--workflow", help="Only incidents of this workflow.")] = None,
    tool: Annotated[str | None, typer.Option("--tool", help="Only incidents of this tool.")] = None,
    lane: Annotated[str | None, typer.Option("--lane", help="Only incidents of this lane.")] = None,
    agent: Annotated[str | None, typer.Option("--agent", help="Only incidents of this agent.")] = None,
    limit: Limit = 100,
    check: Check = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List open incidents, newest first."""
    with open_backend(kafka) as backend:
        found = backend.incidents(IncidentFilter(closed_too, kind, workflow, tool, lane, agent), limit)
        if as_json:
            show_json(found.shown())
        else:
            _show_rows(found.shown(), none="no incidents" if closed_too else "no open incidents")
        if check:
            backend.check(found)


def _show_rows(rows: list[Incident], none: str) -> None:
    show_table(
        ["incident", "kind", "state", "opened (UTC)", "workflow", "tool", "amount", "summary"],
        [
            (
                row.incident_id[:8],
                row.kind,
                row.state.value,
                format_timestamp(row.opened_at_ms),
                row.workflow_id,
                row.tool_name,
                money_of(row.attributes) or "",
                row.summary,
            )
            for row in rows
        ],
        none=none,
    )


@app.command("show")
def show_incident(
    incident: Annotated[str, typer.Argument(metavar="INCIDENT", help="The incident id, or a prefix of it.")],
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Show an incident: what ran, what was undone, what is unknown, and what to do."""
    with open_backend(kafka) as backend:
        row = backend.incident(incident)
        values = read_values(backend, row)
        if as_json:
            show_json({**as_json_value(row), **as_json_value(values)})
            return
        is_outage = row.kind == BREAKER_OPEN and row.state is IncidentState.OPEN
        waiting = backend.waiting_undos(row.tool_name, WAITING_MAX) if is_outage else ()
        status = backend.workflow_status(row.workflow_id) if row.workflow_id else None
    phase = status.phase.value if status is not None and status.workflow_offset == row.workflow_offset else ""
    show_fields(
        [
            ("incident", row.incident_id),
            ("kind", row.kind),
            ("state", row.state.value),
            ("version", row.version),
            ("workflow", row.workflow_id),
            ("workflow phase now", phase),
            ("step", row.step_id),
            ("tool", row.tool_name),
            ("lane", row.lane),
            ("agent", row.agent_id),
            ("opened (UTC)", format_timestamp(row.opened_at_ms)),
            ("acknowledged by", row.attributes.get(ACKNOWLEDGED_BY, "")),
            ("closed (UTC)", format_timestamp(row.closed_at_ms)),
            ("closed by", row.closed_by),
        ]
    )
    show_title(row.summary)
    show_text(simplify_error(row.detail))
    if values.call is not None:
        show_call(values.call, follow_up("ledger dump --payloads --workflow", row.workflow_id, kafka))
    show_values(values)
    if waiting:
        show_title(f"Unfinished undos of this tool (the oldest {WAITING_MAX} at most)")
        cells = [(each.workflow_id, each.step_id[:8], each.state, each.amount or "") for each in waiting]
        show_table(["workflow", "step", "state", "amount"], cells, none="")
        show_text("To stop one: amends workflows resolve WORKFLOW --step STEP --decision mark-undone --reason TEXT")
    if values.prevention:
        show_title("To prevent the next one")
        show_text("\n".join(f"- {escape_line(advice)}." for advice in values.prevention))
    if row.state is IncidentState.OPEN:
        section = runbook_section(row.kind)
        show_title(f"Runbook: {section.title}")
        show_text("\n".join(f"{label}: {text}" for label, text in section.parts if text not in row.detail))
        show_text(point_to_runbook(row.kind, backend.console_url))
    if row.workflow_id:
        show_text(f"\nFull timeline: {follow_up('workflows show', row.workflow_id, kafka)}")


@app.command("resolve", context_settings=ANY_SPELLING)
def resolve(
    incident: Annotated[str, typer.Argument(metavar="INCIDENT", help="The incident id, or a prefix of it.")],
    decision: Annotated[Choice, typer.Option("--decision", help="The decision to record.")],
    reason: Reason,
    evidence: Annotated[
        str,
        typer.Option("--evidence", help="What supports the decision, such as a link or an id in the external service."),
    ] = "",
    arguments: Annotated[
        str | None,
        typer.Option(
            "--arguments",
            help="A JSON object. With edit-args: the undo's new arguments. "
            "With present: those that it needs from the lost result.",
        ),
    ] = None,
    accept_risk: AcceptRisk = False,
    no_effect: Annotated[
        bool,
        typer.Option(
            "--no-effect", help="With retry: confirm that no earlier attempt took effect, so it is sent again."
        ),
    ] = False,
    other_names: Annotated[
        bool,
        typer.Option(
            "--other-names", help="With edit-args: accept argument names that the recorded undo does not have."
        ),
    ] = False,
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Record a decision on an incident.

    Use `retry` to run the undo again, or `edit-args` to run it with other arguments. Use `mark-undone` if you reverted
    the effect yourself. If the outcome of the call is unknown, use `present` (it took effect) or `mark-absent` (it had
    no effect). There, `retry` asks the probe again. Use `accept-loss` to leave the effect in place, together with the
    earlier calls that it relies on, such as a parcel's payment. Use `accept-harmless` if the call destroyed no data,
    and those calls are to be undone. Use `undo-anyway` to run an undo that amends withheld, or to restore data that has
    changed since the call.

    The decision applies only to the version of the incident that is shown. `undo-anyway`, and any decision that could
    undo a call twice, needs --accept-risk.
    """
    require_reason(reason)
    with open_backend(kafka) as backend:
        row = backend.incident(incident)
        request = ActionRequest(
            Action(decision.value),
            Target.INCIDENT,
            row.incident_id,
            reason,
            version=row.version,
            evidence=evidence,
            arguments=None if arguments is None else arguments.strip(),
            other_names=other_names,
            no_effect=no_effect,
            accept_risk=accept_risk,
        )
        person = backend.acting_name(by)
        if find_kind(row.kind).risk_if_forced and not as_json:
            show_values(read_values(backend, row))
        result = decide(
            backend,
            request,
            person,
            show=lambda planned: None if as_json else _show_decision(row, request, person, planned),
            question="Write this decision to the ledger?",
            dry_run=dry_run,
            yes=yes,
        )
        if as_json:
            show_json({"incident_id": row.incident_id, "resolutions": result.events, "written": result.written})
        else:
            next_command = follow_up("incidents show", row.incident_id[:8], kafka)
            print_write_result(backend, result.written, dry_run, next_command)


add_bulk_commands(app)


def _show_decision(row: Incident, request: ActionRequest, by: str, planned: ActionResult) -> None:
    events = [event for event in planned.events if isinstance(event, Resolution)]
    unread = ", ".join(str(event.unread_offset) for event in events if event.unread_offset is not None)
    show_fields(
        [
            ("incident", f"{row.incident_id} (version {row.version})"),
            ("summary", row.summary),
            ("decision", request.action.value),
            ("effect", planned.warning),
            ("no effect", "confirmed: the retry takes a new idempotency key" if request.no_effect else ""),
            ("replaces", _replaced_decision(row, events[0])),
            ("record offsets", unread),
            ("attempts", ", ".join(events[0].attempts)),
            ("arguments", request.arguments),
            ("by", by),
            ("reason", request.reason),
            ("evidence", request.evidence),
        ]
    )


def _replaced_decision(row: Incident, event: Resolution) -> str:
    """Describe the different decision that was waiting for a second operator, if there is one."""
    waiting = row.attributes.get(UNCONFIRMED)
    if waiting is None or waiting == decision_label(event):
        return ""
    return f"the unconfirmed decision of {row.attributes.get(UNCONFIRMED_BY, '')}: {waiting}"
