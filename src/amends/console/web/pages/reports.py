"""The audit trail and the reports, as pages and as downloads."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated

from fastapi import APIRouter, Depends, Request, Response

from amends.common.clock import wall_ms
from amends.console.api.reports import audit_csv, report_csv
from amends.console.api.services import services_of
from amends.console.decisions.model import AUDIT_ACTIONS
from amends.console.store import AuditQuery
from amends.console.store.audit.report import COLUMNS, DEFAULT_DAYS, Grouping, Report, ReportQuery, name_period
from amends.console.views.lists.period import Period, parse_period
from amends.console.web.display.charts import Chart, Series, build_chart
from amends.console.web.display.words import AUDIT_OUTCOMES, label_action, spell
from amends.console.web.rendering import render_page
from amends.schemas.topics import DAY_MS

router = APIRouter()

ROWS_SHOWN = 100
CHARTS_MAX = 4
CHARTED_DAYS_MAX = 400
_CHARTED = {"recovered": ("Recovered", "good"), "lost": ("Left in effect", "plain"), "at_risk": ("At risk", "warn")}


def _read_dates(since: str = "", until: str = "") -> Period:
    return parse_period(since, until)


Dates = Annotated[Period, Depends(_read_dates)]


def _read_audit_filter(
    period: Dates, by: str = "", workflow: str = "", action: str = "", outcome: str = "", bulk: str = ""
) -> AuditQuery:
    dates = period.since_ms, period.until_ms
    return AuditQuery(by or None, workflow or None, action or None, outcome or None, *dates, bulk or None)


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
        coverage=store.audit_coverage(wall_ms()),
        outcomes={"": "Any", **{name: label for name, (label, _) in AUDIT_OUTCOMES.items()}},
        actions={"": "Any", **{name: label_action(name) or spell(name) for name in sorted(AUDIT_ACTIONS)}},
    )


@router.get("/audit.csv")
def download_decisions(request: Request, query: AuditFilter) -> Response:
    return audit_csv(services_of(request).store, query)


@router.get("/reports")
def show_report(request: Request, query: ReportFilter) -> Response:
    report = services_of(request).store.report(query, wall_ms())
    columns = [name for number, name in enumerate(COLUMNS) if number < 3 or report.total.count_calls(name)]
    groupings = {each.value: each.value.capitalize() for each in Grouping}
    today = datetime.fromtimestamp(wall_ms() // 1000, UTC).date()
    starts = {"Today": today, **{f"{days} days": today - timedelta(days - 1) for days in (7, DEFAULT_DAYS, 90)}}
    starts |= {"This month": today.replace(day=1), "This year": today.replace(month=1, day=1)}
    return render_page(
        request,
        "reports.html",
        report=report,
        columns=columns,
        groupings=groupings,
        shown=ROWS_SHOWN,
        presets={name: f"{day}T00:00" for name, day in starts.items()},
        default_preset=f"{DEFAULT_DAYS} days",
        charts=_chart_amounts(report) if report.by.is_period else {},
    )


def _chart_amounts(report: Report) -> dict[str, Chart]:
    """Return a chart for each of the first few currencies. A period without calls has no row, and gets a gap."""
    first_ms = max(report.total.since_ms, report.total.until_ms - CHARTED_DAYS_MAX * DAY_MS)
    days = range(first_ms // DAY_MS, (report.total.until_ms - 1) // DAY_MS + 1)
    names = list(dict.fromkeys(name_period(report.by, day) for day in days))
    lines = {(row.name, line.currency): line for row in report.rows for line in row.currencies}

    def chart(currency: str) -> Chart:
        found = [lines.get((name, currency)) for name in names]
        amounts = {column: [line.money(column).amount if line else Decimal(0) for line in found] for column in _CHARTED}
        return build_chart(names, [Series(*_CHARTED[column], each) for column, each in amounts.items()])

    return {
        line.currency: chart(line.currency)
        for line in report.total.currencies[:CHARTS_MAX]
        if line.currency is not None
    }


@router.get("/reports.csv")
def download_report(request: Request, query: ReportFilter) -> Response:
    return report_csv(services_of(request).store, query)
