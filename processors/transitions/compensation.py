"""Advance the steps that are marked for compensation, as far as each event allows and in any workflow phase.

A step that took effect gets a due undo, or an incident if it cannot be undone automatically. An unknown step is
reconciled first. An unmarked step is only reconciled, and only if success was reported or the workflow is waiting for
an agent to resume it.
"""

from __future__ import annotations

from amends.processors.aggregate import (
    abandoned_steps,
    agent_undo,
    covered_order,
    covered_steps,
    cut_off_calls,
    repeated_calls,
)
from amends.processors.aggregate.safeguards import relative_undos
from amends.processors.aggregate.safeguards.last_copies import find_outdated
from amends.processors.aggregate.safeguards.later_writes import report_race
from amends.processors.aggregate.safeguards.manual_reverts import guard_reverted
from amends.processors.aggregate.safeguards.overwrites import find_masking_write
from amends.processors.aggregate.safeguards.reliance import list_kept_with
from amends.processors.aggregate.safeguards.withholding import guard_undo
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model import undo_window
from amends.processors.model.same_record import may_touch_the_same
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_SUCCEEDED,
    NO_ABANDONMENT,
    PRESENT,
    UNKNOWN,
    Step,
)
from amends.processors.model.state.undo import (
    CLOSED_UNDO,
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_LOSS,
    UNDO_NOTHING,
    UNDO_OPEN,
    UNDONE,
    Undo,
)
from amends.processors.model.step_queries import (
    call_status,
    first_sent,
    has_open_attempt,
    outstanding_status,
    settles_at_ms,
    undo_arguments_for,
)
from amends.processors.steps import call_attempts, undo_attempts
from amends.processors.steps.operator_decisions import decide_undo
from amends.processors.steps.reconciliation import ReconciliationStage, next_reconciliation_stage
from amends.processors.transitions import parent_side
from amends.schemas._record import replace
from amends.schemas.attributes.contracts import DECLARED, NO_UNDO
from amends.schemas.contract import COMPARE, Contract, Effect, Idempotency
from amends.schemas.facts import Decision, Failure
from amends.schemas.inputs.durations import spell_duration
from amends.schemas.later_updates import NO_WARNINGS
from amends.schemas.rules.versions import RULES_OF_1_0

REVIVABLE = frozenset({"unknown", "arguments_missing", "unclassified", "no_undo"})
"""Incident kinds that a later event can resolve, by supplying the outcome, the output or the contract."""


def put(workflow: Workflow, step: Step, offset: int, at_ms: int, *, is_decided_alone: bool = False) -> None:
    """Store a step, advance it if it is marked for compensation, and advance the steps that it affects.

    Args:
        is_decided_alone: If the step's loss has just been accepted, the calls that it relies on are still undone.
    """
    number = step.number
    if step.incidents and step.undo is None and call_status(step) in (PRESENT, ABSENT):  # the awaited outcome
        step = call_attempts.without_incident(step, "unknown", at_ms, call_attempts.OUTCOME_KNOWN)
    was_being_finished = step.chat.is_cut_off and cut_off_calls.is_being_finished(workflow, step)
    if was_being_finished:
        step = cut_off_calls.review(workflow, step, offset, at_ms)
    if step.abandonment != NO_ABANDONMENT and abandoned_steps.is_abandoned(step) and not workflow.is_rolled_back:
        step = abandoned_steps.review(workflow, step, offset, at_ms)
    before = workflow.steps[number].undo if number < len(workflow.steps) else None
    if step.undo is not None and not is_decided_alone and _is_new_loss(before, step.undo):
        for kept in list_kept_with(workflow, step):
            _keep(workflow, workflow.steps[kept.number], step.undo.decision.pending_by, offset, at_ms)
    workflow.put(step)
    if workflow.coverage.is_used:
        changed = _advance_with_others(workflow, number, offset, at_ms)
        if _has_changed(before, workflow.steps[number].undo):
            changed.add(number)
        _advance_covered(workflow, changed, offset, at_ms)
    elif number in workflow.marked:
        advance_step(workflow, number, offset, at_ms)
    if workflow.outstanding and number not in workflow.marked:
        for earlier in repeated_calls.outstanding_with_same_target(workflow, step):
            put(workflow, workflow.steps[earlier], offset, at_ms)
    if workflow.safeguards.deleting:
        review_deleting_undos(workflow, offset, at_ms)
    if step.child is not None:
        review_relative_calls(workflow, offset, at_ms)
    if was_being_finished:
        mark_unwanted_jobs(workflow, offset, at_ms)


