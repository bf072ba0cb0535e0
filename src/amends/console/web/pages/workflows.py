"""The list of workflows, one workflow, and its ledger events in full."""

from __future__ import annotations

from dataclasses import fields, replace
from typing import Annotated

from fastapi import APIRouter, HTTPException, Query, Request, Response

from amends.console.api.downloads import workflows_csv
from amends.console.api.services import services_of
from amends.console.decisions.model import Target
from amends.console.store import WorkflowQuery
from amends.console.views.lists.order import WORKFLOW_KEYS
from amends.console.views.read_model import IncidentFilter
from amends.console.web.listing import Listed, Sorting
from amends.console.web.pages.actions import offered_actions
from amends.console.web.rendering import render_page
from amends.schemas.commands import Phase

router = APIRouter()

_STATES = {
    "": ("Any", WorkflowQuery()),
    "incidents": ("Has open incidents", WorkflowQuery(with_incidents=True)),
    "running": ("Running", WorkflowQuery(phases=frozenset({Phase.RUNNING, Phase.FINISHING}))),
    "awaiting-agent": ("Awaiting an agent", WorkflowQuery(vacant=True)),
    "interrupted": ("Interrupted, not continued", WorkflowQuery(interrupted=True)),
    "rolling-back": ("Rolling back", WorkflowQuery(phases=frozenset({Phase.TURNED}))),
    "succeeded": ("Succeeded", WorkflowQuery(phases=frozenset({Phase.SUCCEEDED}))),
    "rolled-back": ("Rolled back", WorkflowQuery(phases=frozenset({Phase.COMPENSATED}))),
    "loss": ("Closed with a loss", WorkflowQuery(phases=frozenset({Phase.CLOSED_WITH_LOSS}))),
}
_BINARY_FIELDS = frozenset({"contract", "policy", "state"})
_EVENTS_MAX = 50


@router.get("/workflows")
@router.get("/workflows.csv")
def list_workflows(request: Request, listed: Listed, q: str = "", state: str = "") -> Response:
    if state not in _STATES:
        raise HTTPException(400, f"{state!r} is not a workflow state. Choose one from the list of workflows.")
    store = services_of(request).store
    sorting = Sorting.parse(listed, WORKFLOW_KEYS)
    period = listed.period
    query = replace(_STATES[state][1], text=q, started_since_ms=period.since_ms, started_until_ms=period.until_ms)
    if listed.is_download:
        return workflows_csv(store, query, sorting.order)
    page = store.with_outcomes(store.workflows(query, listed.after, order=sorting.order), q)
    return render_page(
        request,
        "workflows.html",
        page=page,
        sorting=sorting.with_currencies(store, (row.at_risk for row in page.rows)),
        states={name: label for name, (label, _) in _STATES.items()},
        # A page names its incident by id, and the search box is where an operator pastes it.
        incidents=store.incidents(IncidentFilter(True, id_prefix=q), limit=3).rows if len(q) >= 8 else (),
    )


@router.get("/workflows/show")
def show_workflow(request: Request, id: str, run: Annotated[int | None, Query(ge=0, lt=2**63)] = None) -> Response:
    detail = services_of(request).store.workflow(id, run)
    if detail is None:
        raise HTTPException(404, f"There is no workflow {id!r}. It may have expired from the ledger.")
    is_latest = all(other.workflow_offset <= detail.row.workflow_offset for other in detail.runs)
    options = offered_actions(request, Target.WORKFLOW, id) if is_latest else []
    kept = services_of(request).rewinds.runs.warn((id, detail.row.workflow_offset))
    return render_page(request, "workflow.html", workflow=detail, is_latest=is_latest, options=options, kept=kept)


@router.get("/workflows/events")
def show_events(request: Request, id: str, step: str | None = None, offset: int | None = None) -> Response:
    """Show one event, or the events of one step, without cutting any value."""
    events = [
        (entry, {each.name: getattr(event, each.name) for each in fields(event) if each.name not in _BINARY_FIELDS})
        for entry in services_of(request).store.ledger_entries(id)
        if (event := entry.event) is not None
        if entry.offset == offset or (step is not None and getattr(event, "step_id", None) == step)
    ]
    if not events:
        raise HTTPException(404, f"Workflow {id!r} has no such event. It may have expired from the ledger.")
    omitted = max(len(events) - _EVENTS_MAX, 0)
    del events[_EVENTS_MAX // 2 : _EVENTS_MAX // 2 + omitted]
    return render_page(request, "events.html", workflow_id=id, events=events, omitted=omitted)
