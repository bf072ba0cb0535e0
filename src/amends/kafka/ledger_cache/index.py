"""The in-memory index of one tailed partition, and its waiting reads. The follower's lock guards each index."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from operator import attrgetter

from amends.kafka.ledger_cache.tail_or_seek import TailCredit, after_read
from amends.kafka.records import Record

LOOKBACK_MAX_RECORDS = 10_000
"""How far before the newest requested offset tailing may start, so that a read of old records delays no other read.

The limit does not apply if the index already holds the first requested record: dropping those records would force a
seek for every read that needs them.
"""
_RECORD_COST_BYTES = 400
"""The approximate memory overhead of a record, in addition to its key and value."""
_offset_of = attrgetter("offset")


ReadResult = list[Record] | Exception


@dataclass(eq=False, slots=True)
class PendingRead:
    """A pending read. `give_up_at` is in monotonic seconds. `complete` receives the result, once."""

    key: bytes
    from_offset: int
    to_offset: int
    give_up_at: float
    complete: Callable[[ReadResult], None]

    def complete_after(self, older: concurrent.futures.Future[list[Record]], cached: list[Record]) -> None:
        """Complete the read with the older records from the topic, followed by those from the index."""
        error = older.exception()
        self.complete(error if isinstance(error, Exception) else older.result() + cached)


class Mailbox:
    """Delivers read results to one event loop, with a single wake-up for all results that arrive before it runs."""

    __slots__ = ("_answers", "_loop", "_woken")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._answers: deque[tuple[asyncio.Future[list[Record]], ReadResult]] = deque()
        self._woken = False

    @property
    def closed(self) -> bool:
        return self._loop.is_closed()

    def put(self, future: asyncio.Future[list[Record]], outcome: ReadResult) -> None:
        """Complete `future` on its event loop. May be called from any thread."""
        self._answers.append((future, outcome))
        if not self._woken:  # The flag is reset before the queue is drained, so no result is left in it.
            self._woken = True
            with contextlib.suppress(RuntimeError):  # A closed loop has no waiters left.
                self._loop.call_soon_threadsafe(self._empty)

    def _empty(self) -> None:
        self._woken = False
        while self._answers:
            future, outcome = self._answers.popleft()
            if future.done():  # cancelled in the meantime
                continue
            if isinstance(outcome, Exception):
                future.set_exception(outcome)
            else:
                future.set_result(outcome)


class PartitionIndex:
    """A cache of every record from `begins_at` up to, but excluding, `next_offset`. Valid once `is_positioned` is true.

    The ledger has no offset gaps, so a gap means that reading went wrong, and the index restarts at the record after
    it. The ledger may also be truncated or recreated while the partition is not tailed. Tailing therefore resumes at
    the last cached record (`resumes_at`), and no offset counts as reached until that record has been received again. If
    a different record arrives instead, the index restarts.
    """

    __slots__ = (
        "_by_key",
        "_bytes",
        "_credit",
        "_order",
        "_unverified",
        "_waiters",
        "begins_at",
        "is_positioned",
        "next_offset",
        "stalled_since_ms",
    )  # fmt: skip

    def __init__(self) -> None:
        self.is_positioned = False
        self.begins_at = 0
        self.next_offset = 0
        self.stalled_since_ms = 0
        """While a read is waiting: when the last record arrived, or when the wait began if that is later."""
        self._bytes = 0
        self._unverified = False
        self._by_key: dict[bytes, list[Record]] = {}
        self._order: deque[tuple[int, Record]] = deque()
        self._waiters: list[PendingRead] = []
        self._credit: TailCredit | None = None

    def resume_within(self, first: int, end: int) -> None:
        """Prepare to resume with a new consumer. Restart if the position is outside the topic's `first` to `end`."""
        self.let_go()
        if not first <= self.resumes_at <= self.next_offset <= end:
            self.restart_at(min(max(first, self.next_offset), end))

    def restart_at(self, offset: int) -> None:
        """Clear the index and restart it at `offset`."""
        self.is_positioned = True
        self.begins_at = self.next_offset = offset
        self._bytes = 0
        self._unverified = False
        self._by_key.clear()
        self._order.clear()

    def let_go(self) -> None:
        """Note that tailing has stopped. The cache is unverified until its last record has been received again."""
        self._unverified = bool(self._order)

    @property
    def resumes_at(self) -> int:
        """The offset at which the consumer should resume."""
        return self.next_offset - 1 if self._unverified else self.next_offset

    def add(self, record: Record, now_ms: int) -> None:
        """Add the next record. Records before the current position, prefetched before a seek, are ignored."""
        if self._unverified or record.offset != self.next_offset:
            if self._unverified and _is_same(record, self._order[-1][1]):
                self._unverified = False
                return
            if record.offset < self.resumes_at:
                return
            self.restart_at(record.offset)
        self._order.append((now_ms, record))
        self._by_key.setdefault(record.key or b"", []).append(record)
        self._bytes += _cost(record)
        self.next_offset = record.offset + 1
        self.stalled_since_ms = now_ms

    def forget(self, read_before_ms: int, bytes_max: int) -> None:
        """Evict the records fetched before `read_before_ms`, then the oldest until the index fits `bytes_max`."""
        while self._order and (self._order[0][0] < read_before_ms or self._bytes > bytes_max):
            _, record = self._order.popleft()
            self._bytes -= _cost(record)
            key = record.key or b""
            of_key = self._by_key[key]
            if len(of_key) == 1:
                del self._by_key[key]
            else:
                del of_key[0]
            self.begins_at = record.offset + 1
        self._unverified = self._unverified and bool(self._order)

    def select(self, key: bytes, from_offset: int, to_offset: int) -> list[Record]:
        """Return the cached records of `key` in the inclusive offset range."""
        of_key = self._by_key.get(key, [])
        first = bisect_left(of_key, from_offset, key=_offset_of)
        last = bisect_right(of_key, to_offset, key=_offset_of)
        return of_key[first:last]

    def at(self, offset: int) -> Record | None:
        """Return the record at `offset` if it is cached."""
        found = bisect_left(self._order, offset, key=lambda entry: entry[1].offset)
        if found < len(self._order) and self._order[found][1].offset == offset:
            return self._order[found][1]
        return None

    def reached(self, offset: int) -> bool:
        """Return whether the index is verified and has been read through `offset`."""
        return self.is_positioned and not self._unverified and self.next_offset > offset

    def ask(self, from_offset: int, to_offset: int, now_ms: int, seek_events: int) -> None:
        """Count a read of this range in the cost model."""
        self._credit = after_read(self._credit, from_offset, to_offset, now_ms, seek_events=seek_events)

    def should_keep_tailing(self, now_ms: int) -> bool:
        """Return whether to keep tailing although no read is waiting."""
        return self._credit is not None and self._credit.should_keep_tailing(self.next_offset, now_ms)

    def seek_to_waiters(self) -> None:
        """Move the index forward to where the waiting reads start.

        The index keeps its position if it already reaches that offset or holds the first requested record.
        """
        first = min(waiter.from_offset for waiter in self._waiters)
        start = max(first, max(waiter.to_offset for waiter in self._waiters) - LOOKBACK_MAX_RECORDS)
        if not self.is_positioned or (start > self.next_offset and not self.begins_at <= first < self.next_offset):
            self.restart_at(start)

    @property
    def awaited(self) -> bool:
        """Whether any read is waiting."""
        return bool(self._waiters)

    def wait(self, waiter: PendingRead, now_ms: int) -> None:
        if not self._waiters:
            self.stalled_since_ms = now_ms
        self._waiters.append(waiter)

    def take_reached(self) -> list[PendingRead]:
        """Remove and return the reads whose last offset has been reached."""
        return self._take([waiter for waiter in self._waiters if self.reached(waiter.to_offset)])

    def take_late(self, now: float) -> list[PendingRead]:
        """Remove and return the reads whose deadline has passed."""
        return self._take([waiter for waiter in self._waiters if waiter.give_up_at < now])

    def take_waiters(self) -> list[PendingRead]:
        return self._take(list(self._waiters))

    def _take(self, taken: list[PendingRead]) -> list[PendingRead]:
        if taken:
            self._waiters = [waiter for waiter in self._waiters if waiter not in taken]
        return taken


def _is_same(one: Record, other: Record) -> bool:
    return (one.offset, one.appended_at_ms, one.key, one.value) == (
        other.offset, other.appended_at_ms, other.key, other.value,
    )  # fmt: skip


def _cost(record: Record) -> int:
    return len(record.key or b"") + len(record.value or b"") + _RECORD_COST_BYTES
