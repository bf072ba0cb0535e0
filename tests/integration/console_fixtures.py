"""Fixtures that run the `amends` command against a broker and apply its decisions with the real state machine."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace

import pytest
from tests.support.partition_ledger import contract_of

from amends.console.cli.app import run
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import Incident
from amends.schemas.contract import CallTerms, Effect
from amends.schemas.facts import (
    LedgerEvent,
    StepEvent,
    StepStatus,
)
from amends.schemas.serialization.codec import decode, encode

STEP = "5" * 32
Amends = Callable[..., tuple[int, str, str]]


@dataclass
class ManualProcessor:
    """The state machine of one partition on a real broker. It processes new events only when `turn` is called."""

    settings: KafkaSettings
    publisher: Publisher
    reader: PartitionReader
    partition: Partition = field(init=False)
    now_ms: int = 0

    def __post_init__(self) -> None:
        self.partition = Partition(
            0, PartitionConfig(topics=self.settings.topics, lanes=frozenset(self.settings.lanes))
        )

    def read(self, topic: str, start: int = 0) -> list[Record]:
        tp = TopicPartition(topic, 0)
        ends = self.reader.ends(topic, [0])
        return [record for batch in self.reader.read({tp: start}, ends) for record in batch] if ends[tp] else []

    def turn(self, wait_ms: int = 0) -> None:
        """Apply what is new and write what follows; then let `wait_ms` pass, and apply the Timeouts due by then."""
        self._process()
        if wait_ms:
            self.now_ms += wait_ms
            for output in self.partition.timeouts(self.now_ms):
                self.publisher.publish_sync(output.topic, key=output.key, value=output.value, partition=0)
            self._process()

    def _process(self) -> None:
        for record in self.read(self.settings.topics.ledger, self.partition.applied_to + 1):
            self.now_ms = max(self.now_ms, record.appended_at_ms)
            self.partition.apply_record(record)
        for output in self.partition.outputs(self.now_ms):
            self.publisher.publish_sync(
                output.topic, key=output.key, value=output.value, headers=output.headers, partition=0
            )

    def write(self, *events: LedgerEvent | bytes, key: bytes = b"order-1") -> None:
        for event in events:
            value = event if isinstance(event, bytes) else encode(event)
            self.publisher.publish_sync(self.settings.topics.ledger, key=key, value=value)
        self.turn()

    def incident(self) -> Incident:
        """Return the last word on the incident that was opened last."""
        found = [decode(record.value) for record in self.read(self.settings.topics.incidents)]
        assert isinstance(found[-1], Incident)
        return found[-1]


@pytest.fixture
def processor(kafka: KafkaServer, topic_prefix: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[ManualProcessor]:
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers,
        topic_prefix=topic_prefix,
        partitions=1,
        replication_factor=1,
    )
    create_topics(settings)
    for name in ("topic_prefix", "partitions", "replication_factor", "bootstrap_servers"):
        monkeypatch.setenv(f"AMENDS_KAFKA__{name.upper()}", str(getattr(settings, name)))
    with Publisher(settings) as publisher, PartitionReader(settings) as reader:
        yield ManualProcessor(settings, publisher, reader)


@pytest.fixture
def amends(capsys: pytest.CaptureFixture[str]) -> Amends:
    def call(*arguments: str) -> tuple[int, str, str]:
        capsys.readouterr()
        code = run(arguments)
        output = capsys.readouterr()
        return code, output.out, output.err

    return call


def call(status: StepStatus, *, effect: Effect = Effect.COMPENSABLE, attempt: str = "p1") -> StepEvent:
    terms = replace(contract_of("pay.charge", effect=effect), call=CallTerms(settle_ms=0))
    contract = encode(terms) if status is StepStatus.STARTED else None
    return StepEvent(
        "order-1",
        STEP,
        attempt,
        0,
        status,
        "pay.charge",
        side_effect_classification=effect,
        contract=contract,
        undo_arguments=b"{}",
    )
