"""Wraps the methods through which each database driver sends its statements, for `driver_transactions`.

A driver is wrapped at the first job, turn or call after the program has imported it. But `sqlite3` and psycopg2 have no
inner method to wrap, and a program may keep a bound method, so those two are imported and wrapped with this module.
"""

from __future__ import annotations

import functools
import importlib
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from operator import attrgetter
from typing import Any

from amends.producers.deduplication.sql_transaction import Status, from_mysql, is_commit, is_control, read_text
from amends.producers.execution.driver_transactions import (
    ReadStatus,
    note_abort,
    note_statement,
    noting,
    observe,
    read_statement,
)
from amends.producers.execution.method_hooks import wrap

logger = logging.getLogger(__name__)

_OF_LIBPQ = {1: Status.OPEN, 2: Status.OPEN, 3: Status.ABORTED}  # a running statement, a transaction, a failed one
_MYSQL_IN_TRANSACTION = 1
_MYSQL_ROLLBACKS = ("rollback", "close", "disconnect", "ensure_closed", "cmd_reset_connection", "connect", "_connect")
"""The methods after which a transaction is gone. They include a pool's reset, and a reconnection."""


def listen_to_drivers() -> None:
    """Begin to follow the statements of the drivers that the program has loaded."""
    for name in list(_unwrapped):
        if name in sys.modules and (listen := _unwrapped.pop(name, None)):
            try:
                listen(importlib.import_module(name))  # this waits if another thread is still importing it
            except (AttributeError, ImportError) as error:
                logger.warning("amends cannot see the transactions of this version of %s: %s", name, error)


def _listen_to_sqlalchemy(sqlalchemy: Any) -> None:
    is_autocommit = sqlalchemy.engine.Connection._is_autocommit_isolation
    status = _read_flag(lambda connection: connection.in_transaction() and not is_autocommit(connection))
    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
    listen("after_cursor_execute", lambda connection, _, sql, *__: note_statement(connection, sql, status))
    listen("rollback", lambda connection: note_statement(connection, "rollback", status))
    observe(sqlalchemy.engine.RootTransaction, "commit", status, "commit")  # its event comes too early


def _read_libpq(connection: Any) -> Status:
    otherwise = Status.OPEN if getattr(connection, "_pipeline", None) else Status.IDLE
    return _OF_LIBPQ.get(connection.info.transaction_status, otherwise)


def _listen_to_psycopg(psycopg: Any) -> None:
    def unless_queued(sender: Any, sql: object, *_: object) -> str:
        text = read_statement(sender, sql)
        is_queued = sender.connection._pipeline and _read_libpq(sender.connection) is Status.OPEN
        return "" if is_queued and is_commit(text) else text

    def unless_control(cursor: Any, sql: object, *_: object) -> str:
        text = read_statement(cursor, sql)
        return "" if is_control(text) else text

    @contextmanager
    def reading(pipeline: Any, *_: object) -> Iterator[None]:
        try:
            yield
        except BaseException:
            note_abort(pipeline._conn)
            raise

    @contextmanager
    def syncing(pipeline: Any) -> Iterator[None]:
        """In a pipeline, only a sync confirms a commit. That also holds for a statement in autocommit mode."""
        try:
            with reading(pipeline):
                yield
        finally:
            if pipeline.pgconn.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                note_statement(pipeline._conn, "commit", _read_libpq)

    for connection, cursor in ((psycopg.Connection, psycopg.Cursor), (psycopg.AsyncConnection, psycopg.AsyncCursor)):
        observe(connection, "_exec_command", _read_libpq, unless_queued)  # the driver's own BEGIN, SAVEPOINT and COMMIT
        observe(connection, "close", _read_libpq, "rollback")
        observe(cursor, "_convert_query", _read_libpq, unless_control)  # each cursor calls this before it sends
        observe(cursor, "_execute_gen", _read_libpq, unless_queued)  # this ends after the server's answer
    for pipeline in (psycopg.Pipeline, psycopg.AsyncPipeline):
        wrap(pipeline, "_process_results", reading)
        wrap(pipeline, "_sync_gen", syncing)
        wrap(pipeline, "_exit_gen", syncing)


def _listen_to_asyncpg(asyncpg: Any) -> None:
    status = _read_flag(lambda connection: not connection.is_closed() and connection.is_in_transaction())
    original = asyncpg.Connection.execute

    @functools.wraps(original)
    async def execute(connection: Any, *arguments: Any, **keywords: Any) -> Any:
        answer = await original(connection, *arguments, **keywords)
        if answer == "ROLLBACK":  # only this shows that a COMMIT has met an aborted transaction
            note_abort(connection)
        return answer

    asyncpg.Connection.execute = execute
    prepared = asyncpg.prepared_stmt.PreparedStatement
    observe(asyncpg.Connection, "execute", status)
    observe(asyncpg.Connection, "close", status, "rollback")
    for name in ("copy_to_table", "copy_records_to_table"):
        observe(asyncpg.Connection, name, status, "insert")
    for name in vars(prepared).keys() & {"executemany", "fetch", "fetchmany", "fetchrow", "fetchval"}:
        observe(asyncpg.Connection, name, status)
        observe(prepared, name, status, lambda statement, *_: statement._query)


def _listen_to_psycopg2(psycopg2: Any) -> None:
    connection = psycopg2.extensions.connection
    cursor = psycopg2.extensions.cursor
    for name in ("execute", "executemany", "copy_expert"):
        observe(cursor, name, _read_libpq)
    observe(cursor, "copy_from", _read_libpq, "insert")
    observe(cursor, "callproc", _read_libpq, "select procedure()")
    observe(connection, "commit", _read_libpq, "commit")
    for name in ("rollback", "close"):
        observe(connection, name, _read_libpq, "rollback")


