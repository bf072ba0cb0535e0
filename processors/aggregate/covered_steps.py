"""Handle steps that another step's undo reverts, and undos whose effect may already be gone.

*Covered steps.* An undo can name tools whose steps it also reverts (`covers`), as deleting a cart deletes its items. A
step is covered if it came later and each of its sends names the undo's whole target. It waits for the covering undo,
and closes when that is UNDONE or finds nothing after an attempt that may have taken effect.

A step is undone on its own instead in these cases:

- The covering undo was abandoned without effect, or found nothing on its first attempt.
- An attempt of the step is open or unknown, so it may still have an effect.
- The step's own undo may have taken effect, and the covering undo has not started.

If the covering undo was abandoned with an unknown outcome, the covered steps wait for the operator's decision, because
they might otherwise be undone twice. Their undo windows keep running, and a warning opens before they close.
`covered_order` keeps their other dependencies in order.

*Doubtful undos.* A step's effect may or may not be gone already in these cases:

- The call overlapped the undo that covers it, or was sent again while its own undo ran.
- Only some sends of the call, or of the agent's own undo (see `agent_undo`), name the target.
- The agent's undo names only part of the target, and does not certainly refer to another step.
- The step was removed by an agent's undo that is itself being undone.
- A call in another workflow of the same tree may have undone the step (see `safeguards.relative_undos`).

An idempotency key does not help, because the two undos have different keys. The undo runs if it is naturally
idempotent, checks first if the service can be queried, and otherwise becomes an incident.
"""

from __future__ import annotations

from collections.abc import Iterator

from amends.processors.aggregate.agent_undo import (
    NO_END,
    UndoneSpan,
    can_be_closed,
    cancellers,
    certainly_targets,
    close_step,
    effective_attempts,
    is_being_reconciled,
    list_agent_undos,
    undone_span,
)
from amends.processors.aggregate.safeguards.relative_undos import find_doubts
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import (
    ATTEMPT_SUCCEEDED,
    ATTEMPT_UNKNOWN,
    PRESENT,
    Step,
)
from amends.processors.model.state.undo import (
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_LOSS,
    UNDO_NOTHING,
    UNDO_OPEN,
    UNDONE,
    ClosedBy,
    Undo,
)
from amends.processors.model.step_queries import (
    call_status,
    has_open_attempt,
    is_covered,
    may_still_land,
    settles_at_ms,
    undo_terms_of,
)
from amends.processors.steps import undo_attempts
from amends.schemas._record import replace
from amends.schemas.contract import Contract, Effect, Idempotency, does_calls_later

COVERERS_MAX = 64
"""How many covering steps are considered for one undo. The latest are kept, because they are undone first."""


# --- covered steps --------------------------------------------------------------------------------------------------


def covers_now(workflow: WorkflowView, step: Step) -> bool:
    """Whether the step's undo declares `covers` and is due, running, or abandoned with an unknown outcome."""
    contract = workflow.contract_of(step)
    if contract is None or contract.undo is None or not contract.undo.covers or step.number not in workflow.outstanding:
        return False
    undo = step.undo
    return undo is not None and (undo.state in (UNDO_DUE, UNDO_OPEN) or _may_have_taken(undo))


def _may_have_taken(undo: Undo) -> bool:
    return undo.state is UNDO_DEAD and undo.doubt


def is_covered_by_another(workflow: WorkflowView, step: Step) -> bool:
    """Whether the step is waiting to be closed by another step's undo."""
    return any(True for _ in _covering(workflow, step))


def waits_for_covering_undo(workflow: WorkflowView, step: Step) -> bool:
    """Whether an undo that covers the step is due or running.

    An abandoned covering undo does not count, because the step's undo window keeps running while an operator decides.
    """
    return any(c.undo is not None and c.undo.state is not UNDO_DEAD for c in _covering(workflow, step))


def covering_chain(workflow: WorkflowView, step: Step, *, alone_too: bool = False) -> Iterator[Step]:
    """Yield the step's covering step, then that step's covering step, and so on.

    Args:
        alone_too: Ignore that the step is set to be undone alone.
    """
    coverer = next(_covering(workflow, step, alone_too=alone_too), None)
    while coverer is not None:
        yield coverer
        coverer = next(_covering(workflow, coverer), None)


