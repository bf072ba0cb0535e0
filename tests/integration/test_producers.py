"""Workflows and calls on a real broker: confirmed starts, a killed agent and a broker outage."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from tests.integration.stub_processor import Answerer
from tests.support.shop_tools import WORLD, charge, reserve, wait_for

from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.producers import LeftOpen, ProducerSettings, Runtime, Succeeded, Turned, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.facts import StepEvent
from amends.schemas.payload.codec import Cut, decode_payload
from amends.tools.errors import AlreadyRunning, AmendsError, LedgerUnavailable, WorkflowTurned


def settings_of(server: KafkaServer, prefix: str) -> KafkaSettings:
    return KafkaSettings(
        bootstrap_servers=server.bootstrap_servers,
        topic_prefix=prefix,
        partitions=2,
        replication_factor=1,
    )


@pytest.fixture
def kafka_settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    settings = settings_of(kafka, topic_prefix)
    create_topics(settings)
    WORLD.clear()
    return settings


@pytest.fixture
def runtime(kafka_settings: KafkaSettings) -> Iterator[Runtime]:
    runtime = kafka_runtime(kafka_settings, ProducerSettings(standing_within_ms=10_000))
    yield runtime
    runtime.close()


@pytest.fixture
def processor(kafka_settings: KafkaSettings) -> Iterator[Answerer]:
    with Answerer(kafka_settings) as answerer:
        yield answerer


def test_a_scope_on_kafka_is_answered_and_confirmed(runtime: Runtime, processor: Answerer) -> None:
    with workflow("w", agent="shop", runtime=runtime) as wf:
        assert charge("cus_1", 500)["key"].startswith("amends-do-")
    assert wf.outcome == Succeeded()
    assert processor.statuses("w") == [
        "workflow STARTED", "shop.charge STARTED", "shop.charge SUCCEEDED", "workflow SUCCEEDED",
    ]  # fmt: skip
    started = processor.events[0][0]
    assert all(event.workflow_offset == started for _, event in processor.events[1:])


async def test_many_tasks_each_in_a_workflow_of_its_own(runtime: Runtime, processor: Answerer) -> None:
    async def agent(number: int) -> object:
        async with workflow(f"w-{number}", runtime=runtime) as wf:
            await asyncio.gather(*(reserve(f"{number}-{item}") for item in range(3)))
        return wf.outcome

    assert await asyncio.gather(*(agent(number) for number in range(60))) == [Succeeded()] * 60
    steps = [event for _, event in processor.events if isinstance(event, StepEvent)]
    assert len({step.step_id for step in steps}) == 180


async def test_a_rollback_stops_the_workflows_agent(runtime: Runtime, processor: Answerer) -> None:
    with pytest.raises(WorkflowTurned):  # noqa: PT012
        async with workflow("w", runtime=runtime) as wf:
            await reserve("cup")
            processor.turn("w")
            await asyncio.to_thread(wait_for, lambda: wf.status() == "TURNED")
            await reserve("saucer")
    assert WORLD == ["reserve cup"]
    assert isinstance(wf.outcome, Turned)


async def test_an_id_in_use_is_refused_and_can_be_resumed(runtime: Runtime, processor: Answerer) -> None:
    async with workflow("w", runtime=runtime) as wf:
        first = await reserve("cup")
        wf.leave_open("3d")
    assert isinstance(wf.outcome, LeftOpen)
    with pytest.raises(AlreadyRunning), workflow("w", on_existing="refuse", runtime=runtime):
        charge("cus_1", 1)
    async with workflow("w", on_existing="resume", runtime=runtime) as wf:
        assert await reserve("cup") == first
        await reserve("saucer")
    assert wf.outcome == Succeeded()
    assert WORLD == ["reserve cup", "reserve saucer"]


def test_without_a_processor_no_tool_is_called(kafka_settings: KafkaSettings) -> None:
    runtime = kafka_runtime(kafka_settings, ProducerSettings(standing_within_ms=3_000))
    for rule in ("refuse", "retry"):  # the first also connects the clients, for which it has more time
        with (
            pytest.raises(LedgerUnavailable, match="amends processor"),
            workflow("w", on_existing=rule, runtime=runtime),
        ):
            charge("cus_1", 1)
    assert not WORLD
    runtime.close()


def test_missing_topics_or_a_wrong_partition_count_are_rejected_at_the_start(kafka_settings: KafkaSettings) -> None:
    for change, words in (
        ({"topic_prefix": "absent"}, "amends topics create"),
        ({"partitions": 3}, "has 2 partitions"),
    ):
        runtime = kafka_runtime(kafka_settings.model_copy(update=change))
        with pytest.raises(LedgerUnavailable, match=words), workflow("w", runtime=runtime):
            pytest.fail("the block ran")
        runtime.close()


def test_a_ledger_that_cannot_be_reached_opens_no_scope() -> None:
    nowhere = KafkaSettings(bootstrap_servers="127.0.0.1:1")
    runtime = kafka_runtime(nowhere, ProducerSettings(write_within_ms=300))
    with pytest.raises(LedgerUnavailable) as refusal, workflow("w", runtime=runtime):
        pytest.fail("the block ran")
    assert refusal.value.retry_safe
    runtime.close()


@pytest.mark.failure_case("C42")
def test_an_outcome_of_five_megabytes_is_written_as_a_prefix_and_a_digest(
    runtime: Runtime, processor: Answerer
) -> None:
    from amends.producers import recorder

    with workflow("w", runtime=runtime) as wf:
        with recorder.step("files.read", {"text": "x" * 500_000}) as step:
            step.succeed("y" * 5_000_000)
        with pytest.raises(AmendsError), recorder.step("files.read", {"text": "x" * 600_000}):
            pytest.fail("the block ran")
    assert wf.outcome == Succeeded()
    (output,) = [
        event.output_payload for _, event in processor.events if isinstance(event, StepEvent) and event.output_payload
    ]
    cut = decode_payload(output)
    assert isinstance(cut, Cut)
    assert cut.payload_bytes == 5_000_002
    assert cut.head.startswith('"yyy')


KILLED = """
import os, signal, sys
from amends.kafka.settings import KafkaSettings
from amends.producers import workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.tools import KEY, compensable

