"""Adds up the amount that a decision concerns. No I/O.

An operator decides on a step or on a whole workflow, and the audit trail shows how much money that concerned. For a
step, this is its own amount. For a workflow, it is the amounts of the calls that remain in effect.
"""

from __future__ import annotations

from amends.console.views.effects.footprint import has_remaining_effect
from amends.console.views.money import Money
from amends.processors.aggregate.workflow import Workflow


def list_stakes(workflow: Workflow | None, step_id: str = "") -> tuple[list[Money | None], list[str]]:
    """Return the amounts of a step, or else of the run's calls that remain in effect, and the ids of such children.

    During a rollback, only the steps that it has marked count.
    """
    if workflow is None:
        return [], []
    if step_id:
        steps = [step for step in (workflow.find(step_id),) if step is not None]
    else:
        marked = workflow.marked if workflow.outstanding else range(len(workflow.steps))
        steps = [step for step in workflow.steps if step.number in marked and has_remaining_effect(step)]
    return [step.amount for step in steps], list({step.child.workflow_id: 0 for step in steps if step.child})
