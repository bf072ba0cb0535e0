"""The default engine: a consumer group with transactional checkpoints. Of its output, only incidents are in them.

One thread runs the loop. Each iteration polls for events, applies them and sends their output. At most once per
`HOUSEKEEPING_MS`, it also visits every partition to serve replays, check the timers, start checkpoints and collect
finished ones. Other threads receive acknowledgements and commit the checkpoints.

A rebalance revokes all partitions, because the range assignor is the one that every release shares. The engine commits
them and sets them aside. It continues with those that it gets back, unless they have had another owner meanwhile, and
restores only the rest.

Failures are handled as follows:

- If a checkpoint is fenced, the group evicts this member, an output record is not acknowledged or a closed workflow
  cannot be read from disk, the engine drops its partitions without writing and rejoins. Processing resumes from the
  last checkpoints.
- If the ledger's offsets go back, it does the same, so that the takeover's checks refuse a replaced ledger.
- If a checkpoint is aborted, its changes join the next one.
- If events are missing, topics are wrong or two processes share an instance id, `run` raises, because an operator must
  act.
- If the broker is unreachable, the Kafka clients retry, and are replaced if they stay unconnected.
- If there is lag but no progress, or a commit never finishes, the watchdog exits the process.
"""

from __future__ import annotations

import gc
import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

from amends.kafka.admin.groups import find_static_member
from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.consume.partition_reader import PartitionReader
from amends.kafka.errors import InstanceIdTaken, KafkaFault, ReadTimedOut
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.processors.engines.transactional.checkpoints import CheckpointWriter
from amends.processors.engines.transactional.pacing import gather_ms
from amends.processors.engines.transactional.recovery import TransactionalRecovery
from amends.processors.engines.transactional.rejoin_policy import RejoinPolicy
from amends.processors.engines.transactional.restore_deadline import POLL_GAP_MAX_MS
from amends.processors.runtime.emitter import OutputLostError
from amends.processors.runtime.interfaces import CheckpointRefusedError, Faults, StateMachineFactory, no_faults
from amends.processors.runtime.partition_driver import (
    PartitionDriver,
    lag_by_partition,
    partitions_with_due_timers,
    wall_ms,
)
from amends.processors.runtime.restore import InterruptedTakeoverError
from amends.processors.runtime.watchdog import Progress
from amends.processors.settings import ProcessorSettings
from amends.processors.store.run_storage import StorageLostError
from amends.schemas.text import format_ranges

logger = logging.getLogger(__name__)

IDLE_MS = 100
"""The longest poll, which bounds how late a stop request is noticed."""
HOUSEKEEPING_MS = 25
"""The shortest interval between two visits of all partitions, which bounds how late a timer is noticed."""
FULL_WAIT_MS = 5
"""The pause between two checks while too many output records are unacknowledged."""
LAG_EVERY_MS = 5_000
REQUEST_MS = 1_000
UNMOVED_WITHIN_MS = 5_000
LAST_CHECKPOINT_S = 5.0


