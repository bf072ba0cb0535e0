"""Apply a proposed timeout, if it is still due when it reaches the ledger."""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.state.step import ATTEMPT_OPEN, Step
from amends.processors.model.state.undo import UNDO_DUE
from amends.processors.model.undo_window import armed_offset
from amends.processors.steps import call_attempts, undo_attempts
from amends.processors.steps.reconciliation import last_end_offset
from amends.processors.transitions import (
    failure_detection,
    failure_policy,
    interrupted_turns,
    waiting_jobs,
)
from amends.processors.transitions.compensation import end_reconciliation, put, window_ran_out
from amends.processors.transitions.workflow_events import apply_workflow_event
from amends.schemas.facts import (
    Timeout,
    TimeoutKind,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.policy import FailedBy
from amends.schemas.rules.interrupted_turns import UNCONTINUED
from amends.schemas.rules.unanswered_pauses import read_prepared_success


def apply_timeout(workflow: Workflow, event: Timeout, offset: int, at_ms: int, idle_gaps: IdleGaps) -> None:
    """Apply a Timeout, unless it was appended too early or a later event has re-armed its timer."""
    step = workflow.find(event.step_id)
    kind = event.kind
    match kind:
        case TimeoutKind.HEARTBEAT | TimeoutKind.DEADLINE:
            reason = failure_detection.timeout_reason(workflow.header, event, idle_gaps, at_ms)
            if reason is None:
                return
            if kind is TimeoutKind.HEARTBEAT and _succeed_at_expiry(workflow, offset, at_ms):
                return
            if kind is TimeoutKind.HEARTBEAT and waiting_jobs.may_wait(workflow):
                waiting_jobs.wait_for_retry(workflow, reason, offset, at_ms)
                return
            is_finish_overdue = workflow.header.failures.finishing_since_ms and kind is TimeoutKind.DEADLINE
            if workflow.header.lease.awaits_agent or is_finish_overdue:  # its policy is to finish past the pivot
                workflow.with_incident("unfinished", reason, offset, at_ms)
                return
            by = FailedBy.SILENCE if kind is TimeoutKind.HEARTBEAT else FailedBy.DEADLINE
            failure_policy.fail(workflow, by, reason, offset, at_ms)
        case TimeoutKind.STEP:
            if event.attempt is None:  # it reports an unserved lane, which changes no workflow
                return
            if step is not None and _is_step_due(step, event, at_ms):
                after = call_attempts.time_out(step, event.attempt, workflow.contract_of(step), offset, at_ms)
                put(workflow, after, offset, at_ms)
        case TimeoutKind.UNDO:
            if step is not None and _is_undo_due(step, at_ms):
                generation = event.generation or 0
                attempt = event.undo_attempt or 0
                contract = workflow.contract_of(step)
                after = undo_attempts.undo_timed_out(step, generation, attempt, contract, offset, at_ms)
                put(workflow, after, offset, at_ms)
        case TimeoutKind.RECONCILIATION:
            if step is not None and event.armed_offset == last_end_offset(step):
                end_reconciliation(workflow, step, offset, at_ms)
        case TimeoutKind.WINDOW:
            if step is None or step.number not in workflow.outstanding:
                return
            if event.armed_offset == armed_offset(step):
                window_ran_out(workflow, step, offset, at_ms)


def _succeed_at_expiry(workflow: Workflow, offset: int, at_ms: int) -> bool:
    """Keep a chat's finished calls when its lease or its pause expires, if it has asked for that. Return whether so."""
    header = workflow.header
    if header.chat.keeps_finished and header.pause is None and not header.lease.awaits_agent:
        interrupted_turns.mark(workflow, UNCONTINUED)
        apply_workflow_event(workflow, interrupted_turns.build_success(workflow), offset, at_ms)
        return True
    prepared = None if header.pause is None else read_prepared_success(header.lease.if_unanswered)
    if prepared is None or not prepared.at_expiry:
        return False
    if header.chat.keeps_finished and not prepared.abandoned:  # otherwise a late answer would go on from undone calls
        interrupted_turns.mark(workflow, UNCONTINUED)
    template = WorkflowEvent(header.workflow_id, header.epoch, WorkflowStatus.SUCCEEDED)
    apply_workflow_event(workflow, prepared.to_event(template), offset, at_ms)
    return True


def _is_step_due(step: Step, event: Timeout, at_ms: int) -> bool:
    return any(
        a.name == event.attempt
        and a.state is ATTEMPT_OPEN
        and a.armed_offset == event.armed_offset
        and at_ms >= a.armed_at_ms + a.lease_ms
        for a in step.attempts
    )


def _is_undo_due(step: Step, at_ms: int) -> bool:
    undo = step.undo
    return undo is not None and (undo.state is UNDO_DUE or at_ms >= undo.opened_at_ms + undo.lease_ms)
