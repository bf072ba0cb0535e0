"""The read model's public interface: ingest on one side, queries on the other.

The console follows the topics into a database, resumes from there after a restart, and prunes it with the ledger's
retention. Keep a SQLite file on a local disk.

For a workflow that is open, or has had an incident or an approval request, the database keeps copies of the events,
with arguments and results, so its pages work without Kafka. For any other, it keeps a summary of the calls (tools,
outcomes, amounts, resource ids and row counts) and the offsets at which to fetch the events. If Kafka is down or has
deleted those events, the workflow's page shows the summary and says why. In the API, the workflow then has
`unavailable` and `calls` instead of steps and a timeline.

A console keeps the open workflows of its partitions in memory, at about 17 kB for one of ten steps. Beyond 120,000 of
them, an event first replays its workflow from the database, which is several times slower.

A newer console migrates the database in place. An older one rebuilds a SQLite file, and refuses a PostgreSQL schema.
The database needs no backup: `amends console --rebuild` reads the topics again, and loses only what Kafka has deleted
or compacted, such as the history of incidents. A move from SQLite to PostgreSQL is such a rebuild. In PostgreSQL,
`--rebuild` empties the database for all consoles, so give it to one start only.
"""

from __future__ import annotations

import contextlib
import logging
import tempfile
import threading
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from pathlib import Path
from typing import Concatenate

from amends.common.clock import wall_ms
from amends.console.decisions.model import Activity
from amends.console.store import incident_queries, overview_queries, workflow_queries
from amends.console.store.audit.activity import store_activity
from amends.console.store.audit.coverage import Coverage
from amends.console.store.audit.notes import read_coverage, read_notes
from amends.console.store.audit.report import Report, ReportQuery
from amends.console.store.audit.report_queries import read_report
from amends.console.store.database import (
    Reader,
    RowRejectedError,
    StoreError,
    empty_read_model,
    open_database,
)
from amends.console.store.events import Visitor, list_misplaced, read_records
from amends.console.store.filters import AuditQuery, DeadLetterQuery, WorkflowQuery
from amends.console.store.lost_effects import list_lost_effects, list_relying_runs
from amends.console.store.overview_queries import ClusterView
from amends.console.store.paging import Where
from amends.console.store.progress import Progress
from amends.console.store.rows import (
    AuditRow,
    Case,
    Freshness,
    IncidentDetail,
    IncidentRow,
    LaneRow,
    LedgerOffsets,
    LostEffect,
    Overview,
    Page,
    PauseRow,
    RatePoint,
    Totals,
    WaitingUndo,
    WorkflowDetail,
    WorkflowRow,
)
from amends.console.store.runs.archive import Archive, LedgerSource
from amends.console.store.runs.cases import CaseReader
from amends.console.store.runs.footprints import RunReader
from amends.console.store.runs.history import list_offsets, read_history, replay_run
from amends.console.store.runs.old_links import link_old_runs
from amends.console.store.search_results import add_outcomes
from amends.console.store.writer import StoreResetError, Writer, skipped_note
from amends.console.views.changed_values import find_comparison
from amends.console.views.lists.order import NEWEST_FIRST, Order
from amends.console.views.lists.shares import divide_amounts
from amends.console.views.money import Money
from amends.console.views.read_model import DeadLetterRow, IncidentFilter, WorkflowFilter
from amends.console.views.replay import DEFAULT_CONFIG, StoredRecord, parse_event
from amends.console.views.run_detail import WaitingStep
from amends.console.views.steps import LedgerEntry
from amends.kafka.admin.cluster_facts import GroupFacts
from amends.kafka.records import Record, TopicPartition
from amends.kafka.signing.keyring import Keyring
from amends.processors.aggregate.workflow import Workflow
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import Resolution
from amends.schemas.serialization.codec import decode_as
from amends.schemas.topics import Topics

logger = logging.getLogger(__name__)


BATCH_MAX = 5_000
BATCH_BYTES_MAX = 16_000_000
PAGE = 50
IN_USE_MS = 60_000
"""How long a console counts as using a shared database after its last `claim` or `announce_keys`."""


