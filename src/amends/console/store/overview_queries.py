"""Queries for the overview and the metrics.

Open pages and metrics scrapers repeat these queries every few seconds, however many workflows are stored. So the
queries read only counters and what is open, never all workflows.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import astuple, dataclass, field
from itertools import accumulate

from amends.common.clock import wall_ms
from amends.console.store.database import Reader
from amends.console.store.database.base import from_row
from amends.console.store.database.schema import UNCONTINUED_TURNS
from amends.console.store.incident_queries import (
    NEEDS_ATTENTION,
    list_incident_records,
    read_incident_row,
    select_stakes,
    sum_amounts,
    sum_stakes,
)
from amends.console.store.ledger_writer import UNDO_TIME_BUCKETS_S, read_check_reports
from amends.console.store.lost_effects import list_lost_effects
from amends.console.store.paging import NO_LIMIT, Where
from amends.console.store.rows import CauseRow, LaneRow, Overview, PauseRow, RatePoint, Totals, WaitingUndo
from amends.console.views.causes import WAITING_PARENTS, Cause
from amends.console.views.money import Money, parse_money
from amends.console.views.read_model import IncidentFilter
from amends.kafka.admin.cluster_facts import GroupFacts
from amends.processors.model.state.header import CLOSED_PHASES
from amends.schemas.attributes.incidents import PAUSED_BY
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, PAUSED_KIND
from amends.schemas.rules.operator_actions import target_of
from amends.schemas.undo_checks import combine_reports

CAUSES_MAX = 100
WINDOWS_MAX = 20
CLOSING_WITHIN_MS = 86_400_000
_WAITING = (
    "SELECT workflow_id, run AS workflow_offset, step_id, tool, lane, tenant, amount, currency, state, since_ms, "
    "retry_at_ms AS next_retry_at_ms, closes_at_ms AS window_closes_at_ms FROM steps t"
)
_IS_STALLED_PARENT = f"t.is_open AND t.kind = ?1 AND {NEEDS_ATTENTION}"


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What Kafka last reported about the consumer groups of the lanes and the processors."""

    lanes: Mapping[str, GroupFacts] = field(default_factory=dict)
    processors: GroupFacts = field(default_factory=GroupFacts)


def read_overview(db: Reader, cluster: ClusterView, now_ms: int) -> Overview:
    counts = count_open_incidents(db, NEEDS_ATTENTION)
    ranked = sorted((-count, oldest_at_ms, cause) for cause, (count, oldest_at_ms) in counts.items())
    rows = [_build_cause_row(db, cause, *counts[cause]) for *_, cause in ranked[:CAUSES_MAX]]
    closing = Where()
    closing.add("closes_at_ms BETWEEN ? AND ?", now_ms, now_ms + CLOSING_WITHIN_MS)
    return Overview(
        causes=tuple(sorted(rows, key=lambda row: _rank(row, now_ms))),
        incidents_open=sum(count for count, _ in counts.values()),
        approvals_open=count_approvals(db),
        dead_letters_open=sum(count_open_dead_letters(db).values()),
        at_risk=_read_at_risk(db),
        closing_windows=list_waiting(db, closing, WINDOWS_MAX, order="closes_at_ms"),
        lanes=list_lanes(db, cluster),
        pauses=list_pauses(db),
        processors=cluster.processors.members,
        processor_lag=cluster.processors.lag,
        open_workflows=_count_open_workflows(db),
        lost_effects=list_lost_effects(db, now_ms),
    )


def _rank(row: CauseRow, now_ms: int) -> tuple[object, ...]:
    """Deadlines of the next day come first, then the largest sums in any currency, and irreversible calls last."""
    is_due = row.deadline_at_ms is not None and now_ms < row.deadline_at_ms <= now_ms + CLOSING_WITHIN_MS
    largest = max((abs(money.amount) for money in row.amounts), default=0)
    return not is_due, row.deadline_at_ms if is_due else 0, -largest, row.cause.kind == "irreversible"


