"""Reads the topics of a demo run in a background thread and passes the records to the narrator."""

from __future__ import annotations

import threading
from collections.abc import Callable, Set

from amends.kafka.consume.group_consumer import TAIL, PartitionConsumer
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.scenarios.event_text import Line, Narrator
from amends.schemas.keys import is_archive_key
from amends.schemas.serialization.codec import UnreadableRecord, decode

POLL_MS = 50
START_S = 30.0
FIRST = 0  # the run has its own topics, so all of their records belong to it


class TopicListener:
    """Feeds a `Narrator` from Kafka. Use `ask` to read the narrator's state from another thread.

    On shared topics, `among` names the workflows to follow, and reading starts at the end of each topic.
    """

    def __init__(self, settings: KafkaSettings, on_line: Callable[[Line], None], among: Set[str] | None = None) -> None:
        self._among = among
        self._reading = threading.Event()
        self._settings = settings
        self._on_line = on_line
        self._narrator = Narrator()
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="listener", daemon=True)
        self.failure: Exception | None = None

    def start(self) -> None:
        """Start the thread and wait until its start positions are set."""
        self._thread.start()
        self._reading.wait(START_S)

    def stop(self) -> None:
        """Stop reading. Safe to call twice."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(10)

    def ask[Answer](self, question: Callable[[Narrator], Answer]) -> Answer:
        """Call `question` with the narrator while holding the lock, and return its result."""
        with self._lock:
            return question(self._narrator)

    def _run(self) -> None:
        try:
            with PartitionConsumer(self._settings, fetch_wait_ms=20) as consumer:
                topics = self._settings.topics
                names = [topics.ledger, topics.workflows, topics.incidents, topics.ledger_dead_letters]
                names += [topics.undo_dead_letters(lane) for lane in topics.lanes]
                partitions = [
                    TopicPartition(name, number) for name in names for number in range(consumer.partitions_of(name))
                ]
                consumer.add(dict.fromkeys(partitions, FIRST if self._among is None else TAIL))
                self._reading.set()
                while not self._stopping.is_set():
                    for record in consumer.poll_batch(POLL_MS).records:
                        self._take(record)
        except Exception as error:
            self.failure = error
            self._reading.set()

    def _take(self, record: Record) -> None:
        if record.value is None or is_archive_key(record.key):
            return
        try:
            decoded = decode(record.value, record)
        except UnreadableRecord:
            return
        if self._among is not None and getattr(decoded, "workflow_id", None) not in self._among:
            return
        with self._lock:
            line = self._narrator.see(decoded)
        if line is not None:
            self._on_line(line)
