"""Processors with static instance ids, on Apache Kafka with both engines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.contract.engine_kafka import KafkaWorld, until
from tests.contract.expected_state import ExpectedState
from tests.support.repetitions import repeated

from amends.local.servers.kafka import KafkaServer
from amends.processors.runtime.interfaces import EngineError
from amends.schemas.topics import FAUST, TRANSACTIONS

pytestmark = pytest.mark.kafka

SLOW_START_MS = 60_000
"""A session within which a process comes back on a machine that has much else to do."""


@pytest.fixture
def world(
    request: pytest.FixtureRequest, kafka: KafkaServer, topic_prefix: str, tmp_path: Path
) -> Iterator[KafkaWorld]:
    made = KafkaWorld.create(kafka.bootstrap_servers, topic_prefix, tmp_path, request.param)
    yield made
    made.close()


@pytest.mark.exhaustive
@pytest.mark.parametrize("world", [TRANSACTIONS, repeated(FAUST)], indirect=True)
def test_of_two_processes_with_one_instance_id_the_older_exits_with_a_message(
    world: KafkaWorld,
) -> None:
    """While events come: then a checkpoint that is refused tells of it before the group does."""
    ledger = ExpectedState(world)
    world.start("older", instance_id="processor-1")
    world.await_applied(ledger.write(20))
    world.start("newer", instance_id="processor-1")
    until(lambda: ledger.write(4) > 0 and world.exit_code("older") is not None, lambda: "both go on")
    assert "another process is using the instance id 'processor-1': give each process its own" in world.why_it_ended(
        "older"
    )
    assert world.exit_code("older") == EngineError.exit_code
    world.await_applied(ledger.write(20))
    assert world.exit_code("newer") is None
    assert world.state() == ledger.expected


@pytest.mark.parametrize("world", [TRANSACTIONS, pytest.param(FAUST, marks=pytest.mark.exhaustive)], indirect=True)
def test_a_process_restarted_under_its_instance_id_regains_its_partitions_without_a_rebalance(
    world: KafkaWorld,
) -> None:
    def start(name: str, instance_id: str) -> None:
        world.start(name, instance_id=instance_id, session_timeout_ms=SLOW_START_MS, stall_ms=2 * SLOW_START_MS)

    ledger = ExpectedState(world)
    start("first", "processor-1")
    start("second", "processor-2")
    world.await_owners("first", "second")
    world.await_applied(ledger.write(20))
    had, others = world.shares("first")[-1], world.shares("second")
    world.kill("first")
    ledger.write(20)
    start("first again", "processor-1")
    world.await_applied(ledger.write(20))
    assert world.shares("first again")[-1] == had
    assert world.shares("second") == others
    assert world.state() == ledger.expected
