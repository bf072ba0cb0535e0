"""Stores and reads the entries of the audit trail.

The console derives an entry from the ledger, and may also read the same entry from the audit topic, for example after a
rebuild. The copy with the higher version wins. Of equal versions, that of the topic wins, because it was derived when
the ledger still held more of the workflow.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import astuple, replace

from amends.console.store.audit.entries import ACTIVITY_PARTITION, JUDGED, SETTLED, DecisionEntry, Result, ResultEntry
from amends.console.store.audit.older_entries import with_older_facts
from amends.console.store.audit.results import Settlement
from amends.console.store.database import SHARED_ROWS, Reader, Transaction, replacing, sort_key
from amends.console.store.database.base import from_row
from amends.console.store.runs.parent_links import NEAREST_AGENT, match_run
from amends.console.views.decision_outcomes import APPLIED, IGNORED

WAITS_FOR_ATTEMPT = "it waits for the running attempt of the undo, whose success would take precedence"
WITHOUT_AGENT = "child != '' AND at_ms <= ?"
_DECISION = (
    "identity, part, offset, at_ms, by, action, workflow_id, run, step_id, tool, lane, outcome, note, key_id, "
    "incident_id, accepted_risk, amounts, bulk_id, version, has_facts, risk_summary, was_deferred, lasting_note, "
    "started_by, confirmed_by"
)
_INSERT_DECISION = f"INSERT INTO audit ({_DECISION}, sort, reason, has_text, is_published) VALUES ({'?, ' * 28}?)"
_SAME_DECISION = "WHERE identity = ?1 OR sort = ?2"
_RESULT = "version, at_ms, result, tenant, agent, tool, amount, currency, took_ms, shared_effect, kept_by, child"


def store_decision(db: Transaction, entry: DecisionEntry, reason: str | None = None) -> None:
    """Store a decision of the ledger with its reason and its whole warning, or one of the topic without a reason.

    Of the copies of an action on a tool or lane, that in the lowest partition is kept.
    """
    db.lock(SHARED_ROWS)
    sort = sort_key(entry.at_ms, entry.partition, entry.offset)
    is_published = reason is None
    same = entry.identity, sort
    sql = f"SELECT version, -part AS preference, has_text, reason, accepted_risk FROM audit {_SAME_DECISION}"
    if known := max(db.all(sql, *same), default=None):
        if (entry.version, -entry.partition, is_published) <= (known.version, known.preference, False):
            if reason is not None and not known.has_text:
                sql = f"UPDATE audit SET has_text = TRUE, reason = ?3, accepted_risk = ?4 {_SAME_DECISION}"
                db.execute(sql, *same, reason, entry.accepted_risk)
            return
        if reason is None and known.has_text:
            entry = replace(entry, accepted_risk=known.accepted_risk)
            reason = known.reason
        db.execute(f"DELETE FROM audit {_SAME_DECISION}", *same)
    db.execute(_INSERT_DECISION, *astuple(entry), sort, reason or "", reason is not None, is_published)


def list_decisions(db: Reader, condition: str, *parameters: object) -> list[DecisionEntry]:
    """Return the decisions `t` that meet a condition, which may end with an order and a limit."""
    sql = f"SELECT {_DECISION}, part AS partition, run AS workflow_offset FROM audit t WHERE {condition}"
    # The readers of the topic would reject SQLite's 0 and 1.
    return [
        with_older_facts(
            from_row(DecisionEntry, row, has_facts=bool(row.has_facts), was_deferred=bool(row.was_deferred))
        )
        for row in db.all(sql, *parameters)
    ]


def correct_decision(db: Transaction, partition: int, offset: int, outcome: str, note: str) -> None:
    """Replace the outcome of the decision at a position in the ledger. The note must quote no argument or reason."""
    db.lock(SHARED_ROWS)
    db.execute(
        f"UPDATE audit SET outcome = ?3, note = ?4, is_published = FALSE, version = version + {SETTLED} "
        "WHERE part = ?1 AND offset = ?2 AND has_text AND outcome != ?3",
        *(partition, offset, outcome, note),
    )


def store_results(db: Transaction, entries: Iterable[ResultEntry], *, is_published: bool = False) -> None:
    latest = {entry.identity: entry for entry in sorted(entries, key=lambda entry: entry.version)}
    if latest:
        db.lock(SHARED_ROWS)
        rule = replacing("identity", f"{_RESULT}, is_published")
        rule += f" WHERE excluded.version {'>=' if is_published else '>'} results.version"
        rows = [(*astuple(replace(each, result=each.result.value)), is_published) for each in latest.values()]
        db.insert(f"results (identity, {_RESULT}, is_published)", rows, rule)


def inherit_agents(db: Transaction, until_ms: int) -> None:
    """File the results of children without an agent under an ancestor's. All events up to that time must be stored."""
    agent = f"SELECT {NEAREST_AGENT} FROM runs r WHERE {match_run('r', 'results.child')}"
    db.execute(f"UPDATE results SET agent = coalesce(({agent}), ''), child = '' WHERE {WITHOUT_AGENT}", until_ms)


