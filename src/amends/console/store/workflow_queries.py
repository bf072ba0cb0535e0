"""Queries for the list of workflows and for one workflow.

An operator searches the list, which is answered from the tables `runs` and `terms`. When the operator opens a run, the
store replays its records to get the steps and the timeline. If the records are unavailable, it shows the run's summary.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from amends.console.store.database import Reader, sort_key
from amends.console.store.database.base import from_row
from amends.console.store.database.schema import IS_PAUSED, UNCONTINUED_TURNS
from amends.console.store.filters import WorkflowQuery
from amends.console.store.incident_queries import index_amounts, list_incidents, sum_amounts
from amends.console.store.lost_effects import list_lost_effects_of_run, warn_of_undos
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
from amends.console.store.rows import CallSummary, IncidentRow, Page, TimelineEvent, WorkflowDetail, WorkflowRow
from amends.console.store.runs.archive import Archive, PayloadsUnavailableError
from amends.console.store.runs.history import list_offsets, replay_run
from amends.console.store.runs.parent_links import select_steps_at_risk
from amends.console.store.runs.search_terms import fold_case, mark_words
from amends.console.store.runs.summaries import parse_calls
from amends.console.store.runs.tracker import RunTracker
from amends.console.views.event_text import classify_event, describe_ledger_event
from amends.console.views.lists.order import NEWEST_FIRST, TIME, Order
from amends.console.views.lists.shares import Stake
from amends.console.views.read_model import IncidentFilter, WorkflowFilter
from amends.console.views.replay import StoredRecord
from amends.console.views.run_detail import StepValues, describe_step
from amends.console.views.timeline import UNREADABLE, ChildRow, is_heartbeat
from amends.console.views.waits import OBSTACLES, Obstacles, describe_workflow_wait, find_obstacles
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import Header
from amends.processors.output.status import build_status_record
from amends.schemas.attributes.chats import INTERRUPTION
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import LedgerEvent, StepEvent
from amends.schemas.serialization.codec import decode_as

SEARCHED = ("agent", "tool", "tenant", "resource", "release")
_TERM = "SELECT coalesce(min(value), '') FROM terms INDEXED BY terms_by_run WHERE sort = ? AND kind = ?"
FEW = 10_000
"""A condition that matches fewer runs than this is read whole and sorted. Any other is read in the list's order."""
MANY = 200_000
RUNS_MAX = 20
STEPS_MAX = 500
EVENTS_MAX = 2_000
INCIDENTS_MAX = 200
HOLDERS_MAX = 1_000
LINE_MAX = 1_000
_COLUMNS = (
    "t.sort, t.workflow_id, t.run AS workflow_offset, t.phase, t.agent, t.tenant, t.started_at_ms, t.updated_at_ms, "
    "t.steps, t.tools, t.reason, t.is_vacant"
)


class _Condition(NamedTuple):
    """A condition on runs, both as a query for the `sort` of its matches and as a test of the run `t`."""

    source: str
    test: str
    parameters: tuple[object, ...] = ()
    is_ordered: bool = True  # whether an index returns `source` in the list's order


class _Match(NamedTuple):
    """The runs `t` that meet a list of conditions."""

    table: str
    parameters: tuple[object, ...]  # of `table`
    where: Where
    sort: str  # the expression for `t.sort` that the best index serves


_ALL = _Condition("SELECT sort FROM runs", "TRUE")
_AT_RISK = f"SELECT amount, currency FROM {select_steps_at_risk('SELECT t.workflow_id, t.run')}"
_CALLS_AT_RISK = "SELECT amount, currency, workflow_id, run, step_id FROM " + select_steps_at_risk(
    "SELECT workflow_id, run FROM runs WHERE workflow_id = ? AND run = ?"
)
_NEWER_RUN = "SELECT 1 FROM runs WHERE workflow_id = ? AND run > ? AND +phase != ? LIMIT 1"
_SORT_KEYS = {
    "workflow": SortKey("t.workflow_id", str),
    "agent": SortKey("t.agent", str),
    "tenant": SortKey("t.tenant", str),
    "calls": SortKey("t.steps", int),
}


def _term(kind: str, value: str) -> _Condition:
    source = "SELECT sort FROM terms WHERE kind = ? AND value = ?"
    return _Condition(source, f"EXISTS ({source} AND sort = t.sort)", (kind, truncate_text(value)))


