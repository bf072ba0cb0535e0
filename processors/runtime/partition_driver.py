"""Work that both engines share: sending output, serving replays and firing timers. Only `flush` and `close` block."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Protocol

from amends.kafka.records import EndObserved
from amends.kafka.settings import KafkaSettings
from amends.processors.output.backlog import Backlog
from amends.processors.runtime.emitter import Emitter
from amends.processors.runtime.owned_partition import OwnedPartition
from amends.processors.runtime.replay_reader import ReplayReader
from amends.processors.settings import ProcessorSettings

TIMER_RECHECK_MS = 50
"""Minimum interval between two checks of a partition's due timers."""
TIMER_RETRY_MS = 1_000
"""The same interval when the brokers did not report the ledger's end offsets."""
BACKLOG_EVERY_S = 2.0
"""How often the backlogs in the metrics are brought up to date."""


class DrivenPartition(Protocol):
    """An owned partition, with the earliest time at which its timers may be checked again."""

    look_again_at_ms: int

    @property
    def owned(self) -> OwnedPartition: ...


class PartitionDriver:
    """Does the I/O for an engine's partitions, except consuming and checkpointing. Use it from one loop only."""

    def __init__(self, kafka: KafkaSettings, settings: ProcessorSettings) -> None:
        self._emitter = Emitter(
            kafka, deadline_ms=settings.emission_deadline_ms, queue_max=2 * settings.unconfirmed_max
        )
        self._replay_reader = ReplayReader(kafka)
        self._unconfirmed_max = settings.unconfirmed_max
        self._held: dict[OwnedPartition, None] = {}
        self._backlogs: tuple[Backlog, ...] = ()
        self._backlogs_due_at = 0.0

    # --- output -------------------------------------------------------------------------------------------------------

    @property
    def unconfirmed(self) -> int:
        return self._emitter.unconfirmed

    @property
    def emitted(self) -> int:
        return self._emitter.emitted

    @property
    def is_full(self) -> bool:
        """Whether so many records are unacknowledged that the engine must stop applying events."""
        return self._emitter.unconfirmed > self._unconfirmed_max

    def backlogs(self) -> tuple[Backlog, ...]:
        """Return what is waiting in each partition, for the metrics."""
        if (now := time.monotonic()) >= self._backlogs_due_at:
            self._backlogs = tuple(owned.state_machine.backlog() for owned in self._held)
            self._backlogs_due_at = now + BACKLOG_EVERY_S
        return self._backlogs

    def hold(self, owned: OwnedPartition) -> None:
        """Add a recovered partition, and send any output that its previous owner may have left unsent."""
        self._held[owned] = None
        self._backlogs_due_at = 0.0
        self.send(owned)

    def drop(self, owned: OwnedPartition) -> None:
        """Remove a partition. Its unacknowledged output and its replay are no longer awaited."""
        self._held.pop(owned, None)
        self._backlogs_due_at = 0.0
        self._replay_reader.drop(owned)

    def send(self, owned: OwnedPartition) -> None:
        """Send the output of the events applied so far."""
        if outputs := owned.take_outputs(wall_ms(), timers=False):
            self._emitter.send(owned, outputs)

    def send_held(self, *, at_once: bool = False) -> None:
        """Send the output that has been held back for long enough or, with `at_once`, all of it."""
        now_ms = wall_ms()
        for owned in self._held:
            if at_once:
                owned.release()
            if owned.has_held_output(now_ms):
                self.send(owned)

    def confirm(self) -> None:
        """Pass new acknowledgements to their partitions. Raises the same errors as `Emitter.confirm`."""
        self._emitter.confirm(self._held.__contains__)

    def flush(self, deadline_ms: int) -> None:
        """Wait until every record has been acknowledged or has failed. `confirm` then reports the results."""
        self.send_held(at_once=True)
        self._emitter.flush(deadline_ms)

    # --- replay -------------------------------------------------------------------------------------------------------

    @property
    def replayed(self) -> int:
        return self._replay_reader.records_read

    @property
    def is_replaying(self) -> bool:
        return self._replay_reader.is_reading

    def apply_again(self) -> None:
        """Hand finished replays back to their partitions, and start the requested ones."""
        for owned, read in self._replay_reader.take():
            owned.finish_replay(read)
            self.send(owned)
        for owned in self._held:
            stretch = owned.next_replay()
            if stretch is not None:
                self._replay_reader.want(owned, stretch)

    # --- timers -------------------------------------------------------------------------------------------------------

    def look_at_timers(self, due: Iterable[DrivenPartition], ends: Mapping[int, EndObserved]) -> None:
        """Fire the due timers.

        Args:
            ends: The end offsets that the brokers reported, or empty if they did not answer. Without new events, ledger
                time advances only if a partition has been applied up to its end. That proves that no event appended
                before the observation is outstanding.
        """
        at_ms = wall_ms()
        for each in due:
            owned = each.owned
            end = ends.get(each.owned.partition)
            if end is not None and end.offset == owned.next_offset:
                owned.saw_time(end.observed_at_ms)
            self._emitter.send(owned, owned.take_outputs(at_ms, timers=True))
            each.look_again_at_ms = at_ms + (TIMER_RECHECK_MS if ends else TIMER_RETRY_MS)

    def close(self) -> None:
        """Shut down without waiting for output or replays in flight."""
        self._replay_reader.close()
        self._emitter.close()


def partitions_with_due_timers[DrivenT: DrivenPartition](held: Iterable[DrivenT], at_ms: int) -> list[DrivenT]:
    """Return the partitions whose timers should be checked now."""
    return [each for each in held if each.look_again_at_ms <= at_ms and each.owned.due(at_ms)]


def lag_by_partition(held: Iterable[OwnedPartition], ends: Mapping[int, int]) -> list[tuple[int, int, int]]:
    """Return the number, next offset and lag of each partition whose end is known (`Progress.waiting`)."""
    known = ((each, ends[each.partition]) for each in held if each.partition in ends)
    return [(each.partition, each.next_offset, max(0, end - each.next_offset)) for each, end in known]


def wall_ms() -> int:
    """Return the wall-clock time in milliseconds."""
    return time.time_ns() // 1_000_000
