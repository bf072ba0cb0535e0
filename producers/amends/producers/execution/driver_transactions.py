"""Notices when a tool writes in its caller's open transaction on a connection that no ORM manages.

`deduplication.open_writes` says why. The wrappers here only observe: they send nothing, and change no result. No driver
is imported, because a program that has not loaded one has none of its transactions.
"""

from __future__ import annotations

import functools
import importlib
import logging
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any
from weakref import WeakKeyDictionary

from amends.producers.deduplication.sql_transaction import EndWrite, SqlTransaction, is_write
from amends.producers.execution.sqlite_transactions import count_changes, follow_new_changes

logger = logging.getLogger(__name__)

IsOpen = Callable[[Any], bool]
"""Returns whether a connection is in a transaction."""

_IN_TRANSACTION = (2, 3)  # libpq's PQTRANS_INTRANS and PQTRANS_INERROR

_transactions: WeakKeyDictionary[Any, SqlTransaction] = WeakKeyDictionary()  # by connection
_written: ContextVar[dict[Any, IsOpen] | None] = ContextVar("amends_written_connections", default=None)
"""The connections on which the running tool has an open write."""


def listen_to_drivers() -> None:
    """Begin to follow the statements of the drivers that the program has loaded."""
    for name in list(_unheard):
        if name in sys.modules and (listen := _unheard.pop(name, None)):
            try:
                listen(importlib.import_module(name))  # this waits if another thread is still importing it
            except (AttributeError, ImportError) as error:
                logger.warning("amends cannot see the transactions of this version of %s: %s", name, error)


@contextmanager
def watch_drivers(begin_write: Callable[[], EndWrite]) -> Iterator[None]:
    """Surround a tool, and call `begin_write` for each transaction in which it leaves a write."""
    listen_to_drivers()
    changes = count_changes()
    written: dict[Any, IsOpen] = {}
    token = _written.set(written)
    try:
        yield
    finally:
        _written.reset(token)
        for transaction in follow_new_changes(changes):
            transaction.add(begin_write())
        for connection, is_open in list(written.items()):
            if is_open(connection):
                _transactions.setdefault(connection, SqlTransaction()).add(begin_write())


def _note(connection: Any, sql: object, is_open: IsOpen) -> None:
    transaction = _transactions.get(connection)
    written = _written.get()
    if transaction is None and written is None:
        return
    text = sql.decode(errors="replace") if isinstance(sql, bytes) else str(sql)
    if transaction is not None:
        transaction.note(text)
    if written is not None and is_write(text):
        written[connection] = is_open
    elif written and not is_open(connection):
        written.pop(connection, None)


@contextmanager
def _sending(connection: Any, sql: object, is_open: IsOpen) -> Iterator[None]:
    try:
        yield
    except BaseException:
        if not is_open(connection):  # as after a COMMIT that the server has refused
            _note(connection, "rollback", is_open)
        raise
    _note(connection, sql, is_open)


def _wrap(owner: type, name: str, wrap: Callable[[Any], Any]) -> None:
    original = getattr(owner, name)
    setattr(owner, name, functools.wraps(original)(wrap(original)))


def _listen_to_sqlalchemy(sqlalchemy: Any) -> None:
    is_autocommit = sqlalchemy.engine.Connection._is_autocommit_isolation

    def is_open(connection: Any) -> bool:
        return bool(connection.in_transaction() and not is_autocommit(connection))

    def wrap_commit(original: Any) -> Any:  # the event `commit` comes before the server has agreed
        def commit(transaction: Any) -> None:
            with _sending(transaction.connection, "commit", is_open):
                original(transaction)

        return commit

    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
    listen("after_cursor_execute", lambda connection, _, sql, *__: _note(connection, sql, is_open))
    listen("rollback", lambda connection: _note(connection, "rollback", lambda _: False))
    _wrap(sqlalchemy.engine.RootTransaction, "commit", wrap_commit)