def store_settlements(db: Transaction, settlements: Sequence[Settlement]) -> None:
    """Give their outcome to the decisions that have waited for an attempt of an undo."""
    for *step, applied in settlements:
        unsettled = list_decisions(db, "workflow_id = ? AND run = ? AND step_id = ? AND version = ?", *step, JUDGED)
        for entry in unsettled:
            if not entry.was_deferred:
                continue
            why = "a later decision replaced it" if applied else "the running attempt ended the undo first"
            db.lock(SHARED_ROWS)
            db.execute(
                f"UPDATE audit SET outcome = ?, note = ?, version = {SETTLED}, is_published = FALSE "
                "WHERE workflow_id = ? AND part = ? AND offset = ?",
                *((APPLIED, "") if entry.action == applied else (IGNORED, why)),
                *(entry.workflow_id, entry.partition, entry.offset),
            )


def list_unpublished(db: Reader, until_ms: int, limit: int) -> list[DecisionEntry | ResultEntry]:
    """Return the entries up to a time that the topic lacks, in the form in which it may hold them."""
    due = "NOT is_published AND at_ms <= ? ORDER BY at_ms LIMIT ?"
    # No ledger event completes the start of a rewind, and a new console needs it, so it does not wait.
    is_ready = f"at_ms <= ? OR part = {ACTIVITY_PARTITION} AND bulk_id != ''"
    decisions = list_decisions(db, f"NOT is_published AND ({is_ready}) ORDER BY at_ms LIMIT ?", until_ms, limit)
    results = db.all(f"SELECT identity, {_RESULT} FROM results WHERE child = '' AND {due}", until_ms, limit)
    return [
        *(replace(each, accepted_risk=each.risk_summary) for each in decisions),
        *(from_row(ResultEntry, row, result=Result(row.result)) for row in results),
    ]


def mark_published(db: Transaction, entries: Sequence[DecisionEntry | ResultEntry]) -> None:
    db.lock(SHARED_ROWS)
    for table, kind in (("audit", DecisionEntry), ("results", ResultEntry)):
        rows = [(each.identity, each.version, each.at_ms) for each in entries if isinstance(each, kind)]
        db.many(f"UPDATE {table} SET is_published = TRUE WHERE identity = ? AND version = ? AND at_ms = ?", rows)


def mark_all_unpublished(db: Transaction) -> None:
    db.lock(SHARED_ROWS)
    for table in ("audit", "results"):
        db.execute(f"UPDATE {table} SET is_published = FALSE WHERE is_published")


def expire_texts(db: Transaction, condition: str, *parameters: object) -> int:
    """Remove the free text of the decisions `t` that meet a condition, and return how many had some."""
    entries = list_decisions(db, f"has_text AND {condition}", *parameters)
    sql = "UPDATE audit SET has_text = FALSE, reason = '', accepted_risk = ? WHERE identity = ?"
    db.many(sql, [(each.risk_summary, each.identity) for each in entries])
    return len(entries)


def delete_entries(db: Transaction, before_ms: int) -> int:
    """Delete and count the entries before a time. A decision stays while the ledger or an open incident shows it."""
    deleted = db.execute(
        "DELETE FROM audit WHERE sort < ? AND (NOT has_text OR part = ?)", sort_key(before_ms), ACTIVITY_PARTITION
    )
    return deleted + db.execute("DELETE FROM results WHERE at_ms < ?", before_ms)
