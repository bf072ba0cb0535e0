"""The preview, confirmation and progress of a bulk action."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import islice
from typing import Annotated
from urllib.parse import quote

from fastapi import APIRouter, Depends, HTTPException, Request, Response
from fastapi.responses import RedirectResponse

from amends.common.clock import wall_ms
from amends.console.actions.bulk import UnknownBulk
from amends.console.actions.interfaces import ROLLBACK_PREFIX
from amends.console.actions.service import ActionService
from amends.console.api.lane_roles import explain_page
from amends.console.api.services import services_of
from amends.console.auth.rules import Operator, Viewer
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, Bulk, BulkFilter, Target
from amends.console.decisions.planning.action_table import BULK_ACTIONS
from amends.console.decisions.planning.bulk import MEMBERS_MAX
from amends.console.store import DeadLetterQuery, PayloadsUnavailableError
from amends.console.views.lists.period import Period, parse_period
from amends.console.web.notices import Notice, redirect_with_notice
from amends.console.web.pages.actions import Fields
from amends.console.web.rendering import render_page
from amends.kafka.errors import KafkaFault
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import decision_names

router = APIRouter()

RETRIES_CHECKED = 5


def bulk_actions_for(*kinds: str) -> list[Action]:
    """Return the bulk actions that apply to at least one of these kinds of incident."""
    names = {name for kind in kinds for name in decision_names(kind)}
    if "unknown" not in kinds:
        names.discard(Action.MARK_ABSENT)
    if set(kinds) - {APPROVAL_INCIDENT}:
        names.add(Action.ACKNOWLEDGE)
    return [action for action in BULK_ACTIONS if action in names]


def has_safe_retry(request: Request, incident_ids: Iterable[str]) -> bool:
    """Return whether a bulk retry would run any of the first few of these incidents, instead of skipping them."""
    services = services_of(request)
    half_minute = wall_ms() // 30_000
    return any(_is_retry_safe(services.actions, each, half_minute) for each in islice(incident_ids, RETRIES_CHECKED))


@lru_cache(maxsize=1_000)
def _is_retry_safe(actions: ActionService, incident_id: str, _half_minute: int) -> bool:
    """Each answer needs a replay, and pages poll. An old answer only changes a button: the preview checks again."""
    try:
        options = actions.options(Target.INCIDENT, incident_id)
    except PayloadsUnavailableError:
        return False
    return any(each.action is Action.RETRY and not (each.risk or each.unavailable) for each in options)


async def _read_selection(request: Request) -> tuple[str, ...] | None:
    """Return the ids of the selected rows, or None if the button is for the whole list."""
    ids = tuple(each for each in (await request.form()).getlist("ids") if isinstance(each, str))
    if not ids and "selected" in request.query_params:
        raise HTTPException(400, "No row is selected. Nothing was done. Go back and select at least one.")
    return ids or None


def _find_incidents_of_letters(request: Request, fields: Mapping[str, str], period: Period) -> tuple[str, ...]:
    """Return the incidents of the dead letters in a period. An incident may be older than its dead letter."""
    query = DeadLetterQuery(fields.get("lane"), fields.get("tool"), None, None, True, period.since_ms, period.until_ms)
    page = services_of(request).store.dead_letters(query, limit=MEMBERS_MAX)
    if page.next is not None:
        raise HTTPException(422, f"More than {MEMBERS_MAX:,} dead letters match. Choose a shorter period.")
    return tuple(row.incident_id for row in page.rows)


@router.post("/bulk")
def preview_bulk(
    request: Request, who: Operator, fields: Fields, ids: Annotated[tuple[str, ...] | None, Depends(_read_selection)]
) -> Response:
    action = fields.get("action", "")
    minutes = fields.get("minutes", "")
    if action not in BULK_ACTIONS or (minutes and not (minutes.isdecimal() and len(minutes) < 8)):
        raise HTTPException(400, "The form names no valid bulk action. Nothing was done. Reload the page.")
    period = parse_period(fields.get("since", ""), fields.get("until", ""))
    if action == Action.REDRIVE and period != Period():
        ids = ids or _find_incidents_of_letters(request, fields, period)
        period = Period()
    wanted = BulkFilter(
        kind=fields.get("kind"),
        tool=fields.get("tool"),
        lane=fields.get("lane"),
        agent=fields.get("agent"),
        tenant=fields.get("tenant"),
        since_ms=wall_ms() - int(minutes) * 60_000 if minutes else period.since_ms,
        before_ms=period.until_ms,
        incident_ids=ids,
        open_only="open_only" in fields,
    )
    try:
        bulk = services_of(request).actions.preview(Action(action), wanted, who.acting_name(), who.explain_lanes)
    except (Refused, KafkaFault) as error:
        raise HTTPException(422 if isinstance(error, Refused) else 503, str(error)) from None
    return RedirectResponse(f"/bulk/{bulk.id}", 303)


@router.get("/bulk/{bulk_id}")
def show_bulk(request: Request, bulk_id: str, who: Viewer) -> Response:
    if bulk_id.startswith(ROLLBACK_PREFIX):
        return RedirectResponse(f"/rewinds/{quote(bulk_id, safe='')}", 303)
    return render_page(request, "bulk.html", bulk=_find(request, bulk_id), other_lanes=explain_page(request, who))


@router.post("/bulk/{bulk_id}")
def run_bulk(request: Request, bulk_id: str, who: Operator, fields: Fields) -> Response:
    url = f"/bulk/{_find(request, bulk_id).id}"
    actions = services_of(request).actions
    login = request.app.state.access.record_login(who)
    reason = fields.get("reason", "")
    evidence = fields.get("evidence", "")
    try:
        bulk = actions.run(bulk_id, who.acting_name(), reason, evidence, login=login)
    except (Refused, KafkaFault) as error:
        return redirect_with_notice(request, url, Notice("bad", "It did not start.", str(error)))
    return redirect_with_notice(request, url, Notice("info", "", bulk.message))


def _find(request: Request, bulk_id: str) -> Bulk:
    try:
        return services_of(request).actions.progress(bulk_id)
    except UnknownBulk as error:
        raise HTTPException(404, str(error)) from None
