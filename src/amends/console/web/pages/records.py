"""The dead letters."""

from __future__ import annotations

from fastapi import APIRouter, HTTPException, Request, Response

from amends.console.api.downloads import dead_letters_csv
from amends.console.api.services import services_of
from amends.console.decisions.model import Target
from amends.console.store import DeadLetterQuery
from amends.console.views.lists.order import DEAD_LETTER_KEYS
from amends.console.views.undo_arguments import explain_references
from amends.console.web.listing import Listed, Sorting
from amends.console.web.pages.actions import offered_actions
from amends.console.web.pages.bulk import has_safe_retry
from amends.console.web.rendering import render_page

router = APIRouter()


@router.get("/dead-letters")
@router.get("/dead-letters.csv")
def list_dead_letters(
    request: Request, listed: Listed, tool: str = "", lane: str = "", settled: bool = False
) -> Response:
    store = services_of(request).store
    sorting = Sorting.parse(listed, DEAD_LETTER_KEYS)
    period = listed.period
    query = DeadLetterQuery(
        lane or None, tool or None, open_only=not settled, since_ms=period.since_ms, until_ms=period.until_ms
    )
    if listed.is_download:
        return dead_letters_csv(store, query, sorting.order)
    page = store.dead_letters(query, listed.after, order=sorting.order)
    return render_page(
        request,
        "dead_letters.html",
        page=page,
        sorting=sorting,
        chosen={name: request.query_params.get(name) or None for name in ("tool", "lane", "since", "until")},
        settled=settled,
        can_retry=has_safe_retry(request, (row.incident_id for row in page.rows if row.incident_open)),
    )


@router.get("/dead-letters/{dead_letter_id}")
def show_dead_letter(request: Request, dead_letter_id: str) -> Response:
    row = services_of(request).store.dead_letter(dead_letter_id)
    if row is None:
        raise HTTPException(404, f"There is no dead letter {dead_letter_id!r}. It may have expired.")
    options = offered_actions(request, Target.DEAD_LETTER, row.id)
    incident = services_of(request).store.incident(row.incident_id)
    return render_page(
        request, "dead_letter.html", row=row, incident=incident, options=options, explain_references=explain_references
    )
