"""A whole installation with a retention of seconds forgets a closed workflow, and keeps one that is still open."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import threading
import uuid

import httpx
import pytest
import redis
from tests.console.deployment import AMENDS, AgentFailedError, component, running_console
from tests.console.marked_tools import LANE, enrol
from tests.support.kafka_helpers import ROOT, eventually
from tests.support.pager import WEBHOOK_SECRET, serving

from amends.console.operations.read_topics import read_incidents, read_topics
from amends.kafka.admin.topics import expected_topics
from amends.kafka.errors import RecordGone
from amends.kafka.settings import KafkaSettings, load_settings
from amends.local.servers.kafka import start_kafka
from amends.local.servers.kafka_jars import BrokerSetup
from amends.local.supervision.child_process import free_port
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime
from amends.schemas.commands import IncidentState

pytestmark = [pytest.mark.kafka, pytest.mark.exhaustive]

DEADLINE_S = 240
EAGER_BROKER = {
    "log.retention.check.interval.ms": "500",
    "log.initial.task.delay.ms": "0",
    "log.segment.delete.delay.ms": "0",
    "log.cleaner.delete.retention.ms": "5000",
}
# The components import this at startup. It shrinks the fixed periods and the lower bounds of the settings.
SHORT_PERIODS = """
import sys
import amends.schemas.topics as topics
topics.HOUR_MS = topics.TOMBSTONES_KEPT_MS = topics.COMPACTION_LAG_MS = 5_000
topics.MINUTE_MS = 100
if "processor" in sys.orig_argv:
    import amends.processors.service.run as run
    config = run.PartitionConfig
    run.PartitionConfig = lambda **options: config(**options | {"grace_ms": 2_000, "held_longer_ms": 0})
if "console" in sys.orig_argv:
    import amends.console.store.follower as follower
    assert follower.PRUNE_S
    follower.PRUNE_S = 1
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("broker")
    server = start_kafka(data_dir=folder, setup=BrokerSetup(settings=EAGER_BROKER))
    yield server, folder
    server.stop()


def wait_for(look):
    return eventually(lambda: look() or threading.Event().wait(1), DEADLINE_S)


def order_of(customer):
    """Return a workflow id without the customer, because audit entries keep the ids of decided workflows."""
    return f"order-{customer[-8:]}"


def files_with(marker, paths):
    found = set()
    for path in paths:
        with contextlib.suppress(FileNotFoundError):  # the broker has just deleted it
            found |= {f"{path.parent.name}/{path.name}"} if marker.encode() in path.read_bytes() else set()
    return found


def read_whole(settings, topic):
    while True:
        with contextlib.suppress(RecordGone):  # a segment expired during the read
            return list(read_topics(settings, [topic]))


def topics_with(marker, settings, engine):
    found = set()
    for topic in (
        settings.topics.status,
        settings.topics.audit,
        *(each.name for each in expected_topics(settings, engine)),
    ):
        found |= {topic for each in read_whole(settings, topic) if marker in repr((each.key, each.value, each.headers))}
    return found