def _term_prefix(kind: str, prefix: str) -> _Condition:
    where = "WHERE kind = ? AND value BETWEEN ? AND ?"
    test = f"EXISTS (SELECT 1 FROM terms INDEXED BY terms_by_run {where} AND sort = t.sort)"
    return _Condition(f"SELECT sort FROM terms {where}", test, (kind, *prefix_range(prefix)), is_ordered=False)


def _id_prefix(prefix: str) -> _Condition:
    source = "SELECT sort FROM runs WHERE workflow_id BETWEEN ? AND ?"
    return _Condition(source, "+t.workflow_id BETWEEN ? AND ?", prefix_range(prefix), is_ordered=False)


def _search(text: str) -> list[_Condition]:
    """Return the conditions of which a run must meet one. Those on `text` also find runs that lack search terms."""
    words = mark_words(text)
    whole = [_term(kind, value) for kind in (*SEARCHED, "name") for value in {text, fold_case(text)}]
    return [_id_prefix(text), _term_prefix("id", words.rstrip()), _term_prefix("record", words), *whole]


def _alternatives(query: WorkflowQuery) -> list[list[_Condition]]:
    """Return the query as lists of conditions. A run matches if it meets all conditions of any list."""
    common = [_term(kind, value) for kind in SEARCHED if (value := getattr(query, kind)) is not None]
    if query.id_prefix:
        common.append(_id_prefix(query.id_prefix))
    if query.open_only or query.vacant:
        test = "t.is_open AND t.is_vacant" if query.vacant else "t.is_open"
        common.append(_Condition(f"SELECT sort FROM runs t INDEXED BY runs_open WHERE {test}", test))
    if query.interrupted:
        common.append(_Condition(UNCONTINUED_TURNS, f"EXISTS ({UNCONTINUED_TURNS} AND sort = t.sort)"))
    if query.with_incidents:
        source = (
            "SELECT DISTINCT sort FROM incidents i INDEXED BY incidents_open CROSS JOIN runs USING (workflow_id, run) "
            "WHERE i.is_open"
        )
        test = "EXISTS (SELECT 1 FROM incidents i WHERE i.workflow_id = t.workflow_id AND i.run = t.run AND i.is_open)"
        common.append(_Condition(source, test, is_ordered=False))
    by_phase = [[_Condition("SELECT sort FROM runs WHERE phase = ?", "+t.phase = ?", (p.value,))] for p in query.phases]
    text = query.text.strip()
    by_text = [[condition] for condition in _search(text)] if text else []
    return [[*common, *phase, *found] for phase in by_phase or [[]] for found in by_text or [[]]]


def _choose_driver(db: Reader, conditions: Sequence[_Condition]) -> _Condition:
    """Return the condition with the fewest matches. SQLite cannot know that one tool is rare and another common."""
    counts = [db.one(f"SELECT count(*) FROM ({each.source} LIMIT {FEW}) d", *each.parameters) for each in conditions]
    usable = [(count, each) for count, each in zip(counts, conditions, strict=True) if each.is_ordered or count < FEW]
    _, driver = min(usable, default=(0, _ALL))
    return driver


def list_workflows(
    db: Reader, query: WorkflowQuery, after: str | None, limit: int, order: Order = NEWEST_FIRST
) -> Page[WorkflowRow]:
    matches = [_match(db, query, conditions) for conditions in _alternatives(query)]
    if order.key != TIME:
        return _list_sorted(db, matches, order, after, limit)
    found: dict[bytes, Any] = {}
    for table, parameters, where, sort in matches:
        if after:
            where.add(f"{sort} {'<' if order.is_descending else '>'} ?", parse_sort_cursor(after))
        sql = f"SELECT {_COLUMNS} FROM {table} WHERE {where} ORDER BY {sort}{' DESC' * order.is_descending} LIMIT ?"
        found |= {row.sort: row for row in db.each(sql, *parameters, *where.parameters, rows_wanted(limit))}
    rows = [found[sort] for sort in sorted(found, reverse=order.is_descending)]
    return build_page(rows, limit, partial(_build_row, db), lambda row: row.sort.hex(), None)


