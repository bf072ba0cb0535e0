"""The order of undoing around steps that the undo of another covers (`elsewhere`).

A covered step holds nothing in `dependencies`, for it goes with a step that it was built on. What else it was built on
must stay until then all the same: the product, while the item is in the cart.

- *Kept back*: what a covered step was built on waits for the covering undo, unless that undo waits for it.
- *Alone*: it may wait for what was made in between (cart, voucher for the cart, item bought with the voucher). A step
  that was built on such a one, and has an undo of its own, is undone by that, in its turn. Without one no order keeps
  both: what was built on the covering step goes first.

Sets of steps are integers here, with a bit for each number: all paths of a workflow are found in two passes over it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from amends.processors import elsewhere
from amends.processors.dependencies import Dependencies
from amends.processors.state import ABSENT, CLOSED_UNDO, Step, arguments_of, replace, standing

if TYPE_CHECKING:
    from amends.processors.workflow import Workflow


def with_way(workflow: Workflow, step: Step) -> Step:
    """Return the step with an undo that says whether it is made alone, though another would cover it."""
    undo = step.undo
    if undo is None or undo.state in CLOSED_UNDO:
        return step
    above = elsewhere.above(workflow, step, alone_too=True) if _has_own_undo(workflow, step) else []
    alone = (
        bool(above)
        and not any(elsewhere.cancellers(workflow, coverer) for coverer in above)  # it may be gone with that already
        and _is_built_on_later(workflow, step, above[-1])
    )
    return step if alone is undo.alone else replace(step, undo=replace(undo, alone=alone))


def _has_own_undo(workflow: Workflow, step: Step) -> bool:
    contract = workflow.contract_of(step)
    return contract is not None and contract.undo is not None and arguments_of(step) is not None


def _is_built_on_later(workflow: Workflow, step: Step, coverer: Step) -> bool:
    """Whether a step was built on one that was made after `coverer`, is to be undone, and does not go with that."""
    order, waiting, seen = workflow.order_of_undoing(), [step.number], set[int]()
    while waiting:
        for base in (workflow.steps[number] for number in order.bases_of(waiting.pop())):
            if base.first_offset <= coverer.first_offset or base.number in seen:
                continue
            seen.add(base.number)
            is_owed = base.number in workflow.owing
            if is_owed and _goes_with(workflow, base) != coverer.number:
                return True
            if not (is_owed and _has_own_undo(workflow, base)):  # else the same was asked of it
                waiting.append(base.number)
    return False


def _goes_with(workflow: Workflow, step: Step) -> int | None:
    """Return the step by whose undo this one is closed; None if by no other's."""
    above = elsewhere.above(workflow, step)
    return above[-1].number if above else None


class KeptBack:
    """The steps that wait for a covering undo. Paths are found anew where a call changes, never for a fact of an undo;
    one that closes covered steps costs a look at each covering undo that keeps others back."""

    def __init__(self, workflow: Workflow, order: Dependencies) -> None:
        in_order = [number for _, number in workflow.order]
        self._order = order
        self._shapes = [_shape(step) for step in workflow.steps]
        self._bases, self._built = _paths(in_order, order.bases_of), _paths(reversed(in_order), order.built_on)
        cancelling = (n for n, step in enumerate(workflow.steps) if elsewhere.may_have_undone_kept(workflow, step))
        self._awaited = _union(self._built[number] for number in cancelling)  # by any undo, perhaps
        self._coverers: dict[int, int] = {}  # by covered step
        self._beside: dict[int, int] = {}  # by covered step, if any: its bases that are in no order with its coverer
        self._is_pending: dict[int, bool] = {}  # of covering steps, when `_kept` was found
        self._kept: int | None = None
        for number in workflow.owing:
            self.note(workflow, workflow.steps[number])

    def is_true_of(self, step: Step) -> bool:
        """Whether the paths still hold, now that this step has changed."""
        return step.number < len(self._shapes) and self._shapes[step.number] == _shape(step)

    def note(self, workflow: Workflow, step: Step) -> None:
        """Take a step that has changed."""
        number = step.number
        above = elsewhere.above(workflow, step) if number in workflow.owing else []
        coverer = above[0].number if above else None
        if number in self._is_pending and self._is_pending[number] is not self._order.is_pending(number):
            self._kept = None
        if coverer == self._coverers.get(number):
            return
        self._kept = None
        self._coverers.pop(number, None)
        self._beside.pop(number, None)
        if coverer is not None:
            self._coverers[number] = coverer
            if beside := self._bases[number] & ~self._bases[coverer] & ~self._built[coverer]:
                self._beside[number] = beside

    def __contains__(self, number: object) -> bool:
        if self._kept is None:
            self._kept = self._found()
        return isinstance(number, int) and bool(self._kept >> number & 1)

    def _found(self) -> int:
        wanted: defaultdict[int, int] = defaultdict(int)  # by the step whose undo runs
        for number, beside in self._beside.items():
            coverer = number
            while coverer in self._coverers:
                coverer = self._coverers[coverer]
            wanted[coverer] |= beside
        self._is_pending = {coverer: self._order.is_pending(coverer) for coverer in wanted}
        kept = 0
        waits: list[tuple[int, int]] = []  # of each covering undo: what waits for it, and what it waits for
        for coverer in sorted(wanted, reverse=True):
            if self._is_pending[coverer]:  # an incident holds nothing, unless its policy halts
                first = self._built[coverer] | self._awaited
                first = _with_awaited(first, waits) if first & kept else first
                waits.append((wanted[coverer] & ~first, first))
                kept |= wanted[coverer] & ~first
        return kept


def _shape(step: Step) -> tuple[object, ...]:
    """Return all that the paths through a step go by."""
    what = standing(step)
    return step.first_offset, step.flow, step.undo_arguments, what, what is ABSENT and step.undo is None


def _paths(in_order: Iterable[int], nearest: Callable[[int], Iterable[int]]) -> dict[int, int]:
    """Return, of each step, itself and all that a path leads to. The `nearest` of one come before it `in_order`."""
    reached: dict[int, int] = {}
    for number in in_order:
        reached[number] = 1 << number | _union(reached[other] for other in nearest(number))
    return reached


def _with_awaited(steps: int, waits: list[tuple[int, int]]) -> int:
    """Return the steps with all that those of them wait for which are kept back."""
    while (more := steps | _union(first for later, first in waits if later & steps)) != steps:
        steps = more
    return steps


def _union(sets: Iterable[int]) -> int:
    found = 0
    for each in sets:
        found |= each
    return found