def read_totals(db: Reader, cluster: ClusterView) -> Totals:
    counters = defaultdict[str, Counter[str]](Counter)
    for name, label, value in db.each("SELECT name, label, value FROM counters"):
        counters[name][label] = value
    incidents = count_open_incidents(db)
    cumulative = accumulate(counters["undo_time"][str(bound)] for bound in UNDO_TIME_BUCKETS_S)
    return Totals(
        workflows_started=counters["started"][""],
        workflows_closed={phase.lower(): counters["closed"][phase.lower()] for phase in sorted(CLOSED_PHASES)},
        open_workflows=_count_open_workflows(db),
        open_incidents=incidents,
        interrupted_turns=db.one(f"SELECT count(*) FROM ({UNCONTINUED_TURNS}) d"),
        stalled_parents=db.one(f"SELECT count(*) FROM incidents t WHERE {_IS_STALLED_PARENT}", WAITING_PARENTS.kind),
        dead_letters=dict(counters["dead_letters"]),
        dead_letters_open=count_open_dead_letters(db),
        open_breakers=tuple(sorted({cause.tool for cause in incidents if cause.kind == BREAKER_OPEN})),
        lanes=list_lanes(db, cluster),
        pauses=list_pauses(db),
        at_risk=_read_at_risk(db),
        undo_time_buckets=tuple(zip(UNDO_TIME_BUCKETS_S, cumulative, strict=True)),
        undo_time_sum_s=counters["undo_time_ms"][""] / 1000,
        processors=cluster.processors.members,
        processor_lag=cluster.processors.lag,
    )


