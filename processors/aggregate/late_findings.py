"""Apply a probe's answers, allowing for a request that lands late.

Suppose that a charge times out, and its probe finds nothing. amends acts on that at once: the rollback closes, or the
agent charges again. But the first request may still be in a queue, so the step is probed again one and ten minutes
after the call. The workflow can finish while these rechecks are pending. They only keep the workflow from being
evicted.

If a recheck finds a charge, that may be the late request's, or the user may have paid again. The same is true of a
first probe that runs after the agent has replied to its caller. Such a late finding is the call's own only if it shows
the call's key. Otherwise its origin is unclear, and an operator decides whether to undo it.

If the agent is killed, its caller gets no reply that would prompt a second payment. The first probe's finding therefore
does not count as late.

Suppose that `change_seat` has no probe and returns an error, and the agent finds the seat unchanged. The rechecks then
read the seat with the tool's capture. A capture cannot show who made a change, so that only opens an incident.
"""

from __future__ import annotations

from amends.processors.aggregate import retried_calls
from amends.processors.aggregate.safeguards.overwrites import find_masking_write
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.messages import has_error
from amends.processors.model.same_record import may_be_same_record, named_records
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ABSENT, DEFAULT_SETTLE_MS, PRESENT, Step
from amends.processors.model.step_queries import call_status, is_provisional, last_ended_at_ms
from amends.processors.steps.call_attempts import apply_evidence, with_incident
from amends.schemas._record import replace
from amends.schemas.attributes.undos import HAS_KEY, IN_ORDER, PROVISIONAL, UNAVAILABLE
from amends.schemas.contract import PYTHON, Idempotency, is_restorable
from amends.schemas.facts import CHANGED_SINCE, Decision, Origin, Resolution
from amends.schemas.rules.late_requests import GATEWAY_SETTLE_MS, LANDS_WITHIN_MS, UNANSWERED_MAX_MS
from amends.schemas.rules.retries import OUTAGE_MAX_MS

RECHECKS_MS = (60_000, LANDS_WITHIN_MS)
"""When to probe again, counted from the end of the call."""


def apply_answer(workflow: Workflow, step: Step, answer: Resolution, offset: int, at_ms: int) -> Step:
    """Return the step after an answer of its probe."""
    if is_provisional(step) and (answer.probe_number or 0) < step.reconciliation.probes:
        return step  # a slow compensator has run a repeated command, and the next recheck will see what it saw
    # A probe that is sent before the visibility delay has passed names no attempts.
    is_early = step.reconciliation.reply_at_ms > 0 and not answer.attempts
    if is_early and answer.origin is Origin.UNCLEAR:  # the service may show the author once the call has settled
        answer = replace(answer, decision=Decision.UNKNOWN)
    if is_early and answer.decision is not Decision.PRESENT:  # whatever is found next may have appeared since the reply
        step = step.with_reconciliation(reply_at_ms=min(step.reconciliation.reply_at_ms, at_ms))
    if answer.decision is Decision.PRESENT:
        if _may_be_next_try(workflow, step, answer, at_ms):
            answer = replace(answer, origin=Origin.UNCLEAR)
        after = retried_calls.apply_probe(workflow, step, answer, offset, at_ms)
    else:
        after = apply_evidence(step, answer, offset, at_ms)
    if call_status(after) is not ABSENT:
        return after
    is_final = PROVISIONAL not in answer.attributes and HAS_KEY not in answer.attributes  # as all answers of 0.5.0 are
    if is_provisional(step):  # the finding may be a retry's, so drop its ids
        after = step.with_reconciliation(
            probes=after.reconciliation.probes, probed_at_ms=after.reconciliation.probed_at_ms
        )
    elif call_status(step) is ABSENT or is_final:
        return after
    return _schedule_recheck(workflow, after, answer, offset, at_ms)


def apply_unchanged(step: Step, finding: str, offset: int) -> Step:
    """Return the step after an agent has found its record unchanged, or has made that finding final."""
    if finding != PROVISIONAL:
        return step.with_reconciliation(recheck_at_ms=0)
    if is_provisional(step):  # a later write of the thread has replaced the value to expect
        return replace(step, outcome_offset=offset)
    if call_status(step) is not ABSENT or step.outcome_offset != NOWHERE:  # a duplicate must not restart the rechecks
        return step
    ended_ms = last_ended_at_ms(step)
    return replace(
        step,
        outcome_offset=offset,
        reconciliation=replace(step.reconciliation, recheck_at_ms=ended_ms + RECHECKS_MS[0]),
    )


