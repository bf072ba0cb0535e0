"""Notices when a tool writes in its caller's open Django or SQLAlchemy transaction, with any database.

`deduplication.open_writes` says why. Neither library is imported here: a program that has not loaded one has none of
its transactions.
"""

from __future__ import annotations

import functools
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

EndWrite = Callable[[bool], None]
"""Reports whether a write has been committed. It is called once."""

_WRITE = re.compile(r"(?<!for )(?<!key )\b(?:insert|update|delete|merge|call)\b|^\s*replace\b", re.IGNORECASE)
_WRITES = "amends_writes"  # in a session's `info`: each open write's transaction or savepoint, and its `EndWrite`

_sessions: ContextVar[dict[Any, bool] | None] = ContextVar("amends_sessions", default=None)
"""The SQLAlchemy sessions that the running tool has used, and whether it has changed anything in each."""


def call_watching_orms(begin_write: Callable[[], EndWrite], tool: Callable[[str], Any], key: str) -> Any:
    """Run a tool, and call `begin_write` for each transaction in which it leaves a write."""
    with _watch_orms(begin_write):
        return tool(key)


async def await_watching_orms(begin_write: Callable[[], EndWrite], tool: Callable[[str], Any], key: str) -> Any:
    """Async version of `call_watching_orms`."""
    with _watch_orms(begin_write):
        return await tool(key)


@contextmanager
def _watch_orms(begin_write: Callable[[], EndWrite]) -> Iterator[None]:
    with ExitStack() as stack:
        if "sqlalchemy.orm" in sys.modules:
            stack.enter_context(_watch_sessions(begin_write))
        django = sys.modules.get("django.db")
        if django is not None and sys.modules["django.conf"].settings.configured:
            for connection in django.connections.all(initialized_only=True):
                if connection.in_atomic_block:
                    stack.enter_context(_watch_atomic_block(connection, begin_write))
        yield


# --- Django ---------------------------------------------------------------------------------------------------------


class _OnCommit:
    """Django has no hook for a rollback, but it then drops the callbacks that were waiting for the commit."""

    def __init__(self, end: EndWrite) -> None:
        self._end = end
        self._on_rollback = weakref.finalize(self, end, False)
        self._on_rollback.atexit = False

    def __call__(self) -> None:
        if self._on_rollback.detach():
            self._end(True)


@contextmanager
def _watch_atomic_block(connection: Any, begin_write: Callable[[], EndWrite]) -> Iterator[None]:
    has_written = False

    def note(execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        nonlocal has_written
        has_written = has_written or _WRITE.search(str(sql)) is not None
        return execute(sql, *arguments)

    try:
        with connection.execute_wrapper(note):
            yield
    finally:
        if has_written:
            connection.on_commit(_OnCommit(begin_write()))


# --- SQLAlchemy -----------------------------------------------------------------------------------------------------


@contextmanager
def _watch_sessions(begin_write: Callable[[], EndWrite]) -> Iterator[None]:
    """A session sends its changes only when it is flushed, which may be after the tool has returned."""
    _listen_to_sessions()
    used: dict[Any, bool] = {}
    token = _sessions.set(used)
    try:
        yield
    finally:
        _sessions.reset(token)
        for session, has_changed in used.items():
            if session.in_transaction() and (has_changed or session.dirty or session.deleted):
                transaction = session.get_nested_transaction() or session.get_transaction()
                session.info.setdefault(_WRITES, []).append((transaction, begin_write()))


@functools.cache
def _listen_to_sessions() -> None:
    listen = functools.partial(sys.modules["sqlalchemy.event"].listen, sys.modules["sqlalchemy.orm"].Session)
    listen("do_orm_execute", _note_statement)
    listen("transient_to_pending", _note_change)
    listen("after_flush", _note_change)
    listen("after_commit", _note_commit)
    listen("after_soft_rollback", _drop_writes)
    listen("after_transaction_end", _note_end)


def _note_statement(execution: Any) -> None:
    if (used := _sessions.get()) is not None:
        statement = execution.statement
        is_write = statement.is_dml or _WRITE.search(getattr(statement, "text", "")) is not None
        used[execution.session] = used.get(execution.session) or is_write


def _note_change(session: Any, _: object) -> None:
    if (used := _sessions.get()) is not None:
        used[session] = True


def _note_commit(session: Any) -> None:
    if not session.in_nested_transaction():  # the release of a savepoint is reported as a commit too
        for _, end in session.info.pop(_WRITES, ()):
            end(True)


def _note_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        (_sessions.get() or {}).pop(session, None)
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
