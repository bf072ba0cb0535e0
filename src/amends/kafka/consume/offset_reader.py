"""A reader of the records at known offsets, whose cost does not depend on what lies between them."""

from __future__ import annotations

import time
from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import ClassVar

from amends.kafka.consume.base import REQUEST_MS
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import ReadTimedOut, RecordGone
from amends.kafka.records import Record, TopicPartition

READ_THROUGH_MAX = 64
"""The largest gap between two wanted records that is read through, because a seek would cost more."""
SCAN_MIN = 2_048
"""The shortest range that is worth a plain `PartitionReader`, which fetches megabytes beyond the range's end."""


class OffsetReader(PartitionReader):
    """A `PartitionReader` that seeks from one wanted record to the next. It can be used for many reads.

    It prefetches little, because a seek discards what has been prefetched. Long scans are therefore faster with a
    plain `PartitionReader`.
    """

    # The broker returns a larger record batch all the same.
    tuning: ClassVar[Mapping[str, int]] = {
        "max.partition.fetch.bytes": 64 * 1024,
        "queued.min.messages": READ_THROUGH_MAX,
        "fetch.queue.backoff.ms": 1,
    }

    def read_offsets(
        self, tp: TopicPartition, offsets: Iterable[int], *, idle_max_ms: int = REQUEST_MS
    ) -> list[Record]:
        """Return the records at these offsets, in the order of the partition and each once.

        Raises:
            RecordGone: The partition has no record at one of the offsets. `watermarks` tells which offsets it has.
            ReadTimedOut: Nothing arrived for `idle_max_ms`.
        """
        wanted = sorted(set(offsets))
        found = list(self.read_ranges(tp, ((offset, offset) for offset in wanted), idle_max_ms=idle_max_ms))
        if len(found) < len(wanted):
            missing = min(set(wanted) - {record.offset for record in found})
            raise RecordGone(f"{tp.topic}[{tp.partition}] has no record at offset {missing}")
        return found

    def read_ranges(
        self, tp: TopicPartition, ranges: Iterable[tuple[int, int]], *, idle_max_ms: int = REQUEST_MS
    ) -> Generator[Record]:
        """Yield the records in these inclusive offset ranges, which must be in ascending order and not overlap.

        Raises:
            RecordGone: A range starts before the partition's oldest record, or extends beyond its newest.
            ReadTimedOut: Nothing arrived for `idle_max_ms`.
        """
        records: Iterator[Record] | None = None
        ahead: Record | None = None  # a record that was received while looking for the end of the previous range
        position = 0
        try:
            for first, last in ranges:
                if records is None or first - position > READ_THROUGH_MAX:
                    if records is None:
                        self.replace({tp: first})
                    else:
                        self.seek(tp, first)
                    records = self._receive(tp, idle_max_ms)
                    ahead = None
                    position = first
                while position <= last:
                    record = ahead or next(records)
                    ahead = record if record.offset > last else None
                    position = record.offset + (ahead is None)
                    if first <= record.offset <= last:
                        yield record
        finally:
            self._owned_consumer().unassign()

    def _receive(self, tp: TopicPartition, idle_max_ms: int) -> Iterator[Record]:
        """Yield the records from the current position on. Raises RecordGone if one is wanted after the last."""
        give_up_at = time.monotonic() + idle_max_ms / 1000
        count = 1  # after a seek, the first record is often the only one that is wanted
        while True:
            batch = self.poll_batch(100, count)
            yield from batch.records
            end = batch.ends.get(tp)
            if end is not None and not (batch.records and batch.records[-1].offset >= end):
                raise RecordGone(f"{tp.topic}[{tp.partition}] has no record at or after offset {end}")
            if batch.records:
                give_up_at = time.monotonic() + idle_max_ms / 1000
                count = min(4 * count, 1_024)
            elif time.monotonic() > give_up_at:
                raise ReadTimedOut(f"no records received from {tp.topic}[{tp.partition}] for {idle_max_ms} ms")