@pytest.mark.parametrize("engine", ["transactions", "faust"])
def test_no_store_quotes_a_closed_workflow_after_the_retention(broker, redis_url, tmp_path, engine):
    (server, broker_folder), prefix = broker, f"t{uuid.uuid4().hex[:10]}"
    marker, waiting = f"MARKER{uuid.uuid4().hex}", "still-waiting"
    (tmp_path / "sitecustomize.py").write_text(SHORT_PERIODS)
    env = {
        **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
        "AMENDS_KAFKA__BOOTSTRAP_SERVERS": server.bootstrap_servers,
        "AMENDS_KAFKA__TOPIC_PREFIX": prefix,
        "AMENDS_KAFKA__LANES": LANE,
        "AMENDS_KAFKA__PARTITIONS": "2",
        "AMENDS_KAFKA__STATUS_SHARDS": "2",
        "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        "AMENDS_PROCESSOR__APPLICATION_ID": prefix,
        "AMENDS_PROCESSOR__ENGINE": engine,
        "AMENDS_PROCESSOR__HEALTH_PORT": str(port := free_port()),
        "AMENDS_COMPENSATOR__REDIS_URL": redis_url,
        "AMENDS_COMPENSATOR__REGISTRY_PREFIX": prefix,
        "AMENDS_NOTIFIER__WEBHOOK_SECRET": WEBHOOK_SECRET,
        "AMENDS_NOTIFIER__GROUP_WAIT_MS": "100",
    }
    settings = load_settings(KafkaSettings, "kafka", env)
    env |= {"AMENDS_KAFKA__LEDGER_RETENTION_MS": "60s", "PYTHONPATH": str(tmp_path)}

    def amends(*arguments):
        done = subprocess.run([AMENDS, *arguments], cwd=ROOT, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def fail_with_locked(customer):
        (tmp_path / f"{customer}.locked").touch()
        with contextlib.suppress(AgentFailedError), workflow(order_of(customer), runtime=runtime):
            enrol(str(tmp_path), customer)
            raise AgentFailedError(f"{customer} was declined")
        return wait_for(lambda: open_incident(customer))

    def open_incident(customer):
        incidents = (each for each in read_incidents(settings) if each.workflow_id == order_of(customer))
        return next((each for each in incidents if each.state is IncidentState.OPEN), None)

    def retry(customer):
        (tmp_path / f"{customer}.locked").unlink()
        name = open_incident(customer).incident_id
        amends("incidents", "resolve", name, "--decision", "retry", "--reason", f"unlocked {customer}", "--yes")
        wait_for(lambda: not (tmp_path / customer).exists())

    def reports_dead_letters(count):
        lines = httpx.get(f"http://127.0.0.1:{port}/metrics", trust_env=False, timeout=60).text.splitlines()
        return count == sum(float(each.split()[-1]) for each in lines if each.startswith("amends_processor_dead_"))

    def search():
        segments = list(broker_folder.rglob(f"*{prefix}*/*.log*"))
        files = [*segments, *tmp_path.glob("console.db*")]
        with_text = topics_with(marker, settings, engine) | files_with(marker, files)
        with_id = topics_with(order_of(marker), settings, engine) | files_with(order_of(marker), segments)
        return with_text | {name for name in with_id if not name.startswith(settings.topics.audit)}

    amends("topics", "create")
    with (
        serving() as pager,
        component(["processor"], env, tmp_path / "processor.log"),
        component(["compensator", "tests.console.marked_tools"], env, tmp_path / "compensator.log"),
        component(["notifier"], env | {"AMENDS_NOTIFIER__WEBHOOK_URL": pager.url}, tmp_path / "notifier.log"),
        running_console(env, tmp_path),
        contextlib.closing(kafka_runtime(settings, ProducerSettings(standing_within_ms=120_000))) as runtime,
        redis.Redis.from_url(redis_url) as registry,
    ):
        with workflow(f"done-{marker}", runtime=runtime):
            enrol(str(tmp_path), f"other-{marker}")
        fail_with_locked(marker)
        topics = settings.topics
        for topic in (topics.undo(LANE), topics.undo_dead_letters(LANE)):  # on a slow machine, these soon expire
            wait_for(lambda topic=topic: any(marker in repr(each.value) for each in read_whole(settings, topic)))
        wait_for(pager.taken)
        amends("pause", "--lane", LANE, "--reason", f"asked by {marker}", "--yes")
        amends("resume", "--lane", LANE, "--reason", f"asked by {marker}", "--yes")
        expected = {topics.ledger, topics.workflows, topics.incidents, topics.pages, topics.changelog(engine)}
        wait_for(lambda: topics.changelog(engine) in topics_with(marker, settings, engine))  # the next checkpoint
        assert expected <= (found := search())
        assert any("console.db" in name for name in found)
        retry(marker)
        keys = list(registry.scan_iter(f"{prefix}:*"))
        assert keys
        wait_for(lambda: len(pager.taken()) == 2)
        incident = fail_with_locked(waiting)

        with contextlib.suppress(AssertionError):
            wait_for(lambda: not search() and not registry.exists(*keys))
        assert (search(), registry.exists(*keys)) == (set(), 0)
        entries = (json.loads(each.value) for each in read_whole(settings, topics.audit))
        assert {"pause", "resume", "retry"} <= {each.get("action") for each in entries}

        wait_for(lambda: topics.undo_dead_letters(LANE) not in topics_with(waiting, settings, engine))
        assert open_incident(waiting) == incident
        wait_for(lambda: reports_dead_letters(1))
        retry(waiting)
        wait_for(lambda: reports_dead_letters(0))
