"""An installation on real Kafka that has run a few workflows, and copies of its topics."""

from __future__ import annotations

import contextlib
import threading
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from tests.integration.running_components import compensator, environment
from tests.integration.undo_tools import lines_of, plain
from tests.support.kafka_helpers import eventually

from amends.console.operations.read_topics import read_topics
from amends.kafka import KafkaSettings
from amends.kafka.admin.status_shards import WritableShards
from amends.kafka.admin.topics import create_topics
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.service.run import state_machine_factory
from amends.processors.settings import ProcessorSettings
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime

REFUSAL = "are not the ones that amends recorded"


def create_installation(bootstrap_servers: str) -> KafkaSettings:
    """Create the topics of an installation with one partition."""
    settings = KafkaSettings(
        bootstrap_servers=bootstrap_servers,
        topic_prefix=f"t{uuid.uuid4().hex[:10]}",
        partitions=1,
        replication_factor=1,
        lanes=("files",),
    )
    create_topics(settings)
    return settings


def build_engine(settings: KafkaSettings, *, rebuild: bool = False) -> TransactionalEngine:
    processor = ProcessorSettings(application_id=settings.topic_prefix, checkpoint_ms=50)
    return TransactionalEngine(
        settings, processor, state_machine_factory(settings, processor, WritableShards(settings)), rebuild=rebuild
    )


@contextlib.contextmanager
def running_processor(settings: KafkaSettings, *, rebuild: bool = False) -> Iterator[None]:
    engine = build_engine(settings, rebuild=rebuild)
    thread = threading.Thread(target=engine.run)
    thread.start()
    try:
        eventually(lambda: engine.progress.partitions, 60)
        yield
    finally:
        engine.stop()
        thread.join(30)


def run_workflows(settings: KafkaSettings, redis_url: str, folder: Path) -> int:
    """Run `old`, then `paid`, `refunded` and `open`, which stays open. Return the offset at which `paid` starts."""
    world = str(folder / "world")
    runtime = kafka_runtime(settings, ProducerSettings(standing_within_ms=60_000, confirm_within_ms=60_000))
    with contextlib.closing(runtime), compensator(settings, redis_url, folder / "log"), running_processor(settings):
        with workflow("old", runtime=runtime):
            for number in range(10):
                plain(world, f"old-{number}")
        with workflow("paid", runtime=runtime):
            plain(world, "paid")
        with contextlib.suppress(KeyError), workflow("refunded", runtime=runtime):
            plain(world, "refunded")
            raise KeyError
        eventually(lambda: "undo refunded" in lines_of(world), 60)
        with workflow("open", runtime=runtime) as scope:
            plain(world, "open")
            scope.pause("waiting for the customer", lasting="1h")
    return next(record.offset for record in read_records(settings, "ledger") if record.key == b"paid")


def read_records(settings: KafkaSettings, name: str) -> list[Record]:
    return list(read_topics(settings, [f"{settings.topic_prefix}.{name}"]))


def append_records(settings: KafkaSettings, name: str, records: Iterable[Record]) -> None:
    """Append the same keys, values and headers under new offsets, as a mirror does."""
    with Publisher(settings) as publisher:
        topic = f"{settings.topic_prefix}.{name}"
        for record in records:
            publisher.publish_sync(topic, key=record.key, value=record.value, headers=record.headers, partition=0)


def point_commands_at(settings: KafkaSettings, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in environment(settings).items():
        if name.startswith("AMENDS_"):
            monkeypatch.setenv(name, value)
