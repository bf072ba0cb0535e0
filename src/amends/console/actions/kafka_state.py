"""The reads of the action service and of the commands, directly from Kafka."""

from __future__ import annotations

import threading
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property

from amends.common.clock import wall_ms
from amends.console.actions.interfaces import DECIDING_PARTITION
from amends.console.operations.read_topics import (
    apply_records,
    decode_ledger_entry,
    open_reader,
    read_one,
    read_since,
    read_topics,
)
from amends.console.views.read_model import (
    DeadLetterRow,
    LatestByKey,
    WorkflowFilter,
    dead_letter_row,
    with_current_incidents,
)
from amends.console.views.steps import LedgerEntry
from amends.kafka.consume.group_consumer import HEAD
from amends.kafka.errors import TopicsWrong
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.keyring import Keyring, load_keyring
from amends.schemas.commands import Incident, IncidentState, StatusRecord
from amends.schemas.keys import BREAKER_RESET_PREFIX, partition_for

_RECENT_MS = 600_000


class KafkaState:
    """Reads topics on demand. It reads each partition from its start once, and after that only what is new."""

    def __init__(self, settings: KafkaSettings) -> None:
        self._settings = settings
        self._lock = threading.RLock()
        self._incidents = LatestByKey(Incident)
        self._statuses = LatestByKey(StatusRecord)
        self._ledger: dict[TopicPartition, dict[bytes, list[Record]]] = {}
        self._partitions: dict[str, int] = {}
        self._next: dict[TopicPartition, int] = {}
        self._fresh: set[TopicPartition] = set()

    @cached_property
    def _keyring(self) -> Keyring | None:
        return load_keyring(self._settings)

    def refresh(self) -> None:
        with self._lock:
            self._fresh.clear()

    poll = refresh

    def incident(self, incident_id: str) -> Incident | None:
        return self._table(self._incidents, self._settings.topics.incidents).get(incident_id)

    def incidents(self) -> list[Incident]:
        """Return every incident, open or closed."""
        return self._table(self._incidents, self._settings.topics.incidents).rows()

    def open_incidents(self, workflow_id: str | None = None) -> Sequence[Incident]:
        rows = self.incidents()
        return [row for row in rows if row.state is IncidentState.OPEN and workflow_id in (None, row.workflow_id)]

    def status(self, workflow_id: str) -> StatusRecord | None:
        return self._table(self._statuses, self._settings.topics.workflows, workflow_id).get(workflow_id)

    def statuses(self, wanted: WorkflowFilter) -> Sequence[StatusRecord]:
        return self._table(self._statuses, self._settings.topics.workflows).rows()

    def names(self, kind: str) -> Iterator[str]:
        """Read only as far as the caller iterates, and recent names first. The commands check a lane themselves."""
        if field := {"tool": "tool_name", "agent": "agent_id"}.get(kind):
            yield from (getattr(row, field) for row in self.incidents())
            for since_ms in (wall_ms() - _RECENT_MS, None):
                for record in read_since(self._settings, self._settings.topics.ledger, since_ms):
                    yield getattr(decode_ledger_entry(record).event, field, "")

    def dead_letter(self, dead_letter_id: str) -> DeadLetterRow | None:
        lane, *numbers = dead_letter_id.rsplit(":", 2)
        if len(numbers) != 2 or not all(number.isdecimal() and len(number) < 19 for number in numbers):
            return None
        topic = self.dead_letter_topic(lane)
        try:
            record = read_one(self._settings, TopicPartition(topic, int(numbers[0])), int(numbers[1]))
        except TopicsWrong:
            return None
        if record is None:
            return None
        return with_current_incidents([dead_letter_row(record, lane)], self.incidents())[0]

    def dead_letter_topic(self, lane: str) -> str:
        topics = self._settings.topics
        return topics.ledger_dead_letters if lane == "ledger" else topics.undo_dead_letters(lane)

    def unread_offsets(self, workflow_id: str) -> Collection[int]:
        records = read_topics(self._settings, [self._settings.topics.ledger_dead_letters])
        return original_offsets(dead_letter_row(r, "ledger") for r in records if r.key == workflow_id.encode())

    def entries(self, key: str) -> Sequence[LedgerEntry]:
        with self._lock:
            tp = self._locate(self._settings.topics.ledger, key)
            if tp not in self._fresh or key.encode() not in self._ledger.get(tp, ()):
                self.prefetch([key])
            return self.decode_admitted(self._ledger[tp][key.encode()])

    def offsets(self, workflow_id: str) -> tuple[Sequence[int], int]:
        with self._lock:
            self.prefetch([workflow_id])
            tp = self._locate(self._settings.topics.ledger, workflow_id)
            return [record.offset for record in self._ledger[tp][workflow_id.encode()]], self._next[tp]

    def decode_admitted(self, records: Iterable[Record]) -> list[LedgerEntry]:
        """Decode ledger records, without the decisions that are ignored for their signature."""
        admitted = records if self._keyring is None else self._keyring.admitted(records)
        return [decode_ledger_entry(record) for record in admitted]

    def prefetch(self, keys: Collection[str]) -> None:
        with self._lock:
            for key in keys:
                tp = self._locate(self._settings.topics.ledger, key)
                known = self._ledger.setdefault(tp, {})
                if key.encode() not in known:
                    known[key.encode()] = []
                    self._next.pop(tp, None)
                    self._fresh.discard(tp)
            for record in self._read_new(self._ledger):
                kept = self._ledger[TopicPartition(record.topic, record.partition)].get(record.key or b"")
                if kept is not None and (not kept or kept[-1].offset < record.offset):
                    kept.append(record)

    def _table[Row: (StatusRecord, Incident)](
        self, table: LatestByKey[Row], topic: str, key: str | None = None
    ) -> LatestByKey[Row]:
        """Bring a table up to date: the partition of `key`, or all of it."""
        with self._lock:
            every = (TopicPartition(topic, number) for number in range(self._partitions_of(topic)))
            apply_records(table, self._read_new(every if key is None else [self._locate(topic, key)]))
        return table

    def _partitions_of(self, topic: str) -> int:
        if topic not in self._partitions:
            self._partitions[topic] = count_partitions(self._settings, topic)
        return self._partitions[topic]

    def _locate(self, topic: str, key: str) -> TopicPartition:
        if key.encode().startswith(BREAKER_RESET_PREFIX):
            return TopicPartition(topic, DECIDING_PARTITION)
        return TopicPartition(topic, partition_for(key.encode(), self._partitions_of(topic)))

    def _read_new(self, partitions: Iterable[TopicPartition]) -> Iterator[Record]:
        """Yield what has been appended to partitions of one topic since they were last read."""
        stale = [tp for tp in partitions if tp not in self._fresh]
        if not stale:
            return
        with open_reader(self._settings) as reader:
            ends = reader.ends(stale[0].topic, [tp.partition for tp in stale])
            for batch in reader.read({tp: self._next.get(tp, HEAD) for tp in stale}, ends):
                yield from batch
        self._next |= ends
        self._fresh.update(stale)


def count_partitions(settings: KafkaSettings, topic: str) -> int:
    """Ask the brokers, because an operator's own settings may name another count. Raises KafkaFault."""
    with open_reader(settings) as reader:
        return reader.partitions_of(topic)


def original_offsets(rows: Iterable[DeadLetterRow]) -> set[int]:
    """Return the ledger offsets that dead letters came from, as far as their headers say."""
    return {int(text) for row in rows if (text := dict(row.errors).get("offset", "")).isdecimal()}
