"""Builds the rows of `steps`, from which the console adds up what is at risk. No I/O.

A workflow starts rolling back or opens an incident, and its tracker passes each changed step here. A step has a row
only if it is at risk or has had an incident, so ordinary successful runs add none.
"""

from __future__ import annotations

from typing import NamedTuple

from amends.console.views.effects.footprint import is_at_risk
from amends.console.views.replay import WorkflowReplay
from amends.console.views.waits import find_next_retry_ms
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import Header
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.model.undo_window import closes_at_ms
from amends.processors.output.summaries import find_awaited_step
from amends.schemas.contract import lane_of


class StoredStep(NamedTuple):
    """A row of `steps`."""

    workflow_id: str
    run: int
    step_id: str
    tool: str
    lane: str
    tenant: str
    amount: str | None
    currency: str | None
    at_risk: bool
    state: str  # as in `WaitingUndo`, or "" if no undo is outstanding
    since_ms: int
    retry_at_ms: int | None
    closes_at_ms: int | None  # the end of its undo window
    error: str


def find_marked_at_ms(header: Header, step: Step) -> int:
    """Return when the first rollback after a step's call began, or else the time of the call."""
    return next((each.at_ms for each in header.rollbacks if each.at_ms >= step.first_at_ms), step.first_at_ms)


def build_step_row(replay: WorkflowReplay, workflow: Workflow, step: Step) -> StoredStep | None:
    """Return a row if the step has had an incident or is at risk."""
    header = workflow.header
    at_risk = is_at_risk(workflow, step)
    undo = step.undo
    is_waiting = step.number in workflow.outstanding and not header.observe
    if not at_risk and not step.incidents:
        return None
    contract = workflow.contract_of(step)
    money = replay.amount(workflow, step)
    state = "reconciling" if undo is None or undo.state in CLOSED_UNDO else undo.state.value
    state = "dead" if find_awaited_step(workflow, step) else state  # it waits for an operator, not for its lane
    return StoredStep(
        workflow_id=header.workflow_id,
        run=header.started_offset,
        step_id=step.step_id,
        tool=step.tool_name,
        lane="" if contract is None else lane_of(contract),
        tenant=replay.tenant(workflow),
        amount=str(money.amount) if money else None,
        currency=money.currency if money else None,
        at_risk=at_risk,
        state=state if is_waiting and step.child is None else "",
        since_ms=find_marked_at_ms(header, step),
        retry_at_ms=_storable(find_next_retry_ms(step)),
        closes_at_ms=_storable(closes_at_ms(step, contract)) if at_risk else None,
        error="" if undo is None else undo.failures.last_error,
    )


def _storable(at_ms: int | None) -> int | None:
    return at_ms if at_ms is None or abs(at_ms) < 2**63 else None
