"""Adds up the amount that a decision concerns. No I/O.

An operator decides on a step or on a whole workflow, and the audit trail shows how much money that concerned. For a
step, this is its own amount, or what an edit or a retry sends. For a workflow, it is the amounts of the calls that
remain in effect.
"""

from __future__ import annotations

from amends.console.views.effects.footprint import has_remaining_effect
from amends.console.views.money import Money
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import find_amount_sent, find_share
from amends.processors.model.state.step import Step
from amends.schemas.facts import Decision, LedgerEvent, Resolution


def list_stakes(
    workflow: Workflow | None, step_id: str = "", event: LedgerEvent | None = None
) -> tuple[list[Money | None], list[str]]:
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
    amounts = [_find_stake(workflow, step, event) for step in steps]
    return amounts, list({step.child.workflow_id: 0 for step in steps if step.child})


def _find_stake(workflow: Workflow, step: Step, event: LedgerEvent | None) -> Money | None:
    if isinstance(event, Resolution) and event.decision is Decision.EDIT_ARGS:
        return find_amount_sent(step, workflow.contract_of(step), event.undo_arguments or b"")
    if isinstance(event, Resolution) and event.decision is Decision.ACCEPT_LOSS:
        return step.amount
    share = find_share(step, workflow.contract_of(step))
    return step.amount if share is None else share.sent
