"""Queries for incidents, what is at stake in them, dead letters and the audit trail.

A processor abandons an undo, opens an incident and writes a dead letter. An operator later retries or closes the
incident. A dead letter never changes. Its state is in the compacted topic `amends.incidents`, under the key
`incident_id`.

1. A letter can be written more than once, and an undo can be abandoned again after a retry. For each `incident_id`,
   keep the letter with the highest `folded_to`.
2. For that key in `amends.incidents`, keep the record with the highest (`folded_to`, `version`). The last record is not
   always the newest, because a processor that was replaced can still write.
3. The letter is settled if that incident's `state` is `CLOSED` and its `folded_to` is at least the letter's.
   `closed_by` names who closed it.

If a retry fails, a new letter follows. The workflow's record in `amends.workflows` has the final result: the phase
`COMPENSATED` or `CLOSED_WITH_LOSS`.

An unreadable command needs no repair, because the processor repeats its commands. It is settled when the lane's
`unreadable_command` incident closes. An unreadable ledger record is settled when its workflow's `unreadable` incident
closes.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from amends.console.store.audit.entries import ACTIVITY_PARTITION, parse_amounts
from amends.console.store.audit.older_entries import OLDER_NOTE_NAMES_OPERATOR
from amends.console.store.database import Reader, sort_key
from amends.console.store.database.base import from_row
from amends.console.store.filters import AuditQuery, DeadLetterQuery
from amends.console.store.paging import (
    SortKey,
    Where,
    build_page,
    choose_sort_key,
    parse_sort_cursor,
    prefix_range,
    read_sorted_page,
    rows_wanted,
)
from amends.console.store.rows import AuditRow, IncidentChange, IncidentRow, Page
from amends.console.store.runs.parent_links import IS_CHILD, select_steps_at_risk
from amends.console.views.causes import CHILD_DECISIONS, find_cause
from amends.console.views.incident_versions import combine_partition_records, is_open
from amends.console.views.lists.order import NEWEST_FIRST, TIME, Order
from amends.console.views.lists.shares import CallId, Stake
from amends.console.views.money import Money, add_money, parse_money
from amends.console.views.read_model import DeadLetterRow, IncidentFilter, with_current_incidents
from amends.processors.transitions.parent_side import CHILD_WAITS
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY, UNTIL_MS
from amends.schemas.commands import DeadLetter, Incident, IncidentState
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import BREAKER_OPEN
from amends.schemas.serialization.codec import decode_as

DECISIONS_MAX = CURRENCIES_MAX = 200
_SORT_KEYS = {"workflow": SortKey("m.workflow_id", str), "tool": SortKey("m.tool", str)}
_AUDIT = (
    "SELECT sort, part || ':' || offset AS id, at_ms, by, action, reason, workflow_id, run AS workflow_offset, "
    "step_id, tool, lane, outcome, note, key_id, accepted_risk, amounts, bulk_id, has_text FROM audit t"
)
IS_UNSETTLED = (
    "(EXISTS (SELECT 1 FROM incidents i WHERE i.id = t.incident_id AND i.is_open) OR t.incident_id = '' AND EXISTS "
    "(SELECT 1 FROM incidents i WHERE i.workflow_id = t.workflow_id AND i.workflow_id != '' AND i.is_open "
    "AND +i.kind = 'unreadable'))"
)
"""The condition that the dead letter `t` has an open incident."""
IS_SUPERSEDED = (
    "(t.brief IS NOT NULL AND EXISTS (SELECT 1 FROM dead_letters later "
    "WHERE later.incident_id = t.incident_id AND later.offset > t.offset))"
)
"""The condition that the undo of the dead letter `t` has a later letter, as after a failed retry."""
_CHILD_ID = "substr(ltrim(substr(t.step_id, 7), '0123456789'), 2)"  # the inverse of `step_id_of`
NEEDS_ATTENTION = (
    f"+t.kind != '{APPROVAL_INCIDENT}' AND (+t.kind != '{CHILD_WAITS}' OR NOT t.is_open OR NOT EXISTS (SELECT 1 FROM "
    f"incidents c INDEXED BY incidents_by_workflow WHERE c.workflow_id = {_CHILD_ID} AND c.is_open "
    f"AND c.kind IN {tuple(sorted(CHILD_DECISIONS))}))"
)
"""The condition that the incident `t` is work for an operator (see `views/causes.py`)."""


def select_stakes(where: str) -> str:
    """Return SQL for the steps at stake in the incidents `t` that match.

    Its columns are the amount, the currency, the end of the undo window, and the three parts of the step's `CallId`.
    An incident stakes its own step, or the steps at risk in its workflow or below its child, or the undos that wait for
    its tool or lane. Each step is returned once, however many incidents stake it. `where` occurs several times, so
    number its parameters.
    """
    step = "s.workflow_id, s.run, s.step_id, s.amount, s.currency, s.closes_at_ms"
    children = (
        f"SELECT r.workflow_id, r.run FROM (SELECT t.workflow_id, t.run, {_CHILD_ID} AS child FROM incidents t WHERE "
        f"{where} AND t.is_open AND +t.kind = '{CHILD_WAITS}') AS f CROSS JOIN runs r ON r.workflow_id = f.child "
        f"WHERE {IS_CHILD}"
    )
    return f"""
        SELECT max(amount) AS amount, max(currency) AS currency, min(closes_at_ms) AS closes_at_ms,
            workflow_id, run, step_id FROM (
            SELECT t.workflow_id, t.run, t.step_id, coalesce(s.amount, t.amount) AS amount,
                coalesce(s.currency, t.currency) AS currency, s.closes_at_ms
            FROM incidents t LEFT JOIN steps s USING (workflow_id, run, step_id) WHERE {where} AND t.step_id IS NOT NULL
            UNION ALL SELECT {step} FROM incidents t CROSS JOIN steps s USING (workflow_id, run)
            WHERE {where} AND t.step_id IS NULL AND t.is_open AND s.at_risk
            UNION ALL SELECT {step} FROM incidents t CROSS JOIN steps s
            WHERE {where} AND +t.workflow_id = '' AND t.is_open AND t.tool || t.lane != '' AND s.state != ''
                AND s.state != 'dead' AND t.tool IN ('', s.tool) AND t.lane IN ('', s.lane)
            UNION ALL SELECT {step} FROM {select_steps_at_risk(children)}
        ) AS stakes GROUP BY workflow_id, run, step_id"""


def sum_stakes(rows: Iterable[Any]) -> tuple[tuple[Money, ...], int | None]:
    """Return the total and the earliest end of an undo window, given the rows of `select_stakes`."""
    rows = list(rows)
    return sum_amounts(rows), min((row.closes_at_ms for row in rows if row.closes_at_ms is not None), default=None)


def sum_amounts(rows: Iterable[Any]) -> tuple[Money, ...]:
    """Return the total of rows that have an `amount` and a `currency`."""
    return add_money(parse_money(row.amount, row.currency) for row in rows)


def index_amounts(rows: Iterable[Any]) -> dict[CallId, Money]:
    """Return the amounts of such rows by the call that they name."""
    return {
        (row.workflow_id, row.run, row.step_id): money
        for row in rows
        if (money := parse_money(row.amount, row.currency))
    }


def read_stake(db: Reader, row: IncidentRow) -> Stake:
    incident = row.incident
    calls = index_amounts(db.each(select_stakes("t.id = ?1"), incident.incident_id)) if row.amounts else {}
    return Stake((incident.workflow_id, incident.workflow_offset), calls, is_closed=not is_open(incident))


def build_incident_row(db: Reader, incident: Incident) -> IncidentRow:
    name = incident.incident_id
    run = (incident.workflow_id, incident.workflow_offset)
    amounts, deadline_ms = sum_stakes(db.each(select_stakes("t.id = ?1"), name))
    if incident.kind == APPROVAL_INCIDENT and (until := incident.attributes.get(UNTIL_MS, "")).isdecimal():
        deadline_ms = int(until)
    acknowledged_by = db.one(
        "SELECT by FROM audit WHERE incident_id = ? AND incident_id != '' AND action = 'acknowledge' "
        "AND outcome = 'applied' AND at_ms >= ? ORDER BY sort LIMIT 1",
        *(name, incident.opened_at_ms),
    )
    sql = "SELECT error FROM steps WHERE workflow_id = ? AND run = ? AND step_id = ?"
    return IncidentRow(
        incident,
        find_cause(incident),
        db.one("SELECT tenant FROM runs WHERE workflow_id = ? AND run = ?", *run) or "",
        amounts,
        deadline_ms if is_open(incident) else None,
        db.one(sql, *run, incident.step_id) or "",
        acknowledged_by or incident.attributes.get(ACKNOWLEDGED_BY, ""),
    )


def _match_incidents(query: IncidentFilter) -> Where:
    where = Where(kind=query.kind, workflow_id=query.workflow, tool=query.tool, lane=query.lane, agent=query.agent)
    if not query.closed_too:
        where.add("t.is_open")
    if query.needs_attention:
        where.add(NEEDS_ATTENTION)
    where.add_period("t.opened_at_ms", query.since_ms, query.until_ms)
    if query.id_prefix:
        where.add("t.id BETWEEN ? AND ?", *prefix_range(query.id_prefix))
    if query.tenant is not None:
        where.add("(SELECT tenant FROM runs r WHERE r.workflow_id = t.workflow_id AND r.run = t.run) = ?", query.tenant)
    return where


def _from_incidents(query: IncidentFilter) -> str:
    """Return the FROM clause. Without statistics, SQLite would read all incidents by time to find the few open ones."""
    if query.workflow is not None:
        return "incidents t INDEXED BY incidents_by_workflow"
    return "incidents t" if query.closed_too or query.id_prefix else "incidents t INDEXED BY incidents_open"


def list_incidents(
    db: Reader, query: IncidentFilter, after: str | None, limit: int | None, order: Order = NEWEST_FIRST
) -> Page[IncidentRow]:
    where = _match_incidents(query)
    table = _from_incidents(query)
    total = db.one(f"SELECT count(*) FROM {table} WHERE {where}", *where.parameters)
    matches = f"SELECT t.opened_at_ms AS at_ms, t.id, t.workflow_id, t.tool FROM {table} WHERE {where}"
    return _read_page(db, matches, where, order, after, limit, partial(read_incident_row, db), total)


def _read_page[T](
    db: Reader,
    matches: str,
    where: Where,
    order: Order,
    after: str | None,
    limit: int | None,
    read: Callable[[str], T],
    total: int,
) -> Page[T]:
    """Return a page of incidents or dead letters. `matches` is a query with the parameters of `where`."""
    columns: dict[str, type] = {"at_ms": int, "id": str}
    source: tuple[str, Sequence[object]] = matches, where.parameters
    if order.key != TIME:
        key = choose_sort_key(order, _SORT_KEYS, select_stakes("t.id = m.id"))
        columns = {"sort_key": key.type, **columns}
        source = f"SELECT {key.sql} AS sort_key, at_ms, id FROM ({matches}) AS m", (*key.parameters, *where.parameters)
    return read_sorted_page(db, source, columns, order, after, limit, lambda row: read(row.id), total)


def list_currencies(db: Reader) -> list[str]:
    """Return the currencies of the steps at risk and of the open incidents."""
    sql = (
        "SELECT currency FROM steps WHERE at_risk AND amount IS NOT NULL UNION SELECT currency FROM incidents "
        f"INDEXED BY incidents_open WHERE is_open AND amount IS NOT NULL ORDER BY 1 LIMIT {CURRENCIES_MAX}"
    )
    return [currency for (currency,) in db.all(sql)]


def read_incident_row(db: Reader, incident_id: str) -> IncidentRow:
    """Return the list row of an incident that exists."""
    return build_incident_row(db, decode_as(Incident, db.one("SELECT value FROM incidents WHERE id = ?", incident_id)))


def find_incident(db: Reader, incident_id: str) -> Incident | None:
    """Return an incident with its texts whole."""
    parts = db.all("SELECT value FROM incident_parts WHERE id = ? ORDER BY part", incident_id)
    return combine_partition_records(decode_as(Incident, value) for (value,) in parts) if parts else None


def list_incident_records(db: Reader, query: IncidentFilter) -> list[Incident]:
    where = _match_incidents(query)
    sql = f"SELECT id FROM {_from_incidents(query)} WHERE {where} ORDER BY opened_at_ms DESC, id DESC"
    return [found for (name,) in db.all(sql, *where.parameters) if (found := find_incident(db, name)) is not None]


def read_history(db: Reader, incident_id: str) -> tuple[IncidentChange, ...]:
    rows = db.all("SELECT at_ms, state, version, text FROM incident_changes WHERE id = ? ORDER BY number", incident_id)
    return tuple(from_row(IncidentChange, row, state=IncidentState(row.state)) for row in rows)


def read_decisions(db: Reader, incident: Incident) -> tuple[AuditRow, ...]:
    """Return the decisions on an incident, its step or its circuit breaker, newest first."""
    sql = f"""
        {_AUDIT} WHERE incident_id = ?1 AND incident_id != ''
        UNION {_AUDIT} WHERE workflow_id = ?2 AND workflow_id != '' AND run = ?3
            AND (CAST(?4 AS TEXT) IS NULL OR step_id IN ('', ?4))
        UNION {_AUDIT} WHERE workflow_id = '' AND action = 'reset_breaker' AND tool = ?5
        ORDER BY 1 DESC LIMIT {DECISIONS_MAX}"""
    breaker = incident.tool_name if incident.kind == BREAKER_OPEN else None
    rows = db.all(sql, incident.incident_id, incident.workflow_id, incident.workflow_offset, incident.step_id, breaker)
    return tuple(map(_build_audit_row, rows))


def _build_audit_row(row: Any) -> AuditRow:
    has_text = row.has_text or row.id.startswith(f"{ACTIVITY_PARTITION}:")  # it never had a reason
    return from_row(AuditRow, row, amounts=parse_amounts(row.amounts), text_expired=not has_text)


def list_audit(db: Reader, query: AuditQuery, after: str | None, limit: int | None) -> Page[AuditRow]:
    where = Where(workflow_id=query.workflow, action=query.action, outcome=query.outcome, bulk_id=query.bulk_id)
    if query.by is not None:
        is_other_operator = f"? IN (started_by, confirmed_by) OR ({OLDER_NOTE_NAMES_OPERATOR})"
        condition = f"(t.by = ? OR (bulk_id != '' AND ({is_other_operator})))"
        where.add(condition, query.by, query.by, query.by, query.by)
    if query.since_ms is not None:
        where.add("sort >= ?", sort_key(query.since_ms))
    if query.until_ms is not None:
        where.add("sort < ?", sort_key(query.until_ms))
    if after:
        where.add("sort < ?", parse_sort_cursor(after))
    rows = db.all(f"{_AUDIT} WHERE {where} ORDER BY sort DESC LIMIT ?", *where.parameters, rows_wanted(limit))
    return build_page(rows, limit, _build_audit_row, lambda row: row.sort.hex(), None)


def list_dead_letters(
    db: Reader, query: DeadLetterQuery, after: str | None, limit: int | None, order: Order = NEWEST_FIRST
) -> Page[DeadLetterRow]:
    where = Where(lane=query.lane, tool=query.tool, workflow_id=query.workflow, incident_id=query.incident_id)
    where.add_period("t.at_ms", query.since_ms, query.until_ms)
    if query.open_only:
        where.add(f"{IS_UNSETTLED} AND NOT {IS_SUPERSEDED}")
    total = db.one(f"SELECT count(*) FROM dead_letters t WHERE {where}", *where.parameters)
    matches = f"SELECT t.at_ms, t.id, t.workflow_id, t.tool FROM dead_letters t WHERE {where}"
    read = partial(read_dead_letter, db, whole=False)
    return _read_page(db, matches, where, order, after, limit, read, total)


def read_dead_letter(db: Reader, name: str, *, whole: bool) -> DeadLetterRow:
    """Return a dead letter that exists, with the current state of its incident."""
    columns = "id, topic, at_ms AS dead_at_ms, workflow_id AS key, incident_id, brief, errors"
    (stored,) = db.all(
        f"SELECT {columns}, {'value' if whole else 'NULL'} AS value FROM dead_letters WHERE id = ?", name
    )
    errors = tuple(map(tuple, json.loads(stored.errors)))
    letter = None if stored.brief is None else decode_as(DeadLetter, stored.value or stored.brief)
    row = from_row(
        DeadLetterRow,
        stored,
        letter=letter,
        errors=errors,
        reason=letter.reason if letter else dict(errors).get("message", ""),
        original=letter.original if letter else stored.value or b"",
    )
    sql = "SELECT id, value FROM incidents WHERE id = ? OR (workflow_id = ? AND +kind = 'unreadable')"
    found = db.all(sql, row.incident_id, row.key or None)
    incidents = [(find_incident(db, each) if whole else None) or decode_as(Incident, brief) for each, brief in found]
    superseded = db.one(f"SELECT 1 FROM dead_letters t WHERE id = ? AND {IS_SUPERSEDED}", name)
    return replace(with_current_incidents([row], incidents)[0], superseded=bool(superseded))
