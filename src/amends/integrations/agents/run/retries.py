"""Whether a resume may become a new try at its task, as when a user presses Retry or a server runs it again.

A task that is still open is resumed. One that was undone cannot be, because its checkpoint shows effects that are gone.
If the framework can go back to before the first undone call, a new task begins there instead. That never happens after
an incomplete rollback, or after one by an operator.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.integrations.agents.conversation.differences import is_clean_failure
from amends.integrations.agents.run.context import RunContext
from amends.producers import look_up
from amends.producers.extension import TaskLookup
from amends.producers.extension.model import TURNED_PHASES, HistoryGone, Ledger, is_rollback_over
from amends.schemas.commands import WorkflowEcho
from amends.schemas.facts import PAUSED


class UndoneTask(NamedTuple):
    """A task that can be tried again.

    Attributes:
        call_ids: The tool-call ids of its calls, which the new try must not show as done. "" stands for any other call.
        has_paused: Whether it may have paused, so that the resume could be a late approval instead of a retry.
        is_recorded: False if amends knows no such task. It never started, or it ended too long ago to tell how.
    """

    call_ids: frozenset[str] = frozenset()
    has_paused: bool = False
    is_recorded: bool = False


def find_undone(run: RunContext) -> UndoneTask | None:
    """See `Run.find_undone`. Blocks."""
    runtime = run.find_runtime()
    id = run.workflow.id
    if runtime is None or runtime.settings.mode != "enforce" or not run.is_root or run.id_form is None:
        return None
    lookup = TaskLookup(runtime.ledger, runtime.settings.standing_within_ms)
    status = lookup.find(id, run.id_form.key)
    if status is not None and status.phase in TURNED_PHASES and not is_rollback_over(status):
        look_up(id, within=run.settings.report_within, runtime=runtime)
        status = lookup.find(id, run.id_form.key)
    if status is None:
        return UndoneTask()
    if not is_clean_failure(status):
        return None
    call_ids = frozenset(step.call_id.partition("#")[0] for step in status.steps)
    return UndoneTask(call_ids, _has_paused(runtime.ledger, status), is_recorded=True)


def _has_paused(ledger: Ledger, task: WorkflowEcho) -> bool:
    try:
        history = ledger.history(task.workflow_id, task.workflow_offset, task.folded_to)
    except HistoryGone:
        return True
    return any(PAUSED in event.attributes for _, event in history)
