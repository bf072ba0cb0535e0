"""Keeps a process from burying a slow processor in starts that nobody will wait for.

If more workflows start than a processor can serve, its lag grows until every start times out. It then spends all its
time on workflows that were refused, and completes none. So once a start has timed out, the process refuses new
workflows on that partition while several of its starts are waiting there. Until then it refuses nothing, because a
burst or a failover only needs patience.
"""

from __future__ import annotations

import threading
from collections import deque
from typing import Protocol

from amends.producers.execution import clock
from amends.producers.model.effects import StatusView
from amends.schemas.keys import partition_for, record_key

WAITING_MAX = 4
"""This many starts may always wait, so that a worker with a few threads waits out an outage instead of failing fast."""
LAG_MAX_MS = 1_000
LIMITED_FOR_MS = 60_000
"""How long the limit lasts after the last timeout or refusal."""


class Starting(Protocol):
    """A scope whose start may be unconfirmed."""

    is_closed: bool

    @property
    def latest_status(self) -> StatusView | None: ...


class StartLimit:
    """The unconfirmed starts of one process, on the partitions where a start has lately timed out. Thread-safe."""

    def __init__(self, partitions: int = 1) -> None:
        self.partitions = partitions
        self.limited_until_ms: dict[int, int] = {}
        """By partition. While it is empty, there is no need to call `admit`."""
        self._waiting: dict[int, deque[tuple[int, Starting]]] = {}  # each with the time of its start, oldest first
        self._lock = threading.Lock()

    def note_timeout(self, workflow_id: str) -> None:
        """Note that no processor has answered for a workflow in time."""
        with self._lock:
            self.limited_until_ms[self._find_partition(workflow_id)] = clock.elapsed_ms() + LIMITED_FOR_MS

    def admit(self, workflow_id: str, scope: Starting | None = None) -> bool:
        """Return whether a workflow may start now. If so, its `scope` counts as waiting until it has a status."""
        partition = self._find_partition(workflow_id)
        now_ms = clock.elapsed_ms()
        with self._lock:
            if now_ms >= self.limited_until_ms.get(partition, now_ms):
                self.limited_until_ms.pop(partition, None)
                self._waiting.pop(partition, None)
                return True
            waiting = self._waiting.setdefault(partition, deque())
            while waiting and (waiting[0][1].is_closed or waiting[0][1].latest_status is not None):
                waiting.popleft()
            if len(waiting) >= WAITING_MAX and now_ms - waiting[0][0] > LAG_MAX_MS:
                self.limited_until_ms[partition] = now_ms + LIMITED_FOR_MS
                return False
            if scope is not None:
                waiting.append((now_ms, scope))
            return True

    def _find_partition(self, workflow_id: str) -> int:
        return partition_for(record_key(workflow_id), self.partitions)
