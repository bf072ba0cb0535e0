"""Follows the ledger, prints what happens from now on, and saves a note of the unfinished work for `--fresh`."""

from __future__ import annotations

import time

from amends.kafka.consume.group_consumer import TAIL, PartitionReader
from amends.kafka.records import Record, TopicPartition
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings
from amends.local.dev_server.activity import Activity
from amends.local.dev_server.ownership import find_other_processor
from amends.local.dev_server.project import KnownLedger, Project
from amends.local.dev_server.terminal import say_event

POLL_MS = 100
CATCH_UP_S = 1.0


class Feed:
    """Create it before the components start, so that it misses none of their records. Raises KafkaFault.

    Attributes:
        other_processor: The name of a processor that has written a record and is not in `ledger.processors`, or "".
    """

    def __init__(self, reader: PartitionReader, kafka: KafkaSettings, project: Project, ledger: KnownLedger) -> None:
        self._reader = reader
        self._project = project
        self._ledger = ledger
        self._activity = Activity(kafka.topics)
        self.other_processor = ""
        open_schema_registry(learns=False)
        ends: dict[TopicPartition, int] = {}
        for topic in (kafka.topics.workflows, kafka.topics.incidents):
            ends |= reader.ends(topic, range(reader.partitions_of(topic)))
        for records in reader.read(reader.beginnings(ends), ends):
            for record in records:
                self._apply(record)
        reader.add(ends | {TopicPartition(kafka.topics.ledger, number): TAIL for number in range(kafka.partitions)})
        self._save_pending()

    def poll(self) -> None:
        """Wait briefly for records, and print their lines."""
        records = self._reader.poll_batch(POLL_MS).records
        for line in filter(None, map(self._apply, sorted(records, key=lambda each: each.appended_at_ms))):
            say_event(line)
        if records:
            self._save_pending()

    def catch_up(self) -> None:
        """Give the processor a moment to report on the last undos."""
        until = time.monotonic() + CATCH_UP_S
        while time.monotonic() < until:
            self.poll()

    def _apply(self, record: Record) -> str:
        """Take a record, and return its line, or an empty string."""
        self.other_processor = self.other_processor or find_other_processor(record, self._ledger)
        return self._activity.apply(record)

    def _save_pending(self) -> None:
        if (pending := self._activity.describe_pending()) != self._ledger.pending:
            self._ledger.pending = pending
            self._project.save()
