"""Leave out of a success the calls that an agent has sent after it was replaced, and whose result the owner lacks.

Suppose that a worker stalls, and another takes its job over and books a train. The first one wakes, and books a flight
before it hears of that. The flight stays, because its worker may have acted on it, and gets an `abandoned_call`.

A replaced agent's failure undoes nothing. It is reported only if the turn then keeps its calls without any success.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate import abandoned_steps
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import (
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
    """Return a step after a STARTED, marked if an agent other than the owner has sent it before it took effect."""
    is_sent = len(after.attempts) > len(before.attempts) and call_status(before) is not PRESENT
    is_call = event.writer is Party.AGENT and not event.call_id.endswith(UNDONE_BY_RELATIVE)
    is_replaced = not is_attempt_of(event.attempt, workflow.header.lease.instance)
    if is_sent and is_call and is_replaced and workflow.header.rules >= RULES_OF_1_0:
        return after.with_handling(is_unclaimed=True)
    return after


def claim(workflow: Workflow, success: WorkflowEvent) -> None:
    """Unmark the calls that the owner has replayed. A success without `REPLAYED` includes all calls."""
    for step in [each for each in workflow.steps if each.handling.is_unclaimed]:
        if step.step_id in success.attributes.get(REPLAYED, step.step_id):
            workflow.put(step.with_handling(is_unclaimed=False))


def leave_out(workflow: Workflow, offset: int, at_ms: int) -> None:
    """Leave in place the marked calls that are not the owner's too. Each is reported unless it has had no effect."""
    for step in [each for each in workflow.steps if each.handling.is_unclaimed and each.effect is not NO_EFFECT]:
        if not (step.number in workflow.marked or abandoned_steps.is_abandoned(step) or _is_owners(workflow, step)):
            step = step.with_handling(optional=False).with_abandonment(left_in_place=_REASON)
            workflow.put(abandoned_steps.review(workflow, step, offset, at_ms))


def _is_owners(workflow: Workflow, step: Step) -> bool:
    """Whether the owner has made the same call, which may have taken effect, and has its result if any agent has."""
    owner = workflow.header.lease.instance
    same = (each for each in workflow.steps if (each.call_id, each.call_digest) == (step.call_id, step.call_digest))
    owners = (it for each in same for it in each.attempts if is_attempt_of(it.name, owner))
    sent = [each for each in owners if each.state not in WITHOUT_EFFECT and not each.absent]
    return _has_result(sent) if _has_result(step.attempts) else bool(sent)


def _has_result(attempts: Iterable[Attempt]) -> bool:
    return any(each.state is ATTEMPT_SUCCEEDED or each.accepted for each in attempts)
