"""Runs two processors and a compensator on a real broker, and reads the phase of each workflow."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

from tests.support.kafka_helpers import ROOT, eventually

from amends.kafka import KafkaSettings
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.processors.engines.transactional.engine import TransactionalEngine
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import OutputRecord
from amends.processors.settings import ProcessorSettings
from amends.processors.state_machine.partition import Partition
from amends.processors.state_machine.replay_pass import ReplayPass
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.serialization.codec import decode

MODULE = "tests.integration.undo_tools"


def phases(settings: KafkaSettings) -> dict[str, Phase]:
    """Return where every workflow stands, as its last status record says."""
    topic = settings.topics.workflows
    with PartitionReader(settings) as reader:
        ends = reader.ends(topic, range(settings.partitions))
        found = [decode(r.value) for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch if r.value]
    return {status.workflow_id: status.phase for status in found if isinstance(status, StatusRecord)}


class Watched(Partition):
    """Counts how often the state machine requested a replay."""

    def __init__(self, partition: int, config: PartitionConfig) -> None:
        super().__init__(partition, config)
        self.passes = 0
        self.ids: frozenset[str] = frozenset()

    def outputs(self, now_ms: int) -> list[OutputRecord]:
        made = super().outputs(now_ms)
        self.ids = frozenset(self.workflow_ids())
        return made

    def next_replay(self) -> ReplayPass | None:
        found = super().next_replay()
        self.passes += found is not None
        return found


@contextlib.contextmanager
def two_processors(settings: KafkaSettings) -> Iterator[list[Watched]]:
    """They forget what has been closed for four seconds; it takes twice that until an agent is missed."""
    state_machines: list[Watched] = []

    def build_state_machine(partition: int) -> Watched:
        state_machines.append(Watched(partition, config))
        return state_machines[-1]

    config = PartitionConfig(
        settings.topics, frozenset(settings.lanes), grace_ms=4_000, status_shards=settings.wanted_shards
    )
    processor = ProcessorSettings(application_id=settings.topic_prefix, checkpoint_ms=50)
    engines = [TransactionalEngine(settings, processor, build_state_machine) for _ in range(2)]
    threads = [threading.Thread(target=engine.run) for engine in engines]
    for thread in threads:
        thread.start()
    try:
        eventually(lambda: all(len(engine.progress.partitions) == 1 for engine in engines))
        yield state_machines
    finally:
        for engine in engines:
            engine.stop()
        for thread in threads:
            thread.join(30)


@contextlib.contextmanager
def compensator(
    settings: KafkaSettings, redis_url: str, log: Path, module: str = MODULE, **told: str
) -> Iterator[None]:
    variables = {
        "AMENDS_COMPENSATOR__PROCESSES": "1",
        **told,
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": settings.topic_prefix,
    }
    command = (sys.executable, "-c", "from amends.compensators.command import app; app()", module)
    with log.open("ab") as output:
        process = subprocess.Popen(
            command, cwd=ROOT, env=environment(settings) | variables, stdout=output, stderr=output
        )
    try:
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(30)


def environment(settings: KafkaSettings) -> dict[str, str]:
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": settings.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": settings.topic_prefix,
        "AMENDS_KAFKA__LANES": "files",
        "AMENDS_KAFKA__PARTITIONS": str(settings.partitions),
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
    }
