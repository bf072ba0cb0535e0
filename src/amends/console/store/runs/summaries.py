"""Packs and reads the summary of a closed run.

A run closes without having needed an operator, and the ledger writer replaces the copies of its records with a summary.
The summary has the records' offsets, so that they can be fetched again, and enough about each call for a page to work
without Kafka.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import astuple
from itertools import accumulate, pairwise
from typing import NamedTuple

from msgspec import json

from amends.console.store.database import Reader
from amends.console.store.rows import CallSummary
from amends.console.views.money import parse_money
from amends.console.views.row_counts import RowCounts

SELECT_ARCHIVED = "SELECT workflow_id, run, part, offsets FROM summaries"


class StoredSummary(NamedTuple):
    """A row of `summaries`. The last three fields are JSON."""

    workflow_id: str
    run: int
    partition: int
    offsets: str
    calls: str
    footprint: str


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


def pack_calls(calls: Iterable[CallSummary]) -> str:
    """Return the value of `summaries.calls`. Releases read each call by position, so keep this order."""
    return json.encode(
        [
            [
                call.step_id,
                call.tool,
                call.status,
                call.undo_state,
                call.started_at_ms,
                call.amount and (str(call.amount.amount), call.amount.currency),
                dict(call.resources),
                [*map(astuple, call.tables)],
            ]
            for call in calls
        ]
    ).decode()


def parse_calls(packed: str) -> tuple[CallSummary, ...]:
    return tuple(
        CallSummary(
            step_id=step_id,
            tool=tool,
            status=status,
            undo_state=undo_state,
            started_at_ms=at_ms,
            amount=amount and parse_money(*amount),
            resources=tuple(resources.items()),
            tables=tuple(RowCounts(*each) for each in tables),
        )
        for step_id, tool, status, undo_state, at_ms, amount, resources, tables in json.decode(packed)
    )
