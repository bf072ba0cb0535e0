"""The clock that measures leases. It is monotonic and keeps running while the machine is suspended.

A process checks its lease before it sends a request (assumption A1 in docs/concepts.md). A clock that stops during a
suspend would report that no time has passed, so this module uses CLOCK_BOOTTIME where it is available. All processes on
a machine share this clock.
"""

from __future__ import annotations

import time

LEASE_CLOCK: int = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def lease_clock_ms() -> int:
    return time.clock_gettime_ns(LEASE_CLOCK) // 1_000_000
