"""Keep an undo from deleting the last copy of some data.

A workflow that copies a file and deletes the original has one copy left, and undoing the copy would delete that. amends
cannot see where data went, so any call that destroyed data may have destroyed the source of any call that stored some.

- An undo that deletes data waits while a later call that destroyed data is being undone.
- If that call is not being undone, because it needs an operator, was accepted as a loss or is kept, the undo is
  withheld. So is it if an earlier call, which is also rolled back, destroyed data of which no before-image was kept:
  the agent may have read the data, deleted it and then stored it elsewhere.
- A parent applies the same rule to a child workflow as a whole, and names the destroying call in its request.
"""

from __future__ import annotations

from collections.abc import Collection

from amends.processors.aggregate.covered_steps import is_covered_by_another
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state import NOWHERE, Step


def find_postponed(workflow: WorkflowView, waiting: Collection[int]) -> set[int]:
    """Return the steps whose undo deletes data and must wait for the undo of a later step that destroyed some.

    A covered step is left out, because its covering undo may itself wait for the undo that deletes data.
    """
    index, steps = workflow.safeguards, workflow.steps
    covers = workflow.coverage.is_used
    positions = (
        position
        for number, position in index.recovering.items()
        if number not in waiting and not (covers and is_covered_by_another(workflow, steps[number]))
    )
    last = max(positions, default=NOWHERE)
    return {number for number in index.deleting if steps[number].first_offset < last}


def find_destroyer(workflow: WorkflowView, step: Step) -> str:
    """Name a call that may have destroyed the source of what `step` stored and is not being undone, or return ""."""
    index, waiting = workflow.safeguards, workflow.waiting()
    lost = index.lost | {n: at for n, at in index.recovering.items() if n in waiting} if waiting else index.lost
    number = max(lost, key=lost.__getitem__, default=NOWHERE)
    if number == NOWHERE or lost[number] <= step.first_offset:
        earlier = (n for n in index.beyond_repair if workflow.steps[n].first_offset < step.first_offset)
        number = max(earlier, default=NOWHERE)
    if number == NOWHERE:
        return workflow.header.destroyed_by
    found = workflow.steps[number]
    return found.tool_name if found.child is not None else f"{found.tool_name} (step {found.step_id})"
