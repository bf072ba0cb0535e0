"""Limit a restore to the time for which the broker keeps the changelog's tombstones. No I/O.

A longer restore could read a value, and reach its tombstone only after the broker has removed that.

The broker rejects a fenced owner's records, so this engine needs no compaction lag like Faust's. A tuned changelog
keeps tombstones and transaction markers for an hour. The limit is three quarters of that time, and at most 18 hours.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from amends.processors.runtime.interfaces import EngineError
from amends.schemas.topics import DAY_MS, MINUTE_MS, TOMBSTONES_KEPT_MS

RESTORE_MAX_MS = TOMBSTONES_KEPT_MS * 3 // 4
"""The limit on a tuned changelog. A shorter restore never asks how the topic is configured."""
POLL_GAP_MAX_MS = DAY_MS
"""The longest poll interval that librdkafka accepts. A restore runs inside a poll; the watchdog ends a blocked loop."""


class RestoreTooSlowError(EngineError):
    """Reading the changelog took so long that deletions may have been missed. A later restart may succeed."""

    exit_code = 75


class RestoreDeadline:
    """The time limit of one restore.

    Args:
        partitions: The partitions whose state is being loaded.
        read_retention_ms: Returns the changelog's current `delete.retention.ms`, or None if it cannot be read.
    """

    def __init__(self, partitions: Collection[int], read_retention_ms: Callable[[], int | None]) -> None:
        self._partitions = sorted(partitions)
        self._read_retention_ms = read_retention_ms
        self._limit_ms = RESTORE_MAX_MS

    def check(self, elapsed_ms: float, *, is_done: bool = False) -> None:
        """Raise RestoreTooSlowError if tombstones may have been missed.

        A long restore reads the setting again when it `is_done`, because the topic may have been tuned meanwhile.
        """
        if not self._partitions or elapsed_ms <= (RESTORE_MAX_MS if is_done else self._limit_ms):
            return
        retention_ms = self._read_retention_ms()
        self._limit_ms = max(RESTORE_MAX_MS, min(retention_ms or 0, POLL_GAP_MAX_MS) * 3 // 4)
        if elapsed_ms > self._limit_ms:
            setting = "cannot be read" if retention_ms is None else f"is {retention_ms}"
            raise RestoreTooSlowError(
                f"the state of ledger partitions {self._partitions} was not read within {self._limit_ms // MINUTE_MS} "
                f"minutes, and the changelog's delete.retention.ms {setting}, so the broker may have removed deletions "
                "that were not read yet. No event was applied to that state. Run `amends topics check` to see whether "
                "the changelog is compacted promptly, or add processors so that each restores fewer partitions"
            )
