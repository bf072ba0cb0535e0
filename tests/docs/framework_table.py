"""Generates the table of differences in `docs/guide/agents.md`: `python -m tests.docs.framework_table`.

The table shows the `lacks` of the shared suite's drivers. A test checks that it is current.
"""

from __future__ import annotations

import re

from tests.architecture.source_roots import ROOT
from tests.frameworks.driver import FEATURES, FRAMEWORKS, read_lacks

PAGE = ROOT / "docs" / "guide" / "agents.md"
TITLES = {
    "langchain": "LangChain",
    "openai_agents": "OpenAI Agents",
    "pydantic_ai": "Pydantic AI",
    "crewai": "CrewAI",
    "agent_framework": "Agent Framework",
    "google_adk": "ADK",
    "llama_index": "LlamaIndex",
    "strands": "Strands",
    "tool_loop": "Tool loop",
}
# The suite tests each of these features only in a framework that has the second one.
_PREREQUISITES = {"overlapping_tasks": "threads", "sub_agent_pauses": "sub_agents"}
_TABLE = re.compile(r"^\| Feature \|.*\n(?:\|.*\n)*", re.MULTILINE)


def build_table() -> str:
    """Return a row for each feature that at least one framework lacks."""
    lacks = [read_lacks(name) for name in FRAMEWORKS]
    rows = [
        [text[0].upper() + text[1:], *(_describe(feature, each) for each in lacks)]
        for feature, text in FEATURES.items()
        if any(feature in each for each in lacks)
    ]
    head = ["Feature", *(TITLES[name] for name in FRAMEWORKS)]
    lines = [f"| {' | '.join(head)} |", "|" + "---|" * len(head), *(f"| {' | '.join(row)} |" for row in rows)]
    return "\n".join(lines) + "\n"


def _describe(feature: str, lacks: dict[str, str]) -> str:
    return "**no**" if feature in lacks else "n/a" if _PREREQUISITES.get(feature) in lacks else "yes"


def update(page: str) -> str:
    """Return the page with a current table."""
    updated, count = _TABLE.subn(lambda _: build_table(), page)
    assert count == 1, f"{PAGE} needs exactly one table whose first column is Feature"
    return updated


if __name__ == "__main__":
    PAGE.write_text(update(PAGE.read_text("utf-8")), "utf-8")
    print(f"wrote {PAGE}")
