"""Write a partition's checkpoints under Faust: first the changes, then the commit marker, then the event acks.

The steps need not be atomic. Until the marker is written, a new owner starts from the previous one. Faust commits only
the offsets of acknowledged events, and those are acknowledged after the marker, so a checkpoint never moves the group's
offset ahead of the state.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from faust.types import EventT

from amends.processors.engines.faust.recovery import FaustRecoveredPartition
from amends.processors.runtime.interfaces import AFTER_CHECKPOINT, BEFORE_CHECKPOINT, EngineError, Faults
from amends.processors.runtime.owned_partition import PendingCheckpoint, pace_ms
from amends.processors.store.commit_markers import COMMIT_MARKER_KEY, StampedRecords, StateVersion, VersionStamp

LOOK_S = 0.003
"""Polling interval while a checkpoint waits for its output to be acknowledged."""

Write = Callable[[int, bytes, bytes | None, VersionStamp], Awaitable[Awaitable[Any]]]
Awake = Callable[[], Awaitable[None]]
Acknowledge = Callable[[EventT[Any]], Awaitable[object]]


class ChangelogLostError(EngineError):
    """A changelog record was not acknowledged. The process exits without committing anything further."""

    exit_code = 75


class FaustCheckpointWriter:
    """Writes the checkpoints of one owned partition. Use it only from Faust's event loop.

    Args:
        writer: A number that is unique to this period of ownership.
        write: Passes a changelog record to Faust's client.
        awake: Waits while writes are suspended after a process pause.
    """

    def __init__(
        self,
        taken: FaustRecoveredPartition,
        *,
        writer: int,
        checkpoint_ms: int,
        write: Write,
        awake: Awake,
        faults: Faults,
    ) -> None:
        self.owned = taken.owned
        self.partition = taken.owned.partition
        self.writer = writer
        self.is_dropped = False
        self.look_again_at_ms = 0
        """The earliest time at which timers and command repeats may be checked again."""
        self.begun = 0
        """Number of checkpoints started."""
        self.kept = 0
        self._ends = False
        self._commit_marker = taken.application_id.encode()
        self._rebuilds = taken.rebuilds
        self._again = taken.again
        self._contested = taken.contested
        self._committed_version = taken.committed_version
        self._checkpoint_ms = checkpoint_ms
        self._write = write
        self._awake = awake
        self._faults = faults
        self._took_ms = 0
        self._due_at_ms: int | None = None
        self._under_way: asyncio.Task[None] | None = None
        self._waiting: deque[tuple[int, EventT[Any], Acknowledge]] = deque()

    # --- events -------------------------------------------------------------------------------------------------------

    async def done(self, offset: int, event: EventT[Any], acknowledge: Acknowledge) -> None:
        """Acknowledge an applied event to Faust as soon as a committed checkpoint covers it."""
        if offset < self.owned.kept_to:
            await acknowledge(event)
        else:
            self._waiting.append((offset, event, acknowledge))

    # --- checkpoints --------------------------------------------------------------------------------------------------

    @property
    def is_committing(self) -> bool:
        return self._under_way is not None

    def advance(self, now_ms: int) -> None:
        """Start a checkpoint if one is due. Re-raises any error from the previous one."""
        if self._ends or self.is_dropped:
            return
        if self._under_way is not None:
            if not self._under_way.done():
                return
            task, self._under_way = self._under_way, None
            task.result()
        if self._again:
            again, self._again = self._again, []
            self._begin(self.write(again))
            return
        if self._due_at_ms is None and self.owned.dirty:
            self._due_at_ms = now_ms + pace_ms(self._checkpoint_ms, self._took_ms)
        if self._due_at_ms is not None and self._due_at_ms <= now_ms:
            self._due_at_ms = None
            self._begin(self._keep(self.owned.cut()))

    def write_again(self, records: StampedRecords) -> None:
        """Queue records to be written again, unchanged, between two checkpoints."""
        self._again = records

    async def last(self) -> None:
        """Commit a final checkpoint and start no more. Raises ChangelogLostError."""
        self._ends = True
        if self._under_way is not None:
            await self._under_way
        if self.owned.dirty:
            await self._keep(self.owned.cut())

    def drop(self) -> None:
        """Give up the partition, cancelling any write in progress so that no commit marker follows it."""
        self.is_dropped = True
        if self._under_way is not None:
            self._under_way.cancel()

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        self._under_way = asyncio.get_running_loop().create_task(work)

    async def _keep(self, cut: PendingCheckpoint) -> None:
        self.begun += 1
        while not self.owned.may_keep(cut):
            if self.is_dropped:
                return
            await asyncio.sleep(LOOK_S)
        self._faults(BEFORE_CHECKPOINT)
        await self._awake()
        if self.is_dropped:
            return
        began_at = time.monotonic()
        applied_to = cut.next_offset - 1
        committed_version = self._committed_version
        version = (
            StateVersion(self._rebuilds, applied_to)
            if committed_version is None
            else committed_version.following(applied_to)
        )
        mark = VersionStamp(version, self.writer)
        await self.write([(key, value, mark) for key, value in {**self._contested, **cut.changes}.items()])
        await self._awake()
        if self.is_dropped:
            return
        await self.write([(COMMIT_MARKER_KEY, self._commit_marker, mark)])
        self._took_ms = int((time.monotonic() - began_at) * 1000)
        self._faults(AFTER_CHECKPOINT)
        self.owned.kept(cut)
        self._committed_version = version
        self._contested = {}
        self.kept += 1
        while self._waiting and self._waiting[0][0] < cut.next_offset:
            _, event, acknowledge = self._waiting.popleft()
            if not self.is_dropped:
                await acknowledge(event)

    async def write(self, records: list[tuple[bytes, bytes | None, VersionStamp]]) -> None:
        """Write changelog records and wait for all acknowledgements. Raises ChangelogLostError."""
        try:
            sent = [await self._write(self.partition, key, value, mark) for key, value, mark in records]
            await asyncio.gather(*sent)
        except asyncio.CancelledError:
            raise
        except Exception as error:  # whatever the error, unacknowledged changes must not be committed
            raise ChangelogLostError(
                f"a changelog record of ledger partition {self.partition} was not acknowledged "
                f"({type(error).__name__}: {error}). Processing will resume from the last committed checkpoint. If "
                "this recurs, check for missing ACLs or a state record larger than the topic's max.message.bytes"
            ) from error
