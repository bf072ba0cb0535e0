"""Reads the calls of a report.

An operator asks for a report on a period. Finished calls come from `results`, and calls at risk from `steps` and from
the descendants of failed parents. `report.py` then adds them up.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal
from itertools import chain

from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.entries import ITEMIZED, Result
from amends.console.store.audit.report import AT_RISK, Calls, Report, ReportQuery, build_report
from amends.console.store.audit.results import name_result
from amends.console.store.database import Reader
from amends.console.store.paging import Where
from amends.console.store.runs.footprints import RunReader, RunRow
from amends.console.store.runs.parent_links import NEAREST_AGENT
from amends.console.views.effects.footprint import Call, RunId
from amends.console.views.money import Money
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.topics import DAY_MS


def _is_valid(t: str) -> str:
    """Return the condition that neither a result nor the ancestor's loss that it is a part of has been withdrawn."""
    is_lost = f"SELECT 1 FROM results k WHERE k.identity = {t}.kept_by AND k.result = '{Result.LOST}'"
    return f"{t}.result != '{Result.WITHDRAWN}' AND ({t}.kept_by = '' OR EXISTS ({is_lost}))"


# If several workflows have received one effect, it counts once: where it was recovered, or else in its first result.
# A lost child, which has no tool, counts only until its calls do.
_COUNTS = f"""
    {_is_valid("t")} AND (t.shared_effect = '' OR NOT EXISTS (
        SELECT 1 FROM results o WHERE o.shared_effect = t.shared_effect AND o.shared_effect != ''
        AND {_is_valid("o")} AND (o.result != '{Result.RECOVERED}', o.at_ms, o.identity)
        < (t.result != '{Result.RECOVERED}', t.at_ms, t.identity)
    )) AND (t.tool != '' OR NOT EXISTS (SELECT 1 FROM results i WHERE i.identity = t.identity || '{ITEMIZED}'))"""
# Longer times are rounded to seconds, which limits the number of distinct values.
_TOOK = "CASE WHEN took_ms < 10000 THEN took_ms ELSE (took_ms + 500) / 1000 * 1000 END"
# These are the overview's steps at risk, without those that stand for a child workflow.
_AT_RISK = f"""
    SELECT s.since_ms AS at_ms, s.tenant, {NEAREST_AGENT} AS agent, s.tool, s.amount, s.currency
    FROM steps s INDEXED BY steps_at_risk CROSS JOIN runs r USING (workflow_id, run)
    WHERE s.at_risk AND substr(s.step_id, 1, 6) != 'child/'
    UNION ALL SELECT min(i.opened_at_ms), coalesce(max(r.tenant), ''),
        coalesce(nullif(max(i.agent), ''), max({NEAREST_AGENT})), max(i.tool), max(i.amount), max(i.currency)
    FROM incidents i INDEXED BY incidents_open LEFT JOIN runs r USING (workflow_id, run)
    WHERE i.is_open AND i.kind != '{APPROVAL_INCIDENT}' AND i.step_id IS NOT NULL AND i.amount IS NOT NULL
    AND NOT EXISTS (
        SELECT 1 FROM steps s WHERE s.workflow_id = i.workflow_id AND s.run = i.run AND s.step_id = i.step_id
        AND s.amount IS NOT NULL
    ) GROUP BY i.workflow_id, i.run, i.step_id"""


