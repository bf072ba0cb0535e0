"""The follower against real brokers."""

from __future__ import annotations

import contextlib
import logging
import time
import uuid

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from tests.support.console_databases import new_postgres_url
from tests.support.kafka_helpers import eventually, with_topics

from amends.console.store import Follower, Store
from amends.console.store.membership import Membership
from amends.kafka import records
from amends.kafka.admin.topics import create_topics
from amends.kafka.consume.partition_reader import PartitionConsumer, PartitionReader
from amends.kafka.errors import ReadTimedOut
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.serialization.codec import encode

DEADLINE_S = 120


def new_topics(server):
    return with_topics(server, f"t{uuid.uuid4().hex[:10]}", partitions=1)


def write(settings, topic, *pairs, **options):
    producer = Producer({"bootstrap.servers": settings.bootstrap_servers, **options})
    if options:
        producer.init_transactions(DEADLINE_S)
        producer.begin_transaction()
    for key, value in pairs:
        producer.produce(topic, value, key)
    assert producer.flush(DEADLINE_S) == 0
    if options:
        producer.commit_transaction(DEADLINE_S)


def start(settings, *names, statuses=(WorkflowStatus.STARTED,)):
    events = [WorkflowEvent(name, 0, status, "agent") for name in names for status in statuses]
    write(settings, settings.topics.ledger, *((event.workflow_id, encode(event)) for event in events))


@contextlib.contextmanager
def following(settings, directory_or_url):
    location = directory_or_url if isinstance(directory_or_url, str) else directory_or_url / "console.db"
    with contextlib.closing(Store(location, settings.topics)) as store:
        follower = Follower(store, settings, settings.topic_prefix)
        follower.start()
        try:
            yield store, follower
        finally:
            follower.stop()


def current_ids(store):
    eventually(lambda: store.catch_up(DEADLINE_S), DEADLINE_S)
    return sorted(row.workflow_id for row in store.workflows().rows)


def test_it_reads_its_own_writes_resumes_and_rebuilds(kafka, tmp_path):
    settings = new_topics(kafka)
    ledger = records.TopicPartition(settings.topics.ledger, 0)
    with following(settings, tmp_path) as (store, _):
        assert current_ids(store) == []
        changes = store.changes
        start(settings, "a")
        write(settings, settings.topics.workflows, ("x", b"junk"), **{"transactional.id": settings.topic_prefix})
        assert current_ids(store) == ["a"]
        assert store.changes > changes
        assert store.positions()[ledger] == 1
    start(settings, "b")
    with following(settings, tmp_path) as (store, follower):
        eventually(lambda: store.positions()[ledger] > 1, DEADLINE_S)
        assert (current_ids(store), store.totals().workflows_started) == (["a", "b"], 2)
        before = store.workflows()
        store.write_note("marker", "set")
        follower.rebuild()
        eventually(lambda: not store.read_note("marker"), DEADLINE_S)
        assert (current_ids(store), store.workflows()) == (["a", "b"], before)


def test_it_finds_a_later_lane_with_its_dead_letters_consumers_and_lag(kafka, tmp_path):
    settings = new_topics(kafka)
    topics = settings.topics
    with following(settings, tmp_path) as (store, _):
        current_ids(store)
        create_topics(settings.model_copy(update={"lanes": ("late",)}))
        write(settings, topics.undo_dead_letters("late"), ("w", b"junk"))
        write(settings, topics.undo("late"), *[("w", b"command")] * 3)
        options = {"bootstrap.servers": settings.bootstrap_servers, "enable.auto.commit": False}
        with contextlib.closing(Consumer({**options, "group.id": topics.lane_group("late")})) as consumer:
            consumer.subscribe([topics.undo("late")])
            eventually(lambda: consumer.poll(0.1) or consumer.assignment(), DEADLINE_S)
            consumer.commit(offsets=[TopicPartition(topics.undo("late"), 0, 1)], asynchronous=False)
            expected = [("default", 0, 0), ("late", 1, 2)]
            eventually(lambda: [(row.lane, row.consumers, row.lag) for row in store.lanes()] == expected, DEADLINE_S)
        assert eventually(lambda: store.dead_letter("late:0:0"), DEADLINE_S).original == b"junk"


