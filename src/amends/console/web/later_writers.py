"""Finds the workflows that wrote a call's record after it, and the failed ones whose value it overwrote."""

from __future__ import annotations

from typing import NamedTuple

from amends.console.rewind.model import LaterUse
from amends.console.rewind.selection import Candidate, read_calls, scan_others
from amends.console.store import Store
from amends.console.views.effects.claims import list_written
from amends.console.views.effects.footprint import Reversal, RunId
from amends.schemas.rules.data_flow import RECORD

_OTHERS_MAX = 2_000


class LaterWriters(NamedTuple):
    in_effect: list[LaterUse]
    rolled_back: list[LaterUse]  # or being rolled back
    failed_before: list[LaterUse]  # failed earlier writers that had not been undone when the call was made
    is_final: bool  # All were found, and none is running or rolled back, so the value that the undo read will stay.


def find_later_writers(store: Store, run: RunId, number: int) -> LaterWriters:
    """Return the later writers of what the run's step with this number wrote. The run itself can be one."""
    found = LaterWriters([], [], [], is_final=False)
    with store.reading_runs() as runs:
        tree = runs.footprints([run])
        rows = [row for row in runs.by_ids([run[0]]) if row.id == run]
        own = next((call for each in tree.values() for call in each.calls if call.number == number), None)
        if own is None or not rows:
            return found
        names = list_written(own.claims)
        gaps: list[str] = []
        for other in (*read_calls(runs, rows), *scan_others(runs, [Candidate(rows[0], tree, None)], gaps, _OTHERS_MAX)):
            calls = [c for c in other.calls if c != own and c.at_ms >= own.at_ms and _shares_record(names, c.claims)]
            undos = [u for u in other.reversals if u.called_at_ms > own.at_ms and _shares_record(names, u.claims)]
            if undos or any(call.is_settled for call in calls):
                found.rolled_back.append(other.use)
            elif calls:
                found.in_effect.append(other.use)
            is_other_run = (other.use.workflow_id, other.use.workflow_offset) != run
            if is_other_run and any(_was_in_effect(each, names, own.at_ms) for each in other.reversals):
                found.failed_before.append(other.use)
        writers = runs.footprints([(use.workflow_id, use.workflow_offset) for use in found.in_effect]).values()
    # A child that has succeeded is still rolled back if its parent fails.
    may_fail = any(each.is_running or each.is_rolled_back or each.parent for each in writers)
    return found._replace(is_final=not (gaps or found.rolled_back or may_fail))


def _was_in_effect(write: Reversal, names: set[str], at_ms: int) -> bool:
    if not _shares_record(names, write.claims + write.superseded):
        return False
    was_undone_before = write.undone_at_ms is not None and write.undone_at_ms < at_ms
    return write.called_at_ms <= at_ms and not was_undone_before


def _shares_record(names: set[str], claims: tuple[str, ...]) -> bool:
    """Return whether a call wrote one of these names. For two REST calls, a common service is not enough."""
    written = list_written(claims)
    if _has_record(names) and _has_record(written):
        return _has_record(names & written)
    return bool(names & written)


def _has_record(names: set[str]) -> bool:
    return any(name.startswith(RECORD) for name in names)
