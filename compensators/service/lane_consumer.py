"""The thread that consumes one undo lane: it fetches commands, passes them to the event loop and commits offsets.

Undos never run in this thread, so it keeps polling however long a handler takes. Only the contiguous prefix of finished
commands is committed. When a partition is revoked, unstarted commands are left to the next owner, and started ones
finish here. Their STARTED is in the ledger, so the next owner loses the ownership check.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec import Struct

from amends.compensators.clock import lease_clock_ms
from amends.compensators.service.known_ledger import LaneCheck
from amends.compensators.service.offset_tracker import PartitionProgress
from amends.kafka.consume.base import GATHER_MS
from amends.kafka.consume.group_consumer import GroupConsumer
from amends.kafka.errors import (
    AccessRefused,
    InstanceIdTaken,
    KafkaFault,
    LedgerReplaced,
    OwnershipLost,
    RecordGone,
    TopicsWrong,
)
from amends.kafka.records import Record, TopicPartition
from amends.kafka.settings import KafkaSettings
from amends.schemas.commands import Command, ProbeCommand, ResendCommand, UndoCommand
from amends.schemas.keys import record_key
from amends.schemas.serialization.codec import WIRE_NAMES, UnreadableRecord, decode
from amends.schemas.text import format_ranges

log = logging.getLogger(__name__)

POLL_MS = 50
COMMIT_MS = 1_000
"""The interval between offset commits. Commands that are delivered again after a crash lose the ownership check."""
AFTER_FAULT_MS = 500


@dataclass(frozen=True, slots=True)
class UnreadableCommand:
    """A record in an undo lane that is not a valid command."""

    reason: str


def decode_command(record: Record) -> Command | UnreadableCommand:
    """Decode the command in a lane's record. Never raises, whatever the record contains."""
    try:
        found = decode(record.value, record)
    except UnreadableRecord as error:
        return UnreadableCommand(str(error))
    if not isinstance(found, UndoCommand | ProbeCommand | ResendCommand):
        return UnreadableCommand(f"a {WIRE_NAMES[type(found)]} is not a command")
    if record.key != record_key(found.workflow_id):
        return UnreadableCommand(f"its key is not its workflow id, {found.workflow_id!r}")
    return found


@dataclass(eq=False, slots=True)
class PartitionAssignment:
    """This consumer's ownership of one partition, from assignment to revocation."""

    partition: int
    held: bool = True
    progress: PartitionProgress = field(default_factory=PartitionProgress)
    committed: int | None = None


class Delivery(Struct, frozen=True):
    """One delivery of a command. The same command may be delivered several times."""

    lane: str
    record: Record
    assignment: PartitionAssignment
    taken_at_ms: int
    command: Command | UnreadableCommand


@dataclass(frozen=True, slots=True)
class LaneEvents:
    """The callbacks of a lane thread. They run in that thread and must return quickly."""

    on_deliveries: Callable[[list[Delivery]], None]
    on_assigned: Callable[[], None]
    is_full: Callable[[], bool]  # True pauses fetching
    on_end: Callable[[BaseException | None], None]


