"""Runs `amends notifier` as a process between Apache Kafka and three services on loopback."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.support.kafka_helpers import eventually, with_topics
from tests.support.pager import WEBHOOK_SECRET, Service, closed, opened, serving, variables_of

from amends.console.notifier import consumer
from amends.console.notifier.service import serve
from amends.console.notifier.settings import NotifierSettings
from amends.console.notifier.sinks import Slack
from amends.kafka import KafkaSettings
from amends.kafka.consume.group_consumer import GroupConsumer, PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Record, TopicPartition
from amends.local.servers.kafka import KafkaServer
from amends.schemas.commands import Incident
from amends.schemas.serialization.codec import encode

pytestmark = pytest.mark.kafka

DEADLINE_S = 120


@dataclass
class NotifierRig:
    """One partition, so that what is written last is paged last: when that has come, nothing before it will."""

    kafka: KafkaSettings
    pagerduty: Service
    webhook: Service
    slack: Service
    log: Path

    def write(self, *incidents: Incident) -> None:
        with Publisher(self.kafka, deadline_ms=DEADLINE_S * 1_000) as publisher:
            for each in incidents:
                publisher.publish_sync(self.kafka.topics.incidents, key=each.incident_id.encode(), value=encode(each))

    @contextlib.contextmanager
    def notifier(self) -> Iterator[None]:
        """It runs for the length of the block, and must end well on SIGTERM."""
        environment = {
            **{name: value for name, value in os.environ.items() if not name.startswith("AMENDS_")},
            **variables_of(self.pagerduty, self.webhook, self.slack),
            "AMENDS_KAFKA__BOOTSTRAP_SERVERS": self.kafka.bootstrap_servers,
            "AMENDS_KAFKA__TOPIC_PREFIX": self.kafka.topic_prefix,
            "AMENDS_KAFKA__REPLICATION_FACTOR": "1",
        }
        command = [sys.executable, "-m", "amends.console.main", "notifier", "--health-port", "0"]
        with self.log.open("w") as log, subprocess.Popen(command, env=environment, stdout=log, stderr=log) as process:
            try:
                yield
                process.terminate()
                assert process.wait(DEADLINE_S) == 0
            finally:
                process.kill()
                print(self.log.read_text())

    def get(self, path: str) -> str:
        address = until(lambda: re.findall(r"/metrics on (\S+)\n", self.log.read_text()))[0]
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(address + path, timeout=DEADLINE_S) as response:
            return str(response.read().decode())

    def events(self) -> list[str]:
        """Return what PagerDuty has taken."""
        prefix = f"{self.kafka.topic_prefix}-"
        taken = [(each["event_action"], each["dedup_key"].removeprefix(prefix)) for each in self.pagerduty.taken()]
        return [f"{action} {key.rpartition('-')[0]}" for action, key in taken]

    def messages(self) -> list[str]:
        """Return the titles of what Slack has taken."""
        return [each["text"].splitlines()[0].partition("] ")[2] for each in self.slack.taken()]


def until(look: Callable[[], list[str]]) -> list[str]:
    return eventually(look, DEADLINE_S)


@pytest.fixture
def rig(kafka: KafkaServer, topic_prefix: str, tmp_path: Path) -> Iterator[NotifierRig]:
    with serving() as pagerduty, serving() as webhook, serving() as slack:
        yield NotifierRig(with_topics(kafka, topic_prefix, partitions=1), pagerduty, webhook, slack, tmp_path / "log")


@pytest.mark.failure_case("C36")
def test_open_incidents_are_paged_once_across_a_restart_and_closed_ones_are_not_paged(rig: NotifierRig) -> None:
    old, a, b, last = opened("old"), opened("a"), opened("b"), opened("last")
    rig.write(old, closed(old), a)
    with rig.notifier():
        until(rig.events)
        rig.write(b)
        eventually(lambda: len(rig.events()) >= 2 and len(rig.messages()) >= 2, DEADLINE_S)
    rig.write(closed(a), a, b, old)
    with rig.notifier():
        rig.write(last)
        eventually(lambda: len(rig.events()) >= 4 and len(rig.messages()) >= 4, DEADLINE_S)
    assert rig.events() == ["trigger a-1", "trigger b-1", "resolve a-1", "trigger last-1"]
    assert rig.messages() == [a.summary, b.summary, f"Closed: {a.summary}", last.summary]


@pytest.mark.failure_case("C36")
def test_a_sink_that_is_down_blocks_no_other_and_gets_its_page_when_it_recovers(rig: NotifierRig) -> None:
    rig.pagerduty.status = 503
    rig.write(opened("a"))
    with rig.notifier():
        eventually(lambda: rig.pagerduty.posted and rig.messages() and rig.webhook.taken(), DEADLINE_S)
        # Not at one look: on a slow machine it may lose its group, and knows of no page until it has read again.
        eventually(lambda: 'amends_notifier_pages_waiting{sink="pagerduty"} 1' in rig.get("/metrics"), DEADLINE_S)
        rig.pagerduty.status = 202
        until(rig.events)
        shown = rig.get("/metrics") + rig.get("/livez")
    assert (rig.events(), len(rig.slack.posted), len(rig.webhook.posted)) == (["trigger a-1"], 1, 1)
    shown += rig.log.read_text()
    assert "geheim" not in shown
    assert WEBHOOK_SECRET not in shown


def test_a_long_history_read_neither_stalls_the_group_nor_loses_new_incidents(
    rig: NotifierRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    reading, enough, joined, stop = (threading.Event() for _ in range(4))

    class Endless(PartitionReader):
        def read(
            self, starts: Mapping[TopicPartition, int], ends: Mapping[TopicPartition, int], *, idle_max_ms: int = 30_000
        ) -> Iterator[list[Record]]:
            reading.set()
            while not enough.wait(0.01):
                yield []
            yield from super().read(starts, ends, idle_max_ms=idle_max_ms)

    monkeypatch.setattr(consumer, "PartitionReader", Endless)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    topics, a, b = rig.kafka.topics, opened("a"), opened("b")
    settings, sinks = NotifierSettings(request_ms=60_000, group_wait_ms=0), [Slack("amends", rig.slack.url)]
    rig.write(a)
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(serve, rig.kafka, settings, sinks, stop)
        try:
            assert reading.wait(DEADLINE_S)
            reading.clear()
            # Nobody joins a group before each of its members has polled.
            with GroupConsumer(
                rig.kafka,
                group=topics.sink_group("slack"),
                topics=[topics.workflows],
                on_assigned=lambda _: joined.set(),
            ) as other:
                eventually(lambda: (other.poll_batch(100), joined.is_set())[1], DEADLINE_S)
                assert reading.wait(DEADLINE_S)
                rig.write(b)
                enough.set()
                eventually(lambda: (other.poll_batch(100), len(rig.messages()) >= 2)[1], DEADLINE_S)
        finally:
            enough.set()
            stop.set()
        running.result()
    assert rig.messages() == [a.summary, b.summary]
