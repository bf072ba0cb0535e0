"""The routes of rewinds. They check the caller's role and leave everything else to the rewind service.

A script previews a rewind, starts the version that it has seen, and polls until `is_idle` is true:

    POST /api/v1/rewinds           {"selection": {"agent": "shopper", "since_ms": 1798156800000}}
    POST /api/v1/rewinds/ID/start  {"version": 1, "reason": "bad prompt"}
    GET  /api/v1/rewinds/ID
"""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request, Response
from pydantic import Field

from amends.console.api.downloads import CSV_ROUTE, csv_response
from amends.console.api.errors import ApiRoute
from amends.console.api.queries import Paged, current_state, to_page, with_filter
from amends.console.api.services import Console
from amends.console.auth.rules import Operator
from amends.console.client.messages import (
    Acting,
    Page,
    Reply,
    RewindContinue,
    RewindLeaveOut,
    RewindPreview,
    RewindStart,
)
from amends.console.rewind import report
from amends.console.rewind.model import Member, MemberQuery, Rewind

router = APIRouter(route_class=ApiRoute, tags=["rewinds"])


@with_filter(
    MemberQuery,
    with_later="Only those whose resources a later workflow has used.",
    cannot_undo="Only those with a call that cannot be undone.",
)
class MemberParameters(Paged):
    text: str = Field(default="", pattern=r"^[^\x00]*$", description="The start of the workflow id.")


@router.post("/rewinds")
def preview_rewind(console: Console, who: Operator, body: RewindPreview) -> Reply[Rewind]:
    """Freeze the workflows that a selection matches, and show what would be undone. Writes nothing to the ledger.

    The selection needs `since_ms` or `ids`. The status is 503 while the console is behind. Needs the operator role.
    """
    rewind = console.rewinds.preview(body.selection, who.acting_name(body.by), who.explain_lanes)
    return Reply(data=rewind, state=current_state(console))


@router.get("/rewinds")
def list_rewinds(console: Console) -> Reply[list[Rewind]]:
    """List the latest rewinds and previews, newest first."""
    return Reply(state=current_state(console), data=console.rewinds.recent())


@router.get("/rewinds/{rewind_id}")
def get_rewind(console: Console, rewind_id: str) -> Reply[Rewind]:
    """Return a rewind's preview, progress and totals. Poll until `is_idle` is true."""
    return Reply(state=current_state(console), data=console.rewinds.get(rewind_id))


@router.get("/rewinds/{rewind_id}/members")
def list_rewind_members(console: Console, rewind_id: str, query: Annotated[MemberParameters, Query()]) -> Page[Member]:
    """List a rewind's workflows in the order of their rollbacks, including those that it skips."""
    state = query.state(console)
    return to_page(console.rewinds.members(rewind_id, query.to_filter(MemberQuery), query.after, query.limit), state)


@router.get("/rewinds/{rewind_id}/report.csv", **CSV_ROUTE)
def download_rewind_report(console: Console, rewind_id: str) -> Response:
    """Download what was undone, what remains and why: one row for each workflow, tool, outcome and currency."""
    return csv_response(f"rewind-{rewind_id}", report.COLUMNS, console.rewinds.report_rows(rewind_id))


@router.post("/rewinds/{rewind_id}/leave-out")
def leave_out_of_rewind(console: Console, who: Operator, rewind_id: str, body: RewindLeaveOut) -> Reply[Rewind]:
    """Leave workflows out of a preview, or put them back. This raises its `version`. Needs the operator role."""
    rewind = console.rewinds.leave_out(rewind_id, who.acting_name(body.by), **body.model_dump(exclude={"by"}))
    return Reply(data=rewind, state=current_state(console))


@router.post("/rewinds/{rewind_id}/start")
def start_rewind(request: Request, console: Console, who: Operator, rewind_id: str, body: RewindStart) -> Reply[Rewind]:
    """Start exactly what the preview showed. A repeat changes nothing. Needs the operator role.

    If the rewind's status becomes `needs-second`, another person must send the same request. An API token cannot be
    either of the two. The HTTP status is 409 if `version` is out of date.
    """
    by = who.acting_name(body.by)
    login = request.app.state.access.record_login(who)
    rewind = console.rewinds.start(
        rewind_id,
        body.version,
        by,
        body.reason,
        limit=body.limit,
        login=login,
        accept_irreversible=body.accept_irreversible,
    )
    return Reply(data=rewind, state=current_state(console))


@router.post("/rewinds/{rewind_id}/pause")
def pause_rewind(console: Console, who: Operator, rewind_id: str, body: Acting) -> Reply[Rewind]:
    """Begin no more rollbacks until the rewind is continued. Needs the operator role."""
    return Reply(data=console.rewinds.pause(rewind_id, who.acting_name(body.by)), state=current_state(console))


@router.post("/rewinds/{rewind_id}/continue")
def continue_rewind(
    request: Request, console: Console, who: Operator, rewind_id: str, body: RewindContinue
) -> Reply[Rewind]:
    """Continue a paused rewind. Needs the operator role."""
    by = who.acting_name(body.by)
    login = request.app.state.access.record_login(who)
    return Reply(
        data=console.rewinds.resume(rewind_id, by, limit=body.limit, login=login), state=current_state(console)
    )


@router.post("/rewinds/{rewind_id}/stop")
def stop_rewind(console: Console, who: Operator, rewind_id: str, body: Acting) -> Reply[Rewind]:
    """Begin no more rollbacks, permanently. Those that have begun go on. Needs the operator role."""
    return Reply(data=console.rewinds.stop(rewind_id, who.acting_name(body.by)), state=current_state(console))
