"""The state machine's entry point: `apply_event` computes a workflow's state after one ledger event.

All events of a workflow are on one ledger partition, and its state is the result of applying them in order. A rollback
has no record of its own: the event that triggers it ends the epoch (`rollback`) and marks all steps, or those after a
savepoint, for compensation, even if their events arrive later.

Each further event advances the marked steps (`compensation`). A step that took effect gets an undo, an unknown one is
reconciled first, and one that cannot be undone automatically becomes an incident. When nothing is outstanding, a fully
rolled back workflow closes (`completion`). After a rollback to a savepoint, the workflow keeps running throughout. In
both cases, a late effect restarts the compensation.

Every event is handled in every state. There is no I/O, clock or randomness: `at_ms` is the broker's append time.
"""

from __future__ import annotations

import dataclasses
from typing import Final

from amends.processors.aggregate import (
    doubted_refusals,
    late_findings,
    missed_records,
    replaced_agents,
    retried_calls,
    undo_rechecks,
)
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.amounts import with_amount
from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import NOT_STARTED, ROLLBACK_PHASES, RUNNING, SUCCEEDED
from amends.processors.model.state.step import ABSENT, UNKNOWN, Step
from amends.processors.model.step_queries import call_status, find_open_incident, is_doubted_refusal
from amends.processors.steps import call_attempts, operator_decisions, outages, undo_attempts, undo_edits
from amends.processors.steps.reconciliation import is_permanent_refusal
from amends.processors.transitions import (
    acknowledgements,
    approvals,
    child_side,
    completion,
    failure_policy,
    two_person_rule,
    unanswered_calls,
    undo_requests,
)
from amends.processors.transitions.compensation import end_resending, put
from amends.processors.transitions.timeout_events import apply_timeout
from amends.processors.transitions.workflow_events import AGENT, apply_start, apply_workflow_event, is_free_for
from amends.schemas._record import replace
from amends.schemas.attributes.calls import AMOUNT, FENCE
from amends.schemas.attributes.children import QUEUED_BY
from amends.schemas.attributes.decisions import IF_OPEN, IF_UNKNOWN, IN_ADVANCE, KIND
from amends.schemas.attributes.lookups import PART, PARTS
from amends.schemas.attributes.undo_requests import FINDING
from amends.schemas.attributes.undos import AFTER_UNDO, DOUBTED, MAY_HAVE_MISSED, NEW_ID, PROVISIONAL, UNCHANGED
from amends.schemas.attributes.workflows import IF_BEGUN_BY
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import (
    REQUEST_NOT_ALLOWED,
    UNKNOWN_OFFSET,
    Decision,
    LedgerEvent,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    StepStatus,
    Timeout,
    UndoEvent,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.rules.incident_decisions import is_probe_request, keeps_earlier_calls
from amends.schemas.rules.lookups import SKIP_MIN, with_skip
from amends.schemas.rules.operator_actions import Action, action_of
from amends.schemas.rules.parent_child import UNDONE_BY_RELATIVE
from amends.schemas.serialization.codec import WIRE_NAMES

_STARTED: Final = StepStatus.STARTED
_HEARTBEAT: Final = StepStatus.HEARTBEAT
_FAILED: Final = StepStatus.FAILED
_STEP_SUCCEEDED: Final = StepStatus.SUCCEEDED
_ANSWERS: Final = (_STEP_SUCCEEDED, _FAILED, StepStatus.UNKNOWN)
_COMPENSATOR: Final = Party.COMPENSATOR
_WORKFLOW_STARTED: Final = WorkflowStatus.STARTED
_OF_AGENTS: Final = (StepEvent, WorkflowEvent)
_CHILD_CLOSED: Final = WorkflowStatus.CHILD_CLOSED

EFFECT_AFTER_SUCCESS = "effect_after_success"
UNREAD_MAX = 64
"""How many offsets of unreadable records are stored per workflow. Further ones are only counted."""


def apply_event(
    workflow: Workflow, event: LedgerEvent, contract: str, offset: int, at_ms: int, idle_gaps: IdleGaps
) -> None:
    """Apply the event at `offset`, appended at `at_ms`, to the workflow. An offset already applied is ignored.

    Args:
        contract: The digest of the contract that the event carried, or "".
        idle_gaps: The partition's idle gaps, with `at_ms` already recorded.
    """
    header = workflow.header
    if offset <= header.applied_to:
        return
    if offset - header.applied_to > SKIP_MIN and header.applied_to != NOWHERE:
        # A later reader of this workflow can seek past the records in between (`schemas.rules.lookups`).
        header = replace(header, skips=with_skip(header.skips, header.applied_to, offset))
    is_from_its_agent = _renews(workflow, event, at_ms)  # which also shows that the event belongs to this run
    if is_from_its_agent:
        workflow.put_progress(replace(header, applied_to=offset, armed_offset=offset, armed_at_ms=at_ms))
        if header.lease.awaits_agent and failure_policy.is_agent_active(header, event):
            failure_policy.take_over(workflow, header.lease.instance, at_ms)
        if header.incidents:
            _close_silent_agent_incident(workflow, at_ms)
    else:
        workflow.put_progress(replace(header, applied_to=offset))
    if type(event) is WorkflowEvent:
        if event.status is _WORKFLOW_STARTED:
            if child_side.may_begin(event) or _belongs(workflow, event, offset, at_ms):
                apply_start(workflow, event, offset, at_ms)
            return
        if IF_BEGUN_BY in event.attributes and event.attributes[IF_BEGUN_BY] != header.scope:
            return
    elif type(event) is Resolution:
        if FINDING in event.attributes:
            undo_requests.apply_finding(workflow, event)
            return
        if action_of(event) is Action.ACKNOWLEDGE:
            acknowledgements.acknowledge_page(workflow, event)
            return
        if IF_OPEN in event.attributes and not _is_undecided(workflow, event):
            return
        if IF_UNKNOWN in event.attributes and not _is_unknown(workflow, event):
            return
        decision = two_person_rule.confirmed(workflow, event, offset, at_ms)
        if decision is None:  # the two-person rule is not satisfied yet
            return
        event = decision
        if event.unread_offset is not None:
            was_read(workflow, event.unread_offset, at_ms, event.by)  # even if the workflow's start was unreadable
            return
        if KIND in event.attributes:
            acknowledgements.acknowledge(workflow, event, at_ms)  # even for an orphan event, which has no start
            completion.close(workflow, offset, at_ms)
            return
    if not (is_from_its_agent or _belongs(workflow, event, offset, at_ms)):
        return
    if isinstance(event, StepEvent):
        _apply_step_event(workflow, event, contract, offset, at_ms)
    elif isinstance(event, UndoEvent):
        _apply_undo_event(workflow, event, offset, at_ms)
    elif isinstance(event, WorkflowEvent):
        apply_workflow_event(workflow, event, offset, at_ms)
    elif isinstance(event, Resolution):
        _apply_resolution(workflow, event, offset, at_ms)
    elif isinstance(event, Timeout):
        apply_timeout(workflow, event, offset, at_ms, idle_gaps)
    elif is_last_part(event):  # only a snapshot is left
        workflow.update_replay(snapshot_at_ms=at_ms, snapshot_to=event.folded_to)
    if workflow.header.phase is not RUNNING:
        completion.close(workflow, offset, at_ms)
    if workflow.asked:
        approvals.close_lapsed_requests(workflow, at_ms)


def apply_unreadable(workflow: Workflow, offset: int, at_ms: int, reason: str) -> None:
    """Note an unreadable record. An incident stays open until the record is redriven or an operator decides."""
    header = workflow.header
    if offset <= header.applied_to:
        return
    full = len(header.replay.unread) >= UNREAD_MAX
    unread = header.replay.unread if full else (*header.replay.unread, offset)
    beyond = header.replay.unread_beyond + 1 if full else 0
    workflow.update_header(applied_to=offset, skips=with_skip(header.skips, header.applied_to, offset))
    workflow.update_replay(unread=unread, unread_beyond=beyond)
    workflow.with_incident("unreadable", f"the record at offset {offset} could not be read: {reason}", offset, at_ms)
    if header.phase in (Phase.COMPENSATED, Phase.CLOSED_WITH_LOSS):
        workflow.update_header(phase=Phase.TURNED)
    child_side.answer(workflow)


def was_read(workflow: Workflow, unread_offset: int, at_ms: int, by: str) -> None:
    """Clear an unreadable record, because its redrive was applied or an operator decided on it."""
    header = workflow.header
    beyond = header.replay.unread_beyond
    unread = tuple(o for o in header.replay.unread if o != unread_offset)
    if unread == header.replay.unread:
        if beyond and unread_offset > unread[-1]:
            beyond -= 1
        elif unread == (NOWHERE,):
            unread = ()
        else:
            return
    elif not unread and beyond:  # records that were only counted remain; NOWHERE represents one of them
        unread = (NOWHERE,)
        beyond = beyond - 1
    workflow.update_replay(unread=unread, unread_beyond=beyond)
    if not unread:
        workflow.without_incident("unreadable", at_ms, by)
        completion.close(workflow, workflow.header.applied_to, at_ms)


# --- ownership of events ----------------------------------------------------------------------------------------------


def _belongs(workflow: Workflow, event: LedgerEvent, offset: int, at_ms: int) -> bool:
    header = workflow.header
    if header.phase is not NOT_STARTED and event.workflow_offset in (header.started_offset, UNKNOWN_OFFSET):
        return True
    if header.phase is NOT_STARTED and header.started_offset != NOWHERE:
        reason = f"it began at offset {header.started_offset}, which the ledger no longer holds: its events are ignored"
        workflow.with_incident("start_gone", reason, offset, at_ms)
        return False
    if header.phase is NOT_STARTED:
        workflow.with_incident("stray", f"a {WIRE_NAMES[type(event)]} of a workflow with no known start", offset, at_ms)
        return False
    reason = (
        f"a {WIRE_NAMES[type(event)]} of the run that began at offset {event.workflow_offset}, which is not in memory"
    )
    workflow.with_incident("stray", reason, offset, at_ms)
    return False


def _renews(workflow: Workflow, event: LedgerEvent, at_ms: int) -> bool:
    """Whether this event renews the heartbeat lease.

    Any event from an agent in the current epoch does, even if another agent has since resumed the workflow. So does a
    workflow event from the owner in an earlier epoch, because a slow or stopped processor may not have reported the new
    epoch yet. A STARTED that is rejected does not.
    """
    header = workflow.header
    if header.phase is not RUNNING or not isinstance(event, _OF_AGENTS):
        return False
    if event.writer is not AGENT or event.workflow_offset not in (UNKNOWN_OFFSET, header.started_offset):
        return False
    if type(event) is WorkflowEvent and event.status is _WORKFLOW_STARTED:
        return child_side.may_resume(header.parent_link, event) and is_free_for(header, event, at_ms)
    if event.status is _CHILD_CLOSED or QUEUED_BY in event.attributes:  # written by the child's agent, not the parent's
        return False
    if event.workflow_offset == UNKNOWN_OFFSET and IF_BEGUN_BY in event.attributes:  # its agent has given up
        return False
    if event.epoch == header.epoch:
        return True
    named = event.instance if isinstance(event, WorkflowEvent) else ""
    return event.epoch < header.epoch and named != "" and truncate_text(named) == header.lease.instance


def _close_silent_agent_incident(workflow: Workflow, at_ms: int) -> None:
    """Close the `agent_silent` incident, if any, because the agent has written again."""
    if find_open_incident(workflow.header.incidents, "agent_silent") is not None:
        workflow.without_incident("agent_silent", at_ms, "the agent")


# --- events of a step and its undo ------------------------------------------------------------------------------------


def _apply_step_event(workflow: Workflow, event: StepEvent, contract: str, offset: int, at_ms: int) -> None:
    step = workflow.find(event.step_id)
    status = event.status
    if step is None:
        if status is _HEARTBEAT:
            return
        tool_name = truncate_text(event.tool_name)
        step = Step(len(workflow.steps), event.step_id, tool_name, event.epoch, offset, at_ms, contract=contract)
    elif contract and not step.contract:
        step = replace(step, contract=contract)
    declared = workflow.contract_of(step)
    after = call_attempts.apply_step_event(step, event, declared, offset, at_ms)
    if status is _STARTED and workflow.header.lease.resumptions:
        after = replaced_agents.note_sender(workflow, step, after, event)
    attributes = event.attributes
    if AMOUNT in attributes:
        after = with_amount(after, attributes)
    may_change_doubt = status is _FAILED and (DOUBTED in attributes or step.reconciliation.is_doubted)
    if (
        step.reconciliation.probes
        and workflow.header.finishes_calls
        and doubted_refusals.is_finding_denied(step, after)
    ):
        after = doubted_refusals.report_denied_finding(after, offset, at_ms)
    elif may_change_doubt and after.attempts != step.attempts and not workflow.header.observe:
        after = doubted_refusals.after_refusal(after, event, declared, at_ms)
    if UNCHANGED in attributes:
        after = late_findings.apply_unchanged(after, attributes[UNCHANGED], offset)
    if event.writer is _COMPENSATOR and status in _ANSWERS and after.attempts != step.attempts:
        after = outages.after_resend(after, attributes, at_ms)
    is_kept = workflow.header.phase is SUCCEEDED and not workflow.is_marked_step(after)
    if is_kept and not event.call_id.endswith(UNDONE_BY_RELATIVE):
        after = _after_success(step, after, offset, at_ms)
    needs_approval = event.approval is not None or (declared is not None and declared.approval_ms is not None)
    if needs_approval or after.approval is not None:
        after = approvals.after_step_event(workflow, after, event, offset, at_ms)
    # The agent of a late call needs a new status even if the rollback has ended or may wait for an operator.
    has_rollback_stopped = workflow.header.phase in ROLLBACK_PHASES and (workflow.abandoned or not workflow.outstanding)
    is_late_call = status is not _HEARTBEAT and has_rollback_stopped
    awaits_strict_fence = status is _STARTED and FENCE in attributes
    if awaits_strict_fence or is_late_call:
        workflow.update_header(fenced_offset=offset)
    failed = status is _FAILED and failure_policy.has_just_failed(step, after, event.attempt)
    may_be_retry = event.may_repeat or (
        status is _STEP_SUCCEEDED and retried_calls.may_be_retry(workflow, event.attempt)
    )
    if may_be_retry:
        after = retried_calls.with_output_ids(after, event.output_payload)
    put(workflow, after, offset, at_ms)
    if after.reconciliation.recheck_at_ms:  # a retry suspends the rechecks, which go on if it has had no effect
        completion.set_reviewing(workflow, True)
    if may_be_retry:
        _correct_first_tries(workflow, after, offset, at_ms)
    if failed:
        failure_policy.count_failed_call(workflow, after, event, offset, at_ms)
    elif event.error is not None and is_permanent_refusal(event):
        end_resending(workflow, after.number, event.error, offset, at_ms)


def _correct_first_tries(workflow: Workflow, retry: Step, offset: int, at_ms: int) -> None:
    for step in retried_calls.find_miscredited(workflow, retry):
        put(workflow, step, offset, at_ms)


def _after_success(before: Step, after: Step, offset: int, at_ms: int) -> Step:
    """Return the step after an event in a workflow that has already succeeded.

    A new send is an incident until it is known to have had no effect. It is neither awaited nor reconciled.
    """
    attempt = after.attempts[-1] if len(after.attempts) > len(before.attempts) else None
    is_new_send = attempt is not None and not attempt.repeats
    if is_new_send and call_status(after) is not ABSENT:
        reason = f"{after.tool_name} was started after the workflow had succeeded"
        return call_attempts.with_incident(after, EFFECT_AFTER_SUCCESS, reason, offset, at_ms)
    return _unless_absent(after, at_ms)


def _unless_absent(step: Step, at_ms: int) -> Step:
    """Close the `effect_after_success` incident of a call that proved to have had no effect."""
    if not step.incidents or call_status(step) is not ABSENT:
        return step
    return call_attempts.without_incident(step, EFFECT_AFTER_SUCCESS, at_ms, "it did not happen")


def _apply_undo_event(workflow: Workflow, event: UndoEvent, offset: int, at_ms: int) -> None:
    step = workflow.find(event.step_id)
    if step is None:
        workflow.with_incident("stray", f"an undo event for the unknown step {event.step_id}", offset, at_ms)
        return
    contract = workflow.contract_of(step)
    after = undo_attempts.apply_undo_event(step, event, contract, offset, at_ms)
    if NEW_ID in event.attributes:
        missed_records.note_new_id(workflow, step)
        after = after.with_target(has_new_id=True)
    if step.target.recreated_by:
        after = missed_records.after_old_id(after, contract, offset, at_ms)
    elif MAY_HAVE_MISSED in event.attributes:
        after = missed_records.after_nothing_found(workflow, after, offset, at_ms)
    if PROVISIONAL in event.attributes:
        after = undo_rechecks.after_undo(after, contract, offset, at_ms)
        completion.set_reviewing(workflow, True)
    put(workflow, after, offset, at_ms)


def _is_undecided(workflow: Workflow, event: Resolution) -> bool:
    """Whether the incident that a decision names in `IF_OPEN` is open, and no other decision waits to close it."""
    step = workflow.find(event.step_id or "")
    if step is None:
        return False
    if step.undo is not None and step.undo.decision.pending:
        return False
    return find_open_incident(step.incidents, event.attributes[IF_OPEN]) is not None


def _is_unknown(workflow: Workflow, event: Resolution) -> bool:
    step = workflow.find(event.step_id or "")
    return step is not None and call_status(step) is UNKNOWN


def _apply_resolution(workflow: Workflow, event: Resolution, offset: int, at_ms: int) -> None:
    decision = event.decision
    if decision is Decision.REPLAY_PLAN:
        for shown in event.shown:
            retry = dataclasses.replace(
                event, decision=Decision.RETRY, step_id=shown.step_id, version=shown.version, shown=()
            )
            confirmed = two_person_rule.confirmed(workflow, retry, offset, at_ms)
            if confirmed is not None:
                _apply_resolution(workflow, confirmed, offset, at_ms)
        return
    step = workflow.find(event.step_id)
    if step is None:
        return
    is_ready_for_undo = step.number in workflow.marked and step.number not in workflow.live
    if AFTER_UNDO in event.attributes:
        after = undo_rechecks.apply_answer(workflow, step, event, offset, at_ms)
    elif decision in (Decision.PRESENT, Decision.ABSENT, Decision.UNKNOWN, Decision.MARK_ABSENT):
        if event.probe_number is None:
            after = call_attempts.apply_evidence(step, event, offset, at_ms)
        elif is_doubted_refusal(step):
            after = doubted_refusals.apply_answer(workflow, step, event, offset, at_ms)
        else:
            after = late_findings.apply_answer(workflow, step, event, offset, at_ms)
            if after.reconciliation.recheck_at_ms:
                completion.set_reviewing(workflow, True)
        after = unanswered_calls.after_probe(_unless_absent(after, at_ms), event)
        if event.error is not None:
            is_first_refusal = event.error.type == REQUEST_NOT_ALLOWED and after.inquiry.probe_refusal is None
            if is_first_refusal:
                after = after.with_inquiry(probe_refusal=truncate_text(event.error.message))
        if step.number not in workflow.marked:  # a marked step is simply undone
            if not is_doubted_refusal(step):
                after = call_attempts.unless_known_absent(step, after, event, offset, at_ms)
            elif workflow.header.phase is SUCCEEDED and not step.present:
                after = doubted_refusals.report_finding(after, offset, at_ms)
    elif decision in (Decision.APPROVE, Decision.REJECT):
        after = approvals.apply_approval_decision(workflow, step, event, at_ms)
    elif action_of(event) is Action.RETRY_NOW:
        after = operator_decisions.apply_retry_now(step, event, workflow.contract_of(step), at_ms)
    elif is_probe_request(event):
        after = operator_decisions.apply_probe_request(step, event, workflow.contract_of(step))
    elif decision is Decision.EDIT_ARGS:
        after = undo_edits.apply_edit(step, event, workflow.contract_of(step), offset, at_ms)
    elif IN_ADVANCE in event.attributes and step.undo is None:
        is_valid = decision is Decision.ACCEPT_LOSS and step.effect is Effect.IRREVERSIBLE
        after = step.with_decisions(loss_accepted_by=truncate_text(event.by)) if is_valid else step
    elif step.undo is None and not is_ready_for_undo:
        return  # there is nothing to undo, or a send is in flight that the operator has not seen
    else:
        after = operator_decisions.apply_undo_decision(step, event, workflow.contract_of(step), offset, at_ms)
    if after.reconciliation.probes > step.reconciliation.probes:
        after = outages.after_probe(after, event.attributes, workflow.contract_of(step), at_ms)
    put(workflow, after, offset, at_ms, is_decided_alone=not keeps_earlier_calls(event))
    if decision is Decision.PRESENT:
        _correct_first_tries(workflow, after, offset, at_ms)


def is_last_part(snapshot: Snapshot) -> bool:
    """Whether this is the last part of a snapshot. A state too large for one record is split into parts."""
    return snapshot.attributes.get(PART, "0") == str(int(snapshot.attributes.get(PARTS, "1")) - 1)
