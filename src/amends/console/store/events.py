"""Keeps copies of ledger records by workflow id, and replays them.

The ledger writer copies each record of an open run into `events`. When a page or a restarted writer needs the run's
state, it reads the copies and applies them to the processor's state machine. Each copy therefore includes what the
replay could not work out from this workflow alone, such as the result of the signature check.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Set
from typing import Any, NamedTuple

from amends.console.store.database import Reader
from amends.console.views.replay import Gaps, StoredRecord, WorkflowReplay, parse_event
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.messages import LedgerRecord
from amends.processors.state_machine.decode import ORIGINAL_OFFSET_HEADER, original_offset
from amends.processors.store.contract_cache import PartitionContracts
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import LedgerEvent
from amends.schemas.serialization.codec import encode
from amends.schemas.serialization.registry_framing import framed_id

Visitor = Callable[[StoredRecord, LedgerEvent | None, Workflow | None], None]
_MISPLACED = "misplaced"


class EventRow(NamedTuple):
    """A row of `events`: the copy of one ledger record."""

    workflow_id: str
    offset: int
    run: int
    at_ms: int  # when the broker appended it
    is_snapshot: bool
    context: str | None  # see `build_context`
    value: bytes | None


def build_context(record: LedgerRecord, gaps: Gaps, ignored: str, *, is_misplaced: bool = False) -> str | None:
    """Return what a replay needs to know about a record besides its value, or None if that is nothing.

    A record is misplaced if it is in another partition than its run, as a producer with another partitioner causes.
    """
    original = original_offset(record) if record.headers else None
    if is_misplaced:
        return json.dumps([original, gaps, ignored, _MISPLACED])
    return json.dumps([original, gaps, ignored]) if original is not None or gaps or ignored else None


def portable_value(record: LedgerRecord, event: LedgerEvent | StatusRecord) -> bytes | None:
    """Return a record's value in an encoding that can be read without its headers or a schema registry."""
    return record.value if record.value is None or framed_id(record.value) is None else encode(event)


def read_rows(db: Reader, workflow_id: str, *, snapshots_only: bool = False) -> Iterator[EventRow]:
    """Yield the copies of a workflow id's records in ledger order, one at a time, because each can be a megabyte."""
    sql = "SELECT * FROM events WHERE workflow_id = ? AND is_snapshot >= ? ORDER BY offset"
    return db.each(sql, workflow_id, snapshots_only)


def list_misplaced(db: Reader, workflow_id: str) -> set[int]:
    """Return the offsets of a workflow id's records that are in another partition than their run."""
    rows = db.each("SELECT offset, context FROM events WHERE workflow_id = ? AND context IS NOT NULL", workflow_id)
    return {offset for offset, context in rows if _MISPLACED in json.loads(context)[3:]}


def parse_row(row: EventRow) -> StoredRecord:
    key = row.workflow_id.encode(errors="replace")
    return StoredRecord(row.offset, row.at_ms, key, row.value, *_parse_context(row.context) if row.context else ())


def read_records(db: Reader, workflow_id: str, *, snapshots_only: bool = False) -> Iterator[StoredRecord]:
    return map(parse_row, read_rows(db, workflow_id, snapshots_only=snapshots_only))


def start_replay(
    db: Reader,
    workflow_id: str,
    config: PartitionConfig,
    contracts: PartitionContracts | None = None,
    starts: Set[int] = frozenset(),
) -> WorkflowReplay:
    """Return a replay that is ready for the copies of a workflow id's records, and for the runs at `starts`."""
    runs = db.all("SELECT run, min(offset) FROM events WHERE workflow_id = ? GROUP BY run", workflow_id)
    name = workflow_id.encode(errors="replace").decode()
    replay = WorkflowReplay(name, contracts, config, {*starts, *(run for run, _ in runs)})
    for run, first_offset in runs:
        if 0 <= run < first_offset:
            replay.restore(run, read_records(db, workflow_id, snapshots_only=True))
    return replay


def apply_rows(replay: WorkflowReplay, rows: Iterable[EventRow], visit: Visitor | None = None) -> WorkflowReplay:
    """Apply records to a replay. `visit` receives each record, its event and the run that it changed."""
    for record in map(parse_row, rows):
        event = parse_event(record)
        workflow = None if record.ignored else replay.apply(record, event, record.gaps)
        if visit is not None:
            visit(record, event, workflow)
    return replay


def _parse_context(context: str) -> tuple[Any, ...]:
    original, gaps, ignored, *_ = json.loads(context)
    headers = () if original is None else ((ORIGINAL_OFFSET_HEADER, b"%d" % original),)
    return headers, [tuple(gap) for gap in gaps], ignored
