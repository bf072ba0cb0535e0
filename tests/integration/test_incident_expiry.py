"""The deletion of expired incidents and pages from their compacted topics, on real Kafka."""

from __future__ import annotations

import contextlib

import pytest
from confluent_kafka import Producer
from tests.support.kafka_helpers import with_topics
from tests.support.pager import closed, opened

from amends.console.operations.read_topics import read_incidents, read_topics
from amends.kafka.admin.expiry import BATCH_KEYS, UNUSED_KEY, expire_keys
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import KafkaFault
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import TopicPartition
from amends.processors.model.config import PartitionConfig
from amends.processors.runtime.expiry import expire
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.serialization.codec import encode

pytestmark = pytest.mark.kafka


def test_a_round_deletes_only_the_incidents_that_closed_before_the_retention(kafka, topic_prefix):
    settings = with_topics(kafka, topic_prefix, partitions=2)
    topics, many = settings.topics, [f"old-{number}" for number in range(3 * BATCH_KEYS)]
    written = [(name, "undo_failed", 999) for name in (*many, "reopened")]
    written += [("reopened", "undo_failed", None), ("open", "unknown", None), ("recent", "unknown", 1_001)]
    written += [("shared", "paused", 999)]
    with Publisher(settings) as publisher:
        for name, kind, closed_at_ms in written:
            state = IncidentState.OPEN if closed_at_ms is None else IncidentState.CLOSED
            version = 2 if closed_at_ms is None else 1
            incident = Incident(name, kind, state, version, "", "", opened_at_ms=1, closed_at_ms=closed_at_ms)
            publisher.publish_sync(topics.incidents, key=name.encode(), value=encode(incident))

    expire(settings, [0], settings.ledger_retention_ms + 1_000)
    assert 0 < len({each.incident_id for each in read_incidents(settings)} & set(many)) < len(many)
    expire(settings, [1], settings.ledger_retention_ms + 1_000)
    assert {each.incident_id for each in read_incidents(settings)} == {"reopened", "open", "recent", "shared"}

    for topic in (topics.ledger, topics.workflows):
        assert [each.partition for each in sorted(read_topics(settings, [topic]), key=lambda r: r.partition)] == [0, 1]
    assert [record.value for record in read_topics(settings, [topics.workflows])] == [None, None]
    partition = Partition(0, PartitionConfig())
    partition.apply_record(next(read_topics(settings, [topics.ledger])))
    assert (partition.outputs(0), partition.held()) == ([], 0)


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_incident_that_reopens_just_before_its_tombstone_stays_open(kafka, topic_prefix, monkeypatch, is_killed):
    settings = with_topics(kafka, topic_prefix, partitions=1)
    topic, reopened = settings.topics.incidents, opened("raced", 30)

    class Overtaken(Publisher):
        def publish_sync(self, topic, *, key, value, **options):
            if is_raced := key == b"raced" and value is None:
                super().publish_sync(topic, key=key, value=encode(reopened))
            ack = super().publish_sync(topic, key=key, value=value, **options)
            if is_raced and is_killed:
                raise KafkaFault("killed")
            return ack

    with Publisher(settings) as publisher:
        publisher.publish_sync(topic, key=b"raced", value=encode(closed(opened("raced"))))
    with monkeypatch.context() as patch, contextlib.suppress(KafkaFault):
        patch.setattr("amends.processors.runtime.expiry.Publisher", Overtaken)
        expire(settings, [0], 2 * settings.ledger_retention_ms)
    assert read_incidents(settings) == [reopened]

    if is_killed:
        expire(settings, [0], 2 * settings.ledger_retention_ms)
    compacted = {record.key: record.value for record in read_topics(settings, [topic])}
    assert compacted[b"raced"] == encode(reopened)


def test_a_restored_record_does_not_replace_one_that_arrives_just_before_it(kafka, topic_prefix):
    settings = with_topics(kafka, topic_prefix, partitions=1)
    topic, arriving = settings.topics.incidents, [b"reopened", b"changed"]

    class Overtaken(Publisher):
        def publish_sync(self, topic, *, key, value, **options):
            if key == b"raced" and value != b"closed" and arriving:
                super().publish_sync(topic, key=key, value=arriving.pop(0), headers=[("kept", b"too")])
            return super().publish_sync(topic, key=key, value=value, **options)

    with Overtaken(settings) as publisher, PartitionReader(settings) as reader:
        for key in (b"raced", b"other"):
            publisher.publish_sync(topic, key=key, value=b"closed")
        list(expire_keys(reader, publisher, TopicPartition(topic, 0), lambda record: record.value == b"closed"))
    latest = {record.key: record for record in read_topics(settings, [topic])}
    values = {key: each.value for key, each in latest.items()}
    assert values == {b"raced": b"changed", b"other": None, UNUSED_KEY: None}
    assert latest[b"raced"].header("kept") == b"too"


def test_a_pass_waits_for_the_open_transaction_that_its_tombstone_has_overtaken(kafka, topic_prefix):
    settings = with_topics(kafka, topic_prefix, partitions=1)
    topic, written = settings.topics.incidents, []
    processor = Producer({"bootstrap.servers": settings.bootstrap_servers, "transactional.id": topic_prefix})
    processor.init_transactions()

    class Recorded(Publisher):
        def publish_sync(self, topic, *, key, value, **options):
            written.append((key, value))
            return super().publish_sync(topic, key=key, value=value, **options)

    class Committing(PartitionReader):
        def read(self, starts, ends):
            if written == [(b"raced", None)]:  # the end of the partition was asked for before this commit
                processor.commit_transaction()
                written.append("commit")
            return super().read(starts, ends)

    with Recorded(settings) as publisher, Committing(settings) as reader:
        Publisher.publish_sync(publisher, topic, key=b"raced", value=b"closed")
        processor.begin_transaction()
        processor.produce(topic, b"reopened", b"raced")
        processor.flush()
        list(expire_keys(reader, publisher, TopicPartition(topic, 0), lambda record: record.value == b"closed"))
    assert written == [(b"raced", None), "commit", (b"raced", b"reopened"), (UNUSED_KEY, None)]
