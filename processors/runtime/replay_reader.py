"""Read ledger ranges for replays in a background thread with its own consumer."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from itertools import groupby, islice
from queue import SimpleQueue

from amends.kafka.consume.offset_reader import SCAN_MIN, OffsetReader
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import KafkaFault, ReadTimedOut, RecordGone
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.runtime.interfaces import ReplayRange
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.schemas.rules.lookups import ranges_to_read

logger = logging.getLogger(__name__)

AGAIN_S = 1.0
"""Delay between retries while the broker is unreachable."""
CLOSE_S = 5.0


class ReplayReader:
    """Reads replay ranges one after another, at most one per partition.

    Call it only from the loop's thread. Its own thread starts with the first range.
    """

    def __init__(self, kafka: KafkaSettings) -> None:
        self._kafka = kafka
        self._wanted: SimpleQueue[tuple[OwnedPartition, ReplayRange] | None] = SimpleQueue()
        self._ended: deque[tuple[OwnedPartition, ReplayRange, Exception | None]] = deque()
        self._out: set[OwnedPartition] = set()  # partitions whose range is queued or being read
        self._unwanted: set[OwnedPartition] = set()  # those of them that have been dropped
        self._closing = threading.Event()
        self._thread: threading.Thread | None = None
        self.records_read = 0
        """Ledger records read since startup."""

    @property
    def is_reading(self) -> bool:
        """Whether a range has been queued and not yet taken."""
        return bool(self._out)

    def want(self, owned: OwnedPartition, replay_range: ReplayRange) -> None:
        """Queue a range for reading. Never blocks."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="amends-reread", daemon=True)
            self._thread.start()
        self._out.add(owned)
        self._wanted.put((owned, replay_range))

    def drop(self, owned: OwnedPartition) -> None:
        """Cancel the range of a partition that is no longer owned."""
        if owned in self._out:
            self._unwanted.add(owned)

    def take(self) -> list[tuple[OwnedPartition, ReplayRange]]:
        """Return the ranges that have been fully read since the last call.

        Raises:
            KafkaFault: A range could not be read. Its partition must be restored from its checkpoint.
        """
        taken: list[tuple[OwnedPartition, ReplayRange]] = []
        while self._ended:
            owned, replay_range, fault = self._ended.popleft()
            self._out.discard(owned)
            if owned in self._unwanted:
                self._unwanted.discard(owned)
            elif fault is not None:
                raise fault
            else:
                taken.append((owned, replay_range))
        return taken

    def close(self) -> None:
        """Stop the thread and discard the range that it is reading."""
        self._closing.set()
        self._wanted.put(None)
        if self._thread is not None:
            self._thread.join(CLOSE_S)

    # --- the thread -------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        with PartitionReader(self._kafka) as reader, OffsetReader(self._kafka) as seeker:
            while (wanted := self._wanted.get()) is not None and not self._closing.is_set():
                owned, replay_range = wanted
                fault: Exception | None = None
                try:
                    self._read(reader, seeker, owned, replay_range)
                except Exception as error:  # re-raised in the loop, which rejoins the group or exits
                    fault = error
                self._ended.append((owned, replay_range, fault))
                del wanted, owned, replay_range, fault  # or they would keep a lost partition until the next replay

    def _read(
        self, reader: PartitionReader, seeker: OffsetReader, owned: OwnedPartition, replay_range: ReplayRange
    ) -> None:
        tp = TopicPartition(self._kafka.topics.ledger, owned.partition)
        read_to = -1
        while not self._is_over(owned):
            try:
                if read_to < 0:
                    if replay_range.from_ms is not None:
                        replay_range.located(reader.offset_at(tp, replay_range.from_ms))
                    replay_range.begins_at(reader.watermarks(tp)[0])
                start = max(replay_range.from_offset, read_to + 1)
                if start > replay_range.to_offset:
                    return
                for batch in _read_needed(reader, seeker, tp, start, replay_range):
                    for record in batch:
                        replay_range.take(record)
                        read_to = record.offset
                    self.records_read += len(batch)
                    if self._is_over(owned):
                        return
                return
            except RecordGone:
                if read_to >= 0:
                    raise
            except ReadTimedOut as late:
                logger.warning("replay of ledger partition %d timed out; retrying: %s", owned.partition, late)
            except KafkaFault as fault:
                logger.warning("replay of ledger partition %d failed: %s", owned.partition, fault)
                raise
            self._closing.wait(AGAIN_S)

    def _is_over(self, owned: OwnedPartition) -> bool:
        return self._closing.is_set() or owned in self._unwanted


def _read_needed(
    reader: PartitionReader, seeker: OffsetReader, tp: TopicPartition, start: int, replay_range: ReplayRange
) -> Iterator[list[Record]]:
    """Yield the range's records from `start` on, without its skips."""
    skips = replay_range.skips
    needed = ranges_to_read(start, replay_range.to_offset, skips)
    for are_short, ranges in groupby(needed, key=lambda each: bool(skips) and each[1] - each[0] < SCAN_MIN):
        if are_short:
            with closing(seeker.read_ranges(tp, ranges)) as records:
                while batch := list(islice(records, SCAN_MIN)):
                    yield batch
        else:
            for first, last in ranges:
                yield from reader.read({tp: first}, {tp: last + 1})
