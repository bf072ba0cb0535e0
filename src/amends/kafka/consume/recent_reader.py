"""A reader of the latest records of a topic."""

from __future__ import annotations

from collections.abc import Iterator

from amends.kafka.consume.base import REQUEST_MS
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import Record, TopicPartition


class RecentReader(PartitionReader):
    """A `PartitionReader` that can also read the ends of all partitions of a topic at once."""

    def read_since(self, topic: str, at_ms: int, records_max: int) -> Iterator[list[Record]]:
        """Yield batches of the records since `at_ms`, but only the last `records_max` of each partition.

        Raises TopicsWrong, AccessRefused or ReadTimedOut.
        """
        times_ms = {TopicPartition(topic, p): at_ms for p in range(self.partitions_of(topic))}
        firsts = {tp: offset for tp, offset in self._find_offsets(times_ms, REQUEST_MS).items() if offset >= 0}
        if firsts:
            ends = self.ends(topic, [tp.partition for tp in firsts])
            starts = {tp: max(first, ends[tp] - records_max) for tp, first in firsts.items()}
            yield from self.read(starts, ends, idle_max_ms=REQUEST_MS)
