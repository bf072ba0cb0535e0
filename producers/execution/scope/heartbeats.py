"""Decides which heartbeats a scope owes for its agent and its running calls. `HeartbeatThread` sends them.

A call counts as hung once it exceeds the longest of its `timeout`, its tool's `lease` and
`AMENDS_PRODUCER__CALL_MAX_MS` (one hour). Its outcome becomes unknown, and its workflow fails unless other work in it
is progressing. An idle parent also fails if all its children hang.

When a plain function exceeds its `timeout`, the agent gets `TimeoutError` and the outcome is unknown. The function
keeps running, because a thread cannot be stopped, and its eventual outcome is recorded so that a late effect can be
undone. A cancelled call does not wait for Kafka; its outcome is written in the background.

Workflows run under gevent and eventlet if the process is patched before its first workflow. Each greenlet counts as a
thread. Heartbeats come from a greenlet too, so code that does not yield for a whole lease fails the workflow.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from msgspec import Struct

from amends.producers.execution import clock
from amends.producers.execution.outbox import OutboxEvent
from amends.producers.execution.scope.status import StatusTracker
from amends.producers.flows.intent import heartbeat
from amends.producers.flows.lifecycle import Opening, owns_workflow, unanswered_heartbeat
from amends.producers.model.effects import Acknowledged, Write
from amends.producers.model.outcome import build_step_heartbeat
from amends.schemas.commands import Phase
from amends.schemas.facts import StepEvent, WorkflowEvent


class OpenAttempt(Struct):
    """An attempt that is running."""

    started: StepEvent
    lease_ms: int
    beat_at_ms: int
    until_ms: int  # after this time the call counts as hung and gets no more heartbeats


class Heartbeats:
    """The leases that one scope keeps alive. Thread-safe.

    Attributes:
        alive: Whether the agent's heartbeats are sent.
        is_pausing: The block ends in a pause. Another heartbeat would end the pause and shorten the lease.
        sent_at_ms: When the scope last sent any event, which renews the agent's lease. Zero makes a heartbeat due.
        attempts: The attempts that are running, by name.
        is_heard: If the agent is another process, tells whether it is known to be alive. Otherwise nothing is sent.
    """

    is_heard: Callable[[], bool] | None = None

    def __init__(self, opening: Opening, status: StatusTracker, lock: threading.RLock) -> None:
        self.alive = False
        self.is_pausing = False
        self.sent_at_ms = 0
        self.attempts: dict[str, OpenAttempt] = {}
        self._opening = opening
        self._config = opening.config
        self._status = status
        self._lock = lock
        self._calls_until_ms = 0  # when the most recent call would count as hung
        self._children: set[Heartbeats] = set()  # of the children started inside the scope that are not idle yet

    # --- calls and children -----------------------------------------------------------------------------------------

    def begin(self, started: StepEvent, lease_ms: int, now_ms: int) -> None:
        """Keep an attempt alive from now on. The caller holds the lock."""
        until_ms = self._calls_until_ms = now_ms + max(lease_ms, self._config.call_max_ms)
        self.attempts[started.attempt] = OpenAttempt(started, lease_ms, now_ms, until_ms)

    def may_take(self, attempt: str, timeout_ms: int) -> None:
        """Allow an attempt to run for `timeout_ms` before it counts as hung."""
        with self._lock:
            known = self.attempts.get(attempt)
            if known is not None:
                known.until_ms = max(known.until_ms, clock.elapsed_ms() + timeout_ms)

    def drop(self, attempt: str) -> bool:
        """Stop tracking an attempt whose flow has ended. Return whether it was still running."""
        if attempt not in self.attempts:
            return False
        with self._lock:
            return self.attempts.pop(attempt, None) is not None

    def running_steps(self) -> dict[str, StepEvent]:
        """Return the STARTED event of each attempt that is running, by the attempt's name."""
        return {name: attempt.started for name, attempt in self.attempts.copy().items()}

    def has_started_call(self) -> bool:
        """Return whether the scope has started a call."""
        return bool(self._calls_until_ms)

    def adopt(self, child: Heartbeats) -> None:
        """Count a child's progress as the agent's. The caller holds the lock."""
        self._children.add(child)

    def release(self, child: Heartbeats) -> None:
        """Stop counting a child. The caller holds the lock."""
        self._children.discard(child)

    def idle(self) -> bool:
        """Return whether nothing needs heartbeats any more."""
        return not self.alive and not self.attempts and not self._children

    # --- heartbeats -------------------------------------------------------------------------------------------------

    def is_resting(self, now_ms: int) -> bool:
        """Return whether the scope is open, with no call and no heartbeat due. It takes no lock, so it is cheap."""
        return self.alive and not self.attempts and (now_ms - self.sent_at_ms) * 3 < self._config.lease_ms

    def due(self, now_ms: int, wall_ms: int) -> list[OutboxEvent]:
        """Return the heartbeats that are due. The heartbeat thread calls this.

        A hung call gets no heartbeats. While a call is hung the agent gets none either, because it may be waiting for
        that call forever. The same applies if all nested children are hung and the agent's own last call is as old as a
        hung one. Other events of the workflow, including the heartbeats of other calls, still renew the agent's lease.
        """
        if self.is_heard is not None and not self.is_heard():
            return []
        hangs = self._children_hang(now_ms)
        with self._lock:
            due: list[OutboxEvent] = []
            for attempt in self.attempts.values():
                if now_ms >= attempt.until_ms:
                    hangs = True
                elif (now_ms - attempt.beat_at_ms) * 3 >= attempt.lease_ms:
                    attempt.beat_at_ms = now_ms
                    due.append(build_step_heartbeat(attempt.started, wall_ms))
            if (
                not due
                and not hangs
                and not self.is_pausing
                and (now_ms - self.sent_at_ms) * 3 >= self._config.lease_ms
            ):
                due.extend(self.of_agent(wall_ms))
            if due:
                self.sent_at_ms = now_ms
            return due

    def _children_hang(self, now_ms: int) -> bool:
        """Return whether the scope has active children and neither it nor any of them is making progress."""
        with self._lock:
            children = [child for child in self._children if child.alive]
        return bool(children) and now_ms >= self._calls_until_ms and all(child._hangs(now_ms) for child in children)

    def _hangs(self, now_ms: int) -> bool:
        """Return whether the scope has written nothing for a lease because a call in it or in a child is hung."""
        with self._lock:
            is_silent = now_ms - self.sent_at_ms >= self._config.lease_ms
            hangs = any(now_ms >= attempt.until_ms for attempt in self.attempts.values())
        return is_silent and (hangs or self._children_hang(now_ms))

    def of_agent(self, wall_ms: int) -> list[WorkflowEvent]:
        """Return the agent's heartbeat, or nothing if the scope has ended or is not running the workflow."""
        status = self._status.latest
        started_offset = self._status.started_offset
        if not self.alive or started_offset is None:
            return []
        if status is None and (self._opening.acquires or self._opening.retries):
            return []  # it would show a dead owner as alive
        if status is None:
            return [unanswered_heartbeat(self._config, self._opening.instance, wall_ms)]
        running = status.phase in (Phase.RUNNING, Phase.FINISHING) or status.stopped
        if not running or not owns_workflow(self._opening, started_offset, status):
            return []
        return [heartbeat(self._config, status, self._opening.instance, wall_ms)]

    def on_written(self, write: Write) -> None:
        """Handle the result of a heartbeat write. If it was not acknowledged, the next one is due at once."""
        if not isinstance(write, Acknowledged):
            self.sent_at_ms = 0

    def shortest_lease_ms(self) -> int:
        """Return the shortest lease among the workflow and its running attempts."""
        if not self.attempts:
            return self._config.lease_ms
        with self._lock:
            return min([self._config.lease_ms, *(attempt.lease_ms for attempt in self.attempts.values())])