def may_cover(workflow: WorkflowView, step: Step) -> list[Step]:
    """Return the steps whose undo might also revert this one, directly or transitively, whatever their state."""
    coverage = workflow.coverage
    below = [step]
    found = set[int]()
    while below and len(found) < COVERERS_MAX:
        step = below.pop()
        for number in sorted((coverage.coverers_of(step, surely=False) | coverage.unseen_coverers_of(step)) - found):
            if workflow.steps[number].first_offset < step.first_offset:
                found.add(number)
                below.append(workflow.steps[number])
    return [workflow.steps[number] for number in sorted(found)[-COVERERS_MAX:]]


def may_be_going_with_another(workflow: WorkflowView, step: Step) -> bool:
    """Whether a running undo may also revert this step, while the step's own undo is not running."""
    undoing = workflow.undoing
    return bool(undoing) and step.number not in undoing and any(c.number in undoing for c in may_cover(workflow, step))


def _covering(workflow: WorkflowView, step: Step, *, alone_too: bool = False) -> Iterator[Step]:
    """Yield the steps whose undo may close this one."""
    if not can_be_closed(workflow, step):
        return
    goes_first = is_in_doubt(step) or (step.undo is not None and step.undo.overlap.alone and not alone_too)
    for coverer in _coverers(workflow, step):
        if covers_now(workflow, coverer) and (is_in_doubt(coverer) or not goes_first):
            yield coverer


def _coverers(workflow: WorkflowView, step: Step, *, surely: bool = True) -> Iterator[Step]:
    found = (workflow.steps[number] for number in sorted(workflow.coverage.coverers_of(step, surely=surely)))
    return (coverer for coverer in found if coverer.first_offset < step.first_offset)


def is_in_doubt(step: Step) -> bool:
    """Whether the step's undo is running or may have taken effect."""
    return step.undo is not None and (step.undo.state is UNDO_OPEN or step.undo.doubt)


def let_settle_first(workflow: WorkflowView, step: Step) -> None:
    """Delay the undos that may cover a step until none of the step's requests can land after them.

    That includes the sends of its call, and its own undo if that was abandoned with an unknown outcome.
    """
    contract = workflow.contract_of(step)
    own = step.undo
    settled_ms = settles_at_ms(step, contract) if can_be_closed(workflow, step) else 0
    if own is not None and own.started and _may_have_taken(own) and contract is not None and contract.undo is not None:
        given_up_ms = max((incident.opened_at_ms for incident in step.incidents), default=0)
        settled_ms = max(settled_ms, given_up_ms + contract.undo.settle_ms, own.acceptance.until_ms)
    for coverer in may_cover(workflow, step) if settled_ms else ():
        undo = coverer.undo
        if undo is not None and undo.state is UNDO_DUE and undo.not_before_ms < settled_ms:
            workflow.put(replace(coverer, undo=replace(undo, not_before_ms=settled_ms)))


def close_if_covered(workflow: WorkflowView, step: Step, at_ms: int) -> bool:
    """Close a step that was entirely undone, or accepted as a loss, with another step. Return whether it was."""
    for coverer, span in _undoings(workflow, step) if can_be_closed(workflow, step) else ():
        if _was_made_before(step, workflow.contract_of(step), span):
            how = f"undone with {coverer.tool_name} (step {coverer.step_id})"
            workflow.put(close_step(step, span, how, at_ms, ClosedBy.COVER))
            return True
    return False


def _has_taken(undo: Undo) -> bool:
    return undo.state is UNDONE or (undo.state is UNDO_NOTHING and undo.doubt)


def _taken_from(undo: Undo) -> int:
    """Return the earliest offset at which a closed undo may have taken effect.

    After an unknown attempt, the attempt that closed the undo may only have found the work done.
    """
    return undo_attempts.first_attempt_offset(undo, undo.covered_before) if undo.doubt else undo.covered_before


