"""One sink's place on Kafka: a member of its group, which feeds its courier with incidents and keeps its pages.

The group says who pages for which partition; no offset is committed. Who is given partitions reads the pages that were
kept and the incidents to their end, and only then sends anything (docs/decisions/0042).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping

from amends.console.paging.book import Book
from amends.console.paging.courier import Courier, log
from amends.console.paging.page import HEADER, Page, decode_page, encode_page
from amends.console.paging.posting import Poster
from amends.console.paging.settings import NotifierSettings
from amends.console.paging.sinks import Sink
from amends.kafka.consumer import HEAD, GroupConsumer, PartitionReader
from amends.kafka.errors import OwnershipLost, ReadTimedOut, RecordGone, WriteError
from amends.kafka.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.codec import UnreadableRecord

POLL_MS = 200
AGAIN_S = 1.0
"""Before Kafka is asked again for what it did not do."""
JOINING = "it has not been given its partitions, or not read them yet"


class _Stopped(Exception):  # noqa: N818 - no error
    """Leaves what would take long, because the notifier is to stop."""


class Follower:
    """One thread runs it; others may look at `courier`, `turned_at_ms` and `trouble`."""

    def __init__(
        self, kafka: KafkaSettings, settings: NotifierSettings, sink: Sink, publisher: Publisher, stop: threading.Event
    ) -> None:
        self._kafka = kafka
        self._publisher = publisher
        self._stop = stop
        self._key_prefix = f"{sink.name}:".encode()
        post, gap_ms = Poster(sink, settings.request_ms), 60_000 // settings.requests_per_minute
        self.courier = Courier(sink.name, post=post, keep=self._keep, now_ms=monotonic_ms, gap_ms=gap_ms)
        self.turned_at_ms = monotonic_ms()
        """When it last got on."""
        self.trouble = JOINING
        """What it has waited for from Kafka since then."""
        self._has_taken_over = False

    def run(self) -> None:
        """Page until it is stopped; a request that is under way ends first.

        Raises:
            KafkaFault: a person must change something: a right is missing, or a topic.
        """
        while not self._stop.is_set():
            try:
                self._follow()
            except _Stopped:
                return
            except (OwnershipLost, ReadTimedOut, RecordGone) as fault:
                self._wait_out(str(fault))

    def _follow(self) -> None:
        topics, courier = self._kafka.topics, self.courier
        with GroupConsumer(
            self._kafka,
            group=topics.sink_group(courier.sink),
            topics=[topics.incidents],
            on_assigned=self._take_over,
            on_revoked=self._give_up,
            on_lost=self._give_up,
        ) as consumer:
            while not self._stop.is_set():
                due_in_ms = courier.due_in_ms()
                for record in consumer.poll_batch(POLL_MS if due_in_ms is None else min(POLL_MS, due_in_ms)).records:
                    courier.hear(record)
                if self._has_taken_over and not self._stop.is_set():
                    courier.deliver()
                    self.turned_at_ms, self.trouble = monotonic_ms(), ""

    def _take_over(self, places: list[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Fill a new book; return where the incidents go on."""
        topics, courier = self._kafka.topics, self.courier
        self._give_up(places)
        with PartitionReader(self._kafka) as reader:
            for record in self._read(reader, reader.ends(topics.pages, range(reader.partitions_of(topics.pages)))):
                self._recall(record)
            ends = reader.ends(topics.incidents, [place.partition for place in places])
            for record in self._read(reader, ends):
                courier.hear(record)
        log.info("%s: %d partitions are read; %d pages wait", courier.sink, len(ends), courier.book.waiting)
        self._has_taken_over = True
        return ends

    def _give_up(self, places: list[TopicPartition]) -> None:
        self.courier.book, self._has_taken_over, self.trouble = Book(), False, JOINING

    def _read(self, reader: PartitionReader, ends: Mapping[TopicPartition, int]) -> Iterator[Record]:
        for batch in reader.read(dict.fromkeys(ends, HEAD), ends):
            if self._stop.is_set():
                raise _Stopped
            yield from batch

    def _recall(self, record: Record) -> None:
        if record.value is None or not (record.key or b"").startswith(self._key_prefix):
            return
        try:
            self.courier.book.recall(decode_page(record.value, record.header(HEADER)))
        except UnreadableRecord as error:
            log.warning("%r is left out, and its incident may be paged again: %s", record, error)

    def _keep(self, page: Page) -> None:
        """Write until it stands: to go on without would be to send the page again."""
        key = self._key_prefix + page.incident.incident_id.encode()
        value, header = encode_page(page)
        while True:
            try:
                self._publisher.publish_sync(self._kafka.topics.pages, key=key, value=value, headers=[(HEADER, header)])
                return
            except WriteError as error:
                self._wait_out(f"a page can't be kept on {self._kafka.topics.pages}: {error}")
            if self._stop.is_set():
                raise _Stopped

    def _wait_out(self, trouble: str) -> None:
        log.warning("%s: %s", self.courier.sink, trouble)
        self.trouble = trouble
        self._stop.wait(AGAIN_S)


def monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
