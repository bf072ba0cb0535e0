"""Recover assigned partitions under Faust by reading the changelog and selecting the committed state.

The previous owner is not fenced. It may have died during a checkpoint, or be frozen and write again later. Both are
harmless, because commit markers and version stamps decide which records count (`store/commit_markers.py`). The next
offset also comes from the state, not from the consumer group.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace

from amends.kafka.consume.base import HEAD
from amends.kafka.consume.group_consumer import committed_offsets
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.records import TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.runtime.interfaces import ApplicationIdError, StateMachineFactory
from amends.processors.runtime.known_ledger import require_known_ledger
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.runtime.restore import (
    InterruptedTakeoverError,
    bulk_read_settings,
    decoding_state,
    first_offset,
    gc_disabled,
    scan_for_snapshots,
)
from amends.processors.store.commit_markers import (
    ABANDONED_KEY,
    ChangelogResolver,
    LateScan,
    ResolvedChangelog,
    StampedRecords,
    StateVersion,
    Value,
    read_stamp,
)
from amends.schemas._record import Record
from amends.schemas.topics import FAUST


@dataclass(frozen=True, slots=True)
class FaustRecoveredPartition:
    """A recovered partition that is ready for events.

    Attributes:
        rebuilds: The rebuild counter for new changelog records.
        end: The changelog's end offset at recovery.
        again: Changelog records that must be written again.
        is_passed: Whether the group's offset is ahead of the state.
        contested: Keys and values that the first checkpoint must overwrite.
        committed_version: The version of the restored state.
    """

    owned: OwnedPartition
    rebuilds: int
    end: int
    again: StampedRecords
    is_passed: bool = False
    contested: dict[bytes, Value] = field(default_factory=dict)
    committed_version: StateVersion | None = None
    application_id: str = ""


class FaustRecovery(Record):
    """Recovers partitions for the Faust engine.

    Args:
        progressed: Called with the size of each restored batch. Returns False to cancel.
    """

    kafka: KafkaSettings
    group: str
    make_state_machine: StateMachineFactory
    progressed: Callable[[int], bool]

    def take(self, partitions: Collection[int], rebuild: Collection[int]) -> list[FaustRecoveredPartition]:
        """Recover the partitions, blocking until their changelogs have been read.

        Raises:
            ApplicationIdError: The state belongs to another consumer group.
            LedgerHoleError: Events that were never applied are missing from the ledger, or it has other offsets.
            StateUnreadableError: Another program or a newer release wrote to the changelog.
            InterruptedTakeoverError: `progressed` returned False.
            KafkaFault: A broker request failed. The recovery can be retried.
        """
        if not partitions:
            return []
        require_known_ledger(self.kafka, FAUST, partitions, rebuild)
        with PartitionReader(bulk_read_settings(self.kafka)) as reader, gc_disabled():
            ends = reader.ends(self.kafka.topics.changelog(FAUST), partitions)
            found = resolve_changelogs(reader, ends, self.progressed)
            taken = [
                self._recover_partition(reader, tp.partition, end, found[tp.partition], rebuild=tp.partition in rebuild)
                for tp, end in ends.items()
            ]
        ledger = self.kafka.topics.ledger
        committed = committed_offsets(self.kafka, self.group, [TopicPartition(ledger, p) for p in partitions])
        passed = {tp.partition: offset for tp, offset in committed.items()}
        return [
            replace(
                each,
                application_id=self.group,
                is_passed=passed.get(each.owned.partition, 0) > each.owned.next_offset,
            )
            for each in taken
        ]

    def _recover_partition(
        self, reader: PartitionReader, partition: int, end: int, found: ResolvedChangelog, *, rebuild: bool
    ) -> FaustRecoveredPartition:
        if not rebuild and found.application_id not in (b"", self.group.encode()):
            raise ApplicationIdError(
                f"the state of ledger partition {partition} belongs to application id "
                f"{found.application_id.decode(errors='replace')}, but "
                f"AMENDS_PROCESSOR__APPLICATION_ID is {self.group}. Two application ids cannot share a changelog. "
                "Use the existing id. To change the id instead, stop every other processor and start once with "
                "--refold to rebuild the state from the ledger"
            )
        begins, ends = reader.watermarks(TopicPartition(self.kafka.topics.ledger, partition))
        kept = None if rebuild or found.committed_version is None else found.committed_version.applied_to + 1
        next_offset = first_offset(partition, kept, begins, ends)
        state_machine = self.make_state_machine(partition)
        with decoding_state(partition):
            if not rebuild:
                for key, value in found.state.items():
                    state_machine.restore(key, value)
            if kept is None:
                scan_for_snapshots(
                    reader, self.kafka.topics.ledger, {partition: state_machine}, {partition: begins}, self.progressed
                )
            state_machine.restored(next_offset - 1)
        self.progressed(0)
        if rebuild or found.committed_version is None:
            # The new rebuild counter must also exceed that of any uncommitted records.
            return FaustRecoveredPartition(
                OwnedPartition(partition, state_machine, next_offset, drop=found.keys), found.rebuilds_max + 1, end, []
            )
        return FaustRecoveredPartition(
            OwnedPartition(partition, state_machine, next_offset),
            found.committed_version.rebuilds,
            end,
            found.again,
            contested=found.contested,
            committed_version=found.committed_version,
        )


def resolve_changelogs(
    reader: PartitionReader, ends: Mapping[TopicPartition, int], progressed: Callable[[int], bool] = lambda _: True
) -> dict[int, ResolvedChangelog]:
    """Read changelog partitions up to `ends` and resolve their state. For errors, see `FaustRecovery.take`."""
    restoring = {tp.partition: ChangelogResolver() for tp in ends}
    left: set[int] = set()
    for records in reader.read(dict.fromkeys(ends, HEAD), ends):
        for record in records:
            if record.key is None:
                continue
            if record.key == ABANDONED_KEY:
                (left.discard if record.value is None else left.add)(record.partition)
                continue
            with decoding_state(record.partition):
                restoring[record.partition].take(record.key, record.value, read_stamp(record.headers))
        if not progressed(len(records)):
            raise InterruptedTakeoverError
    return {partition: _with_left(each.ended(), partition in left) for partition, each in restoring.items()}


def late_records(
    kafka: KafkaSettings,
    reader: PartitionReader,
    partition: int,
    since: int,
    version: StateVersion,
    progressed: Callable[[int], bool] = lambda _: True,
) -> LateScan:
    """Check a changelog partition for records from zombies, starting at offset `since`.

    One owner's versions never decrease. A decrease means that a zombie wrote a record or that a record was written
    again, and only then is the whole partition read.

    Args:
        version: The highest version before `since`.
        progressed: Called with the size of each batch. Returns False to cancel.

    Returns:
        The records to write again, the changelog's end offset and the highest version up to there.

    Raises:
        StateUnreadableError: Another program wrote to the changelog.
        InterruptedTakeoverError: `progressed` returned False.
        KafkaFault: A broker request failed.
    """
    topic = kafka.topics.changelog(FAUST)
    ends = reader.ends(topic, [partition])
    tp, end = next(iter(ends.items()))
    since = max(since, reader.watermarks(tp)[0])
    falls = False
    for records in reader.read({tp: since}, ends) if since < end else ():
        for record in records:
            if record.key is not None and record.key != ABANDONED_KEY:
                with decoding_state(partition):
                    found = read_stamp(record.headers).version
                falls = falls or found < version
                version = max(version, found)
        if not progressed(len(records)):
            raise InterruptedTakeoverError
    return (resolve_changelogs(reader, ends, progressed)[partition].again if falls else []), end, version


def _with_left(found: ResolvedChangelog, is_left: bool) -> ResolvedChangelog:
    if not is_left:
        return found
    return replace(found, keys=found.keys | {ABANDONED_KEY})
