"""Keep the calls that a later call relies on, while that call cannot be undone.

Suppose that a workflow takes a payment and ships a parcel with its id, and the carrier refuses to cancel. A refund
would give the goods away, so it waits without an incident of its own, as does whatever the payment relies on. A call
relies on another if it names the id that the other has made, or shares its declared resource. `after` gives only
an order, as between all the calls of an MCP server.

That is only a guess, so an operator decides. `accept_loss` keeps these calls too, and any other decision releases them.
A call with an explicit `go_on` or `halt` follows that instead. An undeclared tool may be a mere lookup, and holds
nothing. Neither does a child workflow, whose calls its parent cannot see.
"""

from __future__ import annotations

from collections.abc import Collection

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.policy import find_around
from amends.processors.model.same_record import list_needs, list_provisions
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import UNDO_DUE, UNDO_OPEN, UndoState
from amends.schemas.attributes.contracts import DECLARED
from amends.schemas.contract import Effect
from amends.schemas.rules.versions import RULES_OF_1_0


def find_held_back(workflow: WorkflowView) -> dict[int, int]:
    """Map each step whose due undo waits to an abandoned step that relies on it."""
    if not workflow.abandoned:
        return {}
    index = workflow.safeguards
    if index.relied_on is None:
        index.relied_on = find_relied_on(workflow, workflow.abandoned)
    return {number: holder for number, holder in index.relied_on.items() if _state(workflow, number) is UNDO_DUE}


def find_relied_on(workflow: WorkflowView, holders: Collection[int]) -> dict[int, int]:
    """Map each step with an undo to a holder that relies on it, directly or through other steps."""
    if workflow.header.rules < RULES_OF_1_0:
        return {}
    relied_on: dict[int, int] = {}
    needed_by: dict[str, int] = {}
    for _, number in reversed(workflow.order):
        step = workflow.steps[number]
        contract = workflow.contract_of(step)
        if number in holders:
            holder = number
        elif needed_by and step.undo is not None and (names := needed_by.keys() & list_provisions(step, contract)):
            holder = relied_on[number] = needed_by[min(names)]
        else:
            continue
        is_undeclared = contract is None or (step.effect is Effect.UNCLASSIFIED and DECLARED not in contract.attributes)
        if not is_undeclared and find_around(workflow.header, step, contract) is None:
            needed_by |= dict.fromkeys(list_needs(step), holder)
    return relied_on


def list_kept_with(workflow: WorkflowView, step: Step) -> list[Step]:
    """Return the steps that stay in effect if this step's loss is accepted. One with an incident is decided alone."""
    relied_on = find_relied_on(workflow, [step.number])
    return [workflow.steps[number] for number in relied_on if _state(workflow, number) in (UNDO_DUE, UNDO_OPEN)]


def _state(workflow: WorkflowView, number: int) -> UndoState | None:
    undo = workflow.steps[number].undo
    return undo.state if undo is not None and number in workflow.outstanding else None
