"""Turns ledger records into workflow rows, search terms, counters, and copies or summaries of the records.

`Writer` passes on a batch of ledger records. This module loads their workflows, applies each record with the
processor's state machine, and then writes the rows that have changed.

A run has copies of its records while it is open, so that it can be replayed after a restart. When it closes, a summary
with their offsets replaces them, unless it has needed an operator. A later event first fetches them from Kafka again.
"""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass, field

from amends.console.store.database import SHARED_ROWS, Reader, StoreError, Transaction, replacing
from amends.console.store.decision_writer import DecisionWriter
from amends.console.store.events import (
    EventRow,
    apply_rows,
    build_context,
    list_misplaced,
    parse_row,
    portable_value,
    read_records,
    read_rows,
    start_replay,
)
from amends.console.store.lost_effects import EFFECT_TABLES
from amends.console.store.runs.archive import Archive, LedgerSource
from amends.console.store.runs.history import NEIGHBOURS, SUCCESSORS
from amends.console.store.runs.loaded import LoadedWorkflow, restore_copies
from amends.console.store.runs.row_batch import RowBatch
from amends.console.store.runs.summaries import SELECT_ARCHIVED, ArchivedRun, list_archived
from amends.console.store.runs.tracker import is_open
from amends.console.views.decision_outcomes import RunState, is_operator_decision
from amends.console.views.replay import Gaps, WorkflowReplay, parse_event
from amends.kafka.records import Record
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.idle_gaps import IDLE_GAP_MIN_MS
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import CLOSED_PHASES
from amends.processors.state_machine.decode import is_workflow_key
from amends.processors.store.contract_cache import PartitionContracts
from amends.processors.transitions import child_side
from amends.schemas.commands import Phase
from amends.schemas.facts import (
    LedgerEvent,
    Snapshot,
    StepEvent,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
)
from amends.schemas.rules.lane_reports import parse_check_report
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.undo_checks import Reports, encode_json, parse_reports, with_report
from amends.tools.definition.options import is_lane

logger = logging.getLogger(__name__)

CACHED_MAX = 120_000
"""How many open workflows stay in memory. The next event of any other workflow first replays its stored events."""
SEARCHED_MAX = 50
"""How many archived runs of an id are searched for the child that a parent asks to roll back."""
UNDO_TIME_BUCKETS_S = (1, 5, 15, 60, 300, 900, 3_600, 14_400, 86_400, float("inf"))
CHECKED_LANES_MAX = 1_000
_CHECKS_NOTE = "undo checks "
_MOVE_EVENT = "UPDATE events SET run = ? WHERE workflow_id = ? AND offset = ?"
_UNDO_RATES = {UndoStatus.UNDONE: "undone", UndoStatus.FAILED: "undo_failures", UndoStatus.UNKNOWN: "undo_failures"}


@dataclass(slots=True)
class Counts:
    """The increments of one transaction."""

    totals: Counter[tuple[str, str]] = field(default_factory=Counter)  # by name and label
    minutes: Counter[tuple[int, str]] = field(default_factory=Counter)  # by minute and `RatePoint` field


