"""Builds and filters the rows for workflows, incidents and dead letters from topic records. No I/O.

For each key, a table keeps the record with the highest `folded_to` (the ledger offset processed), because a zombie
processor can write an older record later. The incidents of tools and lanes combine all partitions (see
`views/incident_versions.py`). Unreadable records are collected separately and never hide other rows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

from amends.console.views.incident_versions import combine_partition_records, is_stale_tombstone, newer_incident_record
from amends.schemas._record import Record
from amends.schemas.commands import DeadLetter, Incident, IncidentState, Phase, StatusRecord
from amends.schemas.keys import incident_id_of, is_archive_key
from amends.schemas.rules.interrupted_turns import is_uncontinued
from amends.schemas.serialization.codec import UnreadableRecord, decode, decode_as

CLOSED_PHASES = frozenset({Phase.SUCCEEDED, Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS})
ERRORS_PREFIX = "__dlq.errors."


class ConsumedRecord(Protocol):
    """The attributes of a consumed Kafka record that the views need."""

    @property
    def topic(self) -> str: ...
    @property
    def partition(self) -> int: ...
    @property
    def offset(self) -> int: ...
    @property
    def appended_at_ms(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def headers(self) -> Sequence[tuple[str, bytes]]: ...


class Unreadable(Record):
    """A record that this version cannot read."""

    topic: str
    partition: int
    offset: int
    key: str
    why: str


@dataclass(slots=True)
class LatestByKey[Row: (StatusRecord, Incident)]:
    """The current row for each key of a compacted topic."""

    kind: type[Row]
    _rows: dict[bytes, Row] = field(default_factory=dict)
    _incidents: dict[bytes, dict[int, Incident]] = field(default_factory=dict)  # by reporting partition
    unreadable: list[Unreadable] = field(default_factory=list)

    def apply_record(self, record: ConsumedRecord) -> None:
        """Apply the next record of the topic."""
        key = record.key or b""
        if self.kind is Incident:
            key = incident_id_of(key)
        elif is_archive_key(key):
            return
        if record.value is None:
            if isinstance(current := self._rows.get(key), Incident) and is_stale_tombstone(record.headers, current):
                return
            self._rows.pop(key, None)
            self._incidents.pop(key, None)
            return
        try:
            decoded = decode_as(self.kind, record.value, record)
        except UnreadableRecord as error:
            self.unreadable.append(_unreadable(record, error))
            return
        if isinstance(decoded, Incident):
            by_partition = self._incidents.setdefault(key, {})
            known = by_partition.setdefault(decoded.partition, decoded)
            by_partition[decoded.partition] = newer_incident_record(decoded, known) or known
            self._rows[key] = combine_partition_records(by_partition.values())  # type: ignore[assignment]  # Row is Incident
        elif (before := self._rows.get(key)) is None or decoded.folded_to >= before.folded_to:
            self._rows[key] = decoded

    def rows(self) -> list[Row]:
        return list(self._rows.values())

    def get(self, key: str) -> Row | None:
        return self._rows.get(key.encode())


def _unreadable(record: ConsumedRecord, error: Exception) -> Unreadable:
    key = (record.key or b"").decode(errors="replace")
    return Unreadable(record.topic, record.partition, record.offset, key, str(error))


class WorkflowFilter(Record):
    """Selects workflows. A field left at its default matches everything."""

    phases: frozenset[Phase] = frozenset()
    agent: str | None = None
    open_only: bool = False
    with_incidents: bool = False
    started_since_ms: int | None = None
    vacant: bool = False
    interrupted: bool = False

    def wants(self, row: StatusRecord) -> bool:
        return (
            (not self.phases or row.phase in self.phases)
            and self._was_entered(row)
            and not (self.open_only and row.phase in CLOSED_PHASES)
            and not (self.with_incidents and not row.incidents_open)
            and not (self.vacant and not row.vacant_since_ms)
            and not (self.interrupted and not is_uncontinued(row))
        )

    def _was_entered(self, row: StatusRecord) -> bool:
        """Return whether `agent` started or resumed the workflow at or after `started_since_ms`."""
        entered = ((row.agent_id, row.started_at_ms), *((each.agent_id, each.at_ms) for each in row.resumptions))
        return any(self.agent in (None, who) and at_ms >= (self.started_since_ms or 0) for who, at_ms in entered)


def with_open_incidents(rows: Iterable[StatusRecord], incidents: Iterable[Incident]) -> list[StatusRecord]:
    """Return the rows with current counts of open incidents.

    The count in a status record can be out of date, because the record is written when the phase changes.
    """
    counts = Counter((i.workflow_id, i.workflow_offset) for i in incidents if i.state is IncidentState.OPEN)
    return [replace(row, incidents_open=counts[(row.workflow_id, row.workflow_offset)]) for row in rows]


class IncidentFilter(Record):
    """Selects incidents. A field that is None matches everything. A tool or lane of "" matches the lack of one."""

    closed_too: bool = False
    kind: str | None = None
    workflow: str | None = None
    tool: str | None = None
    lane: str | None = None
    agent: str | None = None
    tenant: str | None = None  # Only the console's database can select by it.
    id_prefix: str = ""
    needs_attention: bool = False
    """Leaves out approval requests, and parents that wait for a child's incident. Only the database can do that."""
    since_ms: int | None = None  # Opened at or after this time.
    until_ms: int | None = None  # Opened before this time.

    def wants(self, row: Incident) -> bool:
        if self.tenant is not None or self.needs_attention:
            raise ValueError("an incident record cannot be selected by tenant or by the incidents of its children")
        return (
            (self.closed_too or row.state is IncidentState.OPEN)
            and self.kind in (None, row.kind)
            and self.workflow in (None, row.workflow_id)
            and self.tool in (None, row.tool_name)
            and self.lane in (None, row.lane)
            and self.agent in (None, row.agent_id)
            and row.incident_id.startswith(self.id_prefix)
            and (self.since_ms is None or row.opened_at_ms >= self.since_ms)
            and (self.until_ms is None or row.opened_at_ms < self.until_ms)
        )


