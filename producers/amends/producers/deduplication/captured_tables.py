"""Tells whether the value that a call has captured is a row which its tool has written. No I/O.

A rollback of the tool's transaction has then taken the call back, and any later value is another writer's. Otherwise
the row may only be a log of what the tool has set in another system.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from amends.producers.deduplication.own_writes import list_tables


class CapturedTables:
    """The tables of one call with a capture."""

    def __init__(self) -> None:
        self._read: set[str] = set()
        self._written: set[str] = set()

    @property
    def overlap(self) -> bool:
        return not self._read.isdisjoint(self._written)

    def note_statement(self, sql: str, *, is_of_tool: bool) -> None:
        """Note a statement of the tool or of its capture."""
        written, read = list_tables(sql)
        if is_of_tool:
            self.note_writes([written] if written else [])
        else:
            self._read.update(map(_without_schema, read))

    def note_writes(self, tables: Iterable[str]) -> None:
        self._written.update(map(_without_schema, tables))


captured_tables: ContextVar[CapturedTables | None] = ContextVar("amends_captured_tables", default=None)
"""Those of the running call, if it has a capture."""


@contextmanager
def noting_tables() -> Iterator[None]:
    """Surround a call that has a capture."""
    token = captured_tables.set(CapturedTables())
    try:
        yield
    finally:
        captured_tables.reset(token)


def _without_schema(table: str) -> str:
    return table.rpartition(".")[2].lower()
