"""Wraps the methods through which each database driver sends its statements, for `driver_transactions`.

A driver is wrapped at the first job, turn or call after the program has imported it. But the C types of `sqlite3` and
psycopg2 cannot be patched, so only new connections can get a subclass. A program often connects while it starts, so
those two are imported and wrapped with this module, if they are installed.
"""

from __future__ import annotations

import functools
import importlib
import logging
import sys
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import Any

from amends.producers.deduplication.sql_transaction import from_mysql, read_text
from amends.producers.execution.driver_transactions import IsOpen, note_statement, noting, observe

logger = logging.getLogger(__name__)

_ACTIVE, _IN_TRANSACTION, _IN_ERROR = range(1, 4)  # libpq's statuses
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

    def is_open(connection: Any) -> bool:
        return bool(connection.in_transaction() and not is_autocommit(connection))

    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
    listen("after_cursor_execute", lambda connection, _, sql, *__: note_statement(connection, sql, is_open))
    listen("rollback", lambda connection: note_statement(connection, "rollback", is_open))
    observe(sqlalchemy.engine.RootTransaction, "commit", is_open, lambda _: "commit")  # its event comes too early


def _listen_to_psycopg(psycopg: Any) -> None:
    def is_open(connection: Any) -> bool:
        status = connection.pgconn.transaction_status
        return status in (_IN_TRANSACTION, _IN_ERROR) or (status == _ACTIVE and not connection.autocommit)

    def find_command(connection: Any, command: object, *_: object) -> object:
        return "rollback" if command == b"COMMIT" and connection.pgconn.transaction_status == _IN_ERROR else command

    for connection, cursor in ((psycopg.Connection, psycopg.Cursor), (psycopg.AsyncConnection, psycopg.AsyncCursor)):
        observe(connection, "_exec_command", is_open, find_command)  # the driver's own BEGIN, SAVEPOINT and COMMIT
        observe(connection, "close", is_open, lambda _: "rollback")
        observe(cursor, "_convert_query", is_open)  # each kind of cursor calls this before it sends a statement


def _listen_to_asyncpg(asyncpg: Any) -> None:
    def is_open(connection: Any) -> bool:
        return not connection.is_closed() and connection.is_in_transaction()

    prepared = asyncpg.prepared_stmt.PreparedStatement
    observe(asyncpg.Connection, "execute", is_open)
    observe(asyncpg.Connection, "close", is_open, lambda *_: "rollback")
    for name in ("copy_to_table", "copy_records_to_table"):
        observe(asyncpg.Connection, name, is_open, lambda *_: "insert")
    for name in vars(prepared).keys() & {"executemany", "fetch", "fetchmany", "fetchrow", "fetchval"}:
        observe(asyncpg.Connection, name, is_open)
        observe(prepared, name, is_open, lambda statement, *_: statement._query)


def _listen_to_psycopg2(psycopg2: Any) -> None:
    def is_open(connection: Any) -> bool:
        return not connection.closed and connection.info.transaction_status in (_IN_TRANSACTION, _IN_ERROR)

    @functools.lru_cache(maxsize=64)  # OpenTelemetry makes a class for each connection
    def derive_cursor(base: type) -> type:
        derived = _derive(base, is_open, "execute", "executemany", "copy_expert")
        observe(derived, "copy_from", is_open, lambda *_: "insert")
        observe(derived, "callproc", is_open, lambda *_: "select procedure()")
        return derived

    class Connection(psycopg2.extensions.connection):  # type: ignore[misc]
        def cursor(self, name: Any = None, cursor_factory: Any = None, *arguments: Any, **keywords: Any) -> Any:
            base = cursor_factory or self.cursor_factory or psycopg2.extensions.cursor
            return super().cursor(name, derive_cursor(base) if isinstance(base, type) else base, *arguments, **keywords)

    def connect(dsn: str, connection_factory: Any = None, **keywords: Any) -> Any:
        return original(dsn, connection_factory=connection_factory or Connection, **keywords)

    def find_commit(connection: Any) -> str:
        return "rollback" if connection.info.transaction_status == _IN_ERROR else "commit"

    _take_name(Connection)
    observe(Connection, "commit", is_open, find_commit)
    for name in ("rollback", "close"):
        observe(Connection, name, is_open, lambda _: "rollback")
    original = psycopg2._connect  # `psycopg2.connect` looks this up, also where it was imported by name
    psycopg2._connect = connect


