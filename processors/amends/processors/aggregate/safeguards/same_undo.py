"""Undo a thing once, although several calls returned it, as those of a get-or-create service do.

Steps have the same undo if its handler and arguments are equal and include an id that the service generated. One of
them runs it: the one whose undo is already due, or else the earliest. The others have nothing to undo.

An operator decides instead if each call may have had an effect of its own. That is so if the undo also takes an amount
or the whole step, because the id may then be that of an account which the service looked up. It is also so if the thing
was undone between the calls, because the service may have reused its id.
"""

from __future__ import annotations

from enum import Enum, auto
from numbers import Number

from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state import NOWHERE, PRESENT, UNDO_NOTHING, UNDONE, Danger, Step
from amends.processors.model.step_queries import call_status, generated_target
from amends.schemas.contract import Idempotency, UndoTerms
from amends.schemas.facts import Origin
from amends.schemas.keys import retried_step
from amends.schemas.payload.codec import UnreadablePayload, decode_payload
from amends.schemas.rules.data_flow import deciding, is_id_name


class Sharing(Enum):
    """What follows for a step from another that has the same undo."""

    NOTHING_TO_UNDO = auto()
    DOUBTFUL = auto()


def find_sharing(workflow: WorkflowView, step: Step) -> tuple[Sharing, Step] | None:
    """Return the step that answers for the same undo and what follows from that, or None if `step` runs it."""
    contract = workflow.contract_of(step)
    target = generated_target(step, contract)
    if target is None or contract is None or contract.undo is None:
        return None
    is_natural = contract.undo.idempotency is Idempotency.NATURAL
    found = None
    for number in workflow.safeguards.by_target.get(target, ()):
        other = workflow.steps[number]
        if number == step.number or not _goes_first(other, step):
            continue
        if not _was_gone_before(other, step):
            is_one = is_natural or _are_tries_of_one_call(step, other) or _takes_only_ids(step, contract.undo)
            return Sharing.NOTHING_TO_UNDO if is_one else Sharing.DOUBTFUL, other
        if not is_natural:
            found = Sharing.DOUBTFUL, other
    return found


def _goes_first(other: Step, step: Step) -> bool:
    if other.origin is Origin.EXISTED or call_status(other) is not PRESENT:
        return False
    if other.undo is None:
        return other.first_offset < step.first_offset
    return other.undo.withheld != Danger.SAME_UNDO and Danger.SAME_UNDO not in other.undo.overruled


def _was_gone_before(other: Step, step: Step) -> bool:
    """Whether the effect of `other` had been undone when `step` reported its own."""
    undo = other.undo
    if undo is None or undo.state not in (UNDONE, UNDO_NOTHING):
        return False
    return NOWHERE < undo.over_offset < max(attempt.ended_offset for attempt in step.attempts)


def _are_tries_of_one_call(one: Step, other: Step) -> bool:
    ours, theirs = ({step.step_id, *(retried_step(a.name) for a in step.attempts)} - {""} for step in (one, other))
    return not ours.isdisjoint(theirs)


def _takes_only_ids(step: Step, terms: UndoTerms) -> bool:
    try:
        arguments = decode_payload(step.undo_arguments or b"{}")
    except UnreadablePayload:
        return False
    names = [
        name for name in deciding(terms.arguments) if not is_id_name(name) and not is_id_name(terms.arguments[name])
    ]
    return bool(terms.arguments) and not any(_is_amount(arguments.get(name)) for name in names)


def _is_amount(value: object) -> bool:
    if isinstance(value, str):
        return value.lstrip("-").replace(".", "", 1).isdecimal()
    if isinstance(value, dict | list):
        return any(map(_is_amount, value.values() if isinstance(value, dict) else value))
    return isinstance(value, Number) and not isinstance(value, bool)
