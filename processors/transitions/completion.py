"""Close a workflow when nothing is outstanding, and check a reported success against its steps."""

from __future__ import annotations

from typing import Final

from amends.processors.aggregate import (
    abandoned_steps,
    doubted_refusals,
    handled_requests,
    jobs_before_1_0,
    own_tables,
    replaced_agents,
)
from amends.processors.aggregate.skipped_work import list_skipped_tools
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import named_records
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.header import FINISHING, ROLLBACK_PHASES, SUCCEEDED
from amends.processors.model.state.step import ABSENT, NO_EFFECT, PRESENT, AttemptState, Step
from amends.processors.model.state.undo import UNDO_LOSS
from amends.processors.model.step_queries import call_status, find_recheck_ms, stays_on_request
from amends.processors.steps import call_attempts
from amends.processors.transitions import acknowledgements, child_side, failure_policy
from amends.schemas.attributes.calls import DOUBLED
from amends.schemas.commands import Phase
from amends.schemas.facts import Origin, WorkflowEvent
from amends.schemas.keys import is_attempt_of, retried_step
from amends.schemas.rules.abandoned_calls import DENIED, steps_in
from amends.schemas.rules.interrupted_turns import UNCONTINUED
from amends.schemas.rules.jobs import describe_skipped_work
from amends.schemas.rules.versions import RULES_OF_1_0

_SIMILAR_CALL = (
    "{} was called with other arguments than before a resume, and both calls took effect (the earlier one is step {}). "
    "If such calls are one, give them one call_id, and otherwise give each its own. If the tool declares no resources, "
    "check its later calls too"
)
_GIVEN_UP = "an agent failed after it was replaced, and its successor was interrupted. The turn keeps its calls of {}"
_TURNED: Final = Phase.TURNED

DUPLICATE_EFFECT = "duplicate_effect"


