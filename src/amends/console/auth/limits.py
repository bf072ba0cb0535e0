"""A rate limiter with bounded memory. No I/O."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Hashable

from amends.console.auth.identity import AccessDenied


class RateLimiter:
    """One token bucket for each caller, holding a minute's requests. The least recently seen caller is evicted."""

    def __init__(self, per_minute: int, callers_max: int = 10_000) -> None:
        self._per_minute = per_minute
        self._callers_max = callers_max
        self._buckets: OrderedDict[Hashable, tuple[float, int]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._buckets)

    def charge(self, caller: Hashable, now_ms: int) -> None:
        """Count one request. Raises `AccessDenied` if the caller is over the limit."""
        left, seen_at_ms = self._buckets.pop(caller, (self._per_minute, now_ms))
        left = min(self._per_minute, left + max(0, now_ms - seen_at_ms) * self._per_minute / 60_000)
        self._buckets[caller] = (left - 1 if left >= 1 else left, now_ms)
        if len(self._buckets) > self._callers_max:
            self._buckets.popitem(last=False)
        if left < 1:
            raise too_many_requests(self._per_minute, math.ceil((1 - left) * 60 / self._per_minute))


def too_many_requests(per_minute: int, wait_s: int) -> AccessDenied:
    """Return the refusal for a caller that is over a limit."""
    message = f"Too many requests: the limit is {per_minute} per minute. Try again in {wait_s} s."
    return AccessDenied(message, 429, "rate_limited", retry_after_s=wait_s)
