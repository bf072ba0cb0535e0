"""Notices when a tool or a job's own code writes in an `atomic` block of Django, with any database."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.sql_transaction import BeginCall, EndWrite, is_write
from amends.tools.calling.blocks import find_owner
from amends.tools.runner import find_step


def listen_to_django() -> None:
    """Begin to follow the statements that are sent outside tools."""
    for connection in _list_connections():
        _wrap_statements(connection)
    if signals := sys.modules.get("django.db.backends.signals"):  # for the connections that are yet to be opened
        signals.connection_created.connect(_wrap_statements)


def find_own_writes() -> Any:
    """Return the `OwnWrites` of the job whose own code is running, or None."""
    return getattr(find_owner(), "own_writes", None) if find_step() is None else None


def is_held_by_test(driver_connection: Any) -> bool:
    """Return whether a `TestCase` keeps a connection in a transaction, which no commit of the program reaches."""
    return any(each.connection is driver_connection and _is_in_test_case(each) for each in list_atomic_connections())


def close_django_connections() -> None:
    """Close the connections of a thread that is about to end. A pool would never get them back."""
    for connection in _list_connections():
        connection.close()


def _list_connections() -> list[Any]:
    django = sys.modules.get("django.db")
    if django is None or not sys.modules["django.conf"].settings.configured:
        return []
    options = {"initialized_only": True} if sys.modules["django"].VERSION >= (4, 1) else {}
    return list(django.connections.all(**options))


def list_atomic_connections() -> list[Any]:
    return [each for each in _list_connections() if each.in_atomic_block]


def _wrap_statements(connection: Any, **_: object) -> None:
    if _note_own_statement not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _note_own_statement)  # `execute_wrapper` removes the last one


def _note_own_statement(execute: Callable[..., Any], sql: object, params: object, many: bool, context: Any) -> Any:
    result = execute(sql, params, many, context)
    if tables := capture_tables.get():
        tables.note_statement(str(sql))
    connection = context["connection"]
    if str(sql).startswith("RELEASE SAVEPOINT") and _is_in_test_case(connection, depth=-1):
        for entry in connection.run_on_commit:  # outside the test, the program's block would have committed here
            if isinstance(entry[1], _OnCommit):
                entry[1]()
    will_commit = not _is_in_test_case(connection) if connection.in_atomic_block else connection.autocommit
    own_writes = find_own_writes() if will_commit else None
    if own_writes and (end := own_writes.begin(str(sql))):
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
def watch_atomic_block(connection: Any, begin: BeginCall) -> Iterator[None]:
    """Surround a tool."""
    has_written = False

    def note(execute: Callable[..., Any], sql: object, *arguments: Any) -> Any:
        nonlocal has_written
        if is_write(sql):
            has_written = True
            if tables := capture_tables.get():
                tables.note_write(connection, str(sql))
        return execute(sql, *arguments)

    callbacks = _count_callbacks(connection)
    try:
        with connection.execute_wrapper(note):
            yield
    finally:
        if _count_callbacks(connection) > callbacks and not _is_in_test_case(connection):
            has_written = True  # a rollback drops the tool's callback, as it would a row
        if not _is_in_test_case(connection, depth=-1 if has_written else 0):
            _await_commit(connection, begin(has_written))
