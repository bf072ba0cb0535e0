"""Collects the tables that a call's handlers read, and those in which its tool leaves an uncommitted write. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from amends.producers.deduplication.own_writes import list_tables


class CaptureTables:
    """The tables of one call with a capture."""

    def __init__(self) -> None:
        self.read: set[str] = set()
        self.written: dict[object, set[str]] = defaultdict(set)  # by connection or session

    @property
    def overlap(self) -> bool:
        """Whether a rollback would take the captured value back. Otherwise the tool's row is probably only a log."""
        return any(tables & self.read for tables in self.written.values())

    def note_write(self, connection: object, sql: str) -> None:
        self.note_changed(connection, [list_tables(sql)[0]])

    def note_changed(self, connection: object, tables: Iterable[str]) -> None:
        self.written[connection].update(map(_without_schema, tables))


capture_tables: ContextVar[CaptureTables | None] = ContextVar("amends_capture_tables", default=None)
"""Those of the running call, if it has a capture and its transactions are followed."""
_read: ContextVar[set[str] | None] = ContextVar("amends_read_tables", default=None)


@contextmanager
def noting_capture_tables() -> Iterator[None]:
    """Surround a call."""
    token = capture_tables.set(CaptureTables())
    try:
        yield
    finally:
        capture_tables.reset(token)


@contextmanager
def noting_reads(tables: set[str]) -> Iterator[None]:
    """Surround a handler, and add the tables that it queries to a set."""
    _read.set(tables)
    try:
        yield
    finally:
        _read.set(None)  # a flow may be closed in another context, where a token is invalid


def note_read(sql: str) -> None:
    """Note a statement, which may be a handler's."""
    if (tables := _read.get()) is not None:
        tables.update(map(_without_schema, list_tables(sql)[1]))


def _without_schema(table: str) -> str:
    return table.rpartition(".")[2].lower()
