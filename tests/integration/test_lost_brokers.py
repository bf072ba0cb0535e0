"""Clients that have lost their brokers are replaced, and continue where they were."""

from __future__ import annotations

import contextlib
import threading
import uuid
from types import SimpleNamespace

import pytest
from confluent_kafka import KafkaException
from tests.chaos.proxy import Link, Mode, network
from tests.support.kafka_helpers import DEADLINE_S, eventually, take, with_topics, write_all

from amends.common.monitoring.health_server import Health
from amends.kafka.client import connection_watch
from amends.kafka.client.fork_safety import AdminClient, Consumer
from amends.kafka.consume import base
from amends.kafka.consume.group_consumer import GroupConsumer, PartitionConsumer, PartitionReader
from amends.kafka.errors import CheckpointFenced, ReadTimedOut
from amends.kafka.monitoring import broker_check
from amends.kafka.monitoring.broker_check import BrokerMonitor, MetadataPing
from amends.kafka.produce.publisher import Publisher
from amends.kafka.produce.transactions import Checkpointer
from amends.kafka.records import Outgoing, TopicPartition
from amends.local.servers.kafka import start_kafka
from amends.local.servers.kafka_jars import BrokerSetup
from amends.local.supervision.child_process import free_port

pytestmark = pytest.mark.kafka


@pytest.fixture(scope="module")
def broker():
    """A broker whose heartbeats and second listener pass through proxies."""
    with network() as loop:
        port = free_port()
        clients = Link("clients", free_port(), free_port(), loop)
        heartbeats = Link("heartbeats", free_port(), free_port(), loop)
        listeners = {"PLAINTEXT": port, "PROXIED": clients.upstream_port, "CONTROLLER": heartbeats.upstream_port}
        settings = {
            "listeners": ",".join(f"{name}://127.0.0.1:{number}" for name, number in listeners.items()),
            "listener.security.protocol.map": ",".join(f"{name}:PLAINTEXT" for name in listeners),
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port},PROXIED://127.0.0.1:{clients.port}",
            "controller.quorum.voters": f"1@127.0.0.1:{heartbeats.port}",
            "broker.session.timeout.ms": "3000",
        }
        server = start_kafka(port=port, setup=BrokerSetup(settings=settings))
        yield SimpleNamespace(server=server, clients=clients, heartbeats=heartbeats)
        server.kill()
        server.stop()
        clients.close()
        heartbeats.close()


@pytest.fixture
def direct(broker):
    return with_topics(broker.server, f"lost{uuid.uuid4().hex[:8]}")


@pytest.fixture
def proxied(broker, direct, monkeypatch):
    monkeypatch.setattr(connection_watch, "LOST_AFTER_S", 0.5)
    monkeypatch.setattr(base, "CHECK_EVERY_S", 0.2)
    return direct.model_copy(update={"bootstrap_servers": f"127.0.0.1:{broker.clients.port}"})


@contextlib.contextmanager
def treated(link, mode):
    link.treat_all(mode)
    try:
        yield
    finally:
        link.treat_all(Mode.OPEN)


def poll_until(consumer, condition):
    def look():
        consumer.poll_batch(50)
        return condition()

    eventually(look)


def lists_no_brokers(kafka):
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap_servers, "log_level": 0})
    try:
        return not admin.list_topics(timeout=1).brokers
    except KafkaException:
        return False


def health():
    """Return what a service reports whose own check and whose broker check both pass."""
    return BrokerMonitor(lambda: True).judging(lambda: Health(True))()


@pytest.mark.exhaustive
def test_a_member_rejoins_after_its_only_broker_stalled_and_was_fenced(broker, direct, proxied):
    """The session ends, a late fetch brings a record, and then the metadata lists no brokers."""
    topic = direct.topics.ledger
    lost = []
    patient = proxied.model_copy(update={"options": {"fetch.wait.max.ms": "2000"}})
    with (
        Publisher(direct) as publisher,
        GroupConsumer(patient, group=topic, topics=[topic], session_ms=6_000, on_lost=lost.extend) as member,
    ):
        write_all(publisher, topic, "a", partition=0)
        take(member, 1)
        member.poll_batch(300)  # lets the next fetch reach the broker
        with treated(broker.clients, Mode.STALLED):
            write_all(publisher, topic, "b", partition=0)
            with treated(broker.heartbeats, Mode.STALLED):
                poll_until(member, lambda: lost and lists_no_brokers(direct))
                broker.clients.treat_all(Mode.OPEN)
                poll_until(member, lambda: not member._is_connected())
        assert [record.key for record in take(member, 2)][:2] == [b"a", b"b"]
        poll_until(member, lambda: health().healthy)


@pytest.mark.exhaustive
def test_members_that_start_while_the_broker_is_fenced_join_afterwards(broker, direct):
    """Some of them lose the metadata request on which their join depends."""
    topic = direct.topics.ledger
    with contextlib.ExitStack() as stack:

        def start(name):
            member = stack.enter_context(GroupConsumer(direct, group=f"{topic}-{name}", topics=[topic]))
            member.poll_batch(50)
            return member

        first = start("first")
        poll_until(first, first.assignment)  # Kafka has now created its topic for groups
        with treated(broker.heartbeats, Mode.STALLED):
            eventually(lambda: lists_no_brokers(direct))
            members = [start(number) for number in range(20)]
        for member in members:
            poll_until(member, member.assignment)


