"""Provides the Kafka and Redis that amends needs locally, using the given servers or starting new ones."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from amends.local.servers.kafka import KafkaServer, start_kafka
from amends.local.servers.launch import Preference
from amends.local.servers.redis import RedisServer, start_redis
from amends.schemas._record import Record


class Servers(Record):
    """A Kafka server and a Redis server."""

    kafka: KafkaServer
    redis: RedisServer

    def __str__(self) -> str:
        return (
            f"Kafka: {self.kafka.kind} at {self.kafka.bootstrap_servers} · Redis: {self.redis.kind} at {self.redis.url}"
        )


@contextlib.contextmanager
def servers(
    *,
    kafka: str | None = None,
    redis: str | None = None,
    embedded: bool = False,
    quick_start: bool = True,
) -> Iterator[Servers]:
    """Provide Kafka and Redis for the duration of a `with` block.

    A server that is not given is started, and afterwards stopped and its data removed. `embedded` selects the
    downloaded Java and Valkey even if others are installed. Raises ServerUnavailable.
    """
    preference: Preference = "embedded" if embedded else "any"
    with contextlib.ExitStack() as stack:
        registry = start_redis(redis, preference=preference)
        stack.callback(registry.stop)
        broker = start_kafka(kafka, preference=preference, quick_start=quick_start)
        stack.callback(broker.stop)
        yield Servers(broker, registry)
