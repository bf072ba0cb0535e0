"""Acknowledged writes: broker outages, forked processes and the contents of an acknowledgement."""

from __future__ import annotations

import os
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator

import pytest
from tests.support.kafka_helpers import ROOT, eventually, settings_of, with_topics

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import MaybeWritten, NotWritten
from amends.kafka.monitoring.broker_check import MetadataPing
from amends.kafka.produce.publisher import Publisher
from amends.kafka.records import Ack
from amends.local.servers.kafka import KafkaServer, start_kafka

DEADLINE_MS = 2_000

FORKING = """
import json, os, sys
from amends.kafka import KafkaSettings
from amends.kafka.produce.publisher import Publisher

settings = KafkaSettings.model_validate_json(sys.argv[1])
publisher = Publisher(settings)
topic = settings.topics.ledger
publisher.publish_sync(topic, key=b"parent", value=b"1", partition=0)
child = os.fork()
who = b"parent" if child else b"child"
for n in (b"2", b"3"):
    publisher.publish_sync(topic, key=who, value=n, partition=0)
if child:
    assert os.waitpid(child, 0)[1] == 0
publisher.close()
"""


@pytest.fixture(scope="module")
def broker() -> Iterator[KafkaServer]:
    """A broker that is a child process, never a container. Each test leaves it running."""
    server = start_kafka()
    yield server
    server.stop()


@pytest.fixture
def closed_port() -> Iterator[int]:
    """A port that refuses connections, as that of a killed broker does."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield closed.getsockname()[1]


def warm_up(settings):
    """Write once, because a new broker's first write can take longer than these tests' deadlines."""
    with Publisher(settings, deadline_ms=60_000) as publisher:
        publisher.publish_sync(settings.topics.ledger_dead_letters, key=b"k", value=b"")


def test_a_publisher_made_before_a_fork_writes_in_parent_and_child(kafka: KafkaServer, topic_prefix: str) -> None:
    settings = with_topics(kafka, topic_prefix)
    command = [sys.executable, "-c", FORKING, settings.model_dump_json()]
    subprocess.run(command, check=True, cwd=ROOT, timeout=60)
    with PartitionReader(settings) as reader:
        ends = reader.ends(settings.topics.ledger, [0])
        read = [(r.key, r.value) for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch]
    assert sorted(read) == [(b"child", b"2"), (b"child", b"3"), (b"parent", b"1"), (b"parent", b"2"), (b"parent", b"3")]


def test_a_record_sent_to_a_frozen_broker_may_be_written_and_one_never_sent_is_not(
    broker: KafkaServer, topic_prefix: str
) -> None:
    # A broker that wakes usually reads the request that was in flight. It may also find the connection closed first.
    for attempt in range(5):
        written = write_while_frozen(broker, f"{topic_prefix}-{attempt}")
        if written != [b"before", b"after"]:
            break
    assert sorted(written) == [b"after", b"before", b"in flight"]


def write_while_frozen(broker: KafkaServer, prefix: str) -> list[bytes | None]:
    """Write before, during and after a freeze of the broker, and return what its topic holds."""
    settings = with_topics(broker, prefix)
    topic = settings.topics.ledger
    warm_up(settings)
    with Publisher(settings, deadline_ms=DEADLINE_MS) as publisher:
        assert publisher.publish_sync(topic, key=b"k", value=b"before", partition=0).offset == 0
        os.kill(broker.pid, signal.SIGSTOP)
        try:
            os.waitpid(broker.pid, os.WUNTRACED)  # its threads run on for a moment after the signal
            with pytest.raises(MaybeWritten):
                publisher.publish_sync(topic, key=b"k", value=b"in flight", partition=0)
            with pytest.raises(NotWritten, match="never sent"):
                publisher.publish_sync(topic, key=b"k", value=b"never sent", partition=0)
        finally:
            os.kill(broker.pid, signal.SIGCONT)
    with Publisher(settings) as publisher:
        publisher.publish_sync(topic, key=b"k", value=b"after", partition=0)
    with PartitionReader(settings) as reader:
        ends = reader.ends(topic, [0])
        return [r.value for batch in reader.read(dict.fromkeys(ends, HEAD), ends) for r in batch]


def test_a_broker_that_is_gone_leaves_nothing_in_doubt_and_nothing_unanswered(closed_port: int) -> None:
    settings = KafkaSettings(bootstrap_servers=f"127.0.0.1:{closed_port}")
    topic = settings.topics.ledger
    answers: list[object] = []
    with Publisher(settings, deadline_ms=1_000) as publisher:
        for _ in range(20):
            publisher.send(topic, key=b"k", value=b"v", on_done=answers.append)
        assert publisher.flush(5_000) == 0
        assert [type(answer) for answer in answers] == [NotWritten] * 20
        publisher.send(topic, key=b"k", value=b"v", on_done=answers.append)
        publisher.close(50)
    assert isinstance(answers[-1], NotWritten | MaybeWritten)


@pytest.mark.exhaustive
@pytest.mark.failure_case("C41")
def test_a_publisher_goes_on_when_the_broker_is_back(broker: KafkaServer, topic_prefix: str) -> None:
    # This broker comes back without memory: it does not know the client's producer id any more.
    settings = with_topics(broker, topic_prefix)
    warm_up(settings)
    ping = MetadataPing(settings)
    assert ping()
    with Publisher(settings, deadline_ms=3_000) as publisher:
        publisher.publish_sync(settings.topics.ledger, key=b"k", value=b"before")
        broker.kill()
        shutil.rmtree(broker.folder / "data")
        was_answered = ping()
        broker.restart()
        assert not was_answered
        create_topics(settings)
        answers: list[object] = []
        while not any(isinstance(answer, Ack) for answer in answers):
            publisher.send(settings.topics.ledger, key=b"k", value=b"after", on_done=answers.append)
            publisher.flush()
            assert len(answers) < 9, answers
    eventually(ping)


def test_records_beyond_the_queue_limit_are_rejected_or_wait(kafka: KafkaServer, topic_prefix: str) -> None:
    settings = with_topics(kafka, topic_prefix)
    topic = settings.topics.ledger
    answers: list[object] = []
    with Publisher(settings, queue_max=5) as publisher:
        for _ in range(50):
            publisher.send(topic, key=b"k", value=b"v", on_done=answers.append)
        assert publisher.flush() == 0
        refused = [answer for answer in answers if isinstance(answer, NotWritten)]
        assert len(answers) == 50
        assert all(answer.code == "_QUEUE_FULL" for answer in refused)
        assert refused
        for _ in range(20):
            publisher.publish_sync(topic, key=b"k", value=b"v")


@pytest.mark.kafka
def test_the_ledger_reports_the_brokers_append_time(kafka: KafkaServer, topic_prefix: str) -> None:
    settings = with_topics(kafka, topic_prefix)
    with Publisher(settings) as publisher:
        ack = publisher.publish_sync(settings.topics.ledger, key=b"k", value=b"v")
        with PartitionReader(settings) as reader:
            ends = reader.ends(settings.topics.ledger, [ack.partition])
            (record,) = [r for b in reader.read(dict.fromkeys(ends, HEAD), ends) for r in b]
    assert record.appended_at_ms == ack.appended_at_ms > 0


@pytest.mark.kafka
def test_a_write_to_a_missing_topic_is_a_definite_failure(kafka: KafkaServer, topic_prefix: str) -> None:
    settings = settings_of(kafka, topic_prefix)
    with Publisher(settings, deadline_ms=6_000) as publisher, pytest.raises(NotWritten):
        publisher.publish_sync(settings.topics.ledger, key=b"k", value=b"")
