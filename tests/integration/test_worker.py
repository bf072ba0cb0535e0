"""The compensator on a real broker and Redis. Undos append to a file, which is the evidence of what ran."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import urllib.request
import uuid
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import pytest_asyncio
from tests.integration.compensator_rig import LANE, CompensatorRig, compensator_rig
from tests.integration.undo_tools import lines_of
from tests.support.kafka_helpers import DEADLINE_S

from amends.compensators.core.idempotency_registry import ClaimRequest, Done
from amends.compensators.redis.registry import RedisRegistry, connect
from amends.compensators.service import lane_reports
from amends.compensators.service.worker import Worker
from amends.kafka.errors import InstanceIdTaken, SettingsWrong, TopicsWrong
from amends.kafka.produce.dead_letters import compressed_dead_letter_settings
from amends.kafka.produce.publisher import Publisher
from amends.local.servers.kafka import KafkaServer
from amends.local.servers.redis import RedisServer
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.schemas.commands import ProbeCommand, ResendCommand, UndoCommand
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Resolution, StepEvent, StepStatus, UndoEvent
from amends.schemas.keys import forward_key, partition_for, record_key
from amends.schemas.rules.lane_reports import lane_report_key
from amends.schemas.serialization.codec import decode, encode

pytestmark = [pytest.mark.kafka, pytest.mark.redis, pytest.mark.asyncio(loop_scope="module"), pytest.mark.sampled]


@pytest.fixture
def rig(kafka: KafkaServer, topic_prefix: str, redis_url: str, tmp_path: Path) -> Iterator[CompensatorRig]:
    with compensator_rig(kafka, topic_prefix, redis_url, tmp_path) as rig:
        yield rig


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def served(
    kafka: KafkaServer, redis_url: str, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[tuple[CompensatorRig, Worker]]:
    """A bench that one worker serves for all tests that ask for it."""
    folder = tmp_path_factory.mktemp("served")
    with compensator_rig(kafka, f"t{uuid.uuid4().hex[:10]}", redis_url, folder) as rig:
        async with rig.worker() as worker:
            yield rig, worker


@pytest.fixture
def workflow() -> str:
    """A workflow id that no other test uses; it is also the name of what is done and undone in the world."""
    return f"w-{uuid.uuid4().hex[:8]}"


# --- one worker -----------------------------------------------------------------------------------------------------


Served = tuple[CompensatorRig, Worker]


@pytest.mark.parametrize("tool", ["files.plain", "files.coroutine"])
async def test_a_command_is_executed_once_recorded_and_settled(served: Served, workflow: str, tool: str) -> None:
    rig, _ = served
    command = rig.undo(workflow, tool)
    rig.command(command)
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED", "UNDONE"])
    rig.command(command)
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED", "UNDONE", "STARTED"])
    events = [event for event in rig.events(workflow) if isinstance(event, UndoEvent)]
    assert events[2].owner != events[0].owner, "the second delivery started, read back, and lost"
    assert rig.done(workflow) == 1
    assert events[1].verified == (tool == "files.coroutine")
    client = connect(rig.redis_url)
    registry = RedisRegistry(client, prefix=rig.kafka.topic_prefix)
    (answer,) = await registry.claim((ClaimRequest(command.entries[0].key, 9, "x", 1, workflow),))
    await client.aclose()
    assert isinstance(answer, Done)


async def test_a_batch_started_at_once_is_undone_in_plan_order(served: Served, workflow: str) -> None:
    rig, _ = served
    offset = rig.started(workflow)
    names = [f"{workflow}-{name}" for name in ("c", "b", "a")]
    entries = tuple(rig.entry(f"step-{name}", "files.coroutine", offset, name) for name in names)
    rig.command(UndoCommand(workflow, 0, 1, LANE, offset, entries, at_once=True))
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED"] * 3 + ["UNDONE"] * 3)
    undone = [line for line in lines_of(rig.world) if line.startswith(f"undo {workflow}")]
    assert undone == [f"undo {name}" for name in names]


async def test_a_step_that_started_after_the_plan_releases_the_undo(served: Served, workflow: str) -> None:
    rig, _ = served
    command = rig.undo(workflow)
    rig.write(StepEvent(workflow, "step-late", "a9", 0, StepStatus.STARTED, "t", workflow_offset=0))
    rig.command(command)
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED", "RELEASED"])
    assert rig.done(workflow) == 0


@pytest.mark.failure_case("C22")
async def test_a_tool_that_is_not_deployed_fails_with_that_reason_and_may_be_tried_again(
    served: Served, workflow: str
) -> None:
    rig, _ = served
    rig.command(rig.undo(workflow, handler="files.renamed"))
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED", "FAILED"])
    failed = rig.events(workflow)[-1]
    assert isinstance(failed, UndoEvent)
    assert failed.retryable
    assert failed.error is not None
    assert "files.renamed" in failed.error.message


async def test_a_probe_reads_the_step_from_the_ledger_and_a_resend_makes_the_call_again(
    served: Served, workflow: str
) -> None:
    rig, _ = served
    tool, step = "files.coroutine", f"step-{workflow}"
    offset = rig.started(workflow, tool)
    key = forward_key(step)
    probe = ProbeCommand(workflow, 0, 1, LANE, offset, step, tool, tool, 0, ("a1",), 10_000, key, offset)
    resend = ResendCommand(
        workflow, 0, 1, LANE, offset, step, tool, 0, ("a1",), key, 10_000, 1, Idempotency.KEY, offset
    )  # fmt: skip
    rig.command(probe)
    await rig.until(lambda: rig.decisions(workflow) == ["absent"])
    known = [r.offset for r in rig.records(rig.kafka.topics.ledger) if r.key == record_key(workflow)]
    rig.command(replace(resend, as_of=known[-1]))
    await rig.until(lambda: len(rig.events(workflow)) == 4)
    rig.command(replace(probe, number=1))
    await rig.until(lambda: rig.decisions(workflow) == ["absent", "present"])
    last = rig.events(workflow)[-1]
    assert isinstance(last, Resolution)
    assert last.undo_arguments is not None
    resent = [event for event in rig.events(workflow) if isinstance(event, StepEvent)][1:]
    assert [event.status for event in resent] == [StepStatus.STARTED, StepStatus.SUCCEEDED]
    assert [line for line in lines_of(rig.world) if workflow in line] == [f"do {workflow} {key}"]


async def test_health_and_metrics_report_finished_commands(served: Served, workflow: str) -> None:
    rig, worker = served
    rig.command(rig.undo(workflow))
    await rig.until(lambda: rig.undo_statuses(workflow) == ["STARTED", "UNDONE"])
    await rig.until(lambda: worker.health().detail["open"] == 0)
    body = json.loads(await asyncio.to_thread(_get, f"http://127.0.0.1:{worker.health_port}/healthz"))
    assert body["healthy"]
    assert body["brokers_silent_ms"] < 30_000
    text = (await asyncio.to_thread(_get, f"http://127.0.0.1:{worker.health_port}/metrics")).decode()
    assert 'amends_undo_ends_total{end="UNDONE",tool="files.plain"}' in text


def _get(url: str) -> bytes:
    with urllib.request.urlopen(url, timeout=5) as answer:
        return bytes(answer.read())


async def test_an_unreadable_command_is_reported_and_becomes_an_incident(rig: CompensatorRig) -> None:
    rig.publisher.publish_sync(rig.kafka.topics.undo(LANE), key=b"w1", value=b"not avro")
    async with rig.worker():
        await rig.until_committed(1)
    (report,) = rig.records(rig.kafka.topics.ledger)
    partition = Partition(report.partition, PartitionConfig(lanes=frozenset({LANE})))
    partition.apply_record(report)
    (incident,) = (decode(output.value) for output in partition.outputs(0))
    assert (incident.kind, incident.lane, incident.state) == ("unreadable_command", LANE, "OPEN")


async def test_a_compensator_with_a_backlog_reports_to_every_partition(rig: CompensatorRig, monkeypatch) -> None:
    def reported() -> set[int]:
        return {each.partition for each in rig.records(rig.kafka.topics.ledger) if each.key == lane_report_key(LANE)}

    monkeypatch.setattr(lane_reports, "BUSY_REPORT_MS", 100)
    async with rig.worker():
        rig.command(rig.undo("w1", seconds=2))
        await rig.until(lambda: reported() == set(range(rig.kafka.partitions)))


@pytest.mark.failure_case("C37")
async def test_a_record_that_is_not_a_command_is_dead_lettered_byte_for_byte_and_the_lane_continues(
    rig: CompensatorRig,
) -> None:
    topic, dead = rig.kafka.topics.undo(LANE), rig.kafka.topics.undo_dead_letters(LANE)
    event = encode(StepEvent("w1", "s", "a", 0, StepStatus.STARTED, "t"))
    command = rig.undo("w1")
    bad: list[tuple[bytes | None, bytes | None]] = [
        (b"w1", b"\x00\xffnot avro"),
        (b"w1", None),
        (b"w1", b""),
        (b"w1", event),
        (b"w1", encode(replace(command, workflow_id="another"))),
        (b"w1", os.urandom(1_048_000)),  # as large as the lane takes: its dead letter is larger
        (b"w1", b"z" * 5_000_000),  # larger yet: it was compressed
        (None, encode(command)),
    ]
    partition = partition_for(b"w1", rig.kafka.partitions)
    with Publisher(compressed_dead_letter_settings(rig.kafka)) as stranger:
        for key, value in bad:
            stranger.publish_sync(topic, key=key, value=value, partition=partition, headers=[("kept", b"\xfe")])
    async with rig.worker():
        rig.command(command)
        await rig.until_committed(len(bad) + 1)
    assert rig.done("w1") == 1
    letters = rig.records(dead)
    letters.sort(key=lambda letter: int(letter.header("__dlq.errors.offset") or b""))
    assert [(letter.key, letter.value) for letter in letters] == bad
    for offset, letter in enumerate(letters):
        assert letter.partition == partition
        assert letter.header("kept") == b"\xfe"
        assert letter.header("__dlq.errors.topic") == topic.encode()
        assert letter.header("__dlq.errors.partition") == str(partition).encode()
        assert letter.header("__dlq.errors.offset") == str(offset).encode()
        assert letter.header("__dlq.errors.group") == rig.kafka.topics.lane_group(LANE).encode()
        assert letter.header("__dlq.errors.delivery.count") == b"1"
        assert letter.header("__dlq.errors.message")
        assert letter.header("amends-lane") == LANE.encode()


# --- the registry ---------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C27")
@pytest.mark.parametrize("trouble", ["none at all", "out of reach", "flushed"])
async def test_without_redis_the_ownership_check_still_lets_only_one_delivery_through(
    rig: CompensatorRig, own_redis: RedisServer, trouble: str
) -> None:
    rig.redis_url = "" if trouble == "none at all" else own_redis.url
    command = rig.undo("w1")
    async with rig.worker():
        if trouble == "out of reach":
            own_redis.kill()
        for count in range(1, 4):
            rig.command(command)
            await rig.until_committed(count)
            if trouble == "flushed":
                client = connect(own_redis.url)
                await client.flushall()
                await client.aclose()
    assert rig.done("w1") == 1
    assert rig.undo_statuses("w1") == ["STARTED", "UNDONE", "STARTED", "STARTED"], "the others lost the read back"


# --- several workers ------------------------------------------------------------------------------------------------


@pytest.mark.failure_case("C40")
async def test_partitions_that_move_while_undos_run_lose_none_and_repeat_none(rig: CompensatorRig) -> None:
    names = [f"w{number}" for number in range(40)]
    commands = [rig.undo(name, "files.coroutine" if number % 2 else "files.plain") for number, name in enumerate(names)]
    async with rig.worker(), contextlib.AsyncExitStack() as others:
        for number, command in enumerate(commands):
            rig.command(command)
            if number == 10:
                await others.enter_async_context(rig.worker())
            if number == 25:
                await others.aclose()
        await rig.until_committed(len(commands))
    assert {name: rig.done(name) for name in names} == dict.fromkeys(names, 1)


@pytest.mark.failure_case("C26")
async def test_an_attempt_whose_worker_was_killed_is_not_run_again(rig: CompensatorRig, tmp_path: Path) -> None:
    command = rig.undo("w1", seconds=20)
    # With the same instance id, the second worker need not wait for the first one's session to end.
    first = rig.process(tmp_path / "first.log", AMENDS_COMPENSATOR__INSTANCE_ID="only")
    try:
        rig.command(command)
        await rig.until(lambda: "begin w1" in lines_of(rig.world))
        first.kill()
        await asyncio.to_thread(first.wait)
        client = connect(rig.redis_url)
        keys = [key async for key in client.scan_iter(f"{rig.kafka.topic_prefix}:*")]
        await client.delete(*keys)
        await client.aclose()
        async with rig.worker(instance_id="only"):
            await rig.until_committed(1)
        assert lines_of(rig.world) == ["begin w1"]
        assert rig.undo_statuses("w1") == ["STARTED", "STARTED"], "the second lost the read back and said no more"
    finally:
        first.kill()
        first.wait()


async def test_a_stopping_worker_finishes_and_commits_its_running_commands(rig: CompensatorRig, tmp_path: Path) -> None:
    log = tmp_path / "worker.log"
    process = rig.process(log, AMENDS_COMPENSATOR__CONCURRENCY_MAX="1")
    try:
        for name in ("w1", "w2"):
            rig.command(rig.undo(name, seconds=1.5))
        await rig.until(lambda: len(lines_of(rig.world)) > 0)
        process.send_signal(signal.SIGTERM)
        code = await asyncio.to_thread(process.wait, DEADLINE_S)
        assert code == 0, log.read_text()
        (begun,) = [line.removeprefix("begin ") for line in lines_of(rig.world) if line.startswith("begin")]
        assert rig.done(begun) == 1
        assert rig.undo_statuses(begun) == ["STARTED", "UNDONE"]
        await rig.until_committed(1)
        async with rig.worker():
            await rig.until_committed(2)
        assert {name: rig.done(name) for name in ("w1", "w2")} == {"w1": 1, "w2": 1}
    finally:
        process.kill()
        process.wait()


@pytest.mark.failure_case("C26")
async def test_a_worker_frozen_for_longer_than_half_its_lease_does_not_use_what_it_claimed(
    rig: CompensatorRig, tmp_path: Path
) -> None:
    # One process for plain functions is held by w1, so w2 is STARTED, owned, and waits for it while all is frozen.
    environment = {"AMENDS_COMPENSATOR__PROCESSES": "1", "AMENDS_COMPENSATOR__SESSION_TIMEOUT_MS": "60000"}
    process = rig.process(tmp_path / "worker.log", **environment)
    try:
        rig.command(rig.undo("w1", seconds=1, lease_ms=20_000))
        await rig.until(lambda: "begin w1" in lines_of(rig.world))
        rig.command(rig.undo("w2", lease_ms=3_000))
        await rig.until(lambda: "STARTED" in rig.undo_statuses("w2"))
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(2)
        process.send_signal(signal.SIGCONT)
        await rig.until(lambda: len(rig.undo_statuses("w2")) == 2)
        assert rig.undo_statuses("w2") == ["STARTED", "RELEASED"]
        assert rig.done("w2") == 0
    finally:
        process.kill()
        process.wait()


# --- the start, and health ------------------------------------------------------------------------------------------


async def test_of_two_workers_with_one_instance_id_the_older_exits_with_a_message(rig: CompensatorRig) -> None:
    older = Worker(rig.kafka, rig.settings(instance_id="files-1"))
    serving = asyncio.create_task(older.run(asyncio.Event()))
    await asyncio.wait_for(older.ready.wait(), DEADLINE_S)
    async with rig.worker(instance_id="files-1"):
        with pytest.raises(InstanceIdTaken, match="another process is using the instance id 'files-1'"):
            await asyncio.wait_for(serving, DEADLINE_S)


async def test_bad_settings_are_an_error_at_start_that_says_what_to_change(rig: CompensatorRig) -> None:
    stop = asyncio.Event()
    with pytest.raises(SettingsWrong, match="AMENDS_KAFKA__LANES"):
        await Worker(rig.kafka, rig.settings(lanes=("nowhere",))).run(stop)
    with pytest.raises(SettingsWrong, match="AMENDS_COMPENSATOR__PROCESSES"):
        await Worker(rig.kafka, rig.settings(processes=0)).run(stop)
    with pytest.raises(SettingsWrong, match="modules"):
        await Worker(rig.kafka, rig.settings(modules=())).run(stop)
    two_lanes = rig.kafka.model_copy(update={"lanes": (LANE, "odd")})
    with pytest.raises(SettingsWrong, match="no loaded tool is undone on the lane 'odd'"):
        await Worker(two_lanes, rig.settings(lanes=("odd",))).run(stop)
    elsewhere = rig.kafka.model_copy(update={"topic_prefix": f"none{uuid.uuid4().hex[:6]}"})
    with pytest.raises(TopicsWrong, match="amends topics create"):
        await Worker(elsewhere, rig.settings()).run(stop)
