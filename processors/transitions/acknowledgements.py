"""Close informational incidents, when an operator acknowledges them or when they become obsolete."""

from __future__ import annotations

from amends.processors.aggregate.safeguards import manual_reverts
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import StoredIncident, truncate_text
from amends.processors.model.state.header import RUNNING
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.model.step_queries import find_open_incident
from amends.processors.steps.call_attempts import without_incident
from amends.processors.transitions import compensation
from amends.processors.transitions.child_side import SHARED_WORK
from amends.schemas._record import replace
from amends.schemas.attributes.decisions import INCIDENT_ID, INCIDENT_VERSION, KIND
from amends.schemas.facts import UNKNOWN_OFFSET, Decision, Resolution
from amends.schemas.keys import incident_id
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL
from amends.schemas.rules.incident_decisions import ACKNOWLEDGED

_MOOT = ("agent_failed", "agent_silent", "deadline_passed")
"""The incident kinds that ask what should happen to a workflow that is still running."""


def incident_version(step: Step | None, incident: StoredIncident) -> int:
    """Return the version of an incident that operators see, and that a decision must name."""
    return step.undo.version if step is not None and step.undo is not None else incident.version


def acknowledge(workflow: Workflow, event: Resolution, at_ms: int) -> None:
    """Close an incident that an operator acknowledges. A decision on another version or kind is ignored."""
    if not acknowledges_open_incident(workflow, event):
        return
    kind = event.attributes[KIND]
    if event.step_id is None:
        workflow.without_incident(kind, at_ms, event.by)
        return
    step = without_incident(workflow.steps[workflow.by_id[event.step_id]], kind, at_ms, event.by)
    workflow.put(step)
    if event.decision is Decision.MARK_UNDONE:
        offset = workflow.header.applied_to
        for reverted in manual_reverts.find_reverted(workflow, step, kind, event.by, offset):
            compensation.put(workflow, reverted, offset, at_ms)


def acknowledge_page(workflow: Workflow, event: Resolution) -> None:
    """Note the first operator who acknowledges the page of an open incident, in the version that the operator saw."""
    header = workflow.header
    named = (event.attributes.get(INCIDENT_ID), event.attributes.get(INCIDENT_VERSION))
    for step, incident in workflow.list_open_incidents():
        name = incident_id(header.workflow_id, header.started_offset, incident.kind, step.step_id if step else "")
        if incident.closed_by or named != (name, str(incident_version(step, incident))):
            continue
        noted = replace(incident, closed_by=truncate_text(event.by))
        incidents = tuple(noted if each is incident else each for each in (step or header).incidents)
        if step is None:
            workflow.update_header(incidents=incidents)
        else:
            workflow.put(replace(step, incidents=incidents))


def acknowledges_open_incident(workflow: Workflow, event: Resolution) -> bool:
    """Whether a decision acknowledges an open incident in its current version."""
    kind = event.attributes[KIND]
    if kind not in ACKNOWLEDGED or event.decision not in (Decision.ACCEPT_LOSS, Decision.MARK_UNDONE):
        return False
    if event.workflow_offset not in (UNKNOWN_OFFSET, workflow.header.started_offset):
        return False
    step = workflow.find(event.step_id)
    if (step is None) is not (event.step_id is None):
        return False
    incident = find_open_incident(workflow.header.incidents if step is None else step.incidents, kind)
    return incident is not None and event.version in (None, incident_version(step, incident))


def close_obsolete_incidents(workflow: Workflow, at_ms: int, why: str) -> None:
    """Close the incidents that a rollback or a success has made obsolete.

    An `unfinished` incident stays open after a rollback to a savepoint, because the workflow is still unfinished.
    A full rollback takes over the calls of a `duplicate_effect` or `abandoned_call`, so nobody must undo them by hand.
    """
    if not workflow.with_incidents and not workflow.header.incidents:
        return
    for step in workflow.steps_with_incidents() if workflow.is_rolled_back else ():
        is_left_over = step.undo_state in CLOSED_UNDO  # its undo has missed the duplicate
        closed = step if is_left_over else without_incident(step, "duplicate_effect", at_ms, why)
        workflow.put(without_incident(closed, ABANDONED_CALL, at_ms, why))
    if workflow.is_rolled_back and find_open_incident(workflow.header.incidents, SHARED_WORK) is not None:
        workflow.without_incident(SHARED_WORK, at_ms, why)
    for kind in _MOOT if workflow.header.phase is RUNNING else (*_MOOT, "unfinished"):
        if find_open_incident(workflow.header.incidents, kind) is not None:
            workflow.without_incident(kind, at_ms, why)
