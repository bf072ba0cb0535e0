"""Leave out of a success the calls that an agent has sent after it was replaced, and whose result the owner lacks.

Suppose that a worker stalls, and another takes its job over and books a train. The first one wakes, and books a flight
before it hears of that. The flight stays, because its worker may have acted on it, and gets an `abandoned_call`.

A replaced agent's failure undoes nothing. It is reported only if the turn then keeps its calls without any success.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate import abandoned_steps
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import RUNNING
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_SUCCEEDED,
    NO_EFFECT,
    PRESENT,
    WITHOUT_EFFECT,
    Attempt,
    Step,
)
from amends.processors.model.step_queries import call_status
from amends.schemas.attributes.calls import REPLAYED
from amends.schemas.facts import Party, StepEvent, WorkflowEvent
from amends.schemas.keys import is_attempt_of
from amends.schemas.rules.parent_child import UNDONE_BY_RELATIVE
from amends.schemas.rules.versions import RULES_OF_1_0

_REASON = "another agent made it after it had been replaced, and may rely on it"


def note_sender(workflow: Workflow, before: Step, after: Step, event: StepEvent) -> Step:
    """Return a step after a STARTED, marked if another agent has begun it, or may get the owner's result."""
    owner = workflow.header.lease.instance
    if is_attempt_of(event.attempt, owner) or len(after.attempts) == len(before.attempts):
        return after
    is_begun = not before.attempts or call_status(before) is ABSENT
    is_owners = any(is_attempt_of(each.name, owner) for each in before.attempts)
    may_take_result = is_owners and call_status(before) is not PRESENT and workflow.header.phase is RUNNING
    is_call = event.writer is Party.AGENT and not event.call_id.endswith(UNDONE_BY_RELATIVE)
    if is_call and workflow.header.rules >= RULES_OF_1_0:
        return after.with_handling(is_unclaimed=True) if is_begun or may_take_result else after
    return after


def claim(workflow: Workflow, success: WorkflowEvent) -> None:
    """Unmark the calls that the owner has replayed or made too, unless only another agent has their result.

    A success without `REPLAYED` includes all calls.
    """
    owner = workflow.header.lease.instance
    for step in [each for each in workflow.steps if each.handling.is_unclaimed]:
        is_replayed = step.step_id in success.attributes.get(REPLAYED, step.step_id)
        attempts = (it for each in workflow.steps if each.call_digest == step.call_digest for it in each.attempts)
        owners = (each for each in attempts if is_attempt_of(each.name, owner))
        sent = [each for each in owners if each.state not in WITHOUT_EFFECT and not each.absent]
        is_result_lost = _has_result(step.attempts) and not _has_result(sent)
        if is_replayed or (sent and not is_result_lost):
            workflow.put(step.with_handling(is_unclaimed=False))


def _has_result(attempts: Iterable[Attempt]) -> bool:
    return any(each.state is ATTEMPT_SUCCEEDED or each.accepted for each in attempts)


def leave_out(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Leave the marked calls in place. Each is reported unless it proves to have had no effect."""
    for step in [each for each in workflow.steps if each.handling.is_unclaimed and each.effect is not NO_EFFECT]:
        if not (step.number in workflow.marked or abandoned_steps.is_abandoned(step)):
            step = step.with_handling(optional=False).with_abandonment(left_in_place=_REASON)
            workflow.put(abandoned_steps.review(workflow, step, offset, at_ms))