class TransactionalEngine:
    """Runs one state machine for each ledger partition assigned to this process.

    Args:
        rebuild: Discard each partition's state once and rebuild it from the ledger.
        faults: A test hook; see `FAULT_POINTS` in `runtime/interfaces.py`.
    """

    def __init__(
        self,
        kafka: KafkaSettings,
        settings: ProcessorSettings,
        state_machine: StateMachineFactory,
        *,
        rebuild: bool = False,
        faults: Faults = no_faults,
    ) -> None:
        self._kafka = kafka
        self._settings = settings
        self._faults = faults
        self._to_rebuild = set(range(kafka.partitions)) if rebuild else set[int]()
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(max_workers=max(4, kafka.partitions), thread_name_prefix="amends-checkpoint")
        self._driver = PartitionDriver(kafka, settings)
        self._recovery = TransactionalRecovery(
            kafka,
            settings.application_id,
            state_machine,
            # If no successor fences a frozen owner, its open transaction should expire soon after its session.
            max(10_000, settings.session_timeout_ms),
            self._pool,
            self._on_restore_progress,
        )
        self._consumer: GroupConsumer | None = None
        self._writers: dict[int, CheckpointWriter] = {}
        self._set_aside: dict[int, CheckpointWriter] = {}  # revoked, until the next assignment
        self._leaving: list[CheckpointWriter] = []  # dropped during a commit
        self._lag_at_ms = 0
        self._rejoin_policy = RejoinPolicy(settings.application_id)
        self._seen = _Counts()
        self._progress = Progress()

    @property
    def progress(self) -> Progress:
        """The loop's latest progress report. Safe to read from any thread."""
        return self._progress

    def stop(self) -> None:
        """Make `run` return after a final checkpoint. Safe to call from any thread or a signal handler."""
        self._stopping.set()

    def run(self) -> None:
        """Process events until `stop` is called.

        Raises:
            EngineError: The engine cannot continue. The message says what to change.
        """
        try:
            while not self._stopping.is_set():
                try:
                    self._serve()
                except InterruptedTakeoverError:
                    return
                except (KafkaFault, CheckpointRefusedError, OutputLostError, StorageLostError) as fault:
                    self._count_fault(fault)
        finally:
            self._drop_all()
            self._driver.close()
            self._pool.shutdown()

    # --- the loop ---------------------------------------------------------------------------------------------------

    def _serve(self) -> None:
        """Join the group and run the loop until `stop` is called or a fault occurs."""
        self._consumer = consumer = GroupConsumer(
            self._kafka,
            group=self._settings.application_id,
            topics=[self._kafka.topics.ledger],
            instance_id=self._settings.instance_id,
            session_ms=self._settings.session_timeout_ms,
            poll_gap_max_ms=POLL_GAP_MAX_MS,
            on_assigned=self._on_assign,
            on_revoked=self._on_revoke,
            on_lost=self._lost,
        )
        # End offsets are queried on a separate connection. A broker answers each connection's requests in order, so the
        # consumer's long poll would delay them, and the timers, by up to half a second.
        with PartitionReader(self._kafka) as ends_reader:
            try:
                while not self._stopping.is_set():
                    self._consume(consumer, self._wait_ms(wall_ms()))
                    self._keep_house(consumer, ends_reader)
                self._on_revoke([writer.topic_partition for writer in self._writers.values()])
            except CheckpointRefusedError:
                self._check_instance_id(consumer)
                raise
            finally:
                self._drop_all()
                consumer.close()

    def _consume(self, consumer: GroupConsumer, wait_ms: int) -> None:
        """Wait up to `wait_ms` for events. If some arrive, keep applying events until housekeeping is due."""
        facts_max = self._settings.facts_max
        until = time.monotonic() + HOUSEKEEPING_MS / 1000
        while records := consumer.poll_batch(wait_ms, facts_max).records:
            self._apply_records(records)
            if pause_ms := gather_ms(len({record.key for record in records}), is_backlog=len(records) == facts_max):
                time.sleep(pause_ms / 1000)
            wait_ms = int((until - time.monotonic()) * 1000)
            if wait_ms <= 0 or self._driver.is_full:
                return

    def _keep_house(self, consumer: GroupConsumer, ends_reader: PartitionReader) -> None:
        self._driver.confirm()
        if not self._set_aside:  # a revoked partition may have another owner, so it must not emit
            self._driver.apply_again()
        now_ms = wall_ms()
        self._fire_timers(ends_reader, now_ms)
        self._checkpoint(consumer, now_ms)
        self._driver.send_held()
        if now_ms >= self._lag_at_ms:
            self._update_lag(ends_reader, now_ms)
        self._wait_for_confirmations()
        self._report()

    def _wait_ms(self, now_ms: int) -> int:
        wait_ms = HOUSEKEEPING_MS if self._driver.is_replaying else IDLE_MS
        for writer in self._writers.values():
            if writer.is_waiting:
                return HOUSEKEEPING_MS
            due_in_ms = writer.due_in_ms(now_ms)
            if due_in_ms is not None:
                wait_ms = min(wait_ms, due_in_ms)
            due_at_ms = writer.owned.next_due_ms()
            if due_at_ms is not None:
                wait_ms = min(wait_ms, max(due_at_ms, writer.look_again_at_ms, now_ms) - now_ms)
        return max(wait_ms, HOUSEKEEPING_MS)

    def _apply_records(self, records: list[Record]) -> None:
        touched: dict[int, CheckpointWriter] = {}
        for record in records:
            writer = self._writers.get(record.partition)
            if writer is None:
                continue
            if writer.owned.take(record):
                touched[record.partition] = writer
                self._seen.folded += 1
            else:
                # The client resets an offset that the ledger no longer has. The next takeover finds out why.
                raise KafkaFault(
                    f"ledger partition {record.partition} went back from offset {writer.owned.next_offset} to "
                    f"{record.offset}, so the topic may have been created again or may have lost records"
                )
        for writer in touched.values():
            self._driver.send(writer.owned)

    def _fire_timers(self, ends_reader: PartitionReader, now_ms: int) -> None:
        due = partitions_with_due_timers(self._writers.values(), now_ms)
        if not due:
            return
        try:
            found = ends_reader.observe_ends([writer.topic_partition for writer in due], REQUEST_MS)
        except ReadTimedOut as late:
            logger.warning("timers are delayed because the ledger's end offsets are unknown: %s", late)
            found = {}
        self._driver.look_at_timers(due, {topic_partition.partition: end for topic_partition, end in found.items()})

    def _checkpoint(self, consumer: GroupConsumer, now_ms: int) -> None:
        partitions = sum(writer.owned.dirty for writer in self._writers.values())
        for writer in self._writers.values():
            self._count_checkpoint(writer, writer.collect())
            writer.advance(now_ms, consumer.group_metadata, partitions=partitions)
        if self._leaving:
            self._leaving = [writer for writer in self._leaving if not self._has_left(writer)]

    def _has_left(self, writer: CheckpointWriter) -> bool:
        """Return whether a dropped partition's commit has finished, and count its result."""
        try:
            kept = writer.collect()
        except CheckpointRefusedError as refused:
            logger.warning(
                "partition %d was reassigned, so its last checkpoint was rejected; no action is needed: %s",
                writer.topic_partition.partition,
                refused,
            )
            self._seen.refused += 1
            return True
        self._count_checkpoint(writer, kept)
        return kept is not None

    def _wait_for_confirmations(self) -> None:
        while self._driver.is_full:
            if self._stopping.wait(FULL_WAIT_MS / 1000):
                return
            self._driver.confirm()
            self._report()

    # --- rebalances -------------------------------------------------------------------------------------------------

    def _on_assign(self, topic_partitions: list[TopicPartition]) -> dict[TopicPartition, int]:
        assert self._consumer is not None
        partitions = [topic_partition.partition for topic_partition in topic_partitions]
        logger.info("taking over ledger partitions %s", format_ranges(partitions))
        began_at = time.monotonic()
        self._seen.lag = None  # or the watchdog would take a wait for the brokers for a stall
        self._report(taking=tuple(partitions))
        unmoved = self._find_unmoved(self._consumer, partitions)
        lost = [partition for partition in self._set_aside if partition not in unmoved]
        self._drop(lost)
        # Dropped state has reference cycles, and automatic full collections are rare. A member that keeps all of its
        # partitions has nothing to free, and scanning them would only delay a failover.
        if lost or not unmoved:
            gc.collect()
        moved = [partition for partition in partitions if partition not in unmoved]
        self._report(taking=tuple(partitions))
        taken = self._recovery.take(self._consumer, moved, rebuild=frozenset(self._to_rebuild)) if moved else []
        # The unmoved partitions return only now, or the watchdog would take their wait for a stall.
        self._writers = self._writers | self._set_aside
        self._set_aside = {}
        checkpoint_ms = self._settings.checkpoint_ms
        for each in taken:
            self._writers[each.owned.partition] = writer = CheckpointWriter(
                each, self._kafka, self._pool, checkpoint_ms=checkpoint_ms, faults=self._faults
            )
            self._driver.hold(writer.owned)
        self._report()
        took_s = time.monotonic() - began_at
        owned = format_ranges(partitions)
        restored = format_ranges(moved)
        logger.info("took over ledger partitions %s in %.1f s; restored %s", owned, took_s, restored)
        return {writer.topic_partition: writer.owned.next_offset for writer in self._writers.values()}

    def _find_unmoved(self, consumer: GroupConsumer, assigned: list[int]) -> set[int]:
        """Return the assigned partitions that were set aside and whose state is certain to be current."""
        writers = [self._set_aside[p] for p in assigned if p in self._set_aside and p not in self._to_rebuild]
        try:
            committed = consumer.committed([writer.topic_partition for writer in writers], UNMOVED_WITHIN_MS)
        except ReadTimedOut:  # for example because another owner has left a transaction open
            return set()
        answers = {
            writer.topic_partition.partition: writer.confirm_ownership(consumer.group_metadata())
            for writer in writers
            if committed.get(writer.topic_partition) == writer.owned.kept_to
        }
        wait(answers.values())  # before any error leads to closing their producers
        return {partition for partition, answer in answers.items() if answer.result()}

    def _on_revoke(self, topic_partitions: list[TopicPartition]) -> None:
        """Commit a final checkpoint for each partition and set it aside. If that fails, drop them all."""
        writers = [self._writers[p.partition] for p in topic_partitions if p.partition in self._writers]
        try:
            if writers and self._consumer is not None:
                self._driver.flush(int(LAST_CHECKPOINT_S * 1000))
                self._driver.confirm()
                for writer in writers:
                    if writer.owned.dirty or writer.is_committing:
                        kept = writer.last(LAST_CHECKPOINT_S, self._consumer.group_metadata)
                        self._count_checkpoint(writer, kept)
                self._set_aside |= {
                    w.topic_partition.partition: self._writers.pop(w.topic_partition.partition) for w in writers
                }
        except (CheckpointRefusedError, OutputLostError, KafkaFault, TimeoutError) as fault:
            logger.warning(
                "the final checkpoint of partitions %s failed: %s",
                format_ranges(p.partition for p in topic_partitions),
                fault,
            )
        finally:
            self._drop([p.partition for p in topic_partitions if p.partition in self._writers])

    def _lost(self, topic_partitions: list[TopicPartition]) -> None:
        logger.warning(
            "lost ledger partitions %s: another owner may have them",
            format_ranges(p.partition for p in topic_partitions),
        )
        self._drop([p.partition for p in topic_partitions])

    def _drop_all(self) -> None:
        self._drop([*self._writers, *self._set_aside])

    def _drop(self, partitions: list[int]) -> None:
        for partition in partitions:
            writer = self._writers.pop(partition, None) or self._set_aside.pop(partition, None)
            if writer is not None:
                self._driver.drop(writer.owned)
                writer.owned.state_machine.close()
                del writer.owned.state_machine  # an unfinished commit or unacknowledged output still refers to `owned`
                writer.close()
                if writer.is_committing:
                    self._leaving.append(writer)
        self._report()

    # --- faults and progress ----------------------------------------------------------------------------------------

    def _check_instance_id(self, consumer: GroupConsumer) -> None:
        """Raise InstanceIdTaken if another process has taken this instance id.

        Under load, a rejected checkpoint reveals this before the consumer reports it.
        """
        name = self._settings.instance_id
        if name is None:
            return
        holder = find_static_member(self._kafka, self._settings.application_id, name)
        if holder is not None and holder != consumer.member_id:
            raise InstanceIdTaken(name)

    def _count_fault(self, fault: Exception) -> None:
        """Back off before rejoining after `fault`. Raises EngineError if rejoining would not help."""
        if isinstance(fault, CheckpointRefusedError):
            self._seen.refused += 1
        wait_ms = self._rejoin_policy.after(fault, self._seen.kept)
        logger.warning("dropped all partitions; rejoining the group: %s", fault)
        self._report()
        self._stopping.wait(wait_ms / 1000)

    def _count_checkpoint(self, writer: CheckpointWriter, kept: bool | None) -> None:
        if kept is not None:
            self._seen.kept += kept
            self._seen.aborted += not kept
        if kept:  # until a rebuild has a checkpoint, it restarts whenever the partition is reassigned
            self._to_rebuild.discard(writer.owned.partition)

    def _on_restore_progress(self, records: int) -> bool:
        self._seen.restored += records
        self._report(taking=self._progress.taking)
        return not self._stopping.is_set()

    def _update_lag(self, ends_reader: PartitionReader, now_ms: int) -> None:
        self._lag_at_ms = now_ms + LAG_EVERY_MS
        try:
            ends = ends_reader.observe_ends([writer.topic_partition for writer in self._writers.values()], REQUEST_MS)
        except ReadTimedOut:
            self._seen.lag = None
            self._seen.ends = {}
            return
        self._seen.ends = {topic_partition.partition: end.offset for topic_partition, end in ends.items()}
        self._seen.lag = sum(waits for _, _, waits in self._waiting())

    def _waiting(self) -> list[tuple[int, int, int]]:
        return lag_by_partition((writer.owned for writer in self._writers.values()), self._seen.ends)

    def _report(self, taking: tuple[int, ...] = ()) -> None:
        seen = self._seen
        seen.turns += 1
        self._progress = Progress(
            turns=seen.turns,
            folded=seen.folded,
            kept=seen.kept,
            lag=seen.lag,
            waiting=tuple(self._waiting()),
            partitions=tuple(sorted(self._writers)),
            taking=taking,
            restored=seen.restored,
            unconfirmed=self._driver.unconfirmed,
            emitted=self._driver.emitted,
            replayed=self._driver.replayed,
            refused=seen.refused,
            aborted=seen.aborted,
            committing=tuple(
                (writer.owned.partition, writer.begun)
                for writer in (*self._writers.values(), *self._leaving)
                if writer.is_in_call
            ),
            backlogs=self._driver.backlogs(),
        )


class _Counts:
    """The counters behind `Progress`."""

    __slots__ = ("aborted", "ends", "folded", "kept", "lag", "refused", "restored", "turns")

    def __init__(self) -> None:
        self.turns = self.folded = self.kept = self.restored = self.refused = self.aborted = 0
        self.lag: int | None = None
        self.ends: dict[int, int] = {}  # last known ledger end offsets
