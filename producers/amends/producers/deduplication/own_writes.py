"""Follows the tables that a job's own code has written since its first call with an undo. No I/O.

A batch charges a customer, marks her as billed in its own table, and is later given up. amends refunds the charge, but
the mark stays, so the next batch skips her. Nothing tells such a mark from a harmless log, so amends only warns of the
table. It does so when a try fails. A killed try cannot warn, so a process also warns once when a job goes on to a
further call after such a write.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Callable
from functools import partial

from amends.schemas.contract import Contract
from amends.schemas.rules.jobs import is_run_again

logger = logging.getLogger(__name__)

_WARNING = (
    "the own code of job %r has written to %s. If the job's calls are undone, those rows stay, so a later job may take "
    "undone work for done. If they record progress, write them through a reversible tool or intercepted SQL."
)
_TABLE = re.compile(
    r"""\s*(?:insert|replace|update|delete)\s+(?:(?:or\s+\w+|ignore|into|from|only)\s+)*([\w."`]+)""", re.IGNORECASE
)

_named: set[str] = set()  # the tables of which this process has warned


class OwnWrites:
    """The own writes of one try, and of its children in this process."""

    def __init__(self, job_id: str) -> None:
        self.job_id = job_id
        self._undoable = Counter[str]()  # by tool, the calls that have not been refused
        self._is_intercepted = False
        self._begun: set[str] = set()
        self._committed: set[str] = set()

    def note_call(self, contract: Contract) -> None:
        """Note a call that is about to be made, and warn if the job has written to a table that is not yet named."""
        if contract.undo is not None:
            self._undoable[contract.tool_name] += 1
        self._is_intercepted |= is_run_again(contract.tool_name)
        if not self._committed <= _named:
            self.warn()

    def note_refusal(self, tool_name: str) -> None:
        self._undoable[tool_name] = max(self._undoable[tool_name] - 1, 0)

    def begin(self, sql: str) -> Callable[[bool], None] | None:
        """Note a statement. If it writes to a further table, return the function that reports its commit."""
        match = _TABLE.match(sql) if self._undoable.total() else None
        if match is None:
            return None
        table = re.sub('["`]', "", match[1])
        if table in self._begun:
            return None
        self._begun.add(table)
        return partial(self._end, table)

    def _end(self, table: str, is_committed: bool) -> None:
        if is_committed:
            self._committed.add(table)
        else:
            self._begun.discard(table)

    def warn(self) -> None:
        """Name the tables whose writes a rollback would leave. Intercepted SQL is undone with the calls."""
        if self._committed and not self._is_intercepted:
            _named.update(self._committed)
            logger.warning(_WARNING, self.job_id, ", ".join(sorted(self._committed)))
