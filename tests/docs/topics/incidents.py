"""The reference for the kinds of incident, operator decisions and dead letters."""

from collections.abc import Iterator

from tests.docs.markdown import bullets, code, page
from tests.docs.topics import sections

from amends.console.decisions.runbook import RUNBOOK
from amends.schemas.rules.incident_decisions import decision_names

SECTIONS = {
    "Decisions": "amends.console.commands.incidents",
    "When a retry takes a new key": "amends.console.decisions.planning.retry_risk",
    "Run an undo anyway": "amends.console.decisions.planning.incident_plans",
    "Act on many incidents": "amends.console.decisions.planning.bulk",
    "Rollbacks by an operator": "amends.console.commands.workflows",
    "Dead letters": "amends.console.commands.dead_letters",
    "Settled dead letters": "amends.console.store.incident_queries",
}


def render() -> str:
    guide = (
        "If you have been paged, start with the [runbook](../operations/runbook.md).\n"
        "The actions under *Press* are buttons in the console, and [decisions](#decisions) or commands in the CLI."
    )
    return page("Incidents and dead letters", [guide, "## Kinds of incident", *_kinds(), *sections(SECTIONS)])


def _kinds() -> Iterator[str]:
    for kind, section in RUNBOOK.items():
        parts = (*section.parts, ("Decisions", ", ".join(map(code, decision_names(kind)))))
        yield f"### `{kind}`"
        yield f"**{section.title}.**"
        yield bullets(f"*{label}:* {text}" for label, text in parts if text)
