"""The rules by which `amends discover` proposes contracts."""

from __future__ import annotations

from tests.docs.markdown import page
from tests.docs.topics import sections

SOURCES = {
    "Effects and undos": "amends.inspection.discover.names",
    "Arguments": "amends.inspection.discover.arguments",
    "Validation": "amends.inspection.discover.proposals",
    "Proposals that could do harm": "amends.inspection.discover.hazards",
    "Suggestions from an LLM": "amends.inspection.discover.llm",
}


def render() -> str:
    return page("How contracts are proposed", list(sections(SOURCES)))
