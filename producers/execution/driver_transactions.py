"""Follows the writes that a tool leaves in a connection's open transaction.

`deduplication.open_writes` says why, and `driver_hooks` knows each driver. The wrappers only observe: they send
nothing, and change no result. If an ORM and its driver both follow a write, both must confirm its commit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any
from weakref import ProxyType, WeakKeyDictionary, WeakValueDictionary, ref

from amends.producers.deduplication.capture_tables import CaptureTables, capture_tables
from amends.producers.deduplication.sql_transaction import (
    BeginCall,
    EndWrite,
    SqlTransaction,
    Status,
    calls_function,
    is_end,
    is_write,
    read_text,
)
from amends.producers.execution.django_transactions import find_own_writes, is_held_by_test, list_atomic_connections
from amends.producers.execution.method_hooks import wrap
from amends.tools.calling.blocks import find_owner

ReadStatus = Callable[[Any], Status]

_UNKNOWN = SqlTransaction()  # any object that takes a weak reference, and is no key of `_transactions`
_DEADLOCK = (1213,)  # MySQL has then rolled the transaction back, but its error carries no status


@dataclass(eq=False)
class _Write:
    read_status: ReadStatus
    is_certain: bool  # otherwise the tool has called a function, which may only read
    is_lost: bool = False

    def end(self, is_committed: bool) -> None:
        """Notice a rollback by other code while the tool is running, as after the failure of a parallel call."""
        watch = find_watch()
        if not is_committed and (watch is None or self not in watch.writes.values()):
            self.is_lost = self.is_certain


@dataclass(eq=False)
class Watch:
    """What a running tool has written and not committed."""

    tables: CaptureTables | None
    writes: dict[Any, _Write] = field(default_factory=dict)  # by connection
    sessions: set[Any] = field(default_factory=set)  # those in which it has changed an object
    callers_changes: dict[Any, object] = field(default_factory=dict)  # by session, what was unflushed before it
    threads: list[Watch] = field(default_factory=list)  # those of the threads that it has started
    is_lost: bool = False  # other code has discarded its changes to a session
    is_over: bool = False

    def close(self) -> None:
        """Stop watching when the tool returns. A thread or task that it has started may serve others for ever."""
        self.is_over = True
        self.writes.clear()
        self.sessions.clear()
        self.callers_changes.clear()
        for each in self.threads:
            each.close()

    def take(self, inner: Watch) -> None:
        """Count the writes of an inner tool, a thread or a flush as this tool's."""
        self.is_lost |= inner.is_lost
        self.sessions |= inner.sessions
        for connection, write in list(inner.writes.items()):
            if write.is_certain or connection not in self.writes:
                self.writes[connection] = write

    def follow(self, begin: BeginCall) -> None:
        """Make a call await the commit of each write."""
        writes = list(self.writes.items())
        if self.is_lost or any(write.is_lost for _, write in writes):
            begin(True)  # no commit will ever confirm it
        for connection, write in writes:
            if write.read_status(connection) is not Status.IDLE and not is_held_by_test(connection):
                _follow(connection, begin(write.is_certain or None))


_watch: ContextVar[Watch | None] = ContextVar("amends_watch", default=None)
_transactions: WeakKeyDictionary[Any, SqlTransaction] = WeakKeyDictionary()  # by connection, or its stand-in
_stand_ins: WeakValueDictionary[int, Any] = WeakValueDictionary()  # by the id of a connection
_last_followed: ContextVar[ref[SqlTransaction] | None] = ContextVar("amends_last_transaction", default=None)


def find_watch() -> Watch | None:
    watch = _watch.get()
    return None if watch is None or watch.is_over else watch


@contextmanager
def watching(watch: Watch | None, outer: Watch | None = None) -> Iterator[None]:
    """Collect a block's writes. They are writes of `outer` too, because its replay would skip the block."""
    token = _watch.set(watch)
    try:
        yield
    finally:
        _watch.reset(token)
        if watch and outer and not outer.is_over:
            outer.take(watch)


