"""The order in which status records are read from the shards and from `amends.workflows`."""

import time

import pytest

from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.producers.execution import kafka_ledger
from amends.producers.execution.status_reader import StatusReader
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.serialization.codec import encode

SETTINGS = KafkaSettings(bootstrap_servers="127.0.0.1:1", partitions=1)
TOPICS = SETTINGS.topics
STATUS = StatusRecord(workflow_id="w", workflow_offset=7, epoch=0, phase=Phase.SUCCEEDED, folded_to=9)


def on(topic):
    return [Record(topic, 0, 0, 0, b"w", encode(STATUS))]


def test_a_shard_record_that_arrives_after_its_follower_left_shows_that_the_processor_routes():
    reader = StatusReader(SETTINGS)
    reader._followers.has_shard = True
    unfollow = reader._listen("w", lambda status: None)
    reader.expect(b"w", 9, names_shard=True)
    reader._dispatch(on(TOPICS.workflows))
    unfollow()
    reader._dispatch(on(TOPICS.status))
    assert not reader._followers.finds_unrouted(time.monotonic() + 3_600)


class BusyCluster:
    """During the first read, the status reaches `amends.workflows` and other records bury it on its shard."""

    def __init__(self, *args, **options):
        self.holder = TOPICS.status

    def release(self):
        pass

    def close(self):
        pass

    def partitions_of(self, topic):
        return 1

    def watermarks(self, tp):
        return 0, 1

    def ends(self, topic, partitions):
        return {TopicPartition(topic, 0): 1}

    def read(self, starts, ends, idle_max_ms):
        return self.read_since(TOPICS.workflows)

    def read_since(self, topic, *limits):
        holder, self.holder = self.holder, TOPICS.workflows
        return [on(topic)] if topic == holder else []


@pytest.mark.slow
def test_a_lookup_finds_a_status_that_moves_on_while_it_reads(monkeypatch):
    monkeypatch.setattr(kafka_ledger, "RecentReader", BusyCluster)
    monkeypatch.setattr("amends.kafka.admin.status_shards.readable_shards", lambda settings: 8)
    assert kafka_ledger.KafkaLedger(SETTINGS).last_status("w") == STATUS