def _is_new_loss(before: Undo | None, undo: Undo) -> bool:
    return undo.state is UNDO_LOSS and (before is None or before.state is not UNDO_LOSS)


def _keep(workflow: Workflow, step: Step, by: str, offset: int, at_ms: int) -> None:
    """Accept the loss of a step that a lost call relies on, unless an attempt may have undone it already."""
    undo = step.undo
    if undo is None or undo.decision.pending or undo.state in CLOSED_UNDO:
        return
    if undo.state is UNDO_DUE and undo.doubt:
        reason = f"{step.tool_name} is to stay in effect with a later call, but it may have been undone already"
        step = undo_attempts.with_undo_dead(step, undo_attempts.UNDO_FAILED, reason, offset, at_ms)
    else:
        step = decide_undo(step, undo, Decision.ACCEPT_LOSS, by, offset, at_ms)
    put(workflow, step, offset, at_ms, is_decided_alone=True)


def mark_unwanted_jobs(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Undo the jobs whose calls are undone alone."""
    for step in workflow.steps:
        if (job := abandoned_steps.follow_its_call(workflow, step)) is not step:
            put(workflow, job, offset, at_ms)


def review_relative_calls(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Advance the steps that a call in another workflow of the same tree may have undone."""
    if workflow.header.relatives.calls and workflow.outstanding:
        for number in relative_undos.find_concerned(workflow):
            put(workflow, workflow.steps[number], offset, at_ms)


def review_deleting_undos(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Withhold or release the undos that delete data, after a change in which calls that destroyed data remain."""
    steps = workflow.steps
    reviewed = set[int]()
    # An overwrite that is withheld or released has itself destroyed data, so one round can lead to another.
    while not workflow.header.observe and (outdated := find_outdated(workflow) - reviewed):
        reviewed |= outdated
        for number in sorted(outdated, key=lambda number: -steps[number].first_offset):
            before = steps[number].undo
            advance_step(workflow, number, offset, at_ms)
            if workflow.coverage.is_used and _has_changed(before, steps[number].undo):
                _advance_covered(workflow, {number}, offset, at_ms)


def renew_probes(workflow: Workflow) -> None:
    """Reset the probe limit of unmarked steps with an open or unknown outcome, on a rollback or a reported success.

    Their probes may have been used up long ago, for another purpose, while the service was down.
    """
    for number in sorted(workflow.unsure - workflow.marked):
        step = workflow.steps[number]
        if step.reconciliation.counted_probes > 0:
            workflow.put(step.with_all_probes_left())


def advance_all_steps(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Advance every step that is marked for compensation."""
    for number in [number for _, number in workflow.order if number in workflow.marked]:
        if workflow.coverage.is_used:  # the steps that it covers come later in this loop
            workflow.index(workflow.steps[number])
            _advance_covered(workflow, _advance_with_others(workflow, number, offset, at_ms), offset, at_ms)
        else:
            advance_step(workflow, number, offset, at_ms)
    review_deleting_undos(workflow, offset, at_ms)


def _advance_with_others(workflow: Workflow, number: int, offset: int, at_ms: int) -> set[int]:
    """Advance a step and the steps that the agent may have undone with it. Return those whose undo changed."""
    if workflow.header.observe:
        return set()
    steps = workflow.steps
    coverage = workflow.coverage
    concerned = _with_covered(workflow, coverage.meant_by(steps[number]))
    undone = [steps[other] for other in sorted(concerned & workflow.marked)]
    if number in workflow.marked:
        agent_undo.close_undone_by_agent(workflow, steps[number], offset, at_ms)
        advance_step(workflow, number, offset, at_ms)
        undone += agent_undo.close_if_agent_undid(workflow, steps[number], offset, at_ms)
    for step in undone:
        advance_step(workflow, step.number, offset, at_ms)
    return {step.number for step in undone if _has_changed(step.undo, steps[step.number].undo)}


def _with_covered(workflow: Workflow, numbers: set[int]) -> set[int]:
    """Return these steps and all that their undos may cover, directly or transitively."""
    found = set[int]()
    new = numbers
    while new:
        found |= new
        new = {other for number in new for other in _covered_by(workflow, workflow.steps[number])} - found
    return found


def _covered_by(workflow: Workflow, step: Step) -> set[int]:
    contract = workflow.contract_of(step)
    return workflow.coverage.covered_by(step, contract.undo.covers if contract and contract.undo else ())


def _has_changed(before: Undo | None, undo: Undo | None) -> bool:
    was, now = (each and (each.state, each.doubt, each.overlap.alone) for each in (before, undo))
    return was != now


def _advance_covered(workflow: Workflow, changed: set[int], offset: int, at_ms: int) -> None:
    """Advance the steps that the changed undos cover, directly or transitively.

    Each then waits for its covering undo, closes with it, or is undone on its own.
    """
    steps = workflow.steps
    covered = _with_covered(workflow, {other for number in changed for other in _covered_by(workflow, steps[number])})
    for number in sorted(covered & workflow.outstanding, key=lambda number: steps[number].first_offset):
        workflow.index(steps[number])
        advance_step(workflow, number, offset, at_ms)


def advance_step(workflow: Workflow, number: int, offset: int, at_ms: int) -> None:
    """Advance one step that is marked for compensation as far as its known state allows."""
    if number not in workflow.marked or workflow.header.observe:
        return
    step = workflow.steps[number]
    undo = step.undo
    if step.child is not None:
        workflow.put(parent_side.advance_child(step, outstanding_status(step, workflow.contract_of(step)), at_ms))
        return
    if number not in workflow.outstanding:
        if step.duplicates.may_repeat:
            step = _report_client_retry(step, offset, at_ms)
            workflow.put(step)
        if step.duplicates.replaced_offset != NOWHERE and workflow.header.rules >= RULES_OF_1_0:
            step = _report_replaced_result(step, offset, at_ms)
            workflow.put(step)
        if step.later_writers:
            step = report_race(workflow, step, offset, at_ms)
            workflow.put(step)
        if step.duplicates.image_digest:
            step = _report_masked_write(workflow, step, offset, at_ms)
            workflow.put(step)
        if step.incidents or (undo is not None and undo.state in (UNDO_DUE, UNDO_DEAD)):
            workflow.put(_without_warning(_cancel_abandoned_undo(_cancel_due_undo(step), at_ms), at_ms))
        return
    if step.chat.is_cut_off and cut_off_calls.is_being_finished(workflow, step):
        return
    if undo is not None and undo.state is UNDO_OPEN and not workflow.coverage.is_used:
        return  # only the end of its attempt can advance it
    contract = workflow.contract_of(step)
    what = outstanding_status(step, contract)
    if what is PRESENT and workflow.coverage.is_used:
        if covered_steps.close_if_covered(workflow, step, at_ms):
            return
        if relative_undos.close_if_undone(workflow, step, at_ms):
            return
    if undo is not None and undo.state is UNDO_DEAD and _is_given_up_unseen(step):
        reason = f"{step.tool_name} proved to have taken effect after its undo was abandoned and it was reported absent"
        step = undo_attempts.with_undo_dead(step, "undo_failed", reason, offset, at_ms)
        workflow.put(step)
    if what is PRESENT and not _is_blocked(step):
        step = _with_undo(workflow, step, contract, offset, at_ms)
        if workflow.coverage.is_used:
            step = covered_order.with_alone_flag(workflow, step, at_ms)
            step = covered_steps.with_doubt(workflow, step, offset, at_ms)
    if not (workflow.coverage.is_used and covered_steps.is_covered_by_another(workflow, step)):
        guarded = guard_undo(workflow, step, contract, offset, at_ms)
        step = repeated_calls.guard_repeated_call(workflow, guarded, offset, at_ms)
        if step is not guarded:  # it may be due again
            step = guard_undo(workflow, step, contract, offset, at_ms)
        step = guard_reverted(workflow, step, offset, at_ms)
    if step.undo is not None and step.undo.state is UNDO_DEAD:
        step = _without_warning(step, at_ms)
    workflow.put(step)
    if workflow.coverage.is_used:
        covered_steps.let_settle_first(workflow, step)


def _report_client_retry(step: Step, offset: int, at_ms: int) -> Step:
    """Once a call's known effect is undone, report that its client's retry may have left another, unless probed."""
    undo = step.undo
    if undo is None or undo.state not in (UNDONE, UNDO_NOTHING) or not undo.started or step.present:
        return step
    reason = (
        f"the client retried {step.tool_name} without an idempotency key. The effect of its last try has been undone, "
        "but an earlier try may have left another one"
    )
    step = step.with_duplicates(may_repeat=False)
    return call_attempts.with_incident(step, "duplicate_effect", reason, offset, at_ms)


def _report_replaced_result(step: Step, offset: int, at_ms: int) -> Step:
    """Report once that a call has had results for two effects, of which its undo has taken only one."""
    reason = (
        f"{step.tool_name} was sent again and returned another result, and its undo has covered only one of them. The "
        f"earlier result is in the event at offset {step.duplicates.replaced_offset}. Check that neither effect remains"
    )
    step = step.with_duplicates(replaced_offset=NOWHERE)
    return call_attempts.with_incident(step, "duplicate_effect", reason, offset, at_ms)


def _report_masked_write(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Report once that the undo of a later call may bring back a write that this step's probe did not find."""
    if any(incident.kind == "contradiction" for incident in step.incidents):
        return step
    later = find_masking_write(workflow, step)
    if later is None or not any(attempt.absent for attempt in step.attempts):
        return step
    reason = (
        f"the probe of {step.tool_name} found no effect, but {later.tool_name} (step {later.step_id}) may have "
        f"overwritten it first. If so, the undo of that step brings back what {step.tool_name} wrote"
    )
    return call_attempts.with_incident(step, "contradiction", reason, offset, at_ms)


def _without_warning(step: Step, at_ms: int) -> Step:
    """Close the undo window warning, because the undo's result or another incident has superseded it."""
    return call_attempts.without_incident(step, undo_window.CLOSING, at_ms, "the warning is obsolete")


def window_ran_out(workflow: Workflow, step: Step, offset: int, at_ms: int) -> None:
    """Open an incident for a waiting undo whose window has closed or is about to."""
    contract = workflow.contract_of(step)
    closes_ms = undo_window.closes_at_ms(step, contract)
    warned_ms = undo_window.warned_at_ms(step, contract)
    if (
        closes_ms is None
        or warned_ms is None
        or at_ms < warned_ms
        or covered_steps.waits_for_covering_undo(workflow, step)
    ):
        return
    if step.undo_state is UNDO_DUE and at_ms >= closes_ms:
        _, reason = _window_closed(step, contract)
        put(workflow, undo_attempts.with_undo_dead(step, undo_window.CLOSED, reason, offset, at_ms), offset, at_ms)
    elif step.undo_state is not UNDO_OPEN:
        left = spell_duration(max(0, closes_ms - at_ms))
        reason = f"{step.tool_name} can be undone for {left} more, and its undo is still waiting"
        put(workflow, call_attempts.with_incident(step, undo_window.CLOSING, reason, offset, at_ms), offset, at_ms)


def _window_closed(step: Step, contract: Contract | None) -> tuple[str, str]:
    window_ms = contract.undo.window_ms if contract is not None and contract.undo is not None else None
    limit = spell_duration(window_ms or 0)
    return undo_window.CLOSED, f"{step.tool_name} could be undone within {limit} of its call, and that time has passed"


def _is_blocked(step: Step) -> bool:
    """Whether an open attempt blocks the undo. Its outcome decides whether there is a (new) effect to undo."""
    return has_open_attempt(step)


def _is_given_up_unseen(step: Step) -> bool:
    """Whether an abandoned undo has no open incident left, because its step was reported absent."""
    return all(t.closed_at_ms is not None or t.kind == "contradiction" for t in step.incidents)


def _proven_absent(undo: Undo) -> Undo:
    """Close an undo whose effect proved absent. An earlier effect that was accepted as a loss remains one."""
    undo = replace(undo, warnings=NO_WARNINGS, closed_by=None, owner="")
    if undo.was_lost:
        return replace(undo, state=UNDO_LOSS, evidence="what was sent since is proven absent")
    return replace(undo, state=UNDO_NOTHING, evidence="proven absent")


def _cancel_due_undo(step: Step) -> Step:
    """Close a due undo whose effect proved absent. No attempt follows, and one that starts late is ignored."""
    undo = step.undo
    if undo is None or undo.state is not UNDO_DUE:
        return step
    return replace(step, undo=_proven_absent(undo))


def _cancel_abandoned_undo(step: Step, at_ms: int) -> Step:
    """Close the incidents of an abandoned undo whose effect proved absent."""
    undo = step.undo
    if undo is None or undo.state is not UNDO_DEAD:
        return step
    for incident in step.incidents:
        step = call_attempts.without_incident(step, incident.kind, at_ms, call_attempts.PROVEN_ABSENT)
    if undo.started:
        return step
    if undo.generation == 0:
        return replace(step, undo=None)
    return replace(step, undo=_proven_absent(undo))


def _with_undo(workflow: Workflow, step: Step, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Make the undo of a present step due, or open an incident if it cannot run automatically."""
    undo = step.undo
    if undo is not None and undo.state not in CLOSED_UNDO:
        return _revived(step, contract, offset, at_ms) if undo.state is UNDO_DEAD else step
    due = undo_attempts.with_undo_due(step, at_ms)
    obstacle = _obstacle(step, contract, at_ms)
    if obstacle is None:
        if undo is not None and _may_revert_another_call(workflow, step, undo, contract):
            why = "its success was reported after its undo, and undoing it again may revert what another call has done"
            return undo_attempts.with_undo_dead(
                due, undo_attempts.UNDO_FAILED, f"{step.tool_name}: {why}", offset, at_ms
            )
        if undo is not None and covered_steps.raced_its_undo(step):
            why = "it was sent again while it was being undone, so its effect may or may not remain"
            return covered_steps.doubted(due, contract, why, offset, at_ms)
        return due
    kind, reason = obstacle
    if covered_steps.is_covered_by_another(workflow, step):
        # The window's timer opens the incident if the covering undo does not run in time.
        return due if kind == undo_window.CLOSED else step
    if kind == "resend":
        return step
    if step.decisions.loss_accepted_by and undo is None and due.undo is not None:
        after = offset + 1  # this event may be the call's outcome
        return decide_undo(due, due.undo, Decision.ACCEPT_LOSS, step.decisions.loss_accepted_by, after, at_ms)
    return undo_attempts.with_undo_dead(due, kind, reason, offset, at_ms)


def _may_revert_another_call(workflow: Workflow, step: Step, undo: Undo, contract: Contract | None) -> bool:
    """Whether repeating a naturally idempotent undo might revert another call's effect.

    This can happen when another call touches the same resource, and this call may have landed either before or after
    the undo.
    """
    if undo.state is not UNDONE or contract is None or contract.undo is None:
        return False
    if contract.undo.idempotency is not Idempotency.NATURAL or contract.restores == COMPARE:
        return False
    if any(a.state is ATTEMPT_SUCCEEDED and a.started_offset >= undo.covered_before for a in step.attempts):
        return False
    others = (other for other in workflow.steps if other.number != step.number and call_status(other) is not ABSENT)
    return any(may_touch_the_same(step, other) and not _is_undone_first(workflow, other, step) for other in others)


def _is_undone_first(workflow: Workflow, other: Step, step: Step) -> bool:
    """Whether `other` came after `step` and has been undone. A value restored by an earlier step's undo must stay."""
    is_gone = other.undo_state in (UNDONE, UNDO_NOTHING)
    return is_gone and other.number not in workflow.outstanding and first_sent(other) > step.first_offset


def _revived(step: Step, contract: Contract | None, offset: int, at_ms: int) -> Step:
    """Make an abandoned undo due again, if the outcome, arguments or contract that it lacked have arrived."""
    undo = step.undo
    assert undo is not None
    if undo.started or all(t.kind not in REVIVABLE or t.closed_at_ms for t in step.incidents):
        return step
    if (obstacle := _obstacle(step, contract, at_ms)) is not None:
        kind, reason = obstacle
        known = call_attempts.without_incident(step, "unknown", at_ms, call_attempts.OUTCOME_KNOWN)
        return (
            step
            if known is step or kind == "resend"
            else undo_attempts.with_undo_dead(known, kind, reason, offset, at_ms)
        )
    for incident in step.incidents:
        step = call_attempts.without_incident(step, incident.kind, at_ms, call_attempts.OUTCOME_KNOWN)
    return replace(step, undo=replace(undo, state=UNDO_DUE, not_before_ms=at_ms, version=undo.version + 1))


def _obstacle(step: Step, contract: Contract | None, at_ms: int) -> tuple[str, str] | None:
    """Return (incident kind, reason) if the step cannot be undone automatically, and otherwise None.

    The kind "resend" opens no incident, because a probe or a re-send may still retrieve the missing output.
    """
    if step.effect is Effect.IRREVERSIBLE:
        return "irreversible", f"{step.tool_name} is irreversible: an operator must decide"
    if contract is not None and contract.undo is None and DECLARED in contract.attributes:
        declared = contract.attributes[DECLARED]
        return "unclassified", f"{step.tool_name} is declared {declared} and has no undo declared"
    if contract is not None and NO_UNDO in contract.attributes:
        return "unclassified", f"amends cannot undo {contract.attributes[NO_UNDO]}"
    if contract is None or step.effect is Effect.UNCLASSIFIED:
        return "unclassified", f"{step.tool_name} has no declared effect class, so amends cannot undo it"
    if contract.undo is None:
        return "no_undo", f"{step.tool_name} has no undo declared"
    if undo_window.is_closed(step, contract, at_ms):
        return _window_closed(step, contract)
    if undo_arguments_for(step) is None:
        stage = next_reconciliation_stage(step, PRESENT, contract, marked=True, now_ms=at_ms).stage
        if stage in (ReconciliationStage.PROBE, ReconciliationStage.RESEND):
            return "resend", ""
        why = "needs an output that was never seen: its arguments can't be resolved"
        if reason := step.target.unresolved:
            why = f"can't be run: its arguments could not be resolved from the output or input: {reason}"
        elif step.outcome_offset != NOWHERE:
            why = "can't be run: its arguments could not be resolved from the output (missing there, null or too large)"
        return "arguments_missing", f"the undo of {step.tool_name} {why}"
    return None


def end_resending(workflow: Workflow, number: int, refusal: Failure, offset: int, at_ms: int) -> None:
    """Go on to the next stage after a re-send was refused permanently, and quote the reason if an incident opens."""
    if number not in workflow.outstanding:
        return
    end_reconciliation(workflow, workflow.steps[number], offset, at_ms)
    step = workflow.steps[number]
    why = f". The re-send was refused: {refusal.message.removesuffix('.')}"
    incidents = tuple(
        replace(t, reason=truncate_text(t.reason + why))
        if t.kind in ("unknown", "arguments_missing") and t.closed_at_ms is None and why not in t.reason
        else t
        for t in step.incidents
    )
    if incidents != step.incidents:
        workflow.put(replace(step, incidents=incidents))


def end_reconciliation(workflow: Workflow, step: Step, offset: int, at_ms: int) -> None:
    """End the reconciliation of a step that has reached the last stages: undo it anyway, or open an incident."""
    contract = None if workflow.header.observe else workflow.contract_of(step)  # observe mode contacts no service
    marked = step.number in workflow.marked and not workflow.header.observe
    what = outstanding_status(step, contract) if marked else call_status(step)
    if what is PRESENT and step.chat.is_cut_off:  # its key may have expired
        put(workflow, step, offset, at_ms)
    elif what is PRESENT:  # its output is missing, and a re-send is no longer possible
        advance_step(workflow, step.number, offset, at_ms)
    if what is not UNKNOWN or has_open_attempt(step) or at_ms < settles_at_ms(step, contract):
        return
    if step.undo is not None and step.undo.state not in CLOSED_UNDO:
        return
    last = next_reconciliation_stage(step, what, contract, marked=marked, now_ms=at_ms)
    stage = last.stage if at_ms >= last.at_ms else None
    reason = f"it is unknown whether {step.tool_name} took effect, and no probe or re-send is left to try"
    if (refusal := step.inquiry.probe_refusal) is not None:
        reason = truncate_text(f"{reason}. The probe was refused: {refusal.removesuffix('.')}")
    if stage is ReconciliationStage.UNDO:
        put(workflow, undo_attempts.with_undo_due(step, at_ms), offset, at_ms)
    elif stage is ReconciliationStage.INCIDENT and marked:
        due = undo_attempts.with_undo_due(step, at_ms)
        put(workflow, undo_attempts.with_undo_dead(due, "unknown", reason, offset, at_ms), offset, at_ms)
    elif stage is ReconciliationStage.INCIDENT and workflow.needs_outcome(step):
        put(workflow, call_attempts.with_incident(step, "unknown", reason, offset, at_ms), offset, at_ms)
