"""Measure how long a processor takes to restore a large state from its changelog on Apache Kafka.

python -m bench restore [--steps 1000000] [--times 3] [--partitions 8] [--json FILE]

A processor is started first with an empty changelog, and then with one that holds open workflows of three steps each.
Each start is timed until every partition has answered a new workflow, and the difference is the restore time. Finally
one of the restored workflows is failed, to check that its rollback starts.

The time depends on the machine, so its target is a ratio to a bare Kafka client in Python that reads the same changelog
into a dict, just before each start.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition

from amends.kafka.records import Outgoing
from amends.kafka.settings import KafkaSettings
from amends.processors.model.config import PartitionConfig
from amends.processors.state_machine.partition import Partition
from amends.processors.store import changelog
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for
from amends.schemas.serialization.codec import encode
from bench.alone import Entry
from bench.drain import STEPS, begun, write, write_records
from bench.environment import bench_environment, measure
from bench.processes import cpu_s, memory_mb
from bench.report import Figures, met, percentile
from bench.takeover import NAMES, FailoverRig, open_failover_rig

NAME = "open-{:012}"
TARGET_RATIO = 5
"""The restore's time, divided by that of a bare read."""
TARGET_MB = 800
"""For one million steps."""


def changelog_of(workflows: int, topic: str, partitions: int) -> Iterator[Outgoing]:
    """Yield changelog records for `workflows` open workflows, by copying the state of one under different ids."""
    model, state_machine = NAME.format(0).encode(), Partition(0, PartitionConfig())
    for offset, event in enumerate(begun(model.decode())):
        state_machine.apply_record(Entry(offset, time.time_ns() // 1_000_000, model, encode(event)))
    kept = [(key, value) for key, value in state_machine.changes() if value is not None]
    for key, value in kept:
        if key.startswith(changelog.CONTRACT_PREFIX):
            yield from (Outgoing(topic, key, value, partition) for partition in range(partitions))
    for number in range(workflows):
        name = NAME.format(number).encode()
        partition = partition_for(name, partitions)
        for key, value in kept:
            if key.startswith(model):
                yield Outgoing(topic, key.replace(model, name), value.replace(model, name), partition)


def time_bare_read_s(settings: KafkaSettings) -> float:
    """Return how long the Kafka client alone takes to read the changelog into a dict."""
    options = {
        "bootstrap.servers": settings.bootstrap_servers,
        "group.id": "bare-read",
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        # With the defaults, the client would mostly wait.
        "fetch.queue.backoff.ms": 1,
        "fetch.wait.max.ms": 10,
    }
    topic = settings.topics.changelog()
    unread = set(range(settings.partitions))
    state = {}
    with closing(Consumer(options)) as consumer:
        consumer.list_topics(topic, timeout=60)  # connects before the clock starts
        began = time.monotonic()
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in unread])
        while unread:
            for message in consumer.consume(1_000, timeout=0.01):
                error = message.error()
                if error is None:
                    state[message.key()] = message.value()
                elif error.code() == KafkaError._PARTITION_EOF:
                    unread.discard(message.partition())
                else:
                    raise KafkaException(error)
        return time.monotonic() - began


def restarted(stand: FailoverRig, settings: KafkaSettings, times: int) -> Figures:
    """Restart the processor `times` times. Return the median time, CPU and memory that it needed to answer."""
    rows = []
    for _ in range(times):
        stand.end(NAMES[0])
        bare_s = time_bare_read_s(settings)
        at_s = time.time()
        stand.start(NAMES[0])
        took_s, pid = stand.answered_ms() / 1_000 - at_s, stand.running[NAMES[0]].pid
        rows.append({"s": took_s, "bare_s": bare_s, "cpu_s": cpu_s(pid), "mb": memory_mb(pid)})
        print(f"  answers after {took_s:.1f} s; a bare read takes {bare_s:.1f} s", flush=True)
    return {name: percentile([row[name] for row in rows], 0.5) for name in rows[0]}


def run(options: argparse.Namespace) -> Figures:
    workflows = -(-options.steps // STEPS)
    last = NAME.format(workflows - 1)
    with bench_environment("restore", options.partitions) as here, open_failover_rig(here) as stand:
        topics = here.settings.topics
        stand.start(NAMES[0])
        for _ in begun(last):  # advance the ledger past the offsets that the state refers to
            stand.answered_ms()
        empty = restarted(stand, here.settings, options.times)
        write_records(stand.publisher, changelog_of(workflows, topics.changelog(), options.partitions))
        full = restarted(stand, here.settings, options.times)
        write(stand.publisher, topics.ledger, [WorkflowEvent(last, 0, WorkflowStatus.FAILED)])
        stand.published_ms({last}, Phase.TURNED)
    return {"steps": workflows * STEPS, "records": workflows * (STEPS + 1), "empty": empty, "full": full}


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench restore", description=__doc__)
    parser.add_argument("--steps", type=int, default=1_000_000)
    parser.add_argument("--times", type=int, default=3)
    _, found = measure(parser, arguments, run)
    added = {name: found["full"][name] - found["empty"][name] for name in found["full"]}
    print(
        f"{found['steps']:,} steps in {found['records']:,} records took {added['s']:.1f} s, "
        f"with {added['cpu_s']:.1f} s of CPU: ratio to a bare read {met(added['s'] / added['bare_s'], TARGET_RATIO)} · "
        f"MB {met(found['full']['mb'], TARGET_MB)}"
    )
    return 0
