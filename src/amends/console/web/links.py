"""Builds the addresses of pages. An id that users choose goes in the query, because it may contain "/" or ".."."""

from __future__ import annotations

from urllib.parse import parse_qsl, quote, urlencode

from amends.console.decisions.model import Target
from amends.console.views.causes import Cause


def with_query(url: str, /, **changes: object) -> str:
    """Return `url` with these query parameters set. None removes a parameter."""
    path, _, query = url.partition("?")
    merged = {**dict(parse_qsl(query, keep_blank_values=True)), **changes}
    query = urlencode({name: value for name, value in merged.items() if value is not None}, quote_via=quote)
    return f"{path}?{query}" if query else path


def incident_url(incident_id: str) -> str:
    """Return the address of an incident or approval request."""
    return f"/incidents/{quote(incident_id, safe='')}"


def cause_url(cause: Cause) -> str:
    """Return the address of the open incidents that have this cause."""
    return with_query("/incidents", kind=cause.kind, tool=cause.tool or None, lane=cause.lane or None)


def workflow_url(workflow_id: str, run: int = -1) -> str:
    """Return the address of a workflow run, by default the latest."""
    return with_query("/workflows/show", id=workflow_id, run=run if run >= 0 else None)


def dead_letter_url(dead_letter_id: str) -> str:
    """Return the address of a dead letter."""
    return f"/dead-letters/{quote(dead_letter_id, safe=':')}"


def target_url(target: Target, subject: str) -> str:
    """Return the address of the page that offers the actions on a subject."""
    match target:
        case Target.INCIDENT:
            return incident_url(subject.partition(".")[0])  # an approval's id ends with its request number
        case Target.DEAD_LETTER:
            return dead_letter_url(subject)
        case Target.WORKFLOW:
            return workflow_url(subject)
        case Target.AGENT:
            return "/blocks"
        case _:
            return "/lanes"