def find_callers_transaction() -> SqlTransaction | None:
    """Return the transaction that this thread or task has last written in, if it is still open."""
    reference = _last_followed.get()
    transaction = reference() if reference else None
    return transaction if transaction and transaction.is_followed else None


def _follow(connection: Any, end: EndWrite) -> None:
    _last_followed.set(ref(_add(connection, end)))


def _add(connection: Any, end: EndWrite) -> SqlTransaction:
    if (key := _find_key(connection)) is _UNKNOWN:
        key = _stand_ins[id(connection)] = lambda *_: 0
        connection.create_collation("amends", key)  # the connection now keeps its stand-in alive
    transaction = _transactions.setdefault(key, SqlTransaction())
    transaction.add(end)
    return transaction


def _find_key(connection: Any) -> Any:
    """A connection of `sqlite3` takes no weak reference, and a strong one would keep a dropped connection's locks."""
    return connection if type(connection).__weakrefoffset__ else _stand_ins.get(id(connection), _UNKNOWN)


def _is_idle() -> bool:
    return find_owner() is None and find_watch() is None and not _transactions


def read_statement(connection: Any, sql: Any) -> str:
    return read_text(sql.as_string(connection) if hasattr(sql, "as_string") else sql)


def note_abort(connection: Any) -> None:
    """Note that the server will not commit a connection's transaction, unless it returns to a savepoint."""
    if transaction := _transactions.get(_find_key(connection)):
        transaction.is_aborted = True


def note_statement(connection: Any, sql: object, read_status: ReadStatus) -> None:
    """Note a statement that has succeeded."""
    if _is_idle():
        return
    text = read_statement(connection, sql)
    status = read_status(connection)
    key = _find_key(connection)
    if transaction := _transactions.get(key):
        transaction.note(text, status)
        if not transaction.is_followed:  # the connection's next transaction may be another job's
            _transactions.pop(key, None)
    if tables := capture_tables.get():
        tables.note_statement(text)
    if (watch := find_watch()) is None:
        _note_outside_tool(connection, text, status)
        return
    if is_end(text) or status is Status.IDLE:
        watch.writes.pop(connection, None)
        if watch.tables:
            watch.tables.written.pop(connection, None)
    is_certain = is_write(text)
    if status is Status.IDLE or not (is_certain or calls_function(text)):
        return
    write = watch.writes.setdefault(connection, _Write(read_status, is_certain))
    write.is_certain |= is_certain
    _add(connection, write.end)
    if is_certain and watch.tables:
        watch.tables.note_write(connection, text)


def _note_outside_tool(connection: Any, text: str, status: Status) -> None:
    own_writes = find_own_writes()
    if own_writes is None or list_atomic_connections():  # Django follows its own transactions
        return
    end = own_writes.begin(text)
    if status is Status.IDLE:
        if end:
            end(True)
    elif is_write(text):  # the job's later calls are inside this transaction
        _follow(connection, end or _ignore)


def _ignore(_: bool) -> None:
    pass


@contextmanager
def noting(connection: Any, sql: object, read_status: ReadStatus) -> Iterator[None]:
    """Surround the sending of a statement."""
    key = _find_key(connection)  # closing a connection would drop its stand-in too early
    if transaction := _transactions.get(key):
        transaction.expect(read_text(sql), read_status(connection))
    try:
        yield
    except BaseException as error:
        if error.args[:1] == _DEADLOCK or read_status(connection) is Status.IDLE:  # as after a refused COMMIT
            note_statement(connection, "rollback", read_status)
        raise
    note_statement(connection, sql, read_status)


def observe(owner: type, name: str, read_status: ReadStatus, sql: Any = lambda _, first="", *__: first) -> None:
    """Wrap a method that sends `sql`, which may be a function of its arguments. By default, it sends the first."""

    def sending(sender: Any, *given: object) -> AbstractContextManager[None]:
        if _is_idle():
            return nullcontext()
        connection = getattr(sender, "connection", None) or getattr(sender, "_connection", None) or sender
        if isinstance(connection, ProxyType):  # a cursor of Connector/Python has only this
            connection = connection.get_self()
        return noting(connection, sql(sender, *given) if callable(sql) else sql, read_status)

    wrap(owner, name, sending)
