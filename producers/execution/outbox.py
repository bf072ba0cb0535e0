"""A workflow's pending writes, which are retried in order in the background until they are acknowledged."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable

from amends.producers.model.effects import Acknowledged, Unwritten, Write
from amends.producers.model.ledger import OnWritten
from amends.producers.model.outcome import OUTCOME_REDUCERS
from amends.schemas.facts import StepEvent, WorkflowEvent

logger = logging.getLogger(__name__)

OutboxEvent = StepEvent | WorkflowEvent

PENDING_WRITES_MAX = 10_000
"""The queue's limit. It matters in observe mode, where calls continue during an outage instead of waiting."""


class Outbox:
    """A queue that sends one event at a time, so that a report of success never overtakes earlier events.

    Failed and uncertain writes are retried; duplicates are harmless, because each event names its attempt or epoch. An
    outcome that is too large is reduced before the retry.
    """

    def __init__(self, send: Callable[[OutboxEvent, OnWritten], None], changed: Callable[[], None]) -> None:
        self._send = send
        self._changed = changed
        self._lock = threading.Lock()
        self._pending: deque[OutboxEvent] = deque()
        self._in_flight = self._has_failed = False
        self._dropped = 0

    def __len__(self) -> int:
        return len(self._pending)

    def is_advancing(self) -> bool:
        """Return whether events are pending and are being written without the help of `retry`."""
        with self._lock:
            return self._in_flight or (bool(self._pending) and not self._has_failed)

    def put(self, event: OutboxEvent) -> None:
        """Queue an event without blocking. If the queue is full, the event is dropped."""
        with self._lock:
            if len(self._pending) >= PENDING_WRITES_MAX:
                self._dropped += 1
                if self._dropped == 1:
                    logger.error(
                        "workflow %s has %d pending writes; further events are dropped",
                        event.workflow_id,
                        PENDING_WRITES_MAX,
                    )
                return
            self._pending.append(event)
        self.retry()

    def retry(self) -> None:
        """Send the oldest pending event, unless a write is in progress. The heartbeat thread calls this regularly."""
        with self._lock:
            if self._in_flight or not self._pending:
                return
            self._in_flight = True
            oldest = self._pending[0]
        self._send(oldest, self._written)

    def _written(self, write: Write) -> None:
        acknowledged = isinstance(write, Acknowledged)
        with self._lock:
            self._in_flight = False
            self._has_failed = not acknowledged
            if acknowledged:
                self._pending.popleft()
            elif isinstance(write, Unwritten) and write.too_large and isinstance(event := self._pending[0], StepEvent):
                self._pending[0] = next(
                    (less for smaller in OUTCOME_REDUCERS if (less := smaller(event)) != event), event
                )
        if acknowledged:
            self._changed()
            self.retry()
