"""Keep an undo from deleting the last copy of some data.

A workflow that copies a file and deletes the original has one copy left, and undoing the copy would delete that. amends
cannot see where data went, so any call that destroyed data may have destroyed the source of any call that stored some.

- An undo that deletes data waits while a later call that destroyed data is being undone. That of a PostgreSQL
  transaction may follow it in one batch.
- If that call is not being undone, because it needs an operator, was accepted as a loss or is kept, the undo is
  withheld. So is it if an earlier call destroyed data of which no before-image was kept: the agent may have read the
  data, deleted it and then stored it elsewhere.
- An undo that covers a call whose own undo deletes data counts as deleting it.
- A parent applies the same rule to a child workflow as a whole, and names the destroying call in its request. While
  the child waits for an operator, the parent sends the request again whenever that name changes.
- A child that closes with a loss counts as having destroyed data, unless its answer says that none of its losses did.
- A child's agent tells the parent of such an earlier deletion, and a parent's agent tells the children that it starts
  afterwards, because they may fail by themselves (`producers.deduplication.tree_deletions`).

The field `destroyed_by` names the destroying step: in a parent's request, in a later child's STARTED, and in a
CHILD_CLOSED with the phase RUNNING, which a child's agent writes under its parent's key.

A deletion in a child that runs in another process is known only to its direct parent's rollback. A child that is rolled
back alone knows only of deletions made before its reference was taken. If the deletion is rolled back too, its incident
reports the loss.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from amends.processors.aggregate.covered_steps import is_covered_by_another
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.model.step_queries import call_status


def covers_deletion(workflow: WorkflowView, step: Step) -> bool:
    """Whether the step's undo may also revert a call whose own undo deletes data, directly or transitively."""
    seen = {step.number}
    coverers = [step]
    while coverers:
        coverer = coverers.pop()
        contract = workflow.contract_of(coverer)
        if contract is None or contract.undo is None:
            continue
        if contract.undo.deletes_data and call_status(coverer) is not ABSENT:
            return True
        covered = workflow.coverage.covered_by(coverer, contract.undo.covers) - seen
        seen |= covered
        coverers += (workflow.steps[n] for n in covered if workflow.steps[n].first_offset > coverer.first_offset)
    return False


def find_postponed(workflow: WorkflowView, waiting: Collection[int]) -> set[int]:
    """Return the steps whose undo deletes data and must wait for the undo of a later step that destroyed some."""
    last = max(_being_undone(workflow, waiting).values(), default=NOWHERE)
    return {number for number, position in workflow.safeguards.deleting.items() if position < last}


def find_outdated(workflow: WorkflowView) -> set[int]:
    """Return the steps whose undo deletes data and may have to be withheld or released. This runs for every event."""
    index = workflow.safeguards
    if workflow.header.relatives.destroyed_by:
        endangered = set(index.deleting)
    elif index.lost or index.beyond_repair or workflow.abandoned:
        last = max(_not_undone(workflow).values(), default=NOWHERE)
        first = min(index.beyond_repair.values(), default=float("inf"))
        endangered = {number for number, position in index.deleting.items() if position < last or position > first}
    else:
        endangered = set()
    return (endangered ^ (index.deleting.keys() & workflow.abandoned)).difference(workflow.waiting())


def find_destroyer(workflow: WorkflowView, step: Step) -> str:
    """Name a call that may have destroyed the source of what `step` stored and is not being undone, or return ""."""
    lost = _not_undone(workflow)
    beyond_repair = workflow.safeguards.beyond_repair
    if step.child is not None and step.undo_state is UNDO_DEAD:
        lost = {**lost, **_being_undone(workflow, ())}  # the undo order no longer holds this child back
    last = max(lost, key=lost.__getitem__, default=None)
    if last is not None and lost[last] > step.first_offset:
        return _name(workflow.steps[last])
    first = min(beyond_repair, key=beyond_repair.__getitem__, default=None)
    if first is not None and beyond_repair[first] < step.first_offset:
        return _name(workflow.steps[first])
    return workflow.header.relatives.destroyed_by


def has_destroyed_nothing(workflow: WorkflowView) -> bool:
    """Whether no call that remains after a workflow's rollback may have destroyed data."""
    index = workflow.safeguards
    return not (workflow.header.observe or index.lost or index.recovering)


def _not_undone(workflow: WorkflowView) -> Mapping[int, int]:
    """Return the positions of the steps that destroyed data and are kept, lost or waiting for an operator."""
    index = workflow.safeguards
    waiting = workflow.waiting()
    return index.lost | {n: at for n, at in index.recovering.items() if n in waiting} if waiting else index.lost


def _being_undone(workflow: WorkflowView, waiting: Collection[int]) -> Mapping[int, int]:
    """Return the positions of the steps that destroyed data and will be undone without an operator.

    A covered step is left out, because its covering undo may itself wait for the undo that deletes data.
    """
    covers = workflow.coverage.is_used
    steps = workflow.steps
    return {
        number: position
        for number, position in workflow.safeguards.recovering.items()
        if number not in waiting and not (covers and is_covered_by_another(workflow, steps[number]))
    }


def _name(step: Step) -> str:
    return step.tool_name if step.child is not None else f"{step.tool_name} (step {step.step_id})"
