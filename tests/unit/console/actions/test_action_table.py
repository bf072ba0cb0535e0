"""The table of actions is complete, and agrees with the table of incident kinds."""

import pytest

from amends.console.decisions.model import Action
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.consequences import describe_consequence
from amends.processors.output.summaries import what_to_do
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import KINDS, decision_names
from amends.schemas.rules.incident_kinds import INCIDENT_KINDS


@pytest.mark.parametrize("action", Action)
def test_every_action_has_a_planner_and_names_only_known_kinds(action):
    row = ACTIONS[action]
    assert row.on_incident or row.on
    assert {*row.kinds, *row.for_kind} <= KINDS


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_every_decision_of_a_kind_is_an_action_with_a_consequence(kind):
    incident = Incident("id", kind, IncidentState.OPEN, 1, "", "")
    for action in map(Action, decision_names(kind)):
        assert ACTIONS[action].on_incident is not None
        assert describe_consequence(action, incident, context=None)


@pytest.mark.parametrize("kind", sorted(KINDS))
def test_an_incident_gives_the_advice_of_the_runbook(kind):
    assert INCIDENT_KINDS[kind].press in what_to_do(kind, "id")
