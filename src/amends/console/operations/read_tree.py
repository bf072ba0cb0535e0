"""Reads the ledger records of a workflow and its descendants, for a command that has no console to ask."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain

from amends.console.operations.read_topics import decode_ledger_entry, open_reader
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings
from amends.processors.model.idle_gaps import IDLE_GAP_MIN_MS
from amends.processors.transitions.child_side import looked_for_from_ms
from amends.schemas.facts import WorkflowEvent
from amends.schemas.keys import partition_for, record_key

SCANNED_MAX = 2_000_000


def read_tree(settings: KafkaSettings, workflow_id: str, started_at_ms: int) -> list[Record] | None:
    """Return the records in the order of each partition, or None if that needs too long a scan. Raises KafkaFault.

    Each generation costs one scan of its partitions, from the time at which the workflow started.
    """
    topic = settings.topics.ledger
    found = dict[tuple[int, int], Record]()
    scanned = 0
    seen = generation = {record_key(workflow_id)}
    with open_reader(settings) as reader:
        count = reader.partitions_of(topic)
        while generation:
            ends = reader.ends(topic, {partition_for(key, count) for key in generation})
            starts = {tp: reader.offset_at(tp, looked_for_from_ms(started_at_ms)) for tp in ends}
            scanned += sum(ends[tp] - starts[tp] for tp in ends)
            if scanned > SCANNED_MAX:
                return None
            children = set[bytes]()
            for record in _select(chain.from_iterable(reader.read(starts, ends)), generation):
                found[record.partition, record.offset] = record
                event = decode_ledger_entry(record).event if record.key in generation else None
                if isinstance(event, WorkflowEvent) and event.child_workflow_id and not event.detached:
                    children.add(record_key(event.child_workflow_id))
            seen, generation = seen | children, children - seen
    return [found[position] for position in sorted(found)]


def _select(records: Iterable[Record], keys: set[bytes]) -> Iterator[Record]:
    """Yield the records with these keys, and those around an idle gap, which decides whether a lease has expired."""
    last: dict[int, Record] = {}
    for record in records:
        before = last.get(record.partition, record)
        last[record.partition] = record
        if record.appended_at_ms - before.appended_at_ms >= IDLE_GAP_MIN_MS:
            yield from (before, record)
        elif record.key in keys:
            yield record
