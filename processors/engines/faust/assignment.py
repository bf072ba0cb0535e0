"""Track a Faust worker's partitions across rebalances.

Every rebalance revokes all partitions and assigns them again. A recovery or checkpoint that is still in progress is
cancelled, and no commit marker is written for a dropped partition.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import secrets
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence

from amends.kafka.errors import KafkaFault
from amends.processors.engines.faust.changelog_repair import ChangelogRepair
from amends.processors.engines.faust.checkpoints import FaustCheckpointWriter, Write
from amends.processors.engines.faust.membership import PauseDetector
from amends.processors.engines.faust.recovery import FaustRecoveredPartition
from amends.processors.engines.faust.seek import GapSeeker
from amends.processors.runtime.interfaces import Faults
from amends.processors.runtime.partition_driver import PartitionDriver, wall_ms
from amends.processors.runtime.restore import InterruptedTakeoverError
from amends.processors.store.commit_markers import StateVersion
from amends.schemas.text import format_ranges

Read = Callable[[frozenset[int], frozenset[int]], Awaitable[Sequence[FaustRecoveredPartition]]]

logger = logging.getLogger(__name__)

TAKE_AGAIN_S = 1.0
LAST_CHECKPOINT_S = 5.0
LOOK_S = 0.003
"""Polling interval while the final checkpoint waits for acknowledgements."""


class PartitionAssignment:
    """The partitions that this worker owns or is recovering. Use it only from Faust's event loop.

    Args:
        read: Recovers the partitions in its first argument and rebuilds those in its second. See `FaustRecovery.take`.
        rebuild: Partitions whose state must be discarded and rebuilt, once each.
        write: Passes a changelog record to Faust's client.
    """

    def __init__(
        self,
        read: Read,
        serving: PartitionDriver,
        sweeps: ChangelogRepair,
        rewinds: GapSeeker,
        wakefulness: PauseDetector,
        *,
        rebuild: set[int],
        checkpoint_ms: int,
        write: Write,
        faults: Faults,
    ) -> None:
        self._read = read
        self._serving = serving
        self._sweeps = sweeps
        self._rewinds = rewinds
        self._wakefulness = wakefulness
        self._to_rebuild = rebuild
        self._checkpoint_ms = checkpoint_ms
        self._write = write
        self._faults = faults
        self._writers: dict[int, FaustCheckpointWriter] = {}
        self._assignment = 0  # incremented on every revocation
        self._kept_before = 0
        self.taking: tuple[int, ...] = ()
        """Partitions that are being recovered."""
        self.refused = 0
        """Number of checkpoints abandoned because the partition may have had another owner."""

    def __iter__(self) -> Iterator[FaustCheckpointWriter]:
        return iter(tuple(self._writers.values()))

    def writer(self, partition: int) -> FaustCheckpointWriter | None:
        """Return a partition's checkpoint writer, or None if the partition is not owned."""
        return self._writers.get(partition)

    @property
    def kept(self) -> int:
        """Number of checkpoints committed since startup."""
        return self._kept_before + sum(writer.kept for writer in self._writers.values())

    # --- assignment ---------------------------------------------------------------------------------------------------

    async def take(self, partitions: frozenset[int], goes_on: Callable[[], bool]) -> None:
        """Recover and own these partitions, unless they are revoked or the process stops in the meantime.

        Raises:
            EngineError: The recovery failed and needs an operator.
        """
        self._wakefulness.is_member()
        number = self._assignment
        began_at = time.monotonic()
        self.taking = tuple(sorted(partitions))
        logger.info("taking over ledger partitions %s", format_ranges(self.taking))
        gc.collect()  # the dropped state has reference cycles, and automatic full collections are rare

        def is_wanted() -> bool:
            return goes_on() and number == self._assignment

        taken = await self._recover_with_retries(partitions, is_wanted)
        await self._wakefulness.awake()  # a process that was paused during the read may have been replaced
        if taken is None or not is_wanted():
            return
        self.taking = ()
        for each in taken:
            self.hold(each)
        logger.info("took over ledger partitions %s in %.1f s", format_ranges(partitions), time.monotonic() - began_at)

    async def _recover_with_retries(
        self, partitions: frozenset[int], is_wanted: Callable[[], bool]
    ) -> Sequence[FaustRecoveredPartition] | None:
        while is_wanted():
            try:
                return await self._read(partitions, frozenset(self._to_rebuild))
            except InterruptedTakeoverError:
                return None
            except KafkaFault as fault:
                logger.warning(
                    "recovery of ledger partitions %s failed; retrying: %s", format_ranges(partitions), fault
                )
                await asyncio.sleep(TAKE_AGAIN_S)
        return None

    def hold(self, taken: FaustRecoveredPartition) -> None:
        """Start processing a recovered partition."""
        owned = taken.owned
        self._writers[owned.partition] = writer = FaustCheckpointWriter(
            taken,
            writer=secrets.randbits(62),
            checkpoint_ms=self._checkpoint_ms,
            write=self._write,
            awake=self._wakefulness.awake,
            faults=self._faults,
        )
        self._sweeps.hold(writer, taken.end, StateVersion(taken.rebuilds, owned.next_offset - 1), wall_ms())
        self._rewinds.hold(writer, is_passed=taken.is_passed)
        self._serving.hold(owned)

    # --- revocation ---------------------------------------------------------------------------------------------------

    async def give_up(self, *, keep: bool) -> None:
        """Drop all partitions, first trying a final checkpoint if `keep` is true.

        An error from the checkpoint propagates, but the partitions are dropped regardless.
        """
        self._assignment += 1
        self.taking = ()
        try:
            if keep and not self._wakefulness.look():
                await asyncio.wait_for(self._last_checkpoints(), LAST_CHECKPOINT_S)
        finally:
            self._drop()

    async def _last_checkpoints(self) -> None:
        self._serving.send_held(at_once=True)
        while self._serving.unconfirmed:
            self._serving.confirm()
            await asyncio.sleep(LOOK_S)
        await asyncio.gather(*(writer.last() for writer in self))

    def _drop(self) -> None:
        silent = self._wakefulness.look()
        for writer in self:
            if writer.is_committing and silent:
                self.refused += 1
            writer.drop()
            self._serving.drop(writer.owned)
            self._kept_before += writer.kept
        # Until a rebuild has a checkpoint, it restarts whenever the partition is reassigned.
        self._to_rebuild -= {partition for partition, writer in self._writers.items() if writer.kept}
        self._writers = {}
        self._sweeps.drop()
        self._rewinds.drop()
