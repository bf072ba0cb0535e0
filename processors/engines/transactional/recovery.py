"""Recover assigned partitions: fence the previous owner, then read the committed offset and restore the state.

The order matters. `initialise` ends any transaction that a dead owner left open and permanently fences a frozen one.
After that, neither the committed offset nor the changelog can change while they are read.

State is restored inside the rebalance callback, so the engine never has to handle a half-restored partition. Its other
partitions wait, and so does a rebalance that begins meanwhile. A restore may take hours, so `max.poll.interval.ms` is a
day, and it is the watchdog that ends a hung processor.

A rebalance revokes every partition, because librdkafka cannot mix cooperative and eager assignors in one group during
an upgrade. When the engine gets one back, it commits the same offset again with the same transactional producer. That
succeeds only if no other owner has fenced the producer, so the state is still current and needs no restore.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait

from amends.kafka.admin.tuning import read_tombstone_retention_ms
from amends.kafka.consume.base import HEAD
from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import CheckpointAborted
from amends.kafka.produce.transactions import Checkpointer
from amends.kafka.records import TopicPartition, by_partition
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.transactional.restore_deadline import RestoreDeadline
from amends.processors.runtime.interfaces import EngineError, PartitionStateMachine, StateMachineFactory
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
from amends.schemas._record import Record
from amends.schemas.topics import TRANSACTIONS

INITIALISE_TRIES = 3
PREFETCH_RECORDS = 10_000
"""With the client's default of 100,000, a long changelog takes 60 MB more to read than a short one."""


class StateWithoutOffsetError(EngineError):
    """A partition has state but no committed offset, so reading from the start would apply events twice."""

    exit_code = 78


class RecoveredPartition(Record):
    """A recovered partition that is ready for events."""

    owned: OwnedPartition
    checkpointer: Checkpointer


