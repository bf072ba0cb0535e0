"""A failed workflow is rolled back under each Kafka security setup, with minimal ACLs for every client."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.security.acls import grant_all
from tests.security.components import await_undone, compensator, fail_a_workflow, faust_worker, processor, variables_of
from tests.security.secured_broker import SecuredBroker, secret_of
from tests.support.kafka_helpers import eventually
from tests.support.repetitions import chosen_in_ci

from amends.console.cli.app import run
from amends.kafka.admin.topics import create_topics
from amends.kafka.settings import KafkaSettings
from amends.schemas.topics import FAUST

pytestmark = [pytest.mark.kafka]

WAYS = ["tls", "mtls", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]


@pytest.mark.parametrize("way", chosen_in_ci(WAYS, ["mtls", "PLAIN", "SCRAM-SHA-512", "OAUTHBEARER"]))
def test_a_workflow_that_fails_is_undone_through_listeners_that_are_secured(
    secured: SecuredBroker, way: str, topic_prefix: str, amends: Callable[..., str]
) -> None:
    grant_all(secured, topic_prefix)
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"

    def settings(part: str) -> KafkaSettings:
        return secured.settings(way, part, topic_prefix)

    create_topics(settings("topics"))
    with processor(settings("processor")), compensator(settings("compensator")):
        fail_a_workflow(settings("agents"), workflow_id)
        await_undone(workflow_id)
        eventually(lambda: phases(amends, settings("console")) == {workflow_id: "COMPENSATED"})
    assert "all topics exist and are configured correctly" in amends(settings("console"), "topics", "check")


@pytest.mark.parametrize("way", [*(pytest.param(way, marks=pytest.mark.exhaustive) for way in WAYS[:-1]), WAYS[-1]])
def test_the_faust_engine_supports_the_same_authentication_methods(
    secured: SecuredBroker, way: str, topic_prefix: str, tmp_path: Path
) -> None:
    pytest.importorskip("faust")
    grant_all(secured, topic_prefix, FAUST)
    workflow_id = f"w-{uuid.uuid4().hex[:8]}"
    create_topics(secured.settings(way, "topics", topic_prefix), FAUST)
    own = secured.settings(way, "processor", topic_prefix)
    with faust_worker(own, tmp_path) as worker, compensator(secured.settings(way, "compensator", topic_prefix)):
        fail_a_workflow(secured.settings(way, "agents", topic_prefix), workflow_id)
        await_undone(workflow_id)
        assert secret_of("processor") not in worker.log.read_text()


def phases(amends: Callable[..., str], kafka: KafkaSettings) -> dict[str, str]:
    return {row["workflow_id"]: row["phase"] for row in json.loads(amends(kafka, "workflows", "list", "--json"))}


@pytest.fixture
def amends(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Callable[..., str]:
    """Run a command of the console with settings of the environment; return what it says."""

    def call(kafka: KafkaSettings, *arguments: str) -> str:
        for name, value in variables_of(kafka).items():
            monkeypatch.setenv(name, value)
        capsys.readouterr()
        code = run(arguments)
        output = capsys.readouterr()
        assert code == 0, output.err
        return output.out

    return call
