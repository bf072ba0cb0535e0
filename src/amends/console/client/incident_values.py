"""Reads and prints what an operator needs beyond an incident's own text: its values, and the steps behind it."""

from __future__ import annotations

from amends.console.cli.output import format_timestamp, show_fields, show_note, show_table, show_text, show_title
from amends.console.client.interface import Backend
from amends.console.decisions.planning.history import RunHistory, replay_run
from amends.console.views.changed_values import Comparison, find_comparison
from amends.console.views.prevention import find_prevention
from amends.console.views.run_detail import (
    StepValues,
    Value,
    WaitingStep,
    find_steps_behind,
    show_undo_arguments,
)
from amends.kafka.errors import AccessRefused
from amends.schemas._record import Record
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.rules.incident_decisions import DECISIONS
from amends.schemas.text import format_count

WAITING_SHOWN_MAX = 40


class RecordedCall(Record):
    """The values of an incident's call as the ledger has them. The agent has already replaced their secrets."""

    arguments: Value | None
    result: Value | None
    undo_arguments: Value | None
    external_ids: dict[str, str]
    error: str = ""  # of its last attempt that had one
    probe_error: str = ""  # "" unless its last probe failed


class IncidentValues(Record):
    """What the ledger adds to an incident. The field names are `--json` keys."""

    comparison: Comparison | None = None
    waiting: tuple[WaitingStep, ...] = ()
    call: RecordedCall | None = None
    prevention: tuple[str, ...] = ()


def read_values(backend: Backend, incident: Incident) -> IncidentValues:
    """Return an incident's call, its comparison if it has one, and the steps that wait behind it."""
    if incident.step_id is None:
        return IncidentValues()
    try:
        entries = backend.ledger_entries(incident.workflow_id, max(0, incident.workflow_offset))
    except AccessRefused as refused:  # the incident itself needs no access to the ledger
        show_note(f"the incident's values and waiting steps are not shown: {refused}")
        return IncidentValues()
    history = replay_run(incident.workflow_id, incident.workflow_offset, entries).about(incident)
    workflow = history.workflow
    call = _find_call(history, incident.step_id)
    if incident.kind not in DECISIONS:
        return IncidentValues(call=call)
    is_open = incident.state is IncidentState.OPEN
    waiting = find_steps_behind(workflow, incident.step_id) if workflow is not None and is_open else ()
    step = history.step(incident.step_id)
    prevention = find_prevention(incident.kind, workflow, step) if workflow is not None and step is not None else ()
    return IncidentValues(find_comparison(incident, entries), waiting, call, prevention)


def _find_call(history: RunHistory, step_id: str) -> RecordedCall:
    values = StepValues()
    step = history.step(step_id)
    for entry in history.entries:
        if isinstance(entry.event, (StepEvent, Resolution)) and entry.event.step_id == step_id:
            values.add(entry.event, entry.appended_at_ms)
    undo_arguments = None if step is None else show_undo_arguments(step)
    error = next(reversed(values.errors.values()), "")
    return RecordedCall(values.arguments, values.result, undo_arguments, values.resources, error, values.probe_error)


def show_call(call: RecordedCall, ledger_command: str) -> None:
    """Print a call's values. `ledger_command` prints those that are too long to show here."""

    def text(value: Value | None) -> str:
        rest = f" ... ({value.size} bytes in all; see: {ledger_command})" if value and value.truncated else ""
        return "" if value is None else value.text + rest

    show_title("The call")
    show_fields(
        [
            ("arguments", text(call.arguments) or "not in the ledger"),
            ("result", text(call.result)),
            ("last error", " ".join(call.error.split())),
            ("probe's last error", " ".join(call.probe_error.split())),
            ("external ids", ", ".join(f"{name}={value}" for name, value in call.external_ids.items())),
            ("undo arguments", text(call.undo_arguments)),
        ]
    )


def show_values(values: IncidentValues) -> None:
    """Print the comparison and the waiting steps."""
    comparison = values.comparison
    waiting = values.waiting
    if comparison is not None:
        show_title(f"What changed, as read at {format_timestamp(comparison.read_at_ms)} UTC (* since the call)")
        show_table(
            ["", "field", "old (before the call)", "expected (the call wrote)", "current (the undo found)"],
            [("*" * f.changed_since, f.path, f.old, f.expected, f.current) for f in comparison.fields],
            none="no recorded field differs",
        )
        if comparison.fields_omitted:
            show_text(f"... and {format_count(comparison.fields_omitted, 'more field')}")
        if comparison.note:
            show_text(comparison.note)
    if waiting:
        show_title("Waiting behind this incident")
        show_table(["step", "tool"], [(s.step_id[:8], s.tool) for s in waiting[:WAITING_SHOWN_MAX]], none="")
        if len(waiting) > WAITING_SHOWN_MAX:
            show_text(f"... and {format_count(len(waiting) - WAITING_SHOWN_MAX, 'more step')}")
