"""Each component works, and warns, with only the ACLs that 0.3.0 needed."""

from __future__ import annotations

import contextlib
import os
import subprocess
import time
from types import SimpleNamespace

import httpx
import pytest
from tests.console.deployment import AMENDS, running_console
from tests.security.acls import grant_all, withdraw
from tests.security.components import fail_a_workflow, processor, variables_of
from tests.security.tools import LANE
from tests.support.console_databases import new_postgres_url
from tests.support.kafka_helpers import eventually

from amends.console.client.kafka_backend import KafkaBackend
from amends.console.operations.read_topics import read_topics, read_workflow_status
from amends.console.store.follower import Follower
from amends.console.store.store import Store
from amends.inspection.doctor.cluster_checks import check_topics
from amends.inspection.doctor.findings import Status
from amends.integrations.gate import lanes
from amends.integrations.gate.outages import ConsoleOutages
from amends.integrations.gate.parallel import CheckFailed
from amends.integrations.gate.undo_checks import start_reading
from amends.kafka.access.acls import AclRole, required_acls
from amends.kafka.admin.expiry import UNUSED_KEY
from amends.kafka.admin.topics import create_topics
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import TopicPartition
from amends.processors.runtime.expiry import ExpiryThread
from amends.schemas.keys import PAUSE_SNAPSHOT_KEY
from amends.schemas.topics import TRANSACTIONS

pytestmark = [pytest.mark.kafka]

WITHIN_S = 120


@pytest.fixture
def lacking(secured, topic_prefix):
    """Return a function that takes from a role its optional ACL whose name has `word`, and returns its settings."""
    grant_all(secured, topic_prefix)
    create_topics(secured.settings("SCRAM-SHA-512", AclRole.TOPICS.value, topic_prefix))

    def take(role, word):
        kafka = secured.settings("SCRAM-SHA-512", role.value, topic_prefix)
        *_, right = (each for each in required_acls(role, kafka) if each.optional and word in each.name)
        for operation in right.operations:
            withdraw(secured, role, right, operation)
        return kafka

    return take


def test_a_processor_that_cannot_read_incidents_still_advances_time(lacking, monkeypatch, caplog):
    kafka = lacking(AclRole.PROCESSOR, "incidents")
    monkeypatch.setattr("amends.processors.runtime.expiry.FIRST_ROUND_MS", 10)
    with Publisher(kafka) as publisher:  # an empty partition is never read
        publisher.publish_sync(kafka.topics.incidents, key=UNUSED_KEY, value=None, partition=0)
    with processor(kafka) as running:
        eventually(lambda: running.partitions == kafka.partitions, WITHIN_S)
        (expiry := ExpiryThread(kafka, lambda: running.engine.progress)).start()
        try:
            eventually(lambda: "expired incidents were not deleted" in caplog.text, WITHIN_S)
        finally:
            expiry.stop()
        assert not running.ended
    assert kafka.topics.incidents in caplog.text
    assert [each.key for each in read_topics(kafka, [kafka.topics.ledger])] == [PAUSE_SNAPSHOT_KEY] * kafka.partitions


def test_a_gate_that_cannot_describe_the_lanes_waits_for_a_slow_console(lacking, monkeypatch, caplog):
    kafka = lacking(AclRole.AGENTS, "compensator")

    def find(within_ms):
        def read(path):
            if within_ms < 60_000:
                raise CheckFailed("too slow")
            return [{"lane": LANE, "consumers": 1, "undo_checks": []}] if path == "/lanes" else []

        return SimpleNamespace(url="slow", read=read)

    monkeypatch.setattr(lanes.Console, "find", find)
    monkeypatch.setattr(lanes, "console_outages", ConsoleOutages())
    assert lanes.why_not_served(LANE, [], kafka, 60_000) is None
    assert f"Describe on the group {kafka.topics.lane_group(LANE)}" in caplog.text


def test_a_gate_that_cannot_read_incidents_warns_instead_of_rejecting(lacking, caplog):
    kafka = lacking(AclRole.AGENTS, "incidents")
    assert start_reading(kafka, LANE).result(time.monotonic() + WITHIN_S) == ()
    assert f"grant this agent the ACL Read on the topic {kafka.topics.incidents}" in caplog.text


def test_an_operator_who_cannot_read_the_status_topic_scans(secured, lacking, topic_prefix, monkeypatch, caplog):
    kafka = lacking(AclRole.DECISIONS, "status")
    monkeypatch.setattr("amends.kafka.ledger_cache.workflow_reader.SCAN_MAX", 0)
    with processor(secured.settings("SCRAM-SHA-512", AclRole.PROCESSOR.value, topic_prefix)):
        fail_a_workflow(secured.settings("SCRAM-SHA-512", AclRole.AGENTS.value, topic_prefix), "w", fails=False)
        eventually(lambda: read_workflow_status(kafka, "w", KafkaBackend(kafka)._workflows), WITHIN_S)
    assert f"{kafka.topics.status} is missing, or this client lacks the Read ACL" in caplog.text


@pytest.mark.exhaustive
def test_a_postgres_console_without_its_group_reads_every_partition(secured, lacking, topic_prefix, caplog):
    kafka = lacking(AclRole.WEB_CONSOLE, "console")
    with processor(secured.settings("SCRAM-SHA-512", AclRole.PROCESSOR.value, topic_prefix)):
        fail_a_workflow(secured.settings("SCRAM-SHA-512", AclRole.AGENTS.value, topic_prefix), "w", fails=False)
    last = list(read_topics(kafka, [kafka.topics.ledger]))[-1]
    with contextlib.closing(Store(new_postgres_url(), kafka.topics)) as store:
        (follower := Follower(store, kafka, topic_prefix)).start()
        try:
            tp = TopicPartition(last.topic, last.partition)
            eventually(lambda: store.positions().get(tp, 0) > last.offset, 30)
        finally:
            follower.stop()
    assert caplog.text.count("reads every partition") == 1


@pytest.mark.exhaustive
def test_the_commands_and_the_console_only_warn_without_the_audit_topics_acls(secured, lacking, topic_prefix, tmp_path):
    roles = (AclRole.TOPICS, AclRole.CONSOLE, AclRole.WEB_CONSOLE)
    admin, reader, console = (lacking(role, "audit") for role in roles)
    missing = f"topic {admin.topics.audit} is missing, or this client has no ACL"
    with processor(secured.settings("SCRAM-SHA-512", AclRole.PROCESSOR.value, topic_prefix)):
        fail_a_workflow(secured.settings("SCRAM-SHA-512", AclRole.AGENTS.value, topic_prefix), "w", fails=False)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    for kafka, command in ((admin, ("topics", "create")), (reader, ("topics", "check")), (reader, ("report",))):
        env = inherited | variables_of(kafka)
        done = subprocess.run([AMENDS, *command], env=env, capture_output=True, text=True, timeout=120, check=False)
        assert (done.returncode, missing in done.stderr) == (0, True), done.stderr
    assert check_topics(reader, TRANSACTIONS).status is Status.WARNING
    with (
        running_console(inherited | variables_of(console), tmp_path) as url,
        httpx.Client(base_url=url, trust_env=False, timeout=60) as http,
    ):
        eventually(lambda: missing in http.get("/reports").text or time.sleep(0.2), 60)
