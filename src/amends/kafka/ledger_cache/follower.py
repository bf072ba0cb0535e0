"""Read the ledger records of one key between two offsets, with low latency.

One thread reads the requested partitions, starting at the first requested offset, into an in-memory index of the last
few minutes. If reads are frequent, it keeps tailing the partition, and the next read waits for at most one fetch. If
they are rare, it releases the partition and seeks on the next read. Both cases use the same code and differ only in
when the partition is released. `tail_or_seek.py` makes that choice, which never affects a result. A partition that is
not being read costs nothing.

Records older than the index are read by `range_reader.py`, in a second thread.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from concurrent.futures import Future
from functools import partial

from amends.common.clock import monotonic_ms
from amends.kafka.consume.partition_reader import PartitionConsumer
from amends.kafka.errors import KafkaFault, ReadTimedOut, RecordGone, TopicsWrong
from amends.kafka.ledger_cache.index import Mailbox, PartitionIndex, PendingRead
from amends.kafka.ledger_cache.range_reader import Range, RangeReader, complete_future
from amends.kafka.ledger_cache.tail_or_seek import SEEK_COST_RECORDS
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings

logger = logging.getLogger(__name__)

_NO_KEY = b""
"""A key that no event has. Reading it waits for an offset without selecting any records."""
FETCH_EVERY_MS = 5
"""How long the broker collects records for one fetch, unless it has `FETCH_BYTES` of them sooner.

By default, every write of every agent would complete a fetch, which costs the broker and this process far more than the
record does.
"""
FETCH_BYTES = 256 * 1024
POLL_MS = 50
REST_MS = 25
"""How long the thread sleeps while no read is waiting, so that one poll returns several records."""
FORGET_MS = 1_000
"""How long the thread sleeps while it tails no partition and only has old records to evict."""
LOOK_AGAIN_MS = 100
"""The interval between checks for expired reads and stalled partitions."""
RETRY_MS = 1_000
REPLACE_AFTER_MS = 5_000
"""A consumer that returns nothing for this long while a read is waiting is replaced.

