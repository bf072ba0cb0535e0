"""Fetches the records of archived runs from the ledger.

A run closes, and the store keeps only a summary with the offsets of its records. When an operator opens its page or a
late event arrives, the store reads those offsets from Kafka. That fails if Kafka is unreachable or has deleted the
records.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import batched
from typing import Protocol

from amends.console.store.database import StoreError
from amends.console.store.events import EventRow, portable_value
from amends.console.store.runs.summaries import ArchivedRun
from amends.console.views.replay import parse_event
from amends.kafka.errors import KafkaFault, RecordGone
from amends.kafka.records import Record

FETCHED_AT_ONCE = 200  # a PostgreSQL transaction must not stay idle for long
PREFETCHED_MAX_BYTES = 16 * 2**20
_NOT_KEPT = "The console keeps only a summary of a closed workflow, and reads its events from Kafka"
EXPIRED = f"{_NOT_KEPT}. They are older than the ledger's retention, so Kafka has deleted some or all of them."


class PayloadsUnavailableError(StoreError):
    """The events of a closed workflow cannot be fetched from Kafka. The message says why."""


class RecordsExpiredError(PayloadsUnavailableError):
    """Some records of an archived run are older than the ledger's retention."""


class RecordsLostError(PayloadsUnavailableError):
    """The ledger does not have a workflow's record at its offset, so trying again would not help."""


class LedgerSource(Protocol):
    """Reads the ledger by offset, from any thread. Both methods raise KafkaFault."""

    def oldest(self, partition: int) -> int:
        """Return the offset of a partition's oldest record."""

    def read(self, partition: int, offsets: Sequence[int]) -> list[Record]:
        """Return the records at these offsets, in order."""


class PrefetchedSource:
    """A `LedgerSource` that reads the records of many runs in one pass, for a caller that replays them one by one.

    Kafka answers each read with whole record batches, which are far larger than a run. Records that exceed the memory
    limit, or whose read fails, are read on demand, so an error reaches only the run that it concerns.
    """

    def __init__(self, source: LedgerSource, runs: Iterable[ArchivedRun]) -> None:
        self._source = source
        self._records: dict[tuple[int, int], Record] = {}
        size = 0
        with contextlib.suppress(PayloadsUnavailableError):
            for record, _, _ in Archive(source).fetch_records(runs):
                if (size := size + len(record.value or b"")) > PREFETCHED_MAX_BYTES:
                    break
                self._records[record.partition, record.offset] = record

    def oldest(self, partition: int) -> int:
        return self._source.oldest(partition)

    def read(self, partition: int, offsets: Sequence[int]) -> list[Record]:
        if all((partition, offset) in self._records for offset in offsets):
            return [self._records[partition, offset] for offset in offsets]
        return self._source.read(partition, offsets)


class Archive:
    """The archived runs as one query or transaction sees them. All methods raise PayloadsUnavailableError."""

    def __init__(self, source: LedgerSource | None) -> None:
        self._source = source
        self._oldest: dict[int, int] = {}

    def is_whole(self, run: ArchivedRun) -> bool:
        """Return whether Kafka still has all records of a run."""
        return min(run.contexts()) >= self._find_oldest(run.partition)

    def fetch(self, runs: Iterable[ArchivedRun]) -> Iterator[EventRow]:
        """Yield those records of the runs that Kafka still has, in the order of each partition."""
        return (_build_row(*each) for each in self.fetch_records(runs))

    def fetch_records(self, runs: Iterable[ArchivedRun]) -> Iterator[tuple[Record, ArchivedRun, str | None]]:
        """Yield the records of `fetch` undecoded, each with its run and its context."""
        wanted: defaultdict[int, dict[int, tuple[ArchivedRun, str | None]]] = defaultdict(dict)
        for run in runs:
            oldest = self._find_oldest(run.partition)
            wanted[run.partition] |= {at: (run, context) for at, context in run.contexts().items() if at >= oldest}
        for partition, owners in wanted.items():
            for offsets in batched(sorted(owners), FETCHED_AT_ONCE, strict=False):
                for record in self._read(partition, offsets):
                    yield record, *owners[record.offset]

    def _find_oldest(self, partition: int) -> int:
        if partition not in self._oldest:
            try:
                self._oldest[partition] = self._require_source().oldest(partition)
            except KafkaFault as error:
                raise _unreachable(error) from error
        return self._oldest[partition]

    def _read(self, partition: int, offsets: Sequence[int]) -> list[Record]:
        try:
            return self._require_source().read(partition, offsets)
        except RecordGone as error:
            raise _lost(error) from error
        except KafkaFault as error:
            raise _unreachable(error) from error

    def _require_source(self) -> LedgerSource:
        if self._source is None:
            raise _unreachable("no follower is running")
        return self._source


def _build_row(record: Record, run: ArchivedRun, context: str | None) -> EventRow:
    if record.key != run.workflow_id.encode():
        raise _lost(f"offset {record.offset} holds another workflow")
    event = parse_event(record)
    if event is None:  # runs with unreadable records are not archived, so its schema cannot be fetched now
        raise _unreachable(f"the record at offset {record.offset} cannot be decoded")
    return EventRow(
        workflow_id=run.workflow_id,
        offset=record.offset,
        run=run.run,
        at_ms=record.appended_at_ms,
        is_snapshot=False,
        context=context,
        value=portable_value(record, event),
    )


def _lost(why: object) -> RecordsLostError:
    return RecordsLostError(f"{_NOT_KEPT}. The ledger does not have all of them any more ({why}).")


def _unreachable(why: object) -> PayloadsUnavailableError:
    return PayloadsUnavailableError(f"{_NOT_KEPT}. That is not possible now ({why}). Try again when Kafka is back.")
