"""Recognising the agents of frameworks by their names."""

import sys
from types import SimpleNamespace

import pytest

from amends.integrations.agents.tools.frameworks import find_framework, list_loaded


@pytest.mark.parametrize("module", ["agents", "agents.agent"])
def test_an_applications_own_package_of_agents_is_not_taken_for_openais(monkeypatch, module):
    kind = type("Agent", (), {"__module__": module})
    monkeypatch.setitem(sys.modules, "agents", SimpleNamespace(Agent=kind))
    assert find_framework(kind) is None
    assert "OpenAI Agents" not in [each.name for each in list_loaded()]
