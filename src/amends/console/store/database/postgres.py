"""A PostgreSQL schema that several consoles share. Each topic prefix has its own.

Several consoles read and write at the same time, and one of them may start a migration or a rebuild. Every transaction
holds one advisory lock in shared mode, and one that changes tables holds it alone. Settings and locks last for one
transaction only, so PgBouncer's transaction mode can be used.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import threading
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import psycopg
from psycopg.abc import Buffer
from psycopg.adapt import Loader
from psycopg.conninfo import conninfo_to_dict

from amends.console.store.database.base import (
    Database,
    Reader,
    RowRejectedError,
    StoreError,
    Transaction,
    empty_read_model,
)
from amends.console.store.database.dialect import translate
from amends.console.store.database.schema import MIGRATIONS, VERSION

CONNECTIONS_MAX = 16
WAIT_S = 60
"""How long a transaction may wait for a lock or a connection."""
IDLE_S = 45
"""How long a frozen process may keep its locks before the server ends its transaction."""
_DEFAULTS = {
    "connect_timeout": "5",
    "application_name": "amends console",
    "keepalives_idle": "10",
    "keepalives_interval": "5",
    "tcp_user_timeout": "30000",
}
_ROWS_PER_INSERT = (128, 32, 8, 1)  # few sizes, so that the statements stay prepared
# PostgreSQL's text cannot hold NUL, so NUL is escaped, and so is the escape character.
_ESCAPE = "\uffff"
_ESCAPED_NUL = "\uffff0"
_ESCAPED_ESCAPE = "\uffff1"
_REJECTIONS = (psycopg.DataError, psycopg.IntegrityError, psycopg.errors.ProgramLimitExceeded, UnicodeEncodeError)
_ERRORS = (psycopg.Error, UnicodeEncodeError)


class _SumLoader(Loader):
    """Reads the NUMERIC that `sum` returns for integers."""

    def load(self, data: Buffer) -> int:
        return int(bytes(data))


class _TextLoader(Loader):
    def load(self, data: Buffer) -> str:
        return str(data, "utf-8").replace(_ESCAPED_NUL, "\0").replace(_ESCAPED_ESCAPE, _ESCAPE)


class _Transaction(Transaction):
    def __init__(self, connection: psycopg.Connection[Any], schema: str) -> None:
        self._connection = connection
        self._schema = schema
        self._held: set[str] = set()

    def _run(self, sql: str, parameters: Sequence[object]) -> Any:
        return self._send(translate(sql), parameters)

    def _send(self, sql: str, parameters: Iterable[object]) -> Any:
        try:
            return self._connection.execute(sql.encode(), _without_nul(parameters) or None)
        except _ERRORS as error:
            raise _convert(error) from None

    def many(self, sql: str, rows: Iterable[Sequence[object]]) -> None:
        try:
            if batch := [_without_nul(row) for row in rows]:
                self._connection.cursor().executemany(translate(sql).encode(), batch)
        except _ERRORS as error:
            raise _convert(error) from None

    def insert(self, table: str, rows: Sequence[Sequence[object]], on_conflict: str = "") -> None:
        if not on_conflict and len(rows) > 8:
            self._copy(table, rows)
            return
        done = 0
        for count in _ROWS_PER_INSERT:
            while len(rows) - done >= count:
                sql = _build_insert(table, len(rows[0]), count, on_conflict)
                self._send(sql, (value for row in rows[done : done + count] for value in row))
                done += count

    def _copy(self, table: str, rows: Sequence[Sequence[object]]) -> None:
        try:
            with self._connection.cursor().copy(f"COPY {table} FROM STDIN".encode()) as copy:
                for row in rows:
                    copy.write_row(_without_nul(row))
        except _ERRORS as error:
            raise _convert(error) from None

    def lock(self, *names: str) -> None:
        if wanted := sorted(set(names) - self._held):
            keys = ",".join(str(_lock_key(self._schema, name)) for name in wanted)
            self._send("SELECT pg_advisory_xact_lock(key) FROM unnest($1::bigint[]) AS key", [f"{{{keys}}}"])
            self._held.update(wanted)

    def run_script(self, script: str) -> None:
        self._run(script, ())


class PostgresDatabase(Database):
    """A pool of connections to the schema `console_<topic prefix>`. One of a newer version is refused."""

    is_shared = True

    def __init__(self, url: str, topic_prefix: str) -> None:
        self._options: dict[str, Any] = _DEFAULTS | _parse_url(url) | {"client_encoding": "UTF8"}
        self._schema = _name_schema(topic_prefix)
        self._idle: list[psycopg.Connection[Any]] = []
        self._slots = threading.BoundedSemaphore(CONNECTIONS_MAX)
        try:
            with self.writing(alone=True) as db:
                self._migrate(db)
        except StoreError:
            self.close()
            raise

    def _migrate(self, db: Transaction) -> None:
        if (encoding := db.one("SHOW server_encoding")) != "UTF8":
            raise StoreError(
                f"the console's database has the encoding {encoding}, which cannot hold all text: create one with "
                "ENCODING 'UTF8'"
            )
        if not db.one("SELECT 1 FROM pg_namespace WHERE nspname = ?", self._schema):
            db.execute(f'CREATE SCHEMA "{self._schema}"')
        tables = {name for (name,) in db.each("SELECT tablename FROM pg_tables WHERE schemaname = ?", self._schema)}
        if not tables:
            empty_read_model(db)
            db.run_script(f"CREATE TABLE amends_layout (version INT); INSERT INTO amends_layout VALUES ({VERSION})")  # noqa: S608
        elif "amends_layout" not in tables:
            raise StoreError(
                f"the schema {self._schema} has another program's tables: give the console its own database"
            )
        while (version := db.one("SELECT version FROM amends_layout")) in MIGRATIONS:
            db.run_script(f"{MIGRATIONS[version]}; UPDATE amends_layout SET version = {version + 1}")  # noqa: S608
        if version != VERSION:
            raise StoreError(
                f"a newer amends has migrated the schema {self._schema}: upgrade this console, or stop all consoles "
                "and drop the schema, which is then filled from Kafka"
            )

    def reading(self) -> contextlib.AbstractContextManager[Reader]:
        return self._transaction("REPEATABLE READ READ ONLY", alone=False)

    def writing(self, *, alone: bool = False) -> contextlib.AbstractContextManager[Transaction]:
        return self._transaction("READ COMMITTED", alone=alone)

    @contextlib.contextmanager
    def _transaction(self, isolation: str, *, alone: bool) -> Iterator[Transaction]:
        # A plan that was cached while a table was small would go on scanning it, and every query has an index.
        begin = (
            f'BEGIN ISOLATION LEVEL {isolation}; SET LOCAL search_path = "{self._schema}"; SET LOCAL jit = off; '
            f"SET LOCAL enable_seqscan = off; SET LOCAL lock_timeout = '{WAIT_S}s'; "
            f"SET LOCAL idle_in_transaction_session_timeout = '{IDLE_S}s'; "
            f"SELECT pg_advisory_xact_lock{'' if alone else '_shared'}({_lock_key(self._schema, '')})"
        )
        if not self._slots.acquire(timeout=WAIT_S):
            raise StoreError(f"all {CONNECTIONS_MAX} connections to the console's database were busy for {WAIT_S} s")
        try:
            connection = self._begin(begin.encode())
            try:
                yield _Transaction(connection, self._schema)
                if connection.info.transaction_status is psycopg.pq.TransactionStatus.INERROR:
                    raise StoreError("a statement failed, so the console's database rolled its transaction back")
                connection.commit()
            except BaseException:
                connection.close()
                raise
            self._idle.append(connection)
        except psycopg.Error as error:
            raise _convert(error) from None
        finally:
            self._slots.release()

    def _begin(self, statements: bytes) -> psycopg.Connection[Any]:
        """Return a connection in a transaction. Idle connections that the server has closed are replaced."""
        while True:
            try:
                connection = self._idle.pop()
                is_new = False
            except IndexError:
                connection = self._connect()
                is_new = True
            try:
                connection.execute(statements, prepare=False)
            except psycopg.Error:
                is_lost = connection.closed
                connection.close()
                if is_new or not is_lost:
                    raise
            else:
                return connection

    def _connect(self) -> psycopg.Connection[Any]:
        connection = psycopg.connect(autocommit=True, cursor_factory=psycopg.RawCursor, **self._options)
        connection.adapters.register_loader("numeric", _SumLoader)
        connection.adapters.register_loader("text", _TextLoader)
        return connection

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()


def _parse_url(url: str) -> dict[str, Any]:
    """Return a URL's options. A malformed URL is never quoted, because any part of it may be the password."""
    try:
        options = conninfo_to_dict(url)
    except (psycopg.Error, UnicodeError):
        options = None
    if options is None or any(
        "@" in str(value) or "@" in name for name, value in options.items() if name not in ("user", "password")
    ):
        raise StoreError(
            "the URL of the console's database is not valid: write postgresql://USER:PASSWORD@HOST:PORT/DATABASE, "
            "and percent-encode special characters in the password"
        )
    return options


def _name_schema(topic_prefix: str) -> str:
    name = f"console_{topic_prefix}"
    return name if len(name) <= 63 else f"{name[:50]}_{hashlib.sha256(name.encode()).hexdigest()[:12]}"


def _lock_key(schema: str, name: str) -> int:
    return int.from_bytes(hashlib.sha256(f"{schema} {name}".encode(errors="replace")).digest()[:7])


@functools.lru_cache(maxsize=200)
def _build_insert(table: str, width: int, count: int, on_conflict: str) -> str:
    values = ", ".join([f"({', '.join('?' * width)})"] * count)
    return translate(f"INSERT INTO {table} VALUES {values} {on_conflict}")  # noqa: S608


def _without_nul(values: Iterable[object]) -> list[object]:
    return [
        each.replace(_ESCAPE, _ESCAPED_ESCAPE).replace("\0", _ESCAPED_NUL) if isinstance(each, str) else each
        for each in values
    ]


def _convert(error: Exception) -> StoreError:
    """Keep only the first line of a driver's error. The others may quote rows."""
    kind = RowRejectedError if isinstance(error, _REJECTIONS) else StoreError
    return kind("the console's database failed: " + str(error).partition("\n")[0])