def _match(db: Reader, query: WorkflowQuery, conditions: Sequence[_Condition]) -> _Match:
    driver = _choose_driver(db, conditions)
    where = Where()
    table = "runs t"
    sort = "t.sort"
    if driver is not _ALL:
        source = driver.source if driver.is_ordered else f"SELECT DISTINCT sort FROM ({driver.source}) s"
        table = f"({source}) d CROSS JOIN runs t ON t.sort = d.sort"
        sort = "d.sort" if driver.is_ordered else "+d.sort"
    where.add("+t.phase != ?", Phase.NONE.value)
    for condition in conditions:
        if condition is not driver:
            where.add(condition.test, *condition.parameters)
        if condition is not driver and not condition.is_ordered and not _has_recent_match(db, condition):
            # Ids that share a prefix are often of the same age, so skip the runs that are newer than all of them.
            matches = f"FROM ({condition.source} LIMIT {MANY}) d"
            sql = f"SELECT sort {matches} WHERE (SELECT count(*) {matches}) < {MANY} ORDER BY 1 DESC LIMIT 1"
            if (newest := db.one(sql, *condition.parameters * 2)) is not None:
                where.add(f"{sort} <= ?", newest)
    period = (query.started_since_ms, query.started_until_ms)
    where.add_period(sort, *(None if at_ms is None else sort_key(at_ms) for at_ms in period))
    return _Match(table, driver.parameters, where, sort)


def _has_recent_match(db: Reader, condition: _Condition) -> bool:
    newest = "SELECT * FROM runs ORDER BY sort DESC LIMIT 1000"
    return bool(db.one(f"SELECT 1 FROM ({newest}) t WHERE {condition.test} LIMIT 1", *condition.parameters))


def _list_sorted(
    db: Reader, matches: Sequence[_Match], order: Order, after: str | None, limit: int
) -> Page[WorkflowRow]:
    """Return a page in an order that no index has. This reads every run that matches."""
    key = choose_sort_key(order, _SORT_KEYS, _AT_RISK)
    sql = " UNION ".join(f"SELECT {key.sql} AS sort_key, t.sort FROM {m.table} WHERE {m.where}" for m in matches)
    parameters = [each for m in matches for each in (*key.parameters, *m.parameters, *m.where.parameters)]

    def read(row: Any) -> WorkflowRow:
        return _build_row(db, db.all(f"SELECT {_COLUMNS} FROM runs t WHERE sort = ?", row.sort)[0])

    return read_sorted_page(db, (sql, parameters), {"sort_key": key.type, "sort": bytes}, order, after, limit, read)


def list_statuses(db: Reader, wanted: WorkflowFilter, limit: int | None) -> Page[StatusRecord]:
    counts = Counter(db.each("SELECT workflow_id, run FROM incidents INDEXED BY incidents_open WHERE is_open"))
    rows = []
    total = 0
    for (value,) in db.each("SELECT value FROM statuses INDEXED BY statuses_by_time ORDER BY started_at_ms DESC"):
        status = decode_as(StatusRecord, value)
        if (count := counts[status.workflow_id, status.workflow_offset]) != status.incidents_open:
            status = replace(status, incidents_open=count)
        if wanted.wants(status):
            total += 1
            if limit is None or total <= limit:
                rows.append(status)
    return Page(tuple(rows), None, total)


def list_holders(db: Reader, kind: str, value: str, since_ms: int) -> list[WorkflowRow]:
    term = _term(kind, value)
    sql = (
        f"SELECT {_COLUMNS} FROM ({term.source}) d CROSS JOIN runs t ON t.sort = d.sort "
        f"WHERE t.is_open OR t.updated_at_ms >= ? ORDER BY d.sort DESC LIMIT {HOLDERS_MAX}"
    )
    return [_build_row(db, row) for row in db.all(sql, *term.parameters, since_ms)]


def list_names(db: Reader, kind: str) -> list[str]:
    """Return the distinct terms of a kind, by jumping through the index from one to the next."""
    names = [""]
    sql = "SELECT min(value) FROM terms WHERE kind = ? AND value > ?"
    while len(names) <= FEW and (name := db.one(sql, kind, names[-1])) is not None:
        names.append(name)
    return names[1:]


