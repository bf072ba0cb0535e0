"""The path at which release 0.3.0 kept the runbook's text. It is now in `amends.schemas.rules.incident_kinds`."""

from __future__ import annotations

from dataclasses import astuple

from amends.console.decisions.runbook import RUNBOOK, runbook_section

SECTIONS = {kind: astuple(section)[1:] for kind, section in RUNBOOK.items()}
OTHER = astuple(runbook_section(""))[1:]
