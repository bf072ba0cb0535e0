"""Decide when a client is replaced because it has no connection to any broker.

While all brokers are fenced, as after a freeze, their metadata lists none. librdkafka then drops them all, and may
never bootstrap again (confluentinc/librdkafka#5301). To the client, this looks like an outage.

An agent's process must not exit, so amends replaces a client that has had no connection for ten seconds. A checkpoint
or the closing of a group member can also hang. amends abandons such a call, whose client and threads remain until it
returns.
"""

from __future__ import annotations

LOST_AFTER_S = 10.0


class ConnectionWatch:
    """Tracks how long a client has been without a connection."""

    def __init__(self, session_s: float = 0) -> None:
        # A group member that reconnects within its session keeps its partitions.
        self._limit_s = max(LOST_AFTER_S, session_s)
        self._down_since_s: float | None = None

    def is_lost(self, is_connected: bool, now_s: float) -> bool:
        """Record an observation, and return whether to replace the client. The next client gets as much time."""
        if is_connected:
            self._down_since_s = None
        elif self._down_since_s is None:
            self._down_since_s = now_s
        elif now_s - self._down_since_s >= self._limit_s:
            self._down_since_s = now_s
            return True
        return False
