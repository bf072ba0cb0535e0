"""Writes the records of all topics to the database, together with their offsets, and prunes what has expired.

The follower reads a batch from Kafka, and the store opens a transaction for it. The writer skips the records that are
already stored, writes the others, and stores the next offsets in the same transaction. So each record counts once, even
after a crash.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from amends.console.store.audit.tables import expire_texts
from amends.console.store.database import SHARED_ROWS, StoreError, Transaction, replacing
from amends.console.store.decision_writer import TEXT_MAX, DecisionWriter
from amends.console.store.events import portable_value
from amends.console.store.ledger_writer import Counts, LedgerWriter
from amends.console.store.lost_effects import EFFECT_TABLES
from amends.console.store.runs.archive import LedgerSource
from amends.console.views.incident_versions import (
    combine_partition_records,
    is_open,
    is_stale_tombstone,
    newer_incident_record,
)
from amends.console.views.money import read_amount
from amends.console.views.read_model import dead_letter_row
from amends.kafka.records import Record, TopicPartition
from amends.kafka.signing.keyring import Keyring
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import truncate_text
from amends.schemas.attributes.incidents import UNCONFIRMED, UNCONFIRMED_BY
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.keys import incident_id, is_archive_key
from amends.schemas.rules.incident_decisions import UNREADABLE_COMMAND
from amends.schemas.serialization.codec import UnreadableRecord, decode_as, encode
from amends.schemas.topics import Topics

logger = logging.getLogger(__name__)

Offsets = Mapping[tuple[str, int], int]
LEDGER_LANE = "ledger"
HISTORY_MAX = 200
PRUNED_AT_ONCE = 1_000
MINUTES_KEPT = 30 * 24 * 60
_LAST_EXPIRED = (
    "SELECT max(updated_at_ms) FROM runs WHERE part = ? AND last_offset < ? AND NOT is_open",
    "SELECT max(at_ms) FROM audit WHERE has_text AND part = ? AND offset < ?",
)
"""The times of the latest workflow and the latest decision that have left a ledger partition."""
_HAS_RUN = "EXISTS (SELECT 1 FROM runs r WHERE r.workflow_id = t.workflow_id AND r.run = t.run)"


def skipped_note(partition: int) -> str:
    """Return the name of the note that holds the offset of a ledger partition's last record that was not stored."""
    return f"skipped {partition}"


def find_dead_letter_lane(topics: Topics, topic: str) -> str | None:
    """Return the lane whose dead letters a topic holds, or None if it is another topic."""
    if topic == topics.ledger_dead_letters:
        return LEDGER_LANE
    start = topics.undo_dead_letters("")
    return topic.removeprefix(start) if topic.startswith(start) else None


class StoreResetError(StoreError):
    """The database has lost rows that this process wrote, so the topics must be read from its offsets again."""


class _Position(NamedTuple):
    next_offset: int = 0
    at_ms: int = 0  # when the record before that offset was appended, or 0 if it was not read


class _Status(NamedTuple):
    """A row of `statuses`."""

    workflow_id: str
    folded_to: int
    started_at_ms: int
    value: bytes | None


