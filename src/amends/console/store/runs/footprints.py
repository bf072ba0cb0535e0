"""Selects runs and reads their footprints in batches, without reading the ledger.

An operator previews a bulk rollback, which may concern thousands of runs. Fetching their events would be slow, so a
closed run's footprint comes from its summary, and any other from the copies of its records.
"""

# ruff: noqa: S608 - SQL is composed only of constants; values are always parameters

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from msgspec import json

from amends.console.store.database import Reader, sort_key
from amends.console.store.events import apply_rows, read_rows, start_replay
from amends.console.store.paging import Where
from amends.console.store.runs.tracker import RunTracker
from amends.console.views.effects.footprint import Footprint, RunId, RunTree, walk_trees
from amends.console.views.replay import StoredRecord
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.config import PartitionConfig
from amends.processors.model.state.base import truncate_text
from amends.schemas.commands import Phase
from amends.schemas.facts import LedgerEvent

_DECODER = json.Decoder(Footprint)
_COLUMNS = (
    "t.workflow_id, t.run, t.part, t.last_offset, t.agent, t.tenant, t.started_at_ms, t.sort, "
    "coalesce((SELECT min(value) FROM terms r INDEXED BY terms_by_run WHERE r.sort = t.sort AND kind = 'release'), '')"
)
_HAS_TERM = "EXISTS (SELECT 1 FROM terms WHERE kind = ? AND value = ? AND sort = t.sort)"
_IS_LISTED = f"+t.phase != '{Phase.NONE.value}'"


class RunRow(NamedTuple):
    """A run as the table `runs` lists it."""

    workflow_id: str
    offset: int
    partition: int
    last_offset: int
    agent: str
    tenant: str
    started_at_ms: int
    sort: bytes
    release: str

    @property
    def id(self) -> RunId:
        return self.workflow_id, self.offset


