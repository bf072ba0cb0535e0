"""The consumer group member. Also re-exports the consumers in `partition_reader.py`."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from confluent_kafka import Consumer as ClientConsumer
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka import TopicPartition as ClientPartition

from amends.kafka.client.fork_safety import Consumer
from amends.kafka.client.options import consumer_options, logger
from amends.kafka.consume.base import (
    HEAD,
    OWNERSHIP_ERRORS,
    REQUEST_MS,
    TAIL,
    BaseConsumer,
    lost_members,
    request_with_retries,
)
from amends.kafka.consume.partition_reader import PartitionConsumer, PartitionReader
from amends.kafka.errors import KafkaFault, OwnershipLost
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings

__all__ = [
    "HEAD", "TAIL", "GroupConsumer", "OnAssigned", "OnGone", "PartitionConsumer", "PartitionReader",
    "committed_offsets",
]  # fmt: skip

OnAssigned = Callable[[list[TopicPartition]], Mapping[TopicPartition, int] | None]
OnGone = Callable[[list[TopicPartition]], None]


class GroupConsumer(BaseConsumer):
    """A consumer group member that commits offsets manually.

    It uses the range assignor, so matching partitions of co-partitioned topics go to the same member. A rebalance
    revokes all partitions and then assigns them again. Neither fetched records nor pauses carry over to the new
    assignment.

    A partition's offsets can go back within one assignment. If a partition without a committed offset is revoked while
    the client looks up where to start, librdkafka repeats the lookup later, and moves the next assignment back to its
    result. Such records are returned, because they cannot be told from those of a topic that was created again.

    Args:
        instance_id: A name that is stable across restarts (static membership). A member that restarts within the
            session timeout gets its partitions back without a rebalance.
        session_ms: How long the member may go without a heartbeat before it is removed. By default, brokers require at
            least 6,000.
        poll_gap_max_ms: The longest time allowed between two polls.
        start: Where to start a partition that has no committed offset: HEAD or TAIL.
        gather_ms: How long to let records accumulate between batches under load.
        on_assigned: Called with the new partitions before their committed offsets are read and before any of their
            records are returned. It may return offsets to start from instead.
        on_revoked: Called when partitions are revoked in an orderly way. Offsets can still be committed.
        on_lost: Called when another member may already own the partitions. Do not commit or write anything.
    """

    def __init__(
        self,
        settings: KafkaSettings,
        *,
        group: str,
        topics: Sequence[str],
        instance_id: str | None = None,
        session_ms: int = 10_000,
        poll_gap_max_ms: int = 300_000,
        start: int = HEAD,
        gather_ms: int = 0,
        on_assigned: OnAssigned | None = None,
        on_revoked: OnGone | None = None,
        on_lost: OnGone | None = None,
    ) -> None:
        options = consumer_options(settings, group=group) | {
            "session.timeout.ms": session_ms,
            "heartbeat.interval.ms": session_ms // 3 if session_ms < 9_000 else 3_000,
            "max.poll.interval.ms": max(poll_gap_max_ms, session_ms),
            "partition.assignment.strategy": "range",
            "auto.offset.reset": "earliest" if start == HEAD else "latest",
            # Group consumers do not use end-of-partition events, and each event would wake the polling thread.
            "enable.partition.eof": False,
        }
        if instance_id is not None:
            options["group.instance.id"] = instance_id
        self.group = group
        super().__init__(options, gather_ms=gather_ms)
        self._topics = list(topics)
        self._on_assigned = on_assigned
        self._on_revoked = on_revoked
        self._on_lost = on_lost
        self._subscribe()

    def _subscribe(self) -> None:
        client = self._consumer

        def unless_replaced(handle: Callable[..., None], *arguments: object) -> None:
            if client is self._consumer:
                handle(*arguments)

        client.subscribe(
            self._topics,
            on_assign=partial(unless_replaced, self._handle_assign),
            on_revoke=partial(unless_replaced, self._handle_revoke),
            on_lost=partial(unless_replaced, self._partitions_lost),
        )

    def _request_metadata(self, timeout_s: float) -> None:
        # If the metadata request that precedes a join is lost, librdkafka goes on waiting. Listing all topics wakes it.
        topic = self._topics[0] if self.member_id else None
        self._consumer.list_topics(topic, timeout=timeout_s)

    def _hand_over(self, fresh: Consumer) -> None:
        lost_members.add(self)
        old = self._consumer
        if held := old.assignment():
            self._partitions_lost(old, held)
        self._consumer = fresh
        self._subscribe()
        # Closing waits for unanswered commits, which can take forever (confluentinc/librdkafka#3740).
        threading.Thread(target=old.close, name="amends-consumer-retire", daemon=True).start()

    def commit(self, offsets: Mapping[TopicPartition, int], *, wait: bool = True) -> None:
        """Commit the next offset to read for each partition. With `wait=False`, return at once without confirmation.

        Raises:
            OwnershipLost: The commit was rejected because the group has rebalanced without this member.
            KafkaFault: The commit failed and may be retried with the same offsets.
        """
        topic_partitions = [ClientPartition(p.topic, p.partition, offset) for p, offset in offsets.items()]
        if not topic_partitions:
            return
        try:
            if not wait:
                self._owned_consumer().commit(offsets=topic_partitions, asynchronous=True)
                return
            answers = self._owned_consumer().commit(offsets=topic_partitions, asynchronous=False)
        except KafkaException as error:
            raise _commit_failed(error.args[0]) from error
        for answer in answers:
            if answer.error is not None:
                raise _commit_failed(answer.error)

    def committed(
        self, partitions: Iterable[TopicPartition], deadline_ms: int = REQUEST_MS
    ) -> dict[TopicPartition, int]:
        """Return the group's committed offsets, omitting partitions that have none. Raises ReadTimedOut."""
        return _fetch_committed_offsets(self._owned_consumer(), self.group, partitions, deadline_ms)

    @property
    def member_id(self) -> str | None:
        """The member id assigned by the broker, or None before the consumer has joined."""
        return self._owned_consumer().memberid()

    def group_metadata(self) -> object:
        """Return the metadata for `Checkpointer.commit`, which lets the broker reject a replaced member."""
        return self._owned_consumer().consumer_group_metadata()

    def _request_offsets[Answer](
        self, request: Callable[[float], Answer], partitions: Iterable[TopicPartition], deadline_ms: int
    ) -> Answer:
        """Retry without asking for metadata, which a member refreshes by itself.

        After `list_topics` in a rebalance callback, confluent-kafka aborts the process at that poll's next callback.
        """
        topics = sorted({partition.topic for partition in partitions})
        return request_with_retries(request, f"offsets of {', '.join(topics)}", deadline_ms)

    def _handle_assign(self, consumer: ClientConsumer, partitions: list[ClientPartition]) -> None:
        self._assignments += 1
        consumer.resume(partitions)  # the client keeps a partition paused across assignments
        topic_partitions = [TopicPartition(p.topic, p.partition) for p in partitions]
        starts = self._on_assigned(topic_partitions) if self._on_assigned is not None else None
        for partition, topic_partition in zip(partitions, topic_partitions, strict=True):
            if starts is not None and topic_partition in starts:
                partition.offset = starts[topic_partition]
        consumer.assign(partitions)

    def _handle_revoke(self, consumer: ClientConsumer, partitions: list[ClientPartition]) -> None:
        self._assignments += 1
        if self._on_revoked is not None:
            self._on_revoked([TopicPartition(p.topic, p.partition) for p in partitions])
        consumer.unassign()

    def _partitions_lost(self, consumer: ClientConsumer, partitions: list[ClientPartition]) -> None:
        self._assignments += 1
        if self._on_lost is not None:
            self._on_lost([TopicPartition(p.topic, p.partition) for p in partitions])
        consumer.unassign()


def committed_offsets(
    settings: KafkaSettings, group: str, partitions: Iterable[TopicPartition], deadline_ms: int = REQUEST_MS
) -> dict[TopicPartition, int]:
    """Return a group's committed offsets without joining it, omitting partitions that have none.

    Raises ReadTimedOut.
    """
    consumer = Consumer(consumer_options(settings, group=group), logger=logger)
    try:
        return _fetch_committed_offsets(consumer, group, partitions, deadline_ms)
    finally:
        consumer.close()


def _fetch_committed_offsets(
    consumer: Consumer, group: str, partitions: Iterable[TopicPartition], deadline_ms: int
) -> dict[TopicPartition, int]:
    asked = [ClientPartition(*topic_partition) for topic_partition in partitions]
    answers = request_with_retries(
        lambda left_s: consumer.committed(asked, timeout=left_s) if asked else [],
        f"offsets of group {group}",
        deadline_ms,
    )
    return {TopicPartition(p.topic, p.partition): p.offset for p in answers if p.offset >= 0}


def _commit_failed(error: KafkaError) -> KafkaFault:
    message = f"offsets not committed: {error.str()}"
    return OwnershipLost(message) if error.code() in OWNERSHIP_ERRORS or error.fatal() else KafkaFault(message)
