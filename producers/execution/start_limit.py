"""Keeps a process from burying a slow processor in starts that nobody will wait for.

If more workflows start than a processor can serve, its lag grows until every start times out. It then spends all its
time on workflows that were refused, and completes none. So a process refuses new workflows on a partition while several
of its starts have been waiting there for too long:

- After a start was confirmed late, too long is half the timeout. A new start would probably time out behind them.
- After a start has timed out, it is a second, so that the processor can catch up.

Otherwise it refuses nothing, because a burst or a failover only needs patience.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import NamedTuple, Protocol

from amends.producers.execution import clock
from amends.producers.model.effects import StatusView
from amends.schemas.keys import partition_for, record_key

WAITING_MAX = 4
"""This many starts may always wait, so that a worker with a few threads waits out an outage instead of failing fast."""
LAG_MAX_MS = 1_000
LIMITED_FOR_MS = 60_000
"""How long the limit lasts after the last late start or refusal."""


class Limit(NamedTuple):
    """How long the oldest start on a partition may have waited, and until when that applies."""

    lag_max_ms: int
    until_ms: int


class Starting(Protocol):
    """A scope whose start may be unconfirmed."""

    is_closed: bool

    @property
    def latest_status(self) -> StatusView | None: ...


class StartLimit:
    """The unconfirmed starts of one process, on the partitions where a start has lately been slow. Thread-safe."""

    def __init__(self, partitions: int = 1) -> None:
        self.partitions = partitions
        self.limits: dict[int, Limit] = {}
        """By partition. While it is empty, there is no need to call `admit`."""
        self._waiting: dict[int, deque[tuple[int, Starting]]] = {}  # each with the time of its start, oldest first
        self._lock = threading.Lock()

    def restrict(self, workflow_id: str, lag_max_ms: int = LAG_MAX_MS) -> None:
        """Limit a workflow's partition, unless it has a stricter limit. By default, this is for a timeout."""
        partition = self._find_partition(workflow_id)
        now_ms = clock.elapsed_ms()
        with self._lock:
            limit = self.limits.get(partition)
            if limit is None or lag_max_ms <= limit.lag_max_ms or now_ms >= limit.until_ms:
                self.limits[partition] = Limit(lag_max_ms, now_ms + LIMITED_FOR_MS)

    def admit(self, workflow_id: str, scope: Starting | None = None) -> bool:
        """Return whether a workflow may start now. If so, its `scope` counts as waiting until it has a status."""
        partition = self._find_partition(workflow_id)
        now_ms = clock.elapsed_ms()
        with self._lock:
            limit = self.limits.get(partition)
            if limit is None or now_ms >= limit.until_ms:
                self.limits.pop(partition, None)
                self._waiting.pop(partition, None)
                return True
            waiting = self._waiting.setdefault(partition, deque())
            while waiting and (waiting[0][1].is_closed or waiting[0][1].latest_status is not None):
                waiting.popleft()
            if len(waiting) >= WAITING_MAX and now_ms - waiting[0][0] > limit.lag_max_ms:
                self.limits[partition] = Limit(limit.lag_max_ms, now_ms + LIMITED_FOR_MS)
                return False
            if scope is not None:
                waiting.append((now_ms, scope))
            return True

    def _find_partition(self, workflow_id: str) -> int:
        return partition_for(record_key(workflow_id), self.partitions)
