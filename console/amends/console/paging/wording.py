"""What a page says. Pure. It has nothing but what its incident has, and so no secret argument."""

from __future__ import annotations

import shlex

from amends.console.paging.order import is_open
from amends.console.paging.page import Page
from amends.schemas.commands import Incident, IncidentState

TITLE_CHARACTERS_MAX = 250
"""PagerDuty takes 1,024, and does not say whether it counts bytes."""
DETAIL_CHARACTERS_MAX = 3_000
"""Slack splits what is longer than 4,000."""


def title_of(page: Page) -> str:
    summary = " ".join(page.incident.summary.split())
    return _within(TITLE_CHARACTERS_MAX, summary if page.triggers else f"Closed: {summary}")


def text_of(page: Page) -> str:
    """Return what happened and what to do, with the commands; or, of a page that is resolved, why it is."""
    incident = page.incident
    show = f"amends incidents show {shlex.quote(incident.incident_id)}"
    if not page.triggers:
        return f"{_why_resolved(incident)}\n{show}"
    lines = [_within(DETAIL_CHARACTERS_MAX, incident.detail), f"How it stands now: {show}"]
    if incident.workflow_id:
        lines.append(f"The whole story: amends workflows show {shlex.quote(incident.workflow_id)}")
    return "\n".join(lines)


def incident_to_try(name: str, now_ms: int) -> Incident:
    """Return the incident of a test page."""
    detail = "Somebody ran `amends notifier test`. Nothing is wrong, and there is no such incident.\n"
    detail += "To do: resolve this page by hand."
    return Incident(name, "test", IncidentState.OPEN, 1, "a test page of amends", detail, opened_at_ms=now_ms)


def _why_resolved(incident: Incident) -> str:
    if is_open(incident):
        return "It has opened again since: a new page follows."
    return f"Closed by {incident.closed_by}." if incident.closed_by else "Nothing is left to decide."


def _within(characters_max: int, text: str) -> str:
    """Return a text without its middle: why stands at its beginning, what to do at its end."""
    half = (characters_max - 3) // 2
    return text if len(text) <= characters_max else f"{text[:half]} … {text[-half:]}"
