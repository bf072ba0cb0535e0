"""Decide whether an abandoned call can be undone on its own, and report it if it cannot.

An abandoned call is one that a report of success lists as not part of the success. It is marked for compensation,
unless it has no usable undo or its undo could damage a call that is kept. Such a call is left in place, and becomes an
incident if it may have taken effect. That incident blocks nothing.

The rules here are stricter than those of the dependency graph. A false dependency there costs only time, whereas here
it costs an operator's attention: two calls that merely name the same trip or customer do not conflict.

Calls conflict if the kept call uses or overwrites the abandoned call's resource. That is checked again when the
abandoned call's output becomes known.

A protected agent's success waits for an abandoned call only while amends is about to resolve and undo it. If that takes
an operator, a long `settles_in` or another attempt, the call is released, and is followed up after the success.
"""

from __future__ import annotations

from amends.processors.aggregate.repeated_calls import undo_target_key
from amends.processors.aggregate.retried_calls import later_equal_calls
from amends.processors.aggregate.safeguards.last_copies import find_destroyer
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model import undo_window
from amends.processors.model.same_record import may_share_resource, named_records
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import ABSENT, NO_EFFECT, PRESENT, DataFlow, Step
from amends.processors.model.state.undo import UNDO_DEAD
from amends.processors.model.step_queries import call_status, find_open_incident, settles_at_ms
from amends.processors.steps.call_attempts import with_incident, without_incident
from amends.processors.steps.reconciliation import ReconciliationStage, next_reconciliation_stage
from amends.schemas.contract import COMPARE, Contract, Effect
from amends.schemas.facts import Origin
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL
from amends.schemas.rules.data_flow import UNKNOWN_ID, VALUE, ids_in
from amends.schemas.rules.interrupted_turns import SETTLED, TOLD
from amends.schemas.rules.late_requests import PROMPT_MS

BUILT_ON_REASON = "a later call or the agent's answer may rely on it"
_NO_EFFECT = "it did not happen"
_NOT_ANALYSED = DataFlow((UNKNOWN_ID,), ())


def is_abandoned(step: Step) -> bool:
    return step.abandonment.undone_alone or step.abandonment.left_in_place is not None


def follow_its_call(workflow: Workflow, job: Step) -> Step:
    """Return a child's step, marked if the call that queued it is undone alone, and no kept call has queued it too."""
    call = workflow.find(job.job.queued_by)
    if call is None or not call.abandonment.undone_alone:
        return job
    calls = (workflow.find(each.job.queued_by) for each in workflow.steps if each.tool_name == job.tool_name)
    is_wanted = any(each.chat.is_cut_off or not workflow.is_marked_step(each) for each in filter(None, calls))
    return job if is_wanted else job.with_abandonment(undone_alone=True)


def is_given_up(step: Step) -> bool:
    """Whether a call is left in place and nothing more can be learnt about it, so that a success need not wait."""
    return step.abandonment.left_in_place is not None and find_open_incident(step.incidents, "unknown") is not None


def find_released(workflow: Workflow) -> set[int]:
    """Return the unresolved abandoned calls for which the reported success does not wait."""
    steps = (workflow.steps[number] for number in workflow.outstanding | workflow.unsure)
    abandoned = (step for step in steps if step.reconciliation.reply_at_ms and is_abandoned(step))
    return {step.number for step in abandoned if not _is_resolved_soon(workflow, step)}


def _is_resolved_soon(workflow: Workflow, step: Step) -> bool:
    contract = workflow.contract_of(step)
    if step.number in workflow.live or step.chat.is_cut_off:
        return True
    if settles_at_ms(step, contract) + PROMPT_MS > step.reconciliation.reply_at_ms or workflow.is_behind_operator(step):
        return False
    if step.undo is not None:
        return step.undo.state is not UNDO_DEAD and step.undo.attempt == 0
    # A probe that has met an outage is not counted among the step's probes.
    is_down = step.outage.overdue_at_ms > 0 and workflow.header.finishes_calls
    has_tried = step.reconciliation.resends > 0 or step.reconciliation.counted_probes > 0 or is_down
    is_marked = step.number in workflow.marked
    stage = next_reconciliation_stage(
        step, call_status(step), contract, marked=is_marked, now_ms=step.reconciliation.reply_at_ms
    ).stage
    return not has_tried and stage is not ReconciliationStage.INCIDENT