class RunReader:
    """Reads runs from one consistent state of the database. `terms` are an agent, tenant, tool or release by kind."""

    def __init__(self, db: Reader, config: PartitionConfig) -> None:
        self._db = db
        self._config = config

    def select(
        self, terms: Mapping[str, str], since_ms: int, before_ms: int | None, limit: int, changed_since_ms: int = 0
    ) -> list[RunRow]:
        """Return the newest runs that have all the terms and started in a period."""
        table, sort, where = _match(terms, since_ms)
        where.add(f"{_IS_LISTED} AND t.updated_at_ms >= ?", changed_since_ms)
        if before_ms is not None:
            where.add(f"{sort} < ?", sort_key(before_ms))
        return self._read_rows(f"{table} WHERE {where} ORDER BY {sort} DESC LIMIT ?", *where.parameters, limit)

    def _read_rows(self, source: str, *parameters: object) -> list[RunRow]:
        return [RunRow(*row) for row in self._db.each(f"SELECT {_COLUMNS} FROM {source}", *parameters)]

    def count_evicted(self, terms: Mapping[str, str], since_ms: int) -> int:
        """Return how many successful runs have all the terms, started since a time, and have no status record."""
        table, _, where = _match(terms, since_ms)
        has_status = (
            "SELECT 1 FROM statuses s WHERE s.workflow_id = t.workflow_id AND s.started_at_ms = t.started_at_ms"
        )
        where.add(f"+t.phase = ? AND NOT EXISTS ({has_status})", Phase.SUCCEEDED.value)
        return int(self._db.one(f"SELECT count(*) FROM {table} WHERE {where}", *where.parameters))

    def has_terms(self, run: RunRow, terms: Mapping[str, str]) -> bool:
        sql = "SELECT 1 FROM terms WHERE kind = ? AND value = ? AND sort = ?"
        return all(self._db.one(sql, kind, truncate_text(value), run.sort) for kind, value in terms.items())

    def by_ids(self, workflow_ids: Iterable[str]) -> list[RunRow]:
        """Return all runs of these ids."""
        sql = f"SELECT {_COLUMNS} FROM runs t WHERE {_IS_LISTED} AND t.workflow_id IN"
        return [RunRow(*row) for row in self._db.among(sql, sorted(set(workflow_ids)))]

    def by_touches(self, digests: Iterable[str]) -> Iterable[tuple[RunRow, int]]:
        """Yield the runs that declare one of these resources, each with the time of its last event."""
        sql = (
            f"SELECT {_COLUMNS}, t.updated_at_ms FROM terms d CROSS JOIN runs t ON t.sort = d.sort "
            "WHERE d.kind = 'touches' AND d.value IN"
        )
        return ((RunRow(*row), updated_at_ms) for *row, updated_at_ms in self._db.among(sql, sorted(set(digests))))

    def open_and_quiet(self, since_ms: int, limit: int) -> list[RunRow]:
        """Return the open runs that have had no record since a time."""
        return self._read_rows(
            "runs t INDEXED BY runs_open WHERE is_open AND updated_at_ms < ? LIMIT ?", since_ms, limit
        )

    def changed_after(self, offsets: Mapping[int, int]) -> list[RunRow]:
        """Return the runs that have a record at or after an offset, given by partition."""
        rows = []
        for partition, end in self.ledger_ends().items():
            if (offset := offsets.get(partition, 0)) < end:
                for index, is_open in (("runs_by_position", "NOT is_open"), ("runs_open", "is_open")):
                    where = f"WHERE {is_open} AND part = ? AND last_offset >= ?"
                    rows += self._read_rows(f"runs t INDEXED BY {index} {where}", partition, offset)
        return rows

    def footprints(self, runs: Collection[RunId]) -> dict[RunId, Footprint]:
        """Return the footprints of those runs that have one, from summaries, or else from the copies of records."""
        wanted = set(runs)
        found = dict[RunId, Footprint]()
        sql = "SELECT workflow_id, run, footprint FROM summaries WHERE workflow_id IN"
        for workflow_id, offset, packed in self._db.among(sql, sorted({name for name, _ in wanted})):
            if (workflow_id, offset) in wanted:
                wanted.remove((workflow_id, offset))
                if packed:
                    found[workflow_id, offset] = _DECODER.decode(packed)
        for workflow_id in {name for name, _ in wanted}:
            found |= {run: footprint for run, footprint in self._replay(workflow_id).items() if run in wanted}
        return found

    def _replay(self, workflow_id: str) -> dict[RunId, Footprint]:
        trackers: dict[int, RunTracker] = {}

        def visit(record: StoredRecord, event: LedgerEvent | None, workflow: Workflow | None) -> None:
            if workflow is not None:
                if (run := workflow.header.started_offset) not in trackers:
                    trackers[run] = RunTracker(0, run, is_stored=True)
                trackers[run].note(record.offset, record.appended_at_ms, None, event)

        replay = apply_rows(start_replay(self._db, workflow_id, self._config), read_rows(self._db, workflow_id), visit)
        runs = ((run, tracker, replay.find_run(run)) for run, tracker in trackers.items())
        return {(workflow_id, run): each.build_footprint(replay, found) for run, each, found in runs if found}

    def trees(self, roots: Mapping[RunId, Footprint]) -> dict[RunId, RunTree]:
        """Return each run with its descendants. A child that has no run in the database is missing."""
        return walk_trees(roots, lambda names: self.footprints([row.id for row in self.by_ids(names)]))

    def open_incidents(self, workflow_ids: Iterable[str]) -> Mapping[RunId, list[tuple[str, str, bool]]]:
        """Return the id and kind of each open incident, and whether it concerns a step."""
        found: defaultdict[RunId, list[tuple[str, str, bool]]] = defaultdict(list)
        sql = "SELECT id, workflow_id, run, kind, step_id FROM incidents WHERE +is_open AND workflow_id IN"
        for row in sorted(self._db.among(sql, sorted(set(workflow_ids)))):
            found[row.workflow_id, row.run].append((row.id, row.kind, row.step_id is not None))
        return found

    def ledger_ends(self) -> dict[int, int]:
        """Return the next offset to read in each partition of the ledger."""
        return dict(self._db.all("SELECT part, next FROM positions WHERE topic = ?", self._config.topics.ledger))


def _match(terms: Mapping[str, str], since_ms: int) -> tuple[str, str, Where]:
    """Return the tables, the sort column and the conditions for runs `t`. The first term's index is used."""
    pairs = [(kind, truncate_text(value)) for kind, value in terms.items()]
    where = Where()
    table = "runs t"
    sort = "t.sort"
    if pairs:
        table = "terms d CROSS JOIN runs t ON t.sort = d.sort"
        sort = "d.sort"
        where.add("d.kind = ? AND d.value = ?", *pairs[0])
    for pair in pairs[1:]:
        where.add(_HAS_TERM, *pair)
    where.add(f"{sort} >= ?", sort_key(since_ms))
    return table, sort, where
