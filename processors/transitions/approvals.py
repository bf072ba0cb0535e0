"""Track the approval of calls in a workflow's state. The rules themselves are in `schemas.rules.approvals`.

A step that was REQUESTED but never STARTED has no effect, so it neither keeps the workflow open nor contradicts a
reported success. An `approval` incident is open while a request waits for an operator. It closes when the operator
decides, when the agent withdraws the request, when a new request replaces an expired one, or when the epoch ends.
"""

from __future__ import annotations

import dataclasses
from typing import Final

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import RUNNING
from amends.processors.model.state.step import ATTEMPT_OPEN, Attempt, AttemptState, Step
from amends.processors.steps import call_attempts
from amends.schemas._record import replace
from amends.schemas.attributes.incidents import (
    APPROVAL_EPOCH,
    APPROVAL_VERSION,
    ARGUMENT_DIGEST,
    REQUESTED_BY,
    REQUESTED_OFFSET,
    UNTIL_MS,
)
from amends.schemas.commands import ApprovalReport
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Party, Resolution, StepEvent, StepStatus
from amends.schemas.rules import approvals
from amends.schemas.rules.approvals import APPROVAL_INCIDENT, Approval, ApprovalState

NOT_APPROVED = "not_approved"
"""The incident kind for a call that was made without a valid approval."""

STATUS_APPROVALS_MAX = 64
_STARTED: Final = StepStatus.STARTED
_REQUESTED: Final = StepStatus.REQUESTED
_AGENT: Final = Party.AGENT


def after_step_event(workflow: Workflow, step: Step, event: StepEvent, offset: int, at_ms: int) -> Step:
    """Return the step with its approval updated for an event that has already been applied to its attempts.

    Call it only for a step that has an approval, or whose contract or event says that it needs one.
    """
    status = event.status
    approval = step.approval
    if status is _STARTED:
        return _apply_started(workflow, step, event, offset, at_ms) if event.writer is _AGENT else step
    if status is _REQUESTED:
        return _apply_request(workflow, step, event, offset, at_ms)
    if approval is not None and status is StepStatus.NOT_EXECUTED:
        given = approvals.release_grant(approval, event.attempt)
        step = step if given is approval else replace(step, approval=given)
        if not _sent_beside(step, approval.used_by):
            return call_attempts.without_incident(step, NOT_APPROVED, at_ms, "it was not called")
    return step


def _sent_beside(step: Step, but: str) -> str:
    """Return the name of the first attempt other than `but` that may have been sent, or "" if there is none."""
    return next((a.name for a in step.attempts if a.name != but and _is_sent(a)), "")


def _is_sent(attempt: Attempt) -> bool:
    return attempt.state is not AttemptState.NOT_EXECUTED


def _sent_for_another(workflow: Workflow, step: Step, but: str) -> str:
    """Return `_sent_beside` if the service treats every send as a separate call, and "" otherwise."""
    contract = workflow.contract_of(step)
    if contract is None or contract.call.idempotency is not Idempotency.NEITHER:
        return ""
    return _sent_beside(step, but)


def apply_approval_decision(workflow: Workflow, step: Step, event: Resolution, at_ms: int) -> Step:
    """Return the step after an operator's decision to approve or reject its call, which may itself be invalid."""
    before = step.approval
    header = workflow.header
    if before is None:
        return step
    decision = dataclasses.replace(event, by=truncate_text(event.by), reason=truncate_text(event.reason))
    after = approvals.decide_approval(before, decision, header.epoch, at_ms)
    if header.phase is not RUNNING and after.state is not before.state:
        after = before._replace(refused=f"the workflow is {header.phase}: its agent makes no more calls")
    step = replace(step, approval=after)
    if after.state is before.state:
        return step
    return call_attempts.without_incident(step, APPROVAL_INCIDENT, at_ms, f"{after.state} by {decision.by}")


def close_lapsed_requests(workflow: Workflow, at_ms: int) -> None:
    """Close the approval incidents of ended epochs, and all of them if the workflow is no longer running."""
    header = workflow.header
    for number in sorted(workflow.asked & workflow.with_incidents):
        step = workflow.steps[number]
        if step.approval is None or (header.phase is RUNNING and step.approval.epoch == header.epoch):
            continue
        workflow.put(call_attempts.without_incident(step, APPROVAL_INCIDENT, at_ms, "the request is obsolete"))


