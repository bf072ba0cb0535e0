"""The Faust engine on Apache Kafka: both ways to start it, and the configurations that it rejects."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import psutil
import pytest
from tests.contract.engine_kafka import KafkaWorld, until
from tests.contract.expected_state import ExpectedState
from tests.support.repetitions import repeated

from amends.kafka.admin.groups import describe_group
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.local.servers.readiness import answers
from amends.local.supervision.child_process import free_port
from amends.processors.engines.faust.worker import EXIT_LATE, STOP_S
from amends.processors.runtime import engine_switch
from amends.processors.runtime.engine_switch import TwoEnginesError
from amends.processors.runtime.interfaces import BEFORE_CHECKPOINT, OtherEngineError
from amends.processors.service.startup_checks import TopicsRefusedError, check_start
from amends.processors.store.commit_markers import (
    ABANDONED_KEY,
    COMMIT_MARKER_KEY,
    StateVersion,
    VersionStamp,
    read_stamp,
)
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode
from amends.schemas.topics import FAUST, TRANSACTIONS

pytestmark = pytest.mark.kafka

BIN = Path(sys.executable).parent
AMENDS = [str(BIN / "amends"), "processor"]
FAUST_APP = [str(BIN / "faust"), "-A", "amends.processors.faust_app"]
WITH_WEB = [*FAUST_APP, "worker", "-l", "info"]
WORKER = [*WITH_WEB, "--without-web"]


@pytest.fixture
def settings(kafka: KafkaServer, topic_prefix: str) -> KafkaSettings:
    found = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=2, replication_factor=1
    )
    create_topics(found, FAUST)
    return found


@pytest.fixture
def world(kafka: KafkaServer, topic_prefix: str, tmp_path: Path) -> Iterator[KafkaWorld]:
    made = KafkaWorld.create(kafka.bootstrap_servers, topic_prefix, tmp_path, FAUST)
    yield made
    made.close()


def environment(kafka: KafkaSettings, engine: str = FAUST) -> dict[str, str]:
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": kafka.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": kafka.topic_prefix,
        "AMENDS_KAFKA__PARTITIONS": str(kafka.partitions),
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PROCESSOR__APPLICATION_ID": kafka.topic_prefix,
        "AMENDS_PROCESSOR__ENGINE": engine,
    }


def refused(kafka: KafkaSettings, command: list[str], engine: str = FAUST, **more: str) -> tuple[int, str]:
    """Run a processor that is to refuse; return its exit code and words."""
    done = subprocess.run(
        command, env=environment(kafka, engine) | more, capture_output=True, text=True, timeout=60, check=False
    )
    return done.returncode, done.stderr


def published_phases(kafka: KafkaSettings) -> list[Phase]:
    with PartitionReader(kafka) as reader:
        ends = reader.ends(kafka.topics.workflows, range(kafka.partitions))
        found = [decode(r.value) for records in reader.read(dict.fromkeys(ends, HEAD), ends) for r in records]
    return [status.phase for status in found if isinstance(status, StatusRecord)]


def changelog(kafka: KafkaSettings) -> list[tuple[int, bytes, StateVersion]]:
    with PartitionReader(kafka) as reader:
        ends = reader.ends(kafka.topics.changelog(FAUST), range(kafka.partitions))
        return [
            (record.partition, record.key or b"", read_stamp(record.headers).version)
            for records in reader.read(dict.fromkeys(ends, HEAD), ends)
            for record in records
        ]


@contextlib.contextmanager
def at_work(command: list[str], kafka: KafkaSettings, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Have a worker that has applied an event; it is told to end at the end of the block, and must."""
    log = folder / "log"
    with log.open("wb") as out:
        process = subprocess.Popen(command, env=environment(kafka), stdout=out, stderr=out, cwd=folder)
    try:
        with Publisher(kafka) as publisher:
            event = WorkflowEvent(workflow_id="order-1", status=WorkflowStatus.STARTED, epoch=0)
            publisher.publish_sync(kafka.topics.ledger, key=b"order-1", value=encode(event))
        until(lambda: published_phases(kafka) == [Phase.RUNNING], log.read_text)
        yield process
        process.send_signal(signal.SIGTERM)
        assert process.wait(60) == 0, log.read_text()
    finally:
        process.kill()
        process.wait()


