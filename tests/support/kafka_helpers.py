"""Settings for the broker fixtures, and helpers that wait for events."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from pathlib import Path

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record
from amends.local.servers.kafka import KafkaServer

ROOT = Path(__file__).resolve().parents[2]
DEADLINE_S = 120


def settings_of(server: KafkaServer, topic_prefix: str, *, partitions: int = 4) -> KafkaSettings:
    """Return settings for topics of one test on a broker."""
    return KafkaSettings(
        bootstrap_servers=server.bootstrap_servers,
        topic_prefix=topic_prefix,
        partitions=partitions,
        replication_factor=1,
    )


def with_topics(server: KafkaServer, topic_prefix: str, *, partitions: int = 4) -> KafkaSettings:
    settings = settings_of(server, topic_prefix, partitions=partitions)
    create_topics(settings)
    return settings


def eventually[Found](
    look: Callable[[], Found | None], deadline_s: float = DEADLINE_S, *, interval_s: float = 0.01
) -> Found:
    """Return what `look` finds; it is asked until it finds something, and the test fails at the deadline."""
    give_up_at = time.monotonic() + deadline_s
    while time.monotonic() < give_up_at:
        found = look()
        if found:
            return found
        time.sleep(interval_s)
    raise AssertionError("it did not happen before the deadline")


def write_all(publisher: Publisher, topic: str, keys: Iterable[str], *, partition: int | None = None) -> list[int]:
    """Write one record per key, whose value is the key; return the offsets."""
    return [
        publisher.publish_sync(topic, key=key.encode(), value=key.encode(), partition=partition).offset for key in keys
    ]


def take(consumer: GroupConsumer, count: int, deadline_s: float = DEADLINE_S) -> list[Record]:
    """Poll until `count` records came."""
    records: list[Record] = []
    give_up_at = time.monotonic() + deadline_s
    while len(records) < count:
        assert time.monotonic() < give_up_at, f"only {len(records)} of {count} records came"
        records += consumer.poll_batch(100).records
    return records
