"""Approval requests, and validation of an operator's decision on one. No I/O.

A request's id is its incident id plus a number. The number changes when the agent asks again, after an expiry or with
other arguments, so a decision applies only to the request that the operator reviewed. This module rejects only the
decisions that the processor would certainly reject.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.schemas._record import Record
from amends.schemas.attributes.incidents import (
    APPROVAL_EPOCH,
    APPROVAL_VERSION,
    ARGUMENT_DIGEST,
    REQUESTED_BY,
    REQUESTED_OFFSET,
    UNCONFIRMED,
    UNCONFIRMED_BY,
    UNTIL_MS,
)
from amends.schemas.commands import Incident, IncidentState, Phase, StatusRecord
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.rules.approvals import APPROVAL_INCIDENT, Approval, ApprovalState, why_decision_ignored
from amends.schemas.rules.incident_decisions import confirming

ID_CHARACTERS = 8


class PendingApproval(Record):
    """A request for the approval of one call."""

    incident: Incident
    approval: Approval  # as originally requested

    @property
    def id(self) -> str:
        return f"{self.incident.incident_id}.{self.approval.version}"

    @property
    def short_id(self) -> str:
        return f"{self.incident.incident_id[:ID_CHARACTERS]}.{self.approval.version}"

    @property
    def is_open(self) -> bool:
        return self.incident.state is IncidentState.OPEN

    def is_numbered(self, wanted: str) -> bool:
        """Return whether `wanted` includes a request number."""
        return "." in wanted


def parse_approval_request(incident: Incident) -> PendingApproval | None:
    """Return the approval request in an incident, or None if the incident is of another kind."""
    attributes = incident.attributes
    if incident.kind != APPROVAL_INCIDENT or ARGUMENT_DIGEST not in attributes:
        return None
    return PendingApproval(
        incident,
        Approval(
            ApprovalState.REQUESTED,
            int(attributes[APPROVAL_EPOCH]),
            attributes[ARGUMENT_DIGEST],
            attributes[REQUESTED_BY],
            incident.agent_id,
            int(attributes[REQUESTED_OFFSET]),
            int(attributes[UNTIL_MS]),
            int(attributes[APPROVAL_VERSION]),
        ),
    )


def newest_first(incidents: Iterable[Incident]) -> list[PendingApproval]:
    """Return the approval requests among `incidents`, newest first."""
    found = [request for incident in incidents if (request := parse_approval_request(incident)) is not None]
    return sorted(found, key=lambda request: request.incident.opened_at_ms, reverse=True)


def describe_request_state(request: PendingApproval, now_ms: int) -> str:
    """Return a request's state, as shown in tables and in `--json` output."""
    if not request.is_open:
        return request.incident.closed_by or "over"
    if now_ms >= request.approval.until_ms:
        return "expired"
    attributes = request.incident.attributes
    return f"waits for a person other than {attributes[UNCONFIRMED_BY]}" if UNCONFIRMED in attributes else "waits"


def build_approval_decision(
    request: PendingApproval, decision: Decision, by: str, reason: str, now_ms: int, stands_ms: int | None
) -> Resolution:
    """Build the ledger event for a decision. An approval is valid for `stands_ms` from `now_ms`."""
    event = Resolution(
        workflow_id=request.incident.workflow_id,
        decision=decision,
        writer=Party.PERSON,
        by=by,
        step_id=request.incident.step_id,
        workflow_offset=request.incident.workflow_offset,
        version=request.approval.version,
        reason=reason,
        timestamp_ms=now_ms,
        step_epoch=request.approval.epoch,
        argument_digest=request.approval.argument_digest,
        expires_at_ms=None if stands_ms is None else now_ms + stands_ms,
    )
    return confirming(event, request.incident.attributes) or event


def why_decision_has_no_effect(
    request: PendingApproval, event: Resolution, status: StatusRecord | None, now_ms: int, wanted: str
) -> str:
    """Return why a decision would have no effect, or "" if it would be accepted.

    Args:
        status: The workflow's latest status record.
        wanted: The request id as the operator typed it.
    """
    number = wanted.partition(".")[2]
    if number and number != str(request.approval.version):
        return (
            f"request {wanted} is not the current request, and the arguments may have changed. Review "
            f"{request.short_id} instead: amends approvals show {request.short_id}"
        )
    same_instance = status is not None and status.workflow_offset == request.incident.workflow_offset
    published = None
    if status is not None and same_instance:
        published = next(
            (published for published in status.approvals if published.step_id == request.incident.step_id), None
        )
        if status.phase is not Phase.RUNNING:
            return f"the workflow is {status.phase}, so its agent can make no more calls"
    takes_back = (
        event.decision is Decision.REJECT and published is not None and published.state == ApprovalState.GRANTED
    )
    if not request.is_open and not takes_back:
        return f"request {request.short_id} is already closed: {request.incident.closed_by or 'no longer pending'}"
    epoch = status.epoch if status is not None and same_instance else request.approval.epoch
    approval = request.approval
    if takes_back and published is not None:
        approval = approval._replace(state=ApprovalState.GRANTED, by=published.by, until_ms=published.until_ms)
    if event.approved_by is None and confirming(event, request.incident.attributes) is None:
        return (
            f"{event.by} has already approved this call; the approval takes effect once a second operator confirms it"
        )
    why = why_decision_ignored(approval, event, epoch, now_ms)
    return f"request {request.short_id}: {why}" if why else ""
