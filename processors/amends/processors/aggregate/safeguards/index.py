"""The indexes of the safeguards. A workflow has them from its first rollback on."""

from __future__ import annotations

from typing import Final

from msgspec import Struct, field

from amends.processors.aggregate.safeguards.records import is_overwrite, is_restorable
from amends.processors.model.state import ABSENT, UNDO_DEAD, Step, UndoState
from amends.processors.model.step_queries import call_status, generated_target
from amends.schemas.contract import COMPARE, Contract, Effect
from amends.schemas.facts import Origin

_WITHOUT_UNDO: Final = (Effect.IRREVERSIBLE, Effect.UNCLASSIFIED)


class SafeguardIndex(Struct):
    """Steps by their part in the safeguards. The mappings of steps give each one's position in the undo order."""

    deleting: set[int] = field(default_factory=set)  # outstanding steps whose undo deletes data
    recovering: dict[int, int] = field(default_factory=dict)  # steps that destroyed data and are being undone
    lost: dict[int, int] = field(default_factory=dict)  # steps that destroyed data and are not being undone
    beyond_repair: set[int] = field(default_factory=set)  # marked steps that destroyed data of which no image was kept
    overwrites: set[int] = field(default_factory=set)  # outstanding steps that overwrote a record
    by_target: dict[tuple[str, bytes], list[int]] = field(default_factory=dict)  # see `generated_target`
    waiting: dict[int, int] | None = None  # see `overwrites.find_waiting`; None until it is computed again
    was_waiting: frozenset[int] = frozenset()  # its last result

    def note(self, step: Step, contract: Contract | None, *, marked: bool, outstanding: bool) -> None:
        """Bring one step up to date."""
        number, self.waiting = step.number, None
        if step.generated_id and (target := generated_target(step, contract)) is not None:
            same = self.by_target.setdefault(target, [])
            if number not in same:
                same.append(number)
        if contract is not None and contract.undo is not None:
            if contract.undo.deletes_data:
                _set(self.deleting, number, outstanding)
            if contract.captures:
                _set(self.overwrites, number, outstanding and is_overwrite(step, contract))
        if destroys_data(step, contract) or number in self.recovering or number in self.lost:
            self._note_destruction(step, contract, marked, outstanding)

    def _note_destruction(self, step: Step, contract: Contract | None, marked: bool, outstanding: bool) -> None:
        number, state = step.number, None if step.undo is None else step.undo.state
        remains = outstanding or state is UndoState.LOSS if marked else call_status(step) is not ABSENT
        remains = remains and destroys_data(step, contract)
        self.recovering.pop(number, None)
        self.lost.pop(number, None)
        if remains:
            (self.recovering if outstanding and state is not UNDO_DEAD else self.lost)[number] = step.first_offset
        _set(self.beyond_repair, number, remains and marked and bool(step.destroys) and not is_restorable(contract))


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


def _set(numbers: set[int], number: int, is_member: bool) -> None:
    if is_member:
        numbers.add(number)
    else:
        numbers.discard(number)
