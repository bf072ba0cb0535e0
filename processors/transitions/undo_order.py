"""Finish an accepted undo that covers several tasks, newest first (`schemas.rules.undo_requests`).

The confirmation of the newest task lists the older ones. Its processor passes the confirmation on to all of them at
once, so each is rolled back before a new message can build on it, and none can expire. Each then holds its undos until
the next newer task reports that its own have ended.

These events are output like any other, so they are written before the event that causes them is checkpointed. A
task's `Progress` only rises, which makes their duplicates and their order harmless.
"""

from __future__ import annotations

from collections.abc import Iterator

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import Header
from amends.processors.model.state.undo_request import Progress, UndoOrder
from amends.processors.transitions import child_side, compensation
from amends.schemas.attributes.undo_requests import NEWER_PROGRESS, NEWER_TASK, OLDER_TASKS, UNDO_REQUEST
from amends.schemas.commands import Phase
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.undo_requests import CONFIRM, OLDER_TASKS_JSON

NAMED_MAX = 10
"""How many of the tasks that wait for it a task's incidents name. They count the others."""

type Notice = tuple[str, Progress | None]
"""Encoded tasks, and the progress to report to the first of them. With None, all of them get the confirmation."""


def note_older_tasks(workflow: Workflow, event: WorkflowEvent) -> None:
    """Keep the tasks that an accepted confirmation lists."""
    listed = event.attributes[OLDER_TASKS]
    order = workflow.header.undo_request.order or UndoOrder()
    tasks = OLDER_TASKS_JSON.decode(listed)
    named = OLDER_TASKS_JSON.encode([each._replace(attributes={}) for each in tasks[:NAMED_MAX]])
    if not tasks or named in order.older:  # a second click must not store a long list again
        return
    if NEWER_TASK not in event.attributes:
        order = order._replace(accepted=(*order.accepted, listed))
    workflow.update_undo_request(order=order._replace(older=(*order.older, named)))


def note_progress(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Keep how far the next newer task's rollback has come."""
    id = event.attributes[NEWER_TASK]
    order = workflow.header.undo_request.order or UndoOrder()
    progress = max(Progress(int(event.attributes[NEWER_PROGRESS])), order.newer.get(id, Progress.UNDOING))
    order = order._replace(newer={**order.newer, id: progress})
    workflow.update_header(fenced_offset=offset)
    workflow.update_undo_request(order=order)
    if progress == Progress.LEFT:
        withhold(workflow, f"a call of the later turn {id!r} stays in effect", offset, at_ms)


def withhold(workflow: Workflow, why: str, offset: int, at_ms: int) -> None:
    """Hand the workflow's undos to an operator, because later work may rely on its calls."""
    workflow.update_undo_request(withheld_for=truncate_text(why))
    compensation.advance_all_steps(workflow, offset, at_ms)


def list_notices(workflow: Workflow) -> list[Notice]:
    """Return what the older tasks must have been told by now."""
    order = workflow.header.undo_request.order
    if order is None:
        return []
    notices: list[Notice] = [(listed, None) for listed in order.accepted]
    if order.older and (progress := _find_progress(workflow, order)):
        notices += [(listed, progress) for listed in order.older]
    return notices


def _find_progress(workflow: Workflow, order: UndoOrder) -> Progress:
    header = workflow.header
    if order.is_held:
        return order.awaited
    if header.phase is Phase.TURNED:
        return Progress.STALLED if child_side.waits_for_operator(workflow) else Progress.UNDOING
    is_undecided = header.undo_request.withheld_for and not any(
        step.undo for step in workflow.steps
    )  # no operator has seen it
    return Progress.LEFT if is_undecided or header.phase is Phase.CLOSED_WITH_LOSS else Progress.UNDONE


def build_events(header: Header, notice: Notice, now_ms: int) -> Iterator[WorkflowEvent]:
    """Yield the events that give a notice to its tasks."""
    listed, progress = notice
    tasks = OLDER_TASKS_JSON.decode(listed)
    newer = header.workflow_id
    for number, task in enumerate(tasks[:1] if progress else tasks, start=1):
        attributes = {NEWER_TASK: newer, NEWER_PROGRESS: str(progress or Progress.UNDOING)}
        if progress is None:
            older = OLDER_TASKS_JSON.encode(tasks[number : number + NAMED_MAX])
            attributes |= {**task.attributes, UNDO_REQUEST: CONFIRM, OLDER_TASKS: older}
        yield WorkflowEvent(
            task.workflow_id,
            0,
            WorkflowStatus.HEARTBEAT,
            writer=Party.PARENT,
            by=header.undo_request.undone_by,
            reason=header.undo_request.objection,
            workflow_offset=task.workflow_offset,
            timestamp_ms=now_ms,
            attributes=attributes,
        )
        newer = task.workflow_id


def describe_older_tasks(header: Header) -> Iterator[str]:
    """Yield the lines that tell an operator which tasks wait for this one."""
    for listed in header.undo_request.order.older if header.undo_request.order else ():
        tasks = OLDER_TASKS_JSON.decode(listed)
        yield f"The same request then undoes earlier tries or turns ({tasks[0].number} in all), beginning with:"
        yield from (f"- {task.workflow_id}: {task.tools}" for task in tasks)
