"""A custom model of CrewAI returns only text, so a truncated answer shows only in the events that it emits."""

import importlib.util

import pytest

if not importlib.util.find_spec("crewai"):  # The driver must switch telemetry off before CrewAI is imported.
    pytest.skip("crewai is not installed", allow_module_level=True)

from tests.frameworks import travel
from tests.frameworks.driver import Script
from tests.frameworks.drivers.crewai import ScriptedModel, build_agent, build_crew
from tests.frameworks.trips import call, flight

from amends.integrations.crewai import protect


@pytest.mark.parametrize(
    ("turn", "emits_completions", "warnings"),
    [(flight(), False, 1), (flight(), True, 0), (call("search", city="Rome"), False, 0)],
    ids=["silent", "reporting", "silent_without_effects"],
)
def test_a_model_that_hides_its_finish_reason_is_named_once(backend, caplog, turn, emits_completions, warnings):
    class HomeMade(ScriptedModel):
        pass

    member = build_agent(Script(), travel.TOOLS)
    member.llm = HomeMade(model="own", script=Script(*[turn, "Done."] * 2), emits_completions=emits_completions)
    protect(build_crew(member), contracts=travel.CONTRACTS).kickoff_for_each([{"prompt": "Book."}] * 2)
    assert caplog.text.count("HomeMade did not report a finish reason") == warnings
