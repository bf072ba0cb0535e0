"""Asks the recovery advisor about an incident, and shows what it would be sent."""

from __future__ import annotations

from collections.abc import Sequence

from fastapi import APIRouter, Request, Response
from fastapi.concurrency import run_in_threadpool
from fastapi.responses import RedirectResponse

from amends.common.clock import wall_ms
from amends.console.advisor.service import AdvisorFailed
from amends.console.api.services import services_of
from amends.console.auth.rules import Operator
from amends.console.decisions.model import ActionOption, Target
from amends.console.views.steps import StepRow
from amends.console.views.timeline import build_workflow_report
from amends.console.web.links import incident_url, with_query
from amends.console.web.notices import Notice, redirect_with_notice
from amends.console.web.pages.actions import offered_actions
from amends.console.web.pages.incidents import find_incident
from amends.console.web.rendering import render_page
from amends.schemas.commands import Incident

router = APIRouter()


@router.get("/incidents/{incident_id}/advice")
def show_question(request: Request, incident_id: str) -> Response:
    advisor = services_of(request).advisor
    incident, choices, steps = _read_question(request, incident_id)
    body = advisor.preview(incident, choices, steps=steps, now_ms=wall_ms())
    return render_page(request, "advice.html", incident=incident, messages=body["messages"], advisor=advisor)


@router.post("/incidents/{incident_id}/advice")
async def ask_advisor(request: Request, incident_id: str, who: Operator) -> Response:
    advisor = services_of(request).advisor
    incident, choices, steps = await run_in_threadpool(_read_question, request, incident_id)
    url = incident_url(incident.incident_id)
    try:
        advice = await advisor.ask(incident, choices, steps=steps, now_ms=wall_ms())
    except AdvisorFailed as failed:
        notice = Notice("warn", "The advisor gave no answer.", str(failed))
        return await run_in_threadpool(redirect_with_notice, request, url, notice)
    key = await run_in_threadpool(request.app.state.advice.put, (incident.incident_id, advice))
    return RedirectResponse(with_query(url, advice=key) + "#advisor", 303)


def _read_question(request: Request, incident_id: str) -> tuple[Incident, list[ActionOption], Sequence[StepRow]]:
    detail = find_incident(request, incident_id)
    incident = detail.row.incident
    choices = offered_actions(request, Target.INCIDENT, incident.incident_id)
    if detail.workflow is None:
        return incident, choices, ()
    entries = services_of(request).store.ledger_entries(incident.workflow_id)
    return incident, choices, build_workflow_report(incident.workflow_id, detail.workflow.status, entries, ()).steps
