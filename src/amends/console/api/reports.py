"""Routes for the reports and the audit trail."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Response

from amends.common.clock import wall_ms
from amends.console.api.downloads import CSV_ROUTE, csv_response
from amends.console.api.errors import ApiRoute
from amends.console.api.queries import Paged, Read, to_page, with_filter
from amends.console.api.services import Console
from amends.console.client.messages import Page, Reply
from amends.console.store import AuditQuery, Store
from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.csv_rows import build_audit_table
from amends.console.store.audit.report import CSV_COLUMNS, Report, ReportQuery
from amends.console.store.rows import AuditRow
from amends.console.views.lists.period import InvalidFilterError, Period

router = APIRouter(route_class=ApiRoute, tags=["reports"])

DECISIONS_MAX = 100_000


@with_filter(
    AuditQuery,
    outcome="applied, unconfirmed, ignored, rejected or unverified",
    until_ms="The end of the period, which it does not include.",
    bulk_id="The id of a bulk action or rewind.",
)
class AuditFilter(Read):
    def to_query(self) -> AuditQuery:
        query = self.to_filter(AuditQuery)
        Period(query.since_ms, query.until_ms)  # raises if it ends before it starts
        return query


class AuditParameters(AuditFilter, Paged):
    pass


@with_filter(
    ReportQuery,
    since_ms="By default, the period has 30 days.",
    until_ms="The end of the period, which it does not include.",
)
class ReportParameters(Read):
    """The parameters of a report and of its download."""


@router.get("/report")
def get_report(console: Console, query: Annotated[ReportParameters, Query()]) -> Reply[Report]:
    """Return the amounts recovered, lost and still at risk, and the time to undo. Check each row's `complete`."""
    return Reply(state=query.state(console), data=console.store.report(query.to_filter(ReportQuery), wall_ms()))


@router.get("/report.csv", **CSV_ROUTE)
def download_report(console: Console, query: Annotated[ReportParameters, Query()]) -> Response:
    """Return the report with a line for each row and currency."""
    query.state(console)
    return report_csv(console.store, query.to_filter(ReportQuery))


@router.get("/audit")
def list_audit(console: Console, query: Annotated[AuditParameters, Query()]) -> Page[AuditRow]:
    """List operators' decisions and what became of them, newest first."""
    state = query.state(console)
    return to_page(console.store.audit(query.to_query(), after=query.after, limit=query.limit), state)


@router.get("/audit.csv", **CSV_ROUTE)
def download_audit(console: Console, query: Annotated[AuditFilter, Query()]) -> Response:
    """Return the matching decisions. The file's name has "incomplete" if some of the period may be missing."""
    query.state(console)
    return audit_csv(console.store, query.to_query())


@router.get("/audit/coverage")
def get_audit_coverage(console: Console, query: Annotated[Read, Query()]) -> Reply[Coverage]:
    """Return the times for which the audit trail is complete, and any problem with its topic."""
    return Reply(state=query.state(console), data=console.store.audit_coverage(wall_ms()))


def report_csv(store: Store, query: ReportQuery) -> Response:
    report = store.report(query, wall_ms())
    name = f"report-by-{query.by}{'' if report.total.complete else '-incomplete'}"
    return csv_response(name, (query.by.value, *CSV_COLUMNS), report.list_csv_rows())


def audit_csv(store: Store, query: AuditQuery) -> Response:
    now = wall_ms()
    gaps = store.audit_coverage(now).find_gaps(query.since_ms or 0, min(query.until_ms or now, now))
    page = store.audit(query, limit=DECISIONS_MAX)
    if page.next:
        raise InvalidFilterError(f"More than {DECISIONS_MAX:,} decisions match. Choose a shorter period.")
    return csv_response("audit-incomplete" if gaps else "audit", *build_audit_table(page.rows))
