"""The audit trail as a CSV file. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from amends.console.store.rows import AuditRow
from amends.console.views.lists.csv_file import Cell, format_csv_time

_COLUMNS = (
    *("ledger_position", "decided_utc", "operator", "action", "outcome", "workflow_id", "tool", "lane", "bulk_id"),
    *("accepted_risk", "reason", "reason_expired", "note", "key_id"),
)


def build_audit_table(rows: Sequence[AuditRow]) -> tuple[list[str], Iterator[list[Cell]]]:
    """Return the columns and the lines. As in the other lists, each currency has a column."""
    currencies = sorted({each.currency for row in rows for each in row.amounts})
    lines = (
        [*_list_cells(row), *map({each.currency: each.amount for each in row.amounts}.get, currencies)] for row in rows
    )
    return [*_COLUMNS, *(f"amount_{each or 'no_currency'}" for each in currencies)], lines


def _list_cells(row: AuditRow) -> list[Cell]:
    position = row.id.replace(":", "@")  # a spreadsheet would read 0:15 as a time
    return [
        *(position, format_csv_time(row.at_ms), row.by, row.action, row.outcome, row.workflow_id, row.tool, row.lane),
        *(row.bulk_id, row.accepted_risk, row.reason, row.text_expired, row.note, row.key_id),
    ]
