"""A request for offsets waits until the client knows the topic."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support.kafka_helpers import DEADLINE_S
from tests.support.mock_cluster import MockCluster

from amends.kafka import PartitionConsumer, PartitionReader, ReadTimedOut, TopicPartition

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
