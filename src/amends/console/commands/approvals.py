"""`amends approvals list|show|approve|reject`: tool calls that need an operator's approval."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

import typer

from amends.common.clock import wall_ms
from amends.console.cli.exit_codes import USAGE, Stop, require_single_match
from amends.console.cli.options import AsJson, Check, Kafka, Limit
from amends.console.cli.output import (
    as_json,
    bytes_as_json,
    follow_up,
    format_timestamp,
    show_fields,
    show_json,
    show_table,
    show_text,
)
from amends.console.client.backend import open_backend
from amends.console.client.decide import decide, print_write_result
from amends.console.client.interface import Backend, Listing
from amends.console.client.messages import NameKind
from amends.console.decisions.approvals import (
    PendingApproval,
    describe_request_state,
    newest_first,
)
from amends.console.decisions.model import Action, ActionRequest, ActionResult, Target
from amends.console.operations.write_decision import By, DryRun, Reason, require_reason
from amends.console.views.read_model import IncidentFilter
from amends.schemas.facts import Decision, Resolution, StepEvent
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.text import escape_line
from amends.tools.definition.durations import duration_ms

app = typer.Typer(no_args_is_help=True, help="List, approve and reject tool calls that need approval.")

Yes = Annotated[
    bool, typer.Option("--yes", help="Do not ask for confirmation. Requires the id with its request number: ID.N.")
]
Wanted = Annotated[str, typer.Argument(metavar="ID", help="The request id as `list` shows it, or a prefix of it.")]


def _asked(backend: Backend, request: PendingApproval) -> StepEvent | None:
    """Return the ledger event that requested the approval, or None if the ledger no longer holds it."""
    event = backend.ledger_event(request.incident, request.approval.requested_offset)
    return event if isinstance(event, StepEvent) and event.step_id == request.incident.step_id else None


def _find(backend: Backend, wanted: str) -> PendingApproval:
    named = IncidentFilter(True, APPROVAL_INCIDENT, id_prefix=wanted.partition(".")[0])
    incidents = backend.find_incidents(named, None).rows
    found = {request.id: request for request in newest_first(incidents)}
    return require_single_match(found, wanted, "requests", none=f"there is no approval request {wanted!r}")


@app.command("list")
def list_approvals(
    decided_too: Annotated[bool, typer.Option("--all", help="Include requests that are decided or closed.")] = False,
    workflow: Annotated[str | None, typer.Option("--workflow", help="Only requests from this workflow.")] = None,
    tool: Annotated[str | None, typer.Option("--tool", help="Only requests for this tool.")] = None,
    limit: Limit = 100,
    check: Check = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """List calls that are waiting for approval, newest first."""
    now_ms = wall_ms()
    with open_backend(kafka) as backend:
        wanted = IncidentFilter(decided_too, APPROVAL_INCIDENT, workflow, backend.spelling(NameKind.TOOL, tool))
        incidents = backend.find_incidents(wanted, limit)
        found = Listing(newest_first(incidents.rows), incidents.total)
        if as_json:
            show_json([_fields(request, now_ms) for request in found.shown()])
        else:
            _show_rows(found.shown(), now_ms, "no approval requests" if decided_too else "no pending approval requests")
        if check:
            backend.check(found)


def _show_rows(requests: list[PendingApproval], now_ms: int, none: str) -> None:
    show_table(
        ["request", "state", "requested (UTC)", "expires (UTC)", "workflow", "tool", "requested by"],
        [
            (
                request.short_id,
                describe_request_state(request, now_ms),
                format_timestamp(request.incident.opened_at_ms),
                format_timestamp(request.approval.until_ms),
                request.incident.workflow_id,
                request.incident.tool_name,
                request.approval.requested_by or request.incident.agent_id,
            )
            for request in requests
        ],
        none=none,
    )


@app.command("show")
def show_approval(request: Wanted, as_json: AsJson = False, kafka: Kafka = None) -> None:
    """Show a request: the call, its arguments, the requester and any decision."""
    with open_backend(kafka) as backend:
        _show(backend, _find(backend, request), as_json=as_json)


@app.command("approve")
def approve(
    request: Wanted,
    reason: Reason,
    valid_for: Annotated[
        str, typer.Option("--for", metavar="TIME", help="How long the agent has to start the call.")
    ] = "1h",
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Allow one call with exactly the requested arguments.

    The requester cannot approve their own request.
    """
    try:
        stands_ms = duration_ms(valid_for)
    except ValueError as wrong:
        raise Stop(f"--for: {wrong}", USAGE) from None
    action = ActionRequest(Action.APPROVE, Target.INCIDENT, request, reason, valid_for_ms=stands_ms)
    _decide(kafka, action, by, dry_run=dry_run, yes=yes, as_json=as_json)


