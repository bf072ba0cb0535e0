"""The summary that replaces the copies of a run's records once the run is closed and needs no operator."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

from msgspec import json

from amends.console.store.database import Reader
from amends.console.store.rows import CallSummary
from amends.console.views.money import Money
from amends.console.views.row_counts import RowCounts
from amends.processors.model.state import Step
from amends.processors.model.step_queries import call_status

SELECT_ARCHIVED = "SELECT workflow_id, run, part, offsets FROM summaries"


class ArchivedRun(NamedTuple):
    """A run whose records are only in Kafka. This is a row of `SELECT_ARCHIVED`."""

    workflow_id: str
    run: int
    partition: int
    packed_offsets: str

    def contexts(self) -> dict[int, str | None]:
        """Return the offsets of its records, each with the `context` that its copy had."""
        distances, contexts = json.decode(self.packed_offsets)
        return dict.fromkeys(accumulate(distances)) | dict(contexts)


def list_archived(db: Reader, workflow_id: str) -> list[ArchivedRun]:
    """Return the archived runs of a workflow id, oldest first."""
    return [ArchivedRun(*row) for row in db.each(f"{SELECT_ARCHIVED} WHERE workflow_id = ? ORDER BY run", workflow_id)]


def pack_offsets(offsets: Sequence[int], contexts: Mapping[int, str]) -> str:
    distances = [offsets[0], *(later - earlier for earlier, later in pairwise(offsets))]
    return json.encode([distances, list(contexts.items())]).decode()


def summarize_call(
    step: Step, amount: Money | None, resources: Mapping[str, str] | None, tables: Sequence[RowCounts]
) -> list[Any]:
    """Return a call in the form in which `summaries.calls` lists it, as JSON."""
    return [
        step.step_id,
        step.tool_name,
        call_status(step),
        "" if step.undo is None else step.undo.state,
        step.first_at_ms,
        amount and (str(amount.amount), amount.currency),
        resources or {},
        tables and [(each.table, each.inserted, each.updated, each.deleted) for each in tables],
    ]


def pack_calls(calls: Sequence[list[Any]]) -> str:
    return json.encode(calls).decode()


def parse_calls(packed: str) -> tuple[CallSummary, ...]:
    return tuple(
        CallSummary(
            *(step_id, tool, status, undo_state, at_ms),
            amount=amount and Money(Decimal(amount[0]), amount[1]),
            resources=tuple(resources.items()),
            tables=tuple(RowCounts(*each) for each in tables),
        )
        for step_id, tool, status, undo_state, at_ms, amount, resources, tables in json.decode(packed)
    )
