"""Keep earlier writes to a record waiting while a later write to it needs an operator.

If the later write is not undone, the record does not hold what an earlier one wrote. The earlier undo could only fail
its comparison and open an incident of its own, or overtake the later undo and spoil its comparison. So it waits,
without an incident, until the operator has decided. Like an abandoned undo, it blocks no other step meanwhile.

If another writer has changed the record, the undo of the call that created it waits too, because it would remove that
writer's change. An undo that only offsets its call, such as a refund, does not.
"""

from __future__ import annotations

from amends.processors.aggregate.safeguards.records import made_record_of, may_be_same_record
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state import UNDO_DUE, Step
from amends.processors.model.step_queries import find_open_incident
from amends.schemas.contract import Effect


def find_waiting(workflow: WorkflowView) -> dict[int, int]:
    """Map each step whose due undo waits to the abandoned step that it waits for."""
    overwrites, steps = workflow.safeguards.overwrites, workflow.steps
    if overwrites.isdisjoint(workflow.abandoned):
        return {}
    waiting: dict[int, int] = {}
    blocking: list[Step] = []
    for _, number in reversed(workflow.order):
        step = steps[number]
        if number in workflow.abandoned:
            if number in overwrites:
                blocking.append(step)
        elif blocking and number in workflow.outstanding and step.undo is not None and step.undo.state is UNDO_DUE:
            later = next((each for each in reversed(blocking) if _waits_for(workflow, step, each)), None)
            if later is not None:
                waiting[number] = waiting.get(later.number, later.number)
                if number in overwrites:
                    blocking.append(step)
    return waiting


def _waits_for(workflow: WorkflowView, step: Step, later: Step) -> bool:
    contract = workflow.contract_of(step)
    if step.number in workflow.safeguards.overwrites:
        return may_be_same_record(step, contract, later, workflow.contract_of(later))
    removes = step.effect is Effect.REVERSIBLE or step.number in workflow.safeguards.deleting
    return removes and find_open_incident(later.incidents, "changed_since") is not None and made_record_of(step, later)
