"""A golden console database: the tables that a release wrote, its answers, and the records that came after it.

`tests.compatibility.freeze_release` writes it once per release, as `console.sql` (SQLite), `console.postgres.sql` and
`console.json`.
"""

from __future__ import annotations

import json
import sqlite3
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
from tests.compatibility.golden_records import GOLDEN
from tests.support.console_databases import new_postgres_url, postgres_program
from tests.unit.console.store.conftest import ShopLedger

from amends.console.cli.output import as_json
from amends.console.store import Store
from amends.console.views.read_model import IncidentFilter
from amends.kafka.records import Record
from amends.processors.model.config import BreakerConfig, PartitionConfig
from amends.schemas.facts import Decision, Party, Resolution, UndoStatus
from amends.schemas.topics import Topics

NOW_MS = 1_100_000


def ask(store: Store) -> dict[str, Any]:
    """Return the answers to the main queries, as JSON."""
    incidents = store.incidents(IncidentFilter(closed_too=True)).rows
    details = [store.incident(row.incident.incident_id) for row in incidents]
    totals = store.totals()
    answers = {
        "workflows": store.workflows().rows,
        "incidents": incidents,
        "histories": [(detail.history, detail.decisions, detail.step) for detail in details],
        "dead_letters": store.dead_letters().rows,
        "audit": store.audit().rows,
        "overview": store.overview(NOW_MS),
        "counters": (totals.workflows_started, totals.workflows_closed, totals.dead_letters),
        "positions": sorted((*tp, offset) for tp, offset in store.positions().items()),
    }
    return as_json(answers)


def restored(release, path):
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript((GOLDEN / release / "console.sql").read_text("utf-8"))
    return closing(Store(path, Topics()))


def restore_in_postgres(release):
    """Return the URL of a new database with the release's tables."""
    url = new_postgres_url()
    with psycopg.connect(url) as connection:
        connection.execute((GOLDEN / release / "console.postgres.sql").read_text("utf-8"))
    return url


def write(folder: Path) -> None:
    """Write the database after some orders and decisions, and the answers before and after some more."""
    ledger = ShopLedger(PartitionConfig(breaker=BreakerConfig(failures=0)))
    ledger.order("paid", tenant="acme", end="SUCCEEDED")
    ledger.order("running", "5", "CHF")
    ledger.stuck("lost", "20")
    _decide(ledger, Decision.ACCEPT_LOSS)
    ledger.stuck("reopened", "30", tenant="acme")
    _decide(ledger, Decision.RETRY)
    ledger.undo("s", UndoStatus.STARTED, generation=1)
    ledger.undo("s", UndoStatus.FAILED, generation=1, retryable=False)
    earlier = ledger.records()
    _decide(ledger, Decision.MARK_UNDONE)
    ledger.stuck("new", "40")
    later = [record for record in ledger.records() if record not in earlier]

    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "console.db")
        with closing(Store(path, Topics())) as store:
            store.ingest(earlier)
            before = ask(store)
            (folder / "console.sql").write_text(_dump(path), "utf-8")
            store.ingest(later)
            golden = {"before": before, "later": [_as_row(record) for record in later], "after": ask(store)}
    with closing(Store(url := new_postgres_url(), Topics())) as store:
        store.ingest(earlier)
    (folder / "console.postgres.sql").write_text(_dump_postgres(url), "utf-8")
    (folder / "console.json").write_text(json.dumps(golden, separators=(",", ":")) + "\n", "utf-8")


def later_records(golden: dict[str, Any]) -> list[Record]:
    """Return the records that followed the dump."""
    return [
        Record(
            *position, key.encode(), bytes.fromhex(value), tuple((name, bytes.fromhex(data)) for name, data in headers)
        )
        for position, key, value, headers in golden["later"]
    ]


def _as_row(record: Record) -> list[object]:
    position = [record.topic, record.partition, record.offset, record.appended_at_ms]
    return [position, record.key.decode(), record.value.hex(), [[name, data.hex()] for name, data in record.headers]]


def _decide(ledger: ShopLedger, decision: Decision) -> None:
    ledger.append(Resolution(ledger.workflow_id, decision, Party.PERSON, "ann", "s", reason="checked"))


def _dump(path: Path) -> str:
    with closing(sqlite3.connect(path)) as connection:
        names = ("application_id", "user_version")
        pragmas = [f"PRAGMA {name}={connection.execute(f'PRAGMA {name}').fetchone()[0]};" for name in names]
        return "\n".join([*pragmas, *connection.iterdump(), ""])


def _dump_postgres(url: str) -> str:
    """Return plain statements, without the comments, psql commands and settings that depend on the server's version."""
    command = [postgres_program("pg_dump"), "--inserts", "--no-owner", url]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return "".join(f"{line}\n" for line in lines if line and not line.startswith(("--", "\\", "SET ")))
