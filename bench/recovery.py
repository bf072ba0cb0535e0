"""Measure recovery time from the ledger: from a workflow's FAILED to its last UNDONE, by broker append time."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import dataclass, field

from confluent_kafka import Consumer, TopicPartition

from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import TopicPartition as LedgerPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.facts import UndoEvent, UndoStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import UnreadableRecord, decode

UNDOS = 3


@dataclass
class RollbackTiming:
    """The rollback of a workflow that failed inside the measurement window."""

    failed_at_ms: int
    undone_at_ms: int = 0
    undone: int = 0


@dataclass
class Window:
    undone: int = 0
    """The number of undos inside the window, for any workflow."""
    stories: dict[str, RollbackTiming] = field(default_factory=dict)

    def note(self, event: object, at_ms: int, *, inside: bool) -> None:
        if inside and isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.FAILED:
            self.stories[event.workflow_id] = RollbackTiming(at_ms)
        elif isinstance(event, UndoEvent) and event.status is UndoStatus.UNDONE:
            self.undone += inside
            story = self.stories.get(event.workflow_id)
            if story is not None:
                story.undone += 1
                story.undone_at_ms = max(story.undone_at_ms, at_ms)

    @property
    def recoveries_ms(self) -> list[float]:
        """The time from FAILED to the last undo, for each workflow that failed inside the window."""
        return [float(s.undone_at_ms - s.failed_at_ms) for s in self.stories.values() if s.undone >= UNDOS]


def ends_of(settings: KafkaSettings) -> list[int]:
    """Return the end offset of each ledger partition."""
    with PartitionReader(settings) as reader:
        ends = reader.ends(settings.topics.ledger, range(settings.partitions))
    return [ends[LedgerPartition(settings.topics.ledger, p)] for p in range(settings.partitions)]


def held_ids(settings: KafkaSettings) -> set[bytes]:
    """Return the workflow ids that have a status record, which an eviction deletes."""
    with PartitionReader(settings) as reader:
        ends = reader.ends(settings.topics.workflows, range(settings.partitions))
        records = (record for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for record in batch)
        is_held = {record.key or b"": record.value is not None for record in records}
    return {key for key, has_status in is_held.items() if has_status}


def read(settings: KafkaSettings, since: list[int], to: list[int]) -> Window:
    """Return what happened between the offsets. Call this after the load has ended.

    Workflows that failed before `to` are followed past it to their last undo, so that slow ones are not left out.
    """
    consumer = _consumer(settings)
    topic, last = settings.topics.ledger, ends_of(settings)
    consumer.assign([TopicPartition(topic, p, offset) for p, offset in enumerate(since)])
    left = {p for p in range(settings.partitions) if last[p] > since[p]}
    window = Window()
    while left:
        for message in consumer.consume(2_000, 1.0):
            partition, offset, value = message.partition(), message.offset(), message.value()
            if message.error() or partition is None or offset is None:
                continue
            if offset + 1 >= last[partition]:
                left.discard(partition)
            with contextlib.suppress(UnreadableRecord):
                window.note(decode(value), message.timestamp()[1], inside=offset < to[partition])
    consumer.close()
    return window


def follow(settings: KafkaSettings, since: list[int], idle_s: float = 30.0) -> Iterator[tuple[object, int]]:
    """Yield events with their append times as they arrive, starting at `since`. Stop after `idle_s` without any."""
    consumer = _consumer(settings)
    consumer.assign([TopicPartition(settings.topics.ledger, p, offset) for p, offset in enumerate(since)])
    came_at = time.monotonic()
    try:
        while time.monotonic() - came_at < idle_s:
            for message in consumer.consume(2_000, 0.2):
                if message.error():
                    continue
                came_at = time.monotonic()
                with contextlib.suppress(UnreadableRecord):
                    yield decode(message.value()), message.timestamp()[1]
    finally:
        consumer.close()


def _consumer(settings: KafkaSettings) -> Consumer:
    return Consumer(
        {
            "bootstrap.servers": settings.bootstrap_servers,
            "group.id": "bench-recovery",
            "enable.auto.commit": False,
            "fetch.wait.max.ms": 10,
        }
    )
