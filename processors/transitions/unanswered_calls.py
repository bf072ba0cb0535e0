"""Apply what an agent says about calls from which it got no result: that it needs their outcome, or abandons them."""

from __future__ import annotations

from amends.processors.aggregate import abandoned_steps, cut_off_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import StoredRollback
from amends.processors.model.state.step import ABSENT, PRESENT, Step
from amends.processors.model.step_queries import call_status, first_probe_at_ms
from amends.processors.transitions.compensation import mark_unwanted_jobs, put
from amends.schemas.attributes.calls import ABANDONED, AT_ONCE, RESOLVE
from amends.schemas.attributes.chats import BUILT_ON
from amends.schemas.attributes.undos import REPLIES_WITHIN
from amends.schemas.facts import Resolution, WorkflowEvent
from amends.schemas.keys import is_attempt_of
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.late_requests import PROMPT_MS
from amends.schemas.rules.parent_child import int_attribute

_REASON = "the agent abandoned calls from which it got no result"


def want_outcomes(workflow: Workflow, event: WorkflowEvent, offset: int) -> None:
    """Probe the listed steps although the workflow is still running. The agent waits for a status as of this event."""
    for step in _listed(workflow, event, RESOLVE):
        step = step.with_all_probes_left().with_inquiry(outcome_wanted=True)
        workflow.put(step.with_inquiry(probe_at_once=True) if AT_ONCE in event.attributes else step)
    workflow.update_header(fenced_offset=offset)


def with_early_probe(workflow: Workflow, step: Step) -> Step:
    """Return a step that is probed without waiting for its lease. Only "present" counts so early."""
    contract = workflow.contract_of(step)
    if contract is None or contract.probe is None or step.present:
        return step
    return step.with_inquiry(probe_at_once=True)


def after_probe(step: Step, answer: Resolution) -> Step:
    """Return a step after a probe's answer. An early probe names no attempts, and does not count against the limit."""
    if answer.probe_number is None or not step.inquiry.probe_at_once:
        return step
    step = step.with_inquiry(probe_at_once=False)
    return step if answer.attempts else step.with_all_probes_left()


def note_reply(workflow: Workflow, event: WorkflowEvent, at_ms: int) -> None:
    """Note when an agent that has failed or stopped replies. The calls of a killed predecessor are not its own."""
    header = workflow.header
    is_stopped_turn = header.finishes_calls and header.chat.keeps_finished and header.pause is None
    for number in sorted(workflow.unsure):
        step = workflow.steps[number]
        if not any(is_attempt_of(attempt.name, event.instance) for attempt in step.attempts):
            continue
        if not workflow.is_rolled_back:
            if step.handling.optional:  # such as the call that has paused the run
                continue
            step = step.with_inquiry(outcome_wanted=True)  # after the pause, any finding would be late
            if is_stopped_turn and step.outcome_offset == NOWHERE:
                step = step.with_chat(is_cut_off=not step.is_request)
        workflow.put(_with_reply_time(workflow, step, event, at_ms))


def _with_reply_time(workflow: Workflow, step: Step, event: WorkflowEvent, at_ms: int) -> Step:
    """Return a step with the time after which a finding is late (see `aggregate.late_findings`).

    If its first probe would come after the reply, it is also probed at once. A call that has only lost its answer is
    then found before the caller can try again.
    """
    was_replied_to = step.reconciliation.reply_at_ms > 0 and step.number in workflow.unsure
    if was_replied_to or REPLIES_WITHIN not in event.attributes:
        return step
    reply_ms = at_ms + int_attribute(event, REPLIES_WITHIN)
    contract = workflow.contract_of(step)
    if contract is not None and contract.probe is not None:
        is_unanswered = step.number in workflow.unsure and step.outcome_offset == NOWHERE
        if is_unanswered and first_probe_at_ms(step, contract) > reply_ms:
            step = step.with_inquiry(probe_at_once=True)
    return step.with_reconciliation(reply_at_ms=reply_ms + PROMPT_MS)


