"""State eviction with the real engine on Apache Kafka, and the cases in which `--refold` refuses to run."""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Iterator

import pytest
from confluent_kafka import TopicPartition as ClientPartition
from confluent_kafka.admin import AdminClient
from tests.contract.engine_kafka import until
from tests.support.partition_ledger import Ledger, contract_of
from tests.support.shop_tools import WORLD, charge

from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.header import Header, ReplayHints
from amends.processors.service.startup_checks import RefoldLosesError, check_start
from amends.processors.settings import ProcessorSettings
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog as records
from amends.producers import Succeeded, look_up, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import Phase, UndoCommand
from amends.schemas.facts import LedgerEvent, Party, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode
from amends.tools.errors import LedgerUnavailable

pytestmark = pytest.mark.kafka
PAY = contract_of("pay")


@pytest.fixture
def settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    made = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=1, replication_factor=1
    )
    create_topics(made)
    return made


@pytest.fixture
def publisher(settings: KafkaSettings) -> Iterator[Publisher]:
    made = Publisher(settings)
    yield made
    made.close()


def values(settings: KafkaSettings, topic: str) -> list[tuple[bytes, bytes | None]]:
    with PartitionReader(settings) as reader:
        ends = reader.ends(topic, [0])
        return [(r.key or b"", r.value) for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch]


def kept(settings: KafkaSettings) -> dict[bytes, bytes | None]:
    return dict(values(settings, settings.topics.changelog()))


def test_an_evicted_success_is_still_undone_on_an_operators_request(
    settings: KafkaSettings, publisher: Publisher
) -> None:
    config = PartitionConfig(settings.topics, frozenset(settings.lanes), grace_ms=0)
    processor = ProcessorSettings(application_id=settings.topic_prefix, checkpoint_ms=50)
    engine = TransactionalEngine(settings, processor, lambda partition: Partition(partition, config))
    thread = threading.Thread(target=engine.run)
    thread.start()

    def write(event: LedgerEvent) -> int:
        key = event.workflow_id.encode()
        return publisher.publish_sync(settings.topics.ledger, key=key, value=encode(event)).offset

    def commands() -> list[UndoCommand]:
        found = [decode(value) for _, value in values(settings, settings.topics.undo("default"))]
        return [command for command in found if isinstance(command, UndoCommand)]

    try:
        start = write(WorkflowEvent("w", 0, WorkflowStatus.STARTED, lease_ms=600_000))
        started = StepEvent(
            "w",
            "pay",
            "p1",
            0,
            StepStatus.STARTED,
            "pay",
            workflow_offset=start,
            side_effect_classification=PAY.effect,
            contract=encode(PAY),
            undo_arguments=b"{}",
        )
        write(started)
        write(dataclasses.replace(started, status=StepStatus.SUCCEEDED, contract=None))
        write(WorkflowEvent("w", 0, WorkflowStatus.SUCCEEDED, workflow_offset=start))
        header = records.header_key(b"w", start)
        until(lambda: kept(settings).get(header) is not None, lambda: "it was never kept")

        def forgotten() -> bool:
            write(WorkflowEvent("other", 0, WorkflowStatus.HEARTBEAT))  # the ledger's time passes
            return kept(settings)[header] is None

        until(forgotten, lambda: "it is not forgotten")
        assert values(settings, settings.topics.workflows)[-1] == (b"w", None)
        write(
            WorkflowEvent(
                "w", 0, WorkflowStatus.ROLLBACK_REQUESTED, workflow_offset=start, writer=Party.PERSON, by="ann"
            )
        )
        until(lambda: bool(commands()), lambda: "nothing is undone")
        assert [entry.step_id for entry in commands()[0].entries] == ["pay"]
        until(lambda: kept(settings)[header] is not None, lambda: "it is not kept")
    finally:
        engine.stop()
        thread.join()