class LaneThread:
    """Consumes `amends.undo.<lane>` as a member of the lane's group."""

    def __init__(
        self,
        kafka: KafkaSettings,
        lane: str,
        events: LaneEvents,
        *,
        session_ms: int,
        instance_id: str | None,
    ) -> None:
        self.lane = lane
        self.topic = kafka.topics.undo(lane)
        self.group = kafka.topics.lane_group(lane)
        self.last_poll_ms = lease_clock_ms()
        self._kafka = kafka
        self._events = events
        self._session_ms = session_ms
        self._instance_id = instance_id
        self._lock = threading.Lock()
        self._assignments: dict[int, PartitionAssignment] = {}
        self._check = LaneCheck(kafka, self.topic)
        self._paused = False
        self._draining = threading.Event()
        self._stopping = threading.Event()
        self._last_commit_ms = 0
        self._thread = threading.Thread(target=self._run, name=f"amends-lane-{lane}", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def drain(self) -> None:
        """Stop fetching, but stay in the group and keep committing finished commands. Thread-safe."""
        self._draining.set()

    def stop(self) -> None:
        """Commit finished commands, leave the group and end the thread. Thread-safe."""
        self._stopping.set()

    def join(self, timeout_ms: int) -> bool:
        self._thread.join(timeout_ms / 1000)
        return not self._thread.is_alive()

    def done(self, delivery: Delivery) -> None:
        """Mark a command as finished, so that its offset may be committed. Thread-safe."""
        with self._lock:
            delivery.assignment.progress.done(delivery.record.offset)

    def partitions(self) -> list[int]:
        """Return the assigned partitions. Thread-safe."""
        with self._lock:
            return list(self._assignments)

    # --- in the thread ----------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            consumer = self._open()
            try:
                while not self._stopping.is_set():
                    self._poll_once(consumer)
                self._commit(consumer, wait=True)
            finally:
                consumer.close()
        except LedgerReplaced as refusal:  # the command prints it
            self._events.on_end(refusal)
        except BaseException as error:  # the worker must learn of any failure that stops this lane
            log.exception("lane %s stopped after an error", self.lane)
            self._events.on_end(error)
        else:
            self._events.on_end(None)

    def _open(self) -> GroupConsumer:
        def revoked(topic_partitions: list[TopicPartition]) -> None:
            self._commit(consumer, wait=True)
            self._gone(topic_partitions)

        consumer = GroupConsumer(
            self._kafka,
            group=self.group,
            topics=(self.topic,),
            instance_id=self._instance_id,
            session_ms=self._session_ms,
            gather_ms=GATHER_MS,
            on_assigned=self._on_assign,
            on_revoked=revoked,
            on_lost=self._gone,
        )
        return consumer

    def _poll_once(self, consumer: GroupConsumer) -> None:
        try:
            records = consumer.poll_batch(POLL_MS).records
        except OwnershipLost as error:
            log.warning("lane %s: another member took over: %s", self.lane, error)
            self._gone([TopicPartition(self.topic, partition) for partition in self._assignments])
            return
        except (TopicsWrong, RecordGone, AccessRefused, InstanceIdTaken):
            raise
        except KafkaFault as error:
            log.warning("lane %s: %s", self.lane, error)
            self._stopping.wait(AFTER_FAULT_MS / 1000)
            return
        finally:
            self.last_poll_ms = lease_clock_ms()
        if (foreign := self._check_ledger(records)) is not None:
            self._hand_out(records, foreign)
        if self.last_poll_ms - self._last_commit_ms >= COMMIT_MS:
            self._commit(consumer, wait=False)
        self._throttle(consumer)

    def _check_ledger(self, records: list[Record]) -> dict[tuple[int, int], str] | None:
        """Return the result of `LaneCheck.find_foreign`, or None if there is none and no record waits for it."""
        while not self._draining.is_set():
            try:
                return self._check.find_foreign(records)
            except (LedgerReplaced, TopicsWrong, AccessRefused):
                raise
            except KafkaFault as error:
                log.warning("lane %s: the ledger's offsets cannot be checked yet: %s", self.lane, error)
                self._draining.wait(AFTER_FAULT_MS / 1000)
                self.last_poll_ms = lease_clock_ms()  # it waits for Kafka, so a restart would not help
                if not records:
                    break
        return None

    def _hand_out(self, records: list[Record], foreign: dict[tuple[int, int], str]) -> None:
        if self._draining.is_set():
            return
        deliveries: list[Delivery] = []
        with self._lock:
            for record in records:
                assignment = self._assignments.get(record.partition)
                if assignment is not None:
                    assignment.progress.take(record.offset)
                    reason = foreign.get((record.partition, record.offset)) if foreign else None
                    command = decode_command(record) if reason is None else UnreadableCommand(reason)
                    deliveries.append(Delivery(self.lane, record, assignment, self.last_poll_ms, command))
        if deliveries:
            self._events.on_deliveries(deliveries)

    def _throttle(self, consumer: GroupConsumer) -> None:
        full = self._events.is_full() or self._draining.is_set()
        if full == self._paused:
            return
        topic_partitions = [TopicPartition(self.topic, partition) for partition in self._assignments]
        if full:
            consumer.pause(topic_partitions)
        else:
            consumer.resume(topic_partitions)
        self._paused = full

    def _commit(self, consumer: GroupConsumer, *, wait: bool) -> None:
        self._last_commit_ms = lease_clock_ms()
        with self._lock:
            moved = {
                TopicPartition(self.topic, assignment.partition): position
                for assignment in self._assignments.values()
                if (position := assignment.progress.position) is not None and (wait or position != assignment.committed)
            }
            for topic_partition, position in moved.items():
                self._assignments[topic_partition.partition].committed = position
        try:
            consumer.commit(moved, wait=wait)
        except KafkaFault as error:
            # Uncommitted commands are delivered again, which the claim and the ownership check make safe.
            log.warning("lane %s: %s", self.lane, error)

    def _on_assign(self, topic_partitions: list[TopicPartition]) -> None:
        partitions = [each.partition for each in topic_partitions]
        with self._lock:
            for partition in partitions:
                self._assignments[partition] = PartitionAssignment(partition)
            self._paused = False
        self._check.note_assigned(partitions)
        log.info("lane %s: partitions %s assigned", self.lane, format_ranges(partitions))
        self._events.on_assigned()

    def _gone(self, topic_partitions: list[TopicPartition]) -> None:
        with self._lock:
            ended = [
                assignment
                for topic_partition in topic_partitions
                if (assignment := self._assignments.pop(topic_partition.partition, None)) is not None
            ]
            for assignment in ended:
                assignment.held = False
        if ended:  # the client may report the same revocation twice
            log.info("lane %s: partitions %s revoked", self.lane, format_ranges(each.partition for each in ended))
