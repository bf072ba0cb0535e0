"""Finds the undos that have set back a field which another, successful workflow has also set.

A job sets a plan to pro and fails. Its retry sets pro again, and perhaps other fields. The first undo then finds the
value that it expects, and takes back the work of both. No processor sees both workflows, so the console stores both
sides in `value_writes`, and adds a row to `lost_effects` when the second side arrives, whichever that is.

A call that ran at the same time as the undo, or as the undone call, is reported too, because the ledger does not show
which write came last.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from amends.console.store.database import SHARED_ROWS, Transaction
from amends.console.views.effects.written_values import WrittenValues
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import PRESENT, TURNED_PHASES, UNDONE, ClosedBy, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import is_restorable

_OF_STEP = "WHERE workflow_id = ? AND run = ? AND step_id = ?"
_OVERLAPPING = """
    SELECT * FROM value_writes WHERE record = ? AND is_undone = ? AND until_ms >= ? AND from_ms <= ?
    AND (workflow_id != ? OR run != ?) ORDER BY until_ms DESC LIMIT 100"""


class _Write(NamedTuple):
    """A row of `value_writes`: a call that is kept, or one that was undone."""

    workflow_id: str
    run: int
    step_id: str
    tool: str
    record: str
    is_undone: bool
    from_ms: int  # when the call began
    until_ms: int  # when it ended, or its undo did
    image: str  # the digest of the value that it left, or its undo did
    fields: str  # separated by spaces


@dataclass(slots=True)
class ValueChanges:
    """The values that runs have set, set back, or stopped relying on in one transaction."""

    _writes: list[_Write] = field(default_factory=list)
    _released: list[tuple[str, int, str]] = field(default_factory=list)

    def add(
        self, workflow: Workflow, step: Step, values: WrittenValues, find_time: Callable[[int | None], int]
    ) -> None:
        """Take a step that has a before-image. `find_time` returns the append time of one of its run's records."""
        contract = workflow.contract_of(step)
        if contract is None or not is_restorable(contract):
            return
        header = workflow.header
        name = header.workflow_id, header.started_offset, step.step_id
        undo = step.undo
        is_undone = undo is not None and undo.state is UNDONE
        is_kept = not is_undone and step.number not in workflow.marked and header.phase not in TURNED_PHASES
        if not is_kept:
            self._released.append(name)

        if is_kept and call_status(step) is PRESENT:
            fields = values.list_set(step, contract)
            image = values.after
            until = max((each.ended_offset for each in step.attempts), default=None)
        elif undo is not None and is_undone and undo.closed_by is not ClosedBy.OPERATOR:
            fields = values.list_taken_back(step, contract)
            image = values.before
            until = undo.over_offset
        else:
            return
        record = values.name_record(step, contract)
        if fields and record:
            text = " ".join(sorted(fields))
            times = step.first_at_ms, find_time(until)
            self._writes.append(_Write(*name, step.tool_name, record, is_undone, *times, image, text))

    def write(self, db: Transaction) -> None:
        """Store the writes and match them with those of other runs."""
        if not self._writes and not self._released:
            return
        db.lock(SHARED_ROWS)  # otherwise two consoles that each store one side at the same time would both miss it
        withdrawn = self._release(db)
        db.insert("value_writes", self._writes, "ON CONFLICT DO NOTHING")
        undos = {each for each in self._writes if each.is_undone}
        calls = [each for each in (*self._writes, *withdrawn) if not each.is_undone]
        for call in _with_other_side(db, calls):
            undos.update(_list_overlapping(db, call))
        for undo in _with_other_side(db, sorted(undos)):
            _report(db, undo)

    def _release(self, db: Transaction) -> list[_Write]:
        """Forget the calls that are rolled back. Return the reported ones, in whose place another may be reported."""
        released = set(self._released)
        sql = "SELECT w.* FROM lost_effects JOIN value_writes w USING (workflow_id, run, step_id) WHERE workflow_id IN"
        reported = [_Write(*row) for row in db.among(sql, list({name[0] for name in released}))]
        withdrawn = [each for each in reported if each[:3] in released]
        db.many(f"DELETE FROM lost_effects {_OF_STEP}", [each[:3] for each in withdrawn])
        db.many(f"DELETE FROM value_writes {_OF_STEP} AND NOT is_undone", self._released)
        return withdrawn


def _with_other_side(db: Transaction, writes: list[_Write]) -> list[_Write]:
    """Of some calls or some undos, return those that can have a match. This spares most of them their own query."""
    if not writes:
        return []
    sql = f"SELECT DISTINCT record FROM value_writes WHERE is_undone = {not writes[0].is_undone} AND record IN"
    records = {record for (record,) in db.among(sql, list({each.record for each in writes}))}
    return [each for each in writes if each.record in records]


def _list_overlapping(db: Transaction, write: _Write) -> list[_Write]:
    """Return the other side's writes of one of the same fields in the same period, newest first."""
    rows = db.all(_OVERLAPPING, write.record, not write.is_undone, write.from_ms, write.until_ms, *write[:2])
    fields = set(write.fields.split())
    return [other for other in map(_Write._make, rows) if fields.intersection(other.fields.split())]


def _report(db: Transaction, undo: _Write) -> None:
    """Report the last call whose value an undo has taken back. A periodic job thus raises one alert."""
    calls = _list_overlapping(db, undo)
    if calls and calls[0].image != undo.image:
        lost = *calls[0][:4], undo.workflow_id, undo.run, undo.until_ms
        db.insert("lost_effects", [lost], "ON CONFLICT DO NOTHING")
