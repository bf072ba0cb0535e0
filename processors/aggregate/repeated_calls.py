"""Stop an undo from also reverting a later call that should be kept.

After a rollback to a savepoint, the agent continues while some undos may still be waiting for an operator or for an
unknown outcome to be resolved. In that time the agent may repeat a call, for example by reserving the same seat again.
A naturally idempotent undo cannot tell the two effects apart: with the same arguments it reverts both. A
compare-and-restore undo likewise mistakes the later call's write for the earlier one's, and any undo reverts a later
call that returned the same generated id.

When such an undo becomes due, it is not run. An `undo_failed` incident is opened instead, once for each later call, and
an operator can run the undo with `retry`. If the later call turns out to have had no effect, or is itself rolled back,
the undo becomes due again. An attempt that has already started is not cancelled.
"""

from __future__ import annotations

from amends.processors.aggregate.view import UndoTargetKey, WorkflowView
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import UNDO_DEAD, UNDO_DUE
from amends.processors.model.step_queries import call_status, generated_target, undo_arguments_for
from amends.processors.steps import call_attempts, undo_attempts
from amends.schemas._record import replace
from amends.schemas.attributes.contracts import NO_RESEND
from amends.schemas.contract import COMPARE, HAS_SECRETS, Contract, Idempotency
from amends.schemas.payload.codec import without_secret_digests


def undo_target_key(step: Step, contract: Contract | None) -> UndoTargetKey | None:
    """Return what the step's undo would revert, or None if that is only its own effect or is not known yet.

    An undo that declares no arguments could revert anything, so all calls of its tool share one target. The key omits
    secrets, so that two calls still match after an access token is renewed. A comparing undo uses the call's digest, or
    the call's `resources` if that digest includes a secret.
    """
    if contract is None or contract.undo is None or contract.undo.idempotency is not Idempotency.NATURAL:
        return generated_target(step, contract)
    has_secrets = contract.attributes.get(NO_RESEND) == HAS_SECRETS
    if contract.restores == COMPARE:
        identity: str | bytes | None = step.call_digest
        if has_secrets:
            identity = "\n".join((HAS_SECRETS, *(step.flow.touches if step.flow else ())))
    else:
        arguments = undo_arguments_for(step)
        identity = without_secret_digests(arguments) if arguments and has_secrets else arguments
    return (step.tool_name, identity) if identity else None


def outstanding_with_same_target(workflow: WorkflowView, kept: Step) -> list[int]:
    """Return the outstanding steps whose undo would also revert `kept`."""
    target = undo_target_key(kept, workflow.contract_of(kept))
    if target is None:
        return []
    found = workflow.marked_by_target.get(target, set()) & workflow.outstanding
    return [number for number in sorted(found) if _has_target(workflow, workflow.steps[number], target)]


def guard_repeated_call(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> Step:
    """Hand a due undo to an operator if it would revert a later call, and make it due again once it would not."""
    undo = step.undo
    if undo is None or not (workflow.kept_by_target or undo.overlap.made_again_by != NOWHERE):
        return step
    last = _last_call_with_same_target(workflow, step)
    if undo.state is UNDO_DUE and last > undo.overlap.made_again_by:
        reason = _reason(workflow.steps[last])
        dead = undo_attempts.with_undo_dead(step, undo_attempts.UNDO_FAILED, reason, offset, at_ms)
        assert dead.undo is not None
        return replace(
            dead,
            undo=replace(
                dead.undo,
                overlap=replace(dead.undo.overlap, made_again_by=last),
                failures=replace(dead.undo.failures, yields_to_repeat=True),
            ),
        )
    is_blocked = undo.state is UNDO_DEAD and undo.overlap.made_again_by != NOWHERE and undo.failures.yields_to_repeat
    if last == NOWHERE and is_blocked:
        due = replace(
            undo,
            state=UNDO_DUE,
            attempt=undo.attempt + 1,
            version=undo.version + 1,
            overlap=replace(undo.overlap, made_again_by=NOWHERE),
        )
        return call_attempts.without_incident(
            replace(step, undo=due), undo_attempts.UNDO_FAILED, at_ms, "no later call is affected any more"
        )
    return step


def _last_call_with_same_target(workflow: WorkflowView, step: Step) -> int:
    """Return the last later step that may be in effect and that this step's undo would revert, or NOWHERE."""
    target = undo_target_key(step, workflow.contract_of(step))
    if target is None:
        return NOWHERE
    kept = (workflow.steps[n] for n in workflow.kept_by_target.get(target, set()) - workflow.marked if n > step.number)
    return max(
        (s.number for s in kept if call_status(s) is not ABSENT and _has_target(workflow, s, target)),
        default=NOWHERE,
    )


def _reason(later: Step) -> str:
    return f"{later.tool_name} was made again since (step {later.step_id}), and this undo would take that back, too"


def _has_target(workflow: WorkflowView, step: Step, target: UndoTargetKey) -> bool:
    return undo_target_key(step, workflow.contract_of(step)) == target