After all brokers are killed at once, a librdkafka 2.16 consumer can report "Unknown partition" permanently for a topic
that other clients find.
"""


class LedgerFollower:
    """A cache that reads a topic by key and offset. Safe to use from any thread or event loop. Close it when done.

    Args:
        keep_ms: How long a record stays in the index after it was fetched.
        bytes_max: The maximum size of the index. The oldest records are evicted first.
        seek_events: The cost of one seek, as a number of records read needlessly. 0 disables tailing between reads.
    """

    def __init__(
        self,
        settings: KafkaSettings,
        topic: str,
        *,
        keep_ms: int = 120_000,
        bytes_max: int = 256 * 1024 * 1024,
        seek_events: int = SEEK_COST_RECORDS,
    ) -> None:
        self.topic = topic
        self.looks = 0
        """The number of iterations of the polling loop."""
        self.begun = 0
        """The number of times that the thread started reading a partition."""
        self._settings = settings
        self._keep_ms = keep_ms
        self._bytes_max = bytes_max
        self._seek_events = seek_events
        self._lock = threading.Lock()
        self._indexes: dict[int, PartitionIndex] = {}
        # The consumer's assignment. Only the consumer's thread changes it.
        self._read_now: dict[int, PartitionIndex] = {}
        self._mailboxes: dict[asyncio.AbstractEventLoop, Mailbox] = {}
        self._stopping = threading.Event()
        self._wanted = threading.Event()
        self._next_check_ms = 0
        self._failure: KafkaFault | None = None
        self._range_reader = RangeReader(settings, topic)
        self._thread = threading.Thread(target=self._follow, name="amends-follower", daemon=True)
        self._thread.start()

    async def read(
        self, partition: int, key: bytes, from_offset: int, to_offset: int, *, deadline_ms: int = 10_000
    ) -> list[Record]:
        """Return the records of `key` from `from_offset` to `to_offset` inclusive, in order.

        The call waits until the partition has been read up to `to_offset`. If the topic is recreated while it is being
        tailed, old records are returned until its next record arrives. To rule that out, check that the last record
        returned is the one that you wrote.

        Raises:
            ReadTimedOut: The partition was not read up to `to_offset` before the deadline.
            RecordGone: `from_offset` is no longer on the topic.
        """
        if (cached := self._read_cached(partition, key, from_offset, to_offset)) is not None:
            return cached
        loop = asyncio.get_running_loop()
        mailbox = self._mailboxes.get(loop) or self._new_mailbox(loop)
        future: asyncio.Future[list[Record]] = loop.create_future()
        self._begin_read(
            partition, PendingRead(key, from_offset, to_offset, _after(deadline_ms), partial(mailbox.put, future))
        )
        return await future

    def read_sync(
        self, partition: int, key: bytes, from_offset: int, to_offset: int, *, deadline_ms: int = 10_000
    ) -> list[Record]:
        """The blocking version of `read`."""
        if (cached := self._read_cached(partition, key, from_offset, to_offset)) is not None:
            return cached
        future: Future[list[Record]] = Future()
        self._begin_read(
            partition, PendingRead(key, from_offset, to_offset, _after(deadline_ms), partial(complete_future, future))
        )
        return future.result()

    async def fetch(self, partition: int, offset: int, *, deadline_ms: int = 10_000) -> Record:
        """Return the record at `offset`.

        Raises:
            ReadTimedOut: The record was not read before the deadline.
            RecordGone: There is no record at that offset, or it has been deleted.
        """
        record, is_to_come = self._cached_at(partition, offset)
        if is_to_come:
            await self._reach(partition, offset, deadline_ms)
            record, _ = self._cached_at(partition, offset)
        if record is not None:
            return record
        (record,) = await asyncio.wrap_future(
            self._range_reader.read(Range(partition, None, offset, offset, _after(deadline_ms)))
        )
        return record

    async def _reach(self, partition: int, offset: int, deadline_ms: int) -> None:
        """Wait until the follower has read `offset`. Raises ReadTimedOut."""
        await self.read(partition, _NO_KEY, offset, offset, deadline_ms=deadline_ms)

    @property
    def sought(self) -> int:
        """The number of seeks made to read records that were not in the index."""
        return self._range_reader.sought

    @property
    def failure(self) -> KafkaFault | None:
        """The error that stopped the follower, or None. After one, every read fails and the process should exit."""
        return self._failure

    def close(self) -> None:
        """Stop both threads and fail any waiting reads. Safe to call twice."""
        self._stopping.set()
        self._wanted.set()
        self._thread.join()
        self._range_reader.close()
        self._fail_waiters(ReadTimedOut("the follower is closed"))

    def __enter__(self) -> LedgerFollower:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _read_cached(self, partition: int, key: bytes, from_offset: int, to_offset: int) -> list[Record] | None:
        """Count a read in the cost model, and return its records if the index covers the whole range."""
        with self._lock:
            index = self._indexes.get(partition)
            if index is None:
                index = self._indexes[partition] = PartitionIndex()
            index.ask(from_offset, to_offset, monotonic_ms(), self._seek_events)
            if not index.reached(to_offset) or from_offset < index.begins_at or self._failure is not None:
                return None
            return index.select(key, from_offset, to_offset)

    def _cached_at(self, partition: int, offset: int) -> tuple[Record | None, bool]:
        """Return the cached record at `offset`, if any, and whether the follower is still reading towards it."""
        with self._lock:
            index = self._indexes.get(partition)
            if index is None or not index.is_positioned:
                return None, False
            return index.at(offset), partition in self._read_now and not index.reached(offset)

    def _new_mailbox(self, loop: asyncio.AbstractEventLoop) -> Mailbox:
        with self._lock:
            for closed in [known for known, mailbox in self._mailboxes.items() if mailbox.closed]:
                del self._mailboxes[closed]
            return self._mailboxes.setdefault(loop, Mailbox(loop))

    def _begin_read(self, partition: int, waiter: PendingRead) -> None:
        with self._lock:
            ended = self._failure or (ReadTimedOut("the follower is closed") if self._stopping.is_set() else None)
            index = self._indexes[partition]
            waits = ended is None and not index.reached(waiter.to_offset)
            if waits:
                index.wait(waiter, monotonic_ms())
        if waits:
            self._wanted.set()
        elif ended is not None:
            waiter.complete(ended)
        else:
            self._answer(partition, index, waiter)

    def _answer(self, partition: int, index: PartitionIndex, waiter: PendingRead) -> None:
        """Complete a read whose last offset has been reached, fetching any older part from the topic."""
        with self._lock:
            cached = index.select(waiter.key, waiter.from_offset, waiter.to_offset)
            begins_at = index.begins_at
        if waiter.from_offset >= begins_at:
            waiter.complete(cached)
            return
        last = min(waiter.to_offset, begins_at - 1)
        older = self._range_reader.read(Range(partition, waiter.key, waiter.from_offset, last, waiter.give_up_at))
        older.add_done_callback(lambda done: waiter.complete_after(done, cached))

    def _follow(self) -> None:
        try:
            while not self._stopping.is_set():
                with PartitionConsumer(
                    self._settings, fetch_wait_ms=FETCH_EVERY_MS, fetch_min_bytes=FETCH_BYTES, says_ends=False
                ) as consumer:
                    self._follow_with(consumer)
        except KafkaFault as error:
            self._fail(error)
        except Exception as error:
            logger.exception("unexpected error in the ledger follower")
            self._fail(KafkaFault(f"unexpected error in the ledger follower: {error}"))

    def _follow_with(self, consumer: PartitionConsumer) -> None:
        """Read until the follower is closed or the consumer has to be replaced."""
        try:
            self._resume(consumer)
            self._read_with(consumer)
        except (RecordGone, ReadTimedOut) as error:
            logger.warning("restarting the consumer of %s: %s", self.topic, error)
        except TopicsWrong as error:
            logger.warning("restarting the consumer of %s after a pause: %s", self.topic, error)
            self._stopping.wait(RETRY_MS / 1000)

    def _resume(self, consumer: PartitionConsumer) -> None:
        """Resume each partition where the previous consumer stopped, if the topic still has those offsets.

        The watermark requests share a budget of `RETRY_MS`. A partition whose request times out is released, and is
        started again if a read is waiting for it.
        """
        give_up_at_ms = monotonic_ms() + RETRY_MS
        for partition, index in list(self._read_now.items()):
            tp = TopicPartition(self.topic, partition)
            try:
                first, end = consumer.watermarks(tp, max(1, give_up_at_ms - monotonic_ms()))
            except ReadTimedOut as error:
                logger.warning("%s", error)
                with self._lock:
                    self._read_now.pop(partition).let_go()
                continue
            with self._lock:
                index.resume_within(first, end)
                start = index.resumes_at
                index.stalled_since_ms = monotonic_ms()
            consumer.add({tp: start})

    def _read_with(self, consumer: PartitionConsumer) -> None:
        while not self._stopping.is_set():
            self._update_assignment(consumer)
            # A new read can interrupt a sleep but not a poll, so block in the poll only if a read is already waiting.
            records = consumer.poll_batch(POLL_MS if self._has_waiters() else 0).records if self._read_now else []
            self.looks += 1
            self._index_records(records)
            self._check_deadlines()
            self._sleep_if_idle()

    def _update_assignment(self, consumer: PartitionConsumer) -> None:
        """Assign exactly the partitions that have waiting reads or are worth tailing."""
        now_ms = monotonic_ms()
        with self._lock:
            ended = [
                partition
                for partition, index in self._read_now.items()
                if not (index.awaited or index.should_keep_tailing(now_ms))
            ]
            for partition in ended:
                self._read_now.pop(partition).let_go()
            begun = {p: index for p, index in self._indexes.items() if index.awaited and p not in self._read_now}
            for index in begun.values():
                index.seek_to_waiters()
            self._read_now |= begun
            starts = {TopicPartition(self.topic, p): index.resumes_at for p, index in begun.items()}
        if ended:
            consumer.remove(TopicPartition(self.topic, partition) for partition in ended)
        if starts:
            self.begun += len(starts)
            consumer.add(starts)

    def _has_waiters(self) -> bool:
        with self._lock:
            return any(index.awaited for index in self._indexes.values())

    def _sleep_if_idle(self) -> None:
        """If no read is waiting, sleep until one arrives or the next poll is due."""
        self._wanted.clear()
        if not self._has_waiters() and not self._stopping.is_set():
            self._wanted.wait((REST_MS if self._read_now else FORGET_MS) / 1000)

    def _index_records(self, records: list[Record]) -> None:
        """Index the new records, evict old ones, and complete the reads that can be answered."""
        now_ms = monotonic_ms()
        with self._lock:
            for record in records:
                if (read := self._read_now.get(record.partition)) is not None:
                    read.add(record, now_ms)
            bytes_max = self._bytes_max // max(1, len(self._indexes))
            for index in self._indexes.values():
                index.forget(now_ms - self._keep_ms, bytes_max)
            ready = [(p, index, index.take_reached()) for p, index in self._read_now.items() if index.awaited]
        for partition, index, waiters in ready:
            for waiter in waiters:
                self._answer(partition, index, waiter)

    def _check_deadlines(self) -> None:
        """Fail the reads whose deadline has passed. Raises ReadTimedOut if the consumer has stalled."""
        now_ms = monotonic_ms()
        if now_ms < self._next_check_ms:
            return
        self._next_check_ms = now_ms + LOOK_AGAIN_MS
        with self._lock:
            late = [(p, w) for p, index in self._indexes.items() for w in index.take_late(now_ms / 1000)]
            silent = [
                partition
                for partition, index in self._read_now.items()
                if index.awaited and now_ms - index.stalled_since_ms > REPLACE_AFTER_MS
            ]
        for partition, waiter in late:
            waiter.complete(
                ReadTimedOut(f"{self.topic}[{partition}] was not read up to offset {waiter.to_offset} in time")
            )
        if silent:
            raise ReadTimedOut(f"no records received from partitions {silent} for {REPLACE_AFTER_MS} ms")

    def _fail(self, error: KafkaFault) -> None:
        logger.error("the follower of %s stopped: %s", self.topic, error)
        with self._lock:
            self._failure = error
        self._fail_waiters(error)

    def _fail_waiters(self, error: KafkaFault) -> None:
        with self._lock:
            waiters = [waiter for index in self._indexes.values() for waiter in index.take_waiters()]
        for waiter in waiters:
            waiter.complete(error)


def _after(deadline_ms: int) -> float:
    return time.monotonic() + deadline_ms / 1000
