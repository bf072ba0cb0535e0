"""Finds the workflows that wrote a call's record after it, and the failed ones whose value it overwrote."""

from __future__ import annotations

from typing import NamedTuple

from amends.console.rewind.model import LaterUse
from amends.console.rewind.selection import Candidate, read_calls, scan_others
from amends.console.store import PayloadsUnavailableError, Store
from amends.console.views.effects.claims import list_written
from amends.console.views.effects.footprint import Reversal, RunId
from amends.console.views.effects.written_values import list_texts
from amends.processors.model.same_record import created_ids, is_same_record
from amends.processors.model.state.step import Step
from amends.schemas.facts import StepEvent, UndoEvent

_OTHERS_MAX = 2_000
_READ_MAX = 20


class LaterWriters(NamedTuple):
    in_effect: list[LaterUse]  # newest first, and only those that show the value that the undo found, if any does
    rolled_back: list[LaterUse]  # or being rolled back
    failed_before: list[LaterUse]  # failed earlier writers that had not been undone when the call was made
    is_final: bool  # All were found, and none is running or rolled back, so the value that the undo read will stay.
    shows_value: bool = True  # whether one of `in_effect` may have written the value that the undo found


def find_later_writers(store: Store, run: RunId, step: Step) -> LaterWriters:
    """Return the later writers of what a run's step wrote. The run itself can be one."""
    found = LaterWriters([], [], [], is_final=False)
    ledger_events = (each.event for each in store.ledger_entries(run[0]) if each.offset >= run[1])
    events = [
        each for each in ledger_events if isinstance(each, StepEvent | UndoEvent) and each.step_id == step.step_id
    ]
    outputs = (each.output_payload for each in events if isinstance(each, StepEvent))
    created = {name for output in outputs for name in created_ids(step, output)}
    with store.reading_runs() as runs:
        tree = runs.footprints([run])
        rows = [row for row in runs.by_ids([run[0]]) if row.id == run]
        own = next((call for each in tree.values() for call in each.calls if call.number == step.number), None)
        if own is None or not rows:
            return found
        names = list_written(own.claims) | created

        def shares_record(claims: tuple[str, ...]) -> bool:
            return is_same_record(step, names, list_written(claims))

        gaps: list[str] = []
        written_at_ms: dict[LaterUse, int] = {}
        for other in (*read_calls(runs, rows), *scan_others(runs, [Candidate(rows[0], tree, None)], gaps, _OTHERS_MAX)):
            calls = [c for c in other.calls if c != own and c.at_ms >= own.at_ms and shares_record(c.claims)]
            undos = [u for u in other.reversals if u.called_at_ms > own.at_ms and shares_record(u.claims)]
            if undos or any(call.is_settled for call in calls):
                found.rolled_back.append(other.use)
            elif calls:
                written_at_ms[other.use] = max(call.at_ms for call in calls)
            is_other_run = (other.use.workflow_id, other.use.workflow_offset) != run
            earlier = (each for each in other.reversals if _was_in_effect(each, own.at_ms))
            if is_other_run and any(shares_record(each.claims + each.superseded) for each in earlier):
                found.failed_before.append(other.use)
        writers = runs.footprints([(use.workflow_id, use.workflow_offset) for use in written_at_ms]).values()
    # A child that has succeeded is still rolled back if its parent fails.
    may_fail = any(each.is_running or each.is_rolled_back or each.parent for each in writers)
    new_values = _list_new_values(events)
    newest = sorted(written_at_ms, key=written_at_ms.__getitem__, reverse=True)[:_READ_MAX]
    showing = [use for use in newest if _may_have_written(store, use, new_values)]
    is_final = not (gaps or found.rolled_back or may_fail)
    return found._replace(in_effect=showing or newest, is_final=is_final, shows_value=bool(showing))


def _was_in_effect(write: Reversal, at_ms: int) -> bool:
    was_undone_before = write.undone_at_ms is not None and write.undone_at_ms < at_ms
    return write.called_at_ms <= at_ms and not was_undone_before


def _list_new_values(events: list[StepEvent | UndoEvent]) -> set[str]:
    """Return the values that a step's undo last found in place of its call's, as far as they were recorded."""
    for event in reversed(events):
        if isinstance(event, UndoEvent) and event.current:
            return list_texts(event.current) - list_texts(event.expected)
    return set()


def _may_have_written(store: Store, writer: LaterUse, values: set[str]) -> bool:
    """Return False if a workflow's calls show none of the values, as after a colleague's edit or a relative write."""
    try:
        events = [each.event for each in store.ledger_entries(writer.workflow_id) if isinstance(each.event, StepEvent)]
    except PayloadsUnavailableError:
        return True
    payloads = (payload for each in events for payload in (each.input_payload, each.output_payload, each.written))
    return not values or any(values & list_texts(payload) for payload in payloads)
