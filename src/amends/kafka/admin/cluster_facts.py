"""Ask the cluster which topics exist, and how many members and how much lag a consumer group has."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping

from confluent_kafka import KafkaException, TopicCollection
from confluent_kafka import TopicPartition as ClientPartition

from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.groups import describe_group
from amends.kafka.client.fork_safety import Consumer
from amends.kafka.client.options import consumer_options, logger
from amends.kafka.errors import KafkaFault
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas._record import Record

REQUEST_S = 3
_NO_ID = "A" * 22


class TopicFacts(Record):
    """A topic's partition count and its id, which changes when it is recreated. The id is "" if it is not reported."""

    partitions: int
    id: str


class GroupFacts(Record):
    """A consumer group's members and uncommitted records. Each is None if the cluster did not report it."""

    members: int | None = None
    lag: int | None = None


class TopicLister:
    """Lists topics over one connection. Not thread-safe."""

    def __init__(self, settings: KafkaSettings) -> None:
        self._connection = ConnectionCheck(settings)

    def list(self, is_wanted: Callable[[str], bool]) -> tuple[str, dict[str, TopicFacts]]:
        """Return the cluster's id, or "", and the wanted topics. Raises AccessRefused or ReadTimedOut."""
        topics = {name: t for name, t in self._connection.topics(REQUEST_S * 1000).items() if is_wanted(name)}
        admin = self._connection.admin
        ids = {}
        cluster_id = ""
        with contextlib.suppress(KafkaException, TimeoutError, RuntimeError):
            cluster_id = admin.list_topics(next(iter(topics), None), timeout=REQUEST_S).cluster_id or ""
            asked = admin.describe_topics(TopicCollection(list(topics)), request_timeout=REQUEST_S) if topics else {}
            ids = {name: str(answer.result(REQUEST_S).topic_id) for name, answer in asked.items()}
        known = {name: topic_id for name, topic_id in ids.items() if topic_id != _NO_ID}
        return cluster_id, {name: TopicFacts(len(t.partitions), known.get(name, "")) for name, t in topics.items()}


def read_group_facts(
    settings: KafkaSettings, group: str, watermarks: Mapping[TopicPartition, tuple[int, int]]
) -> GroupFacts:
    """Describe a group without joining it, given the oldest and end offsets of the partitions that it reads."""
    members = lag = None
    with contextlib.suppress(KafkaFault):
        members = describe_group(settings, group).members
    with (
        contextlib.closing(Consumer(consumer_options(settings, group=group), logger=logger)) as consumer,
        contextlib.suppress(KafkaException),
    ):
        committed = consumer.committed([ClientPartition(*tp) for tp in watermarks], timeout=REQUEST_S)
        if not any(each.error for each in committed):
            ranges = ((each.offset, *watermarks[TopicPartition(each.topic, each.partition)]) for each in committed)
            lag = sum(max(0, end - max(offset, oldest)) for offset, oldest, end in ranges)
    return GroupFacts(members, lag)
