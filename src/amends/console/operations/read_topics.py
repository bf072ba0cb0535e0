"""Reads topics once, from their start to their current end."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Iterable, Iterator, Mapping

from amends.console.cli.output import show_note
from amends.console.operations.cluster import connect, existing_topics
from amends.console.views.read_model import LatestByKey
from amends.console.views.steps import LedgerEntry
from amends.kafka.access.default_broker import load_kafka_settings
from amends.kafka.access.topic_prefixes import explain_unknown_prefix
from amends.kafka.client.options import logger as client_logger
from amends.kafka.consume.group_consumer import HEAD, PartitionReader
from amends.kafka.errors import KafkaFault, TopicsWrong
from amends.kafka.ledger_cache.workflow_reader import SCAN_MAX, WorkflowReader
from amends.kafka.records import Record, TopicPartition
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.kafka.settings import KafkaSettings
from amends.schemas.commands import Incident, StatusRecord
from amends.schemas.facts import LedgerEvent
from amends.schemas.keys import partition_for, record_key
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.text import format_count


def kafka_settings(bootstrap_servers: str | None = None) -> KafkaSettings:
    """Load the Kafka settings, optionally overriding the bootstrap servers. Raises SettingsWrong."""
    # When a broker is down, the client logs the same error many times a second. The command reports it once.
    client_logger.setLevel(logging.CRITICAL)
    open_schema_registry(learns=False)  # contacted only for writes and for unknown schema ids
    return load_kafka_settings(bootstrap_servers)


def read_topics(settings: KafkaSettings, topics: Iterable[str]) -> Iterator[Record]:
    """Yield every record currently in `topics`, in order within each partition.

    Raises:
        KafkaFault: A topic is missing, or Kafka is unreachable.
    """
    with open_reader(settings) as reader:
        for topic in topics:
            partitions = [TopicPartition(topic, number) for number in range(reader.partitions_of(topic))]
            yield from _read(reader, dict.fromkeys(partitions, HEAD))


def read_since(settings: KafkaSettings, topic: str, since_ms: int | None) -> Iterator[Record]:
    """Yield the records that were appended at or after a time, or all records. Raises KafkaFault."""
    with open_reader(settings) as reader:
        partitions = [TopicPartition(topic, number) for number in range(reader.partitions_of(topic))]
        yield from _read(reader, {p: HEAD if since_ms is None else reader.offset_at(p, since_ms) for p in partitions})


def read_partition(
    settings: KafkaSettings, topic: str, key: bytes, *, from_offset: int | None = None
) -> Iterator[Record]:
    """Yield the records with this key, from `from_offset` or the oldest available. Raises KafkaFault."""
    with open_reader(settings) as reader:
        tp = TopicPartition(topic, partition_for(key, reader.partitions_of(topic)))
        oldest, _ = reader.watermarks(tp)
        start = oldest if from_offset is None else max(oldest, from_offset)
        for record in _read(reader, {tp: start}):
            if record.key == key:
                yield record


@contextlib.contextmanager
def open_reader(settings: KafkaSettings) -> Iterator[PartitionReader]:
    """Open a reader. Raises AccessRefused if the brokers reject the connection, or ReadTimedOut."""
    connect(settings)
    try:
        with PartitionReader(settings) as reader:
            yield reader
    except TopicsWrong:
        create = ". For a new installation, run `amends topics create`"
        if mistyped := explain_unknown_prefix(settings.topics, existing_topics(settings), create):
            raise KafkaFault(mistyped) from None
        raise


def read_incidents(settings: KafkaSettings) -> list[Incident]:
    """Return the current state of every incident. Raises KafkaFault."""
    return _current_rows(Incident, read_topics(settings, [settings.topics.incidents]))


def _current_rows[Row: (StatusRecord, Incident)](kind: type[Row], records: Iterable[Record]) -> list[Row]:
    table = LatestByKey(kind)
    apply_records(table, records)
    return table.rows()


def apply_records[Row: (StatusRecord, Incident)](table: LatestByKey[Row], records: Iterable[Record]) -> None:
    """Apply records to a table, and say on standard error if some had to be left out."""
    known = len(table.unreadable)
    for record in records:
        table.apply_record(record)
    if unread := table.unreadable[known:]:
        show_note(
            f"{format_count(len(unread), 'record')} cannot be read by this version of amends, in {unread[0].topic}"
        )


def read_workflow_status(
    settings: KafkaSettings, workflow_id: str, workflows: WorkflowReader | None = None
) -> StatusRecord | None:
    """Return a workflow's latest status record, or None if there is none. Raises KafkaFault.

    Args:
        workflows: Asks the processor if the scan would be long.
    """
    topic = settings.topics.workflows
    key = record_key(workflow_id)
    with open_reader(settings) as reader:
        tp = TopicPartition(topic, partition_for(key, reader.partitions_of(topic)))
        if workflows and (status := workflows.find_status(reader, workflow_id, tp.partition, archived_too=False)):
            return status
        records = (record for record in _read(reader, {tp: HEAD}) if record.key == key)
        return next(iter(_current_rows(StatusRecord, records)), None)


def read_run_records(
    settings: KafkaSettings, workflow_id: str, from_offset: int, workflows: WorkflowReader
) -> list[Record]:
    """Return the ledger records of a workflow's run that are still stored, from `from_offset`. Raises KafkaFault."""
    topic = settings.topics.ledger
    key = record_key(workflow_id)
    with open_reader(settings) as reader:
        tp = TopicPartition(topic, partition_for(key, reader.partitions_of(topic)))
        oldest, end = reader.watermarks(tp)
        start = max(oldest, from_offset)
        if end - start <= SCAN_MAX:
            return [record for record in _read(reader, {tp: start}) if record.key == key]
    return workflows.read_records(workflow_id, tp.partition, start, end - 1)


def read_one(settings: KafkaSettings, tp: TopicPartition, offset: int) -> Record | None:
    """Return the record at `offset`, or None if none is there. Raises KafkaFault."""
    with open_reader(settings) as reader:
        if not 0 <= tp.partition < reader.partitions_of(tp.topic):
            return None
        oldest, end = reader.watermarks(tp)
        if not oldest <= offset < end:
            return None
        for batch in reader.read({tp: offset}, {tp: offset + 1}):
            return batch[0]
    return None


def decode_ledger_entry(record: Record) -> LedgerEntry:
    """Decode a ledger record into its event and position."""
    try:
        event = decode(record.value, record)
    except UnreadableRecord:
        return LedgerEntry(record.offset, record.appended_at_ms, None)
    return LedgerEntry(record.offset, record.appended_at_ms, event if isinstance(event, LedgerEvent) else None)


def _read(reader: PartitionReader, starts: Mapping[TopicPartition, int]) -> Iterator[Record]:
    topics = {tp.topic for tp in starts}
    ends: dict[TopicPartition, int] = {}
    for topic in topics:
        ends |= reader.ends(topic, [tp.partition for tp in starts if tp.topic == topic])
    for batch in reader.read(starts, ends):
        yield from batch
