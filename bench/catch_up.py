"""Wait until the processor has started and has read the whole ledger."""

from __future__ import annotations

import time
import uuid

from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.produce.publisher import Publisher
from amends.kafka.settings import KafkaSettings
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for, record_key
from bench.drain import write

WITHIN_S = 300


def await_processor(settings: KafkaSettings) -> None:
    """Write an empty workflow to each partition, and wait for their status records.

    An agent cannot do this, because it gives up on a processor that is far behind.
    """
    markers: dict[int, str] = {}
    while len(markers) < settings.partitions:
        id = f"marker-{uuid.uuid4().hex}"
        markers[partition_for(record_key(id), settings.partitions)] = id
    statuses = (WorkflowStatus.STARTED, WorkflowStatus.SUCCEEDED)
    events = [WorkflowEvent(id, 0, status, "marker", lease_ms=30_000) for id in markers.values() for status in statuses]
    unanswered = {record_key(id) for id in markers.values()}
    until = time.monotonic() + WITHIN_S
    with PartitionReader(settings) as reader, Publisher(settings) as publisher:
        ends = reader.ends(settings.topics.workflows, markers)
        write(publisher, settings.topics.ledger, events)
        while unanswered:
            if time.monotonic() > until:
                raise SystemExit(f"the processor has not caught up within {WITHIN_S} s")
            time.sleep(0.2)
            starts, ends = ends, reader.ends(settings.topics.workflows, markers)
            unanswered -= {record.key for batch in reader.read(starts, ends) for record in batch}
