"""Decide whether a ledger partition still has the offsets that amends recorded. No I/O.

A workflow run is identified by the offset of its STARTED. A mirror that renumbers records, or a topic that was created
again, leaves every such *reference* pointing at another record. Topic and cluster ids cannot show this, because they
also change under replication that keeps offsets, and a ledger that was copied alone comes without the old ids.

A false alarm would stop a fleet, so the rule is strict about its evidence:

1. Only references that amends itself computed count. A third-party producer can write any offset.
2. A reference to an offset that retention has deleted says nothing.
3. The newest references decide, so a ledger that has been in use since a copy or a rebuild passes.
4. Where older references hold, it takes three (`QUORUM`) broken ones in a row, because a few records may have been
   imported by mistake. One is enough if it follows repeated records, which is how a mirror's retry shifts offsets.

The check has these limits:

- Services check when they are assigned a partition. A running processor also stops if the ledger becomes shorter than
  what it has applied. The Faust engine needs ten seconds to notice that.
- A copy of the ledger alone shows nothing if the tool dropped the records' headers, or if it holds only successful
  workflows of producers in other languages.
- A workflow that runs through a failover checks the ledger before its calls once it has noticed a lost connection,
  which can take a quarter of a second. If that check gets no answer, the call is made and appears in the export.

Redis plays no part in the check, and may be kept or flushed.

| Component | On a ledger with other offsets |
|---|---|
| Processor | Exits with 65 instead of taking over the partition. `--refold` does not help on a mirror. |
| Compensator | Exits with 2. If the ledger was created again, it dead-letters the old ledger's commands. |
| Agent | Calls and `look_up` raise `LedgerUnavailable`. A new workflow first waits for a processor. |
| Web console | Shows the cause, stops following Kafka and writes no decision. |
| CLI | Commands on workflows and incidents exit with 1. `amends ledger dump` and `amends ledger export` work. |
| Notifier | Keeps running. It does not send copied pages again, and nothing resolves them. |
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from amends.kafka.records import Record
from amends.schemas.attributes.workflows import SCOPE
from amends.schemas.commands import Command, Phase, StatusRecord
from amends.schemas.facts import LedgerEvent, StepEvent, Timeout, TimeoutKind, UndoEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import partition_for, salt_of, step_id
from amends.schemas.serialization.codec import UnreadableRecord, decode
from amends.schemas.serialization.registry_framing import SCHEMA_HEADER, framed_id

QUORUM = 3

_OWN_PRODUCER = re.compile(rb"/amends/producers/\d+ [0-9a-f]{16}-\d+")  # its `ce_source` and `ce_id`
_PROCESSOR = b"/amends/processors/"
_COMPENSATOR = b"/amends/compensators/"
_BEGINNINGS = (WorkflowStatus.STARTED, WorkflowStatus.ROLLBACK_REQUESTED)  # the second for a child that never started


@dataclass(frozen=True, slots=True)
class Reference:
    """A statement by amends that the workflow `key` began at `offset`.

    Attributes:
        found_at: Where that STARTED is now, if it was seen.
        follows_repeats: It has moved up, and some of the records before it are repeated.
    """

    key: bytes
    offset: int
    found_at: int | None = None
    follows_repeats: bool = False


@dataclass(frozen=True, slots=True)
class Verdict:
    """What some references show. `broken` is the newest that fails, or None if the offsets are the known ones."""

    broken: Reference | None = None


def judge(references: Sequence[Reference], holds: Callable[[Reference], bool | None]) -> Verdict | None:
    """Judge references, given oldest first. Return None if they show nothing.

    Args:
        holds: Whether the run's first event is at the reference's offset, or None if the ledger cannot tell.
    """
    claims = Counter(reference.offset for reference in references)
    broken: list[Reference] = []
    for reference in reversed(references):
        if claims[reference.offset] > 1:  # no processor has given one offset to two runs
            continue
        held = reference.found_at == reference.offset or holds(reference)
        if held:
            return Verdict()
        if held is not None:
            broken.append(reference)
            if len(broken) == QUORUM or reference.follows_repeats:
                break
    return Verdict(broken[0]) if broken else None


def may_begin_run(record: Record, key: bytes) -> bool:
    """Return whether a ledger record can be the first of a run of the workflow `key`."""
    if record.key != key:
        return False
    event = _decoded(record)
    return event is None or (isinstance(event, WorkflowEvent) and event.status in _BEGINNINGS)


def find_ledger_references(records: Iterable[Record]) -> list[Reference]:
    """Return a reference for each run that starts in these consecutive ledger records, if its events prove one."""
    starts: dict[bytes, dict[int, str]] = {}  # the salt of each STARTED, by its offset
    found: dict[tuple[bytes, int], Reference] = {}
    seen: set[tuple[bytes, bytes | None]] = set()
    repeated_at: int | None = None
    for record in records:
        key = record.key
        event = _decoded(record)
        if key is None or not isinstance(event, LedgerEvent):
            continue
        if (key, record.value) in seen:
            repeated_at = record.offset if repeated_at is None else repeated_at
            continue
        seen.add((key, record.value))
        named = event.workflow_offset
        if isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.STARTED:
            starts.setdefault(key, {})[record.offset] = salt_of(event.attributes.get(SCOPE, ""))
        elif named >= 0 and key in starts and (key, named) not in found:
            start = named if named in starts[key] else _find_own_start(record, event, starts[key])
            if start is not None:
                follows_repeats = repeated_at is not None and max(named, repeated_at) < start
                found[key, named] = Reference(key, named, start, follows_repeats)
    return sorted(found.values(), key=lambda reference: reference.found_at or 0)


def _find_own_start(record: Record, event: LedgerEvent, starts: dict[int, str]) -> int | None:
    """Return the STARTED that an event belongs to, if a processor has confirmed the offset that the event names."""
    source = record.header("ce_source") or b""
    if isinstance(event, StepEvent) and _OWN_PRODUCER.fullmatch(b"%b %b" % (source, record.header("ce_id") or b"")):
        return next((offset for offset, salt in starts.items() if is_step_of_salt(event, salt)), None)
    is_lease_expiry = isinstance(event, Timeout) and event.kind is TimeoutKind.HEARTBEAT
    if source.startswith(_PROCESSOR if is_lease_expiry else _COMPENSATOR) and isinstance(event, Timeout | UndoEvent):
        return next(iter(starts))
    return None


def is_step_of_salt(event: StepEvent, salt: str) -> bool:
    """Return whether a step's id is the hash of this salt and of the offset that it names, which ties them together."""
    name = event.workflow_id, event.workflow_offset, event.call_id, event.epoch
    return event.step_id in (step_id(*name, None, salt), step_id(*name, event.attempt, salt))


