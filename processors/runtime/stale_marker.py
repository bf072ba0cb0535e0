"""Detect an abandoned changelog: one whose engine has since been replaced by the other engine.

A record with the key `ABANDONED_KEY` marks each partition as abandoned. A rebuild deletes the marker with the
partition's first checkpoint.

- With the transactional engine, that checkpoint is atomic, so any record after the marker means that it was deleted.
- With Faust, the deletion counts only once a commit marker follows. A process that dies earlier leaves the marker in
  force, followed by a partial checkpoint of any length. The search therefore reads ever longer tails of the partition
  until it finds either marker.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import Record, TopicPartition
from amends.processors.store.commit_markers import ABANDONED_KEY, COMMIT_MARKER_KEY, StateVersion, read_stamp
from amends.schemas.topics import FAUST

FIRST_TAIL_OFFSETS = 256
"""Number of offsets at the end of each partition that are read first."""
TAIL_GROWTH_FACTOR = 8
"""Factor by which the tail grows if it is inconclusive."""


def is_changelog_abandoned(reader: PartitionReader, topic: str, engine: str) -> bool:
    """Return whether any partition of `engine`'s changelog is marked as abandoned. Raises KafkaFault."""
    ends = reader.ends(topic, range(reader.partitions_of(topic)))
    open_ends = {tp: (reader.watermarks(tp)[0], end) for tp, end in ends.items()}
    tail_offsets = FIRST_TAIL_OFFSETS
    while open_ends:
        starts = {tp: max(first, end - tail_offsets) for tp, (first, end) in open_ends.items() if first < end}
        tails: dict[TopicPartition, list[Record]] = {tp: [] for tp in open_ends}
        for batch in reader.read(starts, {tp: ends[tp] for tp in starts}):
            for record in batch:
                tails[TopicPartition(record.topic, record.partition)].append(record)
        for tp, tail in tails.items():
            abandoned = tail_shows_abandoned(tail, engine, is_all=open_ends[tp][0] >= starts.get(tp, 0))
            if abandoned:
                return True
            if abandoned is False:
                del open_ends[tp]
        tail_offsets *= TAIL_GROWTH_FACTOR
    return False


def tail_shows_abandoned(tail: Iterable[Record], engine: str, *, is_all: bool) -> bool | None:
    """Return whether a partition's last records show that it is abandoned, or None if they are inconclusive.

    Args:
        is_all: `tail` is the whole partition.
    """
    left: bool | None = None
    dropped: StateVersion | None = None  # version of the marker's tombstone, while that is uncommitted
    for record in tail:
        if record.key == ABANDONED_KEY and record.value is not None:
            left = True
            dropped = None
        elif engine != FAUST:
            left = False
        elif record.key == ABANDONED_KEY:
            dropped = _version_of(record)
        elif record.key == COMMIT_MARKER_KEY and left is not True and dropped is None:
            left = False
        elif record.key == COMMIT_MARKER_KEY and dropped is not None and (_version_of(record) or dropped) >= dropped:
            left = False
            dropped = None
    if left is None and dropped is not None:
        return True  # compaction has removed the marker, but its deletion was never committed
    return left if left is not None or not is_all else False


def _version_of(record: Record) -> StateVersion | None:
    try:
        return read_stamp(record.headers).version
    except ValueError:  # written by another program
        return None
