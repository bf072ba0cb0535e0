"""Compares the tables that a call's capture or `verify` reads with those that its tool leaves uncommitted. No I/O.

A capture that reads such a table has probably captured a row, which a rollback takes back. Otherwise the row is only a
log of what the tool has set in another system. A `verify` that reads one may miss the row although nothing is wrong.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from amends.producers.deduplication.own_writes import list_tables
from amends.tools.runner import find_step

_UNKNOWN = ""  # as for a stored function


class CallTables:
    """The tables of one call."""

    def __init__(self) -> None:
        self._around = find_step()  # the tool that has made this call, if any
        self._read: set[str] = set()
        self.written: dict[object, set[str]] = defaultdict(set)  # by connection or session

    @property
    def overlap(self) -> bool:
        return any(tables & self._read for tables in self.written.values())

    @property
    def may_overlap(self) -> bool:
        return self.overlap or (bool(self._read) and any(_UNKNOWN in tables for tables in self.written.values()))

    def note_read(self, sql: str) -> None:
        """Note a statement, unless it is the tool's."""
        if find_step() is self._around:
            self._read.update(map(_without_schema, list_tables(sql)[1]))

    def note_write(self, connection: object, sql: str) -> None:
        """Note a statement by which the tool may have written in a transaction."""
        self.note_changed(connection, [list_tables(sql)[0]])

    def note_changed(self, connection: object, tables: Iterable[str]) -> None:
        self.written[connection].update(map(_without_schema, tables))


call_tables: ContextVar[CallTables | None] = ContextVar("amends_call_tables", default=None)
"""Those of the running call, if it has a capture or a `verify`, and its transactions are followed."""


@contextmanager
def noting_tables() -> Iterator[None]:
    """Surround a call. Its writes also count for the tool that has made it."""
    tables = CallTables()
    token = call_tables.set(tables)
    try:
        yield
    finally:
        call_tables.reset(token)
        if (outer := call_tables.get()) is not None:
            for connection, written in tables.written.items():
                outer.note_changed(connection, written)


def _without_schema(table: str) -> str:
    return table.rpartition(".")[2].lower()
