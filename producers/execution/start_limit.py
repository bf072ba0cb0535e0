"""Keeps a process from burying a slow processor in starts that nobody will wait for.

If more workflows start than a processor can serve, its lag grows until every start times out. It then spends all its
time on workflows that were refused, and completes none. So a process refuses new workflows on a partition while several
of its starts have been waiting there for too long:

- After a start was confirmed late, too long is half the timeout. A new start would probably time out behind them.
- After a start has timed out, it is a second, so that the processor can catch up.

Otherwise it refuses nothing, because a burst or a failover only needs patience.

In an outage, an agent's new turn need not wait at all, because its user can be answered or told at once. After such a
turn's timeout, the process sends a lookup to each partition in the background. If that stays unanswered for a start's
whole wait, the partition is down until it answers. Jobs still wait, since a worker that failed fast would use up the
retries of its whole queue. So does every workflow that has started.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from typing import NamedTuple, Protocol

from amends.producers.execution import clock
from amends.producers.model import error_messages
from amends.producers.model.effects import StatusView
from amends.producers.model.ledger import AsksProcessors, Ledger, Question
from amends.schemas.keys import partition_for, record_key
from amends.tools.errors import LedgerUnavailable

WAITING_MAX = 4
"""This many starts may always wait, so that a worker with a few threads waits out an outage instead of failing fast."""
LAG_MAX_MS = 1_000
LIMITED_FOR_MS = 60_000
"""How long the limit lasts after the last late start or refusal."""
CHECK_PAUSE_S = 0.5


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
    """The unconfirmed starts of one process, on the partitions where a start has lately been slow. Thread-safe.

    Args:
        check_within_ms: How long a background check waits for its answer. Setting it to 0 ends all checks.
    """

    def __init__(self, partitions: int = 1, check_within_ms: int = 0) -> None:
        self.partitions = partitions
        self.check_within_ms = check_within_ms
        self.checks: dict[int, LedgerUnavailable | None] = {}
        """The partitions that are being checked, each with its last error. It is empty unless one is in doubt."""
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

    def require(self, workflow_id: str, scope: Starting | None = None) -> None:
        """Like `admit`, for a workflow that can begin without amends. Raises `LedgerUnavailable`, also in an outage."""
        if cause := self.checks.get(self._find_partition(workflow_id)):
            raise error_messages.still_down(workflow_id, cause)
        if not self.admit(workflow_id, scope):
            raise error_messages.overloaded(workflow_id)

    def begin_checks(self, ledger: Ledger) -> None:
        """Check every partition that is not being checked yet. Never waits."""
        if not self.check_within_ms:
            return
        ids = map(str, range(20 * self.partitions))  # enough to meet every partition
        for partition, id in {self._find_partition(id): id for id in ids}.items():
            with self._lock:
                if partition not in self.checks:
                    self.checks[partition] = None
                    threading.Thread(target=self._check, args=(ledger, partition, id), daemon=True).start()

    def _check(self, ledger: AsksProcessors, partition: int, id: str) -> None:
        """Keep a lookup on its way until one is answered, so that the end of an outage is seen at once."""
        try:
            while self.check_within_ms:
                try:
                    ledger.ask([Question(id)], self.check_within_ms)
                    return
                except LedgerUnavailable as error:
                    self.checks[partition] = error
                    time.sleep(CHECK_PAUSE_S)  # some errors come at once
        finally:
            del self.checks[partition]

    def _find_partition(self, workflow_id: str) -> int:
        return partition_for(record_key(workflow_id), self.partitions)
