"""Lists what a step leaves in its record, and what its undo takes back. No I/O.

Workflow A makes a call, workflow B writes the same record, and A's undo then returns the record to the time before A's
call. B's effect is lost if its write was meant to last. These are the *lasting writes*:

- A call that stays in effect. A job sets a plan to pro and fails, its retry sets pro again, and the undo resets it.
- A call that received an existing effect, such as the service's replay of a payment that is then refunded.
- The undo of an earlier call. A changes a plan from basic to free, and B to trial. If A's undo closes first, B's then
  brings back free.

A write lists the names of what it relies on, and an undo has a row for each name that it takes back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from amends.console.views.effects.claims import ROW, list_written, sets_value
from amends.console.views.effects.written_values import WrittenValues, list_values
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import RecordName, declared_resources, name_of, name_record, record_keys
from amends.processors.model.state.header import ROLLBACK_PHASES
from amends.processors.model.state.step import PRESENT, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DEAD, UNDONE, ClosedBy, Undo, UndoState
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import PLAIN, Contract, is_restorable
from amends.schemas.facts import Origin
from amends.schemas.keys import digest
from amends.schemas.rules.data_flow import UNKNOWN_ID
from amends.schemas.rules.late_requests import LANDS_WITHIN_MS

NEVER = 2**60
EFFECT = "effect"
_KEPT_OVER = "kept over "


class LastingWrite(NamedTuple):
    record: RecordName
    names: str  # of what it relies on
    from_ms: int  # when its call began
    until_ms: int  # when its call, or that call's undo, ended
    image: str = ""  # the digest of its before-image


class UndoneValue(NamedTuple):
    record: RecordName
    name: str
    until_ms: int  # when the undo ended, or `NEVER` while it waits for an operator
    ended_by_ms: int  # It takes back no write that ended later.
    image: str = ""  # what it restores, if that is harmless to a write which found the same
    is_undo: bool = False  # whether the write that it takes back is an undo


class StepFacts(NamedTuple):
    """What a step's events show, and the processor's state does not keep."""

    values: WrittenValues | None
    rows: Sequence[str] | None  # a transaction's claims
    was_already_restored: bool  # in some of its fields, when its undo came
    find_time: Callable[[int | None], int]  # the append time of one of its run's records


Writes = Iterator[LastingWrite | UndoneValue]


def is_rolled_back(workflow: Workflow, step: Step) -> bool:
    is_undone = step.undo is not None and step.undo.state is UNDONE
    return is_undone or step.number in workflow.marked or workflow.header.phase in ROLLBACK_PHASES


def list_kept(step: Step, contract: Contract | None, facts: StepFacts) -> Writes:
    """Yield the writes of a step that stays in effect."""
    if call_status(step) is not PRESENT:
        return
    ended_ms = _find_end_ms(step, facts)
    effect, is_exact = _name_effect(step)
    if step.origin is Origin.EXISTED or (is_exact and step.origin is not Origin.OWN):
        is_replay = is_exact and step.duplicates.shared_key  # which can report an effect that is already gone
        yield LastingWrite(effect, EFFECT, 0 if is_replay else step.first_at_ms, ended_ms)
    if (values := facts.values) and contract and is_restorable(contract) and step.origin is not Origin.EXISTED:
        relied_on, _ = list_values(step, contract, values)
        record = name_record(step, contract, values.path)
        yield LastingWrite(record, " ".join(sorted(relied_on)), step.first_at_ms, ended_ms, values.before)


def list_undone(step: Step, undo: Undo, contract: Contract, facts: StepFacts) -> Writes:
    """Yield what a step's undo has taken back, or would if an operator ran it, and the undo as a write."""
    until_ms = facts.find_time(undo.over_offset) if undo.state in CLOSED_UNDO else NEVER
    if undo.state is UNDONE:
        effect, _ = _name_effect(step)
        yield UndoneValue(effect, EFFECT, until_ms, NEVER)
    takes_back = undo.state in (UNDONE, UNDO_DEAD) and undo.closed_by is not ClosedBy.OPERATOR
    if takes_back and (values := facts.values) and is_restorable(contract):
        record = name_record(step, contract, values.path)
        image = values.before if contract.restores == PLAIN else ""
        _, taken_back = list_values(step, contract, values)
        for name in sorted(taken_back):
            yield UndoneValue(record, name, until_ms, until_ms + LANDS_WITHIN_MS, image)
    if undo.state in CLOSED_UNDO:
        for record in _list_restored(step, contract, facts):
            yield from _list_restores(step, undo, contract, facts, record)


