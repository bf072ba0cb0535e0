"""Notices when a tool writes in its caller's open Django or SQLAlchemy transaction, with any database.

`deduplication.open_writes` says why. What a job's own code commits is noticed too, for `deduplication.own_writes`.
Neither library is imported here: a program that has not loaded one has none of its transactions.
"""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.sql_transaction import BeginCall, EndWrite, is_write
from amends.tools.calling.blocks import find_owner
from amends.tools.runner import find_step

_WRITES = "amends_writes"  # in a session's `info`: each open write's transaction or savepoint, and its `EndWrite`
_HAS_TOOLS_WRITE = "amends_has_tools_write"  # there too, until the transaction in which a tool has written ends
_CHANGED_IN_PLACE = (dict, list, set)  # SQLAlchemy's collections and mutable types derive from these
_COMPARED_OBJECTS_MAX = 100  # each call reads them all, so a long batch would take quadratic time


class _Written(NamedTuple):
    """What the running tool has done in SQLAlchemy's sessions."""

    open: set[Any]  # the sessions in which it has added an object or executed a write
    connections: set[Any]  # see `watch_orms`
    callers_changes: dict[Any, set[object] | None]  # by session, what `_describe_flush` gave before the tool
    callers_flushes: dict[Any, Any]  # by session, the last flush that had nothing of the tool to send


_open_sessions: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("amends_open_sessions", default=())
"""The SQLAlchemy sessions that have begun a transaction in this thread or task."""
_written: ContextVar[_Written | None] = ContextVar("amends_written_sessions", default=None)
_session_of: weakref.WeakKeyDictionary[Any, weakref.ref[Any]] = weakref.WeakKeyDictionary()  # by connection


def listen_to_orms() -> None:
    """Begin to follow SQLAlchemy's sessions, and the statements that are sent outside tools through Django."""
    if "sqlalchemy.orm" in sys.modules:
        _listen_to_sessions()
    for connection in _list_connections():
        _wrap_statements(connection)
    if signals := sys.modules.get("django.db.backends.signals"):  # for the connections that are yet to be opened
        signals.connection_created.connect(_wrap_statements)


def begin_own_write(sql: object, *, follows_any: bool = False) -> EndWrite | None:
    """Pass a statement from outside any tool to its job's `OwnWrites.begin`.

    With `follows_any`, every write of a job gets a function, so that its later calls count as inside its transaction.
    """
    own_writes = getattr(find_owner(), "own_writes", None)
    if own_writes is None or find_step() is not None or not isinstance(sql, str):
        return None
    end: EndWrite | None = own_writes.begin(sql)
    return (lambda _: None) if end is None and follows_any and is_write(sql) else end


def is_in_orm_transaction() -> bool:
    """Return whether the caller has an open `atomic` block or session, in which a tool could write."""
    return bool(_list_atomic_connections() or _list_open())


def is_in_callers_flush() -> bool:
    """Return whether a session is sending only what the running tool's caller has added, as before a query."""
    written = _written.get()
    return written is not None and any(map(_is_running, written.callers_flushes.values()))


@contextmanager
def watch_orms(begin: BeginCall) -> Iterator[set[Any]]:
    """Surround a tool. The set gets each ORM connection on which it writes, and the driver's connection below it."""
    used: set[Any] = set()
    with ExitStack() as stack:
        if "sqlalchemy.orm" in sys.modules:
            stack.enter_context(_watch_sessions(begin, used))
        for connection in _list_atomic_connections():
            stack.enter_context(_watch_atomic_block(connection, begin, used))
        yield used


# --- Django ---------------------------------------------------------------------------------------------------------


def _list_connections() -> list[Any]:
    django = sys.modules.get("django.db")
    if django is None or not sys.modules["django.conf"].settings.configured:
        return []
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return list(django.connections.all(**options))


def _list_atomic_connections() -> list[Any]:
    return [each for each in _list_connections() if each.in_atomic_block]


def _wrap_statements(connection: Any, **_: object) -> None:
    if _note_own_statement not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _note_own_statement)  # `execute_wrapper` removes the last one


