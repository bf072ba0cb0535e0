"""Finds the workflow that a person means by the start of its id, or by `--last`.

A prefix counts only where a person reads the whole id before anything is written. A script that names the unknown
workflow "order-1" must go on failing, and must neither show nor undo "order-12".
"""

from __future__ import annotations

import sys
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NOT_FOUND, USAGE, Stop
from amends.console.cli.output import format_timestamp, show_note
from amends.console.client.interface import Backend
from amends.console.client.rollback import find_rollback_target
from amends.console.decisions.rollback import RollbackTarget
from amends.console.store.filters import WorkflowQuery
from amends.console.views.read_model import WorkflowFilter

CANDIDATES_SHOWN_MAX = 10
RUNS_MAX = 1_000
PREFIX_HELP = "At a terminal, without --yes or --json, a unique prefix is enough."
WHOLE_ID_ADVICE = "With --yes, --json or no terminal, give the whole id"

WorkflowId = Annotated[str, typer.Argument(metavar="WORKFLOW", help=f"The workflow's id. {PREFIX_HELP}")]


def accepts_prefix(*, yes: bool, as_json: bool) -> bool:
    """Return whether a person will read the whole id before the command has an effect."""
    return not (yes or as_json) and sys.stdin is not None and sys.stdin.isatty()


def complete_id(backend: Backend, prefix: str) -> str | None:
    """Return the only workflow id that starts with `prefix`, or None if none does. Raises Stop if several do."""
    if not prefix.strip():
        return None
    runs = backend.find_runs(WorkflowQuery(id_prefix=prefix), RUNS_MAX)
    found = list(dict.fromkeys(row.workflow_id for row in runs.rows))
    if prefix in found:
        return prefix
    if len(found) > 1 or runs.total is None:
        shown = ", ".join(found[:CANDIDATES_SHOWN_MAX]) + (", ..." if len(found) > CANDIDATES_SHOWN_MAX else "")
        count = "too many" if runs.total is None else len(found)
        raise Stop(f"{prefix!r} is not a whole id, and matches {count} workflows: {shown}. Give a longer id", USAGE)
    if found:
        show_note(f"No workflow has the id {prefix!r}. Using {found[0]!r}, the only id that starts with it.")
    return found[0] if found else None


def find_named_target(backend: Backend, given: str, *, by_prefix: bool) -> RollbackTarget:
    """Return the latest run of the workflow with this id or, if there is none, with this prefix. Raises Stop."""
    try:
        return find_rollback_target(backend, given)
    except Stop as stop:
        if stop.code != NOT_FOUND:
            raise
        if not by_prefix:
            raise Stop(f"{stop.message}. {WHOLE_ID_ADVICE}", NOT_FOUND) from None
        if (whole := complete_id(backend, given)) is None:
            raise
    return find_rollback_target(backend, whole)


def expand_id(backend: Backend, given: str, *, by_prefix: bool) -> str:
    """Return the id that `given` stands for. An unknown id is returned as it is."""
    if not by_prefix or backend.workflow_status(given) is not None:
        return given
    return complete_id(backend, given) or given


def find_last_target(backend: Backend, agent: str | None) -> RollbackTarget:
    """Return the run that started last, apart from children, which go with their parents. Raises Stop.

    A run that has already been rolled back still counts, so repeating the command does not reach an earlier one.
    """
    statuses = backend.find_workflows(WorkflowFilter(agent=agent), RUNS_MAX).rows
    since_ms = next((row.started_at_ms for row in statuses if not row.parent_workflow_id), None)
    # An evicted workflow has no status record, and may have started later than every workflow that has one.
    runs = backend.find_runs(WorkflowQuery(agent=agent, started_since_ms=since_ms), RUNS_MAX)
    for row in runs.rows:
        target = find_rollback_target(backend, row.workflow_id)
        if target.parent is None and target.workflow_offset == row.workflow_offset:
            if backend.is_stale:
                raise Stop("the last workflow is not known while the console's data is out of date: give its id")
            started = f"started at {format_timestamp(row.started_at_ms)} UTC by {row.agent or 'an unnamed agent'}"
            show_note(f"The last workflow is {row.workflow_id!r}, {started}.")
            return target
    of_agent = "" if agent is None else f" of the agent {agent!r}"
    raise Stop(f"found no workflow{of_agent} on {backend.ledger_topic} that is not a child of another", NOT_FOUND)
