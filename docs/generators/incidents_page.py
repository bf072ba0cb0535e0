"""Generates `docs/reference/incidents.md`."""

from collections.abc import Iterator

from docs.generators import everyday
from docs.generators.markdown import bullets, code, link, page, paragraph

from amends.console.decisions.runbook import RUNBOOK
from amends.schemas.rules.incident_decisions import decision_names


def render() -> str:
    guide = paragraph(
        """If you have been paged, start with [Being on call](../operations/on-call.md). The names under *Action* are
        buttons in the console, and [decisions](cli.md#amends-incidents-resolve) or commands in the CLI. These are the
        kinds to know first:"""
    )
    overview = everyday.overview(["Situation", "Kind"], everyday.KINDS, RUNBOOK, lambda kind: link(code(kind), kind))
    return page("Kinds of incident", [guide, overview, *_kinds()])


def _kinds() -> Iterator[str]:
    for kind in everyday.first(everyday.names(everyday.KINDS), RUNBOOK):
        section = RUNBOOK[kind]
        parts = (*section.parts, ("Decisions", ", ".join(map(code, decision_names(kind)))))
        yield f"## `{kind}`"
        yield f"**{section.title}.**"
        yield bullets(f"*{label}:* {text}" for label, text in parts if text)
