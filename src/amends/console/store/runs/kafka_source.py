"""Reads ledger records by offset for the store.

The database keeps only the offsets of a workflow that closed without an operator. When someone opens that workflow, its
events are fetched here.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from amends.kafka.consume.offset_reader import OffsetReader
from amends.kafka.errors import KafkaFault
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings

READERS = 4
REQUEST_MS = 5_000


class KafkaSource:
    """A `LedgerSource` with a few threads, because a Kafka consumer belongs to one thread.

    Args:
        find_outage: Returns why Kafka is known to be unreachable, or "". Pages then do not wait for a timeout.
    """

    def __init__(self, settings: KafkaSettings, find_outage: Callable[[], str]) -> None:
        self._settings = settings
        self._find_outage = find_outage
        self._threads = [ThreadPoolExecutor(1, "amends-console-fetch") for _ in range(READERS)]
        self._readers: dict[int, OffsetReader] = {}
        self._queued = [0] * READERS
        self._lock = threading.Lock()
        self._is_closed = False

    def oldest(self, partition: int) -> int:
        return self._call(lambda reader: reader.watermarks(self._topic_partition(partition), REQUEST_MS)[0])

    def read(self, partition: int, offsets: Sequence[int]) -> list[Record]:
        return self._call(
            lambda reader: reader.read_offsets(self._topic_partition(partition), offsets, idle_max_ms=REQUEST_MS)
        )

    def close(self) -> None:
        with self._lock:
            was_closed, self._is_closed = self._is_closed, True
        for number, thread in enumerate(() if was_closed else self._threads):
            thread.submit(self._discard, number)
            thread.shutdown()

    def _topic_partition(self, partition: int) -> TopicPartition:
        return TopicPartition(self._settings.topics.ledger, partition)

    def _call[T](self, request: Callable[[OffsetReader], T]) -> T:
        with self._lock:
            if self._is_closed:
                raise KafkaFault("the console is stopping")
            number = self._queued.index(min(self._queued))
            self._queued[number] += 1
            answer = self._threads[number].submit(self._answer, number, request)
        try:
            return answer.result()
        finally:
            with self._lock:
                self._queued[number] -= 1

    def _answer[T](self, number: int, request: Callable[[OffsetReader], T]) -> T:
        if outage := self._find_outage():
            raise KafkaFault(outage)
        if number not in self._readers:
            self._readers[number] = OffsetReader(self._settings)
        try:
            return request(self._readers[number])
        except BaseException:
            self._discard(number)
            raise

    def _discard(self, number: int) -> None:
        if (reader := self._readers.pop(number, None)) is not None:
            reader.close()
