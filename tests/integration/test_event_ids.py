"""CloudEvents identify each event that agents write, even if the agents have the same pid, as containers do."""

import pytest
from confluent_kafka import Consumer, TopicPartition

from amends.kafka import KafkaSettings
from amends.kafka.admin.topics import create_topics
from amends.producers import ProducerSettings, workflow
from amends.producers.execution.kafka_ledger import kafka_runtime


@pytest.mark.kafka
def test_agents_with_the_same_pid_write_distinct_event_ids(kafka, topic_prefix):
    settings = KafkaSettings(
        bootstrap_servers=kafka.bootstrap_servers, topic_prefix=topic_prefix, partitions=1, replication_factor=1
    )
    create_topics(settings)
    for name in ("ada", "bob"):
        runtime = kafka_runtime(settings, ProducerSettings())
        with workflow(name, on_existing="refuse", runtime=runtime) as wf:  # it needs no processor
            wf.leave_open("1h")
        runtime.close()

    consumer = Consumer({"bootstrap.servers": kafka.bootstrap_servers, "group.id": topic_prefix})
    try:
        start = TopicPartition(settings.topics.ledger, 0, 0)
        consumer.assign([start])
        records = [consumer.poll(60) for _ in range(consumer.get_watermark_offsets(start, 60)[1])]
    finally:
        consumer.close()
    assert {record.key() for record in records} == {b"ada", b"bob"}
    headers = [dict(record.headers()) for record in records]
    assert len({(each["ce_source"], each["ce_id"]) for each in headers}) == len(records)