def _listen_to_psycopg(psycopg: Any) -> None:
    def is_open(connection: Any) -> bool:
        return connection.pgconn.transaction_status in _IN_TRANSACTION

    def wrap_query(original: Any) -> Any:  # each kind of cursor calls this just before it sends a statement
        def convert_query(cursor: Any, *arguments: Any, **keywords: Any) -> Any:
            converted = original(cursor, *arguments, **keywords)
            _note(cursor.connection, converted.query, is_open)
            return converted

        return convert_query

    def wrap_command(original: Any) -> Any:  # this sends the driver's own BEGIN, SAVEPOINT and COMMIT
        def exec_command(connection: Any, command: object, *arguments: Any, **keywords: Any) -> Generator[Any]:
            with _sending(connection, command, is_open):
                return (yield from original(connection, command, *arguments, **keywords))

        return exec_command

    for connection, cursor in ((psycopg.Connection, psycopg.Cursor), (psycopg.AsyncConnection, psycopg.AsyncCursor)):
        _wrap(connection, "_exec_command", wrap_command)
        _wrap(cursor, "_convert_query", wrap_query)


def _listen_to_asyncpg(asyncpg: Any) -> None:
    def is_open(connection: Any) -> bool:
        return not connection.is_closed() and connection.is_in_transaction()

    def wrap_query(original: Any) -> Any:
        async def query(connection: Any, *arguments: Any, **keywords: Any) -> Any:
            sql = arguments[0] if arguments else keywords.get("query") or keywords.get("command")
            with _sending(connection, "insert" if "copy" in original.__name__ else sql, is_open):
                return await original(connection, *arguments, **keywords)

        return query

    for name in ("execute", "executemany", "fetch", "fetchrow", "fetchval", "copy_to_table", "copy_records_to_table"):
        _wrap(asyncpg.Connection, name, wrap_query)


def _listen_to_psycopg2(psycopg2: Any) -> None:
    """Its C types cannot be patched, so new connections and their cursors get subclasses."""
    extensions = psycopg2.extensions

    def is_open(connection: Any) -> bool:
        return not connection.closed and connection.info.transaction_status in _IN_TRANSACTION

    def wrap_query(original: Any) -> Any:
        def query(cursor: Any, *arguments: Any, **keywords: Any) -> Any:
            result = original(cursor, *arguments, **keywords)
            _note(cursor.connection, "insert" if "copy" in original.__name__ else cursor.query, is_open)
            return result

        return query

    @functools.cache
    def derive_cursor(base: type) -> type:
        derived = type(base.__name__, (base,), {"__module__": base.__module__})
        for name in ("execute", "executemany", "copy_from", "copy_expert"):
            _wrap(derived, name, wrap_query)
        return derived

    class Connection(extensions.connection):  # type: ignore[misc, name-defined]
        def cursor(self, name: Any = None, cursor_factory: Any = None, *arguments: Any, **keywords: Any) -> Any:
            base = cursor_factory or self.cursor_factory or extensions.cursor
            return super().cursor(name, derive_cursor(base) if isinstance(base, type) else base, *arguments, **keywords)

        def commit(self) -> None:
            with _sending(self, "commit", is_open):
                super().commit()

        def rollback(self) -> None:
            with _sending(self, "rollback", is_open):
                super().rollback()

    def wrap_connect(original: Any) -> Any:
        def connect(dsn: str, connection_factory: Any = None, **keywords: Any) -> Any:
            return original(dsn, connection_factory=connection_factory or Connection, **keywords)

        return connect

    _wrap(psycopg2, "_connect", wrap_connect)  # `connect` looks this up, also where it was imported by name


_unheard: dict[str, Callable[[Any], None]] = {
    "sqlalchemy": _listen_to_sqlalchemy,
    "psycopg": _listen_to_psycopg,
    "asyncpg": _listen_to_asyncpg,
    "psycopg2": _listen_to_psycopg2,
}
