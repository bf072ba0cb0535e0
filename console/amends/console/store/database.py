"""The SQLite file: its schema, one writing connection and a pool of reading ones."""

from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import sqlite3
import struct
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

logger = logging.getLogger(__name__)

APPLICATION_ID = 0x616D6E64
VERSION = 3
"""Increase this when the tables or the meaning of their rows change, and add the step to `_MIGRATIONS`."""

_EFFECTS_SCHEMA = """
CREATE TABLE effects (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, target TEXT, is_undone INT, is_replay INT, from_ms INT,
    until_ms INT, PRIMARY KEY (workflow_id, run, step_id)
);
CREATE INDEX effects_by_target ON effects (target, is_undone);
CREATE TABLE lost_effects (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, undone_by TEXT, undone_by_run INT, at_ms INT,
    PRIMARY KEY (workflow_id, run, step_id)
) WITHOUT ROWID;
CREATE INDEX lost_effects_by_time ON lost_effects (at_ms)
"""

# A rebuild would lose what Kafka has compacted away, such as the history of incidents, so older files are migrated.
_MIGRATIONS = {1: ("ALTER TABLE audit ADD COLUMN accepted_risk TEXT DEFAULT ''",), 2: tuple(_EFFECTS_SCHEMA.split(";"))}
"""The statements that bring a database from a version to the next. A database of an unknown version is rebuilt."""

# `sort` is `sort_key` of a record's time and position, so order and cursors are the same after a rebuild.
_SCHEMA = """
CREATE TABLE meta (name TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TABLE positions (topic TEXT, part INT, next INT, at_ms INT, PRIMARY KEY (topic, part)) WITHOUT ROWID;
CREATE TABLE counters (name TEXT, label TEXT, value INT, PRIMARY KEY (name, label)) WITHOUT ROWID;
CREATE TABLE minutes (minute INT, name TEXT, value INT, PRIMARY KEY (minute, name)) WITHOUT ROWID;
CREATE TABLE gaps (part INT, ended_ms INT, gap_ms INT, PRIMARY KEY (part, ended_ms)) WITHOUT ROWID;
CREATE TABLE signed (part INT, offset INT, at_ms INT, key BLOB, value BLOB);
CREATE INDEX signed_by_time ON signed (part, at_ms);
CREATE TABLE controls (key BLOB, part INT, offset INT, at_ms INT, value BLOB, PRIMARY KEY (key, part, offset));

CREATE TABLE events (workflow_id TEXT, offset INT, run INT, at_ms INT, is_snapshot INT, context TEXT, value BLOB);
CREATE INDEX events_by_workflow ON events (workflow_id, offset, run);

CREATE TABLE runs (
    sort BLOB PRIMARY KEY, workflow_id TEXT, run INT, part INT, last_offset INT, phase TEXT, is_open INT,
    is_vacant INT, agent TEXT, tenant TEXT, started_at_ms INT, updated_at_ms INT, steps INT, tools TEXT, reason TEXT
) WITHOUT ROWID;
CREATE UNIQUE INDEX runs_by_id ON runs (workflow_id, run);
CREATE INDEX runs_by_phase ON runs (phase, sort);
CREATE INDEX runs_open ON runs (sort, phase, is_vacant) WHERE is_open;
CREATE INDEX runs_by_position ON runs (part, last_offset) WHERE NOT is_open;

CREATE TABLE terms (kind TEXT, value TEXT, sort BLOB, PRIMARY KEY (kind, value, sort)) WITHOUT ROWID;
CREATE INDEX terms_by_run ON terms (sort);

CREATE TABLE steps (
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, lane TEXT, tenant TEXT, amount TEXT, currency TEXT,
    at_risk INT, state TEXT, since_ms INT, retry_at_ms INT, closes_at_ms INT, error TEXT,
    PRIMARY KEY (workflow_id, run, step_id)
) WITHOUT ROWID;
CREATE INDEX steps_at_risk ON steps (currency, amount) WHERE at_risk;
CREATE INDEX steps_waiting ON steps (lane, state, since_ms, tool) WHERE state != '';
CREATE INDEX steps_by_window ON steps (closes_at_ms) WHERE state != '';

CREATE TABLE statuses (workflow_id TEXT PRIMARY KEY, folded_to INT, started_at_ms INT, value BLOB);
CREATE INDEX statuses_by_time ON statuses (started_at_ms);

CREATE TABLE incidents (
    id TEXT PRIMARY KEY, opened_at_ms INT, is_open INT, kind TEXT, tool TEXT, lane TEXT, agent TEXT,
    workflow_id TEXT, run INT, step_id TEXT, part INT, folded_to INT, amount TEXT, currency TEXT, value BLOB
);
CREATE INDEX incidents_by_time ON incidents (opened_at_ms, id, kind, tool, lane, agent);
CREATE INDEX incidents_open ON incidents (kind, tool, lane, opened_at_ms, id, workflow_id, run, step_id) WHERE is_open;
CREATE INDEX incidents_by_workflow ON incidents (workflow_id, run, is_open);
CREATE INDEX incidents_by_position ON incidents (part, folded_to) WHERE NOT is_open;
CREATE TABLE incident_parts (id TEXT, part INT, value BLOB, PRIMARY KEY (id, part));
CREATE TABLE incident_changes (id TEXT, at_ms INT, state TEXT, version INT, text TEXT);
CREATE INDEX incident_changes_by_id ON incident_changes (id);

CREATE TABLE dead_letters (
    id TEXT PRIMARY KEY, at_ms INT, lane TEXT, topic TEXT, part INT, offset INT, workflow_id TEXT, tool TEXT,
    incident_id TEXT, brief BLOB, errors TEXT, value BLOB
);
CREATE INDEX dead_letters_by_time ON dead_letters (at_ms, id, lane, tool, workflow_id, incident_id);
CREATE INDEX dead_letters_by_incident ON dead_letters (incident_id, workflow_id, lane);
CREATE INDEX dead_letters_by_position ON dead_letters (topic, part, offset);

CREATE TABLE audit (
    sort BLOB PRIMARY KEY, identity TEXT UNIQUE, part INT, offset INT, at_ms INT, by TEXT, action TEXT, reason TEXT,
    workflow_id TEXT, run INT, step_id TEXT, tool TEXT, lane TEXT, outcome TEXT, note TEXT, key_id TEXT,
    incident_id TEXT, accepted_risk TEXT DEFAULT ''
) WITHOUT ROWID;
CREATE INDEX audit_by_workflow ON audit (workflow_id, sort);
CREATE INDEX audit_by_incident ON audit (incident_id, sort) WHERE incident_id != '';
CREATE INDEX audit_by_position ON audit (part, offset)
"""
_INTEGER_MAX = 2**63 - 1


