"""Consumers of manually assigned partitions, for tailing and for reading offset ranges."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import ClassVar

from confluent_kafka import TopicPartition as ClientPartition

from amends.kafka.client.options import consumer_options
from amends.kafka.consume.base import HEAD, REQUEST_MS, SHORT_FETCH_WAIT_MS, TAIL, BaseConsumer
from amends.kafka.errors import ReadTimedOut
from amends.kafka.records import Record, TopicPartition, by_partition
from amends.kafka.settings import KafkaSettings


class PartitionConsumer(BaseConsumer):
    """A consumer of manually assigned partitions. It joins no group and commits no offsets.

    Args:
        fetch_wait_ms: How long the broker may hold a fetch that finds no records. None keeps the client's setting.
        says_ends: Whether batches report the partition ends that were reached. Each report costs as much as a record,
            and under light traffic there is one for almost every record.
        gather_ms: How long to let records accumulate between batches under load.
        fetch_min_bytes: The broker holds a fetch for `fetch_wait_ms` unless it has this much to return.
    """

    tuning: ClassVar[Mapping[str, int]] = {}
    """Client options with which a subclass overrides the usual ones."""

    def __init__(
        self,
        settings: KafkaSettings,
        *,
        fetch_wait_ms: int | None = None,
        says_ends: bool = True,
        gather_ms: int = 0,
        fetch_min_bytes: int | None = None,
    ) -> None:
        options = consumer_options(settings, group="amends-reader", fetch_wait_ms=fetch_wait_ms)
        if fetch_min_bytes is not None:
            options["fetch.min.bytes"] = fetch_min_bytes
        options |= {**self.tuning, "enable.partition.eof": says_ends}
        super().__init__(options, gather_ms=gather_ms)

    def add(self, starts: Mapping[TopicPartition, int], deadline_ms: int = REQUEST_MS) -> dict[TopicPartition, int]:
        """Add partitions to the assignment, each at an offset, HEAD or TAIL, and return their actual start offsets.

        HEAD and TAIL are resolved first, so the position is known and no record is missed. Raises ReadTimedOut.
        """
        consumer = self._owned_consumer()
        found = self._resolve_starts(starts, deadline_ms)
        consumer.incremental_assign(
            [ClientPartition(*topic_partition, offset) for topic_partition, offset in found.items()]
        )
        self._starts |= found
        return found

    def remove(self, partitions: Iterable[TopicPartition]) -> None:
        """Remove partitions from the assignment. Partitions that are not assigned are ignored."""
        consumer = self._owned_consumer()
        held = set(self.assignment())
        consumer.incremental_unassign([ClientPartition(*p) for p in partitions if p in held])

    def replace(self, starts: Mapping[TopicPartition, int], deadline_ms: int = REQUEST_MS) -> dict[TopicPartition, int]:
        """Replace the assignment with these partitions and return their start offsets. Raises ReadTimedOut."""
        consumer = self._owned_consumer()
        found = self._resolve_starts(starts, deadline_ms)
        consumer.assign([ClientPartition(*topic_partition, offset) for topic_partition, offset in found.items()])
        self._starts |= found
        return found

    def _resolve_starts(self, starts: Mapping[TopicPartition, int], deadline_ms: int) -> dict[TopicPartition, int]:
        tails = [topic_partition for topic_partition, offset in starts.items() if offset == TAIL]
        # Use a single request, because each request would wait for the fetch in progress.
        ends = self.observe_ends(tails, deadline_ms) if tails else {}
        return {
            topic_partition: ends[topic_partition].offset
            if offset == TAIL
            else self._head(topic_partition, deadline_ms)
            if offset == HEAD
            else offset
            for topic_partition, offset in starts.items()
        }

    def _head(self, topic_partition: TopicPartition, deadline_ms: int) -> int:
        return self.watermarks(topic_partition, deadline_ms)[0]


class PartitionReader(PartitionConsumer):
    """Reads offset ranges, such as a whole changelog or a part of the ledger.

    It uses a short fetch wait. A partition often ends with a transaction marker, in which case the end is detected only
    when a fetch returns empty.
    """

    def __init__(self, settings: KafkaSettings, *, fetch_wait_ms: int = SHORT_FETCH_WAIT_MS) -> None:
        super().__init__(settings, fetch_wait_ms=fetch_wait_ms)

    def _request_offsets[Answer](
        self, request: Callable[[float], Answer], partitions: Iterable[TopicPartition], deadline_ms: int
    ) -> Answer:
        """Replace an idle client after a timeout, because it may have lost its brokers or a topic permanently."""
        try:
            return super()._request_offsets(request, partitions, deadline_ms)
        except ReadTimedOut:
            if not self.assignment():
                self._replace_client()
            raise

    def release(self) -> None:
        """Stop fetching, and let another thread use the reader."""
        self._owned_consumer().unassign()
        self._owner = None

    def ends(self, topic: str, partitions: Iterable[int], deadline_ms: int = REQUEST_MS) -> dict[TopicPartition, int]:
        """Return the next offset to be written in each partition. Raises ReadTimedOut."""
        observed = self.observe_ends([TopicPartition(topic, p) for p in partitions], deadline_ms)
        return {topic_partition: end.offset for topic_partition, end in observed.items()}

    def beginnings(self, places: Iterable[TopicPartition], deadline_ms: int = REQUEST_MS) -> dict[TopicPartition, int]:
        """Return the oldest offset of each partition, using one request per broker. Raises ReadTimedOut."""
        return self._find_offsets(dict.fromkeys(places, HEAD), deadline_ms)

    def offset_at(self, place: TopicPartition, at_ms: int, deadline_ms: int = REQUEST_MS) -> int:
        """Return the offset of the first record appended at or after `at_ms`, or the end offset if there is none.

        Raises ReadTimedOut.
        """
        _, end = self.watermarks(place, deadline_ms)
        found = self._find_offsets({place: at_ms}, deadline_ms)[place]
        return found if found >= 0 else end

    def read(
        self,
        starts: Mapping[TopicPartition, int],
        ends: Mapping[TopicPartition, int],
        *,
        idle_max_ms: int = 30_000,
    ) -> Iterator[list[Record]]:
        """Yield batches of all records from `starts` up to, but excluding, `ends`, in order within each partition.

        Raises:
            ReadTimedOut: Nothing arrived for `idle_max_ms`.
            RecordGone: An offset in `starts` is no longer on the topic.
        """
        open_ends = dict(ends)
        begun = self.replace({topic_partition: starts[topic_partition] for topic_partition in open_ends})
        for topic_partition, start in begun.items():
            if start >= open_ends[topic_partition]:
                self._done(open_ends, topic_partition)
        try:
            yield from self._read_to_ends(open_ends, idle_max_ms)
        finally:
            with contextlib.suppress(RuntimeError):  # a traceback can keep this generator until the reader is closed
                self._owned_consumer().unassign()

    def _read_to_ends(self, open_ends: dict[TopicPartition, int], idle_max_ms: int) -> Iterator[list[Record]]:
        give_up_at = time.monotonic() + idle_max_ms / 1000
        while open_ends:
            batch = self.poll_batch(100)
            if batch.records or batch.ends:
                give_up_at = time.monotonic() + idle_max_ms / 1000
            elif time.monotonic() > give_up_at:
                raise ReadTimedOut(f"no records received from {sorted(open_ends)} for {idle_max_ms} ms")
            wanted, reached = _within(batch.records, open_ends)
            if wanted:
                yield wanted
            # The end can be reached without a record at the last offset, if that offset is a transaction marker or was
            # compacted away.
            reached |= {
                topic_partition
                for topic_partition, offset in batch.ends.items()
                if offset >= open_ends.get(topic_partition, offset + 1)
            }
            for topic_partition in reached:
                self._done(open_ends, topic_partition)

    def _done(self, open_ends: dict[TopicPartition, int], topic_partition: TopicPartition) -> None:
        del open_ends[topic_partition]
        self.remove([topic_partition])


def _within(records: list[Record], open_ends: Mapping[TopicPartition, int]) -> tuple[list[Record], set[TopicPartition]]:
    """Return the records before their partition's end, and the partitions whose end they reach."""
    wanted: list[Record] = []
    reached: set[TopicPartition] = set()
    for topic_partition, run in by_partition(records):
        end = open_ends.get(topic_partition)
        if end is None:
            continue
        wanted += run if run[-1].offset < end else [record for record in run if record.offset < end]
        if run[-1].offset >= end - 1:
            reached.add(topic_partition)
    return wanted, reached