def _build_row(db: Reader, row: Any) -> WorkflowRow:
    run = row.workflow_id, row.workflow_offset
    return from_row(
        WorkflowRow,
        row,
        phase=Phase(row.phase),
        tools=tuple(json.loads(row.tools)),
        release=db.one(_TERM, row.sort, "release"),
        requested_by=db.one(_TERM, row.sort, "requester"),
        incidents_open=db.one("SELECT count(*) FROM incidents WHERE workflow_id = ? AND run = ? AND +is_open", *run),
        at_risk=sum_amounts(db.each(_CALLS_AT_RISK, *run)),
        is_vacant=bool(row.is_vacant),
        is_paused=bool(db.one(f"SELECT {IS_PAUSED} FROM runs WHERE sort = ?", row.sort)),
        is_interrupted=bool(db.one("SELECT 1 FROM terms WHERE sort = ? AND +kind = ? LIMIT 1", row.sort, INTERRUPTION)),
        is_superseded=db.one(_NEWER_RUN, *run, Phase.NONE.value) is not None,
    )


def read_stake(db: Reader, row: WorkflowRow) -> Stake:
    run = row.workflow_id, row.workflow_offset
    return Stake(run, index_amounts(db.each(_CALLS_AT_RISK, *run)) if row.at_risk else {})


class _RunRecorder:
    """Collects the timeline and the step values of one run during a replay, within fixed limits."""

    def __init__(self, offsets: set[int], wanted_step: str | None) -> None:
        self._offsets = offsets
        self._wanted_step = wanted_step
        self.tools: dict[str, str] = {}
        self.values: defaultdict[str, StepValues] = defaultdict(StepValues)
        self.timeline: deque[TimelineEvent] = deque(maxlen=EVENTS_MAX)
        self.lines = 0

    def visit(self, record: StoredRecord, event: LedgerEvent | None, _workflow: Workflow | None) -> None:
        if record.offset not in self._offsets or is_heartbeat(event):
            return
        step_id = getattr(event, "step_id", None) or ""
        if isinstance(event, StepEvent):
            self.tools.setdefault(step_id, truncate_text(event.tool_name))
        has_room = step_id in self.values or len(self.values) < 4 * STEPS_MAX or step_id == self._wanted_step
        if event is not None and step_id and has_room and not record.ignored:
            self.values[step_id].add(event, record.appended_at_ms)
        who, what = ("", UNREADABLE) if event is None else describe_ledger_event(event, self.tools)
        kind, status = classify_event(event)
        if record.ignored:
            status = "ignored"
            what = f"ignored, because {record.ignored}: {what}"
        what = what if len(what) <= LINE_MAX else what[: LINE_MAX - 1] + "…"
        line = TimelineEvent(record.offset, record.appended_at_ms, kind, status, step_id, truncate_text(who), what)
        last = self.timeline[-1] if self.timeline else None
        if last is not None and (last.step_id, last.who, last.what) == (step_id, line.who, what):
            self.timeline[-1] = replace(line, times=last.times + 1)
        else:
            self.timeline.append(line)
            self.lines += 1


