"""Describes a workflow's recorded step for `schemas.rules.repeat_table`, and carries out its decision. No I/O."""

from __future__ import annotations

from amends.producers.deduplication.known_steps import STARTED, KnownStep, has_valid_key, is_key_expired
from amends.producers.deduplication.retries import can_fetch_result
from amends.producers.model.effects import Admit, IdTaken, NotMade, Pending, Recorded, Repeated
from amends.schemas.contract import REFUSE, Idempotency
from amends.schemas.rules.repeat_table import Decision, EarlierCall
from amends.schemas.rules.repeats import Fate, can_send_again, sets_value


def describe_step(
    call: Admit,
    step: KnownStep,
    wall_ms: int,
    *,
    is_replanned: bool,
    is_ambiguous: bool,
    is_doubted: bool,
    may_be_reverted: bool,
) -> EarlierCall:
    """Describe the step that a call matches. The call `is_replanned` if it matches by its arguments, and not its id."""
    contract = call.contract
    is_keyed = contract.call.idempotency is not Idempotency.NEITHER
    is_unanswered = step.may_stand() and not step.present
    if is_unanswered:
        lacks_image = contract.captures and step.captured is None  # a new one might show the step's own effect
        can_resend = is_keyed and not is_key_expired(contract.call, step, wall_ms) and not lacks_image
    else:
        can_resend = can_send_again(contract, wall_ms - step.first_wall_ms)
    is_running_here = step.attempts.get(step.own_attempt) is STARTED
    is_duplicate = is_replanned and (step.present or not step.unsent())
    has_same_objects = not step.may_stand() or call.unrecorded.has_objects_of(step.unrecorded, same_id=not is_replanned)
    return EarlierCall(
        is_of_other_tool=step.tool_name not in ("", contract.tool_name),
        is_ambiguous=is_ambiguous,
        may_have_other_objects=not has_same_objects,
        is_on_other_object=is_duplicate and not call.unrecorded.is_like(step.unrecorded),
        has_succeeded=step.present,
        is_unanswered=is_unanswered,
        is_running=is_unanswered and (is_running_here if is_keyed else step.open()),
        fate=Fate.IN_DOUBT if may_be_reverted else Fate.IN_EFFECT,
        is_doubted=is_doubted,
        is_only_probed=can_fetch_result(call, step, wall_ms),
        can_resend=can_resend,
        has_valid_key=has_valid_key(contract, step, wall_ms),
        sets_value=sets_value(contract, call.touches),
        refuses_duplicates=is_duplicate and contract.duplicates == REFUSE,
        is_own=step.here,
    )


def build_answer(decision: Decision, call_id: str, step: KnownStep, ambiguity: str) -> NotMade | None:
    """Return what a call gets in place of being made, or None if it is to be made."""
    match decision.action:
        case "replay":
            return Recorded(step.step_id, step.payload)
        case "already done":
            return Repeated(step.step_id, step.payload)
        case "id taken":
            return IdTaken(call_id, step.tool_name)
        case "wait":
            return Pending(step.step_id, step.open(), decision.why)
        case "resend":
            step.is_doubted |= step.present
            return None
        case "new" | "fetch":
            return None
        case _:  # a refusal, or a question that code cannot answer
            return Pending(step.step_id, open=False, why=decision.why or ambiguity)
