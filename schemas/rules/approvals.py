"""The state machine of a call's approval, shared by the processor, the producer and the console. No I/O.

| State     | REQUESTED again         | approve  | reject   | STARTED                 | NOT_EXECUTED |
|-----------|-------------------------|----------|----------|-------------------------|--------------|
| requested | new request if expired  | granted  | rejected | incident                |              |
| granted   | new request if expired  |          | rejected | used, or an incident    |              |
| rejected  |                         |          |          | incident                |              |
| used      | new request, or ignored |          |          | re-send, or an incident | granted      |

- A request names a step, its epoch and the digest of its arguments, and expires after a time. A request with different
  arguments replaces the earlier request and any decision on it.
- A decision applies only to the request that it names. The requester cannot approve.
- A grant is valid for one call until it expires. If two agents of one workflow wait for it and the service is not
  idempotent, the first STARTED uses it, and the other agent learns which attempt did. If the service is idempotent, the
  second call is a re-send of the same step.
- The agent withdraws a request, and any unused grant, with a request that is open for no time. Both then count as
  expired, so an equal call has to ask again.
- Expiry is judged by the broker's append time of the STARTED.
- A rollback voids an unused grant. A rejection holds in every epoch, and for every step that requests the same tool
  with the same arguments.

A withdrawal has `stands_ms` 0. A protected run that pauses lists its waiting calls, including those of its children, in
the heartbeat attribute `awaits_approvals`.
"""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple

from amends.schemas._record import replace
from amends.schemas.commands import ApprovalReport
from amends.schemas.contract import ENDLESS_MS
from amends.schemas.facts import Decision, RequestedApproval, Resolution, StepEvent
from amends.schemas.rules.incident_decisions import is_same_person

APPROVAL_INCIDENT = "approval"
"""The kind of the incident that is open while a request waits for an operator."""


class ApprovalState(StrEnum):
    REQUESTED = "requested"
    GRANTED = "granted"
    REJECTED = "rejected"
    USED = "used"


class Approval(NamedTuple):
    """The approval status of one call. Times are in milliseconds, by the broker's clock."""

    state: ApprovalState
    epoch: int
    argument_digest: str
    requested_by: str
    agent_id: str
    requested_offset: int
    until_ms: int  # when the request expires or, once granted, the grant
    version: int  # the number of requests so far
    by: str = ""  # the operator who decided
    reason: str = ""
    used_by: str = ""  # the attempt that used the grant
    refused: str = ""  # why the last decision or use was ignored


def build_withdrawal(request: StepEvent, at_ms: int) -> StepEvent:
    """Build the event that withdraws the request which a REQUESTED event made."""
    assert request.approval is not None
    return replace(request, approval=replace(request.approval, stands_ms=0), timestamp_ms=at_ms)


def is_withdrawal(terms: RequestedApproval) -> bool:
    """Return whether a REQUESTED event with these terms withdraws the step's request."""
    return terms.stands_ms == 0


def request_approval(
    before: Approval | None, terms: RequestedApproval, agent_id: str, epoch: int, offset: int, at_ms: int
) -> Approval:
    """Apply a request. An earlier request with the same arguments is kept if it is still valid or was rejected."""
    if before is not None and before.argument_digest == terms.argument_digest:
        stands = before.state in (ApprovalState.REQUESTED, ApprovalState.GRANTED)
        if is_withdrawal(terms):
            withdrawn = before._replace(state=ApprovalState.REQUESTED, until_ms=0, by="", reason="", refused="")
            return withdrawn if stands else before
        if before.state is ApprovalState.REJECTED or (stands and before.epoch == epoch and at_ms < before.until_ms):
            return before
    return Approval(
        ApprovalState.REQUESTED,
        epoch,
        terms.argument_digest,
        terms.requested_by,
        agent_id,
        offset,
        at_ms + min(terms.stands_ms, ENDLESS_MS),
        1 if before is None else before.version + 1,
    )