def test_a_member_without_a_connection_fails_the_health_check_but_asks_for_no_restart(broker, proxied):
    topic = proxied.topics.ledger
    with treated(broker.clients, Mode.REFUSED):
        with GroupConsumer(proxied, group=topic, topics=[topic], session_ms=300) as member:
            poll_until(member, lambda: not health().healthy)
            assert health().waits
        assert health().healthy


def test_a_member_rejoins_although_its_old_client_is_slow_to_close(direct, monkeypatch):
    topic = direct.topics.ledger
    lost = []
    revoked = []
    released = threading.Event()
    closed = threading.Event()
    with GroupConsumer(
        direct, group=topic, topics=[topic], instance_id="a", on_lost=lost.extend, on_revoked=revoked.extend
    ) as member:
        poll_until(member, member.assignment)
        old = member._consumer

        def close_late():
            assert released.wait(DEADLINE_S)
            Consumer.close(old)
            closed.set()

        monkeypatch.setattr(old, "close", close_late)
        member._replace_client()
        poll_until(member, member.assignment)
        released.set()
        assert closed.wait(DEADLINE_S)
        assert len(lost) == direct.partitions
        assert not revoked


def test_a_replaced_consumer_keeps_its_positions_seeks_and_pauses(broker, direct, proxied):
    topic = direct.topics.ledger
    read, sought, added_again, paused = partitions = [TopicPartition(topic, number) for number in range(4)]
    with Publisher(direct) as publisher, PartitionConsumer(proxied) as consumer:
        for each in partitions:
            write_all(publisher, topic, "ab", partition=each.partition)
        consumer.add(dict.fromkeys(partitions, 0))
        take(consumer, 8)
        with treated(broker.clients, Mode.REFUSED):
            consumer.seek(sought, 1)
            consumer.remove([added_again])
            consumer.add({added_again: 0})
            consumer.pause([paused])
            for _ in range(2):  # the second client never reads a record
                poll_until(consumer, lambda old=consumer._consumer: consumer._consumer is not old)
            for each in (read, paused):
                write_all(publisher, topic, "c", partition=each.partition)
        assert sorted((r.partition, r.key) for r in take(consumer, 4)) == [(0, b"c"), (1, b"b"), (2, b"a"), (2, b"b")]
        consumer.resume([paused])
        assert [(r.partition, r.key) for r in take(consumer, 1)] == [(3, b"c")]


def test_a_consumer_whose_broker_is_only_slow_counts_as_connected(broker, proxied):
    with PartitionConsumer(proxied) as consumer:
        consumer.add({TopicPartition(proxied.topics.ledger, 0): 0})
        eventually(lambda: consumer.poll_batch(50).ends)
        with treated(broker.clients, Mode.STALLED):
            assert consumer._is_connected()


def test_publishers_idle_readers_and_health_checks_replace_their_clients(broker, proxied, monkeypatch):
    topic = proxied.topics.ledger
    ping = MetadataPing(proxied)
    with Publisher(proxied) as publisher, PartitionReader(proxied) as reader:
        write_all(publisher, topic, "a", partition=0)
        eventually(ping)
        old_ping = ping._client
        old_reader = reader._consumer
        with treated(broker.clients, Mode.REFUSED), monkeypatch.context() as patch:
            patch.setattr(broker_check, "ANSWER_WITHIN_S", 0.1)
            eventually(lambda: publisher._client.broken)
            eventually(lambda: not ping() and ping._client is not old_ping)
            with pytest.raises(ReadTimedOut):
                reader.watermarks(TopicPartition(topic, 0), 100)
            assert reader._consumer is not old_reader
        write_all(publisher, topic, "b", partition=0)
        assert reader.watermarks(TopicPartition(topic, 0)) == (0, 2)
        eventually(ping)


def test_a_checkpointer_commits_again_after_an_outage(broker, direct, proxied):
    """A client that bootstraps again hangs in `send_offsets_to_transaction`, and keeps its threads."""
    topic = direct.topics.ledger
    partition = TopicPartition(topic, 0)
    state = [Outgoing(direct.topics.changelog(), b"k", b"state", partition=0)]
    with (
        GroupConsumer(direct, group=topic, topics=[topic]) as member,
        Checkpointer(proxied, topic, timeout_ms=30_000) as checkpointer,
    ):
        poll_until(member, member.assignment)
        checkpointer.initialise()
        checkpointer.commit(state, {partition: 1}, member.group_metadata())
        with treated(broker.clients, Mode.REFUSED), pytest.raises(KafkaException):
            checkpointer._producer.list_topics(timeout=1)
        checkpointer.commit(state, {partition: 2}, member.group_metadata())
        assert member.committed([partition]) == {partition: 2}


def test_a_checkpointer_whose_brokers_stay_away_asks_to_be_replaced(broker, direct, proxied):
    """An abort would succeed without a broker, so the same producer would be tried forever."""
    topic = direct.topics.ledger
    with (
        GroupConsumer(direct, group=topic, topics=[topic]) as member,
        Checkpointer(proxied, topic, timeout_ms=30_000) as checkpointer,
    ):
        checkpointer.initialise()
        checkpointer._timeout_ms = 500
        with treated(broker.clients, Mode.REFUSED), pytest.raises(CheckpointFenced):
            checkpointer.commit([], {TopicPartition(topic, 0): 1}, member.group_metadata())