def abandon(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Take the steps that a report of success lists out of that success.

    See `aggregate.abandoned_steps` and `aggregate.handled_requests`.
    """
    for step in workflow.steps_with_notes():  # an earlier report, from which the workflow went on, no longer counts
        workflow.put(step.with_abandonment(left_in_place=None))
    handled = set(event.handled)
    for step in [each for each in workflow.steps if each.handling.handled or (handled and each.step_id in handled)]:
        workflow.put(step.with_handling(handled=step.step_id in handled and step.child is None))
    steps = _listed(workflow, event, ABANDONED)
    if not steps:
        return
    # A rollback that ends no epoch marks no step by itself, but turns on everything that compensation needs.
    made = StoredRollback(NOWHERE, offset, at_ms, _REASON, final=False)
    workflow.update_header(rollbacks=(*workflow.header.rollbacks, made))
    workflow.update_rollback(reason=_REASON, at_ms=at_ms)
    workflow.update_lease(stop=None)
    cut_off = {step.number for step in steps if _was_cut_off(workflow, step, event)}
    for number in sorted(cut_off):
        if inner := cut_off_calls.list_inner(workflow, workflow.steps[number]):
            steps += [step for step in inner if step not in steps]
            cut_off -= {number, *(step.number for step in inner)}
    for step in steps:
        step = step.with_chat(is_cut_off=step.number in cut_off and cut_off_calls.may_finish(workflow, step, at_ms))
        if step.chat.is_cut_off:
            step = with_early_probe(workflow, step)
        workflow.put(_with_reply_time(workflow, step.with_abandonment(undone_alone=True), event, at_ms))
    workflow.reindex()
    for step in sorted(steps, key=lambda each: -each.first_offset):  # a step left in place may keep an earlier one
        put(workflow, workflow.steps[step.number], offset, at_ms)
    mark_unwanted_jobs(workflow, offset, at_ms)


def abandon_late(workflow: Workflow, success: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Apply the success of an interrupted turn's agent that wakes and answers without some of its calls.

    A call that is still being finished is undone instead. One that the turn has already kept is reported.
    """
    if not (workflow.header.finishes_calls and workflow.header.chat.interruption):
        return
    for step in filter(None, map(workflow.find, steps_in(success.attributes, ABANDONED))):
        if REPLIES_WITHIN in success.attributes and cut_off_calls.is_being_finished(workflow, step):
            put(workflow, _with_reply_time(workflow, step.with_chat(is_cut_off=False), success, at_ms), offset, at_ms)
            mark_unwanted_jobs(workflow, offset, at_ms)
    for step in _listed(workflow, success, ABANDONED):
        if call_status(step) is PRESENT and not abandoned_steps.is_abandoned(step):
            step = step.with_abandonment(left_in_place="its turn had already ended and kept it")
            workflow.put(abandoned_steps.reported(step, offset, at_ms))


def keep_built_on(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Keep the calls on which later ones may rely from being undone alone. If that is too late, report it."""
    has_failed = workflow.is_rolled_back
    if has_failed and workflow.header.parent_link is None:  # only a sub-agent's chat goes on without it
        return
    for step in filter(None, map(workflow.find, steps_in(event.attributes, BUILT_ON))):
        if step.undo is None and not has_failed:
            put(workflow, step.with_chat(is_built_on=True), offset, at_ms)
        elif step.abandonment.undone_alone or (has_failed and call_status(step) is not ABSENT):
            reason = f"{step.tool_name} got no result, and its undo has begun, but {abandoned_steps.BUILT_ON_REASON}"
            workflow.with_incident("failed_after_success", reason, offset, at_ms)


def _was_cut_off(workflow: Workflow, step: Step, success: WorkflowEvent) -> bool:
    if not (workflow.header.finishes_calls and workflow.header.chat.interruption):
        return False
    if REPLIES_WITHIN in success.attributes or cut_off_calls.has_returned(step):  # its own run has given it up
        return False
    return cut_off_calls.is_last(workflow, step)


def _listed(workflow: Workflow, event: WorkflowEvent, name: str) -> list[Step]:
    found = (workflow.find(step_id) for step_id in dict.fromkeys(steps_in(event.attributes, name)))
    return [step for step in found if step is not None and step.child is None and step.number not in workflow.marked]
