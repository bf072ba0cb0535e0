"""Reads a run and its descendants as one case, without Kafka.

An operator opens a workflow that has started children, which may have children of their own. This module follows the
links through the runs' footprints, and adds up their amounts and incidents.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from amends.console.store.database import Reader
from amends.console.store.database.schema import IS_PAUSED
from amends.console.store.incident_queries import NEEDS_ATTENTION, read_incident_row
from amends.console.store.rows import Case, CaseAmounts, CaseCall, CaseMember, RunName
from amends.console.store.runs.footprints import RunReader
from amends.console.views.effects.footprint import Call, Footprint, RunId
from amends.console.views.effects.impact import Fate
from amends.console.views.money import Money, add_money
from amends.processors.model.config import PartitionConfig
from amends.processors.transitions.child_side import looked_for_from_ms
from amends.schemas.commands import Phase

MEMBERS_MAX = 5_000
ANCESTORS_MAX = 50
CALLS_LISTED = 3
INCIDENTS_MAX = 50
CACHED_MAX = 50_000
"""How many runs and calls are remembered."""
_RUNS = f"SELECT workflow_id, run, last_offset, started_at_ms, phase, reason, is_vacant, {IS_PAUSED} FROM runs"
_STATES = ("at_risk", "lost", "in_effect", "undone")  # what an operator most needs to see comes first


class _Run(NamedTuple):
    workflow_id: str
    offset: int
    last_offset: int
    started_at_ms: int
    phase: str
    reason: str
    is_vacant: bool
    is_paused: bool

    @property
    def id(self) -> RunId:
        return self.workflow_id, self.offset


class CaseReader:
    """Reads cases from any thread. It remembers footprints, because an open page asks again every two seconds."""

    def __init__(self, config: PartitionConfig) -> None:
        self._config = config
        self._footprints: dict[_Run, Footprint] = {}
        self._size = 0

    def read(self, db: Reader, top: RunId) -> Case:
        """Return the case that begins at a run. It is empty if the run is not known."""
        tree = self._find(db, top)
        if not tree:
            return Case()
        (root,) = tree
        children, gaps = self._add_descendants(db, tree)
        ids = {run.id for run in tree}
        sql = f"SELECT opened_at_ms, id, workflow_id, run FROM incidents t WHERE +t.is_open AND {NEEDS_ATTENTION}"
        found = db.among(f"{sql} AND workflow_id IN", list({name for name, _ in ids}))
        incidents = sorted(row for row in found if (row.workflow_id, row.run) in ids)
        counts = Counter((row.workflow_id, row.run) for row in incidents)
        calls = {run: _list_calls(footprint) for run, footprint in tree.items()}
        members = (_build_member(run, depth, counts[run.id], calls[run]) for depth, run in _walk(root, children))
        return Case(
            ancestors=tuple(self._list_ancestors(db, tree[root]))[::-1],
            members=tuple(members),
            amounts=_add_amounts(call for each in calls.values() for call in each),
            incidents=tuple(read_incident_row(db, row.id) for row in incidents[:INCIDENTS_MAX]),
            incidents_open=len(incidents),
            incomplete=" ".join(gaps),
        )

    def _find(self, db: Reader, run: RunId) -> dict[_Run, Footprint]:
        return self._read_footprints(db, map(_Run._make, db.all(f"{_RUNS} WHERE workflow_id = ? AND run = ?", *run)))

    def _read_footprints(self, db: Reader, runs: Iterable[_Run]) -> dict[_Run, Footprint]:
        if self._size > CACHED_MAX:
            self._footprints = {}
            self._size = 0
        known = self._footprints
        wanted = list(runs)
        new = {run.id: run for run in wanted if run not in known}
        for name, footprint in RunReader(db, self._config).footprints(new).items():
            known[new[name]] = footprint
            self._size += 1 + len(footprint.calls)
        return {run: known[run] for run in wanted if run in known}

    def _add_descendants(self, db: Reader, tree: dict[_Run, Footprint]) -> tuple[dict[RunId, list[_Run]], list[str]]:
        """Add one generation after another. Return the children of each run, and what could not be counted.

        A run belongs to the parent that it names itself, because an announced id may be that of another workflow.
        """
        children: defaultdict[RunId, list[_Run]] = defaultdict(list)
        generation = dict(tree)
        missing = list[str]()
        gaps = list[str]()
        while names := list(dict.fromkeys(name for each in generation.values() for name in each.children)):
            if len(tree) + len(names) > MEMBERS_MAX:
                del names[max(0, MEMBERS_MAX - len(tree)) :]
                gaps = [f"Only the first {MEMBERS_MAX:,} workflows are counted."]
            parents = {run.id for run in generation}
            order = {name: number for number, name in enumerate(names)}
            since_ms = looked_for_from_ms(min(run.started_at_ms for run in generation))
            rows = map(_Run._make, db.among(f"{_RUNS} WHERE +started_at_ms >= {since_ms:d} AND workflow_id IN", names))
            found = self._read_footprints(db, sorted(rows, key=lambda run: (order[run.workflow_id], run.offset)))
            generation = {}
            for run, footprint in found.items():
                if footprint.parent is not None and footprint.parent in parents and run not in tree:
                    generation[run] = tree[run] = footprint
                    children[footprint.parent].append(run)
            # A parent's rollback request leaves a placeholder for a child whose own events are not in the ledger.
            started = {run.workflow_id for run, footprint in generation.items() if footprint.phase is not Phase.NONE}
            placeholders = {run.workflow_id for run in generation} - started
            missing += sorted(order.keys() - {run.workflow_id for run in found} | placeholders)
        if missing:
            others = f" and {len(missing) - 1:,} more" if missing[1:] else ""
            gaps.append(f"The ledger has no events of the child {missing[0]!r}{others} (not started, or expired).")
        return children, gaps

    def _list_ancestors(self, db: Reader, footprint: Footprint) -> Iterator[RunName]:
        parent = footprint.parent
        for _ in range(ANCESTORS_MAX):
            if parent is None:
                return
            yield RunName(*parent)
            parent = next((each.parent for each in self._find(db, parent).values()), None)


def _walk(root: _Run, children: Mapping[RunId, Sequence[_Run]]) -> Iterator[tuple[int, _Run]]:
    """Yield each run with its depth, followed by its descendants."""
    waiting = [(0, root)]
    while waiting:
        depth, run = waiting.pop()
        yield depth, run
        waiting += ((depth + 1, child) for child in reversed(children.get(run.id, ())))


def _list_calls(footprint: Footprint) -> list[CaseCall]:
    return [
        CaseCall(call.tool, _classify(call), call.money) for call in footprint.calls if call.fate is not Fate.NOTHING
    ]


def _classify(call: Call) -> str:
    if call.is_settled:
        return "undone" if call.fate is Fate.UNDONE else "lost"
    return "at_risk" if call.is_at_risk else "in_effect"


def _build_member(run: _Run, depth: int, incidents_open: int, calls: Sequence[CaseCall]) -> CaseMember:
    first = tuple(sorted(calls, key=lambda call: _STATES.index(call.state))[:CALLS_LISTED])
    return CaseMember(
        workflow_id=run.workflow_id,
        workflow_offset=run.offset,
        depth=depth,
        phase=Phase(run.phase),
        reason=run.reason,
        is_vacant=bool(run.is_vacant),
        incidents_open=incidents_open,
        amounts=_add_amounts(calls),
        calls=first,
        calls_omitted=len(calls) - len(first),
        is_paused=bool(run.is_paused),
    )


def _add_amounts(calls: Iterable[CaseCall]) -> CaseAmounts:
    by_state: defaultdict[str, list[Money | None]] = defaultdict(list)
    for call in calls:
        by_state["total"].append(call.amount)
        by_state[call.state].append(call.amount)
    return CaseAmounts(**{state: add_money(amounts) for state, amounts in by_state.items()})
