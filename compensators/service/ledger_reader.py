"""Read from the ledger for the core: a workflow's events in an offset range, and a recorded step.

This module only fetches and decodes. `amends.kafka` chooses between tailing and seeking, and `core/ownership.py`
decides which events matter.

An acknowledgement already says which event is at its offset. A range in which the command itself wrote every offset has
no room for another record, so it is not fetched. That is the usual case on a quiet partition.
"""

from __future__ import annotations

import asyncio
import typing

from amends.compensators.core.effects import LedgerEntry, Unreadable
from amends.compensators.execution.handler_runner import PastStep, StepGone, StepOutOfReach, build_past_step
from amends.kafka.errors import KafkaFault, RecordGone
from amends.kafka.ledger_cache.follower import LedgerFollower
from amends.kafka.records import Record
from amends.kafka.signing.keyring import Keyring
from amends.schemas.facts import LedgerEvent, Resolution, StepEvent
from amends.schemas.payload.codec import UnreadablePayload
from amends.schemas.serialization.codec import WIRE_NAMES, UnreadableRecord, decode, decode_as

EVENT_TYPES: tuple[type, ...] = typing.get_args(LedgerEvent)
DEADLINE_MS = 10_000


class WorkflowReader:
    """Reads one workflow's records of one ledger partition. A `keyring` hides decisions without a valid signature."""

    def __init__(self, follower: LedgerFollower, partition: int, key: bytes, keyring: Keyring | None = None) -> None:
        self._keyring = keyring
        self._follower = follower
        self._partition = partition
        self._key = key
        self._fetched: dict[int, Record] = {}  # caches the last step, which an attempt may read several times
        self._written: dict[int, tuple[bytes | None, LedgerEvent]] = {}

    def note_written(self, offset: int, value: bytes | None, event: LedgerEvent) -> None:
        """Note that Kafka has acknowledged this workflow's `event`, encoded as `value`, at `offset`."""
        self._written[offset] = value, event

    async def read_back(self, from_offset: int, to_offset: int) -> tuple[LedgerEntry, ...] | Unreadable:
        """Return all of the workflow's records in the inclusive range, including unreadable ones."""
        offsets = range(from_offset, to_offset + 1)
        if all(offset in self._written for offset in offsets):
            return tuple(LedgerEntry(offset, self._written[offset][1]) for offset in offsets)
        try:
            records = await self._follower.read(
                self._partition, self._key, from_offset, to_offset, deadline_ms=DEADLINE_MS
            )
        except KafkaFault as error:
            return Unreadable(str(error))
        if self._keyring is not None:
            records = self._keyring.admitted(records, report=True)
        return tuple(LedgerEntry(record.offset, self._event_in(record)) for record in records)

    def _event_in(self, record: Record) -> LedgerEvent | None:
        own = self._written.get(record.offset)
        return own[1] if own is not None and own[0] == record.value else _decode_event(record)

    async def past_step(self, started_offset: int, outcome_offset: int, key: str) -> PastStep:
        """Return the step whose STARTED and outcome are at these offsets. `outcome_offset` is -1 if there is none.

        Raises:
            StepGone, StepOutOfReach.
        """
        self._fetched = {o: r for o, r in self._fetched.items() if o in (started_offset, outcome_offset)}
        if started_offset < 0:
            raise StepGone("the command does not contain the offset of the step's STARTED event")
        offsets = [offset for offset in (started_offset, outcome_offset) if offset >= 0]
        found = await asyncio.gather(*map(self._record, offsets))  # concurrently, so that one seek can serve both
        started = _decode_step_event(found[0])
        outcome = _outcome(found[1]) if len(found) > 1 else None
        try:
            return build_past_step(started, outcome, key)
        except UnreadablePayload as error:
            raise StepGone(f"the step at offset {started_offset} cannot be read: {error}") from error

    async def find_traceparent(self, started_offset: int) -> str | None:
        """Return the trace context of a step's STARTED event, or None if it has none or cannot be read."""
        try:
            return _decode_step_event(await self._record(started_offset)).traceparent if started_offset >= 0 else None
        except (StepGone, StepOutOfReach):
            return None

    async def _record(self, offset: int) -> Record:
        if offset in self._fetched:
            return self._fetched[offset]
        try:
            record = await self._follower.fetch(self._partition, offset, deadline_ms=DEADLINE_MS)
        except RecordGone as error:
            raise StepGone(f"the ledger no longer holds the step: {error}") from error
        except KafkaFault as error:
            raise StepOutOfReach(f"the step cannot be read at the moment: {error}") from error
        if self._keyring is not None and not self._keyring.admitted([record], report=True):
            raise StepGone(f"the step's outcome at offset {offset} is a decision without a valid signature")
        self._fetched[offset] = record
        return record


def _decode_step_event(record: Record) -> StepEvent:
    try:
        return decode_as(StepEvent, record.value, record)
    except UnreadableRecord as error:
        raise StepGone(f"the record at offset {record.offset} is not a step event: {error}") from error


def _outcome(record: Record) -> StepEvent | Resolution:
    event = _decode_event(record)
    if not isinstance(event, StepEvent | Resolution):
        raise StepGone(f"expected a step's outcome at offset {record.offset}, but found {WIRE_NAMES[type(event)]}")
    return event


def _decode_event(record: Record) -> LedgerEvent | None:
    try:
        found = decode(record.value, record)
    except UnreadableRecord:
        return None
    return typing.cast("LedgerEvent", found) if isinstance(found, EVENT_TYPES) else None
