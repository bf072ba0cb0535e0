"""Check a refusal that may hide an earlier try of the tool's client.

Suppose that a service commits a booking and restarts. The client retries by itself, and its connection is refused, or
it is told that the booking exists. The tool raises a declared refusal, although its call has had an effect.

The agent marks such a refusal as `DOUBTED`. amends acts on it at once, so no rollback or retry waits. A minute later,
the tool's probe looks once, and is repeated only while the service is unavailable. The refusal stands unless the probe
finds an effect that shows the call's key.

Such a finding is never undone automatically, because a retry may have found the booking and relied on it. Its origin
counts as unclear, which opens `undo_withheld` after a rollback, and `contradiction` after a success. Until the workflow
ends, the agent may still repeat the call under its key, and then nothing is wrong. A job's next try gets the finding as
the call's result, so from then on it is undone like any other call.

A finding can also come first, because the open call of a silent owner is probed at once. If the owner then reports that
the call was refused or never sent, the probe may have found another caller's booking. Nothing has checked that finding
for the call's key, so `contradiction` opens at once, and its origin stays unclear even for a job's next try.
"""

from __future__ import annotations

from amends.processors.aggregate.late_findings import RECHECKS_MS, next_recheck_ms
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import WITHOUT_EFFECT, Step
from amends.processors.model.step_queries import is_doubted_refusal, is_provisional
from amends.processors.steps.call_attempts import apply_evidence, with_incident
from amends.schemas._record import replace
from amends.schemas.attributes.undos import DOUBTED, UNAVAILABLE
from amends.schemas.contract import Contract
from amends.schemas.facts import Decision, Origin, Resolution, StepEvent
from amends.schemas.rules.versions import RULES_OF_1_0


def is_finding_denied(before: Step, after: Step) -> bool:
    """Whether a probe had found a call's effect, and the last attempt that could have made it has now had none."""
    if not (before.present and before.reconciliation.probes):
        return False
    return _were_all_refused(after) and not _were_all_refused(before)


def report_denied_finding(step: Step, offset: int, at_ms: int) -> Step:
    """Return a step with an incident, and with a finding that only an operator can have undone."""
    reason = (
        f"the probe of {step.tool_name} found an effect, but the call was then reported as refused or not sent. "
        "The effect may be another caller's, or the call's client may have tried twice"
    )
    if step.origin is Origin.OWN:
        step = replace(step, origin=Origin.UNCLEAR)
    return with_incident(step, "contradiction", reason, offset, at_ms)


def after_refusal(step: Step, refusal: StepEvent, contract: Contract | None, at_ms: int) -> Step:
    """Return a step whose attempt has just been refused, with the time of its check if it needs one.

    A refusal that is not doubted cancels the check. A service may store a declined payment under the call's key, and
    the probe would find that. A key that the program has chosen is not checked, because another call may have used it.
    """
    if contract is None or step.duplicates.shared_key or not _were_all_refused(step):
        return step
    delay_ms = max(RECHECKS_MS[0], contract.call.settle_ms)
    return step.with_reconciliation(
        is_doubted=True, recheck_at_ms=at_ms + delay_ms if DOUBTED in refusal.attributes else 0
    )


def apply_answer(workflow: Workflow, step: Step, answer: Resolution, offset: int, at_ms: int) -> Step:
    """Return a refused step after an answer of its probe."""
    if not is_provisional(step) or answer.probe_number != step.reconciliation.probes:
        return step  # the check was cancelled, or this answers a repeated command
    if answer.decision is Decision.PRESENT:  # the compensator has checked that it shows the key
        return apply_evidence(step, replace(answer, origin=Origin.UNCLEAR), offset, at_ms)
    step = apply_evidence(step, replace(answer, decision=Decision.UNKNOWN), offset, at_ms)
    if step.inquiry.probe_at_once and workflow.header.rules >= RULES_OF_1_0:
        return step  # this probe was sent while the call was open, so the check is still to come
    return step.with_reconciliation(
        recheck_at_ms=next_recheck_ms(step, at_ms, answer) if UNAVAILABLE in answer.attributes else 0
    )


def report_finding(step: Step, offset: int, at_ms: int) -> Step:
    """Return a step of a successful workflow, with an incident if its probe has disproved its refusal."""
    if not (step.present and is_doubted_refusal(step)):
        return step
    reason = f"{step.tool_name} was refused, but it has had an effect. Its client has probably tried twice"
    return with_incident(step, "contradiction", reason, offset, at_ms)


def _were_all_refused(step: Step) -> bool:
    return all(attempt.state in WITHOUT_EFFECT for attempt in step.attempts)
