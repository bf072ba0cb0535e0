"""Keep a child's rollback from reverting what another workflow of its tree has written since.

Suppose that a sub-agent sets a host and stalls, and its replacement sets the same host. The comparison of the first
one's undo finds the value that it expects, and would restore the old host. So the later writer reports its write
beforehand (`producers.execution.captures`), and the undo is withheld until that writer reports that it is gone.

A rollback that the parent requests also undoes the writers below that parent, so these no longer count then. An
attempt that a compensator has already taken cannot be stopped, and opens an incident if it succeeds.
"""

from __future__ import annotations

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDONE, Danger
from amends.processors.steps.call_attempts import with_incident
from amends.schemas._record import replace
from amends.schemas.attributes.children import LaterWrite


def with_later_write(step: Step, write: LaterWrite) -> Step:
    """Return a step after a report of a later write. A write that begins after the undo has ended is safe."""
    writer = write.workflow_id, write.is_below_parent
    writers = tuple(each for each in step.later_writers if each != writer)
    is_over = step.undo_state in CLOSED_UNDO
    return replace(step, later_writers=(*writers, writer) if write.stands and not is_over else writers)


def find_later_writer(workflow: WorkflowView, step: Step) -> str:
    """Name a workflow whose write the step's undo would revert, or return ""."""
    link = workflow.header.parent_link
    is_requested = link is not None and link.asks
    if step.undo is not None and Danger.OVERWRITTEN in step.undo.decision.overruled:
        return ""
    return next((id for id, is_below_parent in step.later_writers if not (is_requested and is_below_parent)), "")


def report_race(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> Step:
    """Report once that a step's undo has run although another workflow had begun to write its record."""
    writer = find_later_writer(workflow, step)
    undo = step.undo
    if not writer or undo is None or undo.state is not UNDONE or undo.closed_by:
        return step
    reason = (
        f"the undo of {step.tool_name} was already on its way when workflow {writer!r} wrote the same record, and may "
        "have reverted that write. Check that the record holds the value that this workflow has written"
    )
    return with_incident(replace(step, later_writers=()), "contradiction", reason, offset, at_ms)
