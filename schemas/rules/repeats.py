"""The definitions that all rules about repeated calls share. `repeat_table` has the rules themselves. No I/O.

They say when two calls are for the same item, when a call sets a value, and what a later call has done to its effect.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, ItemsView, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from functools import cached_property
from itertools import islice
from typing import Any

from amends.schemas.contract import Contract, Effect, Idempotency, find_reads, stays_after_undo
from amends.schemas.facts import StepEvent, StepStatus
from amends.schemas.payload.codec import canonical_digest, decode_payload, decoded_form
from amends.schemas.payload.placeholders import UnreadablePayload, is_marked_secret
from amends.schemas.rules.data_flow import RECORD, UNKNOWN_ID, deciding, newly_made, target_of, values_in


class Likeness(IntEnum):
    """How much a call resembles an earlier call of its tool."""

    NONE = 0
    SIMILAR = 1  # it is for the same item, as a booking with a new memo is
    DISGUISED = 2  # it differs only in what says nothing of the work, as a renewed token does
    EQUAL = 3


class Fate(IntEnum):
    """What later calls have done to a call's effect. Of two findings, the greater holds."""

    IN_EFFECT = 0
    IN_DOUBT = 1
    TAKEN_BACK = 2


@dataclass(eq=False)
class Write:
    """An attempt of a call that may have side effects."""

    contract: Contract
    started: StepEvent
    outcome: StepEvent | None = None

    @property
    def has_succeeded(self) -> bool:
        return self.outcome is not None and self.outcome.status is StepStatus.SUCCEEDED

    @cached_property
    def arguments(self) -> Mapping[str, Any]:
        """The recorded arguments, which have no secrets."""
        with suppress(UnreadablePayload):
            if isinstance(recorded := decode_payload(self.started.input_payload or b"{}"), dict):
                return recorded
        return {}

    @cached_property
    def work(self) -> str:
        """See `digest_work`."""
        return digest_work(self.contract, self.arguments)


def first_argument(arguments: Mapping[str, Any]) -> ItemsView[str, Any]:
    """Return the argument that stands for a call's item if its tool declares no resources, as it is recorded."""
    return {name: decoded_form(arguments[name]) for name in islice(arguments, 1)}.items()


def sets_value(contract: Contract, touches: Collection[str]) -> bool:
    """Whether a call is declared to set a value. A before-image does not say so, because a debit has one too."""
    if contract.tool_name.endswith((".update", ".replace")) and any(key.startswith(RECORD) for key in touches):
        return True  # `catalog.rest` gives its contracts these names
    reads = find_reads(contract, contract.writes)
    is_absolute = bool(contract.writes) and not (reads.output or reads.captured)
    return is_absolute or contract.call.idempotency is Idempotency.NATURAL


def is_work(contract: Contract, touches: Collection[str]) -> bool:
    """Whether a changed repeat would double a call. A value is overwritten, and no rollback takes an email back."""
    return not (contract.effect is Effect.NONE or stays_after_undo(contract) or sets_value(contract, touches))


def is_same_item(one: Collection[str], other: Collection[str]) -> bool:
    """Whether one call's resources include the other's, in any order. Two invoices of one account are two items."""
    return set(one).issubset(other) or set(other).issubset(one)


def may_overlap(one: Collection[str], other: Collection[str]) -> bool:
    """Whether two calls may have written the same record, judged by their resources."""
    if not one or not other or UNKNOWN_ID in (*one, *other):
        return True
    return not set(one).isdisjoint(other)


def digest_work(contract: Contract, arguments: Mapping[str, Any]) -> str:
    """Return a digest that ignores secrets and, if the tool declares resources, the order within a list."""
    work = {}
    for name, value in decoded_form(dict(arguments)).items():
        if isinstance(value, list) and contract.resources:
            work[name] = sorted(map(canonical_digest, value))
        elif not is_marked_secret(value):
            work[name] = value
    return canonical_digest(work)


def can_send_again(contract: Contract, age_ms: int) -> bool:
    """Whether the service applies a call once if it gets it again under its key, this long after the first time."""
    terms = contract.call
    if contract.captures or terms.idempotency is Idempotency.NEITHER:  # a new before-image needs a new step and key
        return False
    return terms.idempotency is Idempotency.NATURAL or terms.key_reusable_ms is None or age_ms < terms.key_reusable_ms


def find_fate(write: Write, later: Write, covering: Sequence[Write] = ()) -> Fate:
    """Return what a later call has done to a write, if it has taken effect. Booking again takes back a cancellation.

    Args:
        covering: The earlier calls whose undos revert the write too, as deleting a cart removes its items.
    """
    fates = [_find_undoing(write, later), _find_undoing(later, write)]
    for cover in covering:
        fates.append(min(_find_undoing(cover, later), _compare_with_target(cover, write)))
    is_overwrite = write.contract.captures and later.contract.captures
    if is_overwrite and may_overlap(write.started.touches, later.started.touches):
        fates.append(Fate.TAKEN_BACK if sets_value(write.contract, write.started.touches) else Fate.IN_DOUBT)
    return max(fates)


def list_built_on(calls: Sequence[Write]) -> set[str]:
    """Return the steps whose id a later call of another tool has named. For a step without one, its resource counts.

    That call may have used the effect up, as a booking does with its hold, so `verify` would miss it for a good reason.
    """
    built_on = set()
    tools_naming: dict[str, set[str]] = defaultdict(set)
    for call in reversed(calls):
        started = call.started
        made = newly_made(call.outcome.makes, started.uses) if call.outcome else ()
        if any(tools_naming[name] - {started.tool_name} for name in made or started.touches):
            built_on.add(started.step_id)
        for name in (*started.uses, *started.touches):
            tools_naming[name].add(started.tool_name)
    return built_on


def _find_undoing(write: Write, other: Write) -> Fate:
    """Return whether `other` calls the `agent_tool` of the write's undo on its target."""
    undo = write.contract.undo
    if undo is None or undo.agent_tool != other.contract.tool_name:
        return Fate.IN_EFFECT
    return _compare_with_target(write, other)


def _compare_with_target(write: Write, other: Write) -> Fate:
    """Return TAKEN_BACK if the arguments of `other` name the target of the write's undo, and IN_DOUBT if they may."""
    undo = write.contract.undo
    outcome = write.outcome
    if undo is None or outcome is None or not write.has_succeeded:
        return Fate.IN_DOUBT
    undo_arguments = outcome.undo_arguments or write.started.undo_arguments or b"{}"
    target = target_of(undo_arguments, undo.arguments, newly_made(outcome.makes, write.started.uses))
    named = (*other.started.uses, *values_in(other.arguments, deciding(undo.arguments)))
    if target.is_named_by(named):
        return Fate.TAKEN_BACK
    return Fate.IN_DOUBT if target.may_be_meant_by(named) else Fate.IN_EFFECT