def _undoings(workflow: WorkflowView, step: Step, *, surely: bool = True) -> Iterator[tuple[Step, UndoneSpan]]:
    """Yield each covering step that was undone, by amends or by the agent, with the offsets of that undo."""
    for coverer in _coverers(workflow, step, surely=surely):
        undo = coverer.undo
        if undo is not None and (_has_taken(undo) or undo.overlap.by_agent_at_ms):
            state = UNDONE if _has_taken(undo) else UNDO_LOSS
            yield coverer, UndoneSpan(_taken_from(undo), undo.over_offset, undo.overlap.by_agent_at_ms, state)
    for coverer, canceller in _kept_and_cancelled(workflow, step, surely=surely):
        is_sure = call_status(canceller) is PRESENT and workflow.coverage.each_send_names(canceller, coverer)
        if is_sure and not _is_taken_back(workflow, canceller):
            yield coverer, undone_span(canceller)
        elif not is_being_reconciled(workflow, canceller, step):
            yield coverer, UndoneSpan(NOWHERE, NO_END)  # anything may be gone with it, but nothing certainly is


def _is_taken_back(workflow: WorkflowView, canceller: Step) -> bool:
    """Whether the agent's undo is, or will be, undone in turn. The effects that it removed may then return."""
    contract = workflow.contract_of(canceller)
    has_undo = contract is not None and contract.undo is not None and canceller.effect is not Effect.IRREVERSIBLE
    return has_undo and not _is_kept(workflow, canceller)


def _is_kept(workflow: WorkflowView, step: Step) -> bool:
    """Whether amends leaves the step in place: it is not marked for compensation, or was accepted as a loss."""
    is_lost = step.undo is not None and step.undo.state is UNDO_LOSS and not step.undo.overlap.by_agent_at_ms
    return is_lost or step.number not in workflow.marked


def _kept_above(workflow: WorkflowView, step: Step, *, surely: bool) -> Iterator[Step]:
    """Yield the kept steps that cover this one, directly or transitively."""
    below = [step]
    seen = set[int]()
    while below:
        for coverer in _coverers(workflow, below.pop(), surely=surely):
            if _is_kept(workflow, coverer) and coverer.number not in seen:
                seen.add(coverer.number)
                below.append(coverer)
                yield coverer


def _kept_and_cancelled(workflow: WorkflowView, step: Step, *, surely: bool) -> Iterator[tuple[Step, Step]]:
    """Yield each kept covering step, paired with each call of the agent that may have undone it."""
    kept = _kept_above(workflow, step, surely=surely)
    return ((coverer, canceller) for coverer in kept for canceller in cancellers(workflow, coverer))


def waits_for_agents_undo(workflow: WorkflowView, step: Step) -> bool:
    """Whether it is not decided yet if the agent has undone a step that covers this one."""
    calls = (call for _, call in _kept_and_cancelled(workflow, step, surely=False))
    if any(is_being_reconciled(workflow, call, step) for call in calls):
        return True
    return any(_may_close_after_attempt(workflow, coverer) for coverer in may_cover(workflow, step))


def _may_close_after_attempt(workflow: WorkflowView, step: Step) -> bool:
    """Whether an agent can undo this step, and only an open attempt, such as a dead agent's, keeps it from closing."""
    contract = workflow.contract_of(step)
    if contract is None or contract.undo is None or not contract.undo.agent_tool:
        return False
    return step.number in workflow.outstanding and call_status(step) is PRESENT and has_open_attempt(step)


def may_be_undone_late(workflow: WorkflowView, step: Step, contract: Contract | None) -> bool:
    """Whether the agent's own undo of a step, or of one that covers it, may still land and so make this one a second.

    Suppose that an agent's refund times out, and its probe finds nothing. If amends refunded now, and the service then
    carried out the first request, the customer would be paid twice. Neither a key nor `verify` prevents that.
    """
    terms = undo_terms_of(contract)
    if step.undo is None or terms is None or terms.idempotency is Idempotency.NATURAL:
        return False
    for target in (step, *may_cover(workflow, step)):
        calls = (*list_agent_undos(workflow, target), *list_agent_undos(workflow, target, vaguely=True))
        if any(map(may_still_land, calls)):
            return True
    return False


