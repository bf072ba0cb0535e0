"""Presents the table of incident kinds as the runbook, which the console, the CLI and the manual all show."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from amends.schemas._record import Record
from amends.schemas.rules.incident_kinds import INCIDENT_KINDS, find_kind

MANUAL_PAGE = "docs/operations/runbook.md"


class RunbookSection(Record):
    """What an operator needs to know about one kind of incident, as plain text with `code` spans."""

    kind: str
    title: str
    happened: str
    at_stake: str
    check: str
    press: str

    @property
    def parts(self) -> tuple[tuple[str, str], ...]:
        """The paragraphs with their labels, in reading order."""
        return (
            ("What happened", self.happened),
            ("At stake", self.at_stake),
            ("Check", self.check),
            ("Action", self.press),
        )


def runbook_section(kind: str) -> RunbookSection:
    """Return the section for a kind of incident, or general advice for a kind from a newer release."""
    row = find_kind(kind)
    return RunbookSection(kind, row.title, row.happened, row.at_stake, row.check, row.press)


RUNBOOK: Mapping[str, RunbookSection] = MappingProxyType({kind: runbook_section(kind) for kind in INCIDENT_KINDS})


def point_to_runbook(kind: str, console_url: str | None) -> str:
    """Return the address of a kind's section or, if there is no console, the command that prints it."""
    return runbook_url(kind, console_url) if console_url else f"amends docs {runbook_url(kind).removeprefix('docs/')}"


def runbook_url(kind: str, console_url: str | None = "") -> str:
    """Return the address of a kind's section in the console or, if there is no console, in the manual."""
    page = f"{console_url.rstrip('/')}/runbook" if console_url else MANUAL_PAGE
    return f"{page}#{kind}" if kind in RUNBOOK else page
