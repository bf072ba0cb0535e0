"""Read uncached offset ranges in a background thread, merging nearby ranges into one read."""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from concurrent.futures import Future, InvalidStateError
from dataclasses import dataclass, field
from functools import cache
from itertools import zip_longest

from amends.kafka.consume.offset_reader import SCAN_MIN, OffsetReader
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import ReadTimedOut, RecordGone
from amends.kafka.ledger_cache.index import ReadResult
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings

GAP_MAX_RECORDS = 1_000
"""The largest gap between two ranges that is read through to save a seek.

Other reads queue for this thread, so latency is what counts, and a seek takes as long as reading a few thousand
records. Its CPU cost is much lower (`tail_or_seek.SEEK_COST_RECORDS`).
"""


@dataclass(slots=True)
class Range:
    """A request for the records of `key` in an inclusive offset range. `give_up_at` is in monotonic seconds."""

    partition: int
    key: bytes | None
    """None selects all keys."""
    from_offset: int
    to_offset: int
    give_up_at: float
    future: Future[list[Record]] = field(default_factory=Future)


def group_nearby_ranges(ranges: Iterable[Range]) -> list[list[Range]]:
    """Group the ranges of each partition that are at most `GAP_MAX_RECORDS` apart."""
    requests: list[list[Range]] = []
    partition = -1
    end = 0
    for wanted in sorted(ranges, key=lambda wanted: (wanted.partition, wanted.from_offset)):
        if wanted.partition == partition and wanted.from_offset <= end + GAP_MAX_RECORDS:
            requests[-1].append(wanted)
            end = max(end, wanted.to_offset)
        else:
            requests.append([wanted])
            partition = wanted.partition
            end = wanted.to_offset
    return requests


class RangeReader:
    """Reads offset ranges of one topic. Thread-safe. Close it when done."""

    def __init__(self, settings: KafkaSettings, topic: str) -> None:
        self.topic = topic
        self.sought = 0
        """The number of seeks made."""
        self._settings = settings
        self._lock = threading.Lock()
        self._closed = False
        # None is the stop signal and is always the last item.
        self._wanted: queue.SimpleQueue[Range | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._run, name="amends-ranges", daemon=True)
        self._thread.start()

    def read(self, wanted: Range) -> Future[list[Record]]:
        """Queue a read and return a future for its records, in order.

        The future fails with ReadTimedOut, or with RecordGone if the topic does not hold the whole range.
        """
        with self._lock:
            if not self._closed:
                self._wanted.put(wanted)
                return wanted.future
        complete_future(wanted.future, ReadTimedOut("the reader is closed"))
        return wanted.future

    def close(self) -> None:
        """Finish the queued reads and stop the thread. Safe to call twice."""
        with self._lock:
            if not self._closed:
                self._closed = True
                self._wanted.put(None)
        self._thread.join()

    def _run(self) -> None:
        running = True
        while running:
            with OffsetReader(self._settings) as seeker, contextlib.ExitStack() as stack:
                running = self._read_with(seeker, cache(lambda: stack.enter_context(PartitionReader(self._settings))))

    def _read_with(self, seeker: OffsetReader, open_scanner: Callable[[], PartitionReader]) -> bool:
        """Serve reads until closed (False), or until a timeout calls for new clients (True).

        A librdkafka client can lose track of a topic permanently.
        """
        while (first := self._wanted.get()) is not None:
            waiting = [first]
            with contextlib.suppress(queue.Empty):
                while (more := self._wanted.get_nowait()) is not None:
                    waiting.append(more)
                self._wanted.put(None)  # Put the stop signal back for the outer loop.
            answers = []
            for merged_ranges in rounds(group_nearby_ranges(waiting)):
                is_scan = any(merged.end - merged.begins_at > SCAN_MIN for merged in merged_ranges)
                answers.append(self._answer(open_scanner() if is_scan else seeker, merged_ranges))
            if not all(answers):
                return True
        return False

    def _answer(self, reader: PartitionReader, merged_ranges: list[MergedRange]) -> bool:
        """Read at most one merged range per partition and complete its requests. Return whether to keep the client."""
        failure: Exception | None = None
        try:
            self._read(reader, merged_ranges)
        except RecordGone as error:
            if len(merged_ranges) > 1:  # The error does not identify the range, so retry each one alone.
                answers = [self._answer(reader, [merged]) for merged in merged_ranges if not merged.is_read]
                return all(answers)
            failure = self._read_what_is_left(reader, merged_ranges[0], error)
        except Exception as error:  # Any failure is passed on to the waiting futures.
            failure = error
        for merged in merged_ranges:
            merged.answer(failure)
        return not isinstance(failure, ReadTimedOut)

    def _read_what_is_left(self, reader: PartitionReader, merged: MergedRange, gone: RecordGone) -> Exception | None:
        """Read what remains of a range whose start has been deleted. Return the error if that fails, otherwise None."""
        try:
            first, _ = reader.watermarks(TopicPartition(self.topic, merged.partition), merged.left_ms)
            if first <= merged.begins_at:
                return gone
            merged.begin(first)
            self._read(reader, [merged])
        except Exception as error:
            return error
        return None

    def _read(self, reader: PartitionReader, merged_ranges: list[MergedRange]) -> None:
        """Read these ranges, and complete each one's requests as soon as it has been read."""
        self.sought += len(merged_ranges)
        unread = {merged.partition: merged for merged in merged_ranges}
        starts = {TopicPartition(self.topic, p): merged.begins_at for p, merged in unread.items()}
        ends = {TopicPartition(self.topic, p): merged.end for p, merged in unread.items()}
        left_ms = max(merged.left_ms for merged in merged_ranges)
        give_up_at = time.monotonic() + left_ms / 1000
        for records in reader.read(starts, ends, idle_max_ms=left_ms):
            for record in records:
                unread[record.partition].add(record)
            for merged in [merged for merged in unread.values() if merged.is_read]:
                del unread[merged.partition]
                merged.answer()
            if unread and time.monotonic() > give_up_at:
                raise ReadTimedOut(f"{self.topic}{sorted(unread)}: older events were not read in time")