def find_output_references(records: Iterable[Record]) -> list[Reference]:
    """Return the references in a processor's status records or commands. Only a key's last record counts."""
    found: dict[bytes, Reference] = {}
    for record in records:
        key = record.key or b""
        found.pop(key, None)
        if not (record.header("ce_source") or b"").startswith(_PROCESSOR):
            continue
        output = _decoded(record)
        is_run = isinstance(output, Command) or (isinstance(output, StatusRecord) and output.phase is not Phase.NONE)
        if is_run and isinstance(output, Command | StatusRecord) and output.workflow_id.encode() == key:
            found[key] = Reference(key, output.workflow_offset)
    return list(found.values())


def find_moved(placed: Mapping[bytes, int], count: int) -> bytes | None:
    """Return a key that belongs elsewhere with `count` partitions, if one smaller count explains all such keys.

    The other keys may have been placed with the new count, but only in partitions that the processors knew.
    Keys that no smaller count explains come from a producer with another partitioner, which affects no other workflow.
    """
    moved = [key for key, at in placed.items() if partition_for(key, count) != at]
    for fewer in range(max(placed.values(), default=0) + 1, count):
        if moved and all(partition_for(key, fewer) == placed[key] for key in moved):
            return moved[0]
    return None


def _decoded(record: Record) -> object:
    """Decode a record, or return None. It never waits for a schema registry."""
    if record.value and framed_id(record.value) is not None and record.header(SCHEMA_HEADER) is None:
        return None
    try:
        return decode(record.value, record)
    except UnreadableRecord:
        return None
