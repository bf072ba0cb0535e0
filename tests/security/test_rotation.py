"""Broker re-authentication after a password change, and with a client that cannot re-authenticate."""

from __future__ import annotations

import time
import uuid
from pathlib import Path

import psutil
import pytest
from tests.security.acls import grant_all
from tests.security.components import await_undone, compensator, fail_a_workflow, faust_worker, processor
from tests.security.secured_broker import REAUTHENTICATES, SecuredBroker, secret_of, set_password
from tests.support.kafka_helpers import eventually

from amends.kafka.admin.topics import create_topics
from amends.processors.runtime.health import ProcessorHealth
from amends.schemas.topics import FAUST

pytestmark = [pytest.mark.kafka]


@pytest.mark.exhaustive
def test_a_processor_whose_password_is_changed_says_so_and_goes_on_once_it_is_right(
    secured: SecuredBroker, topic_prefix: str, caplog: pytest.LogCaptureFixture
) -> None:
    grant_all(secured, topic_prefix)
    create_topics(secured.settings("PLAIN", "topics", topic_prefix))
    others = {part: secured.settings("PLAIN", part, topic_prefix) for part in ("compensator", "agents")}
    before, after = (f"w-{uuid.uuid4().hex[:8]}" for _ in range(2))
    own = secured.settings(REAUTHENTICATES, "processor", topic_prefix)
    with processor(own) as running, compensator(others["compensator"]):
        health = ProcessorHealth(lambda: running.engine.progress, 60_000, lambda: int(time.monotonic() * 1000))
        fail_a_workflow(others["agents"], before)
        await_undone(before)
        assert health().healthy
        set_password(secured, "processor", REAUTHENTICATES, "another")
        try:
            eventually(lambda: not health().healthy)
            assert "rejects this process" in health().reason
            assert "invalid credentials" in health().reason
        finally:
            set_password(secured, "processor", REAUTHENTICATES, secret_of("processor"))
        fail_a_workflow(others["agents"], after)
        await_undone(after)
        assert not running.ended
    assert "keeps retrying" in caplog.text
    assert secret_of("processor") not in caplog.text


@pytest.mark.exhaustive
def test_undos_continue_on_the_faust_engine_when_reauthentication_closes_its_connections(
    secured: SecuredBroker, topic_prefix: str, tmp_path: Path
) -> None:
    pytest.importorskip("faust")
    grant_all(secured, topic_prefix, FAUST)
    create_topics(secured.settings("PLAIN", "topics", topic_prefix), FAUST)
    others = {part: secured.settings("PLAIN", part, topic_prefix) for part in ("compensator", "agents")}
    own = secured.settings(REAUTHENTICATES, "processor", topic_prefix)
    with faust_worker(own, tmp_path) as worker, compensator(others["compensator"]):
        first = connections_of(worker.pid, secured.ports["sasl"])
        opened, give_up_at = set(first), time.monotonic() + 90
        while len(opened) < 3 * len(first):
            assert time.monotonic() < give_up_at, "its connections stay open"
            workflow_id = f"w-{uuid.uuid4().hex[:8]}"
            fail_a_workflow(others["agents"], workflow_id)
            await_undone(workflow_id)
            opened |= connections_of(worker.pid, secured.ports["sasl"])
        assert worker.child.alive


def connections_of(pid: int, port: int) -> set[int]:
    """Return the ports from which a process is connected to one of a broker's."""
    found = psutil.Process(pid).net_connections()
    return {one.laddr.port for one in found if one.raddr and one.raddr.port == port}