def _note_own_statement(execute: Callable[..., Any], sql: object, params: object, many: bool, context: Any) -> Any:
    result = execute(sql, params, many, context)
    if (tables := capture_tables.get()) is not None:
        tables.note_statement(str(sql))
    connection = context["connection"]
    if str(sql).startswith("RELEASE SAVEPOINT") and _is_in_test_case(connection, depth=-1):
        for entry in connection.run_on_commit:  # outside the test, the program's block would have committed here
            if isinstance(entry[1], _OnCommit):
                entry[1]()
    will_commit = not _is_in_test_case(connection) if connection.in_atomic_block else connection.autocommit
    if will_commit and (end := begin_own_write(sql)):
        _await_commit(connection, end)
    return result


def _is_in_test_case(connection: Any, depth: int = 0) -> bool:
    """Django's `TestCase` never commits, and its tests count and run the callbacks by their position.

    With a `depth` of -1, return whether the program has opened no block inside the test's.
    """
    blocks = getattr(connection, "atomic_blocks", [])  # since Django 4.1
    return bool(blocks) and getattr(blocks[depth], "_from_testcase", False)


def _await_commit(connection: Any, end: EndWrite) -> None:
    connection.on_commit(_OnCommit(end))
    if connection.in_atomic_block and not _is_in_test_case(connection):
        connection.run_on_commit.insert(0, connection.run_on_commit.pop())  # an error in one drops those after it


class _OnCommit:
    """Django has no hook for a rollback, but it then drops the callbacks that were waiting for the commit."""

    def __init__(self, end: EndWrite) -> None:
        self._end = end
        self._on_rollback = weakref.finalize(self, end, False)
        self._on_rollback.atexit = False

    def __call__(self) -> None:
        if self._on_rollback.detach():
            self._end(True)


def _count_callbacks(connection: Any) -> int:
    return sum(not isinstance(entry[1], _OnCommit) for entry in connection.run_on_commit)


@contextmanager
def _watch_atomic_block(connection: Any, begin: BeginCall, used: set[Any]) -> Iterator[None]:
    def note(execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        if connection not in used and is_write(sql):
            used.update((connection, connection.connection))
        if (tables := capture_tables.get()) is not None and is_write(sql):
            tables.note_write(connection, str(sql))
        return execute(sql, *arguments)

    callbacks = _count_callbacks(connection)
    try:
        with connection.execute_wrapper(note):
            yield
    finally:
        if _count_callbacks(connection) > callbacks and not _is_in_test_case(connection):
            used.add(connection)  # a rollback drops the tool's callback, as it would a row
        has_written = connection in used
        if not _is_in_test_case(connection, depth=-1 if has_written else 0):
            _await_commit(connection, begin(has_written))


# --- SQLAlchemy -----------------------------------------------------------------------------------------------------


@contextmanager
def _watch_sessions(begin: BeginCall, used: set[Any]) -> Iterator[None]:
    """A session sends its changes only when it is flushed, which may be after the tool has returned."""
    _listen_to_sessions()
    before = {session: _list_unflushed(session) for session in _list_open()}
    written: set[Any] = set()
    callers_changes = {session: _describe_flush(session) for session in before}
    token = _written.set(_Written(written, used, callers_changes, callers_flushes={}))
    try:
        yield
    finally:
        _written.reset(token)
        for session in _list_open():
            if changes := _list_unflushed(session) - before.get(session, set()):
                written.add(session)
                assignments = (each for each in changes if isinstance(each, tuple))  # a deletion is only an id
                _note_changed(session, (state for state, _, _ in assignments))
        if (outer := _written.get()) is not None:  # a replay of the tool that has called this one would skip it
            outer.open.update(written)
            outer.connections.update(used)
        for session in written:
            if session.in_transaction():
                session.info[_HAS_TOOLS_WRITE] = True
                _await_session(session, begin(True))
        for session in before.keys() - written:
            if session.in_transaction() and (session.info.get(_WRITES) or _is_block(session.get_transaction())):
                _await_session(session, begin(False))


def _is_block(transaction: Any) -> bool:
    """Return whether the program has called `begin`. A mere query begins a transaction too."""
    return hasattr(transaction, "origin") and transaction.origin.name == "BEGIN"  # since SQLAlchemy 2.0


def _await_session(session: Any, end: EndWrite) -> None:
    transaction = session.get_nested_transaction() or session.get_transaction()
    session.info.setdefault(_WRITES, []).append((transaction, end))


def _list_open() -> list[Any]:
    sessions = (reference() for reference in _open_sessions.get())
    return [each for each in sessions if each is not None and each.in_transaction()]


def _list_unflushed(session: Any) -> set[object]:
    """Identify each pending deletion and assignment, for which a session has no event."""
    with suppress(RuntimeError):  # another thread is using the session, so this tool is not
        return _identify(_list_assigned(session.dirty), session.deleted)
    return set()


def _note_changed(session: Any, objects: Iterable[object]) -> None:
    if (tables := capture_tables.get()) is not None:
        states = map(sys.modules["sqlalchemy"].inspect, objects)
        tables.note_changed(session, (table.name for state in states for table in state.mapper.tables))


def _describe_flush(session: Any) -> set[object] | None:
    """Identify all that a flush would send. Return None if there is too much, or a value could change in place."""
    with suppress(RuntimeError):
        added = session.new
        if len(added) > _COMPARED_OBJECTS_MAX:
            return None
        assigned = _list_assigned((*added, *session.dirty))
        if not any(isinstance(value, _CHANGED_IN_PLACE) for _, _, value in assigned):
            return _identify(assigned, session.deleted)
    return None


def _identify(assigned: list[tuple[Any, str, object]], deleted: Iterable[object]) -> set[object]:
    assignments = {(state, name, id(value)) for state, name, value in assigned}
    return {*assignments, *map(id, deleted)}


def _list_assigned(objects: Iterable[object]) -> list[tuple[Any, str, object]]:
    states = map(sys.modules["sqlalchemy"].inspect, objects)
    return [(state, name, state.dict.get(name)) for state in states for name in state.committed_state]


@functools.cache
def _listen_to_sessions() -> None:
    sqlalchemy = sys.modules["sqlalchemy"]
    sqlalchemy.event.listen(sqlalchemy.engine.Engine, "before_cursor_execute", _note_statement)
    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.orm.Session)
    listen("after_transaction_create", _note_begin)
    listen("after_begin", _note_connection)
    listen("transient_to_pending", _note_addition)
    listen("before_flush", _note_flush)
    listen("after_commit", _note_commit)
    listen("after_rollback", _note_rollback)
    listen("after_transaction_end", _note_end)