def test_it_notices_a_recreated_ledger_even_if_that_is_longer(kafka, tmp_path):
    settings = new_topics(kafka)
    start(settings, "old")
    with following(settings, tmp_path) as (store, _):
        assert current_ids(store) == ["old"]
    admin, ledger = AdminClient({"bootstrap.servers": settings.bootstrap_servers}), settings.topics.ledger
    admin.delete_topics([ledger])[ledger].result(DEADLINE_S)
    eventually(lambda: ledger not in admin.list_topics(timeout=DEADLINE_S).topics, DEADLINE_S)
    create_topics(settings)
    start(settings, "new-1", "new-2")
    with following(settings, tmp_path) as (store, _):
        assert current_ids(store) == ["new-1", "new-2"]


def test_it_prunes_what_kafka_has_deleted_except_open_workflows(kafka, tmp_path):
    settings = new_topics(kafka)
    start(settings, "closed", statuses=(WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED))
    start(settings, "open")
    with following(settings, tmp_path) as (store, _):
        assert current_ids(store) == ["closed", "open"]
    admin = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
    (deleted,) = admin.delete_records([TopicPartition(settings.topics.ledger, 0, 3)]).values()
    deleted.result(DEADLINE_S)
    with following(settings, tmp_path) as (store, _):
        eventually(lambda: current_ids(store) == ["open"], DEADLINE_S)


@pytest.mark.exhaustive
def test_without_kafka_it_serves_its_last_state_and_says_how_old_that_is(own_kafka, tmp_path):
    settings = new_topics(own_kafka)
    start(settings, "before")
    with following(settings, tmp_path) as (store, _):
        current_ids(store)
        own_kafka.kill()
        eventually(lambda: store.freshness().error, DEADLINE_S)
        assert not store.catch_up(DEADLINE_S)
        last_ms = store.freshness().as_of_ms
    with following(settings, tmp_path) as (store, _):
        freshness = store.freshness()
        assert (freshness.connected, freshness.caught_up) == (False, False)
        assert store.workflow("before").row.started_at_ms <= freshness.as_of_ms <= last_ms
        own_kafka.restart()
        start(settings, "during")
        assert current_ids(store) == ["before", "during"]
        assert (store.freshness().connected, store.freshness().error) == (True, "")


def test_without_a_processor_every_event_counts_as_lag(kafka, tmp_path):
    settings = new_topics(kafka)
    with following(settings, tmp_path) as (store, _):
        start(settings, "a", "b")
        assert current_ids(store) == ["a", "b"]
        eventually(lambda: store.overview(0).processor_lag == 2, DEADLINE_S)


def test_a_live_store_equals_a_rebuilt_one_and_sees_the_real_components(headless_deployment, tmp_path):
    d = headless_deployment
    with following(d.settings, tmp_path / "live") as (live, _):
        fine = d.order(amount=1)
        stuck = d.stuck_refunds(2, amount=25, tenant="acme")
        eventually(lambda: live.overview(0).dead_letters_open == live.overview(0).incidents_open == 2, DEADLINE_S)
        eventually(lambda: (live.overview(0).processors, live.overview(0).processor_lag) == (1, 0), DEADLINE_S)
        eventually(lambda: [(row.consumers, row.lag, row.abandoned) for row in live.lanes()] == [(1, 0, 2)], DEADLINE_S)
        assert [(money.amount, money.currency) for money in live.overview(0).at_risk] == [(50, "EUR")]
        with following(d.settings, tmp_path / "rebuilt") as (rebuilt, _):
            assert current_ids(rebuilt) == current_ids(live) == sorted([fine, *stuck])
            for name in (fine, *stuck):
                assert rebuilt.workflow(name) == live.workflow(name)
                assert live.workflow(name).status.story == live.status(name).story
            assert (rebuilt.incidents(), rebuilt.dead_letters()) == (live.incidents(), live.dead_letters())


def test_it_fetches_a_closed_workflow_from_kafka_until_that_has_deleted_it(kafka, tmp_path):
    settings = new_topics(kafka)
    start(settings, "w", statuses=(WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED))
    with following(settings, tmp_path) as (store, _):
        current_ids(store)
        start(settings, "w", statuses=(WorkflowStatus.HEARTBEAT,))
        current_ids(store)
        assert [line.status for line in store.workflow("w").timeline] == ["started", "succeeded"]
        assert [entry.offset for entry in store.ledger_entries("w")] == [0, 1, 2]
        admin = AdminClient({"bootstrap.servers": settings.bootstrap_servers})
        (deleted,) = admin.delete_records([TopicPartition(settings.topics.ledger, 0, 1)]).values()
        deleted.result(DEADLINE_S)
        assert "Kafka has deleted" in store.workflow("w").unavailable


