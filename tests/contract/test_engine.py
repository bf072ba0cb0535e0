"""The engine contract, run against the in-memory engine and against both real engines on Apache Kafka."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest
from tests.contract.engine_worlds import MemoryWorld, World
from tests.contract.expected_state import KEYS, ExpectedState
from tests.contract.tally import SNAPSHOT, Count, encode

from amends.processors.runtime.interfaces import AFTER_CHECKPOINT, BEFORE_CHECKPOINT

if TYPE_CHECKING:
    from pathlib import Path

REAL_ENGINES = ["transactions", "faust"]


@pytest.fixture(
    params=[
        "memory",
        pytest.param("transactions", marks=pytest.mark.kafka),
        pytest.param("faust", marks=[pytest.mark.kafka, pytest.mark.exhaustive]),
    ]
)
def world(request: pytest.FixtureRequest, topic_prefix: str, tmp_path: Path) -> Iterator[World]:
    made: World
    if request.param == "memory":
        made = MemoryWorld()
    else:
        from tests.contract.engine_kafka import KafkaWorld

        servers = request.getfixturevalue("kafka").bootstrap_servers
        made = KafkaWorld.create(servers, topic_prefix, tmp_path, request.param)
    yield made
    made.close()


only_in_memory_in_ci = pytest.mark.parametrize(
    "world",
    ["memory", *(pytest.param(name, marks=[pytest.mark.kafka, pytest.mark.exhaustive]) for name in REAL_ENGINES)],
    indirect=True,
)
"""For a fault that another test also injects into the real engines."""


with_faust_in_ci = pytest.mark.parametrize(
    "world", ["memory", *(pytest.param(name, marks=pytest.mark.kafka) for name in REAL_ENGINES)], indirect=True
)


@with_faust_in_ci
def test_events_are_applied_once_and_in_order_also_across_a_clean_stop(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(200))
    assert world.state() == ledger.expected
    output = world.emitted()
    for key in KEYS:
        counts = [count.count for emitted, count in output if emitted == key]
        assert counts == sorted(counts)
        assert counts[-1] == ledger.expected[key].count

    ledger.write(50)
    world.stop("a")
    world.start("b")
    world.await_applied(ledger.events)
    assert world.state() == ledger.expected


@only_in_memory_in_ci
def test_a_crash_between_output_and_checkpoint_repeats_the_output_and_skips_nothing(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a", fault="kill", at=BEFORE_CHECKPOINT)
    ledger.write(20)
    world.await_fault("a")
    emitted_before = world.emitted()
    assert emitted_before, "all that a checkpoint covers is emitted before it"
    world.start("b")
    world.await_session("a")
    world.await_applied(ledger.write(20))
    assert world.state() == ledger.expected


@only_in_memory_in_ci
def test_a_crash_right_after_a_checkpoint_applies_nothing_twice(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a", fault="kill", at=AFTER_CHECKPOINT)
    ledger.write(20)
    world.await_fault("a")
    world.start("b")
    world.await_session("a")
    world.await_applied(ledger.write(20))
    assert world.state() == ledger.expected


def test_two_processes_share_the_partitions_and_a_killed_one_is_taken_over(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(50))
    world.start("b")
    world.await_owners("a", "b")
    world.await_applied(ledger.write(50))
    ledger.write(50)
    world.kill("a")
    ledger.write(50)
    world.await_session("a")
    world.await_applied(ledger.events)
    assert world.state() == ledger.expected


@pytest.mark.failure_case("C40")
@with_faust_in_ci
def test_a_frozen_process_that_wakes_after_a_failover_is_fenced(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a", fault="freeze", at=BEFORE_CHECKPOINT)
    ledger.write(20)
    world.await_fault("a")
    assert world.emitted(), "all that a checkpoint covers is emitted before it"
    world.start("b")
    world.await_session("a")
    world.await_applied(ledger.write(20))
    world.wake("a")
    world.await_refused("a")
    world.await_applied(ledger.write(20))
    assert world.state() == ledger.expected


def test_unread_events_lost_to_retention_stop_the_engine_with_a_message(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    world.stop("a")
    ledger.write(40)
    world.forget_ledger(KEYS[0], world.append(KEYS[0], b"last"))
    world.start("b")
    assert "expected offset" in world.why_it_ended("b")


def test_a_timer_fires_on_an_idle_partition(world: World) -> None:
    world.start("a")
    world.append(KEYS[0], b"arm 300")
    world.await_applied(2)
    assert world.state()[KEYS[0]].due_at_ms is None


def test_an_evicted_key_is_replayed_from_its_start_while_other_keys_are_processed(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    ledger.forget(KEYS[0])
    world.await_state(ledger.expected)
    ledger.again(KEYS[0])
    ledger.write(40)
    world.await_state(ledger.expected)
    assert world.state()[KEYS[0]].count == 5 + 1 + 1 + 5
    assert (KEYS[0], 12) in [(key, count.count) for key, count in world.emitted()]


def test_a_new_owner_repeats_a_replay_that_the_previous_owner_did_not_finish(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    ledger.forget(KEYS[0])
    world.await_state(ledger.expected)
    world.stop("a")
    ledger.again(KEYS[0])
    ledger.write(40)
    world.start("b", fault="kill", at=AFTER_CHECKPOINT)
    world.await_fault("b")
    world.start("c")
    world.await_session("b")
    ledger.write(40)
    world.await_state(ledger.expected)


def test_a_snapshot_restores_state_from_before_the_start_of_the_ledger(world: World) -> None:
    count = Count()
    for number in range(6):
        value = b"%d" % number
        count = count.with_event(world.append(KEYS[0], value), 0, value)
    snapshot = SNAPSHOT + encode(count)
    count = count.with_event(world.append(KEYS[0], snapshot), 0, snapshot)
    world.forget_ledger(KEYS[0], count.applied_to - 3)
    world.start("a")
    world.await_state({KEYS[0]: count})
    count = count.with_event(world.append(KEYS[0], b"more"), 0, b"more")
    world.await_state({KEYS[0]: count})
    world.stop("a")
    world.start("b")
    count = count.with_event(world.append(KEYS[0], b"last"), 0, b"last")
    world.await_state({KEYS[0]: count})


def test_a_start_lost_to_retention_is_reported_to_the_state_machine(world: World) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    first = ledger.first_offset(KEYS[0])
    world.forget_ledger(KEYS[0], first + 1)
    world.append(KEYS[0], b"again %d" % first)
    ledger.expected[KEYS[0]] = Count(gone=True)
    world.await_state(ledger.expected)