def why_decision_ignored(approval: Approval, resolution: Resolution, epoch: int, at_ms: int) -> str:
    """Return the reason why an operator's decision has no effect, or "" if it applies.

    Args:
        epoch: The workflow's current epoch.
    """
    approves = resolution.decision is Decision.APPROVE
    if approval.state is ApprovalState.USED:
        return f"{approval.by} approved it, and the call was made"
    if approval.state is ApprovalState.REJECTED:
        return f"it was rejected by {approval.by}, and stays rejected"
    if approval.state is ApprovalState.GRANTED and approves:
        return f"it was already approved by {approval.by}"
    if resolution.step_epoch != approval.epoch or approval.epoch != epoch:
        return "the workflow was rolled back after the request: the agent will ask again if it still needs the call"
    if resolution.argument_digest != approval.argument_digest:
        return "the arguments have changed: review the current request"
    if resolution.version != approval.version:
        return f"the decision was made on request {resolution.version}, but request {approval.version} is open now"
    if at_ms >= approval.until_ms:
        return "it expired: the agent will ask again if it still needs the call"
    if not approves:
        return ""
    for person in (resolution.by, resolution.approved_by or ""):
        if is_same_person(person, approval.requested_by) or is_same_person(person, approval.agent_id):
            return f"{person} requested this call and cannot approve it"
    if resolution.expires_at_ms is None or resolution.expires_at_ms <= at_ms:
        return "the approval had expired before it was given: set an expiry in the future"
    return ""


def decide_approval(approval: Approval, resolution: Resolution, epoch: int, at_ms: int) -> Approval:
    """Apply an operator's decision. If it has no effect, record the reason in `refused`."""
    why = why_decision_ignored(approval, resolution, epoch, at_ms)
    if why:
        return approval._replace(refused=why)
    if resolution.decision is Decision.REJECT:
        return approval._replace(state=ApprovalState.REJECTED, by=resolution.by, reason=resolution.reason, refused="")
    assert resolution.expires_at_ms is not None
    return approval._replace(
        state=ApprovalState.GRANTED,
        by=resolution.by,
        reason=resolution.reason,
        until_ms=resolution.expires_at_ms,
        refused="",
    )


def use_grant(
    approval: Approval, terms: RequestedApproval | None, attempt: str, epoch: int, at_ms: int, *, sent: str = ""
) -> Approval | str:
    """Apply the STARTED of `attempt`. Return the new approval, or the reason why the attempt was not approved.

    Args:
        sent: Another attempt of the step that was already sent to a non-idempotent service, or "".
    """
    if sent and approval.used_by != attempt:
        return already_used(sent)
    if approval.state is ApprovalState.USED and approval.epoch == epoch:
        is_same = terms is None or terms.argument_digest == approval.argument_digest
        return approval if is_same else "other arguments were approved"  # a re-send of the same step
    if approval.state is not ApprovalState.GRANTED:
        return f"it was {approval.state}" + (f" by {approval.by}" if approval.by else "")
    if terms is None or terms.argument_digest != approval.argument_digest:
        return "other arguments were approved"
    if epoch != approval.epoch:
        return "it was approved in an earlier epoch"
    if at_ms >= approval.until_ms:
        return "the approval had expired"
    return approval._replace(state=ApprovalState.USED, used_by=attempt)


def already_used(attempt: str) -> str:
    """Return the reason given to a second attempt that tries to use a grant."""
    return f"it was used by another process (attempt {attempt}), and is valid for only one call"


def release_grant(approval: Approval, attempt: str) -> Approval:
    """Make the grant available again if the attempt that used it ended NOT_EXECUTED."""
    if approval.state is not ApprovalState.USED or approval.used_by != attempt:
        return approval
    return approval._replace(state=ApprovalState.GRANTED, used_by="", refused="")


def published_approval(step_id: str, approval: Approval, epoch: int, *, is_open: bool = False) -> ApprovalReport | None:
    """Return the approval status to publish to an agent in `epoch`, or None if the agent does not need it.

    Published are requests and grants of this epoch, all rejections, and a grant that two attempts tried to use. While
    the call `is_open`, an unused approval of an earlier epoch is also published, because the agent would otherwise take
    its absence as permission to proceed.
    """
    rejected = approval.state is ApprovalState.REJECTED
    is_used = approval.state is ApprovalState.USED
    is_over = approval.epoch != epoch and (is_used or not is_open)
    if not rejected and ((is_used and not approval.refused) or is_over):
        return None
    return ApprovalReport(
        step_id,
        approval.state.value,
        approval.epoch,
        approval.argument_digest,
        approval.version,
        approval.used_by if is_used else approval.by,
        approval.reason if rejected else approval.refused or approval.reason,
        approval.until_ms,
    )
