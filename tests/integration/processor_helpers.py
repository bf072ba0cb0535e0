"""Runs a processor in a thread or builds the environment of its process, and reads the topics that it writes."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from amends.kafka.admin.status_shards import WritableShards
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.service.run import state_machine_factory
from amends.processors.settings import ProcessorSettings
from amends.schemas.serialization.codec import Record, decode


def environment(kafka: KafkaSettings) -> dict[str, str]:
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": kafka.topic_prefix,
        "AMENDS_KAFKA__PARTITIONS": str(kafka.partitions),
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PROCESSOR__APPLICATION_ID": kafka.topic_prefix,
        "AMENDS_PROCESSOR__CHECKPOINT_MS": "5000",
    }


@contextlib.contextmanager
def processor_thread(kafka: KafkaSettings) -> Iterator[None]:
    """Run the default engine without the cost of starting an interpreter."""
    settings = ProcessorSettings(application_id=kafka.topic_prefix)
    engine = TransactionalEngine(kafka, settings, state_machine_factory(kafka, settings, WritableShards(kafka)))
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(engine.run)
        try:
            yield
        finally:
            engine.stop()
            running.result()


def read(kafka: KafkaSettings, topic: str) -> list[Record]:
    with PartitionReader(kafka) as reader:
        ends = reader.ends(topic, range(kafka.partitions))
        return [decode(r.value) for records in reader.read(dict.fromkeys(ends, HEAD), ends) for r in records]
