"""The Kafka implementation of `Ledger`, and factories for runtimes that use it."""

from __future__ import annotations

import asyncio
import itertools
import logging
import os
import secrets
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial

from amends.kafka.access.default_broker import check_dev_server
from amends.kafka.consume.group_consumer import HEAD
from amends.kafka.consume.offset_check import OffsetGuard
from amends.kafka.consume.reader_pool import ReaderPool
from amends.kafka.consume.recent_reader import RecentReader
from amends.kafka.errors import AccessRefused, KafkaFault, NotWritten, RecordGone, TopicsWrong, WriteError
from amends.kafka.ledger_cache.workflow_reader import WorkflowReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Ack, Record, TopicPartition
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings, load_settings
from amends.kafka.signing.keyring import Keyring, load_keyring
from amends.producers.execution import clock
from amends.producers.execution.lane_watch import LaneWatch, find_lane_problem
from amends.producers.execution.runtime import Runtime
from amends.producers.execution.start_limit import StartLimit
from amends.producers.execution.status_reader import StatusReader
from amends.producers.execution.task_reader import TaskReader
from amends.producers.model.effects import Acknowledged, Uncertain, Unwritten, Write
from amends.producers.model.followers import is_answered
from amends.producers.model.ledger import NEWEST, OLDEST, History, HistoryGone, Listener, OnWritten, Question
from amends.producers.settings import ProducerSettings
from amends.schemas._record import replace
from amends.schemas.attributes.calls import RESOLVE
from amends.schemas.attributes.undo_requests import UNDO_REQUEST
from amends.schemas.attributes.workflows import STATUS_SHARD
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import (
    LedgerEvent,
    Resolution,
    Snapshot,
    StepEvent,
    Timeout,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.keys import archive_key, partition_for, record_key
from amends.schemas.serialization.codec import UnreadableRecord, decode, decode_as, encode_value
from amends.schemas.serialization.headers import Headers, headers_of
from amends.schemas.text import shell_command
from amends.tools.errors import LedgerUnavailable, wrong_ledger

logger = logging.getLogger(__name__)

CLOSE_WITHIN_MS = 3_000
SHARD_LEAD_MS = 60_000
"""How far back a lookup reads the shards. They lead `amends.workflows` by a quarter of a second, or by a failover."""
SHARD_LEAD_RECORDS = 2_000
RECENT_MS = 15 * 60_000
"""How far back `recent_statuses` reads. By default, it also reads at most `RECENT_RECORDS` of each partition.

Agents need that scan only without the status shards.
"""
RECENT_RECORDS = 2_000

_STARTED = WorkflowStatus.STARTED


class KafkaLedger:
    """A `Ledger` on Kafka. Its clients are created on first use, in the process that uses them.

    Args:
        keyring: With one, histories omit the decisions that have no valid signature.
        status_shard: The status shard to read, modulo their number. By default it is chosen at random.
    """

    def __init__(
        self,
        settings: KafkaSettings,
        *,
        write_within_ms: int = 10_000,
        keyring: Keyring | None = None,
        status_shard: int | None = None,
    ) -> None:
        self._keyring = keyring
        self._settings = settings
        self._topic = settings.topics.ledger
        self._partitions = settings.partitions
        self._publisher = Publisher(settings, deadline_ms=write_within_ms)
        self._readers = ReaderPool(settings)
        self._workflows = WorkflowReader(settings, self._publisher, self._count_shards, self._readers)
        self._status_reader = StatusReader(settings, within_ms=write_within_ms, shard=status_shard)
        self._tasks = TaskReader(settings, self._status_reader, self._workflows)
        self._offsets = OffsetGuard(settings)
        self._reads_shards: bool | None = None
        self._source = f"/amends/producers/{os.getpid()}"
        # Containers often share a pid, so event ids start with a random value.
        self._event_prefix = secrets.token_hex(8)
        self._events = itertools.count(1)

    @property
    def settings(self) -> KafkaSettings:
        """The settings with which it connects."""
        return self._settings

    @property
    def status_shard(self) -> int | None:
        """The shard on which this process gets its status records, or None if it uses none or has followed nothing."""
        return self._status_reader.shard

    def write(self, event: StepEvent | WorkflowEvent) -> Write:
        if self.would_stall_loop():
            return Unwritten("Kafka is still unreachable, and waiting for it would block the event loop")
        key, partition = _key_and_partition(event.workflow_id, self._partitions)
        self._status_reader.rouse()
        sent = self._naming_shard(event)
        try:
            ack = self._publisher.publish_sync(
                self._topic, key=key, value=encode_value(sent), headers=self._headers(sent), partition=partition
            )
        except WriteError as error:
            return _answer(error)
        return self._acknowledged(key, sent, ack)

    async def write_async(self, event: StepEvent | WorkflowEvent | Resolution | UndoEvent) -> Write:
        key, partition = _key_and_partition(event.workflow_id, self._partitions)
        self._status_reader.rouse()
        sent = self._naming_shard(event)
        try:
            ack = await self._publisher.publish(
                self._topic, key=key, value=encode_value(sent), headers=self._headers(sent), partition=partition
            )
        except WriteError as error:
            return _answer(error)
        return self._acknowledged(key, sent, ack)

    def send(self, event: StepEvent | WorkflowEvent, on_written: OnWritten) -> None:
        key, partition = _key_and_partition(event.workflow_id, self._partitions)
        self._publisher.send(
            self._topic,
            key=key,
            value=encode_value(event),
            headers=self._headers(event),
            partition=partition,
            on_done=lambda done: on_written(_answer(done)),
        )

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        return self._status_reader.follow(workflow_id, listener)

    async def follow_async(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        return await self._status_reader.follow_async(workflow_id, listener)

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History:
        _, partition = _key_and_partition(workflow_id, self._partitions)
        first = HEAD if from_offset == OLDEST else from_offset
        last = None if to_offset == NEWEST else to_offset
        try:
            found = self._workflows.read_records(workflow_id, partition, first, last)
        except RecordGone as gone:
            raise HistoryGone(
                f"workflow {workflow_id!r} started before the oldest record still in the ledger, so its history "
                f"cannot be read and it cannot be resumed. Set the retention of {self._topic} to at least twice the "
                "longest workflow, and roll this one back with: "
                + shell_command("amends workflows undo", workflow_id, "--reason", "TEXT")
            ) from gone
        except KafkaFault as error:
            raise LedgerUnavailable(
                f"workflow {workflow_id!r}: its history cannot be read from the ledger ({error})."
            ) from error
        if self._keyring is not None:
            found = self._keyring.admitted(found, report=True)
        return tuple((record.offset, event) for record in found if (event := _readable(record)))

    def last_status(self, workflow_id: str) -> StatusRecord | None:
        key = record_key(workflow_id)
        keys = key, archive_key(workflow_id)
        self._status_reader.give_up_waiting(key)
        try:
            with self._readers.borrow(RecentReader) as reader:
                topic = self._settings.topics.workflows
                tp = TopicPartition(topic, partition_for(key, reader.partitions_of(topic)))
                if (status := self._workflows.find_status(reader, workflow_id, tp.partition)) is not None:
                    return status
                # A tombstone only says that the workflow was evicted. The record before it is still true.
                stored = (r for batch in self._status_batches(reader, tp) for r in batch if r.key in keys)
                found = [decode_as(StatusRecord, record.value, record) for record in stored if record.value]
        except (KafkaFault, UnreadableRecord) as error:
            raise LedgerUnavailable(f"workflow {workflow_id!r}: its status cannot be read ({error}).") from error
        if found and (problem := self.find_offset_problem(workflow_id)):  # a processor that answers has checked it
            raise wrong_ledger(f"workflow {workflow_id!r}: its status may be out of date, because {problem}.")
        return max(reversed(found), key=lambda status: status.folded_to, default=None)

    def recent_statuses(self, prefix: str, *, however_many: bool = False) -> list[StatusRecord]:
        start = record_key(prefix)
        found = list[StatusRecord]()
        records_max = sys.maxsize if however_many else RECENT_RECORDS
        try:
            with self._readers.borrow(RecentReader) as reader:
                recent = reader.read_since(self._settings.topics.workflows, clock.wall_ms() - RECENT_MS, records_max)
                for batch in itertools.chain(self._shard_batches(reader), recent):
                    stored = (r for r in batch if r.key is not None and r.key.startswith(start))
                    found += [decode_as(StatusRecord, record.value, record) for record in stored if record.value]
        except (KafkaFault, UnreadableRecord) as error:
            raise LedgerUnavailable(f"the statuses of workflows {prefix!r}* cannot be read ({error}).") from error
        return list({each.workflow_id: each for each in sorted(found, key=lambda status: status.folded_to)}.values())

    def ask(self, questions: list[Question], within_ms: int) -> list[Record]:
        with _looking_up(questions[0][0]):
            return self._tasks.ask(questions, within_ms)

    async def ask_async(self, questions: list[Question], within_ms: int) -> list[Record]:
        with _looking_up(questions[0][0]):
            return await self._tasks.ask_async(questions, within_ms)

    def read_archived(self, workflow_id: str, at_ms: int) -> StatusRecord | None:
        with _looking_up(workflow_id):
            return self._tasks.read_archived(workflow_id, at_ms)

    def would_stall_loop(self) -> bool:
        return asyncio._get_running_loop() is not None and self._publisher.is_cut_off()

    def count_interruptions(self) -> int:
        return self._publisher.interruptions

    def find_offset_problem(self, workflow_id: str) -> str:
        _, partition = _key_and_partition(workflow_id, self._partitions)
        return self._offsets.find_problem(partition, self._publisher.interruptions)

    def close(self) -> None:
        self._status_reader.close()
        self._readers.close()
        self._publisher.close(CLOSE_WITHIN_MS)

    def _status_batches(self, reader: RecentReader, tp: TopicPartition) -> Iterator[list[Record]]:
        """Yield the end of each shard, then a partition of `amends.workflows`.

        In this order, a record that is no longer near the end of its shard has had time to reach that partition.
        """
        yield from self._shard_batches(reader)
        yield from reader.read({tp: HEAD}, reader.ends(tp.topic, [tp.partition]), idle_max_ms=10_000)

    def _shard_batches(self, reader: RecentReader) -> Iterator[list[Record]]:
        """Yield the end of each shard, if there are any."""
        topics = self._settings.topics
        if self._reads_shards is None:
            self._reads_shards = self._count_shards() > 0
        if self._reads_shards:
            try:
                yield from reader.read_since(topics.status, clock.wall_ms() - SHARD_LEAD_MS, SHARD_LEAD_RECORDS)
            except (TopicsWrong, AccessRefused):  # the optional topic or its ACL has been removed
                self._reads_shards = None

    def _count_shards(self) -> int:
        from amends.kafka.admin.status_shards import readable_shards  # the admin client is slow to import

        return readable_shards(self._settings)

    def _naming_shard(self, event: LedgerEvent) -> LedgerEvent:
        """Add this process's shard to a workflow's STARTED, a status query or a request for an undo."""
        if type(event) is not WorkflowEvent:
            return event
        if not (event.status is _STARTED or RESOLVE in event.attributes or UNDO_REQUEST in event.attributes):
            return event
        shard = self._status_reader.shard_for(record_key(event.workflow_id))
        return event if shard is None else replace(event, attributes={**event.attributes, STATUS_SHARD: str(shard)})

    def _acknowledged(self, key: bytes, event: LedgerEvent, ack: Ack) -> Acknowledged:
        if is_answered(event):
            names_shard = type(event) is WorkflowEvent and event.status is _STARTED and STATUS_SHARD in event.attributes
            self._status_reader.expect(key, ack.offset, names_shard=names_shard)
        return Acknowledged(ack.offset, ack.appended_at_ms)

    def _headers(self, event: LedgerEvent) -> Headers:
        event_id = f"{self._event_prefix}-{next(self._events)}"
        return headers_of(event, source=self._source, event_id=event_id, time_ms=event.timestamp_ms)


def runtime_from_environment() -> Runtime:
    """Create a runtime from the settings in the environment.

    Kafka is not contacted until the first workflow starts. A configured schema registry is contacted at once, for up to
    AMENDS_SCHEMA_REGISTRY__START_WITHIN_MS.

    Raises:
        SettingsWrong: A setting is unknown or invalid, or the schema registry denies access or lacks amends's schemas.
    """
    settings = load_settings(ProducerSettings, "producer")
    kafka = load_settings(KafkaSettings, "kafka")
    if settings.mode != "off":
        check_dev_server(kafka, only_warns=settings.mode == "observe")
        open_schema_registry()
    return kafka_runtime(kafka, settings)


def kafka_runtime(kafka: KafkaSettings, settings: ProducerSettings | None = None) -> Runtime:
    """Create a runtime for the cluster that `kafka` describes. The caller must close it.

    Raises:
        SettingsWrong: Signing is configured, but its trust file is unusable.
    """
    chosen = settings or ProducerSettings()
    keyring = None if chosen.mode == "off" else load_keyring(kafka)
    runtime = Runtime(chosen, lambda: KafkaLedger(kafka, write_within_ms=chosen.write_within_ms, keyring=keyring))
    runtime.starts = StartLimit(kafka.partitions, chosen.standing_within_ms)
    runtime.signed_approvals = keyring is not None
    runtime.retention_ms = kafka.ledger_retention_ms
    if chosen.mode == "enforce":
        runtime._lane_watch = LaneWatch(partial(find_lane_problem, kafka))
    return runtime


@contextmanager
def _looking_up(workflow_id: str) -> Iterator[None]:
    try:
        yield
    except KafkaFault as error:
        raise LedgerUnavailable(f"workflow {workflow_id!r}: its status cannot be read ({error}).") from error


@lru_cache(maxsize=4_096)
def _key_and_partition(workflow_id: str, partitions: int) -> tuple[bytes, int]:
    """Return a workflow's record key and partition. Cached, because murmur2 is slow in Python."""
    key = record_key(workflow_id)
    return key, partition_for(key, partitions)


def _answer(done: Ack | WriteError) -> Write:
    if isinstance(done, Ack):
        return Acknowledged(done.offset, done.appended_at_ms)
    if isinstance(done, NotWritten):
        return Unwritten(done.reason, too_large=done.too_large)
    return Uncertain(done.reason)


def _readable(stored: Record) -> LedgerEvent | None:
    try:
        record = decode(stored.value, stored)
    except UnreadableRecord:
        return None
    return (
        record if isinstance(record, StepEvent | WorkflowEvent | UndoEvent | Resolution | Timeout | Snapshot) else None
    )
