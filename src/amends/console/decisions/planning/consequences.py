"""Words an action for one incident, from its row in the table of actions. No I/O."""

from __future__ import annotations

from amends.console.decisions.model import Action
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.context import Context
from amends.processors.model.edited_undos import describe_edit
from amends.processors.model.state.step import Step
from amends.schemas.commands import Incident
from amends.schemas.contract import Contract
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.incident_kinds import find_kind

_SENDS_UNDO = (Action.RETRY, Action.RETRY_NOW, Action.REDRIVE, Action.UNDO_ANYWAY)


def find_label(action: Action, kind: str = "") -> str:
    """Return the words on an action's button, which may depend on the kind of incident."""
    row = ACTIONS[action]
    return (row.for_kind[kind].label if kind in row.for_kind else "") or row.label


def find_edited_step(action: Action, incident: Incident, context: Context) -> tuple[Step, Contract | None] | None:
    """Return an incident's step and contract, if the action sends its undo with arguments that were edited earlier."""
    if action not in _SENDS_UNDO or incident.step_id is None:
        return None
    history = context.history_of(incident)
    step = history.step(incident.step_id)
    if step is None or history.workflow is None:
        return None
    if step.undo is None or not step.undo.edit.arguments:
        return None
    return step, history.workflow.contract_of(step)


def describe_consequence(action: Action, incident: Incident, context: Context) -> str:
    """Return what an action on an incident does."""
    row = ACTIONS[action]
    edited = find_edited_step(action, incident, context)
    money = None if edited else money_of(incident.attributes)
    if row.on_notice and find_kind(incident.kind).is_notice:
        return row.on_notice
    text = row.for_kind[incident.kind].consequence if incident.kind in row.for_kind else row.consequence
    call = (incident.tool_name or "the call") + (f" ({money})" if money else "")
    text = text.format(call=call, tool=incident.tool_name, lane=incident.lane)
    return f"{text} {describe_edit(*edited)}" if edited else text
