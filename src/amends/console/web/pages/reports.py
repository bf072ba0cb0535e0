"""The audit trail and the reports, as pages and as downloads."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Depends, Request, Response

from amends.console.api.reports import audit_csv, report_csv
from amends.console.api.services import services_of
from amends.console.decisions.model import AUDIT_ACTIONS
from amends.console.store import AuditQuery
from amends.console.store.audit.report import COLUMNS, Grouping, ReportQuery
from amends.console.views.lists.period import Period, parse_period
from amends.console.web.display.words import AUDIT_OUTCOMES, label_action, spell
from amends.console.web.rendering import now_ms, render_page

router = APIRouter()

ROWS_SHOWN = 100


def _read_dates(since: str = "", until: str = "") -> Period:
    return parse_period(since, until)


Dates = Annotated[Period, Depends(_read_dates)]


def _read_audit_filter(
    period: Dates, by: str = "", workflow: str = "", action: str = "", outcome: str = "", bulk: str = ""
) -> AuditQuery:
    dates = period.since_ms, period.until_ms
    return AuditQuery(by or None, workflow or None, action or None, outcome or None, *dates, bulk.strip() or None)


def _read_report_filter(
    period: Dates, by: Grouping = Grouping.DAY, tenant: str = "", agent: str = "", tool: str = ""
) -> ReportQuery:
    return ReportQuery(period.since_ms, period.until_ms, by, tenant or None, agent or None, tool or None)


AuditFilter = Annotated[AuditQuery, Depends(_read_audit_filter)]
ReportFilter = Annotated[ReportQuery, Depends(_read_report_filter)]


@router.get("/audit")
def list_decisions(request: Request, query: AuditFilter, after: str | None = None) -> Response:
    store = services_of(request).store
    return render_page(
        request,
        "audit.html",
        page=store.audit(query, after),
        coverage=store.audit_coverage(now_ms()),
        outcomes={"": "Any", **{name: label for name, (label, _) in AUDIT_OUTCOMES.items()}},
        actions={"": "Any", **{name: label_action(name) or spell(name) for name in sorted(AUDIT_ACTIONS)}},
    )


@router.get("/audit.csv")
def download_decisions(request: Request, query: AuditFilter) -> Response:
    return audit_csv(services_of(request).store, query)


@router.get("/reports")
def show_report(request: Request, query: ReportFilter) -> Response:
    report = services_of(request).store.report(query, now_ms())
    columns = [name for number, name in enumerate(COLUMNS) if number < 3 or report.total.count_calls(name)]
    groupings = {each.value: each.value.capitalize() for each in Grouping}
    return render_page(request, "reports.html", report=report, columns=columns, groupings=groupings, shown=ROWS_SHOWN)


@router.get("/reports.csv")
def download_report(request: Request, query: ReportFilter) -> Response:
    return report_csv(services_of(request).store, query)
