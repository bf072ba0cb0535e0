"""Routes about incidents, approval requests and dead letters."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Query, Response
from pydantic import Field

from amends.console.api.downloads import CSV_ROUTE, dead_letters_csv, incidents_csv
from amends.console.api.errors import ApiRoute, not_found
from amends.console.api.queries import Number, Paged, Read, sort_parameter, to_page, with_filter
from amends.console.api.services import Console
from amends.console.client.messages import Page, Reply
from amends.console.store import DeadLetterQuery, Store
from amends.console.store.rows import IncidentDetail, IncidentRow
from amends.console.views.lists.order import DEAD_LETTER_KEYS, INCIDENT_KEYS, parse_order
from amends.console.views.read_model import DeadLetterRow, IncidentFilter
from amends.schemas.rules.approvals import APPROVAL_INCIDENT

router = APIRouter(route_class=ApiRoute, tags=["incidents"])


class Listed(Read):
    since_ms: Number | None = Field(default=None, description="Opened or written at or after this time.")
    until_ms: Number | None = Field(default=None, description="Opened or written before this time.")
    tool: str | None = Field(default=None, description="An empty value selects the items without a tool.")


class ApprovalSelection(Listed):
    closed_too: bool = False
    sort: str = sort_parameter(INCIDENT_KEYS)

    def to_approvals(self) -> IncidentFilter:
        return IncidentFilter(
            self.closed_too, APPROVAL_INCIDENT, tool=self.tool, since_ms=self.since_ms, until_ms=self.until_ms
        )


@with_filter(
    IncidentFilter,
    lane="An empty value selects the incidents without a lane.",
    needs_attention="Leave out approval requests, and parents that wait for a child's incident.",
)
class IncidentSelection(ApprovalSelection):
    """The parameters of the list of incidents and of its download."""


@with_filter(
    DeadLetterQuery,
    lane="`ledger` selects unreadable ledger records.",
    open_only="Leave out dead letters whose incident is closed or has a later letter.",
)
class DeadLetterSelection(Listed):
    sort: str = sort_parameter(DEAD_LETTER_KEYS)


class ApprovalParameters(ApprovalSelection, Paged):
    pass


class IncidentParameters(IncidentSelection, Paged):
    full: bool = Field(default=False, description="Do not truncate long texts.")


class DeadLetterParameters(DeadLetterSelection, Paged):
    full: bool = Field(default=False, description="Include the original bytes, and do not truncate long texts.")


@router.get("/incidents")
def list_incidents(console: Console, query: Annotated[IncidentParameters, Query()]) -> Page[IncidentRow]:
    """List open incidents, by default newest first."""
    state = query.state(console)
    store = console.store
    order = parse_order(query.sort, INCIDENT_KEYS)
    page = store.incidents(query.to_filter(IncidentFilter), query.after, query.limit, order)
    return to_page(page, state, (_whole(store, row) for row in page.rows) if query.full else None)


@router.get("/incidents.csv", **CSV_ROUTE)
def download_incidents(console: Console, query: Annotated[IncidentSelection, Query()]) -> Response:
    """Download all incidents that match. The status is 422 if there are too many."""
    query.state(console)
    return incidents_csv(console.store, query.to_filter(IncidentFilter), parse_order(query.sort, INCIDENT_KEYS))


def _whole(store: Store, row: IncidentRow) -> IncidentRow:
    wanted = row.incident.incident_id
    found = store.incident_records(IncidentFilter(closed_too=True, id_prefix=wanted))
    return replace(row, incident=next((each for each in found if each.incident_id == wanted), row.incident))


@router.get("/incidents/{incident_id}")
def get_incident(console: Console, incident_id: str, query: Annotated[Read, Query()]) -> Reply[IncidentDetail]:
    """Return an incident or approval request with its history, its decisions, its step and its workflow."""
    state = query.state(console)
    found = console.store.incident(incident_id)
    if found is None:
        raise not_found("incident", incident_id)
    return Reply(data=found, state=state)


@router.get("/approvals")
def list_approvals(console: Console, query: Annotated[ApprovalParameters, Query()]) -> Page[IncidentRow]:
    """List the calls that are waiting for approval, by default newest first. Each is an incident."""
    state = query.state(console)
    order = parse_order(query.sort, INCIDENT_KEYS)
    return to_page(console.store.incidents(query.to_approvals(), query.after, query.limit, order), state)


@router.get("/approvals.csv", **CSV_ROUTE)
def download_approvals(console: Console, query: Annotated[ApprovalSelection, Query()]) -> Response:
    """Download all approval requests that match. The status is 422 if there are too many."""
    query.state(console)
    return incidents_csv(console.store, query.to_approvals(), parse_order(query.sort, INCIDENT_KEYS))


@router.get("/dead-letters")
def list_dead_letters(console: Console, query: Annotated[DeadLetterParameters, Query()]) -> Page[DeadLetterRow]:
    """List abandoned undos and unreadable records, by default newest first."""
    state = query.state(console)
    store = console.store
    order = parse_order(query.sort, DEAD_LETTER_KEYS)
    page = store.dead_letters(query.to_filter(DeadLetterQuery), query.after, query.limit, order)
    return to_page(page, state, (store.dead_letter(row.id) or row for row in page.rows) if query.full else None)


@router.get("/dead-letters.csv", **CSV_ROUTE)
def download_dead_letters(console: Console, query: Annotated[DeadLetterSelection, Query()]) -> Response:
    """Download all dead letters that match. The status is 422 if there are too many."""
    query.state(console)
    return dead_letters_csv(console.store, query.to_filter(DeadLetterQuery), parse_order(query.sort, DEAD_LETTER_KEYS))


@router.get("/dead-letters/{dead_letter_id}")
def get_dead_letter(console: Console, dead_letter_id: str, query: Annotated[Read, Query()]) -> Reply[DeadLetterRow]:
    """Return a dead letter by its id, LANE:PARTITION:OFFSET."""
    state = query.state(console)
    found = console.store.dead_letter(dead_letter_id)
    if found is None:
        raise not_found("dead letter", dead_letter_id)
    return Reply(data=found, state=state)
