"""The lists of incidents and approval requests, and one of either."""

from __future__ import annotations

from dataclasses import replace
from functools import lru_cache

from fastapi import APIRouter, HTTPException, Request, Response

from amends.console.api.downloads import incidents_csv
from amends.console.api.services import services_of
from amends.console.decisions.approvals import PendingApproval, parse_approval_request
from amends.console.decisions.model import Target
from amends.console.decisions.recommendation import can_retry_help, choose_leading
from amends.console.decisions.runbook import RUNBOOK
from amends.console.rewind.model import RewindStatus
from amends.console.rewind.records import describe_record
from amends.console.store import Store
from amends.console.store.rows import IncidentDetail
from amends.console.views.incident_versions import is_open
from amends.console.views.lists.order import INCIDENT_KEYS
from amends.console.views.prevention import find_prevention
from amends.console.views.read_model import IncidentFilter
from amends.console.web.later_writers import LaterWriters, find_later_writers
from amends.console.web.listing import Listed, Sorting
from amends.console.web.pages.actions import offered_actions
from amends.console.web.pages.bulk import bulk_actions_for, has_safe_retry
from amends.console.web.rendering import render_page
from amends.processors.model.same_record import record_address
from amends.schemas.facts import StepEvent
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import BREAKER_OPEN

router = APIRouter()


@router.get("/incidents")
@router.get("/incidents.csv")
def list_incidents(
    request: Request,
    listed: Listed,
    kind: str = "",
    tool: str = "",
    lane: str = "",
    tenant: str = "",
    closed: bool = False,
) -> Response:
    store = services_of(request).store
    sorting = Sorting.parse(listed, INCIDENT_KEYS)
    chosen = {"kind": kind or None, "tool": tool or None, "lane": lane or None, "tenant": tenant or None}
    query = IncidentFilter(closed, kind=kind or None, tool=tool or None, lane=lane or None, tenant=tenant or None)
    query = replace(query, needs_attention=not kind, since_ms=listed.period.since_ms, until_ms=listed.period.until_ms)
    if listed.is_download:
        return incidents_csv(store, query, sorting.order)
    page = store.incidents(query, listed.after, order=sorting.order)
    undecided = [row.incident for row in page.rows if is_open(row.incident)]
    return render_page(
        request,
        "incidents.html",
        page=page,
        sorting=sorting.with_currencies(store, (row.amounts for row in page.rows)),
        chosen=chosen | {name: request.query_params.get(name) or None for name in ("since", "until")},
        closed=closed,
        kinds={name: section.title for name, section in RUNBOOK.items()},
        bulk_actions=bulk_actions_for(*(incident.kind for incident in undecided)),
        can_retry=has_safe_retry(request, (incident.incident_id for incident in undecided)),
    )


@router.get("/approvals")
@router.get("/approvals.csv")
def list_approvals(request: Request, listed: Listed, tool: str = "", closed: bool = False) -> Response:
    store = services_of(request).store
    sorting = Sorting.parse(listed, INCIDENT_KEYS)
    period = listed.period
    query = IncidentFilter(
        closed, APPROVAL_INCIDENT, tool=tool or None, since_ms=period.since_ms, until_ms=period.until_ms
    )
    if listed.is_download:
        return incidents_csv(store, query, sorting.order)
    page = store.incidents(query, listed.after, order=sorting.order)
    return render_page(
        request,
        "approvals.html",
        page=page,
        sorting=sorting.with_currencies(store, (row.amounts for row in page.rows)),
        rewinds=[each for each in services_of(request).rewinds.recent() if each.status is RewindStatus.NEEDS_SECOND],
        requests=[(row, parse_approval_request(row.incident)) for row in page.rows],
        closed=closed,
    )