def status_of(host: str, port: int, path: str) -> int:
    connection = HTTPConnection(host, port, timeout=5)
    connection.request("GET", path)
    try:
        return connection.getresponse().status
    finally:
        connection.close()


@pytest.mark.parametrize(
    "command", [AMENDS, pytest.param(WORKER, marks=pytest.mark.exhaustive)], ids=["amends processor", "faust worker"]
)
def test_a_worker_applies_events_reports_health_and_stops_on_sigterm_after_a_last_checkpoint(
    command: list[str], settings: KafkaSettings, tmp_path: Path
) -> None:
    with at_work(command, settings, tmp_path):
        found = re.search(r"/metrics on http://([\d.]+):(\d+)", (tmp_path / "log").read_text())
        assert found is not None
        assert status_of(found[1], int(found[2]), "/healthz") == 200
    assert COMMIT_MARKER_KEY in [key for _, key, _ in changelog(settings)]
    assert [path.name for path in tmp_path.iterdir()] == ["log"], "nothing is kept on disk"


def test_a_worker_started_as_any_faust_app_has_its_web_server_on_loopback_and_shows_no_table(
    settings: KafkaSettings, tmp_path: Path
) -> None:
    port = free_port()
    with at_work([*WITH_WEB, "--web-port", str(port)], settings, tmp_path) as process:
        until(lambda: answers(port), (tmp_path / "log").read_text)
        listening = [c.laddr for c in psutil.Process(process.pid).net_connections() if c.status == psutil.CONN_LISTEN]
        assert port in {address.port for address in listening}
        assert {address.ip for address in listening} == {"127.0.0.1"}
        assert status_of("127.0.0.1", port, "/") == 200
        assert status_of("127.0.0.1", port, "/table/") == 404
        assert status_of("127.0.0.1", port, "/table/amends-state/") == 404


@pytest.mark.parametrize(
    ("command", "told"),
    [("agents", "amends.fold"), pytest.param("tables", "amends-state", marks=pytest.mark.exhaustive)],
)
def test_fausts_own_commands_answer_without_a_broker(command: str, told: str) -> None:
    nowhere = environment(KafkaSettings(bootstrap_servers=f"127.0.0.1:{free_port()}"))
    done = subprocess.run([*FAUST_APP, command], env=nowhere, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert told in done.stdout


@pytest.mark.exhaustive
def test_a_worker_whose_broker_is_gone_ends_on_sigterm_within_seconds_and_says_so(
    own_kafka: KafkaServer, topic_prefix: str, tmp_path: Path
) -> None:
    """Faust itself waits for a minute; orchestrators kill before that, and nobody knows why."""
    settings = KafkaSettings(
        bootstrap_servers=own_kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=1, replication_factor=1
    )
    create_topics(settings, FAUST)
    log = tmp_path / "log"
    with log.open("wb") as out:
        process = subprocess.Popen(AMENDS, env=environment(settings), stdout=out, stderr=out)
    try:
        with Publisher(settings) as publisher:
            event = WorkflowEvent(workflow_id="order-1", status=WorkflowStatus.STARTED, epoch=0)
            publisher.publish_sync(settings.topics.ledger, key=b"order-1", value=encode(event))
        until(lambda: published_phases(settings) == [Phase.RUNNING], log.read_text)
        own_kafka.kill()
        process.send_signal(signal.SIGTERM)
        assert process.wait(STOP_S + 10) in (0, EXIT_LATE)
        assert process.returncode == 0 or "shutdown did not finish" in log.read_text()
    finally:
        process.kill()
        process.wait()


def test_a_missing_changelog_is_an_error_that_says_how_to_create_it(kafka: KafkaServer, topic_prefix: str) -> None:
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=2, replication_factor=1
    )
    create_topics(settings)
    with pytest.raises(TopicsRefusedError, match="amends topics create --engine faust"):
        check_start(settings, rebuild=False, engine=FAUST)