def _note_begin(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        _open_sessions.set(tuple(map(weakref.ref, {*_list_open(), session})))


def _note_connection(session: Any, _: object, connection: Any) -> None:
    _session_of[connection] = weakref.ref(session)


def _note_statement(connection: Any, _: object, sql: object, *__: object) -> None:
    session = _session_of[connection]() if connection in _session_of else None
    if session is None or not session.in_transaction():
        return
    written = _written.get()
    if written is not None and is_write(sql) and not is_in_callers_flush():
        written.open.add(session)
        written.connections.update((connection, connection.connection.driver_connection))
    if _HAS_TOOLS_WRITE in session.info:  # this flush may be sending what a tool has added
        return
    if end := begin_own_write(sql, follows_any=not session.info.get(_WRITES)):
        _await_session(session, end)


def _note_addition(session: Any, added: object) -> None:
    if (written := _written.get()) is not None:
        written.open.add(session)
        _note_changed(session, [added])


def _note_flush(session: Any, flush: Any, _: object) -> None:
    if (written := _written.get()) is None:
        return
    before = written.callers_changes.get(session)
    if before is not None and before == _describe_flush(session):
        written.callers_flushes[session] = flush


def _is_running(flush: Any) -> bool:
    transaction = getattr(flush, "transaction", None)  # a flush without work never gets one
    return transaction is not None and transaction.is_active


def _note_commit(session: Any) -> None:
    if not session.in_nested_transaction():  # the release of a savepoint is reported as a commit too
        for _, end in session.info.pop(_WRITES, ()):
            end(True)


def _note_rollback(session: Any) -> None:
    _drop_writes(session, session.get_nested_transaction() or session.get_transaction())


def _note_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        if (written := _written.get()) is not None:
            written.open.discard(session)
        if (tables := capture_tables.get()) is not None:
            tables.written.pop(session, None)
        session.info.pop(_HAS_TOOLS_WRITE, None)
        _drop_writes(session, transaction)


def _drop_writes(session: Any, ended: Any) -> None:
    for transaction, end in session.info.pop(_WRITES, ()):
        around = transaction
        while around not in (ended, None):
            around = around.parent
        if around is ended:
            end(False)
        else:
            session.info.setdefault(_WRITES, []).append((transaction, end))
