"""The Kafka side of one sink: consumes incidents for its sender and stores the state of its pages.

The incidents of one cause are spread over all partitions, so one notifier must see them all. Each sink has a consumer
group that only elects this leader: the member that is assigned partition 0 of the pages topic. No offsets are
committed.

The leader reads the stored pages and the incident history to the end before it sends anything. It reads one batch
between polls, because the history is unbounded and the group evicts a member that stops polling.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator

from amends.common.clock import monotonic_ms, wall_ms
from amends.console.notifier.backlog import PageBacklog
from amends.console.notifier.http import PagePoster
from amends.console.notifier.page import HEADER, Page, decode_page, encode_page
from amends.console.notifier.sender import PageSender, log
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Sink
from amends.kafka.admin.expiry import expire_keys
from amends.kafka.consume.group_consumer import HEAD, TAIL, GroupConsumer, PartitionConsumer, PartitionReader
from amends.kafka.errors import OwnershipLost, ReadTimedOut, RecordGone, WriteError
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.rules.incident_decisions import SHARED_KINDS
from amends.schemas.serialization.codec import UnreadableRecord
from amends.schemas.topics import expiry_interval_ms

POLL_MS = 200
KAFKA_RETRY_DELAY_S = 1.0
"""The delay before a failed Kafka operation is retried."""
FIRST_EXPIRY_MS = 600_000
"""The longest time until a new leader first deletes expired pages."""
JOINING = "still waiting for a partition assignment or reading the assigned partitions"


class _Stopped(Exception):  # noqa: N818 - not an error
    """Interrupts a long operation because the notifier is stopping."""


class SinkConsumer:
    """Consumes incidents for one sink, on one thread. Others may read `sender`, `polled_at_ms` and `problem`."""

    def __init__(
        self, kafka: KafkaSettings, settings: NotifierSettings, sink: Sink, publisher: Publisher, stop: threading.Event
    ) -> None:
        self._kafka = kafka
        self._publisher = publisher
        self._stop = stop
        self._key_prefix = f"{sink.name}:".encode()
        post = PagePoster(sink, settings.request_ms)
        gap_ms = 60_000 // settings.requests_per_minute
        self._policy = settings.policy_for(sink)
        self.sender = PageSender(
            sink.name,
            post=post,
            keep=self._keep,
            now_ms=monotonic_ms,
            gap_ms=gap_ms,
            wall_ms=wall_ms,
            escalations_only=sink.escalations_only,
        )
        self.polled_at_ms = monotonic_ms()
        """When the loop last made progress."""
        self.problem = JOINING
        """The Kafka problem that has blocked the loop since then, or ""."""
        self._work: Generator[None] | None = None  # advanced once between two polls of the group

    def run(self) -> None:
        """Send pages until stopped. A request that is in progress is finished first.

        Raises:
            KafkaFault: An ACL or a topic is missing, which an operator must fix.
        """
        while not self._stop.is_set():
            try:
                try:
                    self._follow()
                finally:
                    self._reset([])  # a consumer that fails may not have called `on_revoked` or `on_lost`
            except _Stopped:
                return
            except (OwnershipLost, ReadTimedOut, RecordGone) as fault:
                self._wait_out(str(fault))

    def _follow(self) -> None:
        topics = self._kafka.topics
        with GroupConsumer(
            self._kafka,
            group=topics.sink_group(self.sender.sink),
            # If the incidents topic gains partitions, the group rebalances and the leader starts again.
            topics=[topics.pages, topics.incidents],
            start=TAIL,
            on_assigned=self._begin,
            on_revoked=self._reset,
            on_lost=self._reset,
        ) as group:
            while not self._stop.is_set():
                group.poll_batch(POLL_MS if self._work is None else 0)
                if self._work is not None:
                    next(self._work)

    def _begin(self, partitions: list[TopicPartition]) -> None:
        self._reset(partitions)
        self._work = self._lead() if TopicPartition(self._kafka.topics.pages, 0) in partitions else self._stand_by()

    def _reset(self, partitions: list[TopicPartition]) -> None:
        if self._work is not None:
            self._work.close()
        self.sender.backlog = PageBacklog(self._policy)
        self._work = None
        self.problem = JOINING

    def _stand_by(self) -> Generator[None]:
        log.info("%s: standing by, because another notifier sends the pages", self.sender.sink)
        while True:
            self.polled_at_ms = monotonic_ms()
            self.problem = ""
            self._stop.wait(POLL_MS / 1000)
            yield

    def _lead(self) -> Generator[None]:
        """Rebuild the backlog and then send pages. Yields after each batch, and directly before each request."""
        topics = self._kafka.topics
        sender = self.sender
        ends: dict[str, dict[TopicPartition, int]] = {}
        with PartitionReader(self._kafka) as reader:
            for topic, take in ((topics.pages, self._recall), (topics.incidents, sender.observe)):
                ends[topic] = reader.ends(topic, range(reader.partitions_of(topic)))
                for batch in reader.read(dict.fromkeys(ends[topic], HEAD), ends[topic]):
                    for record in batch:
                        take(record)
                    yield
        log.info("%s: finished reading the stored pages and incidents; sending pages from now on", sender.sink)
        with PartitionConsumer(self._kafka, says_ends=False) as tail:
            tail.add(ends[topics.incidents])
            interval_ms = expiry_interval_ms(self._kafka.ledger_retention_ms)
            expire_at_ms = monotonic_ms() + min(interval_ms, FIRST_EXPIRY_MS)
            while True:
                if monotonic_ms() >= expire_at_ms:
                    yield from self._expire_pages()
                    expire_at_ms = monotonic_ms() + interval_ms
                due_in_ms = sender.due_in_ms()
                for record in tail.poll_batch(POLL_MS if due_in_ms is None else min(POLL_MS, due_in_ms)).records:
                    sender.observe(record)
                yield
                if not self._stop.is_set():
                    sender.deliver()
                    self.polled_at_ms = monotonic_ms()
                    self.problem = ""

    def _expire_pages(self) -> Generator[None]:
        """Delete this sink's resolved pages that are older than the ledger's retention.

        The notifier may not read the ledger's actual retention, so a page also waits until the processors have deleted
        its incident. They never delete that of a tool or lane.
        """
        stored: set[bytes] = set()
        topic = self._kafka.topics.pages
        before_ms = wall_ms() - self._kafka.ledger_retention_ms

        def is_expired(record: Record) -> bool:
            pages: list[Page] = []
            self._load(record, pages.append)
            return any(
                self.sender.backlog.is_expired(page, before_ms)
                and (page.incident.kind in SHARED_KINDS or page.incident.incident_id.encode() not in stored)
                for page in pages
            )

        try:
            with PartitionReader(self._kafka) as reader:
                incidents = self._kafka.topics.incidents
                ends = reader.ends(incidents, range(reader.partitions_of(incidents)))
                for batch in reader.read(dict.fromkeys(ends, HEAD), ends):
                    for record in batch:
                        (stored.discard if record.value is None else stored.add)(record.key or b"")
                    yield
                for number in range(reader.partitions_of(topic)):
                    yield from expire_keys(reader, self._publisher, TopicPartition(topic, number), is_expired)
        except (ReadTimedOut, RecordGone, WriteError) as fault:
            log.warning("%s: expired pages were not deleted, and will be tried again: %s", self.sender.sink, fault)

    def _recall(self, record: Record) -> None:
        self._load(record, self.sender.backlog.recall)

    def _load(self, record: Record, take: Callable[[Page], None]) -> None:
        if record.value is None or not (record.key or b"").startswith(self._key_prefix):
            return
        try:
            take(decode_page(record.value, record.header(HEADER)))
        except UnreadableRecord as error:
            log.warning("skipping unreadable page record %r; its incident may be paged again: %s", record, error)

    def _keep(self, page: Page) -> None:
        """Store a page, retrying until the write succeeds. Without the record, the page would be sent again."""
        key = self._key_prefix + page.incident.incident_id.encode()
        value, header = encode_page(page)
        while True:
            try:
                self._publisher.publish_sync(self._kafka.topics.pages, key=key, value=value, headers=[(HEADER, header)])
                return
            except WriteError as error:
                self._wait_out(f"cannot store a page in {self._kafka.topics.pages}: {error}")
            if self._stop.is_set():
                raise _Stopped

    def _wait_out(self, problem: str) -> None:
        log.warning("%s: %s", self.sender.sink, problem)
        self.problem = problem
        self._stop.wait(KAFKA_RETRY_DELAY_S)
