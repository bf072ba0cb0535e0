"""Adds to the runs that a search has found what became of their calls. This never needs Kafka."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import starmap

from amends.console.store.database import Reader
from amends.console.store.rows import WorkflowRow
from amends.console.store.runs.footprints import RunReader
from amends.console.store.runs.search_terms import matches
from amends.console.store.workflow_queries import list_calls
from amends.console.views.call_outcomes import CallOutcome, describe_outcome
from amends.console.views.run_detail import CallSummary
from amends.processors.model.config import PartitionConfig
from amends.schemas.commands import Phase

CALLS_MAX = 20
STEPS_READ_MAX = 1_000
"""For one page. A run without a summary is replayed, which takes up to a millisecond for each step."""


def add_outcomes(db: Reader, config: PartitionConfig, rows: Iterable[WorkflowRow], text: str) -> Iterator[WorkflowRow]:
    """Yield the runs of a page, with their calls until too many steps have been read."""
    steps_read = 0
    for row in rows:
        yield _with_calls(db, config, row, text) if steps_read < STEPS_READ_MAX else row
        steps_read += row.steps


def _with_calls(db: Reader, config: PartitionConfig, row: WorkflowRow, text: str) -> WorkflowRow:
    """Return a run with its calls. Of too many, those whose records match `text` come first."""
    run = row.workflow_id, row.workflow_offset
    states = dict(db.all("SELECT step_id, state FROM steps WHERE workflow_id = ? AND run = ?", *run))
    sql = "SELECT step_id FROM incidents WHERE workflow_id = ? AND run = ? AND +is_open"
    with_incidents = {step_id for (step_id,) in db.all(sql, *run)}
    footprints = RunReader(db, config).footprints([run]).values()
    residues = {call.number: call.residue for each in footprints for call in each.calls}
    # A child's calls are in its own run, and its parent does not learn of its failure.
    calls = [each for each in enumerate(list_calls(db, config, *run)) if not each[1].step_id.startswith("child/")]
    if len(calls) > CALLS_MAX:
        calls.sort(key=lambda pair: not any(matches(text, each) for _, each in pair[1].resources))

    def describe(number: int, call: CallSummary) -> CallOutcome:
        outcome = describe_outcome(
            call,
            states.get(call.step_id, ""),
            has_incident=call.step_id in with_incidents,
            is_running=row.phase in (Phase.RUNNING, Phase.FINISHING),
        )
        if residue := residues.get(number):
            outcome += f". What remains: {residue}"
        return CallOutcome(call.tool, outcome, call.amount, tuple(dict.fromkeys(each for _, each in call.resources)))

    return replace(row, calls=tuple(starmap(describe, calls[:CALLS_MAX])))
