"""An in-memory engine that gives the usual guarantees and runs one step at a time.

It has no threads, clock or randomness. A test or the simulation chooses each step: apply an event, send a record,
checkpoint, crash, or take a partition from an owner that continues as a zombie.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from amends.processors.engines.in_memory.broker import Log, MemoryBroker, StoredRecord
from amends.processors.model.messages import OutputRecord
from amends.processors.runtime.interfaces import (
    AFTER_CHECKPOINT,
    BEFORE_CHECKPOINT,
    CheckpointRefusedError,
    Faults,
    LedgerHoleError,
    StateMachineFactory,
    no_faults,
)
from amends.processors.runtime.owned_partition import OwnedPartition, PendingCheckpoint, offset_gap_message
from amends.schemas.rules.lookups import ranges_to_read
from amends.schemas.topics import Topics

__all__ = ["MemoryBroker", "MemoryEngine", "StoredRecord"]

STEP_EVENTS_MAX = 1_000


@dataclass(slots=True)
class _Held:
    owned: OwnedPartition
    ledger: Log
    epoch: int
    outbox: deque[tuple[int, OutputRecord]] = field(default_factory=deque)


class MemoryEngine:
    """An engine on a `MemoryBroker`. Several engines on one broker simulate several processes.

    When another engine takes a partition, this one continues as a zombie, applying events and sending output, until
    `lose` is called or a checkpoint is rejected.
    """

    def __init__(
        self,
        broker: MemoryBroker,
        topics: Topics,
        build_state_machine: StateMachineFactory,
        now_ms: Callable[[], int],
        *,
        group: str = "amends",
        faults: Faults = no_faults,
    ) -> None:
        self._broker = broker
        self._topics = topics
        self._make_state_machine = build_state_machine
        self._now_ms = now_ms
        self._group = group
        self._faults = faults
        self._held: dict[int, _Held] = {}
        self.refused = 0
        """Number of checkpoints rejected because the partition had a later owner."""

    @property
    def partitions(self) -> list[int]:
        """The partitions that this engine believes it owns."""
        return sorted(self._held)

    def holds(self, partition: int) -> bool:
        """Whether this engine believes it owns the partition."""
        return partition in self._held

    def tenure(self, partition: int) -> OwnedPartition:
        return self._held[partition].owned

    # --- ownership --------------------------------------------------------------------------------------------------

    def take(self, partition: int) -> None:
        """Become the partition's owner: fence the previous one, read the offset and restore the state.

        Raises:
            LedgerHoleError: Events after the last checkpoint have expired from the ledger.
        """
        epoch = self._broker.initialise(self._transactional_id(partition))
        start = self._broker.start(self._topics.ledger, partition)
        committed = self._broker.committed(self._group, self._topics.ledger, partition)
        next_offset = start if committed is None else committed
        if start > next_offset:
            raise LedgerHoleError(offset_gap_message(partition, next_offset, start))
        state_machine = self._make_state_machine(partition)
        for record in self._broker.read(self._topics.changelog(), partition):
            assert record.key is not None
            state_machine.restore(record.key, record.value)
        for record in self._broker.read(self._topics.ledger, partition, start) if committed is None and start else ():
            state_machine.recall(record)
        state_machine.restored(next_offset - 1)
        held = _Held(
            OwnedPartition(partition, state_machine, next_offset, incidents_topic=self._topics.incidents),
            self._broker.log(self._topics.ledger, partition),
            epoch,
        )
        self._held[partition] = held
        self._collect(held, timers=False)

    def lose(self, partition: int) -> None:
        """Drop the partition at once, without a checkpoint."""
        self._held.pop(partition, None)

    def release(self, partition: int) -> None:
        """Send the remaining output, checkpoint and drop the partition."""
        held = self._held[partition]
        self._send_all(held)
        self.checkpoint(partition)
        self.lose(partition)

    def crash(self) -> None:
        """Lose everything that is not on the broker, as kill -9 does."""
        self._held.clear()

    # --- single steps -----------------------------------------------------------------------------------------------

    def apply_next(self, partition: int) -> bool:
        """Apply the next event and queue its output. Return whether there was an event.

        Raises:
            LedgerHoleError: The next event has expired from the ledger.
        """
        held = self._held[partition]
        next_offset = held.owned.next_offset
        ledger = held.ledger
        if next_offset < ledger.start:
            raise LedgerHoleError(offset_gap_message(partition, next_offset, ledger.start))
        found = ledger.next_from(next_offset)
        if found is None:
            held.owned.saw_time(self._now_ms())
            return False
        held.owned.take(found)
        self._collect(held, timers=False)
        return True

    def tick(self, partition: int) -> int:
        """Run pending replays and due timers, and return the number of output records that they queued."""
        held = self._held[partition]
        if not held.owned.due(max(self._now_ms(), held.owned.applied_time_ms)):
            return 0
        before = len(held.outbox)
        while self.replay_next(partition):
            pass
        self._collect(held, timers=True)
        return len(held.outbox) - before

    def replay_next(self, partition: int) -> bool:
        """Run the next replay pass, and return whether there was one."""
        held = self._held[partition]
        stretch = held.owned.next_replay()
        if stretch is None:
            return False
        if stretch.from_ms is not None:
            stretch.located(self._broker.offset_at(self._topics.ledger, partition, stretch.from_ms))
        stretch.begins_at(self._broker.start(self._topics.ledger, partition))
        for first, last in ranges_to_read(stretch.from_offset, stretch.to_offset, stretch.skips):
            for record in self._broker.read(self._topics.ledger, partition, first, last + 1 - first):
                stretch.take(record)
        held.owned.finish_replay(stretch)
        self._collect(held, timers=False)
        return True

    def send_next(self, partition: int) -> StoredRecord | None:
        """Send and acknowledge the oldest queued record. Return it as stored, or None if the queue is empty."""
        held = self._held[partition]
        if held.owned.has_held_output(self._now_ms()):
            self._collect(held, timers=False)
        if not held.outbox:
            return None
        number, output = held.outbox.popleft()
        stored = self._broker.append(
            output.topic,
            key=output.key,
            value=output.value,
            partition=output.partition,
            headers=output.headers,
        )
        held.owned.confirm(number)
        return stored

    def checkpoint(self, partition: int) -> bool:
        """Commit the state, the offset and the incident records, and return whether that succeeded.

        It fails if output is still unsent, or if there is a later owner. In the second case the partition is dropped.
        """
        held = self._held[partition]
        owned = held.owned
        if not owned.dirty:
            return True
        cut = owned.cut()
        if not owned.may_keep(cut):
            return False
        self._faults(BEFORE_CHECKPOINT)
        try:
            self._commit(partition, held.epoch, cut)
        except CheckpointRefusedError:
            self.refused += 1
            self.lose(partition)
            return False
        self._faults(AFTER_CHECKPOINT)
        owned.kept(cut)
        return True

    # --- many steps -------------------------------------------------------------------------------------------------

    def step(self, partition: int) -> int:
        """Apply new events, fire timers, send output and checkpoint. Return the number of events and records sent."""
        done = 0
        while done < STEP_EVENTS_MAX and self.apply_next(partition):
            done += 1
        self.tick(partition)
        done += self._send_all(self._held[partition])
        self.checkpoint(partition)
        return done

    def settle(self, *, rounds_max: int = 1_000) -> int:
        """Step all partitions until a round does nothing, and return the number of rounds."""
        for rounds in range(rounds_max):
            if not sum(self.step(partition) for partition in self.partitions):
                return rounds
        raise AssertionError(f"still busy after {rounds_max} rounds; the processor may be looping on its own output")

    def _collect(self, held: _Held, *, timers: bool) -> None:
        held.outbox.extend(held.owned.take_outputs(self._now_ms(), timers=timers))

    def _send_all(self, held: _Held) -> int:
        sent = 0
        held.owned.release()
        while self.send_next(held.owned.partition) is not None:
            sent += 1
        return sent

    def _commit(self, partition: int, epoch: int, cut: PendingCheckpoint) -> None:
        changelog = self._topics.changelog()
        records = [OutputRecord(changelog, key, value, partition) for key, value in cut.changes.items()]
        records += cut.incidents
        offsets = {(self._topics.ledger, partition): cut.next_offset}
        self._broker.commit(self._transactional_id(partition), epoch, records, self._group, offsets)

    def _transactional_id(self, partition: int) -> str:
        return f"{self._group}-{partition}"
