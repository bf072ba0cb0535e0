"""Under load, hold back output that no agent waits for, so that it is coalesced by key and sent in large batches."""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.model.messages import OutputRecord

HOLD_MS = 250
QUIET_RECORDS_MAX = 10
"""Up to this many records per `HOLD_MS` are sent at once, so the console and the CLI do not lag a quiet system."""


class HeldRecords:
    """The latest `may_wait` record of each topic and key, from one ledger partition."""

    __slots__ = ("_count", "_count_before", "_period", "_records", "_since_ms")

    def __init__(self) -> None:
        self._records: dict[tuple[str, bytes | None], OutputRecord] = {}
        self._since_ms = 0
        self._period = self._count = self._count_before = 0

    def sift(self, records: Iterable[OutputRecord], now_ms: int) -> list[OutputRecord]:
        """Hold the records that may wait, and return the others. The records of one key stay in order."""
        held = self._records
        urgent = []
        if not held:
            self._since_ms = now_ms
        for record in records:
            if record.may_wait and self._count_and_check_busy(now_ms):
                held[record.topic, record.key] = record
                continue
            if held and (earlier := held.pop((record.topic, record.key), None)) is not None:
                urgent.append(earlier)
            urgent.append(record)
        return urgent

    def _count_and_check_busy(self, now_ms: int) -> bool:
        """Count one record, and return whether this period of `HOLD_MS` or the previous one is over the limit."""
        period = now_ms // HOLD_MS
        if period != self._period:
            self._count_before = self._count if period == self._period + 1 else 0
            self._period = period
            self._count = 0
        self._count += 1
        return max(self._count, self._count_before) > QUIET_RECORDS_MAX

    def is_due(self, now_ms: int) -> bool:
        """Return whether a record has waited long enough, or the clock has gone back."""
        return bool(self._records) and not 0 <= now_ms - self._since_ms < HOLD_MS

    def take(self) -> list[OutputRecord]:
        """Return the held records and forget them."""
        taken, self._records = self._records, {}
        return list(taken.values())
