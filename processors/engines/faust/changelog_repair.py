"""Find changelog records written by zombies, and rewrite the correct values before compaction removes them.

The first repair pass runs soon after a recovery, when the previous owner may still be writing. Later passes run three
times per compaction lag.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from amends.kafka.errors import KafkaFault
from amends.processors.engines.faust.checkpoints import FaustCheckpointWriter
from amends.processors.runtime.restore import InterruptedTakeoverError
from amends.processors.store.commit_markers import LateScan, StateVersion

LateRecords = Callable[
    [int, int, StateVersion, Callable[[int], bool]],
    Awaitable[LateScan],
]
"""See `recovery.late_records`. The last argument returns False to cancel."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Next:
    writer: FaustCheckpointWriter
    at_ms: int
    since: int  # changelog offset to continue from
    version: StateVersion  # highest version before that offset


class ChangelogRepair:
    """Schedules and runs the passes that repair changelog records written by zombies. Use it from one event loop."""

    def __init__(self, late_records: LateRecords, *, first_ms: int, every_ms: int) -> None:
        self._late_records = late_records
        self._first_ms = min(first_ms, every_ms)
        self._every_ms = every_ms
        self._next: dict[int, _Next] = {}

    def hold(self, writer: FaustCheckpointWriter, end: int, version: StateVersion, now_ms: int) -> None:
        """Add a recovered partition whose changelog was read up to `end` and whose state has version `version`."""
        self._next[writer.partition] = _Next(writer, now_ms + self._first_ms, end, version)

    def drop(self) -> None:
        """Drop all partitions."""
        self._next.clear()

    def due(self, now_ms: int) -> list[FaustCheckpointWriter]:
        """Return and reschedule the partitions that are due. The caller must `sweep` each one."""
        due = [each for each in self._next.values() if each.at_ms <= now_ms]
        for each in due:
            each.at_ms = now_ms + self._every_ms
        return [each.writer for each in due]

    async def sweep(self, writer: FaustCheckpointWriter, now_ms: int) -> None:
        """Rewrite each winning record that a stale record follows. Raises StateUnreadableError."""
        held = self._next.get(writer.partition)
        if held is None:
            return
        try:
            again, end, version = await self._late_records(
                writer.partition, held.since, held.version, lambda _: not writer.is_dropped
            )
        except InterruptedTakeoverError:
            return
        except KafkaFault as fault:
            logger.warning("repair of changelog partition %d is postponed: %s", writer.partition, fault)
            held.at_ms = now_ms + self._first_ms
            return
        if writer.is_dropped:
            return
        if again:
            logger.warning(
                "changelog partition %d: the last record of %d key(s) is stale; rewriting the committed values",
                writer.partition,
                len(again),
            )
            writer.write_again(again)
        # Check again soon after a rewrite, because a checkpoint may have landed between the read and the write.
        held.at_ms = now_ms + (self._first_ms if again else self._every_ms)
        held.since = end
        held.version = version
