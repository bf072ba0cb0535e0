"""Reads and prints what an operator needs beyond an incident's own text: its values, and the steps behind it."""

from __future__ import annotations

from amends.console.cli.output import format_timestamp, show_note, show_table, show_text, show_title
from amends.console.client.interface import Backend
from amends.console.decisions.planning.history import replay_run
from amends.console.views.changed_values import Comparison, find_comparison
from amends.console.views.run_detail import WaitingStep, find_steps_behind
from amends.kafka.errors import AccessRefused
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.rules.incident_decisions import DECISIONS

WAITING_SHOWN_MAX = 40


def read_values(backend: Backend, incident: Incident) -> tuple[Comparison | None, tuple[WaitingStep, ...]]:
    """Return an incident's comparison, if it has one, and the steps that wait behind it."""
    if incident.step_id is None or incident.kind not in DECISIONS:
        return None, ()
    try:
        entries = backend.ledger_entries(incident.workflow_id, max(0, incident.workflow_offset))
    except AccessRefused as refused:  # the incident itself needs no access to the ledger
        show_note(f"the incident's values and waiting steps are not shown: {refused}")
        return None, ()
    workflow = replay_run(incident.workflow_id, incident.workflow_offset, entries).about(incident).workflow
    is_open = incident.state is IncidentState.OPEN
    waiting = find_steps_behind(workflow, incident.step_id) if workflow is not None and is_open else ()
    return find_comparison(incident, entries), waiting


def show_values(comparison: Comparison | None, waiting: tuple[WaitingStep, ...]) -> None:
    """Print the result of `read_values`."""
    if comparison is not None:
        show_title(f"What changed, as read at {format_timestamp(comparison.read_at_ms)} UTC (* since the call)")
        show_table(
            ["", "field", "old (before the call)", "expected (the call wrote)", "current (the undo found)"],
            [("*" * f.changed_since, f.path, f.old, f.expected, f.current) for f in comparison.fields],
            none="no recorded field differs",
        )
        if comparison.fields_omitted:
            show_text(f"... and {comparison.fields_omitted} more field(s)")
        if comparison.note:
            show_text(comparison.note)
    if waiting:
        show_title("Waiting behind this incident")
        show_table(["step", "tool"], [(s.step_id[:8], s.tool) for s in waiting[:WAITING_SHOWN_MAX]], none="")
        if len(waiting) > WAITING_SHOWN_MAX:
            show_text(f"... and {len(waiting) - WAITING_SHOWN_MAX} more step(s)")
