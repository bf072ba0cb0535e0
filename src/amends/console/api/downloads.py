"""Answers a request with a CSV file, and defines the files of the lists. The pages and the API share them.

A list's rows can overlap, as a parent does with its children. In a file, each call's amount is in only one row, so that
a column can be added up. The text in `shown_in_list` has the row's whole amount.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from fastapi import Response

from amends.common.clock import wall_ms
from amends.console.decisions.approvals import parse_approval_request
from amends.console.store import DeadLetterQuery, Store, StoreError, WorkflowQuery
from amends.console.store.rows import IncidentRow, Page, WorkflowRow
from amends.console.views.lists.csv_file import Cell, format_csv, format_csv_time
from amends.console.views.lists.order import Order
from amends.console.views.lists.period import InvalidFilterError
from amends.console.views.money import Money
from amends.console.views.read_model import DeadLetterRow, IncidentFilter
from amends.schemas.rules.approvals import APPROVAL_INCIDENT

type Columns[Row] = Mapping[str, Callable[[Row], Cell]]

ROWS_MAX = 20_000
CURRENCIES_MAX = 200

_WORKFLOWS: Columns[WorkflowRow] = {
    "workflow_id": lambda row: row.workflow_id,
    "workflow_offset": lambda row: row.workflow_offset,
    "phase": lambda row: row.phase.value,
    "agent": lambda row: row.agent,
    "tenant": lambda row: row.tenant,
    "release": lambda row: row.release,
    "started_utc": lambda row: format_csv_time(row.started_at_ms),
    "updated_utc": lambda row: format_csv_time(row.updated_at_ms),
    "calls": lambda row: row.steps,
    "first_tools": lambda row: " ".join(row.tools),
    "reason": lambda row: row.reason,
    "incidents_open": lambda row: row.incidents_open,
    "shown_in_list": lambda row: " + ".join(map(str, row.at_risk)),
}
_INCIDENTS: Columns[IncidentRow] = {
    "incident_id": lambda row: row.incident.incident_id,
    "kind": lambda row: row.incident.kind,
    "state": lambda row: row.incident.state.value,
    "workflow_id": lambda row: row.incident.workflow_id,
    "step_id": lambda row: row.incident.step_id,
    "tool": lambda row: row.incident.tool_name,
    "lane": lambda row: row.incident.lane,
    "agent": lambda row: row.incident.agent_id,
    "tenant": lambda row: row.tenant,
    "opened_utc": lambda row: format_csv_time(row.incident.opened_at_ms),
    "deadline_utc": lambda row: format_csv_time(row.deadline_at_ms),
    "closed_utc": lambda row: format_csv_time(row.incident.closed_at_ms),
    "closed_by": lambda row: row.incident.closed_by,
    "acknowledged_by": lambda row: row.acknowledged_by,
    "summary": lambda row: row.incident.summary,
    "error": lambda row: row.error,
    "shown_in_list": lambda row: " + ".join(map(str, row.amounts)),
}
_APPROVALS: Columns[IncidentRow] = {
    **{
        name: read
        for name, read in _INCIDENTS.items()
        if name not in ("kind", "lane", "acknowledged_by", "error", "shown_in_list")
    },
    "requested_by": lambda row: (
        request.approval.requested_by if (request := parse_approval_request(row.incident)) else ""
    ),
}
_DEAD_LETTERS: Columns[DeadLetterRow] = {
    "dead_letter_id": lambda row: row.id,
    "state": lambda row: "OPEN" if row.is_open else "SETTLED",
    "workflow_id": lambda row: row.key,
    "tool": lambda row: row.tool,
    "attempts": lambda row: row.letter.attempts_spent if row.letter else None,
    "written_utc": lambda row: format_csv_time(row.dead_at_ms),
    "incident_id": lambda row: row.incident_id,
    "settled_utc": lambda row: format_csv_time(row.closed_at_ms),
    "settled_by": lambda row: row.closed_by,
    "reason": lambda row: row.reason,
}

CSV_ROUTE: Mapping[str, Any] = {"response_class": Response, "responses": {200: {"content": {"text/csv": {}}}}}
"""The options of a route that returns a CSV file, for the OpenAPI document. Its errors are still JSON."""


def csv_response(name: str, columns: Sequence[str], rows: Iterable[Sequence[Cell]]) -> Response:
    """Return a download whose file name consists of `name` and the current time."""
    stem = re.sub(r"[^A-Za-z0-9]+", "-", f"amends-{name[:80]}-{format_csv_time(wall_ms()).replace(':', '')}Z")
    headers = {"Content-Disposition": f'attachment; filename="{stem}.csv"'}
    return Response(format_csv(columns, rows), media_type="text/csv", headers=headers)


def workflows_csv(store: Store, query: WorkflowQuery, order: Order) -> Response:
    rows = _read_all(store, lambda limit: store.workflows(query, None, limit, order))
    return _respond("workflows", rows, _WORKFLOWS, "at_risk", store.workflow_shares(rows))


def incidents_csv(store: Store, query: IncidentFilter, order: Order) -> Response:
    rows = _read_all(store, lambda limit: store.incidents(query, None, limit, order))
    name, columns = ("approvals", _APPROVALS) if query.kind == APPROVAL_INCIDENT else ("incidents", _INCIDENTS)
    return _respond(name, rows, columns, "amount", store.incident_shares(rows))


def dead_letters_csv(store: Store, query: DeadLetterQuery, order: Order) -> Response:
    rows = _read_all(store, lambda limit: store.dead_letters(query, None, limit, order))
    return _respond("dead-letters", rows, _DEAD_LETTERS, "", [()] * len(rows))


def _read_all[Row](store: Store, read: Callable[[int], Page[Row]]) -> Sequence[Row]:
    """Return a whole list. A file cannot say that rows are missing, so raise an error instead of returning a part."""
    if store.progress.is_followed and store.freshness().as_of_ms is None:
        raise StoreError("the console has not read the whole ledger yet, so the file would be incomplete")
    if (read(0).total or 0) > ROWS_MAX or (page := read(ROWS_MAX)).next is not None:
        raise InvalidFilterError(
            f"More than {ROWS_MAX:,} rows match, which is too many for one file. Choose a shorter period or another "
            "filter, or page through the list in the API."
        )
    return page.rows


def _respond[Row](
    name: str, rows: Sequence[Row], columns: Columns[Row], prefix: str, amounts: Sequence[Iterable[Money]]
) -> Response:
    """Give each currency its own column, so that a spreadsheet never adds up or compares different ones."""
    totals = [{money.currency: money.amount for money in each} for each in amounts]
    currencies = sorted({currency for each in totals for currency in each})
    if len(currencies) > CURRENCIES_MAX:
        raise InvalidFilterError(f"The rows have more than {CURRENCIES_MAX} currencies. Select fewer rows.")
    cells = (
        [*(read(row) for read in columns.values()), *map(total.get, currencies)]
        for row, total in zip(rows, totals, strict=True)
    )
    return csv_response(name, [*columns, *(f"{prefix}_{each or 'no_currency'}" for each in currencies)], cells)
