"""`protect` refuses a release of CrewAI whose MCP calls it could not record."""

import re
import sys
from importlib.util import find_spec

import pytest

pytest.importorskip("crewai")

from tests.frameworks import travel
from tests.frameworks.driver import Blueprint, Script, load_driver
from tests.frameworks.private_names import remove

from amends.integrations import NotProtected
from amends.integrations.agents.call.mcp.crewai_client import FRAGILE_NAMES

if find_spec("crewai.mcp.session"):  # older releases use the mcp package, and their environment allows no skipped test

    @pytest.mark.parametrize("name", [*FRAGILE_NAMES, "crewai.mcp.session"])
    def test_a_changed_or_moved_mcp_client_is_refused(name, monkeypatch):
        driver = load_driver("crewai")
        agent = driver.build(Blueprint(Script(), travel.TOOLS))
        if ":" in name:
            remove(name, monkeypatch)
        else:
            monkeypatch.delitem(sys.modules, name)
            monkeypatch.setattr("crewai.mcp.__path__", [])
        with pytest.raises(NotProtected, match=re.escape(name.replace(":", "."))):
            driver.protect(agent, contracts=travel.CONTRACTS)
