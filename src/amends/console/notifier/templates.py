"""The title and text of a page. A page contains only data from incidents, and so no secret arguments. No I/O.

Part of the text comes from agents and external services, and operators paste its commands into shells, so it is
escaped.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import UTC, datetime

from amends.console.decisions.runbook import point_to_runbook, runbook_section, runbook_url
from amends.console.notifier.page import Impact, Page
from amends.console.views.causes import find_cause
from amends.console.views.incident_versions import is_open
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.text import escape_line, escape_lines, shell_command

TITLE_CHARACTERS_MAX = 250
"""PagerDuty allows 1,024, but does not say whether it counts characters or bytes."""
DETAIL_CHARACTERS_MAX = 3_000
"""Keeps the detail, the title and the commands within one Slack message."""
_AMOUNTS_CHARACTERS_MAX = 100
_NAME_CHARACTERS_MAX = 200

TEST_KIND = "test"
_TYPABLE = re.compile(r"\w[\w .,:/@=+#-]{0,199}")
"""The ids that a page puts in a command. Chat and mail clients rewrite quotes and markup, which would undo quoting.

For any other id, `amends incidents show` prints the command.
"""


def page_title(page: Page) -> str:
    summary = " ".join(_shown(page).summary.split())
    if not page.triggers:
        summary = f"Closed: {summary}"
    elif page.impact is not None:
        if page.impact.incidents > 1:
            summary = f"{page.impact.incidents:,} incidents, such as: {summary}"
        if page.impact.amounts:
            summary = f"{_amounts(page.impact)} at stake. {summary}"
    if page.triggers and page.escalations:
        summary = f"Not acknowledged: {summary}"
    return shorten_middle(TITLE_CHARACTERS_MAX, escape_line(summary))


def page_text(page: Page, console_url: str = "") -> str:
    """Return the page body: what happened and what to do, or for a resolved page, why it was resolved."""
    incident = _shown(page)
    show = shell_command("amends incidents show", incident.incident_id)
    if not page.triggers:
        return f"{_why_resolved(incident)}\n{show}"
    lines = [
        *_overview(page, console_url),
        shorten_middle(DETAIL_CHARACTERS_MAX, escape_lines(incident.detail)),
    ]
    if incident.kind != TEST_KIND:
        lines.append(f"Current status: {show}")
    if _TYPABLE.fullmatch(incident.workflow_id):
        lines.append(f"Full timeline: {shell_command('amends workflows show', incident.workflow_id)}")
    return "\n".join(lines)


def page_link(page: Page, console_url: str) -> str:
    """Return the console's address for the page's cause, which also lists later incidents, or "" without a console."""
    if not console_url:
        return ""
    cause = find_cause(page.incident)
    given = {"kind": cause.kind, "tool": cause.tool, "lane": cause.lane}
    query = "&".join(
        f"{name}={_quote(value)}" for name, value in given.items() if 0 < len(value) <= _NAME_CHARACTERS_MAX
    )
    return f"{console_url}/incidents?{query}"


def page_runbook(page: Page, console_url: str) -> str:
    return runbook_url(page.incident.kind, console_url)


def _overview(page: Page, console_url: str) -> Iterator[str]:
    """Yield the lines about the whole cause, which precede the detail of one incident."""
    if (impact := page.impact) is None:
        return
    yield f"What happened: {runbook_section(page.incident.kind).happened}"
    if impact.workflows and impact.is_grouped:
        workflows = "1 workflow" if impact.workflows == 1 else f"{impact.workflows:,} workflows"
        stake = f", {_amounts(impact)} at stake" if impact.amounts else ""
        yield f"So far: {workflows}{stake}. Further incidents with this cause send no new page."
    if console_url:
        yield f"Console: {page_link(page, console_url)}"
    yield f"Runbook: {point_to_runbook(page.incident.kind, console_url)}"
    if not page.acknowledged:
        yield f"Acknowledge: {shell_command('amends incidents acknowledge', impact.example.incident_id)}"
    yield "\nThe oldest incident:" if impact.incidents > 1 else ""


def _shown(page: Page) -> Incident:
    return page.incident if page.impact is None else page.impact.example


def _amounts(impact: Impact) -> str:
    return shorten_middle(_AMOUNTS_CHARACTERS_MAX, escape_line(" + ".join(map(str, impact.amounts))))


def _quote(text: str) -> str:
    """Percent-encode a query value. `urllib` is not available to pure modules."""
    return re.sub(r"[^\w.~-]", lambda found: "%" + found[0].encode().hex("%").upper(), text, flags=re.ASCII)


def page_time(page: Page) -> str:
    """Return when the incident opened or, for a resolved page, closed, in ISO 8601. Return "" if that is unknown."""
    at_ms = page.opened_at_ms if page.triggers else page.incident.closed_at_ms
    try:
        return datetime.fromtimestamp(at_ms / 1000, UTC).isoformat(timespec="milliseconds") if at_ms else ""
    except (ValueError, OverflowError, OSError):  # a faulty clock must not block the page
        return ""


def build_test_incident(name: str, now_ms: int) -> Incident:
    """Return a made-up incident for a test page."""
    detail = "This page was sent by `amends notifier test`. Nothing is wrong, and the incident does not exist.\n"
    detail += "To do: if this opened an alert in your pager, close it there."
    return Incident(name, TEST_KIND, IncidentState.OPEN, 1, "amends test page", detail, opened_at_ms=now_ms)


def _why_resolved(incident: Incident) -> str:
    if is_open(incident):
        return "The incident has reopened, so a new page follows."
    who = shorten_middle(TITLE_CHARACTERS_MAX, escape_line(incident.closed_by))
    return f"Closed by {who}." if who else "Nothing is left to decide."


def shorten_middle(characters_max: int, text: str) -> str:
    """Shorten text by removing its middle, which keeps the cause (at the start) and the advice (at the end)."""
    half = (characters_max - 3) // 2
    return text if len(text) <= characters_max else f"{text[:half]} … {text[-half:]}"
