"""Decide when the engine takes a checkpoint and how long it lets events accumulate. No I/O.

A commit costs the broker 2 to 4 ms whatever its size, so the delay stretches from `checkpoint_ms` up to one second, to
keep commits within 5% of the time. After a crash, the next owner reapplies the events since the last checkpoint and
repeats their output. A clean stop or a rebalance commits a final checkpoint.
"""

from __future__ import annotations

DEFERRAL_FACTOR = 5
"""While events keep arriving, a checkpoint may wait for this multiple of its delay."""
DEFERRAL_MAX_MS = 5_000
DEFERRED_EVENTS_MAX = 2_000
"""A checkpoint of this many events is not deferred. The next owner reapplies them in about a tenth of a second."""

GATHER_WORKFLOWS_MIN = 5
"""A batch with fewer workflows causes no pause. They may be all that are running, each waiting for the processor."""
GATHER_WORKFLOWS_PER_MS = 2
GATHER_MAX_MS = 10


class CheckpointSchedule:
    """Schedules one partition's next checkpoint.

    A transaction costs the broker the same whatever its size, and only incidents wait for it. A checkpoint without them
    is therefore due once the partition has been quiet for the delay, has enough events, or has waited for too long.
    """

    __slots__ = ("_changed_at_ms", "_events", "_since_ms")

    def __init__(self, now_ms: int) -> None:
        self._since_ms = self._changed_at_ms = now_ms
        self._events = 0

    def due_at_ms(self, now_ms: int, events: int, delay_ms: int, *, has_incidents: bool = False) -> int:
        """Return when the checkpoint is due, given the number of events that it would cover now."""
        if events != self._events:
            self._events = events
            self._changed_at_ms = now_ms
        if has_incidents or events >= DEFERRED_EVENTS_MAX:
            return self._since_ms + delay_ms
        longest_ms = max(delay_ms, min(DEFERRAL_FACTOR * delay_ms, DEFERRAL_MAX_MS))
        return min(self._changed_at_ms + delay_ms, self._since_ms + longest_ms)


def gather_ms(workflows: int, *, is_backlog: bool) -> int:
    """Return how long to let events accumulate after a batch with events of this many workflows.

    Larger batches cost less per event: the code stays in the CPU's caches, and their output shares produce requests.
    """
    if is_backlog or workflows < GATHER_WORKFLOWS_MIN:
        return 0
    return min(workflows // GATHER_WORKFLOWS_PER_MS, GATHER_MAX_MS)
