"""The runbook covers every kind of incident, and says the same in the package and in the manual."""

import re

import pytest

from amends.console.decisions.runbook import RUNBOOK, runbook_section, runbook_url
from amends.schemas.rules.incident_decisions import DECISION_NAMES, KINDS, decision_names


def test_every_kind_has_a_section():
    assert set(RUNBOOK) == KINDS


@pytest.mark.parametrize("kind", sorted(set(RUNBOOK) - {"lane_unserved"}))  # that one refers to other incidents
def test_a_section_recommends_only_decisions_that_its_kind_takes(kind):
    named = DECISION_NAMES.intersection(re.findall(r"`(.*?)`", RUNBOOK[kind].press))
    assert named <= set(decision_names(kind))


def test_links_lead_to_the_console_or_the_manual():
    assert runbook_url("unknown", "https://ops.example.com/") == "https://ops.example.com/runbook#unknown"
    assert runbook_url("unknown") == "docs/operations/runbook.md#unknown"
    assert runbook_url("<newer>") == "docs/operations/runbook.md"
    assert runbook_section("<newer>").press
