"""Rolls back a killed agent's parent and child workflows across two processors, on Apache Kafka and Redis."""

from __future__ import annotations

import contextlib
import itertools
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from tests.integration.running_components import compensator, environment, phases, two_processors
from tests.integration.undo_tools import lines_of
from tests.support.kafka_helpers import ROOT, eventually, settings_of

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import TopicPartition
from amends.local.servers.kafka import KafkaServer
from amends.producers import Runtime, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import Phase
from amends.schemas.keys import partition_for

pytestmark = pytest.mark.kafka
AGENT = """
import os, signal, sys
from amends.producers import workflow
from tests.integration.undo_tools import plain

world, parent, child, other = sys.argv[1:]
with workflow(parent, lease="4s"):
    plain(world, "book")
    with workflow(child):
        plain(world, "ship")
    with workflow(other, detached=True):
        plain(world, "elsewhere")
    plain(world, "pay")
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.fixture
def settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    made = settings_of(kafka, topic_prefix, partitions=2).model_copy(update={"lanes": ("files",)})
    create_topics(made)
    return made


def ids_on(partition: int, names: str) -> list[str]:
    """Return an id per name, each on this partition."""
    return [
        next(f"{name}-{n}" for n in range(100) if partition_for(f"{name}-{n}".encode(), 2) == partition)
        for name in names.split()
    ]


def tick_of(workflow_id: str, runtime: Runtime) -> bool:
    """Write events of a workflow of its own: on a partition time passes by what is appended."""
    with workflow(workflow_id, runtime=runtime):
        return True


@pytest.mark.failure_case("C15")
@pytest.mark.redis
def test_a_killed_parent_has_its_finished_and_evicted_child_undone_in_order_across_processors(
    settings: KafkaSettings, redis_url: str, tmp_path: Path
) -> None:
    world, log = str(tmp_path / "world"), tmp_path / "log"
    (parent,), (child, other) = ids_on(0, "order"), ids_on(1, "shipping newsletter")
    with two_processors(settings) as state_machines, compensator(settings, redis_url, log):
        agent = subprocess.run(
            [sys.executable, "-c", AGENT, world, parent, child, other],
            cwd=ROOT,
            env=environment(settings),
            capture_output=True,
            timeout=60,
            check=False,
        )
        assert agent.returncode == -signal.SIGKILL, agent.stderr.decode()
        with contextlib.closing(kafka_runtime(settings)) as runtime:
            ticks = (f"tick-{n}" for n in itertools.count())
            passing = (tick for tick in ticks if partition_for(tick.encode(), 2) == 1)
            eventually(
                lambda: (
                    tick_of(next(passing), runtime)
                    and not any(child in state_machine.ids for state_machine in state_machines)
                )
            )
        eventually(lambda: phases(settings).get(parent) is Phase.COMPENSATED)
    assert lines_of(world) == [
        *(f"do {name}" for name in ("book", "ship", "elsewhere", "pay")),
        *(f"{what} {name}" for name in ("pay", "ship", "book") for what in ("begin", "undo")),
    ], log.read_text()
    assert phases(settings)[child] is Phase.COMPENSATED
    assert sum(state_machine.passes for state_machine in state_machines) > 0, "the child was still held"


def test_the_ledger_is_found_by_append_time(settings: KafkaSettings) -> None:
    topic = settings.topics.ledger
    tp = TopicPartition(topic, 1)
    with Publisher(settings) as publisher:
        acks = [publisher.publish_sync(topic, key=b"w", value=b"x", partition=1)]
        while acks[-1].appended_at_ms < acks[0].appended_at_ms + 3:
            acks.append(publisher.publish_sync(topic, key=b"w", value=b"x", partition=1))
    with PartitionReader(settings) as reader:
        for ack in acks:
            first = next(a.offset for a in acks if a.appended_at_ms >= ack.appended_at_ms)
            assert reader.offset_at(tp, ack.appended_at_ms) == first
        assert reader.offset_at(tp, 0) == 0
        assert reader.offset_at(tp, acks[-1].appended_at_ms + 1_000) == len(acks)
