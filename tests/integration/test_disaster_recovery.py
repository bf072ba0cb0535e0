"""Every component on copies of a real installation's topics, with equal offsets and with others."""

from __future__ import annotations

import asyncio
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewPartitions
from tests.integration.console_fixtures import Amends
from tests.integration.running_components import MODULE, compensator
from tests.integration.undo_tools import lines_of, plain
from tests.support.failover import (
    REFUSAL,
    append_records,
    build_engine,
    create_installation,
    point_commands_at,
    read_records,
    run_workflows,
    running_processor,
)
from tests.support.kafka_helpers import eventually
from tests.support.signing import Keys

from amends.compensators.service.known_ledger import LaneCheck
from amends.compensators.service.worker import Worker
from amends.compensators.settings import CompensatorSettings
from amends.console.actions.kafka_ledger import KafkaLedger
from amends.console.store.follower import Follower
from amends.console.store.store import Store
from amends.kafka import KafkaSettings
from amends.kafka.access.connection_check import ConnectionCheck
from amends.kafka.admin.topics import check_topics, create_topics, expected_topics
from amends.kafka.consume.offset_check import MORE_RECORDS, require_known_offsets
from amends.kafka.errors import LedgerReplaced
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Outgoing, Record
from amends.local.servers.kafka import KafkaServer
from amends.processors.engines.faust.progress import ProgressReporter
from amends.processors.engines.faust.recovery import FaustRecovery
from amends.processors.runtime.known_ledger import LedgerReplacedError, require_known_ledger
from amends.processors.service.run import state_machine_factory
from amends.processors.settings import ProcessorSettings
from amends.producers import ProducerSettings, look_up, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import decode, encode
from amends.schemas.topics import FAUST, TRANSACTIONS
from amends.tools.errors import LedgerUnavailable

CHANGELOG = "processor-transactions-changelog"


@dataclass(frozen=True)
class Source:
    settings: KafkaSettings
    ledger: list[Record]
    paid_offset: int
    world: str

    def copy(self, ledger: list[Record], *others: str) -> KafkaSettings:
        target = create_installation(self.settings.bootstrap_servers)
        append_records(target, "ledger", ledger)
        for name in others:
            append_records(target, name, read_records(self.settings, name))
        return target


@pytest.fixture(scope="module")
def source(kafka: KafkaServer, redis_url: str, tmp_path_factory: pytest.TempPathFactory) -> Source:
    settings, folder = create_installation(kafka.bootstrap_servers), tmp_path_factory.mktemp("source")
    paid_offset = run_workflows(settings, redis_url, folder)
    return Source(settings, read_records(settings, "ledger"), paid_offset, str(folder / "world"))


@pytest.fixture(scope="module")
def mirror(source: Source) -> KafkaSettings:
    """A copy of the ledger alone, which began after the source's first workflow."""
    target = source.copy(source.ledger[source.paid_offset :])
    create_topics(target, FAUST)
    return target


def test_both_engines_refuse_a_mirror_even_for_a_rebuild(mirror: KafkaSettings) -> None:
    faust = FaustRecovery(mirror, "group", state_machine_factory(mirror, ProcessorSettings()), lambda _: True)
    with pytest.raises(LedgerReplacedError, match=r"'open' started at offset .* such as MirrorMaker"):
        build_engine(mirror, rebuild=True).run()
    with pytest.raises(LedgerReplacedError, match=REFUSAL):
        faust.take([0], [0])
    assert not read_records(mirror, "workflows")


def test_a_compensator_does_not_repeat_an_undo_on_a_mirror(source: Source) -> None:
    target = source.copy([*source.ledger[:5], *source.ledger], "undo.files")  # with a repeated batch
    worker = Worker(target, CompensatorSettings(modules=(MODULE,), processes=1))
    with pytest.raises(LedgerReplaced, match=REFUSAL):
        asyncio.run(asyncio.wait_for(worker.run(asyncio.Event()), 60))
    assert lines_of(source.world).count("begin refunded") == 1


