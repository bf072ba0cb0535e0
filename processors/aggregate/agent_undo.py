"""Close steps that the agent has undone with a call of its own.

An undo can name the tool with which an agent does the same thing (`agent_tool`). A later call of that tool, the
*canceller*, has undone a step if it took effect and its input names the undo's whole target. Both steps are then
closed. While the canceller's outcome is unknown the step waits, even if the canceller has become an incident. An undo
that is not safe to repeat also waits while an unanswered canceller may still land (`covered_steps.may_be_undone_late`).

If an operator keeps the canceller (`accept_loss`), the step that it undid stays undone. If its outcome is still unknown
at that point, both steps close as a loss, as do the steps that they cover.

A canceller closes only the latest of the steps that share a target: three bookings with the same id need three undos.

If the probe of an unanswered canceller finds nothing, the undo and those behind it wait for ten minutes. A probe that
returns `Absent(final=True)` ends that wait.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_SUCCEEDED,
    OPEN,
    PRESENT,
    UNKNOWN,
    WITHOUT_EFFECT,
    Attempt,
    Step,
)
from amends.processors.model.state.undo import (
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_LOSS,
    UNDO_NOTHING,
    UNDONE,
    ClosedBy,
    Undo,
    UndoState,
)
from amends.processors.model.step_queries import call_status, first_sent, has_open_attempt, outstanding_status
from amends.processors.steps import call_attempts
from amends.schemas._record import replace
from amends.schemas.contract import Idempotency
from amends.schemas.later_updates import NO_WARNINGS
from amends.schemas.rules.data_flow import UndoTargetIds, id_digest


class UndoneSpan(NamedTuple):
    """The offsets between which a step was undone."""

    since: int
    until: int
    by_agent_at_ms: int = 0
    state: UndoState = UNDONE  # LOSS if it is unknown whether the undo took effect


NO_END = 1 << 53


def can_be_closed(workflow: WorkflowView, step: Step) -> bool:
    """Whether the step took effect, has no open attempt, and has no undo that is running or closed."""
    if outstanding_status(step, workflow.contract_of(step)) is not PRESENT or has_open_attempt(step):
        return False
    return step.undo_state in (None, UNDO_DUE, UNDO_DEAD)


def is_being_reconciled(workflow: WorkflowView, call: Step, step: Step) -> bool:
    """Whether `step` can wait for the outcome of `call` to become known.

    It cannot wait for an earlier unknown call, because that call's re-send would wait for `step` in turn.
    """
    reconciles = call_status(call) is UNKNOWN and call.number in workflow.marked and call.undo is None
    return (reconciles and call.first_offset > step.first_offset) or call_status(call) is OPEN


def list_agent_undos(workflow: WorkflowView, step: Step, *, vaguely: bool = False) -> Iterator[Step]:
    """Yield the calls of a step's `agent_tool` that name its target, or with `vaguely` might mean it."""
    contract = workflow.contract_of(step)
    if contract is not None and contract.undo is not None and contract.undo.agent_tool:
        numbers = workflow.coverage.calls_about(step, contract.undo.agent_tool, vaguely=vaguely)
        calls = (workflow.steps[number] for number in sorted(numbers))
        yield from (call for call in calls if not vaguely or workflow.coverage.may_mean(call, step.number))


def cancellers(workflow: WorkflowView, step: Step, *, vaguely: bool = False) -> list[Step]:
    """Return the calls with which the agent has undone a step, or may have.

    Args:
        vaguely: Return instead the calls that might refer to this step but do not name its whole target.
    """
    calls = list_agent_undos(workflow, step, vaguely=vaguely)
    made_at = first_sent(step)
    later = (call for call in calls if any(attempt.started_offset > made_at for attempt in effective_attempts(call)))
    return [call for call in later if call_status(call) is not ABSENT]


def undone_span(canceller: Step) -> UndoneSpan:
    """Return where the agent's own undo took effect. Without a response, it may have landed after any later call."""
    answered = (a.ended_offset for a in canceller.attempts if a.state is ATTEMPT_SUCCEEDED)
    until = max(min(answered, default=NO_END), canceller.outcome_offset)
    state = UNDONE if call_status(canceller) is PRESENT else UNDO_LOSS
    return UndoneSpan(canceller.first_offset, until, canceller.first_at_ms, state)


def effective_attempts(step: Step) -> Iterator[Attempt]:
    """Yield the attempts that may have had an effect of their own."""
    return (a for a in step.attempts if a.state not in WITHOUT_EFFECT and not a.repeats)


