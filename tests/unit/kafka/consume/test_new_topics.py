"""A request for offsets waits until the client knows the topic."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
from tests.support.kafka_helpers import DEADLINE_S
from tests.support.mock_cluster import MockCluster

from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.consume.partition_reader import PartitionConsumer, PartitionReader
from amends.kafka.errors import ReadTimedOut
from amends.kafka.records import TopicPartition

NEW = TopicPartition("new", 0)
REQUESTS: dict[str, tuple[Callable[[PartitionReader, int], object], object]] = {
    "watermarks": (lambda reader, deadline_ms: reader.watermarks(NEW, deadline_ms), (0, 1)),
    "ends": (lambda reader, deadline_ms: reader.ends(NEW.topic, [0], deadline_ms), {NEW: 1}),
    "beginnings": (lambda reader, deadline_ms: reader.beginnings([NEW], deadline_ms), {NEW: 0}),
}


@pytest.mark.parametrize("name", REQUESTS)
def test_offsets_are_found_although_the_client_has_cached_that_the_topic_is_unknown(name: str) -> None:
    cluster, (request, expected) = MockCluster(), REQUESTS[name]
    with PartitionReader(cluster.settings({"topic.metadata.propagation.max.ms": "3600000"})) as reader:
        assert reader._consumer.list_topics(NEW.topic, timeout=DEADLINE_S).topics[NEW.topic].error is not None
        cluster.write(NEW.topic)
        assert request(reader, DEADLINE_S * 1000) == expected


def test_a_topic_that_is_still_unknown_at_the_deadline_is_reported_with_advice() -> None:
    cluster = MockCluster()
    with (
        PartitionConsumer(cluster.settings()) as consumer,
        pytest.raises(ReadTimedOut, match=r"offsets of new: .* within 0.2 s. Run `amends doctor`"),
    ):
        consumer.observe_ends([NEW], 200)


def test_a_member_survives_a_retry_inside_its_rebalance_callback() -> None:
    """The client's debug log supplies the further callback at which confluent-kafka would abort the process."""
    cluster, assigned = MockCluster(), []
    cluster.write("known")

    def take(partitions: list[TopicPartition]) -> None:
        with pytest.raises(ReadTimedOut, match="offsets of new"):
            member.watermarks(NEW, 1_000)
        assigned.extend(partitions)

    with GroupConsumer(cluster.settings({"debug": "all"}), group="g", topics=["known"], on_assigned=take) as member:
        give_up_at = time.monotonic() + DEADLINE_S
        while not assigned and time.monotonic() < give_up_at:
            member.poll_batch(2_000)
    assert TopicPartition("known", 0) in assigned
