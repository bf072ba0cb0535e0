"""Collects the tables that a call's capture reads, and those in which its tool leaves an uncommitted write. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from amends.producers.deduplication.own_writes import list_tables


class CaptureTables:
    """The tables of one call with a capture."""

    def __init__(self) -> None:
        self.is_capturing = False  # from the start of the capture to that of the tool
        self._read: set[str] = set()
        self.written: dict[object, set[str]] = defaultdict(set)  # by connection or session

    @property
    def overlap(self) -> bool:
        """Whether a rollback would take the captured value back. Otherwise the tool's row is probably only a log."""
        return any(tables & self._read for tables in self.written.values())

    def note_statement(self, sql: str) -> None:
        if self.is_capturing:
            self._read.update(map(_without_schema, list_tables(sql)[1]))

    def note_write(self, connection: object, sql: str) -> None:
        self.note_changed(connection, [list_tables(sql)[0]])

    def note_changed(self, connection: object, tables: Iterable[str]) -> None:
        self.written[connection].update(map(_without_schema, tables))


capture_tables: ContextVar[CaptureTables | None] = ContextVar("amends_capture_tables", default=None)
"""Those of the running call, if it has a capture and its transactions are followed."""


@contextmanager
def noting_capture_tables() -> Iterator[None]:
    """Surround a call."""
    token = capture_tables.set(CaptureTables())
    try:
        yield
    finally:
        capture_tables.reset(token)


def _without_schema(table: str) -> str:
    return table.rpartition(".")[2].lower()
