"""Words an action for one incident, from its row in the table of actions. No I/O."""

from __future__ import annotations

from amends.console.decisions.model import Action
from amends.console.decisions.planning.action_table import ACTIONS
from amends.schemas.commands import Incident
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.incident_kinds import find_kind


def find_label(action: Action, kind: str = "") -> str:
    """Return the words on an action's button, which may depend on the kind of incident."""
    row = ACTIONS[action]
    return (row.for_kind[kind].label if kind in row.for_kind else "") or row.label


def describe_consequence(action: Action, incident: Incident) -> str:
    """Return what an action on an incident does."""
    row = ACTIONS[action]
    money = money_of(incident.attributes)
    if row.on_notice and find_kind(incident.kind).is_notice:
        return row.on_notice
    text = row.for_kind[incident.kind].consequence if incident.kind in row.for_kind else row.consequence
    call = (incident.tool_name or "the call") + (f" ({money})" if money else "")
    return text.format(call=call, lane=incident.lane)
