"""Notices when a tool writes in its caller's open transaction through a database driver or SQLAlchemy's Core.

`deduplication.open_writes` says why, and `driver_hooks` knows each driver. The wrappers only observe: they send
nothing, and change no result.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import ProxyType, WeakKeyDictionary, ref

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.sql_transaction import (
    BeginCall,
    EndWrite,
    SqlTransaction,
    calls_function,
    is_end,
    is_write,
    read_text,
)
from amends.producers.execution.orm_transactions import begin_own_write, is_in_callers_flush, is_in_orm_transaction
from amends.tools.calling.blocks import find_owner

IsOpen = Callable[[Any], bool]
"""Returns whether a connection is in a transaction."""

_DEADLOCK = (1213,)  # MySQL has then rolled the transaction back, but its error carries no status


class _Write(NamedTuple):
    is_open: IsOpen
    is_certain: bool  # otherwise the tool has called a function, which may only read


_transactions: WeakKeyDictionary[Any, SqlTransaction] = WeakKeyDictionary()  # by connection
_written: ContextVar[dict[Any, _Write] | None] = ContextVar("amends_written_connections", default=None)
"""The connections on which the running tool has an open write."""
_last_followed: ContextVar[ref[SqlTransaction] | None] = ContextVar("amends_last_transaction", default=None)


def is_in_driver_transaction() -> bool:
    """Return whether the caller or an earlier tool has written in a transaction that is still open."""
    transaction = _find_last_followed()
    return transaction is not None and transaction.is_followed


@contextmanager
def watch_drivers(begin: BeginCall, orms: set[Any]) -> Iterator[None]:
    """Surround a tool. An ORM decides for the connections in `orms`: in a test, its commit may never reach them."""
    around = _find_last_followed()
    written: dict[Any, _Write] = {}
    token = _written.set(written)
    try:
        yield
    finally:
        _written.reset(token)
        for connection, write in list(written.items()):
            if connection not in orms and write.is_open(connection):
                _follow(connection, begin(write.is_certain or None))
                _note_write(connection, write)  # a replay of the tool that has called this one would skip it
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


def note_statement(connection: Any, sql: object, is_open: IsOpen) -> None:
    """Note a statement that a connection has sent."""
    if _is_idle():
        return
    if hasattr(sql, "as_string"):
        sql = sql.as_string(connection)
    text = read_text(sql)
    if (transaction := _transactions.get(connection)) is not None:
        transaction.note(text)
        if not transaction.is_followed:  # the connection's next transaction may be another job's
            _transactions.pop(connection, None)
    if (tables := capture_tables.get()) is not None:
        tables.note_statement(text)
    if (written := _written.get()) is None:
        _note_outside_tool(connection, text, is_open)
    elif is_end(text) or not is_open(connection):
        written.pop(connection, None)
        if tables is not None:
            tables.written.pop(connection, None)
    elif is_in_callers_flush():
        return
    elif is_write(text):
        _note_write(connection, _Write(is_open, is_certain=True))
        if tables is not None:
            tables.note_write(connection, text)
    elif calls_function(text):
        _note_write(connection, _Write(is_open, is_certain=False))


def _note_write(connection: Any, write: _Write) -> None:
    """Note a write of the running tool, if there is one."""
    written = _written.get()
    if written is not None and (write.is_certain or connection not in written):
        written[connection] = write


def _note_outside_tool(connection: Any, text: str, is_open: IsOpen) -> None:
    if is_in_orm_transaction():  # an ORM follows its own transactions
        return
    if (end := begin_own_write(text, follows_any=connection not in _transactions)) is None:
        return
    if is_open(connection):
        _follow(connection, end)
    else:
        end(True)


@contextmanager
def noting(connection: Any, sql: object, is_open: IsOpen) -> Iterator[None]:
    """Surround the sending of a statement."""
    try:
        yield
    except BaseException as error:
        if error.args[:1] == _DEADLOCK or not is_open(connection):  # as after a COMMIT that the server has refused
            note_statement(connection, "rollback", is_open)
        raise
    note_statement(connection, sql, is_open)


def observe(owner: type, name: str, is_open: IsOpen, find_sql: Callable[..., object] | None = None) -> None:
    """Wrap a method that sends its first argument, or else the statement that `find_sql` returns for its arguments."""
    original = getattr(owner, name)

    def sending(sender: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> AbstractContextManager[None]:
        connection = getattr(sender, "connection", None) or getattr(sender, "_connection", None) or sender
        if isinstance(connection, ProxyType):  # a cursor of Connector/Python has only this
            connection = connection.get_self()
        given = (*arguments, *keywords.values())
        return noting(connection, find_sql(sender, *given) if find_sql else next(iter(given), ""), is_open)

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