@pytest.mark.parametrize("snapshot_to", [-1, 1])
def test_a_rebuild_that_would_lose_an_open_workflow_is_refused(
    settings: KafkaSettings, publisher: Publisher, snapshot_to: int
) -> None:
    for _ in range(3):
        publisher.publish_sync(settings.topics.ledger, key=b"w", value=b"-")
    header = Header("w", 0, phase=Phase.RUNNING, replay=ReplayHints(snapshot_to=snapshot_to))
    changelog = settings.topics.changelog()
    publisher.publish_sync(changelog, key=records.header_key(b"w", 0), value=records.encode_header(header))
    closed = records.encode_header(Header("closed", 0, phase=Phase.SUCCEEDED))
    publisher.publish_sync(changelog, key=records.header_key(b"closed", 0), value=closed)
    publisher.publish_sync(changelog, key=records.header_key(b"unreadable", 0), value=b"[nonsense")
    check_start(settings, rebuild=True)  # the ledger holds its beginning
    client = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    for future in client.delete_records([ClientPartition(settings.topics.ledger, 0, 2)]).values():
        future.result(30)
    if snapshot_to < 0:
        with pytest.raises(RefoldLosesError, match=r"1 open workflow\(s\) .*: w\. .*--accept-loss"):
            check_start(settings, rebuild=True)
    check_start(settings, rebuild=snapshot_to >= 0)
    check_start(settings, rebuild=True, accept_loss=True)


def test_a_workflow_whose_start_has_expired_cannot_be_resumed(settings: KafkaSettings, publisher: Publisher) -> None:
    for _ in range(3):
        publisher.publish_sync(settings.topics.ledger, key=b"w", value=b"-")
    runtime = kafka_runtime(settings)
    assert runtime.ledger.history("w", 0, 2) == ()
    client = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    for future in client.delete_records([ClientPartition(settings.topics.ledger, 0, 2)]).values():
        future.result(30)
    with pytest.raises(LedgerUnavailable, match="amends workflows undo w"):
        runtime.ledger.history("w", 0, 2)
    runtime.close()


def test_a_rolled_back_workflow_is_looked_up_after_its_eviction_and_compaction(
    settings: KafkaSettings, publisher: Publisher
) -> None:
    ledger = Ledger(PartitionConfig(settings.topics, grace_ms=1_000))
    ledger.start()
    ledger.did("pay", PAY)
    ledger.report(WorkflowStatus.FAILED)
    ledger.undone("pay")
    ledger.now_ms += 2_000
    ledger.append(WorkflowEvent("other", 0, WorkflowStatus.STARTED))
    compacted = {record.key: record.value for record in ledger.raw if record.topic == settings.topics.workflows}
    assert compacted[b"w"] is None
    for key, value in compacted.items():
        publisher.publish_sync(settings.topics.workflows, key=key, value=value)
    runtime = kafka_runtime(settings)
    try:
        found = look_up("w", runtime=runtime)
    finally:
        runtime.close()
    assert found is not None
    assert (found.phase, [(step.tool_name, step.is_open) for step in found.story.steps]) == (
        Phase.COMPENSATED,
        [("pay", False)],
    )


def test_a_resumed_parent_finds_its_evicted_child(settings: KafkaSettings, publisher: Publisher) -> None:
    grace_ms = 3_000  # a child begins within half of it
    config = PartitionConfig(
        settings.topics, frozenset(settings.lanes), grace_ms=grace_ms, status_shards=settings.wanted_shards
    )
    processor = ProcessorSettings(application_id=settings.topic_prefix, checkpoint_ms=50)
    engine = TransactionalEngine(settings, processor, lambda partition: Partition(partition, config))
    thread, runtime = threading.Thread(target=engine.run), kafka_runtime(settings)
    thread.start()
    WORLD.clear()

    def from_the_top() -> object:
        with workflow("order", on_existing="resume", runtime=runtime) as order:
            order.leave_open("1h")
            with workflow("payment", on_existing="resume", runtime=runtime) as child:
                paid = charge("cus_1", 1)
        assert child.outcome == Succeeded()
        return paid

    def forgotten() -> bool:
        passes = WorkflowEvent("order", 0, WorkflowStatus.HEARTBEAT)  # the ledger's time
        publisher.publish_sync(settings.topics.ledger, key=b"order", value=encode(passes))
        return (b"payment", None) in values(settings, settings.topics.workflows)

    try:
        paid = from_the_top()
        until(forgotten, lambda: "it is not forgotten")
        assert from_the_top() == paid
        assert WORLD == ["charge cus_1 1"]
    finally:
        runtime.close()
        engine.stop()
        thread.join()