def by_prefix(rows: Iterable[Incident], wanted: str) -> list[Incident]:
    """Return the incident whose id is `wanted`, or else all whose id starts with it."""
    found = [row for row in rows if row.incident_id.startswith(wanted)]
    return [row for row in found if row.incident_id == wanted] or found


class DeadLetterRow(Record):
    """A dead letter for display: either an abandoned undo or an unreadable record."""

    id: str  # <lane, or ledger>:<partition>:<offset>
    topic: str
    dead_at_ms: int
    reason: str
    key: str
    letter: DeadLetter | None  # None for an unreadable record
    original: bytes
    errors: tuple[tuple[str, str], ...]  # the __dlq.errors.* headers, without the prefix
    incident_open: bool | None = None  # None if no incident was found
    incident_id: str = ""
    closed_at_ms: int | None = None
    closed_by: str = ""
    superseded: bool = False  # the undo has a later letter, as after a failed retry

    @property
    def is_open(self) -> bool:
        return self.incident_open is not False and not self.superseded

    @property
    def tool(self) -> str:
        return self.letter.tool_name if self.letter else ""


def dead_letter_row(record: ConsumedRecord, lane: str) -> DeadLetterRow:
    """Convert a record of a dead-letter topic to a row. `lane` becomes the first part of the row's id."""
    value = record.value or b""
    errors = tuple(
        (name.removeprefix(ERRORS_PREFIX), text.decode(errors="replace"))
        for name, text in record.headers
        if name.startswith(ERRORS_PREFIX)
    )
    letter = _letter(record)
    return DeadLetterRow(
        id=f"{lane}:{record.partition}:{record.offset}",
        topic=record.topic,
        dead_at_ms=record.appended_at_ms,
        reason=letter.reason if letter else dict(errors).get("message", ""),
        key=(record.key or b"").decode(errors="replace"),
        letter=letter,
        original=letter.original if letter else value,
        errors=errors,
        incident_id=letter.incident_id if letter else "",
    )


def with_current_incidents(rows: Sequence[DeadLetterRow], incidents: Sequence[Incident]) -> list[DeadLetterRow]:
    """Return the rows with the current state and text of their incidents. A dead letter itself never changes."""
    by_id = {incident.incident_id: incident for incident in incidents}
    # An unreadable ledger record names no incident. That of its workflow covers it, and an open one comes first.
    by_state = sorted(incidents, key=lambda incident: (incident.state is IncidentState.OPEN, incident.opened_at_ms))
    unreadable = {i.workflow_id: i for i in by_state if i.kind == "unreadable" and i.workflow_id}
    newest = {row.incident_id: row.id for row in rows}  # the rows are in the order of their topic

    def current(row: DeadLetterRow) -> DeadLetterRow:
        of_ledger = row.letter is None and row.id.startswith("ledger:")
        incident = unreadable.get(row.key) if of_ledger else by_id.get(row.incident_id)
        if incident is None:
            return row
        letter = row.letter
        if letter and (incident.state is IncidentState.CLOSED or incident.folded_to > letter.folded_to):
            letter = replace(letter, text=incident.detail)
        return replace(
            row,
            letter=letter,
            incident_open=incident.state is IncidentState.OPEN,
            incident_id=incident.incident_id,
            closed_at_ms=incident.closed_at_ms,
            closed_by=incident.closed_by,
            superseded=letter is not None and newest[row.incident_id] != row.id,
        )

    return [current(row) for row in rows]


def _letter(record: ConsumedRecord) -> DeadLetter | None:
    try:
        found = decode(record.value, record)
    except UnreadableRecord:
        return None
    return found if isinstance(found, DeadLetter) else None
