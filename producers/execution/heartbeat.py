"""The background thread that sends heartbeats for a runtime's workflows and retries their pending writes.

It is a separate thread so that an agent does not look dead while a tool blocks the event loop or a model takes minutes
to answer.
"""

from __future__ import annotations

import gc
import logging
import os
import threading
import time
from collections import deque
from collections.abc import Callable

from amends.common.threads import join_within
from amends.producers.execution import clock
from amends.producers.execution.scope import Scope
from amends.producers.model.ledger import Ledger

logger = logging.getLogger(__name__)

LOOKS_PER_LEASE = 12
"""A heartbeat is due after a third of a lease, and is then sent within a twelfth of a lease."""

INTERVAL_MIN_MS = 20
INTERVAL_MAX_MS = 500  # pending writes are retried at least this often
DRAIN_WITHIN_MS = 3_000

_collecting_thread: int | None = None


def _note_collection(phase: str, _: object) -> None:
    global _collecting_thread
    _collecting_thread = threading.get_ident() if phase == "start" else None


gc.callbacks.append(_note_collection)


class HeartbeatThread:
    """Serves each scope until it is idle. The daemon thread starts when the first scope is added."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._scopes: set[Scope] = set()
        self._lock = threading.Lock()
        self._wake = threading.Event()
        self._thread: threading.Thread | None = None
        self._interval_ms = INTERVAL_MAX_MS
        self._stopped = False
        self._is_parked = False  # the thread found no scopes and waits without a timeout
        self._deferred: deque[Callable[[], None]] = deque()

    def add(self, scope: Scope) -> None:
        """Start serving `scope`."""
        with self._lock:
            self._scopes.add(scope)
            was_parked, self._is_parked = self._is_parked, False
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="amends-heart", daemon=True)
                self._thread.start()
        if was_parked:
            self._wake.set()
        self.hurry(scope.config.lease_ms)

    def remove(self, scope: Scope) -> None:
        """Stop serving `scope`, and release its subscription."""
        with self._lock:
            self._scopes.discard(scope)
        scope.forget()

    def run_outside_collection(self, action: Callable[[], None]) -> None:
        """Run `action` now or, if this thread is collecting garbage, at the next round.

        A collection can close an abandoned generator in any thread, even one that holds a lock that `action` needs.
        """
        if _collecting_thread == threading.get_ident():
            self._deferred.append(action)
        else:
            action()

    def hurry(self, lease_ms: int) -> None:
        """Shorten the interval if a lease of `lease_ms` requires it. This is cheap if it does not."""
        if lease_ms < self._interval_ms * LOOKS_PER_LEASE:
            self._interval_ms = max(INTERVAL_MIN_MS, lease_ms // LOOKS_PER_LEASE)
            self._wake.set()

    def stop(self) -> None:
        """Stop the thread, and wait a limited time for the pending writes."""
        self._stopped = True
        self._wake.set()
        if self._thread is not None:
            join_within(self._thread, timeout_s=5)
        self._run_deferred()
        with self._lock:
            owing = [(each.config.workflow_id, each.events.outbox) for each in self._scopes if each.events.outbox]
        for _, outbox in owing:
            outbox.retry()
        # An outbox sends one event at a time, so a flush of the ledger's client would deliver only the first.
        give_up_at = time.monotonic() + DRAIN_WITHIN_MS / 1000
        while any(outbox.is_advancing() for _, outbox in owing) and time.monotonic() < give_up_at:
            time.sleep(0.005)
        for workflow_id, outbox in owing:
            if outbox:
                logger.warning("workflow %r: closing before the ledger has %d of its events", workflow_id, len(outbox))

    def _run(self) -> None:
        pid = os.getpid()
        while not self._stopped:
            self._wake.wait(self._plan_next_round())
            self._wake.clear()
            if os.getpid() != pid:  # under gevent or eventlet, this thread is a greenlet and survives a fork
                return
            self._run_deferred()
            with self._lock:
                scopes = tuple(self._scopes)
            now_ms = clock.elapsed_ms()
            for scope in scopes:
                if scope.heartbeats.is_resting(now_ms) and not scope.events.outbox:
                    continue
                try:
                    serve(scope, self._ledger)
                    if scope.idle():
                        self.remove(scope)
                except Exception:  # a bug in one scope must not stop the heartbeats of the others
                    logger.exception("could not send the heartbeat of workflow %s", scope.config.workflow_id)

    def _run_deferred(self) -> None:
        while self._deferred:
            try:
                self._deferred.popleft()()
            except Exception:
                logger.exception("could not end an abandoned workflow")

    def _plan_next_round(self) -> float | None:
        """Return the seconds until the next round, or None if there are no scopes."""
        self._interval_ms = INTERVAL_MAX_MS  # first, so that a lease that the lines below miss wakes the thread
        with self._lock:
            scopes = tuple(self._scopes)
            self._is_parked = not scopes
        if not scopes:
            return None
        shortest_ms = min(scope.heartbeats.shortest_lease_ms() for scope in scopes) // LOOKS_PER_LEASE
        self._interval_ms = min(INTERVAL_MAX_MS, max(INTERVAL_MIN_MS, shortest_ms))
        return self._interval_ms / 1000


def serve(scope: Scope, ledger: Ledger) -> None:
    """Send a scope's heartbeats that are due, and retry its pending writes."""
    for event in scope.heartbeats.due(clock.elapsed_ms(), clock.wall_ms()):
        ledger.send(event, scope.heartbeats.on_written)
    scope.events.retry_pending_writes()
