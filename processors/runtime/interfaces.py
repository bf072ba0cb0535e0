"""The interface between engines and the state machine, and the guarantees that every engine gives.

The state machine (`PartitionStateMachine`) is pure: it receives records and returns what to send and what to store. An
engine does only the I/O around it. Every engine guarantees the following, even across crashes:

1. **Events arrive in order and without gaps.** The ledger is never written in a transaction, so its offsets are
   consecutive. A gap stops the engine with `LedgerHoleError`, because decisions would rest on incomplete history.
2. **A partition has one owner at a time.** A replaced owner (a zombie) may still send output, but its checkpoints have
   no effect. With transactions the broker rejects them. With Faust they are written and ignored: see
   `store/commit_markers.py`, which also gives the remaining risk.
3. **Output precedes the checkpoint.** An event's output is acknowledged before a checkpoint covers the event. A crash
   between the two repeats output but loses none. Each output record names the offset at which it was computed.
4. **State and offset are committed atomically.** After a crash, the state machine gets exactly the state of the last
   checkpoint, followed by the later events.
5. **Replays run in the background.** For an event of an evicted workflow, the state machine requests a ledger range
   (`next_replay`). The engine reads it with a second consumer, one range per partition at a time, hands it back
   (`finish_replay`) and sends the resulting output. Other keys are processed meanwhile. Pending replays are part of the
   state, so a new owner requests the range again.
6. **Time comes from the ledger.** The state machine is given a time only when every event appended before it has been
   applied, so timers can be late but never early. A busy partition does not delay its timers.

An engine does not guarantee exactly-once output or a correct wall clock.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from amends.processors.model.messages import LedgerRecord, OutputRecord, StateRecord
from amends.processors.output.backlog import Backlog
from amends.schemas.rules.lookups import Skips


class ReplayRange(Protocol):
    """A range of the ledger that the state machine needs in order to rebuild evicted workflows.

    It shares no state with the state machine until it is handed back, so any one thread may feed it.
    """

    @property
    def from_offset(self) -> int:
        """The first offset to read. `begins_at` may raise it above `to_offset`, which leaves nothing to read."""
        ...

    @property
    def to_offset(self) -> int:
        """The last offset to read. The state machine has seen it, so it exists."""
        ...

    @property
    def from_ms(self) -> int | None:
        """An append time to read from, or None. If set, the engine must first look up its offset and call `located`."""
        ...

    @property
    def skips(self) -> Skips:
        """Offset ranges that the engine need not read. Valid after `begins_at`."""
        ...

    def located(self, offset: int, /) -> None:
        """Set the offset of the first record appended at or after `from_ms`, or the end offset if there is none."""
        ...

    def begins_at(self, offset: int, /) -> None:
        """Set the offset of the ledger's oldest record. The engine calls this before the first `take`."""
        ...

    def take(self, record: LedgerRecord, /) -> None:
        """Process the partition's next record, whatever its key."""
        ...


class EngineError(Exception):
    """The engine cannot continue. The message says why and what to change; the process exits with `exit_code`."""

    exit_code = 70


class LedgerHoleError(EngineError):
    """Events are missing between the last one applied and the next one readable. No later event is applied."""

    exit_code = 65


class RightMissingError(EngineError):
    """Kafka denied an operation that the processor needs. Uncommitted events are applied again by the next owner."""

    exit_code = 78


class CheckpointRefusedError(Exception):
    """The partition has another owner, so neither this checkpoint nor any later one takes effect."""


class ApplicationIdError(EngineError):
    """One application id is used for two ledgers, or two application ids for one ledger."""

    exit_code = 78


class SettingsRefusedError(EngineError):
    """A setting is missing or invalid."""

    exit_code = 2


class OtherEngineError(EngineError):
    """The current state belongs to the other engine. `--refold` rebuilds it from the ledger."""

    exit_code = 78


class PartitionStateMachine(Protocol):
    """The state machine of one ledger partition, as an engine drives it.

    One thread calls it at a time. It never raises because of a ledger record's contents. If it was given a
    `RunStorage`, it waits for that and nothing else, and any method may raise StorageLostError.
    """

    @property
    def applied_to(self) -> int:
        """Offset of the last record applied, or -1."""
        ...

    def restore(self, key: bytes, value: bytes | None, /) -> None:
        """Load the next changelog record. A value of None deletes the key."""
        ...

    def recall(self, record: LedgerRecord, /) -> None:
        """Scan the next ledger record for snapshots.

        When state is rebuilt from a truncated ledger, the engine passes every record here before it calls `restored`.
        """
        ...

    def restored(self, applied_to: int, /) -> None:
        """Finish the restore and rebuild the timers. The restored state includes the events up to `applied_to`."""
        ...

    def apply_record(self, record: LedgerRecord, /) -> None:
        """Apply the next ledger record."""
        ...

    def outputs(self, now_ms: int, /) -> Sequence[OutputRecord]:
        """Return the records to send now. Each is returned once, and again when its repeat is due."""
        ...

    def timeouts(self, applied_time_ms: int, /) -> Sequence[OutputRecord]:
        """Return the Timeouts and snapshots to write. All events appended before `applied_time_ms` are applied."""
        ...

    def next_due_ms(self) -> int | None:
        """Return when `outputs`, `timeouts` or `next_replay` may next have work without a new event, if ever."""
        ...

    def next_replay(self) -> ReplayRange | None:
        """Return the next range to replay, or None if none is needed or one is being read."""
        ...

    def finish_replay(self, stretch: Any, /) -> None:
        """Accept a fully read range. This may change the state and produce output."""
        ...

    def changes(self) -> Sequence[StateRecord]:
        """Return the changelog writes since the last call."""
        ...

    def backlog(self) -> Backlog:
        """Return the totals of the open incidents, unsettled dead letters and waiting undos."""
        ...

    def close(self) -> None:
        """Discard the `RunStorage`, if there is one. No other method may be called afterwards."""
        ...


StateMachineFactory = Callable[[int], PartitionStateMachine]
"""Creates the empty state machine for a partition number."""


Faults = Callable[[str], None]
"""A hook called at each of `FAULT_POINTS`, so that tests can kill or freeze a process exactly there."""

BEFORE_CHECKPOINT = "before checkpoint"  # all output that it covers is acknowledged
AFTER_CHECKPOINT = "after checkpoint"  # it is durable, but the engine has not recorded that yet
FAULT_POINTS = (BEFORE_CHECKPOINT, AFTER_CHECKPOINT)


def no_faults(_point: str) -> None:
    """The production value of `Faults`."""
