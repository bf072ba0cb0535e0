"""Check that the ledger has the offsets that a lane's commands refer to, before the first of them runs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from amends.kafka.consume.offset_check import open_offset_check
from amends.kafka.consume.offset_evidence import find_output_references
from amends.kafka.errors import LedgerReplaced
from amends.kafka.records import Record
from amends.kafka.settings import KafkaSettings


class LaneCheck:
    """The checks that the newly assigned partitions of the lane `topic` still need. Use it from the lane's thread.

    The ownership check reads the ledger after a command's `as_of`. On another ledger it would miss the attempt that has
    already run, and the idempotency registry would not prevent a second one, because it is never trusted for that.
    """

    def __init__(self, kafka: KafkaSettings, topic: str) -> None:
        self._kafka = kafka
        self._topic = topic
        self._unchecked: set[int] = set()
        self._backlog_ends: dict[int, int] = {}  # later commands come from a processor that has checked the ledger

    def note_assigned(self, partitions: Iterable[int]) -> None:
        self._unchecked.update(partitions)

    def find_foreign(self, records: Sequence[Record]) -> dict[tuple[int, int], str]:
        """Return why commands were planned for another ledger, by their partition and offset.

        Such commands precede the others, so a partition's backlog is compared only until one command matches. Those
        before it stay subject to the check, because the client can deliver them again.

        Raises:
            LedgerReplaced: The ledger is a copy with other offsets.
            KafkaFault: The ledger cannot be read at the moment.
        """
        if not self._unchecked and not any(map(self._is_backlog, records)):
            return {}
        foreign = {}
        confirmed = dict[int, int]()
        with open_offset_check(self._kafka) as check:
            if self._unchecked:
                check.require_own_offsets(self._unchecked)
                ends = check.reader.ends(self._topic, self._unchecked)
                self._backlog_ends |= {tp.partition: end for tp, end in ends.items()}
                self._unchecked.clear()
            for record in filter(self._is_backlog, records):
                references = [] if record.partition in confirmed else find_output_references([record])
                try:
                    if check.require_references(record.partition, references, "this command"):
                        confirmed[record.partition] = record.offset
                except LedgerReplaced as replaced:
                    foreign[record.partition, record.offset] = str(replaced)
        self._backlog_ends |= confirmed
        return foreign

    def _is_backlog(self, record: Record) -> bool:
        return record.offset < self._backlog_ends.get(record.partition, 0)
