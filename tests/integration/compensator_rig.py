"""Topics and settings for testing a real compensator, with the test acting as the processor."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from tests.integration.undo_tools import coroutine, lines_of, plain
from tests.support.kafka_helpers import DEADLINE_S, ROOT, eventually, settings_of

from amends.compensators.service.worker import Worker
from amends.compensators.settings import CompensatorSettings
from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import check_topics, create_topics
from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.local.servers.kafka import KafkaServer
from amends.schemas.attributes.undos import REPORTED_DONE
from amends.schemas.commands import Command, UndoCommand, UndoEntry
from amends.schemas.contract import Idempotency
from amends.schemas.facts import LedgerEvent, Resolution, StepEvent, StepStatus, UndoEvent
from amends.schemas.keys import record_key, undo_key
from amends.schemas.payload.codec import encode_payload
from amends.schemas.serialization.codec import decode, encode

MODULE = "tests.integration.undo_tools"
LANE = "files"
TOOLS = {"files.plain": plain.tool, "files.coroutine": coroutine.tool}


@dataclass
class CompensatorRig:
    """The topics of one test, with methods that write what the processor would."""

    kafka: KafkaSettings
    publisher: Publisher
    redis_url: str
    world: str
    reader: PartitionReader = field(init=False)

    def __post_init__(self) -> None:
        self.reader = PartitionReader(self.kafka)

    def settings(self, **more: object) -> CompensatorSettings:
        given = {"modules": (MODULE,), "redis_url": self.redis_url, "registry_prefix": self.kafka.topic_prefix}
        return CompensatorSettings.model_validate({**given, "health_port": 0, "processes": 1, **more})

    @contextlib.asynccontextmanager
    async def worker(self, **more: object) -> AsyncIterator[Worker]:
        stop = asyncio.Event()
        worker = Worker(self.kafka, self.settings(**more))
        task = asyncio.create_task(worker.run(stop))
        ready = asyncio.create_task(worker.ready.wait())
        await asyncio.wait({task, ready}, timeout=DEADLINE_S, return_when=asyncio.FIRST_COMPLETED)
        assert worker.ready.is_set(), task.result() if task.done() else "the worker did not come up"
        try:
            yield worker
        finally:
            ready.cancel()
            stop.set()
            await task

    def process(self, log: Path, **environment: str) -> subprocess.Popen[bytes]:
        """Start `amends compensator` as a process of its own."""
        variables = {
            "AMENDS_KAFKA__BOOTSTRAP_SERVERS": self.kafka.bootstrap_servers,
            "AMENDS_KAFKA__TOPIC_PREFIX": self.kafka.topic_prefix,
            "AMENDS_KAFKA__LANES": LANE,
            "AMENDS_KAFKA__PARTITIONS": str(self.kafka.partitions),
            "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
            "AMENDS_COMPENSATOR__PROCESSES": "1",
            "AMENDS_COMPENSATOR__REDIS_URL": self.redis_url,
            "AMENDS_COMPENSATOR__REGISTRY_PREFIX": self.kafka.topic_prefix,
        }
        command = (sys.executable, "-c", "from amends.compensators.command import app; app()", MODULE)
        with log.open("ab") as output:
            return subprocess.Popen(
                command, cwd=ROOT, env={**os.environ, **variables, **environment}, stdout=output, stderr=output
            )

    # --- the processor's part ---------------------------------------------------------------------------------------

    def started(self, workflow: str, tool: str = "files.plain", *, seconds: float = 0, name: str = "") -> int:
        """Put a step's STARTED on the ledger; return its offset."""
        given = {"world": self.world, "name": name or workflow, "seconds": seconds}
        event = StepEvent(
            workflow, f"step-{workflow}", "a1", 0, StepStatus.STARTED, tool,
            input_payload=encode_payload(given), contract=TOOLS[tool].contract_bytes, workflow_offset=0,
        )  # fmt: skip
        return self.write(event)

    def write(self, event: LedgerEvent) -> int:
        key = record_key(event.workflow_id)
        return self.publisher.publish_sync(self.kafka.topics.ledger, key=key, value=encode(event)).offset

    def undo(self, workflow: str, tool: str = "files.plain", *, seconds: float = 0, **more: object) -> UndoCommand:
        offset = self.started(workflow, tool, seconds=seconds)
        entry = self.entry(f"step-{workflow}", tool, offset, workflow, seconds=seconds)
        return UndoCommand(workflow, 0, 1, LANE, offset, (replace(entry, **more),))  # type: ignore[arg-type]

    def entry(self, step: str, tool: str, offset: int, name: str, *, seconds: float = 0) -> UndoEntry:
        arguments = encode_payload({"world": self.world, "name": name, "seconds": seconds})
        verify = "files.coroutine" if tool == "files.coroutine" else None
        return UndoEntry(
            step, tool, tool, 0, 0, undo_key(step, 0), arguments, 30_000, 100, Idempotency.NEITHER,
            verify=verify, started_offset=offset,
        )  # fmt: skip

    def command(self, command: Command) -> int:
        key = record_key(command.workflow_id)
        return self.publisher.publish_sync(self.kafka.topics.undo(LANE), key=key, value=encode(command)).offset

    # --- looking ----------------------------------------------------------------------------------------------------

    def records(self, topic: str) -> list[Record]:
        partitions = [TopicPartition(topic, partition) for partition in range(self.kafka.partitions)]
        ends = self.reader.ends(topic, range(self.kafka.partitions))
        return [r for batch in self.reader.read(dict.fromkeys(partitions, 0), ends) for r in batch]

    def events(self, workflow: str) -> list[LedgerEvent]:
        found = [decode(r.value) for r in self.records(self.kafka.topics.ledger) if r.key == record_key(workflow)]
        return [event for event in found if isinstance(event, StepEvent | UndoEvent | Resolution)]

    def undo_statuses(self, workflow: str) -> list[str]:
        """Leave out the STARTED with which a checked undo records its handler's success."""
        undos = (event for event in self.events(workflow) if isinstance(event, UndoEvent))
        return [it.status.value for it in undos if it.status.value != "STARTED" or REPORTED_DONE not in it.attributes]

    def decisions(self, workflow: str) -> list[str]:
        return [event.decision.value for event in self.events(workflow) if isinstance(event, Resolution)]

    async def until(self, look: Callable[[], bool]) -> None:
        give_up_at = asyncio.get_running_loop().time() + DEADLINE_S
        while not look():
            assert asyncio.get_running_loop().time() < give_up_at, "it did not happen before the deadline"
            await asyncio.sleep(0.05)

    async def until_committed(self, count: int) -> None:
        """Wait until so many commands of the lane are committed, over all partitions."""
        with GroupConsumer(self.kafka, group=self.kafka.topics.lane_group(LANE), topics=("unused",)) as consumer:
            topic = self.kafka.topics.undo(LANE)
            partitions = [TopicPartition(topic, partition) for partition in range(self.kafka.partitions)]
            await self.until(lambda: sum(consumer.committed(partitions).values()) >= count)

    def done(self, name: str) -> int:
        return lines_of(self.world).count(f"undo {name}")


@contextlib.contextmanager
def compensator_rig(kafka: KafkaServer, topic_prefix: str, redis_url: str, folder: Path) -> Iterator[CompensatorRig]:
    settings = with_topics_of(kafka, topic_prefix)
    with Publisher(settings) as publisher:
        rig = CompensatorRig(settings, publisher, redis_url, str(folder / "world"))
        yield rig
        rig.reader.close()


def with_topics_of(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    settings = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": (LANE,)})
    create_topics(settings)
    eventually(lambda: not check_topics(settings))
    return settings
