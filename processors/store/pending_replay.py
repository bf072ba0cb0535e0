"""The placeholder for an evicted run that an event has named and that awaits a replay.

The checkpoint stores the run's start offset and the offset of that event, so a new owner restarts the replay.

While a run awaits a replay, the events of its id that name no loaded run are buffered in order. The buffer is not
checkpointed: a new owner's replay extends to the checkpoint's offset and so reads those events again.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from amends.processors.model.messages import LedgerRecord
from amends.schemas.rules.lookups import Skips

WAITING_MAX = 1_000
"""Maximum number of records buffered for one run. On overflow, the replay reads them from the ledger instead."""


@dataclass(slots=True)
class PendingReplay:
    """A run that awaits a replay."""

    workflow_offset: int
    """Offset of the run's STARTED. In a search for a child, whose start is unknown, the offset of the request."""
    since_offset: int
    """Offset of the event that triggered the replay. The id's unapplied events from here on are applied after it."""
    was_gone: bool = False
    """True if an earlier replay did not find the run's start and opened a `start_gone` incident."""
    from_ms: int | None = None
    """In a search for a child, the append time from which to read."""
    skips: Skips = ()
    """Ranges without a record of this id, as the operator's request listed them. They are not checkpointed."""
    unskipped_to: int = -1
    """The offset of the id's last heartbeat timeout, once a pass has found it. Everything before it must be read."""
    waiting: list[LedgerRecord] = field(default_factory=list)
    overflowed: bool = False

    def wait(self, record: LedgerRecord) -> None:
        """Buffer a record until the replay has finished."""
        if len(self.waiting) >= WAITING_MAX:
            self.overflowed = True
            self.waiting.clear()
        if not self.overflowed:
            self.waiting.append(record)
