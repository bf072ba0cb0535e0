"""Finds the undos that take back a value which another, successful workflow has also set.

A job sets a plan to pro and fails. Its retry sets pro again, perhaps with other fields or another tool. The first undo
then finds the value that it expects, and takes back the work of both. No processor sees both workflows, so the console
stores both sides. `kept_writes` has a row for each call that stays in effect. `undone_values` has one for each value
that an undo has taken back, or would if an operator ran it. That row names the last kept call which set the same value
meanwhile, and is updated whenever either side changes.

A call that ran at the same time as the undo, or as the undone call, counts too, because the ledger does not show which
write came last.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from amends.console.store.database import SHARED_ROWS, Reader, Transaction
from amends.console.store.rows import LostEffect
from amends.console.views.effects.footprint import RunId
from amends.console.views.effects.written_values import WrittenValues, list_values, name_record
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import PRESENT, TURNED_PHASES, UNDO_DEAD, UNDONE, ClosedBy, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import PLAIN, is_restorable
from amends.schemas.facts import Origin
from amends.schemas.rules.late_requests import LANDS_WITHIN_MS

_NOT_YET = 2**60  # the `until_ms` of an undo that waits for an operator
_NO_MATCH = (None,) * 5
_OF_STEP = "workflow_id = ? AND run = ? AND step_id = ?"
_SAME_VALUE = """
    FROM kept_writes k WHERE k.record = u.record AND replace(k.names, u.name, '') != k.names
    AND (k.collection = u.collection OR '' IN (k.collection, u.collection))"""
# The upper limit on the end of the kept call only shortens the search on a busy record.
_MATCH = f"""
    UPDATE undone_values AS u SET (kept_id, kept_run, kept_step_id, kept_tool, kept_image) = (
        SELECT k.workflow_id, k.run, k.step_id, k.tool, k.image {_SAME_VALUE}
        AND k.from_ms <= u.until_ms AND k.until_ms BETWEEN u.from_ms AND u.until_ms + {LANDS_WITHIN_MS}
        AND (k.workflow_id, k.run) != (u.workflow_id, u.run) ORDER BY k.until_ms DESC LIMIT 1
    ) WHERE """
# An undo that does not compare is harmless if it restores what the kept call found. Only its row has an `image`.
_IS_RELIED_ON = "kept_id IS NOT NULL AND image != kept_image"
# Only the two original tools can end an alert, because another tool's id 42 may belong to a different record.
_IS_SET_AGAIN = f"""EXISTS (
    SELECT 1 {_SAME_VALUE} AND k.until_ms > u.until_ms AND k.from_ms > u.until_ms AND k.tool IN (u.tool, u.kept_tool)
)"""
_LOST = f"FROM undone_values u WHERE {_IS_RELIED_ON} AND until_ms < {_NOT_YET} AND NOT {_IS_SET_AGAIN}"

_Rows = list[tuple[object, ...]]


@dataclass(slots=True)
class ValueChanges:
    """The values that runs have set, set back, or stopped relying on in one transaction."""

    _kept: _Rows = field(default_factory=list)
    _kept_filters: _Rows = field(default_factory=list)
    _rolled_back: _Rows = field(default_factory=list)
    _undone: _Rows = field(default_factory=list)

    def add(
        self, workflow: Workflow, step: Step, values: WrittenValues, find_time: Callable[[int | None], int]
    ) -> None:
        """Take a step that has a before-image. `find_time` returns the append time of one of its run's records."""
        contract = workflow.contract_of(step)
        # `lost_effects` reports a call whose contract has recognised its effect as existing.
        if contract is None or not is_restorable(contract) or step.origin is Origin.EXISTED:
            return
        header = workflow.header
        call = header.workflow_id, header.started_offset, step.step_id
        record, collection = name_record(step, contract, values)
        relied_on, taken_back = list_values(step, contract, values)
        common = *call, record, collection, step.first_at_ms

        undo = step.undo
        is_undone = undo is not None and undo.state is UNDONE
        if is_undone or step.number in workflow.marked or header.phase in TURNED_PHASES:
            self._rolled_back.append(call)
        elif relied_on and call_status(step) is PRESENT:
            ended_ms = find_time(max((each.ended_offset for each in step.attempts), default=None))
            names = " ".join(sorted(relied_on))
            self._kept.append((*common, ended_ms, values.before, names, step.tool_name))
            self._kept_filters.append((record, step.first_at_ms, ended_ms, names, names))

        if undo is not None and undo.state in (UNDONE, UNDO_DEAD) and undo.closed_by is not ClosedBy.OPERATOR:
            until_ms = find_time(undo.over_offset) if is_undone else _NOT_YET
            image = values.before if contract.restores == PLAIN else ""
            self._undone += [
                (*common, until_ms, image, name, step.tool_name, *_NO_MATCH) for name in sorted(taken_back)
            ]

    def write(self, db: Transaction) -> None:
        """Store the changes, and update the matches that they can affect."""
        if not self._kept and not self._rolled_back:
            return
        db.lock(SHARED_ROWS)  # otherwise two consoles that each store one side at the same time would both miss it
        db.insert("kept_writes", self._kept, "ON CONFLICT DO NOTHING")
        for table in ("kept_writes", "undone_values"):
            db.many(f"DELETE FROM {table} WHERE {_OF_STEP}", self._rolled_back)
        db.insert("undone_values", self._undone, "ON CONFLICT DO NOTHING")
        db.many(_MATCH + _OF_STEP, self._rolled_back)
        db.many(_MATCH + "kept_id = ? AND kept_run = ? AND kept_step_id = ?", self._rolled_back)
        has_kept_value = "record = ? AND until_ms >= ? AND from_ms <= ? AND replace(?, name, '') != ?"
        db.many(_MATCH + has_kept_value, self._kept_filters)


def list_recent(db: Reader, since_ms: int, limit: int) -> list[LostEffect]:
    """Return the calls that have lost a value since a time, newest first."""
    return _select(db, "until_ms >= ?", since_ms, limit)


def list_lost_by(db: Reader, run: RunId, limit: int) -> list[LostEffect]:
    return _select(db, "kept_id = ? AND kept_run = ?", *run, limit)


def warn_of_undos(db: Reader, run: RunId) -> dict[str, str]:
    """Return a sentence for each step of a run whose undo has taken back another workflow's value, by step id."""
    rows = db.all(f"SELECT step_id, kept_id {_LOST} AND workflow_id = ? AND run = ?", *run)
    return {step_id: f"The undo may have taken back a value that {other} has also set" for step_id, other in rows}


def list_relying_runs(db: Reader, run: RunId, step_id: str) -> list[RunId]:
    """Return the runs that would lose a value if an operator let a step's undo run."""
    sql = f"SELECT DISTINCT kept_id, kept_run FROM undone_values WHERE {_OF_STEP} AND {_IS_RELIED_ON} ORDER BY 1, 2"
    return list(db.all(sql, *run, step_id))


def _select(db: Reader, condition: str, *parameters: object) -> list[LostEffect]:
    pair = "kept_id, kept_run, kept_step_id, kept_tool, workflow_id, run"
    order = "ORDER BY at_ms DESC, kept_id LIMIT ?"
    sql = f"SELECT {pair}, max(until_ms) AS at_ms {_LOST} AND {condition} GROUP BY {pair} {order}"
    return [LostEffect(*row) for row in db.each(sql, *parameters)]
