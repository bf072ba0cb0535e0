"""Notices when a tool writes in its caller's open transaction through a database driver or SQLAlchemy's Core.

`deduplication.open_writes` says why. The wrappers here only observe: they send nothing, and change no result.

A driver is wrapped at the first job or turn after the program has imported it. But the C types of `sqlite3` and
psycopg2 cannot be patched, so only new connections can get a subclass. A program often connects while it starts, so
those two are imported and wrapped with this module, if they are installed.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, ref

from amends.producers.deduplication.sql_transaction import (
    BeginCall,
    EndWrite,
    SqlTransaction,
    calls_function,
    is_end,
    is_write,
)
from amends.producers.execution.orm_transactions import begin_own_write, is_in_orm_transaction
from amends.tools.calling.blocks import find_owner

logger = logging.getLogger(__name__)

IsOpen = Callable[[Any], bool]
"""Returns whether a connection is in a transaction."""

_ACTIVE, _IN_TRANSACTION, _IN_ERROR = range(1, 4)  # libpq's statuses


class _Write(NamedTuple):
    is_open: IsOpen
    is_certain: bool  # otherwise the tool has called a function, which may only read


_transactions: WeakKeyDictionary[Any, SqlTransaction] = WeakKeyDictionary()  # by connection
_written: ContextVar[dict[Any, _Write] | None] = ContextVar("amends_written_connections", default=None)
"""The connections on which the running tool has an open write."""
_last_followed: ContextVar[ref[SqlTransaction] | None] = ContextVar("amends_last_transaction", default=None)


def listen_to_drivers() -> None:
    """Begin to follow the statements of the drivers that the program has loaded."""
    for name in list(_unwrapped):
        if name in sys.modules and (listen := _unwrapped.pop(name, None)):
            try:
                listen(importlib.import_module(name))  # this waits if another thread is still importing it
            except (AttributeError, ImportError) as error:
                logger.warning("amends cannot see the transactions of this version of %s: %s", name, error)


def is_in_driver_transaction() -> bool:
    """Return whether the caller or an earlier tool has written in a transaction that is still open."""
    transaction = _find_last_followed()
    return transaction is not None and transaction.is_followed


@contextmanager
def watch_drivers(begin: BeginCall, orms: set[Any]) -> Iterator[None]:
    """Surround a tool. If it writes through `orms`, they decide: in a test, their commit may never reach the driver."""
    listen_to_drivers()
    around = _find_last_followed()
    written: dict[Any, _Write] = {}
    token = _written.set(written)
    try:
        yield
    finally:
        _written.reset(token)
        for connection, write in list(written.items()):
            if not orms and write.is_open(connection):
                _follow(connection, begin(write.is_certain or None))
        if around is not None and around.is_followed and not written:
            around.add(begin(False))


def _follow(connection: Any, end: EndWrite) -> None:
    transaction = _transactions.setdefault(connection, SqlTransaction())
    transaction.add(end)
    _last_followed.set(ref(transaction))


def _find_last_followed() -> SqlTransaction | None:
    """Return the transaction that this thread or task has last written in, unless its connection has been dropped."""
    reference = _last_followed.get()
    return None if reference is None else reference()


def _is_idle() -> bool:
    return find_owner() is None and _written.get() is None and not _transactions


def _note(connection: Any, sql: object, is_open: IsOpen) -> None:
    if _is_idle():
        return
    if hasattr(sql, "as_string"):
        sql = sql.as_string(connection)
    text = sql.decode(errors="replace") if isinstance(sql, bytes) else " ".join(getattr(sql, "strings", [str(sql)]))
    if (transaction := _transactions.get(connection)) is not None:
        transaction.note(text)
        if not transaction.is_followed:  # the connection's next transaction may be another job's
            _transactions.pop(connection, None)
    if (written := _written.get()) is None:
        _note_outside_tool(connection, text, is_open)
    elif is_end(text) or not is_open(connection):
        written.pop(connection, None)
    elif is_write(text):
        written[connection] = _Write(is_open, is_certain=True)
    elif connection not in written and calls_function(text):
        written[connection] = _Write(is_open, is_certain=False)


def _note_outside_tool(connection: Any, text: str, is_open: IsOpen) -> None:
    if is_in_orm_transaction():  # an ORM follows its own transactions
        return
    if (end := begin_own_write(text, follows_any=connection not in _transactions)) is None:
        return
    if is_open(connection):
        _follow(connection, end)
    else:
        end(True)


def _observe(owner: type, name: str, is_open: IsOpen, find_sql: Callable[..., object] | None = None) -> None:
    """Wrap a method that sends its first argument, or else the statement that `find_sql` returns for its arguments."""
    original = getattr(owner, name)

    @contextmanager
    def sending(sender: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Iterator[None]:
        connection = getattr(sender, "connection", None) or getattr(sender, "_connection", sender)
        sql = find_sql(sender, *arguments) if find_sql else next(iter(arguments or keywords.values()), "")
        try:
            yield
        except BaseException:
            if not is_open(connection):  # as after a COMMIT that the server has refused
                _note(connection, "rollback", is_open)
            raise
        _note(connection, sql, is_open)

    def method(sender: Any, /, *arguments: Any, **keywords: Any) -> Any:
        if _is_idle():
            return original(sender, *arguments, **keywords)
        with sending(sender, arguments, keywords):
            return original(sender, *arguments, **keywords)

    async def coroutine(sender: Any, /, *arguments: Any, **keywords: Any) -> Any:
        with sending(sender, arguments, keywords):
            return await original(sender, *arguments, **keywords)

    def generator(sender: Any, /, *arguments: Any, **keywords: Any) -> Any:
        with sending(sender, arguments, keywords):
            return (yield from original(sender, *arguments, **keywords))

    is_generator = inspect.isgeneratorfunction(original)
    wrapper = generator if is_generator else coroutine if inspect.iscoroutinefunction(original) else method
    setattr(owner, name, functools.wraps(original)(wrapper))


def _listen_to_sqlalchemy(sqlalchemy: Any) -> None:
    is_autocommit = sqlalchemy.engine.Connection._is_autocommit_isolation

    def is_open(connection: Any) -> bool:
        return bool(connection.in_transaction() and not is_autocommit(connection))

    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.engine.Engine)
    listen("after_cursor_execute", lambda connection, _, sql, *__: _note(connection, sql, is_open))
    listen("rollback", lambda connection: _note(connection, "rollback", is_open))
    _observe(sqlalchemy.engine.RootTransaction, "commit", is_open, lambda _: "commit")  # its event comes too early


def _listen_to_psycopg(psycopg: Any) -> None:
    def is_open(connection: Any) -> bool:
        status = connection.pgconn.transaction_status
        return status in (_IN_TRANSACTION, _IN_ERROR) or (status == _ACTIVE and not connection.autocommit)

    def find_command(connection: Any, command: object, *_: object) -> object:
        return "rollback" if command == b"COMMIT" and connection.pgconn.transaction_status == _IN_ERROR else command

    for connection, cursor in ((psycopg.Connection, psycopg.Cursor), (psycopg.AsyncConnection, psycopg.AsyncCursor)):
        _observe(connection, "_exec_command", is_open, find_command)  # the driver's own BEGIN, SAVEPOINT and COMMIT
        _observe(connection, "close", is_open, lambda _: "rollback")
        _observe(cursor, "_convert_query", is_open)  # each kind of cursor calls this before it sends a statement


def _listen_to_asyncpg(asyncpg: Any) -> None:
    def is_open(connection: Any) -> bool:
        return not connection.is_closed() and connection.is_in_transaction()

    prepared = asyncpg.prepared_stmt.PreparedStatement
    _observe(asyncpg.Connection, "execute", is_open)
    _observe(asyncpg.Connection, "close", is_open, lambda *_: "rollback")
    for name in ("copy_to_table", "copy_records_to_table"):
        _observe(asyncpg.Connection, name, is_open, lambda *_: "insert")
    for name in vars(prepared).keys() & {"executemany", "fetch", "fetchmany", "fetchrow", "fetchval"}:
        _observe(asyncpg.Connection, name, is_open)
        _observe(prepared, name, is_open, lambda statement, *_: statement._query)


def _listen_to_psycopg2(psycopg2: Any) -> None:
    def is_open(connection: Any) -> bool:
        return not connection.closed and connection.info.transaction_status in (_IN_TRANSACTION, _IN_ERROR)

    @functools.cache
    def derive_cursor(base: type) -> type:
        derived = _derive(base, is_open, "execute", "executemany", "copy_expert")
        _observe(derived, "copy_from", is_open, lambda *_: "insert")
        _observe(derived, "callproc", is_open, lambda *_: "select procedure()")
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
    _observe(Connection, "commit", is_open, find_commit)
    for name in ("rollback", "close"):
        _observe(Connection, name, is_open, lambda _: "rollback")
    original = psycopg2._connect  # `psycopg2.connect` looks this up, also where it was imported by name
    psycopg2._connect = connect


def _listen_to_sqlite(sqlite3: Any) -> None:
    def is_open(connection: Any) -> bool:
        with suppress(sqlite3.ProgrammingError):  # it is closed
            return bool(connection.in_transaction)
        return False

    cursor_class = _derive(sqlite3.Cursor, is_open, "execute", "executemany")
    _observe(cursor_class, "executescript", is_open, lambda *_: "commit")

    class Connection(sqlite3.Connection):  # type: ignore[misc]
        def cursor(self, factory: Any = cursor_class) -> Any:
            return super().cursor(factory)

    class Connect:  # like the built-in function, and unlike one of ours, it never becomes a method
        def __call__(self, *arguments: Any, **keywords: Any) -> Any:
            return original(*arguments, **(keywords if len(arguments) > 5 else {"factory": Connection, **keywords}))

        def __reduce__(self) -> str:
            return "connect"

    _take_name(Connection)
    for name in ("execute", "executemany"):
        _observe(Connection, name, is_open)
    for name in ("commit", "executescript"):
        _observe(Connection, name, is_open, lambda *_: "commit")
    for name in ("rollback", "close"):
        _observe(Connection, name, is_open, lambda _: "rollback")
    _observe(Connection, "__exit__", is_open, lambda _, kind, *__: "commit" if kind is None else "rollback")
    original = sqlite3.connect  # `sqlite3.dbapi2` keeps this, because the ORMs that use it are watched themselves
    sqlite3.connect = functools.update_wrapper(Connect(), original, ("__name__", "__qualname__", "__doc__"))
    sqlite3.connect.__module__ = "sqlite3"


def _take_name(derived: type) -> None:
    """Name a class like its base, because libraries recognise a driver by the module of its connection."""
    for name in ("__module__", "__name__", "__qualname__"):
        setattr(derived, name, getattr(derived.__base__, name))


def _derive(base: type, is_open: IsOpen, *names: str) -> type:
    derived = type("", (base,), {})
    _take_name(derived)
    for name in names:
        _observe(derived, name, is_open)
    return derived


_unwrapped: dict[str, Callable[[Any], None]] = {
    "sqlalchemy": _listen_to_sqlalchemy,
    "psycopg": _listen_to_psycopg,
    "asyncpg": _listen_to_asyncpg,
}
with suppress(ImportError, AttributeError):
    _listen_to_sqlite(importlib.import_module("sqlite3"))
with suppress(ImportError, AttributeError):
    _listen_to_psycopg2(importlib.import_module("psycopg2"))
