"""Close pairs of calls that cancel out, such as taking a slot and giving it back.

Undone one by one, the later call's undo would bring the effect back, and the earlier one's could then stop at another
writer's change. A producer names each such call's change (`data_flow.name_change`). Only calls that have both succeeded
when a rollback marks them are paired, and only if no call or child between them may have written their record.
"""

from __future__ import annotations

from collections import defaultdict

from amends.processors.aggregate.agent_undo import UndoneSpan, can_be_closed, close_step
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import UNDO_NOTHING
from amends.schemas.rules.data_flow import BACKWARD, CREATES, DELETES, FORWARD, UNKNOWN_ID

_OPPOSITE = {FORWARD: BACKWARD, BACKWARD: FORWARD}


def close_opposite_calls(workflow: WorkflowView, offset: int, at_ms: int) -> None:
    """Close each marked step that the next marked step on its resources has taken back, and that step too."""
    unpaired: defaultdict[str, list[Step]] = defaultdict(list)  # by resource, oldest first
    marked = [workflow.steps[number] for _, number in workflow.order if number in workflow.outstanding]
    named = [step for step in marked if step.flow and step.flow.makes and step.flow.makes[0][:2] in _OPPOSITE]
    if DELETES in [step.flow.makes[0][:2] for step in marked if step.flow and step.flow.makes]:
        _close_lifetimes(workflow, marked, offset, at_ms)
    for step in marked if named else ():
        latest = (unpaired[name][-1] for name in (*_list_resources(step), UNKNOWN_ID) if unpaired[name])
        first = max(latest, key=lambda each: each.first_offset, default=None)
        change = _read_change(workflow, step)
        if first and change and _read_change(workflow, first) == _OPPOSITE[change[:2]] + change[2:]:
            span = UndoneSpan(offset + 1, NOWHERE, state=UNDO_NOTHING)
            for each, other in ((first, step), (step, first)):
                workflow.put(close_step(each, span, f"it cancels out with step {other.step_id}", at_ms))
            for name in _list_resources(first):
                unpaired[name].remove(first)
        else:
            for name in _list_resources(step):
                unpaired[name].append(step)


def _close_lifetimes(workflow: WorkflowView, marked: list[Step], offset: int, at_ms: int) -> None:
    """Close all calls on an object that marked steps have created and deleted. The agent saw nobody else use it."""
    lives: dict[str, list[Step]] = {}
    span = UndoneSpan(offset + 1, NOWHERE, state=UNDO_NOTHING)
    for step in marked:
        change = step.flow.makes[0] if step.flow and step.flow.makes else ""
        stage = change[:2]
        name = change[2:]
        if stage == CREATES and name:
            lives[name] = []
        if name not in lives or not can_be_closed(workflow, step):
            continue
        lives[name].append(step)
        if stage == DELETES:
            for each in lives.pop(name):
                workflow.put(
                    close_step(each, span, f"the workflow has deleted its object in step {step.step_id}", at_ms)
                )


def _list_resources(step: Step) -> tuple[str, ...]:
    return (UNKNOWN_ID,) if step.flow is None else step.flow.touches


def _read_change(workflow: WorkflowView, step: Step) -> str:
    """Return a step's change if it has one, and has succeeded at its only attempt. Otherwise return ""."""
    change = step.flow.makes[0] if step.flow and step.flow.makes else ""
    is_plain = change[:2] in _OPPOSITE and step.undo is None and len(step.attempts) == 1
    return change if is_plain and can_be_closed(workflow, step) else ""
