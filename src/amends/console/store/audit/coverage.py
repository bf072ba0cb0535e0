"""Says for which times the audit trail and the reports are complete. No I/O.

The console derives entries from the ledger. If no console runs until Kafka has deleted some events, their entries are
never made. The console therefore keeps the time spans that it has read completely, and a report names the gaps.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.console.store.audit.entries import Span
from amends.console.views.times import format_timestamp
from amends.schemas._record import Record
from amends.schemas.text import format_count

SPANS_MAX = 1_000


class Coverage(Record):
    """The times for which every entry is known.

    Attributes:
        spans: Pairs of times, oldest first. One that starts at 0 reaches back to the start of the installation.
        warnings: Why entries are not being kept, or have been ignored.
    """

    spans: tuple[tuple[int, int], ...] = ()
    warnings: tuple[str, ...] = ()

    def find_gaps(self, since_ms: int, until_ms: int) -> list[Span]:
        """Return the parts of a period for which entries may be missing."""
        gaps = []
        for start_ms, end_ms in self.spans:
            if since_ms < min(start_ms, until_ms):
                gaps.append((since_ms, min(start_ms, until_ms)))
            since_ms = max(since_ms, end_ms)
        return [*gaps, (since_ms, until_ms)] if since_ms < until_ms else gaps

    def describe(self) -> str:
        """Say in a sentence or two how far back the data reaches."""
        if not self.spans:
            return "The console has not finished reading the ledger, so entries of any time may be missing."
        start_ms = self.spans[0][0]
        gaps = self.find_gaps(self.spans[0][0], self.spans[-1][1])
        reach = f"The data reaches back to {_format_time(start_ms) if start_ms else 'the start of this installation'}."
        return f"{reach} Entries may be missing {describe_gaps(gaps)}." if gaps else reach


def merge_spans(spans: Iterable[Span], from_ms: int = 0) -> tuple[Span, ...]:
    """Return the union of spans from a time on, as few spans in order."""
    merged: list[Span] = []
    for start_ms, end_ms in sorted((max(start, from_ms), end) for start, end in spans):
        if merged and start_ms <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(merged[-1][1], end_ms)
        elif start_ms < end_ms:
            merged.append((start_ms, end_ms))
    return tuple(merged[-SPANS_MAX:])


def describe_gaps(gaps: Iterable[Span]) -> str:
    gaps = [(start, end + 999) for start, end in gaps]  # rounded up, so that a gap within one second is not empty
    texts = [f"{f'from {_format_time(start)} to' if start else 'before'} {_format_time(end)}" for start, end in gaps]
    earlier = f", and in {format_count(len(texts) - 3, 'earlier period')}" if len(texts) > 3 else ""
    return ", and ".join(texts[-3:]) + earlier


def _format_time(at_ms: int) -> str:
    return f"{format_timestamp(at_ms)[:19]} UTC"
