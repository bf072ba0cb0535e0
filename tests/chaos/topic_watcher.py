"""Tails the ledger, status and incident topics through a broker listener that faults do not affect."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from dataclasses import dataclass, field

from confluent_kafka import Consumer, KafkaException
from confluent_kafka import TopicPartition as ClientPartition
from tests.chaos.handover import parent_of
from tests.chaos.invariants import is_asked_by_parent

from amends.kafka.consume.group_consumer import PartitionConsumer
from amends.kafka.errors import KafkaFault
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.rules.lane_reports import LANE_REPORT_PREFIX
from amends.schemas.rules.lookups import LOOKUP_KEY
from amends.schemas.serialization.codec import UnreadableRecord, decode

CLOSED = frozenset({Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})
GOING_ON = frozenset({Phase.RUNNING, Phase.FINISHING, Phase.SUCCEEDED})
FIRST = 0  # each run has new topics


@dataclass
class TopicWatcher:
    """The contents of the topics. `settings` point to the internal listener. Events stay encoded, as few are read."""

    settings: KafkaSettings
    events: dict[str, list[Record]] = field(default_factory=lambda: defaultdict(list))
    statuses: dict[str, StatusRecord] = field(default_factory=dict)
    incidents: dict[str, Incident] = field(default_factory=dict)
    dead_letters: int = 0
    evictions: int = 0
    last_heard_s: float = field(default_factory=time.monotonic)
    failures: list[str] = field(default_factory=list)
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _stopping: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def start(self) -> None:
        self._thread = threading.Thread(target=self._run, name="watch", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        if self._thread is not None:
            self._thread.join(10)

    def counts(self) -> tuple[int, int, int]:
        """Return how many workflows began, are closed, and are open with an open incident."""
        with self._lock:
            closed = sum(self._is_closed(name) for name in self.statuses)
            waiting = {incident.workflow_id for incident in self._open()}
            waiting = {name for name in waiting if name in self.statuses and not self._is_closed(name)}
            return len(self.events), closed, len(waiting)

    def hanging(self) -> list[str]:
        """Return the open workflows that have no incident or still have undos in progress."""
        with self._lock:
            waiting = {incident.workflow_id for incident in self._open()}
            open_ones = [name for name in self.events if not self._is_closed(name) and self._was_begun(name)]
            return [name for name in open_ones if name not in waiting or self._is_in_partial_rollback(name)]

    def quiet_s(self) -> float:
        """Return the time since the last record."""
        return time.monotonic() - self.last_heard_s

    def open_incidents(self) -> list[Incident]:
        with self._lock:
            return self._open()

    def lag(self) -> int | None:
        """Return the total consumer lag of processors and compensators, or None if the brokers do not answer."""
        topics = self.settings.topics
        groups = {"amends-processor": topics.ledger}
        groups |= {self.settings.topics.lane_group(lane): topics.undo(lane) for lane in self.settings.lanes}
        try:
            return sum(self._lag(group, topic) for group, topic in groups.items())
        except KafkaException:
            return None

    def _lag(self, group: str, topic: str) -> int:
        partitions = [ClientPartition(topic, number) for number in range(self.settings.partitions)]
        client = Consumer({"bootstrap.servers": self.settings.bootstrap_servers, "group.id": group, "log_level": 0})
        try:
            ends = [client.get_watermark_offsets(tp, timeout=5)[1] for tp in partitions]
            taken = [max(tp.offset, 0) for tp in client.committed(partitions, timeout=5)]
            return max(0, sum(ends) - sum(taken))
        finally:
            client.close()

    def _open(self) -> list[Incident]:
        return [incident for incident in self.incidents.values() if incident.state is IncidentState.OPEN]

    def _is_closed(self, name: str) -> bool:
        return name in self.statuses and self.statuses[name].phase in CLOSED and not self._is_in_partial_rollback(name)

    def _was_begun(self, name: str) -> bool:
        """Whether a workflow has started, as opposed to having only its parent's requests."""
        if name in self.statuses or parent_of(name) is None:
            return True
        return any(not is_asked_by_parent(decode(record.value or b"")) for record in self.events[name])

    def _is_in_partial_rollback(self, name: str) -> bool:
        """Whether a partial rollback is in progress. Status records do not show the progress of a full one."""
        status = self.statuses.get(name)
        return status is not None and status.phase in GOING_ON and status.open_undos > 0

    def _run(self) -> None:
        topics = self.settings.topics
        names = [topics.ledger, topics.workflows, topics.incidents, topics.ledger_dead_letters]
        names += [topics.undo_dead_letters(lane) for lane in topics.lanes]
        partitions: dict[TopicPartition, int] = {}
        while not self._stopping.is_set():
            try:
                with PartitionConsumer(self.settings, fetch_wait_ms=100) as consumer:
                    if not partitions:
                        counts = {name: consumer.partitions_of(name) for name in names}
                        partitions = {TopicPartition(n, number): FIRST for n in names for number in range(counts[n])}
                    consumer.add(partitions)
                    while not self._stopping.is_set():
                        for record in consumer.poll_batch(200).records:
                            partitions[TopicPartition(record.topic, record.partition)] = record.offset + 1
                            self._take(record)
            except KafkaFault as fault:  # the watcher's own connection failed, so it resumes at its last offsets
                self.failures.append(str(fault))
                time.sleep(1)

    def _take(self, record: Record) -> None:
        topics = self.settings.topics
        self.last_heard_s = time.monotonic()
        with self._lock:
            if record.topic == topics.ledger:
                if not (record.key or b"").startswith((LANE_REPORT_PREFIX, LOOKUP_KEY)):  # they belong to no workflow
                    self.events[(record.key or b"").decode(errors="replace")].append(record)
            elif record.topic == topics.ledger_dead_letters:
                self.failures.append(f"an unreadable record: {record.headers}")
            elif record.topic not in (topics.workflows, topics.incidents):
                self.dead_letters += 1
            elif record.value is not None:
                self._take_state(record.value)
            elif record.topic == topics.workflows:
                self.evictions += 1

    def _take_state(self, value: bytes) -> None:
        try:
            found = decode(value)
        except UnreadableRecord as error:
            self.failures.append(str(error))
            return
        if isinstance(found, Incident):
            self.incidents[found.incident_id] = found
        elif isinstance(found, StatusRecord):
            known = self.statuses.get(found.workflow_id)
            if known is None or found.folded_to >= known.folded_to:
                self.statuses[found.workflow_id] = found
