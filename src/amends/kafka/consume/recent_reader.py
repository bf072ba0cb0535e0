"""A reader of the latest records of a topic."""

from __future__ import annotations

from collections.abc import Iterator

from confluent_kafka import TopicPartition as ClientPartition

from amends.kafka.consume.base import REQUEST_MS, request_with_retries
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import Record, TopicPartition


class RecentReader(PartitionReader):
    """A `PartitionReader` that can also read the ends of all partitions of a topic at once."""

    def read_since(self, topic: str, at_ms: int, records_max: int) -> Iterator[list[Record]]:
        """Yield batches of the records since `at_ms`, but only the last `records_max` of each partition.

        Raises TopicsWrong, AccessRefused or ReadTimedOut.
        """
        consumer = self._owned_consumer()
        asked = [ClientPartition(topic, p, at_ms) for p in range(self.partitions_of(topic))]
        found = request_with_retries(
            lambda left_s: consumer.offsets_for_times(asked, timeout=left_s), topic, REQUEST_MS
        )
        firsts = {TopicPartition(topic, each.partition): each.offset for each in found if each.offset >= 0}
        if firsts:
            ends = self.ends(topic, [tp.partition for tp in firsts])
            starts = {tp: max(first, ends[tp] - records_max) for tp, first in firsts.items()}
            yield from self.read(starts, ends, idle_max_ms=REQUEST_MS)