def close(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Close the workflow if nothing is outstanding, or reopen it if something is. A RUNNING one never closes here."""
    if workflow.header.phase is FINISHING:
        _finish(workflow, offset, at_ms)
    elif workflow.header.phase is SUCCEEDED and any(step.handling.handled for step in workflow.steps):
        set_reviewing(workflow, handled_requests.review(workflow, offset, at_ms) or _has_rechecks(workflow))
        _report_duplicates(workflow, offset, at_ms)
    elif workflow.header.is_reviewing:  # a rollback takes over the handled requests
        set_reviewing(workflow, _has_rechecks(workflow))
    if workflow.header.phase not in ROLLBACK_PHASES:
        if workflow.header.relatives.sharing is not None:  # an operator may have decided to keep it
            child_side.answer(workflow)
        return
    phase = _closing_phase(workflow)
    if phase is not workflow.header.phase:
        closed_at_ms = 0 if phase is Phase.TURNED else at_ms
        workflow.update_header(phase=phase, closed_at_ms=closed_at_ms)
    if workflow.header.job.own_tables and phase is not _TURNED:
        own_tables.report(workflow, offset, at_ms)
    if workflow.header.parent_link is not None:
        child_side.answer(workflow)


def _has_rechecks(workflow: Workflow) -> bool:
    return any(find_recheck_ms(workflow.steps[number]) for number in workflow.probes.known)


def set_reviewing(workflow: Workflow, is_reviewing: bool) -> None:
    """Note whether a call is still being probed, so that a restore wakes the workflow and it is not evicted."""
    if workflow.header.is_reviewing != is_reviewing:
        workflow.update_header(is_reviewing=is_reviewing)


def _closing_phase(workflow: Workflow) -> Phase:
    """Return the phase of a workflow that was rolled back.

    It is COMPENSATED only if every marked step is undone or proven absent. In observe mode, outstanding undos count as
    losses.
    """
    header = workflow.header
    # Observe mode runs no undo, so it waits only for calls that are in flight.
    unfinished = workflow.live if header.observe else (workflow.outstanding or workflow.undoing)
    if header.replay.unread or unfinished:  # an unreadable record may hide an effect
        return _TURNED
    lost = (
        workflow.outstanding
        or child_side.is_gone(header)
        or any(s.undo_state is UNDO_LOSS and not stays_on_request(s, header) for s in workflow.steps)
    )
    return Phase.CLOSED_WITH_LOSS if lost else Phase.COMPENSATED


def _finish(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Evaluate a reported success, once no step is open or unknown and earlier rollbacks are complete."""
    header = workflow.header
    if header.lease.resumptions:
        replaced_agents.leave_out(workflow, offset, at_ms)
    unsure = workflow.unsure if header.observe else workflow.expected()
    released = abandoned_steps.find_released(workflow) if header.rollbacks else set[int]()
    steps = workflow.steps
    unsure = {number for number in unsure - released if not steps[number].handling.handled}
    undoing = workflow.outstanding | (workflow.undoing & workflow.marked)
    awaits_undos = undoing - released and not header.observe
    if header.replay.unread or awaits_undos:
        return
    if unsure and not all(abandoned_steps.is_given_up(steps[number]) for number in unsure):
        return
    denied = [step for step in steps if _is_denied(step, workflow)]
    reason = f"success was reported, but {denied[0].tool_name} {DENIED}" if denied else ""
    is_old_job = header.job.retry_within_ms and header.rules < RULES_OF_1_0
    if denied and not (jobs_before_1_0.keeps_work(workflow, denied) if is_old_job else header.keeps_answer):
        failure_policy.fail(workflow, None, reason, offset, at_ms)
        return
    for number in sorted(unsure):
        step = call_attempts.without_incident(steps[number], "unknown", at_ms, "the call was abandoned")
        workflow.put(abandoned_steps.reported(step, offset, at_ms))
    for number in sorted(released):
        workflow.put(abandoned_steps.release(workflow, steps[number], offset, at_ms))
    for step in steps:
        if step.job.is_taken_for_failed and call_status(step) is not ABSENT:
            workflow.put(step.with_handling(handled=True, optional=False))
    is_reviewing = handled_requests.review(workflow, offset, at_ms) or (header.is_reviewing and _has_rechecks(workflow))
    for step in workflow.steps_with_incidents():
        if step.number not in workflow.marked:
            workflow.put(call_attempts.without_incident(step, "unknown", at_ms, call_attempts.OUTCOME_KNOWN))
    for step in steps:
        if step.reconciliation.is_doubted and step.number not in workflow.marked:
            workflow.put(doubted_refusals.report_finding(step, offset, at_ms))
    _report_duplicates(workflow, offset, at_ms)
    if header.lease.resumptions:
        _report_races(workflow, offset, at_ms)
    acknowledgements.close_obsolete_incidents(workflow, at_ms, "it succeeded")
    if denied and not (is_old_job and jobs_before_1_0.has_only_skipped(workflow, denied)):
        reason += f"; the other calls are kept. Steps that failed: {' '.join(step.step_id for step in denied)}"
        workflow.with_incident("failed_after_success", truncate_text(reason), offset, at_ms)
    elif header.job.retry_within_ms and (skipped := list_skipped_tools(workflow)):
        workflow.with_incident("failed_after_success", describe_skipped_work(skipped), offset, at_ms)
    elif header.lease.has_ignored_failure and header.chat.interruption == UNCONTINUED:
        _report_given_up(workflow, offset, at_ms)
    workflow.update_header(phase=SUCCEEDED, closed_at_ms=at_ms, is_reviewing=is_reviewing)


def note_doubled(workflow: Workflow, success: WorkflowEvent) -> None:
    """Note the calls that a resumed workflow may have made again with other arguments."""
    ids = steps_in(success.attributes, DOUBLED)
    for later, earlier in zip(ids[::2], ids[1::2], strict=False):
        if (step := workflow.find(later)) is not None:
            workflow.put(step.with_duplicates(may_stand_for=truncate_text(earlier)))


def _report_duplicates(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Open an incident for each retry that took effect although an earlier try of the same call did too.

    This waits for the workflow's success, because every outcome is known by then and a rollback undoes all tries.
    """
    took_effect: dict[str, Step] = {}  # first step of a call -> its earliest try that took effect
    for step in workflow.steps:
        first_id = _find_first_try(step)
        if not first_id or not _is_kept(step, workflow):
            continue
        if named_records(step):
            continue  # a resource's probe confirms only stated values, and setting them twice is harmless
        first = workflow.find(first_id)
        earlier = took_effect.setdefault(first_id, first if first and _is_kept(first, workflow) else step)
        if earlier is not step and all(each.kind != DUPLICATE_EFFECT for each in step.incidents):
            reason = f"{step.tool_name} was retried, and both calls took effect"
            reason += f" (the earlier one is step {earlier.step_id})"
            if step.call_digest != earlier.call_digest and workflow.header.rules >= RULES_OF_1_0:
                reason = _SIMILAR_CALL.format(step.tool_name, earlier.step_id)
            workflow.put(call_attempts.with_incident(step, DUPLICATE_EFFECT, reason, offset, at_ms))


def _report_races(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Open an incident for each call that the workflow's owner and an agent that it has replaced have both made.

    An agent learns of the calls that precede its resumption, so a repeat of one of those is meant. Only calls
    since the last resumption are compared, so a race goes unreported if a third agent resumes the workflow afterwards.
    """
    header = workflow.header
    resumed_at_ms = max(resumed_ms for _, resumed_ms in header.lease.resumptions)
    first_steps: dict[tuple[str, str], Step] = {}
    for step in workflow.steps:
        if step.first_at_ms < resumed_at_ms or step.effect is NO_EFFECT or not _is_kept(step, workflow):
            continue
        first = first_steps.setdefault((step.call_id, step.call_digest), step)
        by_owner = {is_attempt_of(each.attempts[0].name, header.lease.instance) for each in (first, step)}
        if len(by_owner) > 1 and not named_records(step):
            reason = f"two agents ran the workflow at once, and both made this call (the other is step {first.step_id})"
            workflow.put(call_attempts.with_incident(step, DUPLICATE_EFFECT, reason, offset, at_ms))


def _report_given_up(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Name the effects that an interrupted turn keeps although a replaced agent has failed."""
    done = (step for step in workflow.steps if step.child is None or step.child.closed_as == SUCCEEDED)
    tools = {step.tool_name for step in done if step.effect is not NO_EFFECT and _is_kept(step, workflow)}
    if tools:
        workflow.with_incident("failed_after_success", _GIVEN_UP.format(", ".join(sorted(tools))), offset, at_ms)


def _find_first_try(step: Step) -> str:
    """Return the id of the step that this one retries, or "" if there is none."""
    for attempt in step.attempts:
        if first_id := retried_step(attempt.name):
            return first_id
    return step.duplicates.may_stand_for


def _is_kept(step: Step, workflow: Workflow) -> bool:
    is_abandoned = abandoned_steps.is_abandoned(step)  # it has an incident of its own
    took_effect = call_status(step) is PRESENT and step.origin is not Origin.EXISTED
    return step.number not in workflow.marked and took_effect and not is_abandoned


def _is_denied(step: Step, workflow: Workflow) -> bool:
    """Whether this step contradicts a reported success.

    It does if the agent could not know its outcome, evidence shows that it had no effect, and no later call of the same
    tool with the same arguments took effect. If a STARTED has no call digest (as written by 0.1.0), any later call of
    the tool counts.

    A step that FAILED or is marked for compensation contradicts nothing, because the agent knew what happened to it.
    """
    if step.number in workflow.marked or call_status(step) is not ABSENT:
        return False
    if step.handling.handled or abandoned_steps.is_abandoned(step):  # the success does not rely on it
        return False
    absent = {a.state for a in step.attempts if a.absent}
    is_late_refusal = absent == {AttemptState.FAILED}  # harmless if the agent tried again and saw that call fail
    if not absent:
        return False
    if is_late_refusal and _was_refused(step):
        return False
    for other in workflow.steps:
        if other.tool_name != step.tool_name or other.first_offset <= step.first_offset:
            continue
        have_digests = other.call_digest and step.call_digest
        if have_digests and other.call_digest != step.call_digest:
            continue
        is_superseded = call_status(other) is PRESENT or (is_late_refusal and _was_refused(other))
        if is_superseded:
            return False
    return True


def _was_refused(step: Step) -> bool:
    """Whether the last outcome that the agent saw for this call was a definite failure."""
    return any(last.state is AttemptState.FAILED and not last.absent for last in step.attempts[-1:])