class StoreError(Exception):
    """The database file cannot be used."""


def sort_key(at_ms: int, partition: int = 0, offset: int = 0) -> bytes:
    """Return bytes that sort by time, then by position in the ledger."""
    return struct.pack(">QHQ", min(max(at_ms, 0), _INTEGER_MAX), partition, max(offset, 0))


class Reader:
    """Runs queries on a connection. Parameters may be any text or integer that a user can type."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def each(self, sql: str, *parameters: object) -> Iterator[Any]:
        return self._connection.execute(sql, [_bindable(each) for each in parameters])

    def all(self, sql: str, *parameters: object) -> list[Any]:
        return list(self.each(sql, *parameters))

    def one(self, sql: str, *parameters: object) -> Any:
        """Return the first column of the first row, or None if there is no row."""
        rows = self.all(sql, *parameters)
        return rows[0][0] if rows else None


class Database:
    """An open database, which no other process may use at the same time. Raises StoreError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._write_lock = threading.RLock()
        self._idle: list[sqlite3.Connection] = []
        self._closing = contextlib.ExitStack()
        try:
            self._open()
        except (OSError, sqlite3.Error) as error:
            self._closing.close()
            why = "another console is using it" if isinstance(error, BlockingIOError) else error
            raise StoreError(
                f"cannot use the console's database {path}: {why}. Choose another file with AMENDS_CONSOLE__DATABASE; "
                "a new file is filled from Kafka"
            ) from error

    def _open(self) -> None:
        self._path.parent.mkdir(parents=True, exist_ok=True)
        lock = self._closing.enter_context(open(f"{self._path}.lock", "a"))  # noqa: SIM115 - closed with the database
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        os.close(os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600))  # it holds the arguments and results of calls
        self._writer = self._connect()
        self._closing.callback(self._writer.close)
        reader = Reader(self._writer)
        is_empty = not reader.one("SELECT count(*) FROM sqlite_schema")
        if not is_empty and reader.one("PRAGMA application_id") != APPLICATION_ID:
            raise sqlite3.DatabaseError("it belongs to another program")
        for pragma in ("journal_mode=WAL", "synchronous=NORMAL", "cache_size=-65536", "journal_size_limit=67108864"):
            self._writer.execute(f"PRAGMA {pragma}").fetchall()
        self._writer.execute("PRAGMA wal_autocheckpoint=10000").fetchall()
        while (version := reader.one("PRAGMA user_version")) in _MIGRATIONS:
            with self.writing() as connection:
                for statement in (*_MIGRATIONS[version], f"PRAGMA user_version={version + 1}"):
                    connection.execute(statement)
        if version != VERSION:
            if not is_empty:
                logger.warning("%s was written by another version of amends, so it is rebuilt from Kafka", self._path)
            self.clear()

    def _connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self._path, isolation_level=None, check_same_thread=False, timeout=30)

    def clear(self) -> None:
        """Replace all tables with empty ones."""
        with self.writing() as connection:
            for (name,) in Reader(connection).all("SELECT name FROM sqlite_schema WHERE type = 'table'"):
                if not name.startswith("sqlite_"):
                    connection.execute(f'DROP TABLE "{name}"')
            for statement in f"{_SCHEMA};{_EFFECTS_SCHEMA}".split(";"):
                connection.execute(statement)
            connection.execute(f"PRAGMA application_id={APPLICATION_ID}")
            connection.execute(f"PRAGMA user_version={VERSION}")

    @contextlib.contextmanager
    def writing(self) -> Iterator[sqlite3.Connection]:
        """Run a transaction that is committed unless the block raises."""
        with self._write_lock, self._writer:
            self._writer.execute("BEGIN IMMEDIATE")
            yield self._writer

    @contextlib.contextmanager
    def reading(self) -> Iterator[Reader]:
        """Read one consistent state, without waiting for the writer."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._connect()
        connection.execute("BEGIN")
        try:
            yield Reader(connection)
        except BaseException:
            connection.close()  # an unfinished query would keep it on an old state
            raise
        connection.rollback()
        self._idle.append(connection)

    def close(self) -> None:
        with self._write_lock:
            while self._idle:
                self._idle.pop().close()
            self._closing.close()


def _bindable(parameter: object) -> object:
    if isinstance(parameter, str):
        return parameter.encode(errors="replace").decode()
    return max(-_INTEGER_MAX, min(parameter, _INTEGER_MAX)) if isinstance(parameter, int) else parameter
