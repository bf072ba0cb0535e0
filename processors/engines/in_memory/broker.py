"""An in-memory stand-in for Kafka, with an injected clock and transactions that fence replaced owners."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from amends.processors.model.messages import OutputRecord
from amends.processors.runtime.interfaces import CheckpointRefusedError
from amends.schemas.keys import partition_for


class StoredRecord(NamedTuple):
    """A record in an in-memory topic."""

    topic: str
    partition: int
    offset: int
    appended_at_ms: int
    key: bytes | None
    value: bytes | None
    headers: Sequence[tuple[str, bytes]] = ()


@dataclass(slots=True)
class Log:
    """One partition of a topic."""

    records: list[StoredRecord] = field(default_factory=list)
    start: int = 0
    """The oldest retained offset."""
    end: int = 0
    """The offset of the next record."""

    def next_from(self, offset: int) -> StoredRecord | None:
        """Return the first retained record at or after `offset`, or None."""
        if offset >= self.end:
            return None
        at = self.index_of(offset)
        return self.records[at] if at < len(self.records) else None

    def index_of(self, offset: int) -> int:
        """Return the index in `records` of the first record at or after `offset`."""
        if len(self.records) == self.end - self.start:  # no gaps, so the offset gives the index
            return max(0, offset - self.start)
        return bisect_left(self.records, offset, key=lambda record: record.offset)


class MemoryBroker:
    """A broker whose topics are created on first use, each with `partitions` partitions.

    `now_ms` supplies the append times. Records are readable at once, and transactions are atomic. A transactional id
    belongs to the last caller of `initialise`.
    """

    def __init__(self, partitions: int, now_ms: Callable[[], int]) -> None:
        self.partitions = partitions
        self.partition_counts: dict[str, int] = {}
        """The topics that have another number of partitions."""
        self.listeners: dict[str, list[Callable[[StoredRecord], None]]] = {}
        """Callbacks by topic, called with each appended record."""
        self._now_ms = now_ms
        self._logs: dict[tuple[str, int], Log] = {}
        self._committed: dict[tuple[str, str, int], int] = {}
        self._epochs: dict[str, int] = {}

    def append(
        self,
        topic: str,
        *,
        key: bytes | None,
        value: bytes | None,
        partition: int | None = None,
        headers: Iterable[tuple[str, bytes]] = (),
    ) -> StoredRecord:
        """Append a record and return it as stored. The key determines the partition unless one is given."""
        count = self.partition_counts.get(topic, self.partitions)
        chosen = partition_for(key or b"", count) if partition is None else partition
        if not 0 <= chosen < count:
            raise ValueError(f"{topic} has partitions 0 to {count - 1}, not {chosen}")
        log = self.log(topic, chosen)
        stored = StoredRecord(topic, chosen, log.end, self._now_ms(), key, value, tuple(headers))
        log.records.append(stored)
        log.end += 1
        for listener in self.listeners.get(topic, ()):
            listener(stored)
        return stored

    def read(
        self, topic: str, partition: int, from_offset: int = 0, records_max: int | None = None
    ) -> list[StoredRecord]:
        """Return the retained records from `from_offset` on, in order."""
        log = self.log(topic, partition)
        first = log.index_of(from_offset)
        return log.records[first:] if records_max is None else log.records[first : first + records_max]

    def start(self, topic: str, partition: int) -> int:
        """Return the oldest retained offset."""
        return self.log(topic, partition).start

    def end(self, topic: str, partition: int) -> int:
        """Return the offset of the next record."""
        return self.log(topic, partition).end

    def offset_at(self, topic: str, partition: int, at_ms: int) -> int:
        """Return the offset of the first record appended at or after `at_ms`, or the end offset if there is none."""
        log = self.log(topic, partition)
        return next((r.offset for r in log.records if r.appended_at_ms >= at_ms), log.end)

    def topics(self) -> list[str]:
        return sorted({topic for topic, _ in self._logs})

    def forget(self, topic: str, partition: int, before_offset: int) -> None:
        """Simulate retention by deleting the records before `before_offset`."""
        log = self.log(topic, partition)
        log.start = min(max(log.start, before_offset), log.end)
        log.records = [record for record in log.records if record.offset >= log.start]

    def compact(self, topic: str) -> None:
        """Keep only the last record of each key. Tombstones are kept, as a real broker keeps them for a day."""
        for (name, _), log in self._logs.items():
            if name == topic:
                last = {record.key: record.offset for record in log.records}
                log.records = [record for record in log.records if last[record.key] == record.offset]

    # --- transactions -----------------------------------------------------------------------------------------------

    def initialise(self, transactional_id: str) -> int:
        """Make the caller the owner of `transactional_id`, and return the epoch to pass to `commit`."""
        self._epochs[transactional_id] = self._epochs.get(transactional_id, -1) + 1
        return self._epochs[transactional_id]

    def commit(
        self,
        transactional_id: str,
        epoch: int,
        records: Iterable[OutputRecord],
        group: str,
        offsets: Mapping[tuple[str, int], int],
    ) -> None:
        """Atomically append `records` and commit `offsets` for `group`.

        Raises:
            CheckpointRefusedError: `transactional_id` has a later owner.
        """
        if self._epochs.get(transactional_id) != epoch:
            raise CheckpointRefusedError(f"{transactional_id} has a later owner")
        for record in records:
            self.append(
                record.topic, key=record.key, value=record.value, partition=record.partition, headers=record.headers
            )
        for (topic, partition), offset in offsets.items():
            self._committed[group, topic, partition] = offset

    def committed(self, group: str, topic: str, partition: int) -> int | None:
        return self._committed.get((group, topic, partition))

    def log(self, topic: str, partition: int) -> Log:
        """Return a partition's log, creating it on first use."""
        log = self._logs.get((topic, partition))
        if log is None:
            log = self._logs[topic, partition] = Log()
        return log
