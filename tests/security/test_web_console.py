"""`amends console` reads and decides with exactly the ACLs of `web-console`, on a broker that denies by default."""

from __future__ import annotations

import contextlib
import os
from functools import partial

import httpx
import pytest
from tests.console.deployment import running_console
from tests.security.acls import grant_all, withdraw
from tests.security.components import await_undone, compensator, fail_a_workflow, processor, variables_of
from tests.security.tools import LANE
from tests.support.kafka_helpers import eventually

from amends.console.operations.read_topics import read_topics
from amends.kafka.access.acls import AclRole, Operation, Resource, required_acls
from amends.kafka.admin.topics import create_topics
from amends.kafka.produce.publisher import Publisher

pytestmark = [pytest.mark.kafka]

WITHIN_S = 120
ROLLBACK = {"action": "undo", "target": "workflow", "reason": "wrong prices", "by": "ann"}


@pytest.fixture
def settings(secured, topic_prefix):
    """Return each role's settings, once the topics exist and every role has its ACLs."""
    grant_all(secured, topic_prefix)
    found = {role: secured.settings("SCRAM-SHA-512", role.value, topic_prefix) for role in AclRole}
    create_topics(found[AclRole.TOPICS])
    return found


@contextlib.contextmanager
def web_console(kafka, directory):
    env = {name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")}
    env |= variables_of(kafka) | {"AMENDS_PROCESSOR__APPLICATION_ID": kafka.topic_prefix}
    with (
        running_console(env, directory) as url,
        httpx.Client(base_url=f"{url}/api/v1", timeout=WITHIN_S, trust_env=False) as api,
    ):
        yield api


def groups(api):
    """Return the members and lag of the processors and of each lane."""
    overview = api.get("/overview").json()["data"]
    lanes = {lane["lane"]: (lane["consumers"], lane["lag"]) for lane in overview["lanes"]}
    return {"processors": (overview["processors"], overview["processor_lag"]), **lanes}


@pytest.mark.exhaustive
def test_the_console_shows_everything_and_rolls_a_workflow_back(secured, settings, topic_prefix, tmp_path):
    topics = settings[AclRole.WEB_CONSOLE].topics
    with Publisher(secured.setup_settings(topic_prefix), deadline_ms=60_000) as publisher:
        for topic in (topics.ledger_dead_letters, topics.undo_dead_letters(LANE)):
            publisher.publish_sync(topic, key=b"k", value=b"not Avro")
    with (
        processor(settings[AclRole.PROCESSOR]),
        compensator(settings[AclRole.COMPENSATOR]),
        web_console(settings[AclRole.WEB_CONSOLE], tmp_path) as api,
    ):
        fail_a_workflow(settings[AclRole.AGENTS], topic_prefix, fails=False)
        eventually(lambda: "SUCCEEDED" in api.get("/workflows").text, WITHIN_S)
        assert len(api.get("/dead-letters").json()["items"]) == 2
        answer = api.post("/actions", json={**ROLLBACK, "id": topic_prefix})
        assert answer.status_code == 200, answer.text
        await_undone(topic_prefix)
        eventually(lambda: [m for m, lag in groups(api).values() if lag is not None] == [1, 1], WITHIN_S)
        entries = partial(read_topics, settings[AclRole.CONSOLE], [topics.audit])
        eventually(lambda: any(b'"action":"undo"' in record.value for record in entries()), WITHIN_S)


@pytest.mark.exhaustive
def test_without_write_and_the_groups_it_still_reads_but_refuses_to_act(secured, settings, topic_prefix, tmp_path):
    kafka = settings[AclRole.WEB_CONSOLE]
    for right in required_acls(AclRole.WEB_CONSOLE, kafka, application_id=topic_prefix):
        if right.resource is Resource.GROUP:
            withdraw(secured, AclRole.WEB_CONSOLE, right, *right.operations)
        elif Operation.WRITE in right.operations:
            withdraw(secured, AclRole.WEB_CONSOLE, right, Operation.WRITE)
    with processor(settings[AclRole.PROCESSOR]), web_console(kafka, tmp_path) as api:
        fail_a_workflow(settings[AclRole.AGENTS], topic_prefix, fails=False)
        eventually(lambda: "SUCCEEDED" in api.get("/workflows").text, WITHIN_S)
        answer = api.post("/actions", json={**ROLLBACK, "id": topic_prefix})
        assert answer.status_code == 503
        assert f"{kafka.topics.ledger}: Write" in answer.json()["message"]
        eventually(lambda: LANE in groups(api), WITHIN_S)
        assert groups(api) == {"processors": (None, None), LANE: (None, None)}
        eventually(lambda: f"cannot write to topic {kafka.topics.audit}" in api.get("/audit/coverage").text, WITHIN_S)
