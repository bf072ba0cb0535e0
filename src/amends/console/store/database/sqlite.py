"""The SQLite file: one writing connection and a pool of reading ones."""

from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import sqlite3
import threading
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from amends.console.store.database.base import (
    Database,
    Reader,
    RowRejectedError,
    StoreError,
    Transaction,
    empty_read_model,
)
from amends.console.store.database.schema import MIGRATIONS, VERSION

logger = logging.getLogger(__name__)

APPLICATION_ID = 0x616D6E64
_REJECTIONS = (sqlite3.IntegrityError, sqlite3.DataError, OverflowError, UnicodeEncodeError)
_ERRORS = (sqlite3.Error, *_REJECTIONS)


class _Transaction(Transaction):
    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection

    def _run(self, sql: str, parameters: Sequence[object]) -> sqlite3.Cursor:
        try:
            return self._connection.execute(sql, parameters)
        except _ERRORS as error:
            raise _convert(error) from error

    def many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        try:
            self._connection.executemany(sql, rows)
        except _ERRORS as error:
            raise _convert(error) from error

    def insert(self, table: str, rows: Sequence[Sequence[object]], on_conflict: str = "") -> None:
        if rows:
            self.many(f"INSERT INTO {table} VALUES ({', '.join('?' * len(rows[0]))}) {on_conflict}", rows)  # noqa: S608

    def lock(self, *names: str) -> None:
        """Do nothing, because only one transaction writes at a time."""

    def run_script(self, script: str) -> None:
        for statement in script.replace(" BOOL", " INT").split(";"):
            self._run(statement, ())


class SqliteDatabase(Database):
    """A file that no other process may use at the same time. One of an unknown version is emptied."""

    is_shared = False

    def __init__(self, path: Path) -> None:
        self._path = path
        self._write_lock = threading.RLock()
        self._idle: list[sqlite3.Connection] = []
        self._closing = contextlib.ExitStack()
        try:
            self._open()
        except (OSError, sqlite3.Error, StoreError) as error:
            self._closing.close()
            why = "another console is using it" if isinstance(error, BlockingIOError) else error.__cause__ or error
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
        reader = _Transaction(self._writer)
        is_empty = not reader.one("SELECT count(*) FROM sqlite_schema")
        if not is_empty and reader.one("PRAGMA application_id") != APPLICATION_ID:
            raise sqlite3.DatabaseError("it belongs to another program")
        for pragma in ("journal_mode=WAL", "synchronous=NORMAL", "cache_size=-65536", "journal_size_limit=67108864"):
            reader.all(f"PRAGMA {pragma}")
        reader.all("PRAGMA wal_autocheckpoint=10000")
        reader.all("PRAGMA secure_delete=ON")
        while (version := reader.one("PRAGMA user_version")) in MIGRATIONS:
            with self.writing() as db:
                db.run_script(f"{MIGRATIONS[version]}; PRAGMA user_version={version + 1}")
        if version != VERSION:
            if not is_empty:
                logger.warning("%s was written by another version of amends, so it is rebuilt from Kafka", self._path)
            self._replace_all_tables()

    def _connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self._path, isolation_level=None, check_same_thread=False, timeout=30)

    def _replace_all_tables(self) -> None:
        with self.writing() as db:
            for (name,) in db.all("SELECT name FROM sqlite_schema WHERE type = 'table'"):
                if not name.startswith("sqlite_"):
                    db.execute(f'DROP TABLE "{name}"')
            empty_read_model(db)
            db.run_script(f"PRAGMA application_id={APPLICATION_ID}; PRAGMA user_version={VERSION}")

    @contextlib.contextmanager
    def writing(self, *, alone: bool = False) -> Iterator[Transaction]:
        try:
            with self._write_lock, self._writer:
                self._writer.execute("BEGIN IMMEDIATE")
                yield _Transaction(self._writer)
        except sqlite3.Error as error:
            raise _convert(error) from error

    @contextlib.contextmanager
    def reading(self) -> Iterator[Reader]:
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._connect()
        connection.execute("BEGIN")
        try:
            yield _Transaction(connection)
        except BaseException:
            connection.close()  # an unfinished query would keep it on an old state
            raise
        connection.rollback()
        self._idle.append(connection)

    def erase_deleted(self) -> None:
        with self._write_lock:
            _Transaction(self._writer).all("PRAGMA wal_checkpoint(TRUNCATE)")

    def close(self) -> None:
        with self._write_lock:
            while self._idle:
                self._idle.pop().close()
            self._closing.close()


def _convert(error: Exception) -> StoreError:
    kind = RowRejectedError if isinstance(error, _REJECTIONS) else StoreError
    return kind(f"the console's database failed: {error}")
