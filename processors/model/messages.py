"""The state machine's input and output: ledger records and records to send. No I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from amends.schemas._record import Record
from amends.schemas.facts import Resolution, StepEvent, UndoEvent

Headers = Sequence[tuple[str, bytes]]
StateRecord = tuple[bytes, bytes | None]
"""A changelog record's key and value. None deletes the key."""
OutputName = tuple[object, ...]
"""What identifies a command or a Timeout among those of its workflow."""
RepeatTimes = Mapping[OutputName, int]
"""When each command or Timeout that has been sent is due to be sent again."""


class LedgerRecord(Protocol):
    """A record of a ledger partition. Engines pass their Kafka client's record without copying it."""

    @property
    def offset(self) -> int: ...
    @property
    def appended_at_ms(self) -> int:
        """The broker's append time."""
        ...

    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Headers:
        """The record's headers. Some clients make this expensive, so read them only when needed."""
        ...


class OutputRecord(Record, gc=False):
    """A record to send as an ordinary acknowledged write. If `partition` is None, the key selects it (murmur2)."""

    topic: str
    key: bytes | None
    value: bytes | None
    partition: int | None = None
    headers: Headers = ()
    may_wait: bool = False  # it may be delayed, and replaced by a later record with its key (`output.held_records`)


def has_error(event: StepEvent | UndoEvent | Resolution, error_type: str) -> bool:
    return event.error is not None and event.error.type == error_type