def test_operators_cannot_act_on_a_mirror_but_can_export_it(
    source: Source, mirror: KafkaSettings, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    point_commands_at(mirror, monkeypatch)
    for command in ("workflows list", "workflows show paid", "workflows undo open --reason test --yes"):
        code, _, errors = amends(*command.split())
        assert (code, REFUSAL in errors) == (1, True), errors
    request = WorkflowEvent("open", 0, WorkflowStatus.ROLLBACK_REQUESTED, writer=Party.PERSON)
    with contextlib.closing(KafkaLedger(mirror)) as web_console, pytest.raises(LedgerReplaced):
        web_console.write([request])
    code, output, _ = amends("doctor")
    assert code != 0
    assert "MirrorMaker" in output
    assert amends("ledger", "dump", "--workflow", "paid")[0] == 0

    (run,) = [run for run in json.loads(amends("ledger", "export", "--json")[1]) if run["calls"]]
    (call,) = run["calls"]
    assert (run["workflow_id"], call["outcome"], call["undo"]) == ("open", "took_effect", "not_started")
    assert list(call)[:4] == ["step_id", "tool_name", "outcome", "undo"]
    assert call["undo_arguments"] == {"world": source.world, "name": "open", "seconds": 0}
    assert "open: it was paused: waiting for the customer" in amends("ledger", "export")[1]


def test_an_agent_on_a_mirror_calls_nothing_and_names_the_cause(source: Source) -> None:
    target = source.copy(source.ledger[source.paid_offset :])
    with contextlib.closing(kafka_runtime(target, ProducerSettings(standing_within_ms=5_000))) as runtime:
        unasked = workflow("new", on_existing="refuse", runtime=runtime)  # this also connects the clients
        with pytest.raises(LedgerUnavailable, match="MirrorMaker"), unasked:
            plain(source.world, "new")
        with pytest.raises(LedgerUnavailable, match="MirrorMaker"), workflow("new", runtime=runtime):
            plain(source.world, "new")
        with pytest.raises(LedgerUnavailable, match="MirrorMaker"):
            asyncio.run(workflow("open", on_existing="resume", runtime=runtime).__aenter__())
    assert "do new" not in lines_of(source.world)


def test_the_web_console_shows_the_cause_instead_of_the_mirror(mirror: KafkaSettings, tmp_path: Path) -> None:
    with contextlib.closing(Store(tmp_path / "console.db", mirror.topics)) as store:
        follower = Follower(store, mirror, mirror.topic_prefix)
        follower.start()
        try:
            eventually(lambda: REFUSAL in store.freshness().error)
        finally:
            follower.stop()
        assert not store.positions()


def test_a_mirror_is_detected_after_inconclusive_records(source: Source) -> None:
    target = source.copy(source.ledger[source.paid_offset :])
    with Publisher(target) as publisher:
        asyncio.run(publisher.publish_each([Outgoing(target.topics.ledger, b"x", b"", 0)] * (MORE_RECORDS + 100)))
    with pytest.raises(LedgerReplaced, match="MirrorMaker"):
        require_known_offsets(target)


def test_state_and_commands_are_not_applied_to_a_ledger_that_was_created_again(
    source: Source, redis_url: str, tmp_path: Path
) -> None:
    others = [Record("", 0, 0, 0, b"other", b"", ())] * len(source.ledger)  # it has grown past the known offsets
    target = source.copy(others, CHANGELOG, "workflows", "undo.files")
    with pytest.raises(LedgerReplacedError, match=r"created again.* --refold"):
        build_engine(target).run()
    with pytest.raises(LedgerReplaced, match=r"according to the topic \S+workflows"):
        require_known_offsets(target)
    require_known_ledger(target, TRANSACTIONS, [0], rebuild=[0])
    with compensator(target, redis_url, tmp_path / "log"):
        dead_letters = target.model_copy(update={"topic_prefix": f"dlq.{target.topic_prefix}"})
        eventually(lambda: read_records(dead_letters, "undo.files"), 60)
    assert lines_of(source.world).count("begin refunded") == 1


def test_a_command_for_another_ledger_is_refused_again_when_the_client_delivers_it_again(source: Source) -> None:
    own, target = read_records(source.settings, "undo.files")[0], source.copy(source.ledger)
    foreign = Record("", 0, 0, 0, b"other", encode(replace(decode(own.value), workflow_id="other")), own.headers)
    append_records(target, "undo.files", [foreign, own])
    commands = read_records(target, "undo.files")
    check = LaneCheck(target, commands[0].topic)
    check.note_assigned([0])
    assert [list(check.find_foreign(commands)) for _ in range(2)] == [[(0, 0)]] * 2


def test_a_copy_with_equal_offsets_finishes_the_open_work(
    source: Source, redis_url: str, tmp_path: Path, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = source.copy(source.ledger, CHANGELOG, "workflows", "undo.files")
    require_known_ledger(target, TRANSACTIONS, [0], rebuild=[])
    point_commands_at(target, monkeypatch)
    with compensator(target, redis_url, tmp_path / "log"), running_processor(target, rebuild=True):
        assert amends("workflows", "undo", "open", "--reason", "test", "--yes")[0] == 0
        eventually(lambda: "undo open" in lines_of(source.world), 60)
    assert [line for line in lines_of(source.world) if line.startswith("undo")] == ["undo refunded", "undo open"]


def test_added_partitions_are_refused_even_with_a_matching_setting(
    kafka: KafkaServer, redis_url: str, tmp_path: Path, amends: Amends, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = create_installation(kafka.bootstrap_servers)
    run_workflows(before, redis_url, tmp_path)
    connection, after = ConnectionCheck(before), before.model_copy(update={"partitions": 4})
    grown = [topic.name for topic in expected_topics(before, TRANSACTIONS, None) if topic.co_partitioned]
    for answer in connection.admin.create_partitions([NewPartitions(name, 4) for name in grown]).values():
        answer.result()
    eventually(lambda: not check_topics(after), 60)
    assert all("If partitions were added, do not" in problem for problem in check_topics(before))

    written = len(read_records(after, "ledger"))
    with (
        contextlib.closing(kafka_runtime(after, ProducerSettings(write_within_ms=60_000))) as runtime,
        pytest.raises(LedgerUnavailable, match=r"partitions were added.*recovered the ledger"),
        workflow("open", on_existing="resume", runtime=runtime),
    ):
        plain(str(tmp_path / "world"), "open")
    assert len(read_records(after, "ledger")) == written, "a processor that is still running would confirm a new run"

    for rebuild in ([], [3]):  # a processor that owns only a new partition would take a resumed workflow for a new one
        with pytest.raises(LedgerReplacedError, match="partitions were added"):
            require_known_ledger(after, TRANSACTIONS, [3], rebuild)
    point_commands_at(after, monkeypatch)
    code, _, errors = amends("workflows", "undo", "open", "--reason", "test", "--yes")
    assert (code, "#after-partitions-were-added" in errors) == (1, True), errors
    assert "open: it was paused: waiting for the customer" in amends("ledger", "export")[1]


def test_retention_and_imported_records_raise_no_alarm(source: Source) -> None:
    imported = [record for record in source.ledger if record.key == b"open"]
    polluted = create_installation(source.settings.bootstrap_servers)
    append_records(polluted, "ledger", [*source.ledger[: imported[0].offset - 1], *imported])
    require_known_offsets(polluted)

    target = source.copy(source.ledger, CHANGELOG, "workflows")
    admin = ConnectionCheck(target).admin
    for oldest in (source.paid_offset + 1, imported[0].offset + 1, len(source.ledger)):
        for deleted in admin.delete_records([TopicPartition(target.topics.ledger, 0, oldest)]).values():
            deleted.result(30)
        require_known_offsets(target)
        require_known_ledger(target, TRANSACTIONS, [0], rebuild=[])


def create_ledger_again(settings: KafkaSettings, records: list[Record]) -> None:
    admin = ConnectionCheck(settings).admin
    admin.delete_topics([settings.topics.ledger])[settings.topics.ledger].result(30)
    eventually(lambda: settings.topics.ledger not in admin.list_topics(timeout=10).topics)
    create_topics(settings)
    append_records(settings, "ledger", records)


def test_a_running_processor_stops_when_its_ledger_is_created_again(source: Source) -> None:
    target = source.copy(source.ledger)
    engine = build_engine(target)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(engine.run)
        try:
            eventually(lambda: engine.progress.folded == len(source.ledger) and engine.progress.kept, 60)
            create_ledger_again(target, source.ledger[2:4])  # these follow a lookup and a start
            with pytest.raises(LedgerReplacedError, match="created again"):
                running.result(60)
        finally:
            engine.stop()


def test_the_faust_engine_stops_when_the_ledger_stays_shorter_than_what_it_has_applied() -> None:
    ends = iter([20, 2, 20, 2, 3])

    async def ledger_ends(partitions: list[int]) -> dict[int, SimpleNamespace]:
        return {0: SimpleNamespace(offset=next(ends))}

    queries: Any = SimpleNamespace(ledger_ends=ledger_ends)
    writers: Any = [SimpleNamespace(partition=0, owned=SimpleNamespace(partition=0, next_offset=20))]
    reporter = ProgressReporter(queries, queries, writers)
    for _ in range(4):
        asyncio.run(reporter.look_at_lag())
    with pytest.raises(LedgerReplacedError, match="ends at offset 3"):
        asyncio.run(reporter.look_at_lag())


def test_the_export_accepts_the_trust_file_of_a_source_with_another_prefix(
    mirror: KafkaSettings, amends: Amends, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    point_commands_at(mirror, monkeypatch)
    monkeypatch.setenv("AMENDS_SIGNING__TRUST_FILE", str(Keys(tmp_path).path))
    code, output, errors = amends("ledger", "export")
    assert (code, "open: it was paused" in output) == (0, True), errors


def test_a_workflow_that_survives_a_failover_makes_no_call_on_a_longer_mirror(
    source: Source, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target, world = source.copy([]), str(tmp_path / "world")
    settings = ProducerSettings(standing_within_ms=60_000, confirm_within_ms=100)
    with contextlib.closing(kafka_runtime(target, settings)) as runtime, contextlib.ExitStack() as processor:
        processor.enter_context(running_processor(target))
        with pytest.raises(LedgerUnavailable, match=r"not called.*MirrorMaker"), workflow("live", runtime=runtime):  # noqa: PT012
            plain(world, "before")
            processor.close()
            assert runtime.ledger.count_interruptions() == 0
            append_records(target, "ledger", source.ledger)  # what the agent reaches now has other offsets
            monkeypatch.setattr(runtime.ledger._publisher._client, "broken", True)  # so it connects again
            plain(world, "after")
    assert lines_of(world) == ["do before"]


@pytest.mark.parametrize("copied", [["workflows"], []])
def test_look_up_refuses_a_mirror_with_or_without_its_status_records(source: Source, copied: list[str]) -> None:
    target = source.copy(source.ledger[source.paid_offset :], *copied)
    with contextlib.closing(kafka_runtime(target)) as runtime, pytest.raises(LedgerUnavailable, match="MirrorMaker"):
        look_up("open", runtime=runtime)