@pytest.mark.parametrize("command", [AMENDS, repeated(WORKER)], ids=["amends processor", "faust worker"])
def test_an_option_that_it_cannot_express_is_refused(command: list[str], settings: KafkaSettings) -> None:
    given = {**environment(settings), "AMENDS_KAFKA__SOCKET_TIMEOUT_MS": "9000"}
    done = subprocess.run(command, env=given, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 78, done.stderr
    assert "socket.timeout.ms" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.parametrize(("first", "second"), [(FAUST, TRANSACTIONS), repeated(TRANSACTIONS, FAUST)])
def test_a_second_engine_on_one_application_id_is_rejected_at_its_start_or_else_by_the_broker(
    world: KafkaWorld, first: str, second: str
) -> None:
    create_topics(world.kafka, first)
    world.engine, group = first, world.kafka.topic_prefix
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(20))
    create_topics(world.kafka, second)
    with pytest.raises(TwoEnginesError, match=rf"group {group} has 1 member\(s\) of another engine") as refusal:
        check_start(world.kafka, rebuild=False, engine=second, application_id=group)
    assert refusal.value.exit_code == 78
    assert "AMENDS_PROCESSOR__ENGINE" in str(refusal.value)
    world.await_applied(ledger.write(20))
    assert world.state() == ledger.expected

    # Two that start at the same time both pass that check. The contract's process skips it.
    world.engine = second
    world.start("b")
    words = world.why_it_ended("b")
    assert "of another engine" in words, words
    assert "AMENDS_PROCESSOR__ENGINE" in words
    assert world.exit_code("b") == TwoEnginesError.exit_code, "it says what to change, not to try again"


@pytest.mark.exhaustive
def test_a_worker_that_wakes_in_a_group_of_the_other_engine_exits_with_a_non_retryable_error(
    world: KafkaWorld,
) -> None:
    ledger = ExpectedState(world)
    world.start("a", fault="freeze", at=BEFORE_CHECKPOINT)
    ledger.write(20)
    world.await_fault("a")
    create_topics(world.kafka, TRANSACTIONS)
    world.engine = TRANSACTIONS
    until(lambda: not describe_group(world.kafka, world.kafka.topic_prefix).members, lambda: "a's session does not end")
    world.start("b", rebuild=True)
    world.await_session("a")
    world.wake("a")
    words = world.why_it_ended("a")
    assert "of another engine" in words, words
    assert world.exit_code("a") == TwoEnginesError.exit_code


def test_the_engine_is_changed_by_a_rebuild_there_and_back(world: KafkaWorld) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    world.stop("a")
    kafka, group = world.kafka, world.kafka.topic_prefix
    with pytest.raises(OtherEngineError, match=r"belongs to the faust engine .*--refold"):
        check_start(kafka, rebuild=False, engine=TRANSACTIONS, application_id=group)
    check_start(kafka, rebuild=True, engine=TRANSACTIONS, application_id=group)
    world.engine = TRANSACTIONS
    world.start("b", rebuild=True)
    world.await_applied(ledger.write(8))
    assert world.state() == ledger.expected
    world.stop("b")
    with pytest.raises(OtherEngineError, match="was abandoned"):
        check_start(kafka, rebuild=False, engine=FAUST, application_id=group)
    check_start(kafka, rebuild=True, engine=FAUST, application_id=group)
    world.engine = FAUST
    world.start("c", rebuild=True)
    world.await_applied(ledger.write(8))
    assert world.state() == ledger.expected
    world.stop("c")
    check_start(kafka, rebuild=False, engine=FAUST, application_id=group)


@pytest.mark.exhaustive
def test_a_rebuild_starts_before_the_groups_offset_and_drops_state_that_is_not_in_the_ledger(
    world: KafkaWorld,
) -> None:
    """No event comes to say that the group stands too far on; and more than one batch is to be read again."""
    ledger = ExpectedState(world)
    written = ledger.write(2_400)
    world.start("a")
    world.await_applied(written)
    world.stop("a")
    known = world.state()
    topic, mark = world.kafka.topics.changelog(FAUST), VersionStamp(StateVersion(0, 10_000), 1)
    for key, value in ((b"never-started", b'{"count": 7}'), (COMMIT_MARKER_KEY, b"")):
        world.publisher.publish_sync(topic, key=key, value=value, partition=0, headers=mark.headers())
    assert b"never-started" in world.state()
    world.start("b", rebuild=True)
    until(lambda: world.state() == known, lambda: str(world.state()))
    world.await_applied(ledger.write(8))
    assert world.state() == ledger.expected


