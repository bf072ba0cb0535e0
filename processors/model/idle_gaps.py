"""Track idle gaps on a ledger partition, so that a Kafka outage does not fail agents that are alive.

The state machine's only clock is the broker's append time. A Timeout is a proposal, which is accepted if its own append
time is past due and no later event has re-armed the timer. A timer due at T fires once every event appended before T
has been applied, so consumer lag can delay it but cannot make it fire early or suppress it.

An idle gap is the time between two consecutive records of a partition, including Timeouts. A gap longer than half a
lease extends, by its own length, every heartbeat deadline armed before it. Gaps shorter than a full lease add at most
one lease in total, because sparse traffic would otherwise postpone the deadline indefinitely.

A dead agent on an otherwise idle partition is detected after two leases: a rejected Timeout is itself a record, so the
repeated proposals split the gap.
"""

from __future__ import annotations

from dataclasses import dataclass, field

IDLE_GAP_MIN_MS = 200
"""Shorter gaps are not recorded, because they matter only to leases under 400 ms."""
JITTER_MS = 50
"""Append times that go back by no more than this are treated as clock skew rather than a clock jump."""
IDLE_GAPS_MAX = 4_096
_RELEVANT_FOR = 256
"""Pruning drops a gap older than this multiple of its length. It can only extend a lease of under twice that length."""


@dataclass(slots=True)
class IdleGaps:
    """The idle gaps of one partition, oldest first, as (append time of the record that ended the gap, length in ms)."""

    last_at_ms: int = 0
    gaps: list[tuple[int, int]] = field(default_factory=list[tuple[int, int]])

    def record(self, at_ms: int) -> None:
        """Account for a record appended at `at_ms`.

        If time went back (a clock jump, or a new leader with a slower clock), gaps that ended after `at_ms` are cut off
        there. A gap is always measured from the preceding record alone, so a replay that starts at any offset measures
        the same gaps from there on.
        """
        while self.gaps and at_ms < self.gaps[-1][0]:
            self._shorten(at_ms)
        gap_ms = at_ms - self.last_at_ms
        if self.last_at_ms and gap_ms >= IDLE_GAP_MIN_MS:
            self.gaps.append((at_ms, gap_ms))
            if len(self.gaps) > IDLE_GAPS_MAX:
                self._prune(at_ms)
        self.last_at_ms = at_ms

    def learn(self, other: IdleGaps) -> None:
        """Add the gaps known only to `other`, such as those in a snapshot that predate the ledger's oldest record."""
        unknown = [gap for gap in other.gaps if not any(_overlap(gap, known) for known in self.gaps)]
        self.gaps = sorted([*self.gaps, *unknown])

    def heartbeat_due_ms(self, armed_at_ms: int, lease_ms: int, as_of_ms: int | None = None) -> int:
        """Return when a heartbeat lease armed at `armed_at_ms` expires, extended by the idle gaps since then.

        Args:
            as_of_ms: Ignore gaps that ended later, so that an event whose processing was delayed is evaluated only
                against the records before it.
        """
        due_ms = armed_at_ms + lease_ms
        if not self.gaps or self.gaps[-1][0] <= armed_at_ms:  # nearly always
            return due_ms
        short_ms = 0
        for ended_ms, gap_ms in reversed(self.gaps):
            if ended_ms <= armed_at_ms:
                break
            if as_of_ms is not None and ended_ms > as_of_ms:
                continue
            if gap_ms >= lease_ms:
                due_ms += gap_ms
            elif gap_ms * 2 > lease_ms:
                short_ms += gap_ms
        return due_ms + min(short_ms, lease_ms)

    def _shorten(self, at_ms: int) -> None:
        ended_ms, gap_ms = self.gaps.pop()
        # otherwise keep the length, by which a Timeout may already have been evaluated
        if ended_ms - at_ms > JITTER_MS:
            gap_ms -= ended_ms - at_ms
        if gap_ms >= IDLE_GAP_MIN_MS:
            self.gaps.append((at_ms, gap_ms))

    def _prune(self, now_ms: int) -> None:
        kept = [(at, gap) for at, gap in self.gaps if now_ms - at < gap * _RELEVANT_FOR]
        self.gaps = kept[-IDLE_GAPS_MAX // 2 :]


def _overlap(one: tuple[int, int], other: tuple[int, int]) -> bool:
    return min(one[0], other[0]) - max(one[0] - one[1], other[0] - other[1]) > JITTER_MS
