"""Detect that another process may have replaced this Faust worker in its consumer group.

`InstanceIdGuard` covers static membership. Faust's client omits the instance id from heartbeats and commits, so a
worker whose id was taken only learns that its member id is unknown. It would rejoin and evict the other process, which
would do the same, indefinitely. The guard asks the group who holds the id after each assignment and on each revocation.

`PauseDetector` covers long pauses, such as a suspended machine. The broker does not reject a replaced member's writes,
and the worker learns of its replacement only from its next heartbeat. After a pause that may have outlasted the
session, the detector suspends writes until that heartbeat has had time to be answered.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from amends.kafka.errors import InstanceIdTaken

logger = logging.getLogger(__name__)

LOOK_S = 0.02
"""Polling interval while writes are suspended."""


class InstanceIdGuard:
    """Detects that another process has taken this instance id. Use it from one event loop only.

    Args:
        instance_id: The static member's id. With None, the guard does nothing.
        holder: Returns the member id that holds an instance id, or None if there is none or it is unknown.
    """

    def __init__(self, instance_id: str | None, holder: Callable[[str], Awaitable[str | None]]) -> None:
        self._instance_id = instance_id
        self._holder = holder
        self._member_id: str | None = None

    async def came(self) -> None:
        """Record this process's member id after an assignment."""
        if self._instance_id is not None:
            self._member_id = None
            self._member_id = await self._holder(self._instance_id)

    async def require(self) -> None:
        """Raise InstanceIdTaken if another member has taken the instance id since the last assignment."""
        if self._instance_id is None or self._member_id is None:
            return
        holder = await self._holder(self._instance_id)
        if holder is not None and holder != self._member_id:
            raise InstanceIdTaken(self._instance_id)


class PauseDetector:
    """Suspends writes after the process has been paused. One event loop must call `look` regularly.

    Args:
        slept_ms: A longer interval between two calls of `look` counts as a pause.
        silent_ms: How long to suspend writes. It must be long enough for a heartbeat to be answered.
    """

    def __init__(self, *, slept_ms: int, silent_ms: int, monotonic_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = monotonic_s
        self._slept_s = slept_ms / 1000
        self._silent_s = silent_ms / 1000
        self._looked_at_s = self._now_s()
        self._silent_until_s = 0.0

    def look(self) -> bool:
        """Check for a pause, and return whether writes are suspended."""
        now_s = self._now_s()
        gap_s = now_s - self._looked_at_s
        self._looked_at_s = now_s
        if gap_s > self._slept_s:
            logger.warning("the process was paused for %.1f s; suspending writes in case it was replaced", gap_s)
            self._silent_until_s = now_s + self._silent_s
        return now_s < self._silent_until_s

    def is_member(self) -> None:
        """Allow writes again, because the group has just assigned partitions to this process."""
        self._looked_at_s = self._now_s()
        self._silent_until_s = 0.0

    async def awake(self) -> None:
        """Wait until writes are allowed."""
        while self.look():  # noqa: ASYNC110  # only the clock ends the wait
            await asyncio.sleep(LOOK_S)
