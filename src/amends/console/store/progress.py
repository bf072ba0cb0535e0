"""Tracks how current the store is, and lets readers wait for the follower.

An operator writes a decision to Kafka, and expects the next page to show it. The follower reports its progress here, so
that a request can wait for it or say how old its data is.
"""

from __future__ import annotations

import threading

from amends.console.store.rows import Freshness

CURRENT_WITHIN_MS = 10_000


class Progress:
    """The follower's state, shared between threads.

    The follower works in rounds: it asks Kafka for the end offsets, and waits until the database has reached them.
    It reads its own share of the partitions meanwhile.
    """

    def __init__(self, as_of_ms: int | None) -> None:
        self._condition = threading.Condition()
        self.is_followed = False
        self.is_wanted = False  # a reader waits for the next round
        self.records_behind = 0
        self._as_of_ms = as_of_ms
        self._begun = self._finished = 0
        self._connected = False
        self._error = ""

    def begin_round(self) -> None:
        """Call this before asking for the end offsets."""
        with self._condition:
            self._begun += 1
            self.is_wanted = False

    def connect(self) -> None:
        self._connected = True
        self._error = ""

    def finish_round(self, as_of_ms: int) -> None:
        with self._condition:
            self._as_of_ms = as_of_ms
            self._finished = self._begun
            self._condition.notify_all()

    def fail(self, error: str) -> None:
        with self._condition:
            self._connected = False
            self._error = error
            self._condition.notify_all()

    def reset(self) -> None:
        """Note that the store is empty again."""
        self._as_of_ms = None

    def catch_up(self, timeout_s: float) -> bool:
        """Wait for a round that begins after this call. Return False at once while Kafka cannot be read."""
        with self._condition:
            begun = self._begun
            self.is_wanted = True
            self._condition.wait_for(lambda: self._finished > begun or bool(self._error), timeout_s)
            return self._finished > begun

    def describe(self, now_ms: int, unreadable: int) -> Freshness:
        as_of_ms = self._as_of_ms
        is_current = self._connected and as_of_ms is not None and now_ms - as_of_ms < CURRENT_WITHIN_MS
        return Freshness(as_of_ms, self._connected, is_current, self.records_behind, self._error, unreadable)
