"""The list of rewinds, and the page of one: first its preview, then its progress, and finally its report."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

from fastapi import APIRouter, Form, HTTPException, Query, Request, Response
from fastapi.responses import RedirectResponse

from amends.console.actions.leases import UnknownBulk
from amends.console.api.downloads import csv_response
from amends.console.api.lane_roles import explain_page
from amends.console.api.services import services_of
from amends.console.auth.rules import Operator, Viewer
from amends.console.decisions.incidents import Refused
from amends.console.decisions.planning.second_person import NOT_A_PERSON
from amends.console.rewind.controls import refuses_token
from amends.console.rewind.model import MemberQuery, MemberStatus, Rewind, RewindStatus, SkipCause
from amends.console.rewind.report import COLUMNS
from amends.console.web.display.rewinds import has_started
from amends.console.web.links import with_query
from amends.console.web.notices import Notice, redirect_with_notice
from amends.console.web.rendering import render_page
from amends.kafka.errors import KafkaFault
from amends.schemas.rules.incident_decisions import is_same_person

router = APIRouter()

ROWS = 25
EXAMPLES = 3
STOP_POLLING = 286  # the status with which console.js applies an update and then ends the polling

Limit = Annotated[int | None, Form(ge=1)]
Ids = Annotated[list[str], Query(default_factory=list)]


@router.get("/rewinds")
def list_rewinds(request: Request) -> Response:
    return render_page(request, "rewinds.html", rewinds=services_of(request).rewinds.recent())


@router.get("/rewinds/{rewind_id}")
def show_rewind(
    request: Request,
    rewind_id: str,
    who: Viewer,
    state: MemberStatus | None = None,
    cause: SkipCause | None = None,
    only: str = "",
    q: str = "",
    after: str | None = None,
) -> Response:
    service = services_of(request).rewinds
    rewind = _find(request, rewind_id)
    if rewind.status is RewindStatus.PREVIEW:
        rewind = service.as_seen_by(rewind, who.name)
    query = MemberQuery(state, cause, with_later=only == "later", cannot_undo=only == "cannot-undo", text=q)
    examples: dict[str, MemberQuery] = {}
    if rewind.with_later and not has_started(rewind):
        examples["later"] = MemberQuery(MemberStatus.READY, with_later=True)
    if rewind.states.get(MemberStatus.STUCK):
        examples["stuck"] = MemberQuery(MemberStatus.STUCK)
    # A preview must not change under the eyes of the person who is about to start it.
    is_waiting = rewind.status is RewindStatus.NEEDS_SECOND and is_same_person(who.name, rewind.started_by)
    is_over = rewind.status in (RewindStatus.FINISHED, RewindStatus.STOPPED) and rewind.is_idle
    live = is_waiting or (has_started(rewind) and not is_over)
    return render_page(
        request,
        "rewind.html",
        status=STOP_POLLING if "hx-request" in request.headers and not live else 200,
        live=live,
        is_waiting=is_waiting,
        other_lanes="" if has_started(rewind) else explain_page(request, who),  # too slow for every live update
        not_a_person=NOT_A_PERSON if refuses_token(rewind, who.name, rewind.second_person) else "",
        rewind=rewind,
        page=service.members(rewind_id, query, after, ROWS),
        examples={kind: service.members(rewind_id, each, None, EXAMPLES).rows for kind, each in examples.items()},
    )


@router.get("/rewinds/{rewind_id}/report.csv")
def download_report(request: Request, rewind_id: str) -> Response:
    """The API has the same file, but a login proxy does not name the user on its paths."""
    rewind = _find(request, rewind_id)
    return csv_response(f"rewind-{rewind.id}", COLUMNS, services_of(request).rewinds.report_rows(rewind.id))


@router.post("/rewinds/{rewind_id}/leave-out")
def leave_out(
    request: Request, rewind_id: str, who: Operator, leave: Ids, put_back: Ids, only: str = "", view: str = ""
) -> Response:
    """`view` is the query of the list in which the button was pressed."""
    return _change(
        request,
        rewind_id,
        lambda: services_of(request).rewinds.leave_out(
            rewind_id,
            who.acting_name(),
            workflow_ids=tuple(leave),
            put_back=tuple(put_back),
            with_later=only == "later",
            cannot_undo=only == "cannot-undo",
        ),
        f"{with_query(f'?{view}', notice=None)}#members" if leave or put_back else "",
    )


@router.post("/rewinds/{rewind_id}/start")
def start_rewind(
    request: Request,
    rewind_id: str,
    who: Operator,
    version: Annotated[int, Form()],
    reason: Annotated[str, Form()] = "",
    limit: Limit = None,
    accept: Annotated[bool, Form()] = False,
) -> Response:
    service = services_of(request).rewinds
    login = request.app.state.access.record_login(who)
    return _change(
        request,
        rewind_id,
        lambda: service.start(
            rewind_id, version, who.acting_name(), reason, limit=limit, login=login, accept_irreversible=accept
        ),
    )


@router.post("/rewinds/{rewind_id}/pause")
def pause_rewind(request: Request, rewind_id: str, who: Operator) -> Response:
    return _change(request, rewind_id, lambda: services_of(request).rewinds.pause(rewind_id, who.acting_name()))


@router.post("/rewinds/{rewind_id}/continue")
def continue_rewind(request: Request, rewind_id: str, who: Operator, limit: Limit = None) -> Response:
    service = services_of(request).rewinds
    login = request.app.state.access.record_login(who)
    return _change(request, rewind_id, lambda: service.resume(rewind_id, who.acting_name(), limit=limit, login=login))


@router.post("/rewinds/{rewind_id}/stop")
def stop_rewind(request: Request, rewind_id: str, who: Operator) -> Response:
    return _change(request, rewind_id, lambda: services_of(request).rewinds.stop(rewind_id, who.acting_name()))


def _change(request: Request, rewind_id: str, change: Callable[[], Rewind], then: str = "") -> Response:
    """Make a change and return to the rewind's page, which shows the new state or why nothing has changed."""
    url = f"/rewinds/{_find(request, rewind_id).id}"
    try:
        change()
    except (Refused, KafkaFault) as error:
        return redirect_with_notice(request, url, Notice("bad", "This did not work.", str(error)))
    return RedirectResponse(url + then, 303)


def _find(request: Request, rewind_id: str) -> Rewind:
    try:
        return services_of(request).rewinds.get(rewind_id)
    except UnknownBulk as error:
        raise HTTPException(404, str(error)) from None