@compensable("shop.label")
def label(order: str, *, idempotency_key: str = KEY) -> str:
    if order == "2":
        print("inside", flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
    return order

@label.undo(arguments={"order": "output"}, idempotency="key")
def void(order: str, *, idempotency_key: str = KEY) -> None: ...

runtime = kafka_runtime(KafkaSettings.model_validate_json(sys.argv[1]))
with workflow("w", runtime=runtime):
    label("1")
    label("2")
"""


def test_an_agent_killed_inside_a_call_has_left_its_intent(kafka_settings: KafkaSettings, processor: Answerer) -> None:
    shown = kafka_settings.model_dump_json()
    killed = subprocess.run([sys.executable, "-c", KILLED, shown], capture_output=True, timeout=60)
    assert killed.stdout == b"inside\n", killed.stderr.decode()
    assert killed.returncode == -9
    wait_for(lambda: len(processor.events) == 4)
    assert processor.statuses("w") == [
        "workflow STARTED", "shop.label STARTED", "shop.label SUCCEEDED", "shop.label STARTED",
    ]  # fmt: skip


FORKED = """
import os, sys
from amends.kafka.settings import KafkaSettings
from amends.producers import Succeeded, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from tests.support.shop_tools import charge

runtime = kafka_runtime(KafkaSettings.model_validate_json(sys.argv[1]))
with workflow("parent", runtime=runtime) as wf:
    charge("cus_1", 1)
children = []
for number in range(2):
    child = os.fork()
    if child == 0:
        with workflow(f"child-{number}", runtime=runtime) as own:
            charge("cus_1", number)
        os._exit(0 if own.outcome == Succeeded() else 1)
    children.append(child)
codes = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
with workflow("parent again", runtime=runtime) as wf:
    charge("cus_1", 2)
assert codes == [0, 0], codes
assert wf.outcome == Succeeded()
runtime.close()
"""


def test_workers_that_are_forked_record_as_their_parent_does(
    kafka_settings: KafkaSettings, processor: Answerer
) -> None:
    shown = kafka_settings.model_dump_json()
    root = Path(__file__).parents[2]
    forked = subprocess.run([sys.executable, "-c", FORKED, shown], capture_output=True, timeout=90, cwd=root)
    assert forked.returncode == 0, forked.stderr.decode()
    attempts = {event.attempt for _, event in processor.events if isinstance(event, StepEvent)}
    assert len(attempts) == 4


@pytest.mark.failure_case("C41")
@pytest.mark.kafka
def test_a_broker_outage_loses_nothing(own_kafka: KafkaServer, topic_prefix: str) -> None:
    WORLD.clear()
    settings = settings_of(own_kafka, topic_prefix)
    create_topics(settings)
    with ExitStack() as stack:
        processor = stack.enter_context(Answerer(settings))
        runtime = kafka_runtime(settings, ProducerSettings(write_within_ms=4_000, owed_within_ms=200))
        stack.callback(runtime.close)
        with workflow("w", runtime=runtime, confirm_within="60s") as wf:
            charge("cus_1", 1)
            own_kafka.kill()
            with pytest.raises(AmendsError) as refusal:
                charge("cus_1", 2)
            assert refusal.value.retry_safe
            own_kafka.restart()
            wait_for(lambda: "shop.charge NOT_EXECUTED" in processor.statuses("w"), 60)
            charge("cus_1", 3)
        assert wf.outcome == Succeeded()
    assert WORLD == ["charge cus_1 1", "charge cus_1 3"]


@pytest.mark.kafka
async def test_only_the_first_synchronous_call_of_an_outage_holds_its_loop(
    own_kafka: KafkaServer, topic_prefix: str
) -> None:
    WORLD.clear()
    settings = settings_of(own_kafka, topic_prefix)
    create_topics(settings)
    with ExitStack() as stack:
        stack.enter_context(Answerer(settings))
        runtime = kafka_runtime(settings, ProducerSettings(write_within_ms=4_000, owed_within_ms=4_000))
        stack.callback(runtime.close)
        async with workflow("w", runtime=runtime, confirm_within="60s") as wf:
            charge("cus_1", 1)
            own_kafka.kill()
            with pytest.raises(AmendsError):
                charge("cus_1", 2)
            began = time.monotonic()
            with pytest.raises(LedgerUnavailable):
                charge("cus_1", 3)
            with pytest.raises(LedgerUnavailable, match="would block the event loop"), workflow("v", runtime=runtime):
                charge("cus_1", 4)
            assert time.monotonic() - began < 3
            with pytest.raises(LedgerUnavailable):
                await asyncio.to_thread(charge, "cus_1", 5)
            assert time.monotonic() - began >= 4  # any other thread still waits for Kafka
            own_kafka.restart()

            def is_charged() -> bool:
                with suppress(LedgerUnavailable):
                    charge("cus_1", 9)
                return len(WORLD) > 1

            wait_for(is_charged, 60)
        assert wf.outcome == Succeeded()
    assert WORLD == ["charge cus_1 1", "charge cus_1 9"]
