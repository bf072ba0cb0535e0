"""Finds the rollbacks that may have brought back a failed workflow's value.

Workflow A changes a plan from basic to free, and B changes it to trial. B's before-image now holds A's value, so their
rollbacks must run newest first. If A's undo closes first, for example because an operator keeps trial, B's undo later
restores free. No processor sees both workflows, so the console stores both sides in `restores`. It adds a row to
`stale_restores` when the second side arrives, whichever that is, and reports that as a lost effect.

That row has the fields of a `LostEffect`. Calls are matched by their record, not by their fields, so a match can be
harmless.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from amends.console.store.database import SHARED_ROWS, Reader, Transaction
from amends.console.store.rows import LostEffect
from amends.console.views.effects.claims import ROW, list_restored_names, name_exact_record
from amends.console.views.effects.footprint import RunId
from amends.processors.model.state import PRESENT, UNDO_NOTHING, UNDONE, ClosedBy, Step, UndoState
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import PLAIN, Contract

# B was called while A's write was in effect, and its undo closed after A's. Three such cases are harmless:
# - Both calls found the same value, so both undos restore that.
# - Neither undo wrote anything.
# - Both undos compare, and A's found A's value and closed after B's call had ended. B has then written other fields or
#   the same value. B's undo does not overwrite what A's has restored.
# All of one side's names must be among the other's, because two records can share a name such as their tenant.
_MATCH = """
    INSERT INTO stale_restores
    SELECT a.workflow_id, a.run, a.step_id, b.tool, b.workflow_id, b.run, b.closed_ms, b.step_id
    FROM restores {new} CROSS JOIN restores {other}
    WHERE {new}.workflow_id = ? AND {new}.run = ? AND {new}.step_id = ?
    AND a.is_earlier = TRUE AND b.is_earlier = FALSE AND a.name = b.name
    AND (a.collection = b.collection OR '' IN (a.collection, b.collection))
    AND (a.workflow_id, a.run) != (b.workflow_id, b.run)
    AND a.called_ms <= b.called_ms AND a.closed_ms BETWEEN b.called_ms AND b.closed_ms AND a.opened_ms < b.closed_ms
    AND (a.image = b.image) IS NOT TRUE
    AND (a.has_written OR b.has_written)
    AND NOT (a.has_compared AND a.has_written AND a.closed_ms > b.ended_ms AND b.has_compared)
    GROUP BY a.workflow_id, a.run, a.step_id, a.called_ms, a.closed_ms,
        b.tool, b.workflow_id, b.run, b.closed_ms, b.step_id
    HAVING count(*) >= min(a.names_needed) OR count(*) >= min(b.names_needed)
    ORDER BY a.called_ms DESC LIMIT 100
    ON CONFLICT DO NOTHING"""


class StepFacts(NamedTuple):
    """What a step's events show, and the processor's state does not keep."""

    rows: Sequence[str] | None  # a transaction's claims
    image: str | None  # the digest of its before-image
    record: str  # a name for its ids that a tool and a request share, or ""
    collection: str  # a name for the collection of a request's record, or ""
    was_already_restored: bool  # in some of its fields, when its undo came
    closed_ms: int


class _Side(NamedTuple):
    """A closed step as workflow A or as workflow B. Most steps could be either."""

    is_earlier: bool
    called_ms: int
    ended_ms: int  # when its call ended
    opened_ms: int  # when the last attempt of its undo began
    closed_ms: int
    has_compared: bool  # whether its undo would have stopped at another writer's value
    has_written: bool  # whether its undo changed the record


@dataclass(slots=True)
class RestoreChanges:
    """The restoring undos that have closed in one transaction."""

    _rows: list[tuple[object, ...]] = field(default_factory=list)

    def add(self, run: RunId, step: Step, contract: Contract, facts: StepFacts) -> None:
        """Take a step whose undo is closed."""
        if names := list_restored_names(step, contract, facts.rows):
            for side, needed in _list_sides(step, contract, names, facts):
                self._rows += [
                    (*run, step.step_id, step.tool_name, facts.image, facts.collection, *name, *side)
                    for name in needed.items()
                ]

    def write(self, db: Transaction) -> None:
        """Store the steps and match them with those of other runs."""
        if not self._rows:
            return
        db.lock(SHARED_ROWS)  # otherwise two consoles that each store one side at the same time would both miss it
        db.insert("restores", self._rows, "ON CONFLICT DO NOTHING")
        steps = list(dict.fromkeys(row[:3] for row in self._rows))
        db.many(_MATCH.format(new="b", other="a"), steps)  # first, because B keeps one match: its nearest writer
        db.many(_MATCH.format(new="a", other="b"), steps)


def _list_sides(
    step: Step, contract: Contract, names: Sequence[str], facts: StepFacts
) -> Iterator[tuple[_Side, dict[str, int]]]:
    """Yield a step's sides. Each has its record's names, and for each name how many are needed to identify it."""
    undo = step.undo
    assert undo is not None
    needed = {name: 1 if name.startswith(ROW) else len(names) for name in names}  # one row of a transaction is enough
    if facts.record:
        needed[facts.record] = 1
    side = _Side(
        is_earlier=True,
        called_ms=step.first_at_ms,
        ended_ms=max([step.first_at_ms, *(attempt.ended_at_ms for attempt in step.attempts)]),
        opened_ms=undo.opened_at_ms or facts.closed_ms,
        closed_ms=facts.closed_ms,
        has_compared=contract.restores != PLAIN and not undo.forced,
        has_written=undo.state is UNDONE,
    )
    if undo.state is UndoState.LOSS or undo.closed_by is ClosedBy.OPERATOR:
        for kept_ms in _list_kept_times(step, facts.closed_ms):
            yield side._replace(closed_ms=kept_ms, has_written=False), needed
        return
    if undo.state is UNDO_NOTHING and call_status(step) is not PRESENT:
        return
    # A mass failure closes many undos without an operator. Matching those loosely would raise false alerts.
    if exact_name := name_exact_record(step, contract):
        needed[exact_name] = 1
        yield side._replace(has_compared=side.has_compared and not facts.was_already_restored), {exact_name: 1}
    # An undo that is repeated after it took effect can mistake another undo's value for its call's.
    yield side._replace(is_earlier=False, has_compared=side.has_compared and not undo.doubt), needed


def _list_kept_times(step: Step, decided_ms: int) -> list[int]:
    """Return when the record held a newer value that an operator has kept."""
    conflicts_ms = [each.opened_at_ms for each in step.incidents if each.kind == "changed_since"]
    if not conflicts_ms:
        return []
    # The page shows the value that the undo found, which may be gone by the time that the operator keeps it.
    is_loss = step.undo is not None and step.undo.state is UndoState.LOSS
    return [decided_ms, *conflicts_ms] if is_loss else [decided_ms]


def list_recent(db: Reader, since_ms: int, limit: int) -> list[LostEffect]:
    """Return the values that rollbacks may have brought back since a time, newest first."""
    return _once_for_each_pair(_select(db, "at_ms >= ?", since_ms, limit))


def list_written_by(db: Reader, run: RunId, limit: int) -> list[LostEffect]:
    """Return a failed run's values that another rollback may have brought back."""
    return _once_for_each_pair(_select(db, "workflow_id = ? AND run = ?", *run, limit))


def warn_of_undos(db: Reader, run: RunId, limit: int) -> dict[str, str]:
    """Return a sentence for each step of a run whose undo may have left a failed workflow's value, by step id."""
    return {
        each.restoring_step_id: f"The record may again hold a value of the failed workflow {each.workflow_id}"
        for each in _select(db, "undone_by = ? AND undone_by_run = ?", *run, limit)
    }


def _select(db: Reader, condition: str, *parameters: object) -> list[LostEffect]:
    sql = f"SELECT * FROM stale_restores WHERE {condition} ORDER BY at_ms DESC, workflow_id, step_id LIMIT ?"
    return [LostEffect(*row) for row in db.each(sql, *parameters)]


def _once_for_each_pair(found: list[LostEffect]) -> list[LostEffect]:
    newest: dict[object, LostEffect] = {}
    for lost in found:
        pair = lost.workflow_id, lost.workflow_offset, lost.undone_by, lost.undone_by_offset
        newest.setdefault((pair, lost.tool), lost)
    return list(newest.values())