def read_report(db: Reader, runs: RunReader, query: ReportQuery, coverage: Coverage, now_ms: int) -> Report:
    """Raises InvalidFilterError."""
    since_ms, until_ms = period = query.find_period(now_ms)
    last_ms = until_ms - 1
    if query.until_ms is None or query.until_ms > now_ms:
        until_ms = now_ms + DAY_MS  # a broker's clock may be ahead
    where = Where(tenant=query.tenant, agent=query.agent, tool=query.tool)
    day = f"CASE WHEN at_ms <= {last_ms} THEN at_ms ELSE {last_ms} END / {DAY_MS}"
    group = day if query.by.is_period else query.by.value
    within = f"at_ms >= {since_ms} AND at_ms < {until_ms}"

    def read(columns: str, source: str, condition: str) -> Iterator[Calls]:
        # Without the alias, SQLite names the column after its expression, which changes with the time.
        sql = (
            f"SELECT {group} AS label, {columns}, count(*) FROM {source} WHERE {where} AND {condition} "
            "GROUP BY 1, 2, 3, 4, 5"
        )
        yield from (Calls(*row) for row in db.each(sql, *where.parameters))

    sql = f"SELECT amount, currency FROM ({_AT_RISK}) AS t WHERE {where} AND amount IS NOT NULL AND NOT ({within})"
    outside = [Money(Decimal(amount), currency or "") for amount, currency in db.each(sql, *where.parameters)]
    closed = read(f"result, amount, currency, {_TOOK}", "results t", f"{within} AND {_COUNTS}")
    at_risk = read(f"CAST('{AT_RISK}' AS TEXT), amount, currency, CAST(NULL AS INT)", f"({_AT_RISK}) AS t", within)
    inherited = []
    for at_ms, run, call in _list_waiting_descendants(db, runs):
        names = {"tenant": run.tenant, "agent": run.agent, "tool": call.tool}
        if any(getattr(query, kind) not in (None, name) for kind, name in names.items()):
            continue
        if since_ms <= at_ms < until_ms:
            name = names.get(query.by.value, min(at_ms, last_ms) // DAY_MS)
            amount, currency = call.amount or (None, None)
            inherited.append(Calls(name, AT_RISK, amount, currency, None, 1))
        elif money := call.money:
            outside.append(money)
    sql = f"SELECT count(*) FROM results t WHERE t.tool = '' AND t.result = '{Result.LOST}' AND {within} AND {_COUNTS}"
    return build_report(query.by, period, chain(closed, at_risk, inherited), outside, coverage, db.one(sql))


def _list_waiting_descendants(db: Reader, runs: RunReader) -> Iterator[tuple[int, RunRow, Call]]:
    """Yield the calls that are at risk only through an ancestor, each with the time since when, and its run.

    A child learns of its parent's failure only when the rollback reaches it, and never if an operator must decide.
    """
    steps = db.all(
        f"SELECT workflow_id, run, step_id, since_ms, {NEAREST_AGENT} FROM steps s INDEXED BY steps_at_risk "
        "CROSS JOIN runs r USING (workflow_id, run) WHERE s.at_risk AND substr(step_id, 1, 6) = 'child/'"
    )
    waiting = {((name, run), step.split("/", 2)[2]): (since_ms, agent) for name, run, step, since_ms, agent in steps}
    seen: set[RunId] = set()
    while waiting:
        rows = [row for row in runs.by_ids(child for _, child in waiting) if row.id not in seen]
        sql = "SELECT workflow_id, run FROM audit WHERE action = 'accept_loss' AND outcome = 'applied' AND step_id = ''"
        kept = {(name, run) for name, run in db.among(f"{sql} AND workflow_id IN", [row.workflow_id for row in rows])}
        footprints, above, waiting = runs.footprints({row.id for row in rows} - kept), waiting, {}
        for row in rows:
            child = footprints.get(row.id)
            if child is None or child.parent is None or (child.parent, row.workflow_id) not in above:
                continue
            seen.add(row.id)
            since_ms, agent = above[child.parent, row.workflow_id]
            filed = row._replace(agent=row.agent or agent)
            yield from ((since_ms, filed, call) for call in child.calls if not _is_counted(db, row.id, call))
            waiting |= {(row.id, name): (since_ms, filed.agent) for name in child.children}


def _is_counted(db: Reader, run: RunId, call: Call) -> bool:
    """Return whether a call's own run accounts for it, which includes a loss that was accepted without an undo."""
    if call.is_settled or call.is_at_risk:
        return True
    sql = f"SELECT 1 FROM results t WHERE identity = ? AND result = '{Result.LOST}' AND {_is_valid('t')}"
    return bool(call.incident_step_id and db.one(sql, name_result(run, call.incident_step_id)))
