"""Follows the tables in which a job's own code may record its progress. No I/O.

A batch charges a customer, marks her as billed in its own table, and is later given up. amends refunds the charge, but
the mark stays, so the next batch skips her. Unlike a log, such a table is updated, or is read before it is written. It
is recorded at the commit, because the try may be killed. `processors.aggregate.own_tables` reports it after a rollback.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial

from amends.schemas.attributes.jobs import ON_ERROR, OWN_TABLE
from amends.schemas.contract import Contract

_WRITTEN = re.compile(r"\s*(?:insert|replace|update|delete)\s+(?:(?:or\s+\w+|ignore|into|from|only)\s+)*([\w.]+)")
_READ = re.compile(r"\b(?:from|join)\s+([\w.]+)")
_OF_LANGGRAPH = "checkpoint_ns"  # a column of its checkpointers, which write at every step
_NOT_FOUND = ("DoesNotExist", "NoResultFound")  # `get_or_create` writes while it handles one


def list_tables(sql: str) -> tuple[str, list[str]]:
    """Return the table that a statement writes, or else "" and those that it reads."""
    sql = sql.lower().replace('"', "").replace("`", "")
    match = _WRITTEN.match(sql)
    return (match[1], []) if match else ("", _READ.findall(sql))


class OwnWrites:
    """The own writes of one try, and of its children in this process. `record` writes a HEARTBEAT's attributes."""

    def __init__(self, record: Callable[[dict[str, str]], None]) -> None:
        self._record = record
        self._undoable = Counter[str]()  # by tool, the calls that have not been refused
        self._is_intercepted = False
        self._read: set[str] = set()
        self._written: dict[str, bool] = {}  # by table, whether its last write was made on an error

    def note_call(self, contract: Contract) -> None:
        """Note a call that is about to be made."""
        if contract.undo is not None:
            self._undoable[contract.tool_name] += 1

    def note_interception(self) -> None:
        """Note that an interceptor sees the job's writes. One that matches no row is undoable too, but is no call."""
        self._is_intercepted = True

    def note_refusal(self, tool_name: str) -> None:
        self._undoable[tool_name] = max(self._undoable[tool_name] - 1, 0)

    def begin(self, sql: str) -> Callable[[bool], None] | None:
        """Note a statement. If it is a write that must be recorded, return the function that reports its commit."""
        table, read = list_tables(sql)
        if not table:
            self._read.update(read)
            return None
        is_log = table not in self._read and not sql.lstrip().lower().startswith("update")
        if is_log or _OF_LANGGRAPH in sql or not self._undoable.total():
            return None
        error = sys.exception()
        is_on_error = error is not None and type(error).__name__ not in _NOT_FOUND
        if self._written.get(table) == is_on_error:
            return None
        self._written[table] = is_on_error
        return partial(self._end, table, is_on_error)

    def _end(self, table: str, is_on_error: bool, is_committed: bool) -> None:
        if not is_committed:
            self._written.pop(table, None)
        elif not self._is_intercepted:  # such SQL is undone with the calls
            self._record({OWN_TABLE: table, ON_ERROR: "true"} if is_on_error else {OWN_TABLE: table})
