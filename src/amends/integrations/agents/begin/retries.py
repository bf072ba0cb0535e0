"""Whether a resume may become a new try at its task, as when a user presses Retry or a server runs it again.

A task that is still open is resumed. One that was undone cannot be, because its checkpoint shows effects that are gone.
If the framework can go back to before the first undone call, a new task begins there instead. That never happens after
an incomplete rollback, or after one by an operator.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.integrations.agents.conversation.task_state import TaskState
from amends.integrations.agents.state.context import RunContext
from amends.producers import look_up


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
    runtime = run.settings.find_runtime()
    id = run.workflow.id
    if runtime is None or runtime.settings.mode != "enforce" or not run.is_root or run.id_form is None:
        return None
    tasks = run.read_thread(runtime)
    if tasks.find_state(id) is TaskState.ROLLING_BACK:
        look_up(id, within=run.settings.report_within, runtime=runtime)
        tasks.refresh(id)
    if (status := tasks.find(id)) is None:
        return UndoneTask()
    if tasks.find_state(id) is not TaskState.UNDONE:
        return None
    call_ids = frozenset(step.call_id.partition("#")[0] for step in status.steps)
    return UndoneTask(call_ids, tasks.read_events(id).may_have_paused, is_recorded=True)


def find_state(run: RunContext) -> TaskState:
    """Return the state of the task that a run would resume. Blocks."""
    runtime = run.settings.find_runtime()
    if runtime is None:
        return TaskState.UNKNOWN
    tasks = run.read_thread(runtime)
    if run.is_child or runtime.settings.mode != "enforce":  # no index lists it
        tasks.statuses[run.workflow.id] = runtime.ledger.last_status(run.workflow.id)
    return tasks.find_state(run.workflow.id)