def may_have_undone(workflow: WorkflowView, step: Step) -> bool:
    """Whether this call targets a step marked for compensation, and is unknown or has an open attempt."""
    return (call_status(step) is UNKNOWN or has_open_attempt(step)) and bool(workflow.coverage.undone_by(step))


def may_have_undone_kept(workflow: WorkflowView, step: Step) -> bool:
    """Whether this call is open or unknown and targets a covering step that is not marked for compensation."""
    return call_status(step) in (OPEN, UNKNOWN) and bool(workflow.coverage.kept_undone_by(step))


def close_undone_by_agent(workflow: WorkflowView, canceller: Step, offset: int, at_ms: int) -> list[Step]:
    """Close the steps that `canceller` undid, and the canceller too, which then needs no undo itself.

    Return the undone steps as they were before closing.
    """
    numbers = workflow.coverage.undone_by(canceller)
    if not numbers:
        return []
    if not can_be_closed(workflow, canceller) and not _is_kept_by_operator(canceller):
        return []
    closed: dict[frozenset[str], Step] = {}
    # In a rollback to a savepoint, the call may already have closed a child's step with the same target.
    spent = {
        each for call in workflow.header.relatives.calls if call.step_id == canceller.step_id for each in call.spent_on
    }
    for step in sorted((workflow.steps[n] for n in numbers), key=lambda s: s.first_offset, reverse=True):
        ids = workflow.coverage.target_of(step).names
        if spent and digest_target(workflow.coverage.target_of(step)) in spent:
            continue
        if certainly_targets(workflow, canceller, step) and ids not in closed and can_be_closed(workflow, step):
            closed[ids] = step
            evidence = f"undone by the agent itself with {canceller.tool_name} (step {canceller.step_id})"
            undone = close_step(step, undone_span(canceller), evidence, at_ms)
            if _may_be_undone_twice(workflow, step):
                reason = f"the call was {evidence}. Its own undo got no answer, and may have taken effect too"
                undone = call_attempts.with_incident(undone, "contradiction", truncate_text(reason), offset, at_ms)
            workflow.put(undone)
    if closed:
        evidence = "the agent undid earlier steps with it"
        workflow.put(close_step(canceller, UndoneSpan(offset + 1, NOWHERE, state=UNDO_NOTHING), evidence, at_ms))
    return list(closed.values())


def _may_be_undone_twice(workflow: WorkflowView, step: Step) -> bool:
    """Whether an undo that awaits an operator may have worked, and a second one would do harm."""
    undo = step.undo
    contract = workflow.contract_of(step)
    if undo is None or undo.state is not UNDO_DEAD or undo.done_from_attempt == NOWHERE:
        return False
    return contract is not None and contract.undo is not None and contract.undo.idempotency is Idempotency.NEITHER


def digest_target(target: UndoTargetIds) -> str:
    """Return the digest by which a `RelativeCall` names a target that it is spent on."""
    return id_digest(" ".join(sorted(target.names)))


def certainly_targets(workflow: WorkflowView, canceller: Step, step: Step) -> bool:
    """Whether every send of the agent's undo came after `step` and named its target."""
    return step.first_offset < first_sent(canceller) and workflow.coverage.each_send_names(canceller, step)


def _is_kept_by_operator(canceller: Step) -> bool:
    """Whether an operator has decided to keep the effect that this call had, or may have had."""
    undo = canceller.undo
    known = call_status(canceller) in (PRESENT, UNKNOWN)
    return known and undo is not None and undo.state is UNDO_LOSS


def close_if_agent_undid(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> list[Step]:
    """Close a step whose effect has just become known, if the agent has already undone it.

    Return the closed steps as they were before closing.
    """
    calls = cancellers(workflow, step) if can_be_closed(workflow, step) else []
    return [closed for other in calls for closed in close_undone_by_agent(workflow, other, offset, at_ms)]


def close_step(step: Step, span: UndoneSpan, how: str, at_ms: int, by: ClosedBy | None = None) -> Step:
    """Return the step with its undo and incidents closed, without running the undo. `how` becomes the evidence."""
    evidence = f"possibly {how}" if span.state is UNDO_LOSS else how
    undo = step.undo or Undo()
    closed = replace(
        undo,
        state=span.state,
        covered_before=span.since,
        over_offset=span.until,
        evidence=evidence,
        warnings=NO_WARNINGS,
        closed_by=None if span.state is UNDO_LOSS else by,
        version=undo.version + 1,
        overlap=replace(undo.overlap, by_agent_at_ms=span.by_agent_at_ms),
    )
    for incident in step.incidents:
        if incident.kind != "contradiction":
            step = call_attempts.without_incident(step, incident.kind, at_ms, evidence)
    return replace(step, undo=closed)
