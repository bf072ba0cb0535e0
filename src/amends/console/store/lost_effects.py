"""Finds the undos that take back another workflow's write. `views/effects/lasting_writes.py` says which writes count.

Workflow A sets a field, workflow B sets it too, and then A rolls back. A's undo restores the old value, although B
still relies on its own.

No processor sees both workflows, which may be on different partitions. So the console stores both sides, in
`lasting_writes` and `undone_values`. A row of the second names the last write that it takes back, and is updated
whenever either side changes. Calls that ran at the same time count too, because the ledger does not show their order.

In PostgreSQL and DynamoDB, only the loss of a value that an operator has kept is found, in transactions of up to 50
rows.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from dataclasses import dataclass, field

from amends.console.store.database import SHARED_ROWS, Reader, Transaction
from amends.console.store.rows import LostEffect
from amends.console.views.effects.footprint import RunId
from amends.console.views.effects.lasting_writes import (
    EFFECT,
    NEVER,
    LastingWrite,
    StepFacts,
    UndoneValue,
    is_rolled_back,
    list_kept,
    list_undone,
)
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import Step
from amends.schemas.facts import Origin

EFFECT_TABLES = ("lasting_writes", "undone_values")
SHOWN_FOR_MS = 7 * 86_400_000
SHOWN_MAX = 100

_UNDONE_COLUMNS = ", ".join(("workflow_id, run, step_id, tool, from_ms, record, collection", *UndoneValue._fields[1:]))
_OF_STEP = "workflow_id = ? AND run = ? AND step_id = ?"
_SAME_VALUE = """
    lasting_writes k WHERE k.record = u.record AND replace(k.names, u.name, '') != k.names
    AND (k.collection = u.collection OR '' IN (k.collection, u.collection))"""
# The undo of a later call is no conflict, because it has only restored this call's value.
_TAKEN_BACK = f"""{_SAME_VALUE}
    AND k.from_ms <= CASE WHEN u.is_undo THEN u.from_ms ELSE u.until_ms END
    AND k.until_ms BETWEEN u.from_ms AND u.ended_by_ms AND (k.workflow_id, k.run) != (u.workflow_id, u.run)"""
_MATCH = f"""
    UPDATE undone_values AS u SET (kept_id, kept_run, kept_step_id, kept_tool, kept_image) = (
        SELECT k.workflow_id, k.run, k.step_id, k.tool, k.image FROM {_TAKEN_BACK} ORDER BY k.until_ms DESC LIMIT 1
    ) WHERE """
_IS_RELIED_ON = "kept_id IS NOT NULL AND (image = '' OR image != kept_image)"
# Only the two original tools can end an alert, because another tool's id 42 may belong to a different record.
_IS_SET_AGAIN = f"""EXISTS (
    SELECT 1 FROM {_SAME_VALUE}
    AND k.until_ms > u.until_ms AND k.from_ms > u.until_ms AND k.tool IN (u.tool, u.kept_tool)
)"""
_LOST = f"FROM undone_values u WHERE {_IS_RELIED_ON} AND until_ms < {NEVER} AND (is_undo OR NOT {_IS_SET_AGAIN})"
# A record holds only its last writer's value, but every workflow that has received an effect loses it.
_LOSSES = f"""
    SELECT kept_id, kept_run, kept_step_id, kept_tool, workflow_id, run, step_id, until_ms, is_undo {_LOST}
    UNION ALL SELECT k.workflow_id, k.run, k.step_id, k.tool, u.workflow_id, u.run, u.step_id, u.until_ms, u.is_undo
    FROM (SELECT * {_LOST} AND name = '{EFFECT}') u, {_TAKEN_BACK}"""

_Rows = list[tuple[object, ...]]


@dataclass(slots=True)
class EffectChanges:
    """The writes that runs have made, taken back, or stopped relying on in one transaction."""

    _lasting: _Rows = field(default_factory=list)
    _lasting_filters: _Rows = field(default_factory=list)
    _rolled_back: _Rows = field(default_factory=list)
    _undone: _Rows = field(default_factory=list)

    def add(self, workflow: Workflow, step: Step, facts: StepFacts) -> None:
        """Take a step that has changed."""
        may_be_shared = facts.values is not None or step.origin is not Origin.OWN
        if not may_be_shared and step.undo is None:
            return
        call = workflow.header.workflow_id, workflow.header.started_offset, step.step_id
        contract = workflow.contract_of(step)
        writes = []
        if not is_rolled_back(workflow, step):
            writes = list(list_kept(step, contract, facts))
        else:
            if step.undo is not None and contract is not None:
                writes = list(list_undone(step, step.undo, contract, facts))
            if writes or may_be_shared:
                self._rolled_back.append(call)
        for each in writes:
            record, *other_fields = each
            if isinstance(each, LastingWrite):
                self._lasting.append((*call, step.tool_name, *record, *other_fields))
                self._lasting_filters.append((each.record.ids, each.from_ms, each.until_ms, each.names, each.names))
            else:
                self._undone.append((*call, step.tool_name, step.first_at_ms, *record, *other_fields))

    def write(self, db: Transaction) -> None:
        """Store the changes, and update the matches that they can affect."""
        if not self._lasting and not self._rolled_back:
            return
        db.lock(SHARED_ROWS)  # otherwise two consoles that each store one side at the same time would both miss it
        for table in EFFECT_TABLES:
            db.many(f"DELETE FROM {table} WHERE {_OF_STEP}", self._rolled_back)
        db.insert("lasting_writes", self._lasting, "ON CONFLICT DO NOTHING")
        db.insert(f"undone_values ({_UNDONE_COLUMNS})", self._undone, "ON CONFLICT DO NOTHING")
        db.many(_MATCH + _OF_STEP, self._rolled_back)
        db.many(_MATCH + "kept_id = ? AND kept_run = ? AND kept_step_id = ?", self._rolled_back)
        has_lasting_value = "record = ? AND until_ms >= ? AND from_ms <= ? AND replace(?, name, '') != ?"
        db.many(_MATCH + has_lasting_value, self._lasting_filters)


def list_lost_effects(db: Reader, now_ms: int) -> tuple[LostEffect, ...]:
    """Return the recently lost effects, newest first."""
    return _select(db, "until_ms >= ?", now_ms - SHOWN_FOR_MS)


def list_lost_effects_of_run(db: Reader, workflow_id: str, run: int) -> tuple[LostEffect, ...]:
    """Return what a run has lost to other rollbacks, however long ago."""
    return _select(db, "kept_id = ? AND kept_run = ?", workflow_id, run)


def warn_of_undos(db: Reader, run: RunId) -> dict[str, str]:
    """Return a sentence for each step of a run whose undo has taken back another workflow's write, by step id."""
    rows = db.all(f"SELECT step_id, kept_id, is_undo {_LOST} AND workflow_id = ? AND run = ? ORDER BY is_undo", *run)
    return {
        step_id: f"The record may again hold a value of the failed workflow {other}"
        if is_undo
        else f"The undo may have taken back a value that {other} has also set"
        for step_id, other, is_undo in rows
    }


def list_relying_runs(db: Reader, run: RunId, step_id: str) -> list[RunId]:
    """Return the runs that would lose a value if an operator let a step's undo run."""
    sql = f"SELECT DISTINCT kept_id, kept_run FROM undone_values WHERE {_OF_STEP} AND {_IS_RELIED_ON} AND NOT is_undo"
    return sorted(db.all(sql, *run, step_id))


def _select(db: Reader, condition: str, *parameters: object) -> tuple[LostEffect, ...]:
    """Return one effect for each pair of workflows and tool."""
    sql = f"""
        SELECT kept_id, kept_run, min(kept_step_id), kept_tool, workflow_id, run, max(until_ms) AS at_ms,
            max(CASE WHEN is_undo THEN step_id ELSE '' END) FROM ({_LOSSES}) losses WHERE {condition}
        GROUP BY kept_id, kept_run, kept_tool, workflow_id, run, is_undo ORDER BY at_ms DESC, kept_id LIMIT ?"""
    return tuple(LostEffect(*row) for row in db.each(sql, *parameters, SHOWN_MAX))
