"""Replays the runs of a bulk rollback and their descendants, where there is no read model. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from amends.console.decisions.planning.context import Context
from amends.console.views.effects.footprint import Footprint, RunId, RunTree, build_footprint, walk_trees
from amends.console.views.row_counts import read_row_claims, read_row_counts
from amends.schemas.facts import StepEvent, WorkflowEvent, WorkflowStatus


def replay_trees(roots: Iterable[RunId], context: Context) -> dict[RunId, RunTree]:
    """Return those runs that can be replayed, each with its descendants."""

    def read(runs: Iterable[RunId]) -> dict[RunId, Footprint]:
        return {run: footprint for run in runs if (footprint := _replay_footprint(run, context)) is not None}

    def read_children(names: set[str]) -> dict[RunId, Footprint]:
        context.state.prefetch(names)
        return read((name, offset) for name in names for offset in _list_starts(name, context))

    return walk_trees(read(roots), read_children)


def _list_starts(workflow_id: str, context: Context) -> list[int]:
    return [
        entry.offset
        for entry in context.state.entries(workflow_id)
        if isinstance(event := entry.event, WorkflowEvent)
        and event.status is WorkflowStatus.STARTED
        and event.workflow_offset < 0
    ]


def _replay_footprint(run: RunId, context: Context) -> Footprint | None:
    history = context.history(*run)
    resources = defaultdict[str, dict[str, str]](dict)
    tables = {}
    claims = {}
    for entry in history.entries:
        if isinstance(event := entry.event, StepEvent):
            resources[event.step_id] |= event.external_resource_ids
            if rows := read_row_counts(event):
                claims[event.step_id] = read_row_claims(event)
                tables[event.step_id] = rows
    workflow = history.workflow
    return None if workflow is None else build_footprint(workflow, lambda step: step.amount, resources, tables, claims)
