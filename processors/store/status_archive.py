"""Track the archived status records of a partition, so that each is deleted in time.

An eviction deletes a workflow's status record. If the workflow was rolled back, its agent may return days later and
must learn what was undone, so the processor first copies the record to `archive_key`, where `look_up` finds it.

That key is a NUL byte, `archived`, another NUL byte and the id. Readers that list workflows skip such keys. A copy is
deleted after at most 30 days, when its partition has 10,000 newer ones, or when a later run of the id is evicted.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator

from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import StateRecord
from amends.processors.store.changelog import ARCHIVE_PREFIX
from amends.schemas.topics import DAY_MS, expiry_interval_ms

KEPT_MS = 30 * DAY_MS
RECORDS_MAX = 10_000
"""The limit for one partition. Every lookup reads all of them."""


def archive_period_ms(config: PartitionConfig) -> int:
    """Return how long to keep a record after the eviction, so that it is deleted within the ledger's retention."""
    if config.retention_ms is None:
        return KEPT_MS
    # On a quiet partition, the eviction and the deletion can each be an interval late.
    late_ms = config.grace_ms + config.held_longer_ms + 2 * expiry_interval_ms(config.retention_ms)
    return max(0, min(KEPT_MS, config.retention_ms - late_ms))


class StatusArchive:
    """The ids of the workflows that have an archived status record, each with the append time of its eviction."""

    def __init__(self, kept_ms: int = KEPT_MS) -> None:
        self._kept_ms = kept_ms
        self._since_ms = OrderedDict[str, int]()  # oldest first; a dict would scan the deleted entries at its start
        self._changed: dict[str, None] = {}

    def __contains__(self, workflow_id: str) -> bool:
        return workflow_id in self._since_ms

    def archived_at_ms(self, workflow_id: str) -> int | None:
        """Return the `timestamp_ms` of a workflow's archived status record, or None if it has none."""
        return self._since_ms.get(workflow_id)

    def restore(self, key: bytes, value: bytes | None) -> None:
        """Load one changelog record."""
        workflow_id = key.removeprefix(ARCHIVE_PREFIX).decode()
        if value is None:
            self._since_ms.pop(workflow_id, None)
        else:
            self._since_ms[workflow_id] = int(value)

    def restored(self) -> None:
        """Finish the restore. An engine may load the records in any order."""
        self._since_ms = OrderedDict(sorted(self._since_ms.items(), key=lambda each: each[1]))

    def add(self, workflow_id: str, at_ms: int) -> None:
        """Note a record as the newest, in place of any earlier one of this id."""
        self.remove(workflow_id)
        self._since_ms[workflow_id] = at_ms

    def remove(self, workflow_id: str) -> None:
        self._since_ms.pop(workflow_id, None)
        self._changed[workflow_id] = None

    def take_expired(self, now_ms: int) -> list[str]:
        """Remove and return the ids whose records are too old or exceed the limit."""
        expired = list[str]()
        excess = len(self._since_ms) - RECORDS_MAX
        for workflow_id, since_ms in self._since_ms.items():
            if len(expired) >= excess and now_ms < since_ms + self._kept_ms:
                break
            expired.append(workflow_id)
        for workflow_id in expired:
            self.remove(workflow_id)
        return expired

    def changes(self) -> Iterator[StateRecord]:
        """Yield the changelog records of the ids that changed since the last call."""
        changed, self._changed = self._changed, {}
        for workflow_id in changed:
            since_ms = self._since_ms.get(workflow_id)
            yield ARCHIVE_PREFIX + workflow_id.encode(), None if since_ms is None else b"%d" % since_ms