@router.get("/incidents/{incident_id}")
def show_incident(request: Request, incident_id: str, advice: str = "") -> Response:
    detail = find_incident(request, incident_id)
    incident = detail.row.incident
    advisor = services_of(request).advisor
    approval = parse_approval_request(incident)
    advised_id, proposals = request.app.state.advice.get(advice) or (None, None)
    options = offered_actions(request, Target.INCIDENT, incident.incident_id)
    store = services_of(request).store
    ends = None
    if incident.kind == "changed_since" and is_open(incident):
        with store.reading_runs() as runs:
            ends = tuple(runs.ledger_ends().values())
    subject = incident.workflow_id, incident.workflow_offset, incident.step_id, incident.version, ends
    record, writers, prevention = _read_step(store, incident.kind, *subject) if detail.step else ("", None, ())
    is_supported = is_open(incident) and _supports_usual_action(store, detail, writers)
    relying = store.relying_runs(incident.workflow_id, incident.workflow_offset, incident.step_id or "")
    if is_supported and incident.kind == "changed_since":  # none of the call's values is left to rely on
        relying = []
    leading, is_recommended = choose_leading(incident, options, is_supported=is_supported and not relying)
    is_outage = incident.kind == BREAKER_OPEN and is_open(incident)
    return render_page(
        request,
        "incident.html",
        leading=leading,
        is_recommended=is_recommended,
        record=record,
        waiting_undos=store.waiting_undos(incident.tool_name, limit=50) if is_outage else (),
        writers=writers,
        prevention=prevention,
        relying=relying,
        detail=detail,
        approval=approval,
        requested=_find_requested_arguments(request, approval) if approval else None,
        options=options,
        advisor=advisor if advisor.enabled else None,
        advice=proposals if advised_id == incident.incident_id else None,
    )


def _supports_usual_action(store: Store, detail: IncidentDetail, writers: LaterWriters | None) -> bool:
    incident = detail.row.incident
    if incident.kind == "undo_failed":
        return can_retry_help(incident, store.ledger_entries(incident.workflow_id))
    if incident.kind == "changed_since":
        is_replaced = detail.comparison is not None and detail.comparison.is_replaced
        return is_replaced and writers is not None and writers.is_final
    return True


@lru_cache(maxsize=200)
def _read_step(
    store: Store,
    kind: str,
    workflow_id: str,
    start: int,
    step_id: str,
    _version: int,
    ledger_ends: tuple[int, ...] | None,
) -> tuple[str, LaterWriters | None, tuple[str, ...]]:
    """Return a step's record, its later writers as of `ledger_ends`, and advice. That is slow, and pages poll."""
    workflow = store.replay(workflow_id, start)
    if workflow is None or (step := workflow.find(step_id)) is None:
        return "", None, ()
    # A call whose result was lost has not shown which record it made, so no other call can be said to share it.
    is_record_lost = step.present and record_address(step, workflow.contract_of(step), "output")
    writers = find_later_writers(store, (workflow_id, start), step) if ledger_ends and not is_record_lost else None
    return describe_record(workflow, step), writers, find_prevention(kind, workflow, step)


def _find_requested_arguments(request: Request, approval: PendingApproval) -> bytes | None:
    """Return the arguments in the request's own event. Other events of its step may have different ones."""
    for entry in services_of(request).store.ledger_entries(approval.incident.workflow_id):
        if entry.offset == approval.approval.requested_offset and isinstance(entry.event, StepEvent):
            return entry.event.input_payload
    return None


def find_incident(request: Request, incident_id: str) -> IncidentDetail:
    """Return the incident with this id or unique id prefix, or answer 404."""
    store = services_of(request).store
    if (detail := store.incident(incident_id)) is None:
        rows = store.incidents(IncidentFilter(closed_too=True, id_prefix=incident_id), limit=2).rows
        detail = store.incident(rows[0].incident.incident_id) if len(rows) == 1 else None
    if detail is None:
        raise HTTPException(404, f"There is no incident {incident_id!r}. If it is new, reload in a moment.")
    return detail
