"""A compensator reports at startup which handlers it lacks for waiting commands, and can be forced to start."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.compensator_rig import LANE, CompensatorRig, compensator_rig

from amends.compensators.service.backlog_check import HandlersMissing, require_handlers, waiting_commands
from amends.compensators.service.worker import Worker
from amends.compensators.settings import CompensatorSettings
from amends.kafka import KafkaSettings
from amends.local.servers.kafka import KafkaServer
from amends.tools.registry import HandlerRegistry


@pytest.fixture
def rig(kafka: KafkaServer, topic_prefix: str, redis_url: str, tmp_path: Path) -> Iterator[CompensatorRig]:
    with compensator_rig(kafka, topic_prefix, redis_url, tmp_path) as rig:
        yield rig


def waiting_in(kafka: KafkaSettings, **bounds: int) -> list[str]:
    return sorted(command.workflow_id for command in waiting_commands(kafka, (LANE,), **bounds))


@pytest.mark.redis
async def test_a_start_without_a_handler_that_waiting_commands_name_is_refused_with_what_to_change(
    rig: CompensatorRig,
) -> None:
    for workflow in ("w1", "w2"):
        rig.command(rig.undo(workflow, handler="files.renamed"))
    rig.command(rig.undo("w3"))
    with pytest.raises(HandlersMissing) as raised:
        await Worker(rig.kafka, rig.settings()).run(asyncio.Event())
    words = str(raised.value)
    for expected in ("tests.integration.undo_tools", "the undo of files.renamed", "2 steps of w", "MODULE", "old name"):
        assert expected in words
    assert "files.plain" not in words
    assert "AMENDS_COMPENSATOR__MISSING_HANDLERS=incident" in words
    assert waiting_in(rig.kafka) == ["w1", "w2", "w3"], "a look takes nothing"


@pytest.mark.failure_case("C22")
@pytest.mark.redis
async def test_with_missing_handlers_allowed_only_their_undos_fail(
    rig: CompensatorRig, caplog: pytest.LogCaptureFixture
) -> None:
    rig.command(rig.undo("w1", handler="files.renamed"))
    rig.command(rig.undo("w2"))
    async with rig.worker(missing_handlers="incident"):
        await rig.until(lambda: rig.undo_statuses("w2") == ["STARTED", "UNDONE"])
        await rig.until(lambda: rig.undo_statuses("w1") == ["STARTED", "FAILED"])
        await rig.until_committed(2)
    assert "the undo of files.renamed, lane files: 1 step of w1" in caplog.text
    assert waiting_in(rig.kafka) == [], "what was done before is looked at no more"
    require_handlers(rig.kafka, rig.settings(), (LANE,), HandlerRegistry())


def test_unreadable_records_do_not_stop_the_handler_check(rig: CompensatorRig) -> None:
    rig.publisher.publish_sync(rig.kafka.topics.undo(LANE), key=b"w", value=b"\xc3\x01 no command")
    rig.command(rig.undo("w1"))
    assert waiting_in(rig.kafka) == ["w1"]


def test_the_handler_check_is_bounded_and_reports_what_it_skipped(
    rig: CompensatorRig, caplog: pytest.LogCaptureFixture
) -> None:
    command = rig.undo("w1")
    for _ in range(5):
        rig.command(command)
    assert waiting_in(rig.kafka, records_max=2) == ["w1", "w1"]
    assert "checked 2 queued commands for missing handlers and skipped about 3" in caplog.text


def test_an_unreachable_broker_is_a_warning_and_does_not_prevent_the_start(
    caplog: pytest.LogCaptureFixture,
) -> None:
    nobody = KafkaSettings(bootstrap_servers="127.0.0.1:1", lanes=(LANE,))
    with caplog.at_level(logging.WARNING):
        require_handlers(nobody, CompensatorSettings(), (LANE,), HandlerRegistry(), deadline_ms=200)
    assert "could not check all queued commands" in caplog.text