def find_workflow(
    db: Reader,
    archive: Archive,
    config: PartitionConfig,
    workflow_id: str,
    run: int | None,
    wanted_step: str | None = None,
) -> WorkflowDetail | None:
    """Replay and describe a run, by default the newest. `wanted_step` is included however many steps there are."""
    sql = f"SELECT {_COLUMNS} FROM runs t WHERE workflow_id = ?"
    rows = db.all(f"{sql} ORDER BY run DESC LIMIT {RUNS_MAX}", workflow_id)
    chosen = rows if run is None else db.all(f"{sql} AND run = ?", workflow_id, run)
    if not chosen:
        return None
    row = _build_row(db, chosen[0])
    recorder = _RunRecorder(set(list_offsets(db, workflow_id, row.workflow_offset)), wanted_step)
    runs = tuple(_build_row(db, each) for each in rows)
    try:
        replay = replay_run(db, archive, config, workflow_id, row.workflow_offset, recorder.visit)
    except PayloadsUnavailableError as why:
        return _describe_from_summary(db, config, row, runs, str(why))
    workflow = replay.find_run(row.workflow_offset) or Workflow(Header(row.workflow_id, row.workflow_offset), {})
    header = workflow.header
    obstacles = _read_obstacles(db)
    by_importance = sorted(
        workflow.steps,
        key=lambda step: (
            step.step_id != wanted_step,
            not step.incidents,
            step.amount is None and step.number not in workflow.with_notes,
            step.number not in workflow.outstanding,
            step.number,
        ),
    )
    steps = tuple(
        describe_step(workflow, step, recorder.values[step.step_id], replay.amount(workflow, step), obstacles)
        for step in sorted(by_importance[:STEPS_MAX], key=lambda step: step.first_offset)
    )
    if workflow.marked:
        warnings = warn_of_undos(db, (workflow_id, row.workflow_offset))
        steps = tuple(replace(step, later_update=warnings.get(step.step_id, step.later_update)) for step in steps)
    waits = [describe_workflow_wait(workflow), *(f"{s.tool}: {s.waits_for}" for s in steps if s.waits_for)]
    deadlines = [step.window_closes_at_ms for step in steps if step.outstanding]
    if header.deadline_ms is not None and header.phase in (Phase.RUNNING, Phase.FINISHING):
        deadlines.append(header.started_at_ms + header.deadline_ms)
    children = ((step.first_offset, step.child) for step in workflow.steps)
    return WorkflowDetail(
        row=row,
        runs=runs,
        status=build_status_record(workflow, row.updated_at_ms),
        steps=steps,
        plan=tuple(step for step in reversed(steps) if step.marked and (step.outstanding or step.undo_state)),
        timeline=tuple(recorder.timeline),
        waits_for=tuple(filter(None, waits)),
        deadline_at_ms=min(filter(None, deadlines), default=None),
        next_retry_at_ms=min(filter(None, (step.next_retry_at_ms for step in steps)), default=None),
        parent="" if header.parent_link is None else header.parent_link.parent_id,
        children=tuple(ChildRow(c.workflow_id, offset, c.closed_as) for offset, c in children if c)[:STEPS_MAX],
        incidents=_list_run_incidents(db, row),
        steps_omitted=len(workflow.steps) - len(steps),
        events_omitted=recorder.lines - len(recorder.timeline),
        lost_effects=list_lost_effects_of_run(db, workflow_id, row.workflow_offset),
        plan_size=sum(
            number in workflow.outstanding or bool(workflow.steps[number].undo) for number in workflow.marked
        ),
        plan_outstanding=len(workflow.outstanding),
    )


def _describe_from_summary(
    db: Reader, config: PartitionConfig, row: WorkflowRow, runs: tuple[WorkflowRow, ...], why: str
) -> WorkflowDetail:
    run = row.workflow_id, row.workflow_offset
    calls = list_calls(db, config, *run)
    status = StatusRecord(*run, 0, row.phase, -1, agent_id=row.agent, started_at_ms=row.started_at_ms)
    return WorkflowDetail(
        row=row,
        runs=runs,
        status=status,
        steps=(),
        plan=(),
        timeline=(),
        waits_for=(),
        deadline_at_ms=None,
        next_retry_at_ms=None,
        parent="",
        children=(),
        incidents=_list_run_incidents(db, row),
        steps_omitted=max(0, len(calls) - STEPS_MAX),
        lost_effects=list_lost_effects_of_run(db, *run),
        unavailable=why,
        calls=calls[:STEPS_MAX],
    )


def list_calls(db: Reader, config: PartitionConfig, workflow_id: str, run: int) -> tuple[CallSummary, ...]:
    """Return the calls of a run without asking Kafka: from its summary, or else from the copies of its records."""
    if packed := db.one("SELECT calls FROM summaries WHERE workflow_id = ? AND run = ?", workflow_id, run):
        return parse_calls(packed)
    tracker = RunTracker(0, run, is_stored=True)

    def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
        if workflow is not None and workflow.header.started_offset == run:
            tracker.note(record.offset, record.appended_at_ms, None, event)

    replay = replay_run(db, Archive(None), config, workflow_id, run, visit)
    workflow = replay.find_run(run)
    return () if workflow is None else tracker.list_calls(replay, workflow)


def _list_run_incidents(db: Reader, row: WorkflowRow) -> tuple[IncidentRow, ...]:
    page = list_incidents(db, IncidentFilter(closed_too=True, workflow=row.workflow_id), None, INCIDENTS_MAX)
    return tuple(each for each in page.rows if each.incident.workflow_offset in (row.workflow_offset, -1))


def _read_obstacles(db: Reader) -> Obstacles:
    """Return what the undos of each blocked tool and lane wait for."""
    sql = "SELECT kind, tool, lane FROM incidents WHERE is_open AND kind = ?"
    return find_obstacles(row for kind in OBSTACLES for row in db.all(sql, kind))