def release(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Return a step that is followed up after the success. If nothing can be learnt or undone, it is reported now."""
    contract = workflow.contract_of(step)
    step = step.with_handling(handled=True, optional=False)
    can_probe = contract is not None and contract.probe is not None
    return step if can_probe or step.number in workflow.marked else reported(step, offset, at_ms)


def review(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Return an abandoned step after an event about it. Its output may only now show that a later call uses it."""
    if step.abandonment.undone_alone and step.undo is None and (why := why_left_in_place(workflow, step, at_ms)):
        step = step.with_abandonment(undone_alone=False, left_in_place=truncate_text(why))
        step = without_incident(step, undo_window.CLOSING, at_ms, "the call is left in place")
    if step.abandonment.left_in_place is None or workflow.is_marked_step(step):
        return step
    status = call_status(step)
    if status is ABSENT or (status is PRESENT and step.origin is Origin.EXISTED):
        return without_report(step, at_ms)
    return reported(step, offset, at_ms) if status is PRESENT and not is_set_again(workflow, step) else step


def is_set_again(workflow: Workflow, step: Step) -> bool:
    """Whether a later call has set the same values in the same record, and the success includes that call.

    That is assumed once a chat has gone on after an interruption, because a probe cannot tell its retry's write apart.
    """
    if workflow.header.chat.interruption in (TOLD, SETTLED) and named_records(step):
        return True
    retries = later_equal_calls(workflow, step) if named_records(step) else []
    return any(not (is_abandoned(each) or each.handling.handled or workflow.is_marked_step(each)) for each in retries)


def without_report(step: Step, at_ms: int) -> Step:
    """Close the incident of a step that proved to have had no effect."""
    closed = without_incident(step, ABANDONED_CALL, at_ms, _NO_EFFECT)
    return step if closed is step else closed.with_handling(is_report_withdrawn=True)


def reported(step: Step, offset: int, at_ms: int) -> Step:
    """Return a step that is left in place with its incident, unless an operator has already acknowledged that."""
    if not step.handling.is_report_withdrawn and any(each.kind == ABANDONED_CALL for each in step.incidents):
        return step
    is_certain = call_status(step) is PRESENT and step.origin is not Origin.UNCLEAR
    effect = "took effect" if is_certain else "may have taken effect"
    reason = f"the agent got no result from {step.tool_name} and went on without it, but the call {effect}"
    why = step.abandonment.left_in_place or "the program caught its error and may rely on it"
    reason += f". It was not undone, because {why}"
    if step.job.is_taken_for_failed:
        reason = f"the job went on after {step.tool_name} or the transaction around it had failed, but the call "
        reason += f"{effect}. If you keep it, correct the job's records, or a later job may make it again"
    step = step.with_handling(is_report_withdrawn=False)
    return with_incident(step, ABANDONED_CALL, truncate_text(reason), offset, at_ms)


def why_left_in_place(workflow: Workflow, step: Step, at_ms: int) -> str:
    """Return why an abandoned call must not be undone on its own, or "" if it may be."""
    if step.effect is NO_EFFECT or step.child is not None:
        return ""
    contract = workflow.contract_of(step)
    if contract is None or contract.undo is None or step.effect in (Effect.IRREVERSIBLE, Effect.UNCLASSIFIED):
        return "it has no undo"
    if undo_window.is_closed(step, contract, at_ms):
        return "its undo window has closed"
    if step.origin is Origin.UNCLEAR:
        return "another caller may have made its effect"
    if contract.undo.deletes_data and (destroyer := find_destroyer(workflow, step)):
        return f"its undo may delete the last copy of what {destroyer} destroyed"
    target = _undo_target(step)
    for other in workflow.steps:
        if other.number == step.number or call_status(other) is ABSENT:
            continue
        may_be_finished = other.chat.is_cut_off and not step.chat.is_cut_off and other.tool_name != step.tool_name
        if workflow.is_marked_step(other) and not may_be_finished:
            continue
        if other.job.queued_by:
            continue  # the call that queued it stands for it
        if other.tool_name == contract.undo.agent_tool:
            continue  # `agent_undo` decides whether the agent has undone the call itself
        if _shares_undo(workflow, step, other):
            return f"its undo could also revert {other.tool_name} (step {other.step_id})"
        if other.first_offset > step.first_offset and _builds_on(other, step, contract, target):
            return f"the later call {other.tool_name} (step {other.step_id}) uses or overwrites its resource"
    return BUILT_ON_REASON if step.chat.is_built_on else ""


def _shares_undo(workflow: Workflow, step: Step, other: Step) -> bool:
    """Whether the undo of `step` is the same request as that of `other`, and so cannot tell their effects apart."""
    if other.tool_name != step.tool_name:
        return False
    key = undo_target_key(step, workflow.contract_of(step))
    if key is not None:
        return key == undo_target_key(other, workflow.contract_of(other))
    return step.call_digest == other.call_digest and step.undo_arguments == other.undo_arguments is not None


def _builds_on(later: Step, step: Step, contract: Contract, target: set[str]) -> bool:
    """Whether a later call uses what `step` made, or writes to what it wrote."""
    ours = step.flow or _NOT_ANALYSED
    theirs = later.flow or _NOT_ANALYSED
    given = _ids(ours.uses)
    used = _ids(theirs.uses)
    made = _ids(ours.makes or ()) - given
    if step.step_id in theirs.after or made & used or (made and UNKNOWN_ID in theirs.uses):
        return True
    if ours.touches and theirs.touches:
        return may_share_resource(step, later)
    if later.effect is NO_EFFECT:
        return False
    if target and target <= used:
        return True
    covers = contract.undo is not None and later.tool_name in contract.undo.covers
    if given & used and (contract.captures or covers):
        return True
    restores_blindly = contract.captures and contract.restores != COMPARE
    may_be_same = later.tool_name == step.tool_name or later.child is not None
    return restores_blindly and may_be_same and not (given and used)


def _undo_target(step: Step) -> set[str]:
    """Return the ids that the step's undo receives, or nothing if other arguments narrow its target further."""
    try:
        arguments = decode_payload(step.undo_arguments or b"{}")
    except UnreadablePayload:
        return set()
    found = [_ids(ids_in(value)) for value in arguments.values()] if isinstance(arguments, dict) else []
    return set[str]().union(*found) if all(found) else set()


def _ids(names: tuple[str, ...]) -> set[str]:
    return {name for name in names if name != UNKNOWN_ID and not name.startswith(VALUE)}