class LedgerWriter:
    """Applies ledger records within the store's transactions. Discard it if a transaction fails.

    In each transaction, call `begin`, `load` with all records, `apply` with each, and `flush`.
    """

    def __init__(self, db: Transaction, config: PartitionConfig, decisions: DecisionWriter) -> None:
        self._config = config
        self._decisions = decisions
        self._contracts = PartitionContracts()
        self._loaded: OrderedDict[bytes, LoadedWorkflow] = OrderedDict()  # least recently changed first
        self._changed: dict[bytes | None, LoadedWorkflow] = {}
        self._gaps: dict[tuple[int, int], int] = {}  # not written yet, by partition and end
        self.begin(db, None)

    def begin(self, db: Transaction, source: LedgerSource | None) -> None:
        """Continue in another transaction. Without a source, no run is archived."""
        self._archive = Archive(source)
        self._db = db
        self._archives = source is not None

    def load(self, records: Iterable[Record]) -> None:
        """Bring the workflows of these records into memory. New ones cost one query for all of them."""
        missing: dict[str, int] = {}
        for key, partition in {record.key: record.partition for record in records}.items():
            if key is not None and key in self._loaded:
                self._changed[key] = self._loaded[key]
                self._loaded.move_to_end(key)
            elif key is not None and is_workflow_key(key):
                missing[key.decode()] = partition
        sql = "SELECT DISTINCT workflow_id FROM runs WHERE workflow_id IN"
        stored: dict[str, list[ArchivedRun]] = {name: [] for (name,) in self._db.among(sql, list(missing))}
        for row in self._db.among(f"{SELECT_ARCHIVED} WHERE workflow_id IN", list(stored)):
            stored[row.workflow_id].append(ArchivedRun(*row))
        newest = [run for runs in stored.values() for run in sorted(runs)[-NEIGHBOURS:]]
        restore_copies(self._db, self._archive, newest)
        for name, partition in missing.items():
            if name in stored:
                self._replay(name, partition)
            else:
                replay = WorkflowReplay(name, self._contracts, self._config)
                self._keep(LoadedWorkflow(replay, partition, is_stored=False))

    def _keep(self, loaded: LoadedWorkflow) -> LoadedWorkflow:
        key = loaded.replay.workflow_id.encode()
        self._loaded[key] = self._changed[key] = loaded
        return loaded

    def _replay(self, workflow_id: str, partition: int) -> LoadedWorkflow:
        """Load a workflow id from the copies of its records, and note the run to which each was applied."""
        db = self._db
        before = dict(db.all("SELECT offset, run FROM events WHERE workflow_id = ?", workflow_id))
        replay = start_replay(db, workflow_id, self._config, self._contracts)
        runs = before.copy()
        loaded = LoadedWorkflow(replay, partition, True, list_archived(db, workflow_id), has_copies=True)
        partitions = dict(db.all("SELECT run, part FROM runs WHERE workflow_id = ?", workflow_id))
        visit = loaded.visitor(runs, partitions, list_misplaced(db, workflow_id))
        try:
            apply_rows(replay, read_rows(db, workflow_id), visit)
        except StoreError:
            raise
        except Exception:  # a bug that one workflow triggers must not stop the console
            logger.exception("cannot replay workflow %r", workflow_id)
            loaded.is_incomplete = True
        loaded.phases = {run.header.started_offset: run.header.phase for run in replay.runs()}
        db.many(_MOVE_EVENT, [(run, workflow_id, offset) for offset, run in runs.items() if run != before[offset]])
        return self._keep(loaded)

    def apply(self, record: Record, previous_at_ms: int, counts: Counts) -> None:
        """Apply a record. `previous_at_ms` is the time of the record just before it, or 0 if that was not read."""
        offset = record.offset
        at_ms = record.appended_at_ms
        if previous_at_ms and at_ms - previous_at_ms >= IDLE_GAP_MIN_MS:
            self._gaps[record.partition, at_ms] = at_ms - previous_at_ms
        loaded = self._changed.get(record.key)
        if loaded is None:
            self._apply_check_report(record)
            counts.totals["unreadable", ""] += not self._decisions.apply_broadcast(record)
            return
        event = parse_event(record)
        if loaded.archived and event is not None:
            loaded = self._restore_runs(loaded, _select_concerned(loaded.archived, event))
        replay = loaded.replay
        phases = loaded.phases
        ignored = ""
        before = None
        gaps: Gaps = ()
        if event is None:
            counts.totals["unreadable", ""] += 1
        elif type(event) is not StepEvent:
            runs = replay.runs()
            ignored = self._decisions.why_ignored(event, record)
            gaps = self._find_gaps(record, event, runs)
            if ignored or is_operator_decision(event):
                before = {run.header.started_offset: RunState.capture(run) for run in runs}
        workflow = None if ignored else replay.apply(record, event, gaps)
        if workflow is not None:
            run = workflow.header.started_offset
        else:
            run = NOWHERE if event is None else event.workflow_offset
            if ignored and run not in phases:  # a forged record must not name a run into existence
                run = max(phases, default=NOWHERE)
        value = None if event is None else portable_value(record, event)  # an unreadable one is kept as a dead letter
        tracker = loaded.track(run, record.partition)
        is_snapshot = type(event) is Snapshot
        is_misplaced = record.partition != tracker.partition
        context = build_context(record, gaps, ignored, is_misplaced=is_misplaced)
        loaded.unwritten.append(EventRow(replay.workflow_id, offset, run, at_ms, is_snapshot, context, value))
        if is_misplaced:
            loaded.has_misplaced = True
            tracker.note_misplaced(offset, at_ms, None if workflow is None else event)
        else:
            tracker.note(offset, at_ms, context, None if workflow is None else event)
        if workflow is not None:
            tracker.note_results(replay, workflow, event)
        if event is not None and before is not None:
            self._decisions.audit(record, event, ignored, before.get(run), replay.find_run(run))
        if workflow is None:
            if not ignored and (is_snapshot or self._is_start(loaded, run)):
                self._route_again(loaded)
        elif workflow.header.phase is not phases.get(run) or type(event) is UndoEvent:
            _count(counts, record, event, phases.get(run), workflow)
            phases[run] = workflow.header.phase

    def _apply_check_report(self, record: Record) -> None:
        """Keep a compensator's report on its undo credentials, if the record is one."""
        try:
            found = parse_check_report(decode(record.value, record), record.key, record.appended_at_ms)
        except UnreadableRecord:
            return
        if found is None or not is_lane(found.lane):
            return
        before = read_check_reports(self._db, found.lane)
        sql = "SELECT count(*) FROM meta WHERE name LIKE ?"
        if before or self._db.one(sql, f"{_CHECKS_NOTE}%") < CHECKED_LANES_MAX:
            reports = encode_json(with_report(before, found.by, found.report))
            self._db.write_note(_CHECKS_NOTE + found.lane, reports)

    def _write_copies(self, loaded: LoadedWorkflow) -> None:
        self._db.insert("events", loaded.unwritten)
        loaded.unwritten = []
        loaded.has_copies = True

    def _restore_runs(self, loaded: LoadedWorkflow, runs: Sequence[ArchivedRun]) -> LoadedWorkflow:
        if not restore_copies(self._db, self._archive, runs):
            return loaded
        self._write_copies(loaded)
        return self._replay(loaded.replay.workflow_id, loaded.partition)

    def _is_start(self, loaded: LoadedWorkflow, offset: int) -> bool:
        self._write_copies(loaded)
        rows = self._db.all(
            "SELECT * FROM events WHERE workflow_id = ? AND offset = ?", loaded.replay.workflow_id, offset
        )
        return any((event := parse_event(parse_row(row))) is not None and child_side.may_begin(event) for row in rows)

    def _route_again(self, loaded: LoadedWorkflow) -> None:
        """Assign all events to runs again, because a snapshot or an event has revealed a run that was not known.

        A STARTED that seemed to begin a run may turn out to have resumed one, and the other way round.
        """
        db = self._db
        workflow_id = loaded.replay.workflow_id
        self._write_copies(loaded)
        restore_copies(db, self._archive, loaded.archived)
        moves = []
        for record in read_records(db, workflow_id):
            event = None if record.ignored else parse_event(record)
            moves.append((NOWHERE if event is None else event.workflow_offset, workflow_id, record.offset))
        db.many(_MOVE_EVENT, moves)
        db.lock(SHARED_ROWS)
        db.execute("DELETE FROM terms WHERE sort IN (SELECT sort FROM runs WHERE workflow_id = ?)", workflow_id)
        for table in ("runs", "paused_runs", "summaries", "steps", *EFFECT_TABLES):
            db.execute(f"DELETE FROM {table} WHERE workflow_id = ?", workflow_id)  # noqa: S608
        self._replay(workflow_id, loaded.partition)

    def _find_gaps(self, record: Record, event: LedgerEvent, runs: list[Workflow]) -> Gaps:
        if not isinstance(event, Timeout) or event.kind is not TimeoutKind.HEARTBEAT:
            return ()
        self._write_gaps()
        sql = "SELECT ended_ms, gap_ms FROM gaps WHERE part = ? AND ended_ms > ? AND gap_ms * 2 > ? ORDER BY ended_ms"
        armed = next((run.header for run in runs if run.header.armed_offset == event.armed_offset), None)
        return () if armed is None else self._db.all(sql, record.partition, armed.armed_at_ms, armed.lease.duration_ms)

    def _write_gaps(self) -> None:
        self._db.insert("gaps", [(*end, ms) for end, ms in self._gaps.items()], replacing("part, ended_ms", "gap_ms"))
        self._gaps.clear()

    def flush(self) -> None:
        """Write the rows of the runs that have changed, and release the workflows that need not stay in memory."""
        batch = RowBatch()
        for key, loaded in self._changed.items():
            is_closed = not any(map(is_open, loaded.replay.runs()))
            try:
                self._add_changes(batch, loaded)
                if is_closed and self._archives and not loaded.is_incomplete:
                    loaded.archive(batch)
            except StoreError:
                raise
            except Exception:  # a faulty value, or a bug that one workflow triggers, must not stop the console
                logger.exception("cannot store workflow %r", loaded.replay.workflow_id)
            batch.events += loaded.unwritten
            loaded.unwritten = []
            loaded.changed = {}
            loaded.has_copies = True
            if (is_closed or loaded.has_misplaced) and key is not None:  # another console may own its partition
                del self._loaded[key]
        self._changed.clear()
        self._write_gaps()
        batch.write(self._db)
        while len(self._loaded) > CACHED_MAX:
            self._loaded.popitem(last=False)

    def _add_changes(self, batch: RowBatch, loaded: LoadedWorkflow) -> None:
        for run, tracker in loaded.changed.items():
            if loaded.archived and any(each.run == run for each in loaded.archived):
                # Its records have expired, so its last known state stays, until this late event expires too.
                sql = "UPDATE runs SET last_offset = ? WHERE workflow_id = ? AND run = ?"
                self._db.execute(sql, tracker.last_offset, loaded.replay.workflow_id, run)
            else:
                tracker.add_changes(batch, loaded.replay)

    def forget(self, workflow_id: str) -> None:
        """Drop a workflow id from memory, because some of its events were pruned."""
        self._loaded.pop(workflow_id.encode(), None)

    def forget_partitions(self, partitions: Container[int]) -> None:
        """Drop the workflows of these partitions from memory, because another console writes or has written them."""
        for key in [key for key, loaded in self._loaded.items() if loaded.partition in partitions]:
            del self._loaded[key]