@app.command("reject")
def reject(
    request: Wanted,
    reason: Reason,
    by: By = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    as_json: AsJson = False,
    kafka: Kafka = None,
) -> None:
    """Reject a call, or revoke an approval that has not been used yet.

    The same call with the same arguments stays rejected in that workflow.
    """
    action = ActionRequest(Action.REJECT, Target.INCIDENT, request, reason)
    _decide(kafka, action, by, dry_run=dry_run, yes=yes, as_json=as_json)


def _decide(
    kafka: str | None, action: ActionRequest, by: str | None, *, dry_run: bool, yes: bool, as_json: bool
) -> None:
    """Approve or reject. The id in `action` is as the operator typed it."""
    require_reason(action.reason)
    with open_backend(kafka) as backend:
        request = _find(backend, action.id)
        if yes and not request.is_numbered(action.id):
            raise Stop(
                f"--yes needs the id with its request number, to identify the request you reviewed: {request.short_id}",
                USAGE,
            )
        _, has_number, number = action.id.partition(".")
        result = decide(
            backend,
            replace(action, id=f"{request.incident.incident_id}.{number}" if has_number else request.id),
            backend.acting_name(by),
            show=lambda planned: None if as_json else _show_decision(backend, request, planned),
            question="Write this decision to the ledger?",
            dry_run=dry_run,
            yes=yes,
        )
        if as_json:
            show_json({"request": request.id, "resolution": result.events[0], "written": result.written})
        else:
            print_write_result(backend, result.written, dry_run, follow_up("approvals show", request.short_id, kafka))


def _show_decision(backend: Backend, request: PendingApproval, planned: ActionResult) -> None:
    (event,) = planned.events
    assert isinstance(event, Resolution)
    _show(backend, request, as_json=False)
    until = f" until {format_timestamp(event.expires_at_ms)} UTC" if event.expires_at_ms else ""
    who = escape_line(event.approved_by or event.by)
    reason = escape_line(event.reason)
    show_text(f"\n{who} {'approves' if event.decision is Decision.APPROVE else 'rejects'} this call{until}: {reason}")


def _fields(request: PendingApproval, now_ms: int) -> dict[str, object]:
    return {
        "request": request.id,
        "state": describe_request_state(request, now_ms),
        "workflow_id": request.incident.workflow_id,
        "step_id": request.incident.step_id,
        "tool": request.incident.tool_name,
        "approval": as_json(request.approval._asdict()),
    }


def _show(backend: Backend, request: PendingApproval, *, as_json: bool) -> None:
    now_ms = wall_ms()
    event = _asked(backend, request)
    arguments = None if event is None or event.input_payload is None else bytes_as_json(event.input_payload)
    status = backend.workflow_status(request.incident.workflow_id)
    published = next((t for t in status.approvals if t.step_id == request.incident.step_id), None) if status else None
    if as_json:
        show_json({**_fields(request, now_ms), "arguments": arguments, "told": published})
        return
    show_fields(
        [
            ("request", request.short_id),
            ("state", describe_request_state(request, now_ms)),
            ("tool", request.incident.tool_name),
            ("arguments", "no longer in the ledger" if event is None else arguments),
            ("workflow", request.incident.workflow_id),
            ("step", request.incident.step_id),
            ("requested by", request.approval.requested_by or request.incident.agent_id),
            ("agent", request.incident.agent_id),
            ("requested (UTC)", format_timestamp(request.incident.opened_at_ms)),
            ("expires (UTC)", format_timestamp(request.approval.until_ms)),
            ("decided (UTC)", format_timestamp(request.incident.closed_at_ms)),
            (
                "reported to the agent",
                "" if published is None else " ".join((published.state, published.by, published.reason)).strip(),
            ),
        ]
    )
