"""The wall clock and the monotonic clock, in milliseconds.

Agents and compensators measure leases with clocks of their own, which also count the time that a machine sleeps.
"""

from __future__ import annotations

import time


def wall_ms() -> int:
    """Return Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def monotonic_ms() -> int:
    """Return the time of `time.monotonic` in milliseconds."""
    return time.monotonic_ns() // 1_000_000