class TransactionalRecovery(Record):
    """Recovers partitions for the transactional engine.

    Args:
        progressed: Called with the size of each restored batch. Returns False to cancel. It is also called between
            requests, whose timeouts together exceed the watchdog's limit.
    """

    kafka: KafkaSettings
    application_id: str
    make_state_machine: StateMachineFactory
    transaction_timeout_ms: int
    pool: ThreadPoolExecutor
    progressed: Callable[[int], bool]

    def take(
        self, consumer: GroupConsumer, partitions: Sequence[int], *, rebuild: frozenset[int]
    ) -> list[RecoveredPartition]:
        """Recover the partitions, blocking until their changelogs have been read.

        The partitions in `rebuild` discard their state and start from the beginning of the ledger.

        Raises:
            LedgerHoleError: Events that were never applied are missing from the ledger, or it has other offsets.
            StateWithoutOffsetError: A partition has state but no committed offset.
            RestoreTooSlowError: The changelog was read so slowly that tombstones may have been missed.
            InterruptedTakeoverError: `progressed` returned False.
            KafkaFault: A broker request failed. The recovery can be retried.
        """
        require_known_ledger(self.kafka, TRANSACTIONS, partitions, rebuild)
        self.progressed(0)
        checkpointers = self._initialised(partitions)
        state_machines: dict[int, PartitionStateMachine] = {}
        try:
            starts, without_offset = self._starts(consumer, partitions, rebuild)
            state_machines = {partition: self.make_state_machine(partition) for partition in partitions}
            leftovers, with_state = self._restore(state_machines, rebuild)
            rebuilt = (rebuild | without_offset - with_state) & state_machines.keys()
            self._recall({partition: state_machines[partition] for partition in rebuilt}, starts)
            with gc_disabled():
                for partition, state_machine in state_machines.items():
                    with decoding_state(partition):
                        state_machine.restored(starts[partition] - 1)
                    self.progressed(0)
            for partition in without_offset & with_state:
                raise StateWithoutOffsetError(self._no_offset_message(partition))
            topic = self.kafka.topics.incidents
            return [
                RecoveredPartition(
                    OwnedPartition(p, state_machines[p], starts[p], drop=leftovers[p], incidents_topic=topic),
                    checkpointers[p],
                )
                for p in partitions
            ]
        except BaseException:
            close_all(checkpointers.values())
            for state_machine in state_machines.values():
                state_machine.close()
            raise

    def _initialised(self, partitions: Sequence[int]) -> dict[int, Checkpointer]:
        """Claim the partitions' transactional ids in parallel. Each takes 0.2 s, or 1 s if a transaction is open."""
        made = {
            p: Checkpointer(
                self.kafka, transactional_id(self.application_id, p), timeout_ms=self.transaction_timeout_ms
            )
            for p in partitions
        }
        try:
            self._initialise(made.values(), INITIALISE_TRIES)
        except BaseException:
            close_all(made.values())
            raise
        return made

    def _initialise(self, checkpointers: Iterable[Checkpointer], tries: int) -> None:
        claims = {self.pool.submit(each.initialise): each for each in checkpointers}
        wait(claims)
        self.progressed(0)
        late = []
        for claim, checkpointer in claims.items():
            if tries > 1 and isinstance(claim.exception(), CheckpointAborted):
                late.append(checkpointer)
            else:
                claim.result()
        if late:
            self._initialise(late, tries - 1)

    def _starts(
        self, consumer: GroupConsumer, partitions: Sequence[int], rebuild: frozenset[int]
    ) -> tuple[dict[int, int], frozenset[int]]:
        """Return each partition's next offset, and the partitions outside `rebuild` that have no committed offset."""
        tps = {p: TopicPartition(self.kafka.topics.ledger, p) for p in partitions}
        committed = consumer.committed(tps.values())
        starts: dict[int, int] = {}
        for partition, tp in tps.items():
            first, end = consumer.watermarks(tp)
            self.progressed(0)
            kept = None if partition in rebuild else committed.get(tp)
            starts[partition] = first_offset(partition, kept, first, end)
        return starts, frozenset(p for p, tp in tps.items() if tp not in committed) - rebuild

    def _restore(
        self, state_machines: dict[int, PartitionStateMachine], rebuild: frozenset[int]
    ) -> tuple[dict[int, set[bytes]], frozenset[int]]:
        """Load the changelog into the state machines.

        Returns the keys that a rebuild's first checkpoint must delete, and the partitions that have state.
        """
        with_state: set[int] = set()
        topic = self.kafka.topics.changelog()
        leftovers: dict[int, set[bytes]] = {partition: set() for partition in state_machines}
        options = {"queued.min.messages": str(PREFETCH_RECORDS), **self.kafka.options}
        kafka = self.kafka.model_copy(update={"options": options})
        began_at = time.monotonic()
        deadline = RestoreDeadline(
            state_machines.keys() - rebuild, lambda: read_tombstone_retention_ms(self.kafka, topic)
        )
        with PartitionReader(bulk_read_settings(kafka)) as reader, gc_disabled():
            ends = reader.ends(topic, state_machines)
            self.progressed(0)
            for records in reader.read(dict.fromkeys(ends, HEAD), ends):
                for (_, partition), run in by_partition(records):
                    state = {record.key: record.value for record in run if record.key is not None}
                    if state:
                        with_state.add(partition)
                    if partition in rebuild:
                        leftovers[partition].update(state)
                        leftovers[partition].difference_update(key for key, value in state.items() if value is None)
                        continue
                    with decoding_state(partition):
                        for key, value in state.items():
                            state_machines[partition].restore(key, value)
                if not self.progressed(len(records)):
                    raise InterruptedTakeoverError
                deadline.check((time.monotonic() - began_at) * 1000)
        deadline.check((time.monotonic() - began_at) * 1000, is_done=True)
        return leftovers, frozenset(with_state)

    def _recall(self, state_machines: dict[int, PartitionStateMachine], begins: dict[int, int]) -> None:
        """Scan the ledger for snapshots if any of these rebuilt partitions is truncated."""
        if any(begins[partition] > 0 for partition in state_machines):
            with PartitionReader(bulk_read_settings(self.kafka)) as reader:
                scan_for_snapshots(reader, self.kafka.topics.ledger, state_machines, begins, self.progressed)

    def _no_offset_message(self, partition: int) -> str:
        return (
            f"ledger partition {partition} has state (topic {self.kafka.topics.changelog()}), but the group "
            f"{self.application_id} has no committed offset for it, so it is unknown which events the state includes. "
            "Kafka expires the offsets of an idle group (offsets.retention.minutes, a week by default), an engine "
            "switch deletes them, and a new AMENDS_PROCESSOR__APPLICATION_ID has none. If that setting is correct, "
            "start once with --refold to rebuild the state from the ledger"
        )


def transactional_id(application_id: str, partition: int) -> str:
    """Return a partition's transactional id. All owners use the same id, so each one fences its predecessor."""
    return f"{application_id}-checkpoint-{partition}"


def close_all(checkpointers: Iterable[Checkpointer]) -> None:
    for checkpointer in checkpointers:
        checkpointer.close()
