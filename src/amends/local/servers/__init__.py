"""Starts a local Kafka and Redis, or uses the ones given."""

from amends.local.servers.provision import (
    KafkaServer,
    RedisServer,
    Servers,
    ServerUnavailable,
    servers,
    start_kafka,
    start_redis,
)

__all__ = ["KafkaServer", "RedisServer", "ServerUnavailable", "Servers", "servers", "start_kafka", "start_redis"]
