"""Routes of the recovery advisor, which only proposes actions."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter
from fastapi.concurrency import run_in_threadpool

from amends.common.clock import wall_ms
from amends.console.advisor.service import Advice
from amends.console.api.errors import ApiError, ApiRoute, not_found
from amends.console.api.queries import current_state
from amends.console.api.services import Console, Services
from amends.console.auth.rules import Operator, Viewer
from amends.console.client.messages import Reply
from amends.console.decisions.model import ActionOption, Target
from amends.console.views.replay import replay_entries
from amends.console.views.steps import StepRow, build_step_rows
from amends.schemas.commands import Incident

router = APIRouter(route_class=ApiRoute, tags=["advisor"])


def _question(console: Services, incident_id: str, by: str) -> tuple[Incident, list[ActionOption], list[StepRow]]:
    if not console.advisor.enabled:
        raise ApiError(404, "advisor_off", "the advisor is off: set AMENDS_ADVISOR__ENDPOINT for the console")
    found = console.store.incident(incident_id)
    if found is None:
        raise not_found("incident", incident_id)
    incident = found.row.incident
    choices = console.actions.options(Target.INCIDENT, incident_id, by)
    entries = console.store.ledger_entries(incident.workflow_id) if incident.workflow_id else []
    run = replay_entries(incident.workflow_id, incident.workflow_offset, entries)
    return incident, choices, build_step_rows(run.entries, run.workflow)


@router.get("/incidents/{incident_id}/advice/request")
def preview_advice(console: Console, who: Viewer, incident_id: str) -> Reply[dict[str, Any]]:
    """Return the redacted request that the advisor would be sent. Sends nothing."""
    incident, choices, steps = _question(console, incident_id, who.name)
    request = console.advisor.preview(incident, choices, steps=steps, now_ms=wall_ms())
    return Reply(data=request, state=current_state(console))


@router.post("/incidents/{incident_id}/advice")
async def ask_advisor(console: Console, who: Operator, incident_id: str) -> Reply[Advice]:
    """Ask the advisor which of the possible actions to take. Performs none of them. Needs the operator role."""
    incident, choices, steps = await run_in_threadpool(_question, console, incident_id, who.name)
    advice = await console.advisor.ask(incident, choices, steps=steps, now_ms=wall_ms())
    return Reply(data=advice, state=await run_in_threadpool(current_state, console))
