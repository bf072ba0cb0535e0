"""Finds the rollbacks that may have taken back a newer value that an operator had kept.

Workflow A changes a plan from basic to free, and B changes it to trial. A fails, and an operator keeps trial. If B is
rolled back later, its undo restores free, the failed workflow's value. No processor sees both workflows, so the console
stores both sides in `restores`, and reports a match as a lost effect: A's rollback relied on B's write.

Calls are matched by their record's id, not by their fields or values, so a match can be harmless.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from amends.console.store.database import Reader, Transaction
from amends.console.store.rows import LostEffect
from amends.console.views.effects.claims import ROW
from amends.console.views.effects.footprint import RunId
from amends.processors.model.state import UNDONE, ClosedBy, Step, UndoState

# `u` was called after `k`, and was still in effect when the value was kept. All of one side's names must be among the
# other's, because two records can share a name such as their tenant. A transaction needs only one common row.
_MATCH = """
    SELECT DISTINCT k.workflow_id, k.run, k.step_id, u.tool, u.workflow_id, u.run, u.until_ms, u.step_id
    FROM {tables} ON u.name = k.name AND k.is_kept = TRUE AND u.is_kept = FALSE
    WHERE u.from_ms BETWEEN k.from_ms AND k.until_ms AND u.until_ms >= k.until_ms
    AND (u.workflow_id, u.run) != (k.workflow_id, k.run) AND {condition}
    GROUP BY k.workflow_id, k.run, k.step_id, k.until_ms, u.tool, u.workflow_id, u.run, u.until_ms, u.step_id
    HAVING count(*) >= min(k.names_needed) OR count(*) >= min(u.names_needed)
    ORDER BY u.until_ms DESC, k.workflow_id, k.step_id LIMIT ?"""
_FROM_KEPT = "restores k CROSS JOIN restores u"
_RECENT = _MATCH.format(tables=_FROM_KEPT, condition="u.until_ms >= ?")
_KEPT_BY = _MATCH.format(tables=_FROM_KEPT, condition="k.workflow_id = ? AND k.run = ?")
_UNDONE_BY = _MATCH.format(tables="restores u CROSS JOIN restores k", condition="u.workflow_id = ? AND u.run = ?")


@dataclass(slots=True)
class RestoreChanges:
    """The restoring undos that have run, or have given way to a newer value, in one transaction."""

    _rows: list[tuple[object, ...]] = field(default_factory=list)

    def add(self, run: RunId, step: Step, names: Sequence[str], closed_at_ms: int) -> None:
        """Take a step whose undo is closed. `names` are those of the record that the undo restores."""
        assert step.undo is not None
        conflicts_at_ms = [each.opened_at_ms for each in step.incidents if each.kind == "changed_since"]
        is_kept = step.undo.state is UndoState.LOSS or step.undo.closed_by is ClosedBy.OPERATOR
        has_restored = step.undo.state is UNDONE and not is_kept
        if not (has_restored or (is_kept and conflicts_at_ms)):
            return
        times = [closed_at_ms]
        # The page shows the value that the undo found, which may be gone by the time that the operator keeps it.
        if step.undo.state is UndoState.LOSS:
            times += conflicts_at_ms
        for name in names:
            names_needed = 1 if name.startswith(ROW) else len(names)
            row = (*run, step.step_id, step.tool_name, name, names_needed, is_kept, step.first_at_ms)
            self._rows += [(*row, until_ms) for until_ms in times]

    def write(self, db: Transaction) -> None:
        db.insert("restores", self._rows, "ON CONFLICT DO NOTHING")


def list_recent(db: Reader, since_ms: int, limit: int) -> list[LostEffect]:
    """Return the kept values that rollbacks may have taken back since a time, newest first."""
    return _once_for_each_pair(db.each(_RECENT, since_ms, limit))


def list_kept_by(db: Reader, run: RunId, limit: int) -> list[LostEffect]:
    """Return the values that were kept in a run's rollback, and that another rollback may have taken back."""
    return _once_for_each_pair(db.each(_KEPT_BY, *run, limit))


def warn_of_undos(db: Reader, run: RunId, limit: int) -> dict[str, str]:
    """Return a sentence for each step of a run whose undo may have taken back a kept value, by step id."""
    found = (LostEffect(*row) for row in db.each(_UNDONE_BY, *run, limit))
    return {
        each.restoring_step_id: f"The record may again hold a value of the failed workflow {each.workflow_id}"
        for each in found
    }


def _once_for_each_pair(rows: Iterable[Sequence[Any]]) -> list[LostEffect]:
    newest: dict[object, LostEffect] = {}
    for row in rows:
        lost = LostEffect(*row)
        pair = lost.workflow_id, lost.workflow_offset, lost.undone_by, lost.undone_by_offset
        newest.setdefault((pair, lost.tool), lost)
    return list(newest.values())