class MergedRange:
    """Nearby requests for one partition that are served by a single sequential read.

    The offsets from `begins_at` up to, but excluding, `next_offset` have been read, and reading stops at `end`. Only
    requested records are kept.
    """

    def __init__(self, requests: list[Range]) -> None:
        self.partition = requests[0].partition
        self.end = max(wanted.to_offset for wanted in requests) + 1
        self._requests = requests
        self._keys = {wanted.key for wanted in requests if wanted.key is not None}
        self._offsets = {
            offset
            for wanted in requests
            if wanted.key is None
            for offset in range(wanted.from_offset, wanted.to_offset + 1)
        }
        self.begin(min(wanted.from_offset for wanted in requests))

    def begin(self, offset: int) -> None:
        self.begins_at = self.next_offset = offset
        self._records: list[Record] = []

    @property
    def is_read(self) -> bool:
        return self.next_offset >= self.end

    @property
    def left_ms(self) -> int:
        """The time until the last of the requests' deadlines."""
        return max(1, int((max(wanted.give_up_at for wanted in self._requests) - time.monotonic()) * 1000))

    def add(self, record: Record) -> None:
        """Add the next record. The ledger has no offset gaps, so after a gap the range restarts at this record."""
        if record.offset != self.next_offset:
            self.begin(record.offset)
        self.next_offset = record.offset + 1
        if record.offset in self._offsets or (record.key or b"") in self._keys:
            self._records.append(record)

    def answer(self, failure: Exception | None = None) -> None:
        """Complete the requests that were read in full, and fail the others with `failure` or RecordGone."""
        for wanted in self._requests:
            if self.begins_at <= wanted.from_offset and wanted.to_offset < self.next_offset:
                complete_future(wanted.future, self._select(wanted))
            else:
                asked = (
                    f"partition {wanted.partition}: offsets {wanted.from_offset} to {wanted.to_offset} are incomplete"
                )
                read = f"the read covered {self.begins_at} up to, but excluding, {self.next_offset}"
                complete_future(wanted.future, failure or RecordGone(f"{asked}: {read}"))

    def _select(self, wanted: Range) -> list[Record]:
        first = bisect_left(self._records, wanted.from_offset, key=lambda record: record.offset)
        last = bisect_right(self._records, wanted.to_offset, key=lambda record: record.offset)
        return [record for record in self._records[first:last] if wanted.key in (None, record.key or b"")]


def rounds(groups: Iterable[list[Range]]) -> list[list[MergedRange]]:
    """Arrange the groups into rounds that can be read in parallel, with at most one range per partition in each."""
    of_partition: dict[int, list[MergedRange]] = {}
    for requests in groups:
        of_partition.setdefault(requests[0].partition, []).append(MergedRange(requests))
    return [[merged for merged in column if merged] for column in zip_longest(*of_partition.values())]


def complete_future(future: Future[list[Record]], outcome: ReadResult) -> None:
    """Complete a future with records or an exception."""
    with contextlib.suppress(InvalidStateError):  # cancelled in the meantime
        if isinstance(outcome, Exception):
            future.set_exception(outcome)
        else:
            future.set_result(outcome)
