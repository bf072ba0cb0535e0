"""Where the runner reads its members: in the console's read model, or else by replaying their records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from amends.console.actions.interfaces import State
from amends.console.actions.stored import StoredState
from amends.console.decisions.planning.bulk_rollback import replay_trees
from amends.console.decisions.planning.context import Context
from amends.console.rewind.progress import OpenIncident
from amends.console.rewind.selection import SCANNED_MAX, read_calls
from amends.console.store import Store
from amends.console.views.effects.footprint import RunId, RunTree, list_calls, with_undone_claims
from amends.console.views.effects.impact import Fate
from amends.console.views.effects.order import OtherRollbacks

_CHECK = "Check the records after the rollback: "


class Changes(NamedTuple):
    """What is cheap to read about runs. A run's mark changes with each of its events."""

    marks: Mapping[RunId, int]
    incidents: Mapping[RunId, list[OpenIncident]]


class Runs:
    """Replays each run that is asked for, which keeps `amends contain` quick without a console."""

    store: Store | None = None
    """Only a read model shows what other workflows have done."""

    def __init__(self, state: State) -> None:
        self.state = state

    def read_trees(self, roots: Iterable[RunId]) -> dict[RunId, RunTree]:
        """Return those runs that are known, each with its descendants."""
        return replay_trees(roots, Context(self.state, "", 0))

    def warn(self, run: RunId) -> str:
        """Return a warning if a run's undos can bring back a failed workflow's value, or may have done so."""
        tree = with_undone_claims(self.read_trees([run]).get(run, {}))
        calls = [call for _, call in list_calls(tree) if not call.is_settled or call.fate is Fate.UNDONE]
        rollbacks = OtherRollbacks([calls])
        if not rollbacks.has_restores:
            return ""
        if self.store is None:
            return f"{_CHECK}only a console can tell whether it restores a failed workflow's value."
        times = [call.at_ms for call in calls]
        with self.store.reading_runs() as runs:
            rows = runs.select({}, 0, max(times) + 1, SCANNED_MAX, changed_since_ms=min(times))
            for other in read_calls(runs, [row for row in rows if row.id not in tree]):
                kept = [each for each in other.reversals if each.superseded]
                rollbacks.add(other.use.workflow_id, kept, is_awaited=False)
        failed = rollbacks.found.get(0)  # by position, and this run is the only one
        return f"{_CHECK}they may again hold a value of the failed workflow {failed}." if failed else ""

    def read_changes(self, names: Collection[str]) -> Changes:
        """Return the marks and the open incidents of the workflows with these ids."""
        self.state.poll()
        incidents = defaultdict[RunId, list[OpenIncident]](list)
        for each in self.state.open_incidents():
            incidents[each.workflow_id, each.workflow_offset].append((each.incident_id, each.kind, bool(each.step_id)))
        statuses = filter(None, map(self.state.status, names))
        return Changes({(each.workflow_id, each.workflow_offset): each.folded_to for each in statuses}, incidents)


class StoredRuns(Runs):
    """Reads the runs from the console's read model, without a replay."""

    store: Store

    def __init__(self, store: Store) -> None:
        super().__init__(StoredState(store))
        self.store = store

    def read_trees(self, roots: Iterable[RunId]) -> dict[RunId, RunTree]:
        with self.store.reading_runs() as runs:
            return runs.trees(runs.footprints(list(roots)))

    def read_changes(self, names: Collection[str]) -> Changes:
        with self.store.reading_runs() as runs:
            return Changes({row.id: row.last_offset for row in runs.by_ids(names)}, runs.open_incidents(names))
