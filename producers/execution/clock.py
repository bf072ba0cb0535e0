"""The producer's monotonic clock and wall clock."""

from __future__ import annotations

import time

from amends.producers.model.effects import Instant

# CLOCK_MONOTONIC stops while a machine is suspended, but leases keep running, so the fence must count that time.
_SLEEP_COUNTS = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def elapsed_ms() -> int:
    """Return monotonic time in milliseconds, including system sleep where the platform supports that."""
    return time.clock_gettime_ns(_SLEEP_COUNTS) // 1_000_000


def wall_ms() -> int:
    """Return Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


def now() -> Instant:
    """Read both clocks."""
    return Instant(elapsed_ms(), wall_ms())
