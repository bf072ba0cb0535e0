"""The indexes of the safeguards. A workflow has them from its first rollback on."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from amends.processors.aggregate.safeguards.records import is_overwrite
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import UNDO_DEAD, UNDO_LOSS
from amends.processors.model.step_queries import call_status, generated_target
from amends.schemas.contract import COMPARE, Contract, Effect, is_restorable
from amends.schemas.facts import Origin

_WITHOUT_UNDO: Final = (Effect.IRREVERSIBLE, Effect.UNCLASSIFIED)


class SafeguardIndex(Struct):
    """Steps by their part in the safeguards. The mappings of steps give each one's position in the undo order."""

    deleting: dict[int, int] = field(default_factory=dict)  # outstanding steps whose undo deletes data
    recovering: dict[int, int] = field(default_factory=dict)  # steps that destroyed data and are being undone
    lost: dict[int, int] = field(default_factory=dict)  # steps that destroyed data and are not being undone
    beyond_repair: dict[int, int] = field(default_factory=dict)  # steps that destroyed data and kept no before-image
    overwrites: dict[int, int] = field(default_factory=dict)  # outstanding steps that overwrote a record
    by_target: dict[tuple[str, bytes], list[int]] = field(default_factory=dict)  # see `generated_target`
    targeted: set[tuple[int, str, bytes | None]] = field(default_factory=set)  # what `by_target` was derived from
    waiting: dict[int, int] | None = None  # see `overwrites.find_waiting`; None until it is computed again
    was_waiting: frozenset[int] = frozenset()  # its last result
    relied_on: dict[int, int] | None = None  # see `reliance.find_relied_on`; None until it is computed again
    reliance_basis: dict[int, tuple[object, ...]] = field(default_factory=dict)  # what `relied_on` was derived from
    unrelated: dict[int, int] = field(default_factory=dict)  # per step, a bit mask of later writes to other records
    compared: dict[int, tuple[object, ...]] = field(default_factory=dict)  # what `unrelated` was derived from

    def note(self, step: Step, contract: Contract | None, *, marked: bool, outstanding: bool, deletes: bool) -> None:
        """Bring one step up to date. `deletes` says whether its undo deletes data."""
        number = step.number
        self.waiting = None
        is_abandoned = None if step.undo is None else outstanding and step.undo.state is UNDO_DEAD
        basis = step.flow, step.first_offset, step.effect, contract, is_abandoned
        if self.reliance_basis.get(number) != basis:
            self.reliance_basis[number] = basis
            self.relied_on = None
        if number in self.compared and self.compared[number] != record_of(step):
            self.unrelated = {}
            self.compared = {}
        source = number, step.generated_id, step.undo_arguments
        if step.generated_id and source not in self.targeted and (target := generated_target(step, contract)):
            self.targeted.add(source)
            self.by_target.setdefault(target, []).append(number)
        if contract is not None and contract.undo is not None:
            if deletes or number in self.deleting:
                _set(self.deleting, step, deletes and outstanding)
            if contract.captures:
                _set(self.overwrites, step, outstanding and is_overwrite(step, contract))
        if destroys_data(step, contract) or number in self.recovering or number in self.lost:
            self._note_destruction(step, contract, marked, outstanding)

    def _note_destruction(self, step: Step, contract: Contract | None, marked: bool, outstanding: bool) -> None:
        state = None if step.undo is None else step.undo.state
        remains = outstanding or state is UNDO_LOSS if marked else call_status(step) is not ABSENT
        remains = (remains or _may_be_masked(step)) and destroys_data(step, contract)
        is_being_undone = outstanding and state is not UNDO_DEAD
        _set(self.recovering, step, remains and is_being_undone)
        _set(self.lost, step, remains and not is_being_undone)
        _set(self.beyond_repair, step, remains and bool(step.destroys) and not is_restorable(contract))


NO_SAFEGUARDS: Final = SafeguardIndex()
"""Shared by the workflows that have had no rollback, and never changed."""


def destroys_data(step: Step, contract: Contract | None) -> bool:
    """Whether a call may have deleted or overwritten data. If its contract does not say, its kind decides."""
    if step.origin is Origin.EXISTED:
        return False
    if step.destroys is not None:
        return step.destroys
    return (
        step.effect in _WITHOUT_UNDO
        or step.child is not None
        or (contract is not None and contract.restores == COMPARE)
    )


def _may_be_masked(step: Step) -> bool:
    """Whether the probe that found no effect has been doubted (see `overwrites.find_masking_write`)."""
    return any(incident.kind == "contradiction" for incident in step.incidents) and call_status(step) is ABSENT


def record_of(step: Step) -> tuple[object, ...]:
    """Return the properties of a step that decide which record it concerns."""
    return step.contract, step.flow, step.undo_arguments


def _set(positions: dict[int, int], step: Step, is_member: bool) -> None:
    if is_member:
        positions[step.number] = step.first_offset
    else:
        positions.pop(step.number, None)
