"""Reading given offsets from Apache Kafka."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest
from tests.support.kafka_helpers import with_topics

from amends.kafka.consume.offset_reader import OffsetReader
from amends.kafka.errors import RecordGone
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import TopicPartition
from amends.local.servers.kafka import KafkaServer

RECORDS = 3_000
Filled = tuple[OffsetReader, TopicPartition]


@pytest.fixture
def filled(kafka: KafkaServer, topic_prefix: str) -> Iterator[Filled]:
    """A reader, and a partition in which the value of each record is its offset."""
    settings = with_topics(kafka, topic_prefix, partitions=1)
    topic = settings.topics.ledger
    with Publisher(settings) as publisher:
        for number in range(RECORDS - 1):
            publisher.send(topic, key=b"k", value=b"%d" % number, partition=0, on_done=lambda _: None)
        publisher.publish_sync(topic, key=b"k", value=b"%d" % (RECORDS - 1), partition=0)
    with OffsetReader(settings) as reader:
        yield reader, TopicPartition(topic, 0)


def test_exactly_the_wanted_records_are_returned_and_a_missing_one_is_an_error(filled: Filled) -> None:
    reader, tp = filled
    chosen = random.Random(1)
    for offsets in ([], [0], [RECORDS - 1, 7, 7], *(chosen.sample(range(RECORDS), n) for n in (10, 40, 1_000))):
        assert [record.value for record in reader.read_offsets(tp, offsets)] == [
            b"%d" % offset for offset in sorted(set(offsets))
        ]
    found = reader.read_ranges(tp, [(3, 5), (6, 6), (2_000, 2_001)])
    assert [record.offset for record in found] == [3, 4, 5, 6, 2_000, 2_001]

    for beyond in (RECORDS, RECORDS + 500):
        with pytest.raises(RecordGone):
            reader.read_offsets(tp, [5, beyond], idle_max_ms=10_000)
    assert [record.offset for record in reader.read_offsets(tp, [9])] == [9]