def approvals_for_status(workflow: Workflow) -> tuple[ApprovalReport, ...]:
    """Return the approvals for the status record: this epoch's requests and grants, and all rejections.

    If there are too many, the newest are kept. Those of open calls are always kept, because an agent that finds no
    entry concludes that it may call.
    """
    live = workflow.live
    asked = (workflow.steps[number] for number in sorted(workflow.asked, key=lambda number: (number in live, number)))
    epoch = workflow.header.epoch
    found = (
        approvals.published_approval(s.step_id, s.approval, epoch, is_open=s.number in live)
        for s in asked
        if s.approval is not None
    )
    return tuple(approval for approval in found if approval is not None)[-STATUS_APPROVALS_MAX - len(live) :]


def attributes_of(step: Step) -> dict[str, str]:
    """Return the incident attributes that an operator's decision on an approval must quote."""
    approval = step.approval
    if approval is None:
        return {}
    return {
        APPROVAL_EPOCH: str(approval.epoch),
        ARGUMENT_DIGEST: approval.argument_digest,
        REQUESTED_BY: approval.requested_by,
        REQUESTED_OFFSET: str(approval.requested_offset),
        UNTIL_MS: str(approval.until_ms),
        APPROVAL_VERSION: str(approval.version),
    }


def _apply_request(workflow: Workflow, step: Step, event: StepEvent, offset: int, at_ms: int) -> Step:
    header = workflow.header
    terms = event.approval
    if terms is None or event.epoch != header.epoch or header.phase is not RUNNING:
        return step
    before = step.approval
    if approvals.is_withdrawal(terms):
        if before is None or before.argument_digest != terms.argument_digest:
            return step
        after = approvals.request_approval(before, terms, header.agent_id, event.epoch, offset, at_ms)
        step = replace(step, approval=after)
        return call_attempts.without_incident(step, APPROVAL_INCIDENT, at_ms, "withdrawn by the agent")
    if before is not None and before.state is ApprovalState.USED:
        sent = _sent_for_another(workflow, step, event.attempt)
        if sent:  # the requester missed that send; one step cannot be approved for a second call
            return replace(step, approval=before._replace(refused=approvals.already_used(sent)))
    after = approvals.request_approval(before, terms, header.agent_id, event.epoch, offset, at_ms)
    if after is before:
        return step
    earlier = _rejection_of(workflow, terms.argument_digest)
    if earlier is not None:
        after = after._replace(state=ApprovalState.REJECTED, by=earlier.by, reason=earlier.reason)
        return replace(step, approval=after, effect=event.side_effect_classification)
    step = replace(step, approval=after, effect=event.side_effect_classification)
    step = call_attempts.without_incident(step, APPROVAL_INCIDENT, at_ms, "replaced by a new request")
    who = terms.requested_by or header.agent_id or "its agent"
    return call_attempts.with_incident(
        step, APPROVAL_INCIDENT, f"{who} requests approval to call {step.tool_name}", offset, at_ms
    )


def _rejection_of(workflow: Workflow, argument_digest: str) -> Approval | None:
    """Return the rejection of a call with the same arguments, from any step and epoch."""
    found = (workflow.steps[number].approval for number in sorted(workflow.asked))
    return next(
        (a for a in found if a and a.state is ApprovalState.REJECTED and a.argument_digest == argument_digest), None
    )


def _apply_started(workflow: Workflow, step: Step, event: StepEvent, offset: int, at_ms: int) -> Step:
    approval = step.approval
    if approval is None and workflow.header.observe:
        return step
    if not any(a.name == event.attempt and a.started_offset == offset and _is_sent(a) for a in step.attempts):
        return step  # a duplicate, or known not to have been sent
    if approval is None:
        why = "no approval was requested"
    elif event.epoch != workflow.header.epoch:
        why = "its epoch is over, which voids the approvals granted in it"
    else:
        sent = _sent_for_another(workflow, step, event.attempt)
        is_kept = approval.state is ApprovalState.USED and not workflow.is_marked_step(step)
        epoch = approval.epoch if is_kept else event.epoch  # a call that survives a rollback keeps its grant
        after = approvals.use_grant(approval, event.approval, event.attempt, epoch, at_ms, sent=sent)
        if isinstance(after, Approval):
            return step if after is approval else replace(step, approval=_flag_for_open_attempts(after, step))
        why = after
        step = replace(step, approval=approval._replace(refused=why))
    reason = f"{step.tool_name} was called without a valid approval: {why}"
    return call_attempts.with_incident(step, NOT_APPROVED, reason, offset, at_ms)


def _flag_for_open_attempts(used: Approval, step: Step) -> Approval:
    """Return a grant that has just been used, flagged as such for any earlier attempt that is still open.

    That attempt may have been rejected, and its agent may not see a status record before this one.
    """
    if any(a.state is ATTEMPT_OPEN and a.name != used.used_by for a in step.attempts):
        return used._replace(refused=approvals.already_used(used.used_by))
    return used
