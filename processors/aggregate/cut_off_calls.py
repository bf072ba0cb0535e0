"""Finish the call inside which a chat's turn was stopped or killed.

A tool stores an order, and is cut off before it has queued the order's job. Its probe finds the order, but keeping the
call on that evidence would leave the order unshipped. A compensator therefore sends the call again under its key, and
it stays once that has succeeded. An intercepted request has no second half, so its probe is enough.

Until then the call counts as abandoned, but its undo and those of its jobs wait. They run if it cannot be finished.

A compensator cannot run a tool that calls other declared tools. Such a call is undone with those that it has made.
"""

from __future__ import annotations

from amends.processors.aggregate.abandoned_steps import is_abandoned, why_left_in_place
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import ABSENT, ATTEMPT_SUCCEEDED, NO_EFFECT, Step
from amends.processors.model.step_queries import call_status, has_open_attempt
from amends.processors.steps.call_attempts import time_out
from amends.processors.steps.reconciliation import can_resend, last_end_offset
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Origin


def is_last(workflow: Workflow, step: Step) -> bool:
    """Whether the agent has begun nothing since this call ended. Otherwise it has gone on without the call."""
    began_offset = max(each.first_offset for each in workflow.steps if not each.job.queued_by)
    return has_open_attempt(step) or began_offset < last_end_offset(step)


def list_inner(workflow: Workflow, step: Step) -> list[Step]:
    """Return the calls that a tool's code has made, at any depth, if the tool has an undo."""
    contract = workflow.contract_of(step)
    if contract is None or contract.undo is None:
        return []
    found = {step.step_id: step}
    for each in workflow.steps[step.number + 1 :]:
        if each.chat.inside in found and each.effect is not NO_EFFECT:
            found[each.step_id] = each
    return list(found.values())[1:]


def has_returned(step: Step) -> bool:
    return any(attempt.state is ATTEMPT_SUCCEEDED for attempt in step.attempts)


def is_being_finished(workflow: Workflow, step: Step) -> bool:
    return step.chat.is_cut_off and is_abandoned(step) and not workflow.is_rolled_back


def may_finish(workflow: Workflow, step: Step, at_ms: int) -> bool:
    """Whether a call could be completed if its probe finds it."""
    contract = workflow.contract_of(step)
    if contract is None or contract.probe is None:
        return False
    if step.is_request:
        return True
    if contract.call.idempotency is not Idempotency.KEY:
        return False
    return can_resend(step, contract, at_ms) and not why_left_in_place(workflow, step, at_ms)


def review(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Return a call that is being finished after an event about it: kept, left to be undone, or still waiting."""
    ended = step.with_chat(is_cut_off=False)
    if step.undo is not None or step.origin is not Origin.OWN:
        return ended
    is_found_request = step.present and step.is_request
    is_owner_silent = not (
        step.reconciliation.reply_at_ms or step.reconciliation.resends
    )  # after Stop, a tool may still be running in its thread
    if step.present and is_owner_silent:
        for attempt in step.attempts:
            step = time_out(step, attempt.name, workflow.contract_of(step), offset, at_ms)
    if has_returned(step) or is_found_request:
        return step.with_chat(is_cut_off=False).with_abandonment(undone_alone=False, left_in_place=None)
    if step.reconciliation.resends:  # one that began without a finding only serves the undo
        return step if step.present and has_open_attempt(step) else ended
    is_looked_for = step.inquiry.probe_at_once or has_open_attempt(step)
    if step.reconciliation.reply_at_ms and not (
        step.present or is_looked_for
    ):  # a retry will not wait, and may do the same work
        return ended
    if call_status(step) is ABSENT or not may_finish(workflow, step, at_ms):
        return ended
    return step
