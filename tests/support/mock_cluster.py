"""The broker that librdkafka runs in the test's own process, for tests of the real client that need no real Kafka."""

from __future__ import annotations

from confluent_kafka import Producer
from tests.support.kafka_helpers import DEADLINE_S

from amends.kafka.settings import KafkaSettings


class MockCluster:
    """A cluster of one broker, which runs for as long as this object exists."""

    def __init__(self) -> None:
        self._producer = Producer({"test.mock.num.brokers": 1, "log_level": 2})

    def settings(self, options: dict[str, str] | None = None) -> KafkaSettings:
        (broker,) = self._producer.list_topics(timeout=DEADLINE_S).brokers.values()
        return KafkaSettings(bootstrap_servers=f"{broker.host}:{broker.port}", options=options or {})

    def write(self, topic: str) -> None:
        """Write one record to partition 0. The first write creates the topic."""
        self._producer.produce(topic, key=b"k", value=b"v", partition=0)
        assert self._producer.flush(DEADLINE_S) == 0
