"""Selects a workflow's given-up undos and builds the event that retries them. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from amends.console.decisions.rollback import OperatorRequest
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Decision, Party, Resolution, ShownUndo
from amends.schemas.rules.incident_decisions import decision_names
from amends.schemas.rules.incident_kinds import find_kind
from amends.schemas.text import format_count


def find_retryable_incidents(incidents: Iterable[Incident], workflow_id: str) -> list[Incident]:
    """Return the open incidents of a workflow's latest run whose undo can be retried, oldest first."""
    found = [
        incident
        for incident in incidents
        if incident.workflow_id == workflow_id
        and incident.state is IncidentState.OPEN
        and incident.step_id is not None
        and Decision.RETRY in decision_names(incident.kind)
        and incident.kind != "unknown"  # its retry asks the probe
    ]
    newest = max((incident.workflow_offset for incident in found), default=-1)
    return sorted((i for i in found if i.workflow_offset == newest), key=lambda incident: incident.opened_at_ms)


def describe_withheld(incidents: Iterable[Incident]) -> str:
    """Return a sentence about the open incidents that a retry of their workflow skips, or "" if there are none."""
    ids = [i.incident_id[:8] for i in incidents if i.state is IncidentState.OPEN and find_kind(i.kind).needs_force]
    if not ids:
        return ""
    return (
        f"A retry skips {format_count(len(ids), 'undo')} that amends withheld as possibly harmful. Decide each on its "
        f"own, starting with: amends incidents show {ids[0]}"
    )


def build_retry_event(shown: Sequence[Incident], request: OperatorRequest, now_ms: int) -> Resolution:
    """Build the retry event. It names each incident's version, so it skips undos that have changed since."""
    return Resolution(
        workflow_id=shown[0].workflow_id,
        decision=Decision.REPLAY_PLAN,
        writer=Party.PERSON,
        by=request.by,
        workflow_offset=shown[0].workflow_offset,
        reason=request.reason,
        timestamp_ms=now_ms,
        shown=tuple(ShownUndo(incident.step_id or "", incident.version) for incident in shown),
    )
