"""Report an undo that may have missed its record, because another undo has changed the record's id.

A job creates a meeting, deletes it and fails. The deletion's undo creates the meeting again, under a new id, so the
first call's undo finds nothing. If the application has asked for the rollback, its receipt says so instead.

If the deletion's capture has shown that the old id is gone (`NEW_ID`), no answer of the first call's undo is believed,
because a deletion by id also reports success when it finds nothing.
"""

from __future__ import annotations

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.same_record import works_on_record_of
from amends.processors.model.state.step import PRESENT, Step
from amends.processors.model.state.undo import UNDONE
from amends.processors.model.step_queries import call_status
from amends.processors.steps.call_attempts import with_incident
from amends.schemas.contract import PLAIN, Contract, may_change_id


def after_nothing_found(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> Step:
    """Return the step, with an incident if the event at `offset` has closed its undo and the effect may remain."""
    undo = step.undo
    if undo is None or undo.over_offset != offset or workflow.header.undo_request.undone_by:
        return step
    if undo.doubt or call_status(step) is not PRESENT:  # it may have been undone before, or never have landed
        return step
    for later in workflow.steps[step.number + 1 :]:
        if _may_have_changed_id(workflow, later, step):
            reason = (
                f"the undo of {step.tool_name} found nothing, but the undo of {later.tool_name} (step {later.step_id}) "
                "may have given its record a new id. If so, the effect remains under that id"
            )
            return with_incident(step, "contradiction", reason, offset, at_ms)
    return step


def note_new_id(workflow: WorkflowView, deletion: Step) -> None:
    """Note on the earlier calls on a deleted record that it has come back under a new id."""
    for step in workflow.steps[: deletion.number]:
        if works_on_record_of(deletion, step, workflow.contract_of(step)):
            workflow.put(step.with_target(recreated_by=deletion.tool_name))


def after_old_id(step: Step, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return the step, with an incident if the event at `offset` has closed an undo that used an outdated id."""
    if step.undo is None or step.undo.over_offset != offset:
        return step
    if step.undo.state is UNDONE and contract is not None and contract.restores != PLAIN:  # it has read its record
        return step.with_target(recreated_by=None)
    reason = (
        f"the undo of {step.target.recreated_by} has re-created the record, and the old id no longer finds it. If the "
        f"undo of {step.tool_name} has used that id, the effect remains under the new one"
    )
    return with_incident(step, "contradiction", reason, offset, at_ms)


def _may_have_changed_id(workflow: WorkflowView, later: Step, step: Step) -> bool:
    undo = later.undo
    if undo is None or undo.state is not UNDONE or not undo.started:
        return False
    contract = workflow.contract_of(later)
    if contract is None or contract.restores != PLAIN:  # a comparison reports a new id itself
        return False
    if not may_change_id(contract, step.tool_name):
        return False
    is_same_undo = (later.tool_name, later.undo_arguments) == (step.tool_name, step.undo_arguments)
    return not is_same_undo and works_on_record_of(later, step, workflow.contract_of(step))
