"""How consoles on one PostgreSQL database divide a burst of job H, and their CPU time against a processor's."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from dataclasses import replace

from confluent_kafka import Producer

from amends.console.store import Store
from amends.console.views.read_model import CLOSED_PHASES
from amends.kafka.records import TopicPartition
from amends.local.servers.postgres import start_postgres
from amends.schemas.facts import UNKNOWN_OFFSET, StepEvent, UndoEvent, WorkflowEvent
from amends.schemas.serialization.codec import decode, encode
from bench import recovery
from bench.environment import BenchEnvironment, bench_environment
from bench.processes import cpu_s
from bench.report import Figures
from bench.scale import read_model
from bench.scale.in_process import Records, in_own_process

WITHIN_S = 240


def run(partitions: int) -> Figures:
    """Measure one console beside a processor, then start a second and measure both."""
    figures, job = {}, in_own_process(read_model.run_job)
    with contextlib.ExitStack() as stack:
        postgres = start_postgres()
        stack.callback(postgres.stop)
        found = stack.enter_context(bench_environment("consoles", partitions))
        store = stack.enter_context(contextlib.closing(Store(postgres.url(), found.settings.topics)))
        parts = [found.parts.amends("processor", "processor")]
        for count, name in enumerate(("one", "two"), 1):
            parts.append(
                found.parts.amends(name, "console", "--development", "--port", "0", "--database", postgres.url())
            )
            _await(lambda: "reads the partitions" in parts[-1].log_tail(20), "the console did not join its group")
            _ingest(found, store, _rename(job[:1], f"warm-up-{name}"))
            events = _rename(job, name)
            before = [cpu_s(part.pid) for part in parts]
            _ingest(found, store, events)
            spent = [1e6 * (cpu_s(part.pid) - began) / len(events) for part, began in zip(parts, before, strict=True)]
            if sum(store.totals().workflows_closed.values()) != count * read_model.WORKFLOWS:
                raise SystemExit(f"the consoles have not counted each workflow once: {store.totals()}")
            figures[name] = {"processor_us": spent[0], "consoles_us": spent[1:]}
    return figures


def _rename(job: Records, mark: str) -> Records:
    """Return the events under other workflow ids, and without the offsets that they had in one partition."""
    events = []
    for _, value in job:
        event = decode(value)
        assert isinstance(event, (StepEvent, UndoEvent, WorkflowEvent))
        name = f"{mark}-{event.workflow_id}"
        events.append((name.encode(), encode(replace(event, workflow_id=name, workflow_offset=UNKNOWN_OFFSET))))
    return events


def _ingest(found: BenchEnvironment, store: Store, events: Records) -> None:
    """Write events as fast as possible, and wait until the database has them and the processor's status records."""
    options = {"partitioner": "murmur2_random", "enable.idempotence": True}  # a retry must not reorder the events
    producer = Producer({"bootstrap.servers": found.settings.bootstrap_servers, **options})
    for key, value in events:
        producer.produce(found.settings.topics.ledger, value, key)
    if producer.flush(WITHIN_S):
        raise SystemExit(f"Kafka did not take all events within {WITHIN_S} s")
    last = {key.decode() for key, _ in events[-200:]}  # enough to include every partition
    is_whole = len(events) > 1

    def is_done() -> bool:
        statuses = (store.status(name) for name in last)
        if not all(status is not None and (status.phase in CLOSED_PHASES or not is_whole) for status in statuses):
            return False
        positions, topic = store.positions(), found.settings.topics.ledger
        return all(positions.get(TopicPartition(topic, p), 0) >= end for p, end in enumerate(ends))

    ends = recovery.ends_of(found.settings)
    _await(is_done, "the consoles did not catch up")


def _await(condition: Callable[[], bool], failure: str) -> None:
    until = time.monotonic() + WITHIN_S
    while not condition():
        if time.monotonic() > until:
            raise SystemExit(f"{failure} within {WITHIN_S} s")
        time.sleep(0.3)


def describe(figures: Figures) -> list[str]:
    lines = []
    for name, each in figures.items():
        total_us = sum(each["consoles_us"])
        shares = " and ".join(f"{spent / total_us:.0%}" for spent in each["consoles_us"])
        lines.append(
            f"{name} console(s): {total_us:.0f} µs of CPU per event ({shares}); "
            f"{each['processor_us'] / total_us:.2f} times a processor's speed"
        )
    return lines
