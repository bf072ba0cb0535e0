"""The database's side of keeping the audit trail.

The console copies decisions and results to the topic `amends.audit`, and reads them back after a rebuild. If no console
runs for as long as the ledger's retention, the reports state the gap. Without the topic or its ACLs, the console warns
and keeps the entries only in its database.

Entries last for `AMENDS_KAFKA__AUDIT_RETENTION_MS`, 400 days by default. To change that, also change the topic's
`retention.ms`. Reasons, evidence and the wording of a risk expire with the ledger, and never reach the topic. Where
decisions are signed, the console signs entries too, and reports any that it must ignore.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence

from amends.console.store.audit import tables
from amends.console.store.audit.completion import ReplayBatch, derive_amounts, derive_kept_calls, derive_results
from amends.console.store.audit.coverage import merge_spans
from amends.console.store.audit.entries import CoverageEntry, DecisionEntry, ResultEntry, pack_amounts
from amends.console.store.audit.notes import LedgerStart, Notes, note_unplaced, read_coverage, read_notes, write_notes
from amends.console.store.audit.records import IgnoredRecordError, read_entry
from amends.console.store.database import SHARED_ROWS, RowRejectedError, Transaction
from amends.console.store.store import Store
from amends.console.store.writer import StoreResetError
from amends.kafka.records import Record
from amends.schemas.facts import Decision

AT_ONCE = 200
LEASE_MS = 10_000
_BACKFILL = "results after"
"""The note that a migration leaves. It holds the `sort` of the last run whose results have been derived."""


class Trail:
    """A store's entries as of now. After a rebuild of the store, every change raises StoreResetError."""

    def __init__(self, store: Store) -> None:
        self._store = store
        with store.database.reading() as db:
            meta = dict(db.all("SELECT name, value FROM meta WHERE name IN ('generation', 'as_of_ms')"))
            self.notes = read_notes(db)
        self._generation = meta.get("generation")  # a database of 0.3.0 has none
        self.as_of_ms = int(meta.get("as_of_ms") or 0)
        """The store has every event before this time."""

    @contextlib.contextmanager
    def changing(self) -> Iterator[Transaction]:
        """Run a transaction, and store `notes` as the block leaves them."""
        with self._store.database.writing() as db:
            db.lock(SHARED_ROWS)
            if db.one("SELECT value FROM meta WHERE name = 'generation'") != self._generation:
                raise StoreResetError("the database is being rebuilt")
            self.notes = read_notes(db)
            yield db
            write_notes(db, self.notes)
        self._store.changes += 1

    def take_lease(self, holder: str, now_ms: int) -> bool:
        """Return whether this console keeps the trail. The lease only saves work: two keepers do no harm."""
        with self._store.database.writing() as db:
            db.lock("audit keeper")
            until_ms, _, other = (db.read_note("audit keeper") or "0").partition(" ")
            if other != holder and now_ms < int(until_ms):
                return False
            db.write_note("audit keeper", f"{now_ms + LEASE_MS} {holder}")
        return True

    def complete(self, read_ledger_start: Callable[[], dict[int, LedgerStart]]) -> bool:
        """Derive a batch of what is missing up to `as_of_ms`, and return whether nothing was."""
        if self._complete_amounts() or self._complete_results() or self._complete_agents():
            return False
        if self.notes.ledger is None:
            starts = read_ledger_start()
            with self.changing() as db:
                self.notes.ledger = note_unplaced(db, starts)
        return True

    def _complete_amounts(self) -> bool:
        with self._store.database.reading() as db:
            sql = "SELECT sort, workflow_id, run, step_id, offset, at_ms, action FROM audit WHERE amounts IS NULL"
            rows = db.all(f"{sql} AND at_ms <= ? ORDER BY at_ms LIMIT ?", self.as_of_ms, AT_ONCE)
        batch = ReplayBatch(self._store, ((row.workflow_id, row.run) for row in rows))
        found = []
        losses = []
        for row in rows:
            amounts = derive_amounts(batch, row.workflow_id, row.run, row.step_id, row.offset, row.at_ms)
            found.append((pack_amounts(amounts), row.sort))
            if row.action == Decision.ACCEPT_LOSS.value and not row.step_id:
                losses += derive_kept_calls(batch, row.workflow_id, row.run, row.offset)
        if found:
            with self.changing() as db:
                tables.store_results(db, losses)
                db.many("UPDATE audit SET amounts = ? WHERE sort = ? AND amounts IS NULL", found)
        return bool(found)

    def _complete_results(self) -> bool:
        if not (after := self._store.read_note(_BACKFILL)):
            return False
        with self._store.database.reading() as db:
            rows = db.all(
                "SELECT sort, workflow_id, run, tenant FROM runs t WHERE sort > ? AND (reason != '' OR phase NOT IN "
                "('RUNNING', 'SUCCEEDED') OR EXISTS (SELECT 1 FROM audit a WHERE a.workflow_id = t.workflow_id)) "
                "ORDER BY sort LIMIT ?",
                *(bytes.fromhex(after), AT_ONCE),
            )
        batch = ReplayBatch(self._store, ((row.workflow_id, row.run) for row in rows))
        results = [result for row in rows for result in derive_results(batch, row.workflow_id, row.run, row.tenant)]
        with self.changing() as db:
            tables.store_results(db, results)
            db.execute("UPDATE meta SET value = ? WHERE name = ?", rows[-1].sort.hex() if rows else "", _BACKFILL)
        return True

    def _complete_agents(self) -> bool:
        with self._store.database.reading() as db:
            is_due = db.one(f"SELECT 1 FROM results WHERE {tables.WITHOUT_AGENT} LIMIT 1", self.as_of_ms)  # noqa: S608
        if is_due:
            with self.changing() as db:
                tables.inherit_agents(db, self.as_of_ms)
        return bool(is_due)

    def start_topic(self, topic: str) -> None:
        """Prepare to read a topic from its start, and to publish every entry that it turns out to lack."""
        with self.changing() as db:
            tables.mark_all_unpublished(db)
            old = self.notes
            self.notes = Notes(old.ledger, topic, spans=old.spans, kept_from_ms=old.kept_from_ms)

    def absorb(self, records: Sequence[Record]) -> None:
        """Store the next records of the audit topic."""
        try:
            self._absorb(records, "")
        except RowRejectedError:
            if middle := len(records) // 2:
                self.absorb(records[:middle])
                self.absorb(records[middle:])
            else:
                self._absorb(records, "has a value that the database cannot hold")

    def _absorb(self, records: Sequence[Record], refusal: str) -> None:
        entries = [refusal or self._read(record) for record in records]  # before the lock, because it checks signatures
        with self.changing() as db:
            notes = self.notes
            for record, entry in zip(records, entries, strict=True):
                if record.offset < notes.next_offset:
                    continue
                if record.offset > notes.next_offset:  # the records before it have expired
                    notes.topic_from_ms = record.appended_at_ms
                notes.next_offset = record.offset + 1
                if isinstance(entry, DecisionEntry):
                    tables.store_decision(db, entry)
                elif isinstance(entry, CoverageEntry):
                    notes.spans = merge_spans([*notes.spans, *merge_spans(entry.spans, notes.topic_from_ms)])
                elif isinstance(entry, str) and entry:
                    notes.ignored += 1
                    notes.ignored_why = entry
                    notes.ignored_at_ms = record.appended_at_ms
            tables.store_results(db, (each for each in entries if isinstance(each, ResultEntry)), is_published=True)

    def _read(self, record: Record) -> DecisionEntry | ResultEntry | CoverageEntry | str:
        try:
            return read_entry(record, self._store.keyring)
        except IgnoredRecordError as ignored:
            return str(ignored)

    def list_unpublished(self, limit: int) -> list[DecisionEntry | ResultEntry]:
        with self._store.database.reading() as db:
            return tables.list_unpublished(db, self.as_of_ms, limit)

    def build_coverage(self) -> CoverageEntry:
        """Return the times to vouch for. A span that ends before the first run would pass for an earlier ledger's."""
        with self._store.database.reading() as db:
            if not (self.notes.spans or db.one("SELECT 1 FROM runs WHERE started_at_ms <= ? LIMIT 1", self.as_of_ms)):
                return CoverageEntry(())
            return CoverageEntry(read_coverage(db, self.as_of_ms).spans)

    def expire(self, before_ms: int) -> None:
        """Delete the entries before a time."""
        with self.changing() as db:
            self.notes.ledger = self.notes.ledger and note_unplaced(db, self.notes.ledger)
            if tables.delete_entries(db, before_ms) or self.notes.kept_from_ms:
                self.notes.kept_from_ms = max(self.notes.kept_from_ms, before_ms)
