"""Read the evidence for `offset_evidence.py`, and refuse a ledger whose offsets amends does not know.

On a sound ledger, a check reads the last few records of each partition and nothing else.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain

from amends.kafka.consume.offset_evidence import (
    Reference,
    Verdict,
    find_ledger_references,
    find_moved,
    find_output_references,
    judge,
    may_begin_run,
)
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import AccessRefused, KafkaFault, LedgerReplaced, RecordGone, TopicsWrong
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.keys import partition_for

logger = logging.getLogger(__name__)

# How many records of a partition are read at first, and in each further attempt to find evidence.
FIRST_RECORDS = 64
MORE_RECORDS = 2_048

STRIDE = 8
"""Each further attempt on the ledger begins this many times as far from its end."""
FETCH_WAIT_MS = 10
REQUEST_MS = 10_000
GUARD_REQUEST_MS = 3_000
VALID_S = 10.0

FindReferences = Callable[[Iterable[Record]], list[Reference]]

_WHAT_TO_DO = (
    "amends does not act on this ledger, because it could miss undos or repeat them. List the unfinished workflows "
    "with `amends ledger export`, and follow `amends docs operations/disaster-recovery`"
)


class OffsetCheck:
    """Checks ledger partitions over one connection.

    Its methods raise LedgerReplaced, or another KafkaFault if the evidence cannot be read.
    """

    def __init__(self, settings: KafkaSettings, reader: PartitionReader, deadline_ms: int = REQUEST_MS) -> None:
        self._ledger = settings.topics.ledger
        self.reader = reader
        self._deadline_ms = deadline_ms

    def require_own_offsets(self, partitions: Iterable[int]) -> None:
        """Check that the newest workflows begin where their own events say, which they do not in a mirror."""
        bounds = self._find_bounds(self._ledger, partitions)
        back = FIRST_RECORDS
        while bounds:
            for tp, records in self._read(bounds, back).items():
                verdict = self._judge(tp.partition, find_ledger_references(records))
                begin, end = bounds[tp]
                # The first sample may be too short to show the sound runs before a few imported ones.
                is_settled = verdict is not None and (verdict.broken is None or back > FIRST_RECORDS)
                if is_settled or end - back <= begin:
                    del bounds[tp]
                    self._refuse(verdict, tp.partition, "its own events")
            back = max(MORE_RECORDS, back * STRIDE)

    def require_described_by(self, topic: str, partitions: Iterable[int], find: FindReferences) -> None:
        """Check that the newest records of `topic` describe this ledger, which they do not if it was created again."""
        bounds = self._find_bounds(topic, partitions)
        for back in (FIRST_RECORDS, MORE_RECORDS):  # always up to the end, so that no tombstone is missed
            for tp, records in self._read(bounds, back).items():
                verdict = self._judge(tp.partition, find(records))
                if back == MORE_RECORDS or (verdict is not None and verdict.broken is None):
                    del bounds[tp]
                    self._refuse(verdict, tp.partition, f"the topic {topic}")

    def require_same_partitions(self, topic: str, find: FindReferences) -> None:
        """Check that added partitions have moved no workflow in a processors' `topic` away from its records.

        Once the last partition has a record, this reads nothing. Until then, either the topic is new and small, or
        partitions were added.

        Only recent workflows show a move, and it can take five minutes to notice one. Producers other than
        amends' agents do not check. Older workflows that have moved can no longer be rewound.
        """
        count = self.reader.partitions_of(topic, self._deadline_ms)
        if any(self.reader.ends(topic, [count - 1], self._deadline_ms).values()):
            return
        placed: dict[bytes, int] = {}
        bounds = self._find_bounds(topic, range(count))
        samples = self._read(bounds, MORE_RECORDS)  # one read covers a new topic, for which an agent is waiting
        for tp, (begin, end) in bounds.items():
            records: Iterable[Record] = samples[tp]
            if end - begin > MORE_RECORDS:
                records = chain.from_iterable(self.reader.read({tp: begin}, {tp: end}, idle_max_ms=self._deadline_ms))
            placed |= {reference.key: tp.partition for reference in find(records)}
        if (key := find_moved(placed, count)) is not None:
            raise LedgerReplaced(
                f"partitions were added to amends' topics: workflow {key.decode(errors='replace')!r} was recorded in "
                f"partition {placed[key]}, but with {count} partitions it belongs in {partition_for(key, count)}. "
                f"{_WHAT_TO_DO}#after-partitions-were-added"
            )

    def require_references(self, partition: int, references: Sequence[Reference], source: str) -> bool:
        """Check references from `source`, and return whether they were enough to confirm the ledger."""
        verdict = self._judge(partition, references)
        self._refuse(verdict, partition, source)
        return verdict is not None

    def _find_bounds(self, topic: str, partitions: Iterable[int]) -> dict[TopicPartition, tuple[int, int]]:
        ends = self.reader.ends(topic, partitions, self._deadline_ms)
        begins = self.reader.beginnings([tp for tp, end in ends.items() if end], self._deadline_ms)
        return {tp: (begin, ends[tp]) for tp, begin in begins.items() if begin < ends[tp]}

    def _read(self, bounds: Mapping[TopicPartition, tuple[int, int]], back: int) -> dict[TopicPartition, list[Record]]:
        """Read a sample of each partition that starts `back` records before its end, or at its beginning."""
        starts = {tp: max(begin, end - back) for tp, (begin, end) in bounds.items()}
        ends = {tp: min(bounds[tp][1], start + MORE_RECORDS) for tp, start in starts.items()}
        found: dict[TopicPartition, list[Record]] = {tp: [] for tp in bounds}
        try:
            for batch in self.reader.read(starts, ends, idle_max_ms=self._deadline_ms) if bounds else ():
                for record in batch:
                    found[TopicPartition(record.topic, record.partition)].append(record)
        except RecordGone:  # retention has just deleted the oldest records
            begins = self.reader.beginnings(bounds, self._deadline_ms)
            if all(begins[tp] <= start for tp, start in starts.items()):
                raise
            return self._read({tp: (begins[tp], end) for tp, (_, end) in bounds.items()}, back)
        return found

    def _judge(self, partition: int, references: Sequence[Reference]) -> Verdict | None:
        return judge(references, partial(self._holds, TopicPartition(self._ledger, partition), {}))

    def _holds(
        self, tp: TopicPartition, known: dict[TopicPartition, tuple[int, int]], reference: Reference
    ) -> bool | None:
        if tp not in known:  # only now, because the ledger grows while its references are being read
            known[tp] = self.reader.watermarks(tp, self._deadline_ms)
        begin, end = known[tp]
        offset = reference.offset
        if offset < begin:
            return None
        if offset >= end:
            return False
        with contextlib.suppress(RecordGone):
            batches = list(self.reader.read({tp: offset}, {tp: offset + 1}, idle_max_ms=self._deadline_ms))
            if batches:  # there is none at a transaction marker
                return may_begin_run(batches[0][0], reference.key)
        return None

    def _refuse(self, verdict: Verdict | None, partition: int, source: str) -> None:
        if verdict is None or (broken := verdict.broken) is None:
            return
        if broken.found_at is None:
            where = "is not there"
            cause = "was deleted and created again, has lost records, or is a mirror"
        else:
            where = f"is at offset {broken.found_at}"
            cause = "is a copy with other offsets, such as MirrorMaker makes"
        raise LedgerReplaced(
            f"the offsets of {self._ledger} are not the ones that amends recorded: workflow "
            f"{broken.key.decode(errors='replace')!r} started at offset {broken.offset} of partition {partition} "
            f"according to {source}, but its start {where}. The topic {cause}. {_WHAT_TO_DO}"
        )


@contextlib.contextmanager
def open_offset_check(settings: KafkaSettings) -> Iterator[OffsetCheck]:
    """Open a check with a connection of its own."""
    with PartitionReader(settings, fetch_wait_ms=FETCH_WAIT_MS) as reader:
        yield OffsetCheck(settings, reader)


def require_known_offsets(
    settings: KafkaSettings, partitions: Iterable[int] | None = None, deadline_ms: int = REQUEST_MS
) -> None:
    """Check ledger partitions, by default all, against their own events and against the workflows' status records.

    A topic that is missing or may not be read gives no evidence.

    Raises:
        LedgerReplaced: The offsets are not the known ones.
        KafkaFault: The evidence cannot be read.
    """
    topics = settings.topics
    with (
        PartitionReader(settings, fetch_wait_ms=FETCH_WAIT_MS) as reader,
        contextlib.suppress(AccessRefused, TopicsWrong),
    ):
        check = OffsetCheck(settings, reader, deadline_ms)
        wanted = list(range(reader.partitions_of(topics.ledger, deadline_ms)) if partitions is None else partitions)
        check.require_own_offsets(wanted)
        check.require_same_partitions(topics.workflows, find_output_references)
        count = reader.partitions_of(topics.workflows, deadline_ms)
        check.require_described_by(topics.workflows, [p for p in wanted if p < count], find_output_references)


class OffsetGuard:
    """Calls `require_known_offsets` for components that run no undos, and keeps each answer for `VALID_S`.

    A check that cannot be made refuses nothing, so that an unreachable broker does not lock operators out. Thread-safe.

    Args:
        passed_s: How long to keep the answer that the offsets are the known ones.
    """

    def __init__(self, settings: KafkaSettings, passed_s: float = VALID_S) -> None:
        self._settings = settings
        self._passed_s = passed_s
        self._lock = threading.Lock()
        self._answers: dict[int | None, tuple[float, int, str]] = {}

    def find_problem(self, partition: int | None = None, interruptions: int = 0) -> str:
        """Return why one partition, or any, is refused, or "" if none is. Blocks.

        An answer is not reused once the caller's count of lost connections, `interruptions`, has changed.
        """
        with self._lock:
            valid_until, as_of, problem = self._answers.get(partition, (float("-inf"), 0, ""))
            if time.monotonic() >= valid_until or as_of != interruptions:
                valid_s = VALID_S
                try:
                    require_known_offsets(self._settings, None if partition is None else [partition], GUARD_REQUEST_MS)
                    problem = ""
                    valid_s = self._passed_s
                except LedgerReplaced as replaced:
                    problem = str(replaced)
                except KafkaFault as fault:  # the last answer remains
                    logger.debug("the ledger's offsets cannot be checked: %s", fault)
                self._answers[partition] = time.monotonic() + valid_s, interruptions, problem
            return problem
