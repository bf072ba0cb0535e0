"""The overview, the lanes, the blocks, the runbook and the choice of theme."""

from __future__ import annotations

from typing import Literal

from fastapi import APIRouter, Request, Response
from fastapi.responses import RedirectResponse

from amends.common.clock import wall_ms
from amends.console.api.services import services_of
from amends.console.auth.origins import safe_return_path
from amends.console.decisions.model import Action, Target
from amends.console.decisions.runbook import RUNBOOK
from amends.console.rewind.labels import is_open
from amends.console.store import WorkflowQuery
from amends.console.store.rows import CauseRow
from amends.console.views.read_model import IncidentFilter
from amends.console.web.display.charts import Series, build_chart
from amends.console.web.display.times import format_local
from amends.console.web.pages.actions import offered_actions
from amends.console.web.pages.bulk import RETRIES_CHECKED, bulk_actions_for, has_safe_retry
from amends.console.web.rendering import THEME_COOKIE, find_zone, render_page
from amends.schemas.attributes.decisions import TARGET
from amends.schemas.rules.blocks import name_block
from amends.schemas.rules.incident_decisions import BLOCKED_KIND
from amends.schemas.rules.incident_kinds import find_kind

router = APIRouter()

_SPANS_MS = {"15m": 900_000, "1h": 3_600_000, "6h": 21_600_000, "24h": 86_400_000}
_BARS_MAX = 60
_CAUSES_SHOWN = 20
_YEAR_S = 31_536_000


@router.get("/")
def show_overview(request: Request, span: Literal["15m", "1h", "6h", "24h"] = "1h") -> Response:
    store = services_of(request).store
    overview = store.overview(wall_ms())
    points = store.rates(wall_ms(), _SPANS_MS[span], min(_SPANS_MS[span] // 60_000, _BARS_MAX))
    causes = overview.causes[:_CAUSES_SHOWN]
    starts = [format_local(point.at_ms, find_zone(request), "%H:%M") for point in points]
    workflows = [
        Series("Succeeded", "info", [point.succeeded for point in points]),
        Series("Rolled back", "plain", [point.compensated for point in points]),
        Series("Closed with a loss", "bad", [point.closed_with_loss for point in points]),
    ]
    undos = [
        Series("Undone", "good", [point.undone for point in points]),
        Series("Failed", "bad", [point.undo_failures for point in points]),
    ]
    return render_page(
        request,
        "overview.html",
        overview=overview,
        causes=causes,
        blocks=_list_blocks(request),
        rewinds=list(filter(is_open, services_of(request).rewinds.recent())),
        retryable={row.cause for row in causes if _can_retry_all(request, row)},
        first_start=not overview.causes and not store.workflows(WorkflowQuery(), limit=1).rows,
        audit_warnings=store.audit_warnings(),
        span=span,
        spans=_SPANS_MS,
        workflow_chart=build_chart(starts, workflows),
        undo_chart=build_chart(starts, undos),
    )


def _can_retry_all(request: Request, row: CauseRow) -> bool:
    cause = row.cause
    if row.count < 2 or Action.RETRY not in bulk_actions_for(cause.kind) or find_kind(cause.kind).not_retried_in_bulk:
        return False
    query = IncidentFilter(kind=cause.kind, tool=cause.tool, lane=cause.lane)
    newest = services_of(request).store.incidents(query, limit=RETRIES_CHECKED).rows
    return has_safe_retry(request, (each.incident.incident_id for each in newest))


@router.get("/lanes")
def show_lanes(request: Request, tool: str = "") -> Response:
    store = services_of(request).store
    lanes = store.lanes()
    waiting = store.waiting_undos(limit=50)
    pauses = {pause.name: pause for pause in store.pauses() if pause.scope == Target.TOOL}
    tools = sorted({tool, *pauses} - {""})
    return render_page(
        request,
        "lanes.html",
        lanes=[(lane, offered_actions(request, Target.LANE, lane.lane)) for lane in lanes],
        tools=[(name, pauses.get(name), offered_actions(request, Target.TOOL, name)) for name in tools],
        waiting=waiting,
        known_tools=store.names("tool"),
    )


@router.get("/blocks")
def show_blocks(request: Request, agent: str = "", release: str = "", tenant: str = "") -> Response:
    blocks = _list_blocks(request)
    if agent:
        blocks = {name_block(agent, release, tenant): ""} | blocks
    return render_page(
        request,
        "blocks.html",
        blocks=[(name, summary, offered_actions(request, Target.AGENT, name)) for name, summary in blocks.items()],
        known={kind: services_of(request).store.names(kind) for kind in ("agent", "release", "tenant")},
    )


def _list_blocks(request: Request) -> dict[str, str]:
    """Return the summary of each block, by its name."""
    rows = services_of(request).store.incidents(IncidentFilter(kind=BLOCKED_KIND), limit=None).rows
    return {row.incident.attributes[TARGET]: row.incident.summary for row in rows}


@router.get("/runbook")
def show_runbook(request: Request) -> Response:
    return render_page(request, "runbook.html", sections=RUNBOOK.values())


@router.get("/theme")
def set_theme(name: Literal["light", "dark"], back: str = "/") -> Response:
    """Switch the theme in a browser without JavaScript."""
    response = RedirectResponse(safe_return_path(back), 303)
    response.set_cookie(THEME_COOKIE, name, max_age=_YEAR_S)
    return response
