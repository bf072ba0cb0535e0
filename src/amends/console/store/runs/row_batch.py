"""Collects the rows that one transaction changes.

After a batch of ledger records, each changed run's tracker adds its rows here. The ledger writer then writes each table
with a few statements, instead of a few for each run.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from amends.console.store.audit.entries import ResultEntry
from amends.console.store.audit.results import Settlement
from amends.console.store.audit.tables import store_results, store_settlements
from amends.console.store.database import Transaction, replacing
from amends.console.store.events import EventRow
from amends.console.store.lost_effects import EffectChanges
from amends.console.store.runs.step_rows import StoredStep
from amends.console.store.runs.summaries import StoredSummary
from amends.schemas.commands import Phase

Row = tuple[object, ...]
_PROGRESS = "last_offset, updated_at_ms, steps, tools, reason"
_MOVE_RUN = replacing("sort", _PROGRESS)
_MOVE_PAUSE = replacing("workflow_id, run", "last_offset")
_REPLACE_RUN = replacing(
    "workflow_id, run", f"sort, phase, is_open, is_vacant, agent, tenant, started_at_ms, {_PROGRESS}"
)
_REPLACE_STEP = replacing(
    "workflow_id, run, step_id",
    "tool, lane, tenant, amount, currency, at_risk, state, since_ms, retry_at_ms, closes_at_ms, error",
)
_OF_RUN = "WHERE workflow_id = ? AND run = ?"


class StoredRun(NamedTuple):
    """A row of `runs`. The defaults describe a run whose start the console has not seen."""

    sort: bytes
    workflow_id: str
    run: int
    partition: int
    last_offset: int = 0
    phase: str = Phase.NONE.value
    is_open: bool = False
    is_vacant: bool = False
    agent: str = ""
    tenant: str = ""
    started_at_ms: int = 0
    updated_at_ms: int = 0
    steps: int = 0
    tools: str = "[]"  # the first few, as JSON
    reason: str = ""


@dataclass(slots=True)
class RowBatch:
    """The changes to the tables of workflow runs."""

    events: list[EventRow] = field(default_factory=list)
    new_runs: list[StoredRun] = field(default_factory=list)
    changed_runs: list[StoredRun] = field(default_factory=list)
    moved_runs: list[StoredRun] = field(default_factory=list)  # only their progress has changed
    paused_runs: list[Row] = field(default_factory=list)
    new_terms: list[Row] = field(default_factory=list)  # certainly not stored yet
    terms: list[Row] = field(default_factory=list)
    without_steps: list[tuple[str, int]] = field(default_factory=list)
    deleted_steps: list[tuple[str, int, str]] = field(default_factory=list)
    steps: list[StoredStep] = field(default_factory=list)
    without_copies: list[tuple[str, int]] = field(default_factory=list)
    summaries: list[StoredSummary] = field(default_factory=list)
    effects: EffectChanges = field(default_factory=EffectChanges)
    results: list[ResultEntry] = field(default_factory=list)
    settlements: list[Settlement] = field(default_factory=list)

    def write(self, db: Transaction) -> None:
        db.many(f"DELETE FROM events {_OF_RUN}", self.without_copies)  # noqa: S608
        db.insert("events", self.events)
        db.insert("summaries", self.summaries)
        db.insert("runs", self.new_runs)
        db.insert("runs", self.changed_runs, _REPLACE_RUN)
        db.insert("runs", self.moved_runs, _MOVE_RUN)  # this spares most indexes
        db.insert("paused_runs", self.paused_runs, _MOVE_PAUSE)
        db.insert("terms", self.new_terms)
        db.insert("terms", self.terms, "ON CONFLICT DO NOTHING")
        db.many(f"DELETE FROM steps {_OF_RUN}", self.without_steps)  # noqa: S608
        db.many(f"DELETE FROM steps {_OF_RUN} AND step_id = ?", self.deleted_steps)  # noqa: S608
        db.insert("steps", self.steps, _REPLACE_STEP)
        self.effects.write(db)
        store_results(db, self.results)
        store_settlements(db, self.settlements)
