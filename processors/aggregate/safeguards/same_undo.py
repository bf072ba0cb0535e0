"""Undo a thing once, although several calls returned it, as those of a get-or-create service do.

Steps have the same undo if its handler and arguments are equal and include an id that the service generated. One of
them runs it: the one whose undo is already due, or else the earliest. The others have nothing to undo.

Nor is there anything to undo if an earlier call found the thing already there, unless it may have been made again.

An operator decides instead if each call may have had an effect of its own:

- The id may be that of an account or a cart which the service looked up. That is so if the undo also takes an amount or
  the whole step, or if it takes part of the input and a field such as `cart_id`, rather than the result's own `id`.
- The thing was undone between the calls, so the service may have reused its id.
"""

from __future__ import annotations

from enum import Enum, auto
from numbers import Number

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ATTEMPT_SUCCEEDED, PRESENT, Step
from amends.processors.model.state.undo import UNDO_NOTHING, UNDONE, Danger
from amends.processors.model.step_queries import call_status, generated_target, names_of_tries
from amends.schemas.contract import Contract, Idempotency, UndoTerms, find_reads
from amends.schemas.facts import Origin
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.data_flow import OWN_ID_NAMES, deciding, is_id_name


class Sharing(Enum):
    """What follows for a step from another that has the same undo."""

    NOTHING_TO_UNDO = auto()
    DOUBTFUL = auto()


def find_sharing(workflow: WorkflowView, step: Step, contract: Contract | None) -> tuple[Sharing, Step] | None:
    """Return the step that answers for the same undo and what follows from that, or None if `step` runs it."""
    target = generated_target(step, contract)
    if target is None or contract is None or contract.undo is None:
        return None
    is_natural = contract.undo.idempotency is Idempotency.NATURAL
    found = None
    others = [workflow.steps[n] for n in workflow.safeguards.by_target.get(target, ()) if n != step.number]
    says_own = contract.existed_when and any(attempt.state is ATTEMPT_SUCCEEDED for attempt in step.attempts)
    is_new = says_own or any(_was_gone_before(other, step) for other in others if other.origin is not Origin.EXISTED)
    for other in others:
        if not _goes_first(other, step) or (is_new and other.origin is Origin.EXISTED):
            continue
        if not _was_gone_before(other, step):
            is_one = is_natural or _are_tries_of_one_call(step, other) or _is_one_thing(step, contract, contract.undo)
            return Sharing.NOTHING_TO_UNDO if is_one else Sharing.DOUBTFUL, other
        if not is_natural:
            found = Sharing.DOUBTFUL, other
    return found


def _goes_first(other: Step, step: Step) -> bool:
    if call_status(other) is not PRESENT:
        return False
    if other.origin is Origin.EXISTED:  # with an undo, it was this rule that said so, and not the service
        return other.undo is None and all(NOWHERE < each.ended_offset < step.first_offset for each in other.attempts)
    if other.undo is None:
        return other.first_offset < step.first_offset
    return other.undo.decision.withheld != Danger.SAME_UNDO and Danger.SAME_UNDO not in other.undo.decision.overruled


def _was_gone_before(other: Step, step: Step) -> bool:
    """Whether the effect of `other` had been undone when `step` reported its own."""
    undo = other.undo
    if undo is None or undo.state not in (UNDONE, UNDO_NOTHING):
        return False
    return NOWHERE < undo.over_offset < max(attempt.ended_offset for attempt in step.attempts)


def _are_tries_of_one_call(one: Step, other: Step) -> bool:
    return not names_of_tries(one).isdisjoint(names_of_tries(other))


def _is_one_thing(step: Step, contract: Contract, terms: UndoTerms) -> bool:
    """Whether the undo's arguments name one thing that the service made, rather than a change to it."""
    of_outcome = [t for t in terms.arguments.values() if "input" not in t or not find_reads(contract, t).input]
    if len(of_outcome) < len(terms.arguments) and not any(map(_is_own_id, of_outcome)):
        return False
    try:
        arguments = decode_payload(step.undo_arguments or b"{}")
    except UnreadablePayload:
        return False
    names = [
        name for name in deciding(terms.arguments) if not is_id_name(name) and not is_id_name(terms.arguments[name])
    ]
    return bool(terms.arguments) and not any(_is_amount(arguments.get(name)) for name in names)


def _is_own_id(expression: str) -> bool:
    return expression == "output" or expression.rpartition(".")[2].lower() in OWN_ID_NAMES


def _is_amount(value: object) -> bool:
    if isinstance(value, str):
        return value.lstrip("-").replace(".", "", 1).isdecimal()
    if isinstance(value, dict | list):
        return any(map(_is_amount, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Number) and not isinstance(value, bool)
