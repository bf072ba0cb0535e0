"""Look for a request that lands after its undo.

Suppose that a request to reserve a seat times out. Releasing a seat is harmless if it is free, so amends runs that undo
without evidence. But the request may still be in a queue, and reserve the seat afterwards. The same can happen to a
write whose undo found the old value, and to the first of two tries of a call that is naturally idempotent.

So the tool's capture, `verify` or probe looks again at the times of `late_findings`. A finding only opens an incident,
because the user may have reserved the seat again. Without `writes`, a capture takes anyone's change for a finding, and
a record that was written twice can mislead it.

A step that another step's undo has closed is not rechecked. Once a cart is deleted, a look at its item usually raises,
or still shows the item, and either would open a needless incident.
"""

from __future__ import annotations

from amends.processors.aggregate.late_findings import next_recheck_ms
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.messages import has_error
from amends.processors.model.same_record import may_be_same_record
from amends.processors.model.state.step import ABSENT, ATTEMPT_UNKNOWN, PRESENT, WITHOUT_EFFECT, Step
from amends.processors.model.state.undo import UNDO_NOTHING, UNDONE
from amends.processors.model.step_queries import call_status
from amends.processors.steps.call_attempts import apply_evidence, with_incident
from amends.schemas._record import replace
from amends.schemas.contract import COMPARE, Contract, Idempotency, find_reads, is_restorable
from amends.schemas.facts import CHANGED_SINCE, Decision, Origin, Resolution


def may_land_after_undo(step: Step, contract: Contract) -> bool:
    """Whether a request of the step has lost its answer, and nothing shows that it can have no further effect."""
    sent = [attempt for attempt in step.attempts if attempt.state not in WITHOUT_EFFECT]
    if not any(attempt.state is ATTEMPT_UNKNOWN for attempt in sent):
        return False
    was_restored = contract.restores == COMPARE and step.undo_state is UNDONE
    has_landed = call_status(step) is PRESENT or was_restored
    lands_once = len(sent) == 1 or contract.call.idempotency is not Idempotency.NATURAL  # other tries share a key
    return not (has_landed and lands_once)


def can_recheck(contract: Contract) -> bool:
    """Whether the tool has a handler that can show a late effect."""
    return contract.probe is not None or reads_present_state(contract)


def reads_present_state(contract: Contract) -> bool:
    """Whether the tool's capture or `verify` shows if the effect is there now. A probe may also find an undone one."""
    if contract.restores == COMPARE:
        return True
    undo = contract.undo
    if undo is None or contract.verify is None or undo.idempotency is not Idempotency.NATURAL:
        return False  # for any other undo, `verify` may look for the refund instead of the charge
    return not any(find_reads(contract, text).output for text in undo.arguments.values())  # a late object has a new id


def after_undo(step: Step, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Return a step with the time of its first recheck, if the event at `offset` has closed its undo too early."""
    undo = step.undo
    if contract is None or undo is None or undo.over_offset != offset:
        return step
    if not can_recheck(contract) or not may_land_after_undo(step, contract):
        return step
    return replace(step, undo=replace(undo, recheck_at_ms=next_recheck_ms(step, at_ms)))


def apply_answer(workflow: Workflow, step: Step, answer: Resolution, offset: int, at_ms: int) -> Step:
    """Return an undone step after the answer of a recheck."""
    undo = step.undo
    if undo is None or not undo.recheck_at_ms or answer.probe_number != step.reconciliation.probes:
        return step  # the answer to a repeated command
    step = apply_evidence(step, answer, offset, at_ms)
    has_changed = has_error(answer, CHANGED_SINCE)
    if has_changed and _is_explained(workflow, step, answer):  # that explanation may be undone before the next look
        return replace(step, undo=replace(undo, recheck_at_ms=next_recheck_ms(step, at_ms)))
    recheck_at_ms = 0 if has_changed else next_recheck_ms(step, at_ms, answer)
    step = replace(step, undo=replace(undo, recheck_at_ms=recheck_at_ms))
    if recheck_at_ms or answer.decision is Decision.ABSENT:
        return step
    if answer.error is None and is_restorable(workflow.contract_of(step)):
        return step  # such a probe cannot tell once someone has written another value, which is to stay
    if has_changed:
        finding = "the service shows a change since. Either the request has landed late, or another caller has acted"
    else:
        finding = "amends could not find out whether the request has landed since"
    reason = f"a request of {step.tool_name} got no answer. Its undo has ended, but {finding}"
    return with_incident(step, "contradiction", reason, offset, at_ms)


def _is_explained(workflow: Workflow, step: Step, answer: Resolution) -> bool:
    """Whether the workflow itself may have caused a finding, with a later call or the undo of an earlier one."""
    contract = workflow.contract_of(step)
    is_own_effect = answer.origin is Origin.OWN  # the call's very effect was found, and not just another value
    for other in workflow.steps:
        is_undone = other.undo_state in (UNDONE, UNDO_NOTHING)
        is_kept_later = other.number > step.number and not is_undone and call_status(other) is not ABSENT
        if is_kept_later and other.call_digest == step.call_digest:
            return True
        theirs = workflow.contract_of(other)
        if is_own_effect or theirs is None or not theirs.captures:
            continue
        is_undone_earlier = other.number < step.number and is_undone
        if (is_kept_later or is_undone_earlier) and may_be_same_record(step, contract, other, theirs):
            return True
    return False
