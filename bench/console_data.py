"""Generate the records of synthetic workflows for the console's benchmark."""

from __future__ import annotations

import contextlib
import sqlite3
from collections.abc import Iterator
from functools import partial
from hashlib import sha256
from pathlib import Path

from amends.kafka.records import Record
from amends.schemas.contract import Contract, Effect, Idempotency, UndoTerms
from amends.schemas.facts import (
    Failure,
    LedgerEvent,
    StepEvent,
    StepStatus,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.serialization.codec import encode

LANE = "bench"
AGENTS, TOOLS, TENANTS = 50, 20, 1_000
ROLLED_BACK_EVERY, STUCK_EVERY = 10, 1_000
SPAN_MS = 20 * 86_400_000
_BY_ROWID = ("events", "incidents", "incident_parts", "incident_changes", "dead_letters")
_BY_KEY = ("runs", "terms", "steps")
_NAMING = ("id", "workflow_id", "step_id", "incident_id", "value", "brief")
_CONTRACTS = [
    encode(Contract(name, Effect.COMPENSABLE, undo=UndoTerms(name, LANE, idempotency=Idempotency.KEY)))
    for name in (f"shop.tool{number}" for number in range(TOOLS))
]


def workflow_name(number: int, copy: int = 0) -> str:
    """Return an id that shares its prefix with all others, and whose rest is unrelated to the time of its start."""
    return f"order-{sha256(b'%d' % number).hexdigest()[:12]}{_mark(copy)}"


def _mark(copy: int) -> str:
    return f"~{copy:04}"


def build_events(number: int, offset: int) -> Iterator[LedgerEvent]:
    """Yield the events of a workflow with two calls that starts at `offset`."""
    name, agent = workflow_name(number), f"agent-{number % AGENTS}"
    tenant = {"tenant": f"tenant-{number // 7 % TENANTS}"}
    yield WorkflowEvent(name, 0, WorkflowStatus.STARTED, agent, lease_ms=30_000, attributes=tenant)
    steps = [f"{name[6:]}{index:016}" for index in range(2)]
    for index, step_id in enumerate(steps):
        tool = (number // 3 + index) % TOOLS
        event = partial(StepEvent, name, step_id, "p-0", 0, tool_name=f"shop.tool{tool}", workflow_offset=offset)
        yield event(
            status=StepStatus.STARTED,
            side_effect_classification=Effect.COMPENSABLE,
            contract=_CONTRACTS[tool],
            input_payload=b'{"order": "%b", "quantity": 1}' % name.encode(),
            attributes={"amount": f"{number % 500}.99", "currency": "EUR"},
        )
        yield event(
            status=StepStatus.SUCCEEDED,
            output_payload=b'{"receipt": "%b"}' % (b"x" * 100),
            undo_arguments=b'{"id": "r"}',
            external_resource_ids={"id": f"res-{step_id}"},
        )
    if number % ROLLED_BACK_EVERY:
        yield WorkflowEvent(name, 0, WorkflowStatus.SUCCEEDED, agent, offset)
        return
    yield WorkflowEvent(name, 0, WorkflowStatus.FAILED, agent, offset, error=Failure("Error", "out of stock"))
    for step_id in reversed(steps):
        undo = partial(UndoEvent, name, step_id, 0, 0, owner="o", workflow_offset=offset)
        yield undo(status=UndoStatus.STARTED, lease_ms=30_000)
        if number % STUCK_EVERY == 0 and step_id == steps[0]:
            yield undo(status=UndoStatus.FAILED, retryable=False, error=Failure("Error", "the account is closed"))
        else:
            yield undo(status=UndoStatus.UNDONE)


def build_ledger(topic: str, numbers: range, offset: int, first_at_ms: int, every_ms: int) -> list[Record]:
    """Return the records of these workflows in partition 0, from `offset` on."""
    records: list[Record] = []
    for number in numbers:
        for index, event in enumerate(build_events(number, offset + len(records))):
            at_ms = first_at_ms + number * every_ms + min(index, every_ms)
            records.append(Record(topic, 0, offset + len(records), at_ms, event.workflow_id.encode(), encode(event)))
    return records


def multiply(path: Path, copies: int) -> None:
    """Copy the workflows of partition 0, with their incidents and dead letters, to further partitions under new ids."""
    with contextlib.closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA cache_size=-500000")
        incidents = [name for (name,) in db.execute("SELECT id FROM incidents")]
        last = {table: db.execute(f"SELECT max(rowid) FROM {table}").fetchone()[0] for table in _BY_ROWID}
        for table in _BY_KEY:
            db.execute(f"CREATE TEMP TABLE original_{table} AS SELECT * FROM {table}")
        for copy in range(1, copies):
            db.create_function("moved", 1, lambda sort, copy=copy: sort[:8] + copy.to_bytes(2) + sort[10:])
            for table in (*_BY_ROWID, *_BY_KEY):
                pairs = [(_mark(0), _mark(copy))]
                if table.startswith(("incident", "dead")):
                    pairs += [(f"{LANE}:0:", f"{LANE}:{copy}:"), *((i, f"{i[:28]}{copy:04}") for i in incidents)]
                db.create_function("renamed", 1, partial(_rename, [(old.encode(), new.encode()) for old, new in pairs]))
                special = {"sort": "moved(sort)", "part": str(copy)} | {name: f"renamed({name})" for name in _NAMING}
                columns = (special.get(row[1], row[1]) for row in db.execute(f"PRAGMA table_info({table})"))
                source = f"original_{table}" if table in _BY_KEY else f"{table} WHERE rowid <= {last[table] or 0}"
                db.execute(f"INSERT INTO {table} SELECT {', '.join(columns)} FROM {source}")
            db.execute("INSERT INTO positions SELECT topic, ?, next, at_ms FROM positions WHERE part = 0", (copy,))
            db.commit()


def _rename(pairs: list[tuple[bytes, bytes]], value: str | bytes | None) -> str | bytes | None:
    if value is None:
        return None
    data = value.encode() if isinstance(value, str) else value
    for old, new in pairs:
        data = data.replace(old, new)
    return data.decode() if isinstance(value, str) else data
