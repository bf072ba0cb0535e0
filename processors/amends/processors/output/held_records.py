"""Hold back output that nobody waits for, so that it is coalesced by key and sent in large batches."""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.model.messages import OutputRecord

HOLD_MS = 250


class HeldRecords:
    """The latest `may_wait` record of each topic and key, from one ledger partition."""

    __slots__ = ("_records", "_since_ms")

    def __init__(self) -> None:
        self._records: dict[tuple[str, bytes | None], OutputRecord] = {}
        self._since_ms = 0

    def sift(self, records: Iterable[OutputRecord], now_ms: int) -> list[OutputRecord]:
        """Hold the records that may wait, and return the others. The records of one key stay in order."""
        held, urgent = self._records, []
        if not held:
            self._since_ms = now_ms
        for record in records:
            if record.may_wait:
                held[record.topic, record.key] = record
                continue
            if held and (earlier := held.pop((record.topic, record.key), None)) is not None:
                urgent.append(earlier)
            urgent.append(record)
        return urgent

    def is_due(self, now_ms: int) -> bool:
        """Return whether a record has waited long enough, or the clock has gone back."""
        return bool(self._records) and not 0 <= now_ms - self._since_ms < HOLD_MS

    def take(self) -> list[OutputRecord]:
        """Return the held records and forget them."""
        taken, self._records = self._records, {}
        return list(taken.values())
