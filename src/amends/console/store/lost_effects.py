"""Finds effects that one workflow's rollback undid although another workflow received them and relies on them.

An effect is lost if one workflow's rollback undoes it while another relies on it. A typical case is a job's retry that
gets the service's replay of the first attempt's payment, which is then refunded. No processor can see this, because the
workflows may be on different partitions. So the console keeps both sides in `effects`, and adds a row to `lost_effects`
when the second side arrives, whichever that is.

The console needs a contract that recognises the existing effect, with `replay_header` or `existed_when`, and both calls
must use the same tool. The overview and the metric show the newest 100. Each pair of workflows has its own
`AmendsEffectLost` alert, which ends after seven days or when the workflow that received the effect is rolled back too.

`lost_values` and `stale_restores` find two more kinds, which need no such contract. The newest 100 of each are listed.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from amends.console.store import lost_values, stale_restores
from amends.console.store.database import SHARED_ROWS, Reader, Transaction
from amends.console.store.rows import LostEffect
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import PRESENT, TURNED_PHASES, UNDONE, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.facts import Origin
from amends.schemas.keys import digest

EFFECT_TABLES = ("effects", "lost_effects", "kept_writes", "undone_values", "restores", "stale_restores")
SHOWN_FOR_MS = 7 * 86_400_000
SHOWN_MAX = 100
_OWN = Origin.OWN

# `u` was undone and `r` received it. The undone call must have begun before the other ended. Its undo must have ended
# after the other began, unless that is a replay, which can report an effect that is already gone. One second allows for
# the clocks of different brokers.
_MATCH = """
    INSERT INTO lost_effects
    SELECT r.workflow_id, r.run, r.step_id, r.tool, u.workflow_id, u.run,
        CASE WHEN u.until_ms > r.until_ms THEN u.until_ms ELSE r.until_ms END
    FROM effects u JOIN effects r ON r.target = u.target AND u.is_undone = TRUE AND r.is_undone = FALSE
    WHERE (u.workflow_id, u.run) != (r.workflow_id, r.run) AND u.from_ms <= r.until_ms + 1000
    AND (r.is_replay OR r.from_ms <= u.until_ms + 1000) AND """


@dataclass(slots=True)
class EffectChanges:
    """The effects that runs have undone, found already there, or stopped relying on in one transaction."""

    _rows: list[tuple[Any, ...]] = field(default_factory=list)
    _released: list[tuple[str, int, str]] = field(default_factory=list)

    def add(self, workflow: Workflow, steps: Iterable[Step], find_time: Callable[[int | None], int]) -> None:
        """Take some steps of a run. `find_time` returns the append time of one of its records."""
        header = workflow.header
        for step in steps:
            undone_offset = step.undo.over_offset if step.undo is not None and step.undo.state is UNDONE else None
            is_undone = undone_offset is not None
            may_rely = step.origin is not _OWN
            if not may_rely and not is_undone:
                continue

            # A call that is rolled back too no longer relies on another workflow's effect.
            name = header.workflow_id, header.started_offset, step.step_id
            is_kept = not is_undone and step.number not in workflow.marked and header.phase not in TURNED_PHASES
            target, is_exact = _identify(step)
            is_shared = is_exact or step.origin is Origin.EXISTED
            is_received = is_kept and is_shared and call_status(step) is PRESENT
            if may_rely and not is_received:
                self._released.append(name)

            if target and (is_undone or is_received):
                until = undone_offset if is_undone else max((each.ended_offset for each in step.attempts), default=None)
                effect = step.tool_name, digest(f"{step.tool_name}\n".encode() + target), is_undone
                times = step.first_at_ms, find_time(until)
                self._rows.append((*name, *effect, is_exact and step.shared_key, *times))

    def write(self, db: Transaction) -> None:
        """Store the effects and match them with those of other runs."""
        if not self._rows and not self._released:
            return
        db.lock(SHARED_ROWS)  # otherwise two consoles that each store one side at the same time would both miss it
        own = "WHERE workflow_id = ? AND run = ? AND step_id = ?"
        db.many(f"DELETE FROM effects {own} AND NOT is_undone", self._released)
        db.many(f"DELETE FROM lost_effects {own}", self._released)
        db.insert("effects", self._rows, "ON CONFLICT DO NOTHING")
        for side, is_undone in (("u", True), ("r", False)):
            rows = [row for row in self._rows if row[5] is is_undone]
            sql = f"SELECT DISTINCT target FROM effects WHERE is_undone = {not is_undone} AND target IN"
            on_other_side = {target for (target,) in db.among(sql, list({row[4] for row in rows}))}
            names = [row[:3] for row in rows if row[4] in on_other_side]
            own = f"{side}.workflow_id = ? AND {side}.run = ? AND {side}.step_id = ?"
            db.many(f"{_MATCH}{own} ON CONFLICT DO NOTHING", names)


def _identify(step: Step) -> tuple[bytes, bool]:
    """Return what all calls of a tool that report one effect share, and whether it is more than their arguments."""
    if step.generated_id:
        return step.generated_id.encode() + (step.undo_arguments or b""), True
    if step.shared_key and step.call_id.startswith("key-"):  # a digest of the request and its idempotency key
        return step.call_id.encode(), True
    return step.call_digest.encode(), False


def list_lost_effects(db: Reader, now_ms: int) -> tuple[LostEffect, ...]:
    """Return the recently lost effects, newest first."""
    sql = "SELECT * FROM lost_effects WHERE at_ms >= ? ORDER BY at_ms DESC, workflow_id, step_id LIMIT ?"
    since_ms = now_ms - SHOWN_FOR_MS
    found = [LostEffect(*row) for row in db.each(sql, since_ms, SHOWN_MAX)]
    found += lost_values.list_recent(db, since_ms, SHOWN_MAX)
    found += stale_restores.list_recent(db, since_ms, SHOWN_MAX)
    return tuple(sorted(found, key=lambda each: -each.at_ms))


def list_lost_effects_of_run(db: Reader, workflow_id: str, run: int) -> tuple[LostEffect, ...]:
    """Return the effects that a run received and has lost, however long ago."""
    sql = "SELECT * FROM lost_effects WHERE workflow_id = ? AND run = ? ORDER BY at_ms, step_id LIMIT ?"
    found = [LostEffect(*row) for row in db.each(sql, workflow_id, run, SHOWN_MAX)]
    found += lost_values.list_lost_by(db, (workflow_id, run), SHOWN_MAX)
    return (*found, *stale_restores.list_written_by(db, (workflow_id, run), SHOWN_MAX))