def _list_restores(step: Step, undo: Undo, contract: Contract, facts: StepFacts, record: RecordName) -> Writes:
    """Yield a closed undo as workflow A, whose value can be brought back, and as workflow B, which brings it back."""
    closed_ms = facts.find_time(undo.over_offset)
    image = facts.values.before if facts.values else ""
    kept_over = _KEPT_OVER + record.ids
    if undo.state is UndoState.LOSS or undo.closed_by is ClosedBy.OPERATOR:
        if conflicts_ms := [each.opened_at_ms for each in step.incidents if each.kind == "changed_since"]:
            # An operator keeps the value that the undo found, which may be gone by the time of the decision.
            kept_ms = conflicts_ms[-1] if undo.state is UndoState.LOSS else closed_ms
            yield LastingWrite(record, kept_over, step.first_at_ms, kept_ms, image)
        return

    # A mass failure closes many undos, and another tool's id 42 may be another kind of record.
    scope = name_of(record.ids, sorted(declared_resources(step)) or step.tool_name)
    restored = f"restored {scope}"
    raced = f"raced {scope}"
    unchecked = f"unchecked {scope}"  # If both undos compare and find their values, the calls wrote different fields.
    has_compared = contract.restores != PLAIN and not undo.decision.forced
    has_written = undo.state is UNDONE
    is_identified = record.ids != step.tool_name
    if is_identified and sets_value(step, contract) and call_status(step) is PRESENT:
        has_found_own = has_compared and has_written and not facts.was_already_restored
        names = f"{restored} {raced}" if has_found_own else f"{restored} {raced} {unchecked}"
        yield LastingWrite(record, names, step.first_at_ms, closed_ms, image)
        # A may have been undone between B's read and B's write.
        yield UndoneValue(record, raced, closed_ms, _find_end_ms(step, facts), image, is_undo=True)
    if has_written:
        # An undo that is repeated after it took effect can mistake another undo's value for its call's.
        for name in (kept_over, unchecked if has_compared and not undo.doubt else restored):
            yield UndoneValue(record, name, closed_ms, closed_ms - 1, image, is_undo=True)


def _find_end_ms(step: Step, facts: StepFacts) -> int:
    return facts.find_time(max((each.ended_offset for each in step.attempts), default=None))


def _list_restored(step: Step, contract: Contract, facts: StepFacts) -> list[RecordName]:
    """Return the names of what an undo restores. Two calls need to share only one."""
    if facts.rows is not None:
        return [RecordName(name) for name in sorted(list_written(facts.rows)) if name.startswith(ROW)]
    if contract.restores == PLAIN and not is_restorable(contract):
        return []
    record = name_record(step, contract, facts.values.path if facts.values else None)
    # That name matches a tool with a request, but changes with any input that the undo takes, such as a reason.
    keys = record_keys(step, contract)
    ids = " ".join(sorted(keys)) if keys and UNKNOWN_ID not in keys else step.tool_name
    return [record, record._replace(ids=ids)]


def _name_effect(step: Step) -> tuple[RecordName, bool]:
    """Return what all calls of a tool that report one effect share, and whether it is more than their arguments."""
    target = b""
    if step.generated_id:
        target = step.generated_id.encode() + (step.undo_arguments or b"")
    elif step.duplicates.shared_key and step.call_id.startswith(
        "key-"
    ):  # a digest of the request and its idempotency key
        target = step.call_id.encode()
    name = digest(f"{step.tool_name}\n".encode() + (target or step.call_digest.encode()))
    return RecordName(name), bool(target)