def test_consoles_divide_the_partitions_take_over_and_rebuild_together(kafka, caplog):
    settings, url = with_topics(kafka, f"t{uuid.uuid4().hex[:10]}", partitions=4), new_postgres_url()
    names = [f"w{number:02}" for number in range(40)]
    caplog.set_level(logging.INFO, "amends.console.store")

    def shares():
        return {each.thread: each.args[0] for each in caplog.records if "reads the partitions" in each.msg}

    start(settings, *names[:10])
    with following(settings, url) as (first, _):
        with following(settings, url) as (second, follower):
            eventually(lambda: sorted(shares().values()) == ["0-1", "2-3"], DEADLINE_S)
            start(settings, *names[10:20])
            write(settings, settings.topics.workflows, ("x", b"junk"), **{"transactional.id": settings.topic_prefix})
            assert current_ids(first) == current_ids(second) == names[:20]
            generation = first.generation
            follower.rebuild()
            eventually(lambda: first.generation == second.generation != generation, DEADLINE_S)
            start(settings, *names[20:30])
            assert current_ids(first) == current_ids(second) == names[:30]
        start(settings, *names[30:])
        assert current_ids(first) == names
        assert (first.totals().workflows_started, first.freshness().records_behind) == (40, 0)


def test_it_reads_again_what_a_database_has_lost_in_a_failover(kafka, caplog):
    settings, url = new_topics(kafka), new_postgres_url()
    start(settings, "kept", "lost")
    with following(settings, url) as (store, _):
        current_ids(store)
    caplog.set_level(logging.INFO, "amends.console.store")
    caplog.clear()
    with following(settings, url) as (store, _):
        eventually(lambda: "reads the partitions" in caplog.text, DEADLINE_S)
        with store.database.writing() as db:
            db.execute("UPDATE positions SET next = 1 WHERE topic = ?", settings.topics.ledger)
            db.execute("DELETE FROM terms WHERE sort IN (SELECT sort FROM runs WHERE workflow_id = 'lost')")
            for table in ("runs", "events"):
                db.execute(f"DELETE FROM {table} WHERE workflow_id = 'lost'")
        assert current_ids(store) == ["kept", "lost"]


def test_it_leaves_its_group_only_after_a_long_failure(kafka, monkeypatch):
    settings, left, close = new_topics(kafka), [], Membership.close

    def time_out(*_):
        raise ReadTimedOut("no broker answers")

    monkeypatch.setattr(Membership, "close", lambda self: (left.append(self), close(self)))
    with following(settings, new_postgres_url()) as (store, _):
        current_ids(store)
        with monkeypatch.context() as outage:
            outage.setattr(PartitionReader, "observe_ends", time_out)
            eventually(lambda: store.freshness().error, DEADLINE_S)
        start(settings, "w")
        assert (current_ids(store), left) == (["w"], [])
        monkeypatch.setattr("amends.console.store.follower.LEAVE_AFTER_S", 0)
        monkeypatch.setattr(PartitionReader, "observe_ends", time_out)
        eventually(lambda: left, DEADLINE_S)


def test_it_replaces_a_consumer_that_returns_nothing(kafka, tmp_path, monkeypatch):
    settings, created = new_topics(kafka), []

    class StuckOnce(PartitionConsumer):
        def poll_batch(self, *arguments):
            created.append(self)
            batch = super().poll_batch(*arguments)
            return records.Batch([], {}) if self is created[0] else batch

    monkeypatch.setattr("amends.console.store.follower.PartitionConsumer", StuckOnce)
    monkeypatch.setattr("amends.console.store.follower.DISCOVER_S", 0.5)
    monkeypatch.setattr("amends.console.store.follower.STUCK_S", 0.5)
    start(settings, "w")
    with following(settings, tmp_path) as (store, _):
        assert current_ids(store) == ["w"]


def test_it_does_not_rebuild_a_database_that_a_console_of_another_cluster_uses(kafka):
    settings, url = new_topics(kafka), new_postgres_url()
    with contextlib.closing(Store(url, settings.topics)) as other:
        other.write_note("ids", '{"the cluster": "other"}')
        other.claim("other", time.time_ns() // 1_000_000)
        with following(settings, url) as (store, _):
            eventually(lambda: "another Kafka cluster" in store.freshness().error, DEADLINE_S)
            assert store.read_note("generation") == other.generation