def _listen_to_sqlite(sqlite3: Any) -> None:
    status = _read_flag(attrgetter("in_transaction"))

    def find_end(connection: Any, error: object = None, *_: object) -> str:
        if getattr(connection, "autocommit", None) is True:  # these methods then do nothing, even after BEGIN
            return ""
        return "commit" if error is None else "rollback"

    def find_implied(sender: Any, *_: object) -> str:
        mode = getattr(getattr(sender, "connection", sender), "autocommit", None)  # pysqlite3 lacks this attribute
        return "" if isinstance(mode, bool) else "commit"  # in the legacy mode, a script first commits

    @contextmanager
    def leaving(connection: Any, *_: object) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error:  # after a refused commit, the block rolls back and may begin another transaction
            note_statement(connection, "rollback", status)
            raise

    wrap(sqlite3.Connection, "__exit__", leaving)
    for sender in (sqlite3.Connection, sqlite3.Cursor):
        observe(sender, "executescript", status, find_implied)
        for name in ("execute", "executemany", "executescript"):
            observe(sender, name, status)
    for name in ("commit", "__exit__"):
        observe(sqlite3.Connection, name, status, find_end)
    for name in ("rollback", "close"):
        observe(sqlite3.Connection, name, status, "rollback")


def _listen_to_aiosqlite(aiosqlite: Any) -> None:
    """Watch aiosqlite in the caller's task, because the thread in which it calls `sqlite3` knows no job."""
    original = aiosqlite.Connection._execute
    status = _read_flag(attrgetter("in_transaction"))
    ends = {"commit": "commit", "executescript": "commit", "rollback": "rollback", "close": "rollback"}

    def find_sql(connection: Any, function: Any, arguments: tuple[Any, ...]) -> object:
        name = getattr(function, "__name__", "")
        is_of_connection = getattr(function, "__self__", None) is connection._connection
        if name == "close" and not is_of_connection:  # closing a cursor ends no transaction
            return ""
        if name in ends:
            return ends[name]
        return arguments[0] if "execute" in name and arguments else ""

    @functools.wraps(original)
    async def execute(connection: Any, function: Any, *arguments: Any, **keywords: Any) -> Any:
        with noting(connection, find_sql(connection, function, arguments), status):
            return await original(connection, function, *arguments, **keywords)

    aiosqlite.Connection._execute = execute


def _listen_to_pg8000(core: Any) -> None:
    status = _read_flag(lambda connection: connection._usock and connection._transaction_status != b"I")
    for name in ("execute_simple", "execute_unnamed"):
        observe(core.CoreConnection, name, status)
    observe(core.CoreConnection, "execute_named", status, lambda *arguments: arguments[-1])
    observe(core.CoreConnection, "close", status, "rollback")


def _listen_to_pymysql(module: Any) -> None:
    """Also serves aiomysql. Neither reads the server's status after a result set, so that flag can be stale."""

    def is_open(connection: Any) -> object:
        is_closed = connection.closed if hasattr(connection, "closed") else not connection.open
        return not is_closed and (not connection.get_autocommit() or connection.server_status & _MYSQL_IN_TRANSACTION)

    _observe_mysql(module.Connection, _read_flag(is_open), "query")


def _listen_to_mysqlclient(module: Any) -> None:
    status = _read_flag(lambda connection: connection.open and not connection.get_autocommit())
    _observe_mysql(module.Connection, status, "query")


def _listen_to_connector(connector: Any) -> None:
    status = _read_flag(attrgetter("in_transaction"))
    _observe_mysql(connector.MySQLConnection, status, "cmd_query")
    observe(connector.cursor.MySQLCursorPrepared, "execute", status)
    observe(connector.cursor.MySQLCursor, "callproc", status, "call")
    if connector.HAVE_CEXT:
        _observe_mysql(connector.CMySQLConnection, status, "cmd_query")
        observe(connector.cursor_cext.CMySQLCursorPrepared, "execute", status)


def _observe_mysql(owner: type, status: ReadStatus, sender: str) -> None:
    observe(owner, sender, status, lambda _, sql, *__: from_mysql(read_text(sql)))
    for name in ("begin", "commit", *_MYSQL_ROLLBACKS):
        sql = "rollback" if name in _MYSQL_ROLLBACKS else "commit"  # BEGIN first commits an open transaction
        if hasattr(owner, name):
            observe(owner, name, status, sql)


def _read_flag(is_open: Callable[[Any], object]) -> ReadStatus:
    def status(connection: Any) -> Status:
        with suppress(Exception):  # each driver has its own error for a closed connection
            if is_open(connection):
                return Status.OPEN
        return Status.IDLE

    return status


_unwrapped: dict[str, Callable[[Any], None]] = {
    "sqlalchemy": _listen_to_sqlalchemy,
    "psycopg": _listen_to_psycopg,
    "asyncpg": _listen_to_asyncpg,
    "aiosqlite": _listen_to_aiosqlite,
    "pg8000.core": _listen_to_pg8000,
    "pymysql.connections": _listen_to_pymysql,
    "aiomysql.connection": _listen_to_pymysql,
    "MySQLdb.connections": _listen_to_mysqlclient,
    "mysql.connector": _listen_to_connector,
}
with suppress(ImportError, AttributeError):
    _listen_to_sqlite(importlib.import_module("sqlite3"))
with suppress(ImportError, AttributeError):
    _listen_to_psycopg2(importlib.import_module("psycopg2"))