def read_rates(db: Reader, now_ms: int, span_ms: int, points: int) -> tuple[RatePoint, ...]:
    """Return `points` intervals of whole minutes, the last of which contains `now_ms`."""
    width = max(1, span_ms // max(points, 1) // 60_000)
    first = (now_ms // 60_000 // width - points + 1) * width
    counts = defaultdict[int, dict[str, int]](dict)
    sql = "SELECT (minute - ?1) / ?2, name, sum(value) FROM minutes WHERE minute >= ?1 GROUP BY 1, 2"
    for point, name, value in db.each(sql, first, width):
        counts[point][name] = value
    return tuple(RatePoint((first + point * width) * 60_000, **counts[point]) for point in range(points))


def count_open_incidents(db: Reader, condition: str = "TRUE") -> dict[Cause, tuple[int, int]]:
    """Return the number of open incidents `t` of each cause that meet a condition, and when the oldest was opened."""
    sql = f"SELECT kind, tool, lane, count(*), min(opened_at_ms) FROM incidents t WHERE is_open AND {condition}"
    counts: dict[Cause, tuple[int, int]] = {}
    for kind, tool, lane, count, at_ms in db.each(f"{sql} GROUP BY 1, 2, 3"):
        cause = WAITING_PARENTS if kind == WAITING_PARENTS.kind else Cause(kind, tool, lane)
        earlier, earlier_at_ms = counts.get(cause, (0, at_ms))
        counts[cause] = earlier + count, min(earlier_at_ms, at_ms)
    return counts


def count_approvals(db: Reader) -> int:
    return int(db.one("SELECT count(*) FROM incidents WHERE is_open AND kind = ?", APPROVAL_INCIDENT))


def count_open_dead_letters(db: Reader) -> dict[str, int]:
    """Count by lane. An undo counts once, although each failed retry writes another letter."""
    sql = """
        SELECT lane, count(*) FROM (
            SELECT CASE WHEN d.brief IS NULL THEN d.id ELSE i.id END, d.lane FROM incidents i INDEXED BY incidents_open
            CROSS JOIN dead_letters d ON d.incident_id = i.id WHERE i.is_open
            UNION SELECT d.id, d.lane FROM incidents i
            CROSS JOIN dead_letters d ON d.incident_id = '' AND d.workflow_id = i.workflow_id
            WHERE i.is_open AND i.kind = 'unreadable' AND +i.workflow_id != ''
        ) AS letters GROUP BY lane"""
    return dict(db.all(sql))


def list_waiting(db: Reader, where: Where, limit: int | None, order: str = "since_ms") -> tuple[WaitingUndo, ...]:
    sql = f"{_WAITING} WHERE state != '' AND {where} ORDER BY {order}, workflow_id, run, step_id LIMIT ?"
    rows = db.each(sql, *where.parameters, NO_LIMIT if limit is None else limit)
    return tuple(from_row(WaitingUndo, row, amount=parse_money(row.amount, row.currency)) for row in rows)


def list_pauses(db: Reader) -> tuple[PauseRow, ...]:
    sql = (
        "SELECT reason FROM audit WHERE incident_id = ? AND incident_id != '' AND action = 'pause' "
        "AND outcome = 'applied' ORDER BY sort DESC LIMIT 1"
    )
    return tuple(
        PauseRow(*target, each.attributes.get(PAUSED_BY, ""), db.one(sql, each.incident_id) or "", each.opened_at_ms)
        for each in list_incident_records(db, IncidentFilter(kind=PAUSED_KIND))
        if (target := target_of(each)) is not None
    )


def list_lanes(db: Reader, cluster: ClusterView) -> tuple[LaneRow, ...]:
    sql = (
        "SELECT lane, count(*) FILTER (WHERE state != 'dead') AS waiting, count(*) FILTER (WHERE state = 'dead'), "
        "min(since_ms) FILTER (WHERE state != 'dead') FROM steps WHERE state != '' GROUP BY lane"
    )
    # A step without an undo has a lane only in name, so abandoned steps alone do not make a lane.
    waiting = {row.lane: row for row in db.each(sql) if row.lane and (row.waiting or row.lane in cluster.lanes)}
    pauses = {pause.name: pause for pause in list_pauses(db) if pause.scope == "lane"}
    rows = []
    for lane in sorted({*cluster.lanes, *waiting, *pauses}):
        facts = cluster.lanes.get(lane, GroupFacts())
        _, count, abandoned, oldest_ms = waiting.get(lane, (lane, 0, 0, None))
        checks = combine_reports(read_check_reports(db, lane), wall_ms())
        rows.append(
            LaneRow(
                lane,
                consumers=facts.members,
                lag=facts.lag,
                waiting=count,
                abandoned=abandoned,
                oldest_waiting_at_ms=oldest_ms,
                pause=pauses.get(lane),
                undo_checks=checks,
            )
        )
    return tuple(rows)


def list_lane_names(db: Reader, cluster: ClusterView) -> list[str]:
    """Return the lanes that a filter can match. An incident may name the lane of a tool that has no undo."""
    of_incidents = (lane for (lane,) in db.each("SELECT DISTINCT lane FROM incidents WHERE lane != ''"))
    return sorted({*(row.lane for row in list_lanes(db, cluster)), *of_incidents})


def _build_cause_row(db: Reader, cause: Cause, count: int, oldest_at_ms: int) -> CauseRow:
    where = "t.is_open AND t.kind = ?1 AND t.tool = ?2 AND t.lane = ?3"
    parameters = astuple(cause)
    if cause == WAITING_PARENTS:
        where = _IS_STALLED_PARENT
        parameters = (cause.kind,)
    amounts, deadline_ms = sum_stakes(db.each(select_stakes(where), *parameters))
    oldest = db.one(f"SELECT id FROM incidents t WHERE {where} ORDER BY opened_at_ms, id LIMIT 1", *parameters)
    return CauseRow(cause, count, amounts, oldest_at_ms, deadline_ms, read_incident_row(db, oldest))


def _read_at_risk(db: Reader) -> tuple[Money, ...]:
    """Add up the steps at risk. An incident supplies the amount of a step whose own events have expired."""
    sql = """
        SELECT amount, currency FROM steps WHERE at_risk
        UNION ALL SELECT max(amount), max(currency) FROM incidents t INDEXED BY incidents_open
        WHERE is_open AND kind != ? AND step_id IS NOT NULL AND NOT EXISTS (
            SELECT 1 FROM steps s WHERE s.workflow_id = t.workflow_id AND s.run = t.run AND s.step_id = t.step_id
            AND s.amount IS NOT NULL
        ) GROUP BY workflow_id, run, step_id"""
    return sum_amounts(db.each(sql, APPROVAL_INCIDENT))


def _count_open_workflows(db: Reader) -> dict[str, int]:
    return dict(db.all("SELECT phase, count(*) FROM runs INDEXED BY runs_open WHERE is_open GROUP BY phase"))
