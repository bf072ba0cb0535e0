"""Watches the database transactions around a tool, with any client that amends knows."""

from __future__ import annotations

import functools
import logging
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from types import MethodType
from typing import Any

from amends.producers.deduplication.capture_tables import capture_tables
from amends.producers.deduplication.sql_transaction import BeginCall
from amends.producers.execution.django_transactions import list_atomic_connections, listen_to_django, watch_atomic_block
from amends.producers.execution.driver_hooks import listen_to_drivers
from amends.producers.execution.driver_transactions import Watch, find_callers_transaction, find_watch, watching
from amends.producers.execution.method_hooks import wrap
from amends.producers.execution.session_transactions import list_open_sessions, listen_to_sessions, watch_sessions

logger = logging.getLogger(__name__)

_UNWATCHED_DRIVERS = {"asyncmy", "mariadb", "mysql.connector.aio", "oracledb", "pymssql", "pyodbc"}
_warned: set[str] = set()


def listen_to_databases() -> None:
    """Begin to follow sessions and drivers, before a job opens the transaction in which its tools may write."""
    listen_to_drivers()
    listen_to_django()
    if "sqlalchemy.orm" in sys.modules:
        listen_to_sessions()
    _listen_to_threads()
    _warn_of_unwatched_drivers()


@functools.cache
def _listen_to_threads() -> None:
    """Watch the work that a tool gives to another thread, which does not inherit its context."""
    original: Any = ThreadPoolExecutor.submit

    @functools.wraps(original)
    def submit(executor: Any, function: Any, /, *arguments: Any, **keywords: Any) -> Any:
        tool = find_watch()
        if tool is None or isinstance(executor, getattr(futures, "InterpreterPoolExecutor", ())):  # that one pickles
            return original(executor, function, *arguments, **keywords)
        with watching(None):  # a worker that starts now will serve other callers too
            return original(executor, watching(tool)(function), *arguments, **keywords)

    @contextmanager
    def starting(thread: Any) -> Iterator[None]:
        if tool := find_watch():  # its writes count only once it has ended, because it may be serving others
            watch = Watch(tool.tables)
            tool.threads.append(watch)
            run = watching(watch, tool)(thread.run)
            thread.run = MethodType(lambda _: run(), thread)  # Sentry's wrapper needs a bound method
        yield

    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign]
    wrap(threading.Thread, "start", starting)


def _warn_of_unwatched_drivers() -> None:
    if "django.db" in sys.modules or "sqlalchemy" in sys.modules:  # the driver is probably theirs
        return
    for name in _UNWATCHED_DRIVERS - _warned:
        if name in sys.modules:
            _warned.add(name)
            logger.warning(
                "amends cannot see the transactions of %s. If a tool writes in its caller's transaction and that is "
                "rolled back, a retry does not write the row again. Commit inside the tool, or use SQLAlchemy.",
                name,
            )


def is_in_transaction() -> bool:
    """Return whether the caller has an open transaction, in which a tool could write."""
    return bool(list_atomic_connections() or list_open_sessions() or find_callers_transaction())


@contextmanager
def _watch_tool(begin: BeginCall) -> Iterator[None]:
    listen_to_drivers()
    around = find_callers_transaction()
    outer = find_watch()
    watch = Watch(capture_tables.get())
    with closing(watch), watching(watch, outer), ExitStack() as stack:
        if "sqlalchemy.orm" in sys.modules:
            stack.enter_context(watch_sessions(watch, outer, begin))
        for connection in list_atomic_connections():
            stack.enter_context(watch_atomic_block(connection, begin))
        try:
            yield
        finally:
            watch.follow(begin)
            if around and around.is_followed and not watch.writes:
                around.add(begin(False))


def call_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Run a tool, and call `begin` for each transaction that is still open after it."""
    with _watch_tool(begin):
        return tool(key)


async def await_watching_writes(begin: BeginCall, tool: Callable[[str], Any], key: str) -> Any:
    """Async version of `call_watching_writes`."""
    with _watch_tool(begin):
        return await tool(key)


def watch_replay(begin: BeginCall) -> None:
    """Call `begin` for each transaction around a call whose tool does not run."""
    with _watch_tool(begin):
        pass
