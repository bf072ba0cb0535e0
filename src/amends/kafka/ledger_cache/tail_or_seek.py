"""Decide whether to keep tailing a partition or to stop and seek on the next read. No I/O.

Tailing wastes work on records that are never requested; seeking costs one extra broker request. The cheaper choice
depends on the read and write rates, so each partition keeps a credit. Each read adds the cost of one seek
(`SEEK_COST_RECORDS`) and subtracts the records wasted since the previous read. Tailing stops when the waste since the
last read exceeds the credit.

As a result, a lane that goes idle wastes at most its credit, an infrequent reader always seeks, and a frequent reader
tails from its second read. This is the ski-rental problem with memory. For the basic problem, see Karlin et al.,
*Competitive randomized algorithms for nonuniform problems*, 1990.

Costs are measured in records. Ledger offsets have no gaps, so they give the count even while the partition is not
tailed.

The total cost is at most twice that of the better strategy, plus the credit, which is at most 600 events or six seconds
of fetches. The broker holds each fetch for 5 ms, unless it has 256 KB to return, because every write of every agent
would otherwise complete one. A read waits for up to one fetch while the partition is tailed, and up to two after a
seek. The ledger may have been created again in between, so an ownership check counts a read only if it ends with the
compensator's own STARTED.

One reader does both. With one reader for each way, a switch between them could lose a check.
"""

from __future__ import annotations

from msgspec import Struct

SEEK_COST_RECORDS = 30
"""The cost of one seek, in records read. Measured with `python -m bench read-back`."""
SEEKS_KEPT = 20
"""The maximum credit, in seeks. It limits the wasted reads after a mass rollback."""
QUIET_MS = 10
"""Tailing for this long costs as much as one record, because even an idle partition causes empty fetches."""


class TailCredit(Struct, frozen=True):
    """The state of the cost model for one partition.

    Attributes:
        credit: How many records may be wasted before tailing stops.
        asked_to: The offset after the highest one requested.
        asked_at_ms: The time of the last read.
    """

    credit: int
    asked_to: int
    asked_at_ms: int

    def wasted_records(self, offset: int, now_ms: int) -> int:
        """Return the cost of tailing from the last read up to, but excluding, `offset`."""
        return max(0, offset - self.asked_to) + (now_ms - self.asked_at_ms) // QUIET_MS

    def should_keep_tailing(self, next_offset: int, now_ms: int) -> bool:
        """Return whether to keep tailing after reaching `next_offset`."""
        return self.wasted_records(next_offset, now_ms) <= self.credit


def after_read(
    previous: TailCredit | None, from_offset: int, to_offset: int, now_ms: int, *, seek_events: int = SEEK_COST_RECORDS
) -> TailCredit:
    """Return the credit after a read of this inclusive range. Pass None for a partition's first read."""
    if previous is None:
        return TailCredit(seek_events, to_offset + 1, now_ms)
    credit = previous.credit + seek_events - previous.wasted_records(from_offset, now_ms)
    return TailCredit(
        min(max(0, credit), SEEKS_KEPT * seek_events),
        max(previous.asked_to, to_offset + 1),
        now_ms,
    )
