"""Seek back in the ledger when Faust skips events.

Faust can lose events in a rebalance. It also starts at the group's offset, which may be ahead of the state.

After a seek, Faust still delivers the rest of its current batch and takes that as its position, so it would discard the
re-read records as duplicates. The partition is therefore paused until the batch has drained. Records that were already
buffered for the agent still arrive, and the seek is repeated if the expected offset does not follow them.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from faust.types import TP, ConsumerT

from amends.kafka.errors import KafkaFault
from amends.processors.engines.faust.checkpoints import FaustCheckpointWriter
from amends.processors.runtime.interfaces import LedgerHoleError
from amends.processors.runtime.owned_partition import offset_gap_message

BATCH_DRAIN_S = 0.05
"""Time for a fetched batch to drain after its partition is paused."""
AGAIN_S = 1.0
REWINDS_MAX = 20
"""Maximum number of seeks to one offset before the event counts as missing."""

logger = logging.getLogger(__name__)


@dataclass(slots=True)
class _Rewind:
    """The seek state of a partition. `wanted` is the last target offset, or -1. `is_due` requests a seek at once."""

    is_due: bool
    wanted: int = -1
    count: int = 0
    again_at_s: float = 0.0


class GapSeeker:
    """Seeks partitions back to their next expected offset. Use it from one event loop only.

    Args:
        ledger: The ledger topic.
        begins: Returns a ledger partition's oldest offset. May raise KafkaFault.
        consumer: Returns Faust's consumer, which exists once a partition has been assigned.
    """

    def __init__(
        self,
        ledger: str,
        begins: Callable[[int], Awaitable[int]],
        consumer: Callable[[], ConsumerT],
        *,
        again_s: float = AGAIN_S,
        monotonic_s: Callable[[], float] = time.monotonic,
    ) -> None:
        self._ledger = ledger
        self._begins = begins
        self._consumer = consumer
        self._again_s = again_s
        self._now_s = monotonic_s
        self._rewinds: dict[FaustCheckpointWriter, _Rewind] = {}

    def hold(self, writer: FaustCheckpointWriter, *, is_passed: bool) -> None:
        """Add a recovered partition.

        `is_passed` means that the group's offset is ahead of the state, as in a rebuild. The seek then cannot wait for
        an event to reveal the gap, because none may arrive.
        """
        self._rewinds[writer] = _Rewind(is_due=is_passed)

    def drop(self) -> None:
        """Drop all partitions."""
        self._rewinds.clear()

    async def comes_in_order(self, writer: FaustCheckpointWriter, offset: int) -> bool:
        """Return whether no event is missing before `offset`. If one is, seek back; this event will arrive again.

        Raises:
            LedgerHoleError: The missing event has expired, or repeated seeks did not deliver it.
        """
        wanted = writer.owned.next_offset
        if offset > wanted:
            await self.go_back(writer, offset)
            return False
        if offset == wanted and writer in self._rewinds:
            self._rewinds[writer].again_at_s = 0.0
        return True

    def due(self) -> list[FaustCheckpointWriter]:
        """Return the partitions that need a seek now without waiting for an event. Each is returned once."""
        now_s = self._now_s()
        due = [writer for writer, each in self._rewinds.items() if each.is_due and each.again_at_s <= now_s]
        for writer in due:
            self._rewinds[writer].is_due = False
        return due

    async def go_back(self, writer: FaustCheckpointWriter, found: int) -> None:
        """Seek to the partition's next expected offset, unless a seek was just made. Raises LedgerHoleError."""
        rewind = self._rewinds.get(writer)
        partition = writer.partition
        wanted = writer.owned.next_offset
        if rewind is None or self._now_s() < rewind.again_at_s:
            return
        rewind.again_at_s = self._now_s() + self._again_s
        try:
            begins = await self._begins(partition)
        except KafkaFault as fault:
            logger.warning(
                "ledger partition %d: got offset %d, expected %d; cannot seek yet: %s", partition, found, wanted, fault
            )
            rewind.again_at_s = self._now_s() + self._again_s
            rewind.is_due = True  # retry even if no further event arrives
            return
        rewind.count = rewind.count + 1 if rewind.wanted == wanted else 1
        rewind.wanted = wanted
        if begins > wanted or rewind.count > REWINDS_MAX:
            raise LedgerHoleError(offset_gap_message(partition, wanted, max(begins, found)))
        logger.warning("ledger partition %d: got offset %d, expected %d; seeking back", partition, found, wanted)
        if not writer.is_dropped:
            await self._seek(writer, TP(self._ledger, partition), wanted)

    async def _seek(self, writer: FaustCheckpointWriter, tp: TP, wanted: int) -> None:
        consumer = self._consumer()
        consumer.pause_partitions({tp})
        try:
            await asyncio.sleep(BATCH_DRAIN_S)
            if not writer.is_dropped:
                await consumer.seek_wait({tp: wanted})
        finally:
            if not writer.is_dropped:
                consumer.resume_partitions({tp})