def _was_made_before(step: Step, contract: Contract | None, span: UndoneSpan) -> bool:
    """Whether all of a step's effects had landed when another step's undo began.

    A send with an unknown outcome can land until it has settled, unless another send succeeded under the same key.
    """
    if span.since == NOWHERE or not all(
        NOWHERE < attempt.ended_offset < span.since for attempt in effective_attempts(step)
    ):
        return False
    if step.reconciliation.recheck_at_ms and not NOWHERE < step.outcome_offset < span.since:
        return False  # it has landed late, at any time before a recheck found it
    if not span.by_agent_at_ms or contract is None:
        return True
    terms = contract.call
    if terms.idempotency is Idempotency.KEY and any(a.state is ATTEMPT_SUCCEEDED for a in effective_attempts(step)):
        return True
    lands_ms = max(terms.settle_ms, terms.accepted_ms if does_calls_later(contract) else 0)
    unknown = (a for a in effective_attempts(step) if a.state is ATTEMPT_UNKNOWN and not a.absent)
    return all(attempt.ended_at_ms + lands_ms <= span.by_agent_at_ms for attempt in unknown)


# --- doubtful undos -------------------------------------------------------------------------------------------------


def with_doubt(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> Step:
    """Return the step with its due undo put in doubt, if another step may already have reverted it.

    This happens once for each such step. Doubt from the undo's own attempts is no substitute, because its idempotency
    key does not protect against another step's undo.
    """
    undo = step.undo
    if undo is None or undo.state is not UNDO_DUE:
        return step
    others = {other.number for other in _perhaps_undone_with(workflow, step, undo)}
    calls = [f"{workflow.steps[number].tool_name} (step {workflow.steps[number].step_id})" for number in sorted(others)]
    calls += find_doubts(workflow, step)
    if len(calls) <= undo.overlap.doubted_for:
        return step
    step = replace(step, undo=replace(undo, overlap=replace(undo.overlap, doubted_for=len(calls))))
    return doubted(step, workflow.contract_of(step), f"it may have been undone with {calls[0]}", offset, at_ms)


def raced_its_undo(step: Step) -> bool:
    """Whether every send that a closed undo does not account for may have landed before it, and so be gone too."""
    undo = step.undo
    if undo is None or not _has_taken(undo):
        return False
    answered = (a for a in step.attempts if a.state is ATTEMPT_SUCCEEDED and not is_covered(a, undo))
    return all(attempt.started_offset < undo.over_offset for attempt in answered)


def doubted(step: Step, contract: Contract | None, why: str, offset: int, at_ms: int) -> Step:
    """Return the step with its due undo in doubt, or handed to an operator if a second undo could do harm."""
    if step.undo is None or contract is None or contract.undo is None:
        return step
    settled_ms = max(step.undo.not_before_ms, at_ms + contract.undo.settle_ms)
    step = replace(step, undo=replace(step.undo, doubt=True, not_before_ms=settled_ms))
    if contract.undo.idempotency is Idempotency.NATURAL or undo_attempts.shows_whether_undone(contract):
        return step
    return undo_attempts.with_undo_dead(
        step, undo_attempts.UNDO_FAILED, f"{why}, and the service cannot be queried", offset, at_ms
    )


def _perhaps_undone_with(workflow: WorkflowView, step: Step, undo: Undo) -> Iterator[Step]:
    began = min((a.started_offset for a in effective_attempts(step) if not is_covered(a, undo)), default=NO_END)
    yield from (coverer for coverer, span in _undoings(workflow, step, surely=False) if began < span.until)
    for canceller in cancellers(workflow, step):
        if not certainly_targets(workflow, canceller, step) and not is_being_reconciled(workflow, canceller, step):
            yield canceller
    for meant in (step, *_kept_above(workflow, step, surely=False)):
        yield from cancellers(workflow, meant, vaguely=True)
    if not is_covered_by_another(workflow, step):  # a covered step waits for the covering undo's outcome instead
        yield from (c for c in may_cover(workflow, step) if c.undo and c.undo.doubt and covers_now(workflow, c))