class Writer:
    """Writes within the store's transactions. It caches state, so discard it if a transaction fails.

    Any number of processes may write to one database. Each transaction locks its partitions and reads their offsets,
    skips the records before them, and drops what it has cached about a partition that another process has advanced. So
    a process that has lost a partition without knowing it can only write what the new owner would have written.

    Args:
        seen: The offsets that the database is known to have reached, which the caller keeps current.
    """

    def __init__(self, db: Transaction, config: PartitionConfig, keyring: Keyring | None, seen: Offsets) -> None:
        self._db = db
        self._topics = config.topics
        self._seen = seen
        self._decisions = DecisionWriter(db, keyring)
        self._ledger = LedgerWriter(db, config, self._decisions)
        self._positions: dict[tuple[str, int], _Position] = {}
        self._statuses: dict[str, _Status] = {}  # the rows that are not written yet
        self._evicted: set[str] = set()

    def begin(self, db: Transaction, source: LedgerSource | None) -> None:
        """Continue in another transaction."""
        self._db = self._decisions.db = db
        self._ledger.begin(db, source)

    def _take(self, partitions: Collection[tuple[str, int]]) -> None:
        """Lock partitions and read their offsets. Raises StoreResetError."""
        self._db.lock(*(f"{topic} {partition}" for topic, partition in partitions))
        rows = self._db.among("SELECT * FROM positions WHERE topic IN", list({topic for topic, _ in partitions}))
        stored = {(row.topic, row.part): _Position(row.next, row.at_ms) for row in rows}
        now = {tp: stored.get(tp, _Position()) for tp in partitions}
        for (topic, partition), (offset, _) in now.items():
            if offset < self._seen.get((topic, partition), 0):
                raise StoreResetError(f"the database has gone back to offset {offset} of {topic}[{partition}]")
        self.release(tp for tp, new in now.items() if self._positions.get(tp, new).next_offset != new.next_offset)
        self._positions |= now

    def offsets(self) -> Offsets:
        """Return the next offset in each partition that this writer has locked so far."""
        return {tp: offset for tp, (offset, _) in self._positions.items()}

    def release(self, topic_partitions: Iterable[tuple[str, int]]) -> None:
        """Drop what is cached about these partitions."""
        if partitions := {partition for topic, partition in topic_partitions if topic == self._topics.ledger}:
            self._ledger.forget_partitions(partitions)
            self._decisions.forget_partitions(partitions)

    def write(self, records: Sequence[Record], *, skip: bool = False) -> bool:
        """Write the records that have not been written before, and return whether there were any.

        With `skip`, only count them as unreadable.
        """
        counts = Counts()
        topics = self._topics
        self._take({(record.topic, record.partition) for record in records})
        records = [each for each in records if each.offset >= self._positions[each.topic, each.partition].next_offset]
        self._ledger.load(record for record in records if record.topic == topics.ledger and not skip)
        self._apply([record for record in records if record.topic != topics.incidents], counts, skip=skip)
        self._flush_statuses()
        self._ledger.flush()
        # Incidents and counters come last, because they take the lock for which other consoles wait.
        self._apply([record for record in records if record.topic == topics.incidents], counts, skip=skip)
        self._write_positions({(record.topic, record.partition) for record in records})
        self._add_counts("counters", "name, label", counts.totals)
        self._add_counts("minutes", "minute, name", counts.minutes)
        return bool(records)

    def _apply(self, records: Iterable[Record], counts: Counts, *, skip: bool) -> None:
        positions = self._positions
        ledger = self._topics.ledger
        for record in records:
            tp = record.topic, record.partition
            next_offset, at_ms = positions[tp]
            if record.offset < next_offset:
                continue
            try:
                if skip:
                    raise UnreadableRecord("the database cannot hold one of its values")
                if record.topic == ledger:
                    self._ledger.apply(record, at_ms if record.offset == next_offset else 0, counts)
                else:
                    self._write(record, counts)
            except UnreadableRecord as error:
                logger.warning("cannot read %s[%d]@%d: %s", *tp, record.offset, truncate_text(str(error)))
                self._note_skipped(record, counts)
            except StoreError:
                raise
            except Exception:  # a bug that one record triggers must not stop the console
                logger.exception("skipped %s[%d]@%d", *tp, record.offset)
                self._note_skipped(record, counts)
            positions[tp] = _Position(record.offset + 1, record.appended_at_ms)

    def _note_skipped(self, record: Record, counts: Counts) -> None:
        counts.totals["unreadable", ""] += 1
        if record.topic == self._topics.ledger:
            self._db.write_note(skipped_note(record.partition), str(record.offset))

    def advance(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Note that the partitions have no unwritten records before these offsets."""
        self._take(offsets.keys())
        later = {tp: _Position(offset) for tp, offset in offsets.items() if offset > self._positions[tp].next_offset}
        self._positions.update(later.items())
        self._write_positions(later)

    def _write_positions(self, partitions: Iterable[tuple[str, int]]) -> None:
        rows = [(*tp, *self._positions[tp]) for tp in partitions]
        self._db.insert("positions", rows, replacing("topic, part", "next, at_ms"))

    def _add_counts(self, table: str, key: str, counts: Mapping[Any, int]) -> None:
        if rows := [(*name, count) for name, count in counts.items() if count]:
            self._db.lock(SHARED_ROWS)
            self._db.insert(table, rows, f"ON CONFLICT ({key}) DO UPDATE SET value = {table}.value + excluded.value")

    def _write(self, record: Record, counts: Counts) -> None:
        if record.topic == self._topics.workflows:
            self._write_status(record)
        elif record.topic == self._topics.incidents:
            self._write_incident(record)
        elif (lane := find_dead_letter_lane(self._topics, record.topic)) is not None:
            self._write_dead_letter(record, lane)
            counts.totals["dead_letters", lane] += 1

    def _write_status(self, record: Record) -> None:
        if is_archive_key(record.key):
            return
        name = _key_text(record)
        if record.value is None:
            self._statuses.pop(name, None)
            self._evicted.add(name)
            return
        status = decode_as(StatusRecord, record.value, record)
        if name not in self._statuses or status.folded_to >= self._statuses[name].folded_to:
            self._statuses[name] = _Status(name, status.folded_to, status.started_at_ms, portable_value(record, status))

    def _flush_statuses(self) -> None:
        self._db.many("DELETE FROM statuses WHERE workflow_id = ?", [(name,) for name in self._evicted])
        if_newer = replacing("workflow_id", "folded_to, started_at_ms, value")
        if_newer += " WHERE excluded.folded_to >= statuses.folded_to"
        self._db.insert("statuses", list(self._statuses.values()), if_newer)
        self._statuses = {}
        self._evicted = set()

    def _write_incident(self, record: Record) -> None:
        self._db.lock(SHARED_ROWS)
        if record.value is None:
            rows = self._db.all("SELECT value FROM incident_parts WHERE id = ?", _key_text(record))
            if not any(is_stale_tombstone(record.headers, decode_as(Incident, value)) for (value,) in rows):
                self._delete_incident(_key_text(record))
            return
        incident = decode_as(Incident, record.value, record)
        name = incident.incident_id
        rows = self._db.all("SELECT part, value FROM incident_parts WHERE id = ?", name)
        parts = {partition: decode_as(Incident, value) for partition, value in rows}
        newer = newer_incident_record(incident, parts.get(incident.partition, incident))
        if newer is None:
            return
        parts[incident.partition] = newer
        self._db.insert("incident_parts", [(name, incident.partition, encode(newer))], replacing("id, part", "value"))
        now = combine_partition_records(part for _, part in sorted(parts.items()))
        money = read_amount(now.attributes)
        brief = replace(now, summary=now.summary[:TEXT_MAX], detail=now.detail[: 2 * TEXT_MAX])
        self._db.execute("DELETE FROM incidents WHERE id = ?", name)
        self._db.insert_row(
            "incidents",
            id=name,
            opened_at_ms=now.opened_at_ms,
            is_open=is_open(now),
            kind=now.kind,
            tool=now.tool_name,
            lane=now.lane,
            agent=now.agent_id,
            workflow_id=now.workflow_id,
            run=now.workflow_offset,
            step_id=now.step_id,
            part=now.partition,
            folded_to=now.folded_to,
            amount=money and str(money.amount),
            currency=money and money.currency,
            value=encode(brief),
        )
        self._add_history(now, record.appended_at_ms)

    def _add_history(self, incident: Incident, published_at_ms: int) -> None:
        name = incident.incident_id
        attributes = incident.attributes
        if not is_open(incident):
            at_ms = incident.closed_at_ms or published_at_ms
            text = f"closed by {incident.closed_by}" if incident.closed_by else "closed"
        elif UNCONFIRMED in attributes:
            at_ms = published_at_ms
            text = f"{attributes.get(UNCONFIRMED_BY)} decided {attributes[UNCONFIRMED]}; it needs a second operator"
        else:
            at_ms = incident.opened_at_ms
            text = "opened: " + incident.detail.partition("\n")[0].removeprefix("Why: ")
        state = incident.state.value
        text = truncate_text(text)
        known = self._db.all(
            "SELECT number, state, version, text, at_ms FROM incident_changes WHERE id = ? ORDER BY number", name
        )
        number = 0
        if known:
            last = known[-1]
            if last.text == text and last.at_ms == at_ms:  # a probe's retry changes only the version
                return
            # Each partition reports a shared incident with its own version and text.
            is_repeated = not incident.workflow_id or (last.version, last.text) == (incident.version, text)
            if last.state == state and is_repeated:
                return
            number = last.number + 1
        self._db.insert_row(
            "incident_changes", id=name, at_ms=at_ms, state=state, version=incident.version, text=text, number=number
        )
        if len(known) >= HISTORY_MAX:
            self._db.execute("DELETE FROM incident_changes WHERE id = ? AND number = ?", name, known[0].number)

    def _delete_incident(self, name: str) -> None:
        for table in ("incidents", "incident_parts", "incident_changes"):
            self._db.execute(f"DELETE FROM {table} WHERE id = ?", name)

    def _write_dead_letter(self, record: Record, lane: str) -> None:
        row = dead_letter_row(record, lane)
        letter = row.letter
        brief = None
        if letter is not None:
            texts = {name: getattr(letter, name)[: 2 * TEXT_MAX] for name in ("reason", "text", "last_error")}
            arguments = letter.arguments if len(letter.arguments) <= 4 * TEXT_MAX else b"{}"
            brief = encode(replace(letter, original=b"", arguments=arguments, **texts))
        errors = json.dumps([(truncate_text(name), text[:TEXT_MAX]) for name, text in row.errors[:20]])
        is_unreadable_command = letter is None and lane != LEDGER_LANE
        self._db.insert_row(
            "dead_letters",
            "ON CONFLICT DO NOTHING",
            id=row.id,
            at_ms=row.dead_at_ms,
            lane=lane,
            topic=record.topic,
            part=record.partition,
            offset=record.offset,
            workflow_id=row.key[: 2 * TEXT_MAX],
            tool=row.tool,
            incident_id=row.incident_id
            or (incident_id("", -1, UNREADABLE_COMMAND, lane) if is_unreadable_command else ""),
            brief=brief,
            errors=errors,
            value=row.original if letter is None else encode(letter),
        )

    def prune(self, oldest: Mapping[TopicPartition, int]) -> int:
        """Delete some of the closed items that lie before each partition's oldest offset, and return how many."""
        self._take(oldest.keys())
        deleted = 0
        for (topic, partition), offset in oldest.items():
            if topic == self._topics.ledger:
                deleted += self._prune_ledger(partition, offset)
                self._prune_timings(partition)
            deleted += self._db.execute(
                "DELETE FROM dead_letters AS t WHERE topic = ? AND part = ? AND offset < ? AND NOT EXISTS "
                "(SELECT 1 FROM incidents i WHERE i.id = t.incident_id AND i.is_open) AND NOT (incident_id = '' AND "
                "EXISTS (SELECT 1 FROM incidents i WHERE i.workflow_id = t.workflow_id AND i.is_open))",
                *(topic, partition, offset),
            )
        return deleted

    def _prune_ledger(self, partition: int, oldest: int) -> int:
        expired_at_ms = [at_ms for sql in _LAST_EXPIRED if (at_ms := self._db.one(sql, partition, oldest))]
        runs = self._db.all(
            "SELECT workflow_id, run, sort FROM runs t WHERE part = ? AND last_offset < ? AND NOT is_open AND NOT "
            "EXISTS (SELECT 1 FROM incidents i WHERE i.workflow_id = t.workflow_id AND i.run = t.run AND i.is_open) "
            "LIMIT ?",
            *(partition, oldest, PRUNED_AT_ONCE),
        )
        ids = [(row.workflow_id, row.run) for row in runs]
        for row in runs:
            self._ledger.forget(row.workflow_id)
        for table in ("events", "summaries", "steps", "paused_runs", "runs"):
            self._db.many(f"DELETE FROM {table} WHERE workflow_id = ? AND run = ?", ids)
        self._db.many("DELETE FROM terms WHERE sort = ?", [(row.sort,) for row in runs])
        self._db.lock(SHARED_ROWS)
        history = self._prune_shared_history(max(expired_at_ms, default=0))
        for table in EFFECT_TABLES:
            self._db.many(f"DELETE FROM {table} WHERE workflow_id = ? AND run = ?", ids)
        self._db.many(  # the tombstone of a status record may have been compacted away before it was read
            "DELETE FROM statuses WHERE workflow_id = ?1 AND NOT EXISTS (SELECT 1 FROM runs WHERE workflow_id = ?1) "
            "AND folded_to < ?2",
            [(row.workflow_id, oldest) for row in runs],
        )
        deleted = len(runs) + history
        deleted += self._db.execute("DELETE FROM signed WHERE part = ? AND offset < ?", partition, oldest)
        for (name,) in self._db.all(
            f"SELECT id FROM incidents t WHERE part = ? AND folded_to < ? AND NOT is_open AND workflow_id != '' "
            f"AND NOT {_HAS_RUN} LIMIT ?",
            *(partition, oldest, PRUNED_AT_ONCE),
        ):
            self._delete_incident(name)
            deleted += 1
        deleted += expire_texts(
            self._db,
            f"part = ? AND offset < ? AND NOT {_HAS_RUN} "
            "AND NOT EXISTS (SELECT 1 FROM incidents i WHERE i.id = t.incident_id AND i.is_open)",
            *(partition, oldest),
        )
        return deleted + self._db.execute("DELETE FROM controls WHERE part = ? AND offset < ?", partition, oldest)

    def _prune_shared_history(self, until_ms: int) -> int:
        """Delete the old history of incidents that name no workflow, which quotes errors and operators' notes.

        Such an incident recurs under one id, so its row stays. While it is open, its latest change stays too.
        """
        if not until_ms:
            return 0
        return self._db.execute(
            "DELETE FROM incident_changes AS t WHERE at_ms <= ? AND id IN (SELECT id FROM incidents WHERE workflow_id "
            "= '') AND NOT (state = 'OPEN' AND number = "
            "(SELECT max(number) FROM incident_changes c WHERE c.id = t.id))",
            until_ms,
        )

    def _prune_timings(self, partition: int) -> None:
        # A gap can only extend a lease of less than twice its length, so one that ended this long ago cannot matter.
        now_ms = self._positions.get((self._topics.ledger, partition), _Position()).at_ms
        self._db.execute("DELETE FROM gaps WHERE part = ? AND ended_ms + gap_ms * 256 < ?", partition, now_ms)
        self._db.execute("DELETE FROM minutes WHERE minute < ?", now_ms // 60_000 - MINUTES_KEPT)


def _key_text(record: Record) -> str:
    return (record.key or b"").decode(errors="replace")