def test_an_engine_change_that_died_in_its_first_checkpoint_counts_only_after_the_commit_marker(
    settings: KafkaSettings,
) -> None:
    old, new = VersionStamp(StateVersion(0, 9), 1), VersionStamp(StateVersion(1, 700), 2)
    topic, dropped = settings.topics.changelog(FAUST), [b"w-%d" % number for number in range(700)]
    with Publisher(settings) as publisher:

        def write(key: bytes, value: bytes | None, mark: VersionStamp) -> None:
            publisher.publish_sync(topic, key=key, value=value, partition=1, headers=mark.headers())

        write(COMMIT_MARKER_KEY, b"", old)
        check_start(settings, rebuild=False, engine=FAUST)
        publisher.publish_sync(topic, key=ABANDONED_KEY, value=TRANSACTIONS.encode(), partition=1)
        for key in (ABANDONED_KEY, *dropped):
            write(key, None, new)
        with pytest.raises(OtherEngineError, match="was abandoned"):
            check_start(settings, rebuild=False, engine=FAUST)
        write(COMMIT_MARKER_KEY, b"", new)
        check_start(settings, rebuild=False, engine=FAUST)


def test_late_writes_of_a_replaced_process_are_ignored_and_overwritten(world: KafkaWorld) -> None:
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(40))
    world.stop("a")
    topic, late = world.kafka.topics.changelog(FAUST), VersionStamp(StateVersion(0, 1), 7)
    beaten = {(partition, key) for partition, key, _ in changelog(world.kafka)}
    for partition, key in beaten:
        world.publisher.publish_sync(topic, key=key, value=b"{}", partition=partition, headers=late.headers())
    assert world.state() == ledger.expected
    world.start("b")

    def last() -> set[StateVersion]:
        return set({(partition, key): rank for partition, key, rank in changelog(world.kafka)}.values())

    until(lambda: late.version not in last(), lambda: str(last()))
    world.await_applied(ledger.write(8))
    assert world.state() == ledger.expected


def test_a_changelog_that_another_program_wrote_to_is_refused_with_what_to_do(settings: KafkaSettings) -> None:
    with Publisher(settings) as publisher:
        publisher.publish_sync(settings.topics.changelog(FAUST), key=b"w", value=b"state", partition=1)
    code, words = refused(settings, AMENDS)
    assert code == 65, words
    assert "partition 1 cannot be read" in words
    assert "--refold" in words


@pytest.mark.parametrize("engine", [TRANSACTIONS, repeated(FAUST)])
def test_a_ledger_has_one_application_id_and_an_application_id_one_ledger(
    world: KafkaWorld, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.engine, ours = engine, world.kafka.topic_prefix
    ledger = ExpectedState(world)
    world.start("a")
    world.await_applied(ledger.write(20))
    other = KafkaSettings(**(world.kafka.model_dump(exclude_unset=True) | {"topic_prefix": f"{ours}-staging"}))
    create_topics(other, engine)
    monkeypatch.setattr(engine_switch, "SESSION_OVER_S", 3)  # the member is alive, so no wait would see it expire
    with pytest.raises(engine_switch.ApplicationIdError, match="AMENDS_PROCESSOR__APPLICATION_ID") as refusal:
        check_start(other, rebuild=False, engine=engine, application_id=ours)
    assert refusal.value.exit_code == 78
    if engine == FAUST:
        code, words = refused(world.kafka, AMENDS, engine, AMENDS_PROCESSOR__APPLICATION_ID=f"{ours}-second")
        assert (code, "AMENDS_PROCESSOR__APPLICATION_ID" in words) == (78, True), words
    world.await_applied(ledger.write(20))
    assert world.state() == ledger.expected


@pytest.mark.parametrize("engine", [TRANSACTIONS, repeated(FAUST)])
def test_a_health_port_that_is_in_use_is_rejected_with_a_message(settings: KafkaSettings, engine: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        code, words = refused(settings, [*AMENDS, "--health-port", str(taken.getsockname()[1])], engine)
    assert (code, "--health-port" in words) == (2, True), words