def _select_concerned(archived: Sequence[ArchivedRun], event: LedgerEvent) -> Sequence[ArchivedRun]:
    """Return the archived runs that an event may concern. The newest runs of its id are in memory already."""
    if isinstance(event, WorkflowEvent) and child_side.is_request(event):
        return archived[-SEARCHED_MAX:]
    return [each for each in archived if each.run >= event.workflow_offset > NOWHERE][: 1 + SUCCESSORS]


def _count(counts: Counts, record: Record, event: LedgerEvent | None, before: Phase | None, workflow: Workflow) -> None:
    header = workflow.header
    minute = record.appended_at_ms // 60_000
    if isinstance(event, UndoEvent) and event.status in _UNDO_RATES:
        counts.minutes[minute, _UNDO_RATES[event.status]] += 1
    if (
        header.phase is before
        or header.phase is Phase.NONE
        or (header.parent_link is not None and header.parent_link.is_placeholder)
    ):
        return
    if before is None:
        counts.totals["started", ""] += 1
        counts.minutes[minute, "started"] += 1
    if header.phase in CLOSED_PHASES:
        counts.totals["closed", header.phase.lower()] += 1
        counts.minutes[minute, header.phase.lower()] += 1
    if header.phase is Phase.COMPENSATED:
        took_ms = max(0, record.appended_at_ms - header.rollback.at_ms)
        counts.totals["undo_time", str(next(s for s in UNDO_TIME_BUCKETS_S if took_ms <= s * 1000))] += 1
        counts.totals["undo_time_ms", ""] += took_ms


def read_check_reports(db: Reader, lane: str) -> Reports:
    """Return the latest reports of a lane's compensators on their undo credentials."""
    return parse_reports(db.read_note(_CHECKS_NOTE + lane) or "{}")
