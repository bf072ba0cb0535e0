"""A database without a read model, for the bulk action of a command that uses Kafka directly."""

from __future__ import annotations

import contextlib
import sqlite3
import threading
import weakref
from collections.abc import Iterator

from amends.console.store.database.base import Database, Reader, Transaction
from amends.console.store.database.sqlite import _Transaction


class MemoryDatabase(Database):
    """SQLite in memory. It starts without tables, and runs one transaction at a time."""

    is_shared = False

    def __init__(self) -> None:
        self._connection = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
        self._lock = threading.Lock()
        weakref.finalize(self, self._connection.close)

    def reading(self) -> contextlib.AbstractContextManager[Reader]:
        return self.writing()

    @contextlib.contextmanager
    def writing(self, *, alone: bool = False) -> Iterator[Transaction]:
        with self._lock, self._connection:
            self._connection.execute("BEGIN")
            yield _Transaction(self._connection)

    def close(self) -> None:
        self._connection.close()
