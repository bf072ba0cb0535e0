"""Builds the rows of `steps`, from which the console adds up what is at risk. No I/O."""

from __future__ import annotations

from amends.console.views.effects.footprint import is_at_risk
from amends.console.views.replay import WorkflowReplay
from amends.console.views.waits import find_next_retry_ms
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import CLOSED_UNDO, Header, Step
from amends.processors.model.undo_window import closes_at_ms
from amends.processors.output.summaries import find_awaited_step
from amends.schemas.contract import lane_of


def find_marked_at_ms(header: Header, step: Step) -> int:
    """Return when the first rollback after a step's call began, or else the time of the call."""
    return next((each.at_ms for each in header.rollbacks if each.at_ms >= step.first_at_ms), step.first_at_ms)


def build_step_row(replay: WorkflowReplay, workflow: Workflow, step: Step) -> tuple[object, ...] | None:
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
    return (
        *(header.workflow_id, header.started_offset, step.step_id, step.tool_name),
        *("" if contract is None else lane_of(contract), replay.tenant(workflow)),
        *((None, None) if money is None else (str(money.amount), money.currency)),
        *(at_risk, state if is_waiting and step.child is None else "", find_marked_at_ms(header, step)),
        *(_storable(find_next_retry_ms(step)), _storable(closes_at_ms(step, contract)) if at_risk else None),
        "" if undo is None else undo.last_error,
    )


def _storable(at_ms: int | None) -> int | None:
    return at_ms if at_ms is None or abs(at_ms) < 2**63 else None