def _listen_to_sqlite(sqlite3: Any) -> None:
    is_open = _unless_closed(attrgetter("in_transaction"))
    cursor_class = _derive(sqlite3.Cursor, is_open, "execute", "executemany")

    def find_script(cursor: Any, script: object = "", *_: object) -> object:
        return "commit" if cursor.connection.autocommit == sqlite3.LEGACY_TRANSACTION_CONTROL else script

    observe(cursor_class, "executescript", is_open, find_script)

    class Connection(sqlite3.Connection):  # type: ignore[misc]
        def cursor(self, factory: Any = cursor_class) -> Any:
            return super().cursor(factory)

        # The built-in shortcuts return a plain cursor, whose further statements would not be seen.
        def execute(self, *arguments: Any) -> Any:
            return self.cursor().execute(*arguments)

        def executemany(self, *arguments: Any) -> Any:
            return self.cursor().executemany(*arguments)

        def executescript(self, *arguments: Any) -> Any:
            return self.cursor().executescript(*arguments)

    class Connect:  # like the built-in function, and unlike one of ours, it never becomes a method
        def __call__(self, *arguments: Any, **keywords: Any) -> Any:
            return original(*arguments, **(keywords if len(arguments) > 5 else {"factory": Connection, **keywords}))

        def __reduce__(self) -> str:
            return "connect"

    _take_name(Connection)
    observe(Connection, "commit", is_open, lambda _: "commit")
    for name in ("rollback", "close"):
        observe(Connection, name, is_open, lambda _: "rollback")
    observe(Connection, "__exit__", is_open, lambda _, kind, *__: "commit" if kind is None else "rollback")
    original = sqlite3.connect  # `sqlite3.dbapi2` keeps this, because the ORMs that use it are watched themselves
    sqlite3.connect = functools.update_wrapper(Connect(), original, ("__name__", "__qualname__", "__doc__"))
    sqlite3.connect.__module__ = "sqlite3"


def _listen_to_aiosqlite(aiosqlite: Any) -> None:
    """Watch aiosqlite in the caller's task, because the thread in which it calls `sqlite3` knows no job."""
    original = aiosqlite.Connection._execute
    is_open = _unless_closed(attrgetter("in_transaction"))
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
        with noting(connection, find_sql(connection, function, arguments), is_open):
            return await original(connection, function, *arguments, **keywords)

    aiosqlite.Connection._execute = execute


def _listen_to_pg8000(core: Any) -> None:
    is_open = _unless_closed(lambda connection: connection._usock and connection._transaction_status != b"I")
    for name in ("execute_simple", "execute_unnamed"):
        observe(core.CoreConnection, name, is_open)
    observe(core.CoreConnection, "execute_named", is_open, lambda *arguments: arguments[-1])
    observe(core.CoreConnection, "close", is_open, lambda _: "rollback")


def _listen_to_pymysql(module: Any) -> None:
    """Also serves aiomysql. Neither reads the server's status after a result set, so that flag can be stale."""

    def read_status(connection: Any) -> object:
        is_closed = connection.closed if hasattr(connection, "closed") else not connection.open
        return not is_closed and (not connection.get_autocommit() or connection.server_status & _MYSQL_IN_TRANSACTION)

    _observe_mysql(module.Connection, _unless_closed(read_status), "query")


def _listen_to_mysqlclient(module: Any) -> None:
    is_open = _unless_closed(lambda connection: connection.open and not connection.get_autocommit())
    _observe_mysql(module.Connection, is_open, "query")


def _listen_to_connector(connector: Any) -> None:
    is_open = _unless_closed(attrgetter("in_transaction"))
    _observe_mysql(connector.MySQLConnection, is_open, "cmd_query")
    observe(connector.cursor.MySQLCursorPrepared, "execute", is_open)
    observe(connector.cursor.MySQLCursor, "callproc", is_open, lambda *_: "call")
    if connector.HAVE_CEXT:
        _observe_mysql(connector.CMySQLConnection, is_open, "cmd_query")
        observe(connector.cursor_cext.CMySQLCursorPrepared, "execute", is_open)


def _observe_mysql(owner: type, is_open: IsOpen, sender: str) -> None:
    observe(owner, sender, is_open, lambda _, sql, *__: from_mysql(read_text(sql)))
    for name in ("begin", "commit", *_MYSQL_ROLLBACKS):
        sql = "rollback" if name in _MYSQL_ROLLBACKS else "commit"  # BEGIN first commits an open transaction
        if hasattr(owner, name):
            observe(owner, name, is_open, lambda *_, sql=sql: sql)


def _unless_closed(read_status: Callable[[Any], object]) -> IsOpen:
    def is_open(connection: Any) -> bool:
        with suppress(Exception):  # each driver has its own error for a closed connection
            return bool(read_status(connection))
        return False

    return is_open


def _take_name(derived: type) -> None:
    """Name a class like its base, because libraries recognise a driver by the module of its connection."""
    for name in ("__module__", "__name__", "__qualname__"):
        setattr(derived, name, getattr(derived.__base__, name))


def _derive(base: type, is_open: IsOpen, *names: str) -> type:
    derived = type("", (base,), {})
    _take_name(derived)
    for name in names:
        observe(derived, name, is_open)
    return derived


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