class Store:
    """Workflows, incidents, dead letters and decisions in a database. All methods are thread-safe.

    Args:
        path: A SQLite file, or a PostgreSQL URL.
        keyring: Rejects the decisions that the processors reject. Pass it whenever signing is configured.
        grace_ms: The processors' `grace_ms`, which decides whether a reused workflow id begins a new run.

    Raises:
        StoreError: The database cannot be used.
    """

    def __init__(
        self, path: str | Path, topics: Topics, keyring: Keyring | None = None, grace_ms: int = DEFAULT_CONFIG.grace_ms
    ) -> None:
        self.keyring = keyring
        self.changes = 0
        """A number that rises whenever the result of a query may have changed."""
        self.cluster = ClusterView(dict.fromkeys(topics.lanes, GroupFacts()))
        self._config = replace(DEFAULT_CONFIG, topics=topics, grace_ms=grace_ms)
        self._cases = CaseReader(self._config)
        self.database = open_database(path, topics.prefix)
        self._writer: Writer | None = None
        self._seen: dict[tuple[str, int], int] = {}  # committed offsets, which outlast a discarded writer
        self._unreadable = 0
        self._write_lock = threading.RLock()
        trust = None if keyring is None else keyring.trust()
        self._source = repr((topics.ledger_dead_letters, grace_ms, trust and (trust.installation, trust.required_from)))
        self.ledger: LedgerSource | None = None
        """Reads the ledger by offset. While it is None, closed workflows keep the copies of their records."""
        try:
            self.progress = Progress(int(self.read_note("as_of_ms") or 0) or None)
            self.generation = self.read_note("generation")
            """Identifies the database. A rebuild changes it."""
            if self.read_note("source") != self._source:
                self.clear(unless_cleared=True)
            link_old_runs(self.database, self._config)
        except StoreError:
            self.close()
            raise

    @classmethod
    @contextlib.contextmanager
    def temporary(cls, topics: Topics, keyring: Keyring | None = None) -> Iterator[Store]:
        """Open an empty store that is deleted at the end of the block."""
        with (
            tempfile.TemporaryDirectory(prefix="amends-") as directory,
            contextlib.closing(cls(Path(directory, "console.db"), topics, keyring)) as store,
        ):
            yield store

    def close(self) -> None:
        self.database.close()

    # --- writing ------------------------------------------------------------------------------------------------------

    def ingest(self, records: Iterable[Record]) -> None:
        """Apply records, given in offset order within each partition. Records that were applied before are skipped."""
        for batch in _split(records):
            self._write(batch)

    def _write(self, records: Sequence[Record]) -> None:
        """Write records in one transaction. One that the database cannot hold is found by halving, and skipped."""
        try:
            with self._writing() as writer:
                has_changed = writer.write(records)
        except RowRejectedError as error:
            if middle := len(records) // 2:
                self._write(records[:middle])
                self._write(records[middle:])
                return
            logger.warning("%s", error)
            with self._writing() as writer:
                has_changed = writer.write(records, skip=True)
        self.changes += has_changed

    def advance(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Move positions past offsets that hold no record, such as commit markers, so that no console waits."""
        with self._writing() as writer:
            writer.advance(offsets)

    def take(self, partitions: Iterable[TopicPartition]) -> dict[TopicPartition, int]:
        """Return the next offset to read in these partitions, or 0 in one that was never read.

        If the database later goes back before these offsets, as it can in a failover, writing raises StoreResetError.
        """
        unmoved = dict.fromkeys(partitions, 0)
        with self._writing() as writer:
            writer.advance(unmoved)
            offsets = writer.offsets()
        return {tp: offsets[tp] for tp in unmoved}

    def release(self, partitions: Iterable[TopicPartition]) -> None:
        """Free the memory for partitions that another console has taken over."""
        with self._write_lock:
            if self._writer is not None:
                self._writer.release(partitions)

    def prune(self, oldest: Mapping[TopicPartition, int]) -> bool:
        """Delete one batch of what Kafka has deleted, given each partition's oldest offset. Return whether any was.

        Open workflows and open incidents are kept, with their events and dead letters.
        """
        has_changed = False
        for tp, offset in oldest.items():  # short transactions, because other consoles may wait for their locks
            with self._writing() as writer:
                has_changed |= writer.prune({tp: offset}) > 0
        self.changes += has_changed
        if not has_changed:
            self.database.erase_deleted()
        return has_changed

    def clear(self, *, unless_cleared: bool = False) -> None:
        """Delete everything. While this store's follower runs, call its `rebuild` instead.

        Args:
            unless_cleared: Do nothing if another console has already done it, presumably for the same reason.
        """
        with self._write_lock:
            with self.database.writing(alone=True) as db:
                if not unless_cleared or db.read_note("generation") == self.generation:
                    empty_read_model(db)
                    db.insert("meta", [("source", self._source), ("generation", uuid.uuid4().hex)])
                generation = db.read_note("generation")
            self._start_again(generation)

    def resume(self) -> None:
        """Accept a rebuild by another console. Call this before reading the topics from `positions`."""
        with self._write_lock, self.database.reading() as db:
            if db.read_note("source") != self._source:
                raise StoreError(
                    "a console with another grace_ms, dead-letter prefix or trust file has rebuilt the database: "
                    "give all consoles the same settings"
                )
            self._writer = None
            self._seen = {}
            if (generation := db.read_note("generation")) != self.generation:
                self._start_again(generation)

    def _start_again(self, generation: str) -> None:
        self._writer = None
        self._seen = {}
        self.generation = generation
        self._cases = CaseReader(self._config)
        self.progress.reset()
        self.changes += 1

    def _check_generation(self, db: Reader) -> None:
        if self.database.is_shared and db.read_note("generation") != self.generation:
            self.progress.reset()
            raise StoreResetError("another console is rebuilding the database")

    def write_note(self, name: str, value: str) -> None:
        """Save a fact about the database itself, such as the cluster that it was read from. Raises StoreResetError."""
        with self.database.writing() as db:
            self._check_generation(db)
            db.write_note(name, value)

    def claim(self, cluster_id: str, now_ms: int) -> None:
        """Note that this console follows a cluster. Raises StoreError while a console of another uses the database."""
        with self.database.writing() as db:
            db.lock("cluster")
            at_ms, _, holder = db.read_note("cluster").partition(" ")
            if holder not in ("", cluster_id) and now_ms - int(at_ms) < IN_USE_MS:
                raise StoreError(
                    f"a console of another Kafka cluster ({holder}) has used this database within the last minute: "
                    "give each cluster its own database, or stop that console"
                )
            db.write_note("cluster", f"{now_ms} {cluster_id}")

    def announce_keys(self, keys: Set[str], now_ms: int) -> bool:
        """Note the keys that this console trusts, and return whether all consoles have trusted the same for a while."""
        mine = " ".join(sorted(keys))
        since_ms, _, latest = self.read_note("announced keys").partition(" ")
        if since_ms and latest == mine:
            return now_ms - int(since_ms) >= IN_USE_MS
        self.write_note("announced keys", f"{now_ms} {mine}")
        return False

    def read_note(self, name: str) -> str:
        return self._read(Reader.read_note, name)

    @contextlib.contextmanager
    def _writing(self) -> Iterator[Writer]:
        with self._write_lock:
            try:
                with self.database.writing() as db:
                    self._check_generation(db)
                    self._writer = self._writer or Writer(db, self._config, self.keyring, self._seen)
                    self._writer.begin(db, self.ledger)
                    yield self._writer
                self._seen.update(self._writer.offsets())
            except BaseException:
                self._writer = None  # its caches are ahead of the database
                raise

    # --- how current it is --------------------------------------------------------------------------------------------

    def _read[**P, T](self, query: Callable[Concatenate[Reader, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a query on one consistent state of the database."""
        with self.database.reading() as db:
            return query(db, *args, **kwargs)

    def positions(self) -> dict[TopicPartition, int]:
        """Return the next offset to read in each partition that has had a record. Raises StoreResetError."""
        with self.database.reading() as db:
            self._check_generation(db)
            return {TopicPartition(t, p): offset for t, p, offset in db.each("SELECT topic, part, next FROM positions")}

    def catch_up(self, timeout_s: float = 5) -> bool:
        """Wait until the store has everything that is in Kafka now, and return whether it does."""
        return not self.progress.is_followed or self.progress.catch_up(timeout_s)

    def freshness(self) -> Freshness:
        """Return how current the store is. With a follower, this does not wait for the database."""
        if not self.progress.is_followed:
            self.count_unreadable()
        return self.progress.describe(wall_ms(), self._unreadable)

    def count_unreadable(self) -> None:
        """Update the number of unreadable records that `freshness` reports."""
        with self.database.reading() as db:
            self._unreadable = db.one("SELECT value FROM counters WHERE name = 'unreadable'") or 0

    # --- overview and metrics -----------------------------------------------------------------------------------------

    def overview(self, now_ms: int) -> Overview:
        return self._read(overview_queries.read_overview, self.cluster, now_ms)

    def open_counts(self) -> tuple[int, int, int]:
        """Return the numbers of open incidents, approval requests and dead letters, without the overview's cost."""
        with self.database.reading() as db:
            counts = overview_queries.count_open_incidents(db, incident_queries.NEEDS_ATTENTION)
            letters = sum(overview_queries.count_open_dead_letters(db).values())
            return sum(count for count, _ in counts.values()), overview_queries.count_approvals(db), letters

    def totals(self) -> Totals:
        return self._read(overview_queries.read_totals, self.cluster)

    def lost_effects(self, now_ms: int) -> tuple[LostEffect, ...]:
        """Return the effects that a rollback has recently undone although another workflow relies on them."""
        return self._read(list_lost_effects, now_ms)

    def relying_runs(self, workflow_id: str, run: int, step_id: str) -> list[tuple[str, int]]:
        """Return the runs that have also set a value which a step's abandoned undo would take back."""
        return self._read(list_relying_runs, (workflow_id, run), step_id)

    def rates(self, now_ms: int, span_ms: int = 3_600_000, points: int = 60) -> tuple[RatePoint, ...]:
        return self._read(overview_queries.read_rates, now_ms, span_ms, points)

    def lanes(self) -> tuple[LaneRow, ...]:
        return self._read(overview_queries.list_lanes, self.cluster)

    def pauses(self) -> tuple[PauseRow, ...]:
        return self._read(overview_queries.list_pauses)

    def waiting_undos(
        self, tool: str | None = None, lane: str | None = None, limit: int | None = None
    ) -> tuple[WaitingUndo, ...]:
        """Return the steps that wait to be undone, oldest first."""
        return self._read(overview_queries.list_waiting, Where(tool=tool, lane=lane), limit)

    def names(self, of: str) -> list[str]:
        """Return the known names of an "agent", "tool", "tenant", "release" or "lane"."""
        with self.database.reading() as db:
            if of == "lane":
                return overview_queries.list_lane_names(db, self.cluster)
            return workflow_queries.list_names(db, of)

    def currencies(self) -> list[str]:
        """Return the currencies in which something is at stake now."""
        return self._read(incident_queries.list_currencies)

    # --- workflows ----------------------------------------------------------------------------------------------------

    def workflows(
        self,
        query: WorkflowQuery | None = None,
        after: str | None = None,
        limit: int = PAGE,
        order: Order = NEWEST_FIRST,
    ) -> Page[WorkflowRow]:
        return self._read(workflow_queries.list_workflows, query or WorkflowQuery(), after, limit, order)

    def with_outcomes(self, page: Page[WorkflowRow], text: str) -> Page[WorkflowRow]:
        """Add what became of the calls to the result of a search by `text`."""
        if not text.strip():
            return page
        with self.database.reading() as db:
            return replace(page, rows=tuple(add_outcomes(db, self._config, page.rows, text)))

    def workflow_shares(self, rows: Iterable[WorkflowRow]) -> list[tuple[Money, ...]]:
        """Return the rows' amounts at risk, with each call in only one row, so that they can be added up."""
        with self.database.reading() as db:
            return divide_amounts([workflow_queries.read_stake(db, row) for row in rows])

    def workflow(self, workflow_id: str, workflow_offset: int | None = None) -> WorkflowDetail | None:
        """Return a run in full, by default the newest."""
        return self._read(self._find_workflow, workflow_id, workflow_offset)

    def _find_workflow(self, db: Reader, name: str, run: int | None, step: str | None = None) -> WorkflowDetail | None:
        found = workflow_queries.find_workflow(db, Archive(self.ledger), self._config, name, run, step)
        return found and replace(found, case=self._cases.read(db, (name, found.row.workflow_offset)))

    def case(self, workflow_id: str, workflow_offset: int | None = None) -> Case:
        """Return a run, by default the newest, with its descendants and their total. This never needs Kafka."""
        with self.database.reading() as db:
            newest = db.one("SELECT max(run) FROM runs WHERE workflow_id = ?", workflow_id)
            return self._cases.read(db, (workflow_id, newest if workflow_offset is None else workflow_offset))

    @contextlib.contextmanager
    def reading_runs(self) -> Iterator[RunReader]:
        """Read many runs from one state of the database. This never needs Kafka."""
        with self.database.reading() as db:
            yield RunReader(db, self._config)

    def holders(
        self, resources: Iterable[str] = (), digests: Iterable[str] = (), since_ms: int = 0
    ) -> list[tuple[str, WorkflowRow]]:
        """Return the runs that name external resource ids or `touches` digests, and are open or changed since then."""
        keys = [*(("resource", each) for each in resources), *(("touches", each) for each in digests)]
        with self.database.reading() as db:
            return [(key, row) for kind, key in keys for row in workflow_queries.list_holders(db, kind, key, since_ms)]

    def replay(
        self,
        workflow_id: str,
        workflow_offset: int | None = None,
        visit: Visitor | None = None,
        source: LedgerSource | None = None,
    ) -> Workflow | None:
        """Return the processor's state of a run, by default the newest. Raises PayloadsUnavailableError."""
        with self.database.reading() as db:
            newest = db.one("SELECT max(run) FROM runs WHERE workflow_id = ?", workflow_id)
            run = newest if workflow_offset is None else workflow_offset
            archive = Archive(source or self.ledger)
            return replay_run(db, archive, self._config, workflow_id, run, visit).find_run(workflow_offset)

    def ledger_entries(self, workflow_id: str) -> list[LedgerEntry]:
        """Return all events of a workflow id, except decisions without a valid signature.

        Raises PayloadsUnavailableError.
        """
        with self.database.reading() as db:
            return list(_to_entries(read_history(db, Archive(self.ledger), workflow_id)))

    def ledger_offsets(self, workflow_id: str) -> LedgerOffsets | None:
        """Return the offsets of a workflow id's records, or None if it is unknown or is in several partitions.

        They begin after the partition's last record that could not be stored, because it may belong to this id.
        """
        with self.database.reading() as db:
            partitions = db.all("SELECT DISTINCT part FROM runs WHERE workflow_id = ?", workflow_id)
            if len(partitions) != 1 or list_misplaced(db, workflow_id):
                return None
            partition = partitions[0].part
            skipped = int(db.read_note(skipped_note(partition)) or -1)
            offsets = [offset for offset in list_offsets(db, workflow_id) if offset > skipped]
            complete_to = db.one(
                "SELECT next FROM positions WHERE topic = ? AND part = ?", self._config.topics.ledger, partition
            )
        return LedgerOffsets(partition, tuple(offsets), complete_to)

    def control_entries(self, key: bytes, partition: int | None = None) -> list[LedgerEntry]:
        """Return the valid actions on a tool, lane or incident under `key` in one partition, by default the first."""
        part = "coalesce(?2, (SELECT min(part) FROM controls WHERE key = ?1))"
        sql = f"SELECT offset, at_ms, value FROM controls WHERE key = ?1 AND part = {part} ORDER BY offset"  # noqa: S608
        with self.database.reading() as db:
            rows = db.all(sql, key, partition)
        return [LedgerEntry(offset, at_ms, decode_as(Resolution, value)) for offset, at_ms, value in rows]

    def status(self, workflow_id: str) -> StatusRecord | None:
        """Return the status record that the processor has published, until it evicts the workflow."""
        with self.database.reading() as db:
            value = db.one("SELECT value FROM statuses WHERE workflow_id = ?", workflow_id)
        return None if value is None else decode_as(StatusRecord, value)

    def statuses(self, wanted: WorkflowFilter | None = None, limit: int | None = None) -> Page[StatusRecord]:
        """Return the published status records, newest first, with current counts of open incidents."""
        return self._read(workflow_queries.list_statuses, wanted or WorkflowFilter(), limit)

    # --- incidents, dead letters and decisions ------------------------------------------------------------------------

    def incidents(
        self,
        query: IncidentFilter | None = None,
        after: str | None = None,
        limit: int | None = PAGE,
        order: Order = NEWEST_FIRST,
    ) -> Page[IncidentRow]:
        return self._read(incident_queries.list_incidents, query or IncidentFilter(), after, limit, order)

    def incident_shares(self, rows: Iterable[IncidentRow]) -> list[tuple[Money, ...]]:
        """Return the rows' amounts, with each call in only one row, so that they can be added up."""
        with self.database.reading() as db:
            return divide_amounts([incident_queries.read_stake(db, row) for row in rows])

    def incident_records(self, query: IncidentFilter | None = None) -> list[Incident]:
        """Return the matching incidents whole, newest first."""
        return self._read(incident_queries.list_incident_records, query or IncidentFilter())

    def incident(self, incident_id: str) -> IncidentDetail | None:
        with self.database.reading() as db:
            found = incident_queries.find_incident(db, incident_id)
            if found is None:
                return None
            run = found.workflow_id, found.workflow_offset
            workflow = self._find_workflow(db, *run, found.step_id)
            steps = workflow.steps if workflow else ()
            behind = (s for s in reversed(steps) if s.waits_behind == found.step_id and found.closed_at_ms is None)
            return IncidentDetail(
                incident_queries.build_incident_row(db, found),
                incident_queries.read_history(db, incident_id),
                incident_queries.read_decisions(db, found),
                workflow,
                next((step for step in steps if step.step_id == found.step_id), None),
                find_comparison(found, _to_entries(read_records(db, found.workflow_id))),
                tuple(WaitingStep(step.step_id, step.tool) for step in behind),
            )

    def dead_letters(
        self,
        query: DeadLetterQuery | None = None,
        after: str | None = None,
        limit: int | None = PAGE,
        order: Order = NEWEST_FIRST,
    ) -> Page[DeadLetterRow]:
        return self._read(incident_queries.list_dead_letters, query or DeadLetterQuery(), after, limit, order)

    def dead_letter(self, name: str) -> DeadLetterRow | None:
        with self.database.reading() as db:
            exists = db.one("SELECT 1 FROM dead_letters WHERE id = ?", name)
            return incident_queries.read_dead_letter(db, name, whole=True) if exists else None

    def audit(
        self, query: AuditQuery | None = None, after: str | None = None, limit: int | None = PAGE
    ) -> Page[AuditRow]:
        return self._read(incident_queries.list_audit, query or AuditQuery(), after, limit)

    def note_activity(self, action: Activity, by: str, at_ms: int, note: str = "", once: object = None) -> None:
        """Add an entry to the audit trail. See `store_activity`."""
        with self.database.writing() as db:
            store_activity(db, action, by, at_ms, note, once=once)

    def audit_coverage(self, now_ms: int) -> Coverage:
        """Return the times for which the audit trail and the reports are complete."""
        return self._read(self._read_coverage, now_ms)

    def audit_warnings(self) -> tuple[str, ...]:
        """Return why the audit topic is not in use, if it is not."""
        with self.database.reading() as db:
            return (problem,) if (problem := read_notes(db).problem) else ()

    def _read_coverage(self, db: Reader, now_ms: int) -> Coverage:
        is_current = not self.progress.is_followed or self.progress.describe(now_ms, 0).caught_up
        return read_coverage(db, now_ms if is_current else int(db.read_note("as_of_ms") or 0))

    def report(self, query: ReportQuery, now_ms: int) -> Report:
        """Return the amounts recovered, lost and at risk. Raises InvalidFilterError."""
        with self.database.reading() as db:
            return read_report(db, RunReader(db, self._config), query, self._read_coverage(db, now_ms), now_ms)


def _split(records: Iterable[Record]) -> Iterator[list[Record]]:
    batch: list[Record] = []
    size = 0
    for record in records:
        batch.append(record)
        size += len(record.value or b"")
        if len(batch) == BATCH_MAX or size > BATCH_BYTES_MAX:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


def _to_entries(records: Iterable[StoredRecord]) -> Iterator[LedgerEntry]:
    for record in records:
        if not record.ignored:
            yield LedgerEntry(record.offset, record.appended_at_ms, parse_event(record))
