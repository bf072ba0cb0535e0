"""Notices when a tool writes in its caller's open `sqlite3` transaction.

Its connection is a C type that can be neither patched nor weakly referenced, and a registry would keep a dropped
connection's locks. So each call looks for the connections that its callers hold.
"""

from __future__ import annotations

import gc
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from typing import Any
from weakref import WeakValueDictionary

from amends.producers.deduplication.sql_transaction import SqlTransaction

_CALLERS = 8
_ATTRIBUTES = 200

_traced: WeakValueDictionary[int, SqlTransaction] = WeakValueDictionary()  # by the id of the connection that owns each


def count_changes() -> dict[Any, int]:
    """Return how many rows each of the callers' connections has changed so far."""
    if (sqlite3 := sys.modules.get("sqlite3")) is None:
        return {}
    changes = {}
    for value in _list_held():
        if issubclass(type(value), sqlite3.Connection):
            with suppress(sqlite3.ProgrammingError):  # it is closed
                changes[value] = value.total_changes
    return changes


def follow_new_changes(before: dict[Any, int]) -> list[SqlTransaction]:
    """Return the open transactions that have changed rows since `count_changes`, and trace their statements."""
    found = []
    for connection, count in before.items():
        with suppress(sys.modules["sqlite3"].ProgrammingError):  # it is closed, or belongs to another thread
            if connection.in_transaction and connection.total_changes != count and (traced := _trace(connection)):
                found.append(traced)
    return found


def _trace(connection: Any) -> SqlTransaction | None:
    transaction = _traced.get(id(connection))
    if transaction is None and not _is_shared(connection):  # a callback can deadlock the threads that share one
        transaction = _traced[id(connection)] = SqlTransaction()
        connection.set_trace_callback(transaction.note)
    return transaction


def _is_shared(connection: Any) -> bool:
    with ThreadPoolExecutor(1) as other_thread:
        return other_thread.submit(connection.cursor).exception() is None


def _list_held() -> list[object]:
    """Return the variables of the nearest callers, and their attributes. This runs none of the program's code."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    callers = (each for each in frames if not str(each.f_globals.get("__name__")).startswith(("amends.", "contextlib")))
    values: list[object] = []
    for frame in islice(callers, _CALLERS):
        values += [*frame.f_locals.values(), *map(frame.f_globals.get, frame.f_code.co_names)]
    inside = gc.get_referents(*(each for each in values if not hasattr(type(each), "__len__")))
    namespaces = (each for each in inside if type(each) is dict and len(each) < _ATTRIBUTES)
    return [*values, *inside, *gc.get_referents(*namespaces)]
