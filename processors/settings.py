"""Processor settings, read from `AMENDS_PROCESSOR__<NAME>` or the `[processor]` table of the settings file.

A processor restores each partition that is new to it from the changelog. That takes time in proportion to the open
workflows and those that closed within `grace_ms`, provided that the brokers compact the changelog promptly. `amends
topics create` gives a new changelog these settings, and `amends topics tune` an existing one:

| Setting | Value | Reason |
|---|---|---|
| `min.compaction.lag.ms` | 0 | Only Faust's changelog needs a lag. |
| `segment.ms` | 10 minutes | The newest segment is never compacted. |
| `max.compaction.lag.ms` | 30 minutes | Compaction does not wait until half of the log is new. |
| `delete.retention.ms` | 1 hour | A restore must see every tombstone, so it gives up after 45 minutes. |

Closed workflows spend `grace_ms` in unnamed files in `TMPDIR`, which `df` counts but `du` does not, and which need no
cleanup. They stay in memory with the Faust engine, or while the directory is missing, read-only or full. Damaged data
causes a restore.
"""

from __future__ import annotations

from typing import Literal, Self

from pydantic import Field, model_validator

from amends.common.config.section import Section
from amends.common.errors import SettingsMisfit


class ProcessorSettings(Section):
    """Settings of a processor. A duration without a unit is in milliseconds."""

    engine: Literal["transactions", "faust"] = "transactions"
    """The engine that runs the processor. `faust` is for teams that already run Faust, and needs the `faust` extra."""

    mode: Literal["off", "observe", "enforce"] = "enforce"
    """The value of `AMENDS_MODE`, which all components share. The processor runs in every mode."""

    application_id: str = Field(default="amends-processor", min_length=1, max_length=200)
    """The consumer group, and the prefix of the transactional ids. All processors of one ledger must use the same id.
    """

    instance_id: str | None = None
    """A unique name for static group membership. A processor that restarts under the same name within the session
    timeout gets its partitions back without a rebalance. In return, even a clean stop is noticed only after that
    timeout.
    """

    session_timeout_ms: int = Field(default=6_000, ge=1_000, le=60_000)
    """How long a dead processor keeps its partitions. By default, brokers require at least 6 seconds."""

    checkpoint_ms: int = Field(default=100, ge=10, le=5_000)
    """The shortest interval between a partition's checkpoints. It grows to at most one second if commits would
    otherwise take more than 5% of the time. While events keep arriving, the default engine waits up to five times as
    long, but at most five seconds, for 2,000 of them. A longer interval means less broker load but more events to
    reapply after a crash. The default engine publishes incidents with a checkpoint, and never defers that one.
    """

    command_repeat_ms: int = Field(default=5_000, ge=100)
    """The interval at which a command is repeated until its undo has started."""

    grace_ms: int = Field(default=3_600_000, ge=300_000)
    """How long a closed workflow with nothing open stays in the processor's state, in ledger time. Its id cannot be
    reused until then, and a later event for it triggers a replay from the ledger. A child that starts more than half
    this time after its parent announced it is rolled back. Use the same value for all processors, above every agent's
    lease and well above the clock skew between brokers.
    """

    room_mb: int = Field(default=16, ge=1, le=100_000)
    """The memory that each partition may use for the ids of jobs with `remember_for`. The offsets of their results
    may use as much again, and chats' threads three times as much. Beyond that, the oldest are forgotten early. All
    partitions together always have room for 16 million ids and 64 MB of threads. `amends doctor` says when you need
    more.
    """

    carry_after_ms: int | None = Field(default=None, ge=60_000)
    """The interval at which the state of an open workflow is written to the ledger as a snapshot. The default is half
    of `AMENDS_KAFKA__LEDGER_RETENTION_MS`, so that the ledger always has the workflow's start or a snapshot.
    """

    breaker_failures: int = Field(default=5, ge=0)
    """The number of workflows in a row in which a tool's undo must fail to open its circuit breaker. The partition then
    pauses that tool's undos, except for occasional trials. 0 disables circuit breakers unless a tool sets its own
    value.
    """

    breaker_pause_ms: int = Field(default=1_000, ge=100)
    """The pause before an open circuit breaker allows a trial undo. It doubles after each failed trial."""

    breaker_pause_cap_ms: int = Field(default=60_000, ge=100)
    """The longest pause between the trials of an open circuit breaker."""

    breaker_incident_ms: int = Field(default=30_000, ge=0)
    """How long a circuit breaker must be open before a `breaker_open` incident is raised."""

    lane_undos_max: int = Field(default=4_096, ge=1)
    """The maximum number of concurrent undos in a lane. Each partition gets an equal share, and at least one. A batch
    of one workflow's undos is never split to meet this limit.
    """

    tool_undos_max: int = Field(default=2_048, ge=1)
    """The maximum number of concurrent undos of one tool, in any lane. It is shared among partitions like
    `lane_undos_max`.
    """

    tool_undos_per_minute: int | None = Field(default=None, ge=1)
    """The maximum number of undos of one tool that start per minute, shared equally among partitions. By default there
    is no limit.
    """

    lane_undos_per_minute: int | None = Field(default=None, ge=1)
    """The maximum number of undos in a lane that start per minute, shared equally among partitions. Use it if the
    lane's tools share one quota at a service. By default there is no limit.
    """

    facts_max: int = Field(default=500, ge=1, le=10_000)
    """The maximum number of events fetched per poll, and so applied before their output is sent."""

    unconfirmed_max: int = Field(default=20_000, ge=100)
    """The maximum number of unacknowledged output records. Above it, the processor stops applying events."""

    emission_deadline_ms: int = Field(default=120_000, ge=5_000)
    """How long to wait for an output record's acknowledgement. After that, processing restarts from the last
    checkpoint.
    """

    stall_ms: int = Field(default=60_000, ge=5_000)
    """The processor exits, for its supervisor to restart it, if it applies no event for this long while events are
    waiting, or if a checkpoint takes this long. It must be at least twice `session_timeout_ms`.
    """

    health_host: str = "127.0.0.1"
    """The address on which the health and metrics server listens."""
    health_port: int | None = Field(default=0, ge=0, le=65_535)
    """The port for `/healthz`, `/livez` and `/metrics`. 0 picks a free port and logs it; None disables the server."""

    @model_validator(mode="after")
    def _stall_is_longer_than_a_rebalance(self) -> Self:
        if self.stall_ms < 2 * self.session_timeout_ms:
            raise SettingsMisfit(
                f"stall_ms ({self.stall_ms}) must be at least twice session_timeout_ms ({self.session_timeout_ms}), "
                "or a processor would exit while the group was still detecting another one's failure",
                "stall_ms",
                "session_timeout_ms",
            )
        return self
