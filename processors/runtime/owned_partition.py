"""Bookkeeping for a ledger partition while an engine owns it. All engines use it. No I/O.

It tracks the next offset, the unacknowledged output records and the offset that a checkpoint may cover. A checkpoint
goes through three stages while events continue to be applied:

1. `cut` takes the state changes and the offset together, right after the output has been sent.
2. `may_keep` becomes true once all earlier output is acknowledged.
3. The engine commits it and calls `kept`. After an abort it calls `not_kept`, and the changes join the next checkpoint.

An engine with transactions commits incident records with the checkpoint instead of sending them. An incident then
becomes visible exactly when the state that records it is durable. Otherwise a replaced owner could open an incident of
which its successor knows nothing, or write an old record that compaction keeps in place of the current one.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from amends.processors.model.messages import LedgerRecord, OutputRecord
from amends.processors.output.held_records import HeldRecords
from amends.processors.runtime.interfaces import LedgerHoleError, PartitionStateMachine, ReplayRange

CLOCK_JUMP_MS = 60_000
"""Broker clocks differ by less than this. If append times go back by more, a clock had jumped ahead, and ledger time is
reset. Otherwise every timer would stop until that time was reached again."""
COMMIT_TIME_FACTOR = 20
"""The checkpoint interval is at least this multiple of the time spent committing, summed over all partitions. A commit
costs the broker the same whatever its size."""
CHECKPOINT_DELAY_MAX_MS = 1_000
"""Cap on that lengthened interval, because the next owner must reapply the events that no checkpoint covers."""


def pace_ms(checkpoint_ms: int, took_ms: int, partitions: int = 1) -> int:
    """Return the delay between a checkpoint's first event and taking the checkpoint.

    Args:
        checkpoint_ms: The configured minimum.
        took_ms: The duration of the last commit.
        partitions: The number of this process's partitions that have uncommitted changes.
    """
    return max(checkpoint_ms, min(COMMIT_TIME_FACTOR * took_ms * partitions, CHECKPOINT_DELAY_MAX_MS))


@dataclass(frozen=True, slots=True)
class PendingCheckpoint:
    """The contents of one checkpoint: the latest value of each changed key, and the next ledger offset."""

    changes: dict[bytes, bytes | None]
    next_offset: int
    outputs_before: int  # output records with a lower number must be acknowledged before the commit
    incidents: Sequence[OutputRecord]  # to commit with it


class OwnedPartition:
    """One owned partition. Not thread-safe.

    Args:
        state_machine: The partition's state machine, restored up to just before `next_offset`.
        next_offset: The next ledger offset to apply.
        drop: Keys of a discarded state. The first checkpoint deletes those that are not written again.
        incidents_topic: The records for this topic are committed with the next checkpoint. With None, they are sent
            like all other output.
    """

    __slots__ = (
        "_appended_at_ms",
        "_changed",
        "_cut",
        "_due_at_ms",
        "_due_is_known",
        "_emitted",
        "_held",
        "_incidents_topic",
        "_kept_to",
        "_released",
        "_unconfirmed",
        "_unkept",
        "applied_time_ms",
        "incidents",
        "next_offset",
        "partition",
        "state_machine",
    )

    def __init__(
        self,
        partition: int,
        state_machine: PartitionStateMachine,
        next_offset: int,
        *,
        drop: Iterable[bytes] = (),
        incidents_topic: str | None = None,
    ) -> None:
        self.partition = partition
        self.state_machine = state_machine
        self.next_offset = next_offset
        self.applied_time_ms = -1
        self.incidents: list[OutputRecord] = []
        """The incident records that wait for the next checkpoint, in order."""
        self._incidents_topic = incidents_topic
        self._appended_at_ms = -1
        self._kept_to = next_offset
        self._changed = False  # set when a replay changes the state without a new event
        self._emitted = 0
        self._held = HeldRecords()
        self._released: list[tuple[int, OutputRecord]] = []  # no longer held, and not sent yet
        self._unconfirmed: dict[int, None] = {}  # in the order sent
        self._unkept: dict[bytes, bytes | None] = dict.fromkeys(drop)
        self._due_at_ms: int | None = None
        self._due_is_known = False  # cached because every loop iteration asks, and computing it is expensive
        self._cut: PendingCheckpoint | None = None

    # --- input ------------------------------------------------------------------------------------------------------

    def take(self, record: LedgerRecord) -> bool:
        """Apply `record` unless it was applied before, and return whether it was new.

        Raises:
            LedgerHoleError: A record between the last one applied and this one is missing.
        """
        offset = record.offset
        at_ms = record.appended_at_ms
        if offset != self.next_offset:
            if offset < self.next_offset:
                return False
            raise LedgerHoleError(offset_gap_message(self.partition, self.next_offset, offset))
        self.state_machine.apply_record(record)
        self._due_is_known = False
        self.next_offset = offset + 1
        if at_ms > self.applied_time_ms or at_ms < self._appended_at_ms - CLOCK_JUMP_MS:
            self.applied_time_ms = at_ms
        self._appended_at_ms = at_ms
        return True

    def saw_time(self, time_ms: int) -> None:
        """Advance ledger time: every event appended before `time_ms` has been applied. Only `take` moves it back."""
        self.applied_time_ms = max(self.applied_time_ms, time_ms)

    def finish_replay(self, stretch: ReplayRange) -> None:
        """Hand a fully read replay range back to the state machine."""
        self.state_machine.finish_replay(stretch)
        self._due_is_known = False
        self._changed = True

    def next_replay(self) -> ReplayRange | None:
        """Return the next range that the state machine needs replayed, if any. Hand it back with `finish_replay`."""
        if self._due_at_ms == 0:  # 0 means that a replay is queued
            self._due_is_known = False
        return self.state_machine.next_replay()

    # --- output -----------------------------------------------------------------------------------------------------

    def due(self, now_ms: int) -> bool:
        """Return whether the state machine may have output now without a new event."""
        due_at_ms = self.next_due_ms()
        return due_at_ms is not None and due_at_ms <= now_ms

    def next_due_ms(self) -> int | None:
        """Return when the state machine may next have output without a new event, or None if never."""
        if not self._due_is_known:
            self._due_at_ms = self.state_machine.next_due_ms()
            self._due_is_known = True
        return self._due_at_ms

    def take_outputs(self, now_ms: int, *, timers: bool) -> list[tuple[int, OutputRecord]]:
        """Return the records to send now, each with a number for `confirm`. With `timers`, include due Timeouts."""
        if timers and self.applied_time_ms >= 0:
            found: Sequence[OutputRecord] = (
                *self.state_machine.timeouts(self.applied_time_ms),
                *self.state_machine.outputs(now_ms),
            )
        else:
            found = self.state_machine.outputs(now_ms)
        self._due_is_known = False
        if self._held.is_due(now_ms):
            self.release()
        released, self._released = self._released, []
        if not found:  # true after most events
            return released
        to_send: list[OutputRecord] = []
        for record in found:
            if record.topic == self._incidents_topic:
                self.incidents.append(record)
            else:
                to_send.append(record)
        return released + self._number(self._held.sift(to_send, now_ms))

    def release(self) -> None:
        """Have the next `take_outputs` return the records that are being held back."""
        self._released += self._number(self._held.take())

    def has_held_output(self, now_ms: int) -> bool:
        """Return whether `take_outputs` would return records that were held back."""
        return bool(self._released) or self._held.is_due(now_ms)

    def _number(self, records: list[OutputRecord]) -> list[tuple[int, OutputRecord]]:
        numbered = list(enumerate(records, start=self._emitted))
        self._emitted += len(numbered)
        for number, _ in numbered:
            self._unconfirmed[number] = None
        return numbered

    def confirm(self, number: int) -> None:
        self._unconfirmed.pop(number, None)

    @property
    def unconfirmed(self) -> int:
        return len(self._unconfirmed)

    # --- checkpoints ------------------------------------------------------------------------------------------------

    @property
    def dirty(self) -> bool:
        """Whether there are events, state changes or incident records that no checkpoint covers."""
        has_records = bool(self._unkept or self.incidents)
        return has_records or self._changed or self._kept_to < self.next_offset

    @property
    def kept_to(self) -> int:
        """The offset from which a new owner would start, according to the last committed checkpoint."""
        return self._kept_to

    def cut(self) -> PendingCheckpoint:
        """Take a checkpoint, or return the pending one. Call it right after sending all pending output."""
        if self._cut is None:
            self.release()  # the checkpoint waits for these records too
            self._unkept.update(self.state_machine.changes())
            self._changed = False
            self._cut = PendingCheckpoint(self._unkept, self.next_offset, self._emitted, self.incidents)
            self._unkept = {}
            self.incidents = []
        return self._cut

    def may_keep(self, cut: PendingCheckpoint) -> bool:
        """Return whether all output sent before the checkpoint has been acknowledged."""
        first = next(iter(self._unconfirmed), None)
        return first is None or first >= cut.outputs_before

    def kept(self, cut: PendingCheckpoint) -> None:
        """Record that the checkpoint was committed."""
        assert cut is self._cut, "this is not the pending checkpoint"
        self._kept_to = cut.next_offset
        self._cut = None

    def not_kept(self, cut: PendingCheckpoint) -> None:
        """Record that the checkpoint was aborted. Its changes and incident records join the next one."""
        assert cut is self._cut, "this is not the pending checkpoint"
        self._unkept = {**cut.changes, **self._unkept}
        self.incidents = [*cut.incidents, *self.incidents]
        self._cut = None


def offset_gap_message(partition: int, expected: int, found: int) -> str:
    """Return the message for a `LedgerHoleError`."""
    return (
        f"ledger partition {partition}: expected offset {expected} but found {found}. The events in between are "
        "missing, and no later event was applied. If the processor was down for longer than the ledger's retention, "
        "increase the retention, rebuild the state with --refold and review the workflows that were open. Otherwise, "
        "a client wrote to the ledger in a transaction or deleted records from it."
    )
