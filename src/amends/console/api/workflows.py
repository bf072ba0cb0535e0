"""Routes about workflows. A workflow id is a query parameter, because it may contain `/` or be `..`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any

from fastapi import APIRouter, Query, Response
from pydantic import Field

from amends.console.api.downloads import CSV_ROUTE, workflows_csv
from amends.console.api.errors import ApiError, ApiRoute, not_found
from amends.console.api.queries import Number, Paged, Read, sort_parameter, to_page, with_filter
from amends.console.api.services import Console
from amends.console.client.messages import STATUSES_MAX, Event, LedgerRecord, Page, Reply, State
from amends.console.operations.read_topics import read_partition
from amends.console.store import WorkflowQuery
from amends.console.store.rows import Case, WorkflowDetail, WorkflowRow
from amends.console.views.lists.order import WORKFLOW_KEYS, parse_order
from amends.console.views.read_model import WorkflowFilter
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.keys import record_key

router = APIRouter(route_class=ApiRoute, tags=["workflows"])


@with_filter(
    WorkflowFilter,
    agent="An agent that started or resumed the workflow.",
    vacant="Only workflows that wait for an agent to resume them.",
    interrupted="Only interrupted turns with effects that nobody has continued.",
)
class Selection(Read):
    phase: list[Phase] = Field(default=[], description="May be repeated.")


@with_filter(
    WorkflowQuery,
    text="A part of a workflow id, of a record id or of `requested_by`, or a whole agent, tool, tenant or release.",
    id_prefix="The start of a workflow id, in its exact letter case.",
    resource="An external resource id.",
    started_until_ms="Started before this time.",
)
class Search(Selection):
    sort: str = sort_parameter(WORKFLOW_KEYS)

    def to_query(self) -> WorkflowQuery:
        return self.to_filter(WorkflowQuery, phases=frozenset(self.phase))


class SearchParameters(Search, Paged):
    pass


class StatusParameters(Selection):
    limit: int = Field(default=50, ge=1, le=STATUSES_MAX)


class OneWorkflow(Read):
    id: str = Field(description="The workflow's id.")


class RunParameters(OneWorkflow):
    workflow_offset: Number | None = Field(default=None, description="Selects a run. Default: the latest.")


class EventParameters(OneWorkflow, Paged):
    after: str | None = Field(default=None, pattern="^[0-9]{1,18}$", description="The `next` of the previous page.")
    from_offset: Number = 0

    @property
    def start(self) -> int:
        return max(self.from_offset, int(self.after or -1) + 1)


@router.get("/workflows")
def search_workflows(console: Console, query: Annotated[SearchParameters, Query()]) -> Page[WorkflowRow]:
    """Search all workflow runs in the ledger, by default newest first."""
    state = query.state(console)
    order = parse_order(query.sort, WORKFLOW_KEYS)
    page = console.store.workflows(query.to_query(), query.after, query.limit, order)
    return to_page(console.store.with_outcomes(page, query.to_query().text), state)


@router.get("/workflows.csv", **CSV_ROUTE)
def download_workflows(console: Console, query: Annotated[Search, Query()]) -> Response:
    """Download all workflow runs that match. The status is 422 if there are too many."""
    query.state(console)
    return workflows_csv(console.store, query.to_query(), parse_order(query.sort, WORKFLOW_KEYS))


@router.get("/workflows/detail")
def get_workflow(console: Console, query: Annotated[RunParameters, Query()]) -> Reply[WorkflowDetail]:
    """Return one run: its calls and undos, its timeline, and what it is waiting for."""
    state = query.state(console)
    found = console.store.workflow(query.id, query.workflow_offset)
    if found is None:
        raise not_found("workflow", query.id)
    return Reply(data=found, state=state)


@router.get("/workflows/case")
def get_case(console: Console, query: Annotated[RunParameters, Query()]) -> Reply[Case]:
    """Return a run with its children and their children, and one total. This is the `case` of `/detail` alone."""
    state = query.state(console)
    found = console.store.case(query.id, query.workflow_offset)
    if not found.members:
        raise not_found("workflow", query.id)
    return Reply(data=found, state=state)


@router.get("/workflows/statuses")
def list_statuses(console: Console, query: Annotated[StatusParameters, Query()]) -> Page[StatusRecord]:
    """List the processors' status records, newest first, on one page. Evicted workflows have none."""
    state = query.state(console)
    wanted = query.to_filter(WorkflowFilter, phases=frozenset(query.phase))
    page = console.store.statuses(wanted, limit=query.limit)
    return Page(items=list(page.rows), next=None, total=page.total, state=state)


@router.get("/workflows/status")
def get_status(console: Console, query: Annotated[OneWorkflow, Query()]) -> Reply[StatusRecord | None]:
    """Return a workflow's status record, or null if it has none."""
    return Reply(state=query.state(console), data=console.store.status(query.id))


@router.get("/workflows/events")
def list_events(console: Console, query: Annotated[EventParameters, Query()]) -> Page[Event]:
    """List a workflow's ledger events, oldest first."""
    state = query.state(console)
    entries = console.store.ledger_entries(query.id)
    return _first_page((Event.from_entry(entry) for entry in entries if entry.offset >= query.start), query, state)


@router.get("/workflows/records")
def list_records(console: Console, query: Annotated[EventParameters, Query()]) -> Page[LedgerRecord]:
    """List a workflow's ledger records with their headers, oldest first. This scans a Kafka partition."""
    state = query.state(console)
    if state.error:
        raise ApiError(503, "kafka_unavailable", f"the console cannot read the ledger: {state.error}")
    records = read_partition(console.kafka, console.kafka.topics.ledger, record_key(query.id), from_offset=query.start)
    return _first_page(map(LedgerRecord.from_record, records), query, state)


def _first_page[AnyEvent: Event](events: Iterable[AnyEvent], query: EventParameters, state: State) -> Page[Any]:
    items: list[AnyEvent] = []
    for event in events:
        if len(items) == query.limit:
            return Page(items=items, next=str(items[-1].offset), total=None, state=state)
        items.append(event)
    return Page(items=items, next=None, total=None, state=state)
