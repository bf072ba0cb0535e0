"""A one-partition ledger in memory, which the real state machine reads as it is written."""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import cast

from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import Headers, OutputRecord
from amends.processors.state_machine.partition import Partition
from amends.producers.extension.model import Acknowledged, History, Listener
from amends.schemas.commands import Command, Incident, StatusRecord
from amends.schemas.facts import LedgerEvent
from amends.schemas.rules.lookups import LOOKUP_KEY, Lookup, ranges_to_read
from amends.schemas.serialization.codec import decode, encode
from amends.schemas.topics import Topics
from amends.testing._clock import SkippingClock

_EVICT_EVERY_MS = 60_000


@dataclass(frozen=True, slots=True)
class Record:
    """A ledger record, with its decoded event."""

    offset: int
    appended_at_ms: int
    key: bytes
    value: bytes
    event: LedgerEvent
    headers: Headers = ()


class _EveryLane(frozenset[str]):
    def __contains__(self, lane: object) -> bool:
        return True


def take_outputs(
    partition: Partition, records: Sequence[Record], now_ms: int
) -> Iterator[StatusRecord | Incident | Command | LedgerEvent | OutputRecord]:
    """Serve the partition's replays from `records`, as an engine does, and yield its decoded outputs.

    Events for the ledger come last, because appending them produces newer outputs.
    """
    while (replay := partition.next_replay()) is not None:
        replay.begins_at(0)
        for first, last in ranges_to_read(replay.from_offset, replay.to_offset, replay.skips):
            for record in records[first : last + 1]:
                replay.take(record)
        partition.finish_replay(replay)
    events: list[LedgerEvent] = []
    for output in partition.outputs(now_ms):
        if output.topic == Topics().status:  # the answer to a lookup
            yield output
            continue
        sent = None if output.value is None else decode(output.value)
        if isinstance(sent, StatusRecord | Incident | Command):
            yield sent
        elif sent is not None and output.topic == Topics().ledger:
            events.append(cast("LedgerEvent", sent))
    yield from events


class Processor:
    """Applies each event, and delivers what follows from it, before the write returns. Thread-safe.

    Attributes:
        on_command: Receives each command for a compensator. It must not block.
    """

    def __init__(self, clock: SkippingClock) -> None:
        self.on_command: Callable[[Command], None] = lambda _: None
        self._clock = clock
        self._partition = Partition(0, PartitionConfig(lanes=_EveryLane(), status_shards=1))
        self._answers: list[OutputRecord] = []
        self._evicted_at_ms = clock.wall_ms()
        self._lock = threading.RLock()
        self._records: list[Record] = []
        self._statuses: dict[str, StatusRecord] = {}
        self._incidents: dict[str, Incident] = {}
        self._listeners: dict[str, list[Listener]] = defaultdict(list)

    def append(self, event: LedgerEvent, key: bytes | None = None) -> Acknowledged:
        """Write an event, by default under its workflow's id. It is encoded and decoded as it is on Kafka."""
        value = encode(event)
        with self._lock:
            key = key or event.workflow_id.encode() or LOOKUP_KEY
            read = cast("LedgerEvent", decode(value))
            record = Record(len(self._records), self._clock.wall_ms(), key, value, read)
            self._records.append(record)
            self._partition.apply_record(record)
            self._deliver()
        return Acknowledged(record.offset, record.appended_at_ms)

    def tick(self) -> None:
        """Do what has become due since the last event."""
        with self._lock:
            for timeout in self._partition.timeouts(self._clock.wall_ms()):
                self.append(cast("LedgerEvent", decode(timeout.value)))
            self._deliver()

    def _deliver(self) -> None:
        for sent in take_outputs(self._partition, self._records, self._clock.wall_ms()):
            if isinstance(sent, StatusRecord):
                self._statuses[sent.workflow_id] = sent
                for listener in tuple(self._listeners[sent.workflow_id]):
                    listener(sent)
            elif isinstance(sent, Incident):
                self._incidents[sent.incident_id] = sent
            elif isinstance(sent, Command):
                self.on_command(sent)
            elif isinstance(sent, OutputRecord):
                self._answers.append(sent)
            else:
                self.append(sent)

    def follow(self, workflow_id: str, listener: Listener) -> Callable[[], None]:
        """Subscribe to a workflow's status records, and return a function that unsubscribes."""
        with self._lock:
            self._listeners[workflow_id].append(listener)

        def unfollow() -> None:
            with self._lock:
                if listener in self._listeners[workflow_id]:
                    self._listeners[workflow_id].remove(listener)

        return unfollow

    def next_due_ms(self) -> int | None:
        """Return when `tick` next has work, or None if never."""
        with self._lock:
            return self._partition.next_due_ms()

    def lease_ms(self, workflow_id: str) -> int | None:
        """Return the workflow's current lease, or None if it has been evicted."""
        with self._lock:
            held = self._partition.workflow(workflow_id)
            return None if held is None else held.header.lease.duration_ms

    def ask(self, lookup: Lookup) -> OutputRecord:
        """Write a lookup, and return the processor's answer."""
        with self._lock:
            if self._clock.wall_ms() > self._evicted_at_ms + _EVICT_EVERY_MS:
                self._evicted_at_ms = self._clock.wall_ms()
                # In production, other records have caused evictions by now. No shard takes its answer.
                self.append(Lookup("", 1, "idle").as_event(0))
                self._partition.changes()  # a checkpoint expires the threads
            self.append(lookup.as_event(self._clock.wall_ms()))
            return self._answers.pop()

    def event(self, offset: int) -> LedgerEvent:
        return self._records[offset].event

    def records(self, workflow_id: str | None = None) -> list[Record]:
        with self._lock:
            events = (each for each in self._records if each.key != LOOKUP_KEY)
            return [each for each in events if workflow_id in (None, each.event.workflow_id)]

    def history(self, workflow_id: str, from_offset: int, to_offset: int) -> History:
        """Return a workflow's events in an inclusive offset range."""
        with self._lock:
            records = self._records[max(0, from_offset) : to_offset + 1]
        return tuple((each.offset, each.event) for each in records if each.event.workflow_id == workflow_id)

    def statuses(self) -> dict[str, StatusRecord]:
        """Return the latest status record of each workflow id."""
        with self._lock:
            return dict(self._statuses)

    def incidents(self) -> list[Incident]:
        """Return the latest version of each incident, oldest incident first."""
        with self._lock:
            return list(self._incidents.values())
