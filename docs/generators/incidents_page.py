"""Generates `docs/reference/incidents.md`."""

from collections.abc import Iterator

from docs.generators.markdown import bullets, code, page

from amends.console.decisions.runbook import RUNBOOK
from amends.schemas.rules.incident_decisions import decision_names


def render() -> str:
    guide = (
        "If you have been paged, start with the [runbook](../operations/runbook.md).\n"
        "The actions under *Press* are buttons in the console, and "
        "[decisions](../operations/runbook.md#decide-one-incident) or commands in the CLI."
    )
    return page("Kinds of incident", [guide, *_kinds()])


def _kinds() -> Iterator[str]:
    for kind, section in RUNBOOK.items():
        parts = (*section.parts, ("Decisions", ", ".join(map(code, decision_names(kind)))))
        yield f"## `{kind}`"
        yield f"**{section.title}.**"
        yield bullets(f"*{label}:* {text}" for label, text in parts if text)
