"""Follows the changes that a tool leaves in a SQLAlchemy session, until a flush hands them to a connection.

From then on `driver_transactions` follows them, because a session's commit need not reach the database.
"""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.sql_transaction import BeginCall, Status
from amends.producers.execution.driver_transactions import Watch, find_watch, note_statement, watching
from amends.producers.execution.method_hooks import wrap
from amends.tools.calling.blocks import find_owner

_UNFLUSHED = "amends_unflushed"  # in a session's `info`: the `BeginCall` and `EndWrite` of each call with changes
_ADDING = "amends_adding"  # there too: the `Watch` of each running tool that has added an unflushed object
_CALLS = "amends_calls"  # there too: the transaction or savepoint around each other call, and its `EndWrite`
_IN_WORKFLOW = "amends_in_workflow"  # in a connection's `info`: whether a workflow has begun its transaction
_CHANGED_IN_PLACE = (dict, list, set)  # SQLAlchemy's collections and mutable types derive from these
_COMPARED_OBJECTS_MAX = 100  # each call reads them all, so a long batch would take quadratic time

_open_sessions: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("amends_open_sessions", default=())
"""The SQLAlchemy sessions that have begun a transaction in this thread or task."""


@contextmanager
def watch_sessions(watch: Watch, outer: Watch | None, begin: BeginCall) -> Iterator[None]:
    """Surround a tool, which the tool of `outer` may have called."""
    listen_to_sessions()
    before = {session: _list_unflushed(session) for session in list_open_sessions()}
    watch.callers_changes = outer.callers_changes if outer else {each: _describe_flush(each) for each in before}
    try:
        yield
    finally:
        for session in list_open_sessions():
            if changes := _list_unflushed(session) - before.get(session, set()):
                watch.sessions.add(session)
                assignments = (each for each in changes if isinstance(each, tuple))  # a deletion is only an id
                _note_changed(session, (state for state, _, _ in assignments))
        for session in watch.sessions | before.keys():
            session.info.get(_ADDING, set()).discard(watch)
            if session in watch.sessions and not session._is_clean():
                session.info.setdefault(_UNFLUSHED, []).append((begin, begin(True)))
            elif session.info.get(_UNFLUSHED) or _is_block(session.get_transaction()):
                session.info.setdefault(_CALLS, []).append((_find_innermost(session), begin(False)))


def _is_block(transaction: Any) -> bool:
    """Return whether the program has called `begin`. A mere query begins a transaction too."""
    return hasattr(transaction, "origin") and transaction.origin.name == "BEGIN"  # since SQLAlchemy 2.0


def _find_innermost(session: Any) -> Any:
    return session.get_nested_transaction() or session.get_transaction()


def list_open_sessions() -> list[Any]:
    sessions = (reference() for reference in _open_sessions.get())
    return [each for each in sessions if each is not None and each.in_transaction()]


def _list_unflushed(session: Any) -> set[object]:
    """Identify each pending deletion and assignment, for which a session has no event."""
    with suppress(RuntimeError):  # another thread is using the session, so this tool is not
        return _identify(_list_assigned(session.dirty), session.deleted)
    return set()


def _note_changed(session: Any, objects: Iterable[object]) -> None:
    if tables := capture_tables.get():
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
def listen_to_sessions() -> None:
    sqlalchemy = sys.modules["sqlalchemy"]
    sqlalchemy.event.listen(sqlalchemy.engine.Engine, "begin", _note_connections_begin)
    wrap(sqlalchemy.orm.Session, "flush", _flushing)
    listen = functools.partial(sqlalchemy.event.listen, sqlalchemy.orm.Session)
    listen("after_transaction_create", _note_begin)
    listen("transient_to_pending", _note_addition)
    listen("after_commit", _note_commit)
    listen("after_rollback", lambda session: _end(session, _find_innermost(session), is_committed=False))
    listen("after_transaction_end", _note_end)


def _note_connections_begin(connection: Any) -> None:
    connection.info[_IN_WORKFLOW] = find_owner() is not None


def _note_begin(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        _open_sessions.set(tuple(map(weakref.ref, {*list_open_sessions(), session})))


def _note_addition(session: Any, added: object) -> None:
    if watch := find_watch():
        watch.sessions.add(session)
        session.info.setdefault(_ADDING, set()).add(watch)
        _note_changed(session, [added])


@contextmanager
def _flushing(session: Any, *_: object) -> Iterator[None]:
    """Count a flush's statements as writes of the calls whose changes it sends."""
    tool = find_watch()
    if not (tool or session.info.get(_UNFLUSHED) or session.info.get(_ADDING)):
        yield
        return
    before = tool.callers_changes.get(session) if tool else None
    if before is not None and before == _describe_flush(session):
        tool = None  # as before a query, the session sends only what the tool's caller has added
    flush = Watch(tool.tables if tool else None)
    with watching(flush, tool):
        yield
    for watch in session.info.pop(_ADDING, ()):
        watch.take(flush)
    for begin, end in session.info.pop(_UNFLUSHED, ()):
        flush.follow(begin)
        end(True)


def _note_commit(session: Any) -> None:
    if session.in_nested_transaction():  # the release of a savepoint is reported as a commit too
        return
    _end(session, session.get_transaction(), is_committed=True)
    if _is_joined_to_test(session):
        for connection in (session.bind, session.bind.connection.driver_connection):
            note_statement(connection, "commit", lambda _: Status.IDLE)


def _is_joined_to_test(session: Any) -> bool:
    """Return whether a session follows SQLAlchemy's recipe for tests, in which no commit reaches the database."""
    if getattr(session, "join_transaction_mode", "") != "create_savepoint" or not hasattr(session.bind, "info"):
        return False
    return not session.bind.info.get(_IN_WORKFLOW)


def _note_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        if tables := capture_tables.get():
            tables.written.pop(session, None)
        _end(session, transaction, is_committed=False)


def _end(session: Any, ended: Any, *, is_committed: bool) -> None:
    for watch in session.info.pop(_ADDING, ()):
        watch.is_lost |= not is_committed and watch is not find_watch()
    for _, end in session.info.pop(_UNFLUSHED, ()):  # a savepoint begins with a flush, so these are all inside it
        end(is_committed)
    for transaction, end in session.info.pop(_CALLS, ()):
        around = transaction
        while around not in (ended, None):
            around = around.parent
        if around is ended:
            end(is_committed)
        else:
            session.info.setdefault(_CALLS, []).append((transaction, end))
