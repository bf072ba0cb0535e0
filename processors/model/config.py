"""The configuration of one partition's state machine: topics, lanes, repeat intervals and limits."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from amends.schemas._record import Record
from amends.schemas.contract import UndoTerms
from amends.schemas.topics import Topics


class BreakerConfig(Record):
    """When a circuit breaker opens, and for how long."""

    failures: int = 5  # workflows whose undos failed since the last undo closed; 0 disables the breaker
    pause_ms: int = 1_000  # doubles each time the breaker reopens
    pause_cap_ms: int = 60_000
    incident_ms: int = 30_000  # a breaker that stays open for longer opens an incident


class LimitShare(NamedTuple):
    """One partition's share of the concurrency limit and rate limit of a lane or tool."""

    concurrency: int
    per_s: float | None


@dataclass(frozen=True, slots=True)
class PartitionConfig:
    """The configuration of one partition.

    Only `grace_ms` affects state transitions. It decides which workflow run a late event belongs to, and whether a
    child started too long after its parent announced it.
    """

    topics: Topics = field(default_factory=Topics)
    lanes: frozenset[str] = frozenset({"default"})
    command_repeat_ms: int = 5_000  # a command is repeated at this interval until its STARTED is seen
    lane_again_ms: int = 60_000  # how often a missing lane is checked again
    grace_ms: int = 3_600_000  # how long, in append time, a closed workflow accepts events that name no run
    held_longer_ms: int = 0  # extra time before eviction, because append times can go back after a leader change
    carry_after_ms: int | None = None  # when to snapshot an open workflow to the ledger; None: never
    snapshot_again_ms: int = 60_000  # a snapshot that has not been read back by then is written again
    retention_ms: int | None = None  # the ledger's, which no archived status record may outlast
    reported_retention_ms: int | None = None  # the same, if the broker has confirmed it; it limits agents' pauses
    source: str = "/amends/processor"
    group: str = "amends-processor"  # named in dead letters
    breaker: BreakerConfig = field(default_factory=BreakerConfig)
    partitions: int = 1  # the ledger's partition count, by which the limits below are divided
    status_shards: int = 0  # how many shards status records can be sent to
    lane_undos_max: int = 4_096  # concurrent undos per lane, over all partitions
    tool_undos_max: int = 2_048  # concurrent undos per tool, over all partitions
    lane_undos_per_minute: int | None = None  # undos started per lane; None: unlimited
    tool_undos_per_minute: int | None = None  # undos started per tool; None: unlimited
    unserved_after_ms: int = 60_000  # how long a lane may pick up no command before it gets an incident
    room_bytes: int = 0  # the setting `room_mb`

    def timeout_again_ms(self, lease_ms: int) -> int:
        """Return how long to wait before repeating a Timeout that was not accepted: a quarter of the lease."""
        return max(50, lease_ms // 4)

    def share(self, whole: int) -> int:
        """Return one partition's share of a global limit, which is at least one."""
        return max(1, whole // self.partitions)

    def of_lane(self) -> LimitShare:
        """Return this partition's share of a lane's limits."""
        return self._limit_share(self.lane_undos_max, self.lane_undos_per_minute)

    def of_tool(self, own: UndoTerms | None) -> LimitShare:
        """Return this partition's share of a tool's limits. The limits in its contract override the defaults."""
        return self._limit_share(
            self.tool_undos_max if own is None or own.undos_max is None else own.undos_max,
            self.tool_undos_per_minute if own is None or own.undos_per_minute is None else own.undos_per_minute,
        )

    def _limit_share(self, concurrency: int, per_minute: int | None) -> LimitShare:
        return LimitShare(self.share(concurrency), None if per_minute is None else per_minute / 60 / self.partitions)