def _report_change(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Return a step whose record has changed, with an incident unless the workflow's own rollback explains that."""
    contract = workflow.contract_of(step)
    undone = (other for other in workflow.steps if other.undo is not None and other.undo.started)
    if any(may_be_same_record(step, contract, other, workflow.contract_of(other)) for other in undone):
        return step
    reason = (
        f"{step.tool_name} returned an error and had changed nothing, but its record has changed since. Either the "
        "call has landed late, or someone else has written the record"
    )
    return with_incident(step, "contradiction", reason, offset, at_ms)


def _may_be_next_try(workflow: Workflow, step: Step, present: Resolution, at_ms: int) -> bool:
    if present.origin is not Origin.OWN or present.attributes.get(HAS_KEY) == "true":
        return False
    if is_provisional(step) or (HAS_KEY in present.attributes and call_status(step) is ABSENT):
        return True
    if find_masking_write(workflow, step) is not None:  # a later call has seen the write before the reply
        return False
    has_response = step.outcome_offset != NOWHERE or call_status(step) is PRESENT  # a 202, or a success without an id
    if IN_ORDER in present.attributes:  # the broker's clock may have gone back since a probe found nothing
        at_ms = max(at_ms, step.reconciliation.probed_at_ms)
    return 0 < step.reconciliation.reply_at_ms <= at_ms and not has_response


def next_recheck_ms(step: Step, at_ms: int, answer: Resolution | None = None) -> int:
    """Return when to look again after an answer that has not found the call's effect, or 0 after the last look."""
    ended_ms = last_ended_at_ms(step)
    waited_ms = at_ms - ended_ms
    if answer is not None and answer.decision is Decision.UNKNOWN:
        retry_at_ms = step.reconciliation.probed_at_ms + waited_ms // 2  # this includes a Retry-After
        limit_ms = OUTAGE_MAX_MS if UNAVAILABLE in answer.attributes else UNANSWERED_MAX_MS
        return retry_at_ms if waited_ms < limit_ms else 0
    if answer is not None and answer.decision is Decision.ABSENT and PROVISIONAL not in answer.attributes:
        return 0
    return next((ended_ms + delay_ms for delay_ms in RECHECKS_MS if waited_ms < delay_ms), 0)


def _schedule_recheck(workflow: Workflow, step: Step, answer: Resolution, offset: int, at_ms: int) -> Step:
    """Return an absent step with the time of its next recheck, or with an incident if the last one leaves a doubt."""
    finished = step.with_reconciliation(recheck_at_ms=0)
    if has_error(answer, CHANGED_SINCE):
        return _report_change(workflow, finished, offset, at_ms)
    if recheck_at_ms := next_recheck_ms(step, at_ms, answer):
        return step.with_reconciliation(recheck_at_ms=recheck_at_ms)
    if answer.decision is Decision.UNKNOWN:
        if answer.error is None and is_restorable(workflow.contract_of(step)):
            return finished  # such a probe cannot tell once someone has written another value, which is to stay
        reason = f"no effect of {step.tool_name} was found at first, but its probe cannot tell whether it landed late"
        return with_incident(finished, "contradiction", reason, offset, at_ms)
    if answer.attributes.get(HAS_KEY) == "false" and _can_hide_duplicate(workflow, step):
        reason = (
            f"{step.tool_name} got no answer and was made again. Its probe finds the retry's object, so it cannot show "
            "whether the first request has landed too. A probe that searches by `step.key` could"
        )
        return with_incident(finished, "duplicate_effect", reason, offset, at_ms)
    return finished


def _can_hide_duplicate(workflow: Workflow, step: Step) -> bool:
    """Whether a repeat duplicates the effect, and the first request may have landed after its retry."""
    contract = workflow.contract_of(step)
    if contract is None or contract.probe is None or contract.call.idempotency is Idempotency.NATURAL:
        return False
    if named_records(step):  # setting a record's values twice is harmless
        return False
    settled_ms = last_ended_at_ms(step) + contract.call.settle_ms
    if any(retry.first_at_ms < settled_ms for retry in retried_calls.later_equal_calls(workflow, step)):
        return True
    # A contract does not record whether `settles_in` was declared, so a default value counts as undeclared.
    is_gateway_default = contract.probe.kind != PYTHON and contract.call.settle_ms == GATEWAY_SETTLE_MS
    return is_gateway_default or contract.call.settle_ms == DEFAULT_SETTLE_MS
