"""Preserve the undo order around steps that another step's undo covers (see `covered_steps`).

A covered step blocks nothing in the dependency graph, because it is undone together with a step that it depends on. Its
other dependencies must still remain until then: a product must exist while an item for it is in the cart.

- *Held back*: the covered step's other dependencies wait for the covering undo, unless that undo waits for them.
- *Alone*: the covering undo may wait for a step made in between, as with a cart, a voucher for the cart, and an item
  bought with the voucher. The item is then undone by its own undo, in the normal order. If it has none, no order
  satisfies both dependencies, and the voucher is undone first.

Sets of steps are bit masks here, one bit per step number, so that two passes over a workflow find all its paths.

A covered call without an undo of its own can be reverted out of order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable

from amends.processors.aggregate import agent_undo, covered_steps
from amends.processors.aggregate.dependency_graph import DependencyGraph
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model import undo_window
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import CLOSED_UNDO
from amends.processors.model.step_queries import call_status, undo_arguments_for
from amends.schemas._record import replace


def with_alone_flag(workflow: WorkflowView, step: Step, at_ms: int) -> Step:
    """Return the step with `undo.alone` set to whether its own undo must run although another undo covers it."""
    undo = step.undo
    if undo is None or undo.state in CLOSED_UNDO:
        return step
    above = (
        [*covered_steps.covering_chain(workflow, step, alone_too=True)] if _has_own_undo(workflow, step, at_ms) else []
    )
    alone = (
        bool(above)
        and not any(agent_undo.cancellers(workflow, coverer) for coverer in above)  # that may have removed it already
        and not any(covered_steps.is_in_doubt(coverer) for coverer in above)
        and _is_built_on_later(workflow, step, above[-1], at_ms)
    )
    return (
        step
        if alone is undo.overlap.alone
        else replace(step, undo=replace(undo, overlap=replace(undo.overlap, alone=alone)))
    )


def _has_own_undo(workflow: WorkflowView, step: Step, at_ms: int) -> bool:
    contract = workflow.contract_of(step)
    if contract is None or contract.undo is None or undo_arguments_for(step) is None:
        return False
    return not undo_window.is_closed(step, contract, at_ms)


def _is_built_on_later(workflow: WorkflowView, step: Step, coverer: Step, at_ms: int) -> bool:
    """Whether the step depends on one that came after `coverer`, must be undone, and is not covered by it."""
    order = workflow.undo_order()
    waiting = [step.number]
    seen = set[int]()
    while waiting:
        for base in (workflow.steps[number] for number in order.bases_of(waiting.pop())):
            if base.first_offset <= coverer.first_offset or base.number in seen:
                continue
            seen.add(base.number)
            is_outstanding = base.number in workflow.outstanding
            if is_outstanding and _goes_with(workflow, base) != coverer.number:
                return True
            if not (is_outstanding and _has_own_undo(workflow, base, at_ms)):  # otherwise `base` gets this check itself
                waiting.append(base.number)
    return False


def _goes_with(workflow: WorkflowView, step: Step) -> int | None:
    """Return the number of the outermost step whose undo will close this one, or None if it is not covered."""
    above = [*covered_steps.covering_chain(workflow, step)]
    return above[-1].number if above else None


class _Paths:
    """For each step, its transitive dependencies (`bases`) and dependents (`built`). Both include the step itself."""

    def __init__(self, workflow: WorkflowView, order: DependencyGraph) -> None:
        in_order = [number for _, number in workflow.order]
        self.shapes = {step.number: _shape(step) for step in workflow.steps}
        self.bases = _reached(in_order, order.bases_of)
        self.built = _reached(reversed(in_order), order.built_on)
        cancelling = (step for step in workflow.steps if agent_undo.may_have_undone_kept(workflow, step))
        # steps that any undo may have to wait for
        self.awaited = _union(self.built[step.number] for step in cancelling)


class HeldBackSteps:
    """The set of steps that are held back until a covering undo has run.

    Paths are recomputed when a call changes, never for an undo event. An event that closes covered steps costs one
    check of each other covered step that holds something back.
    """

    def __init__(self, workflow: WorkflowView, order: DependencyGraph) -> None:
        self._order = order
        self._paths: _Paths | None = None
        self._coverers: dict[int, int] = {}  # covered step -> its covering step
        self._beside: dict[int, int] = {}  # covered step -> its dependencies that are unordered relative to its coverer
        self._is_pending: dict[int, bool] = {}  # per covering step, as of the last computation of `_kept`
        self._kept = 0
        self.note(workflow, workflow.outstanding)

    def note(self, workflow: WorkflowView, changed: Iterable[int]) -> None:
        """Update the set for steps that have changed. The dependency graph must be up to date already."""
        stale = {number for number in changed if self._matters(workflow, workflow.steps[number])}
        if not self._coverers:
            self._paths = None
            self._kept = 0
            return
        if self._paths is None:
            self._paths = _Paths(workflow, self._order)
            self._beside = {}
            stale = set(self._coverers)
        bases = self._paths.bases
        built = self._paths.built
        for number in stale:
            self._beside.pop(number, None)
            coverer = self._coverers.get(number)
            if coverer is not None and (beside := bases[number] & ~bases[coverer] & ~built[coverer]):
                self._beside[number] = beside
        if stale:
            self._kept = self._found(self._paths)

    def _matters(self, workflow: WorkflowView, step: Step) -> bool:
        """Update one step, and return whether its covering step or its pending flag has changed."""
        number = step.number
        is_pending = self._order.is_pending(step.number)
        if self._paths is not None and self._paths.shapes.get(number) != _shape(step):
            self._paths = None
        before = self._coverers.pop(number, None)
        if (
            number in workflow.outstanding
            and (coverer := next(covered_steps.covering_chain(workflow, step), None)) is not None
        ):
            self._coverers[number] = coverer.number
        return before != self._coverers.get(number) or self._is_pending.get(number, is_pending) is not is_pending

    def __contains__(self, number: object) -> bool:
        return isinstance(number, int) and bool(self._kept >> number & 1)

    def _found(self, paths: _Paths) -> int:
        wanted: defaultdict[int, int] = defaultdict(int)  # keyed by the step whose undo runs
        for number, beside in self._beside.items():
            coverer = number
            while coverer in self._coverers:
                coverer = self._coverers[coverer]
            wanted[coverer] |= beside
        self._is_pending = {coverer: self._order.is_pending(coverer) for coverer in wanted}
        kept = 0
        waits: list[tuple[int, int]] = []  # per covering undo: (steps that wait for it, steps that it waits for)
        for coverer in sorted(wanted, reverse=True):
            if self._is_pending[coverer]:  # an incident blocks nothing, unless the policy says `halt`
                first = paths.built[coverer] | paths.awaited
                first = _with_awaited(first, waits) if first & kept else first
                waits.append((wanted[coverer] & ~first, first))
                kept |= wanted[coverer] & ~first
        return kept


def _shape(step: Step) -> tuple[object, ...]:
    """Return the properties of a step on which its paths depend."""
    what = call_status(step)
    return step.first_offset, step.flow, step.undo_arguments, what, what is ABSENT and step.undo is None


def _reached(in_order: Iterable[int], nearest: Callable[[int], Iterable[int]]) -> dict[int, int]:
    """Return, for each step, the set of steps reachable from it, including itself.

    `in_order` must list a step's `nearest` neighbours before the step.
    """
    reached: dict[int, int] = {}
    for number in in_order:
        reached[number] = 1 << number | _union(reached[other] for other in nearest(number))
    return reached


def _with_awaited(steps: int, waits: list[tuple[int, int]]) -> int:
    """Extend `steps` with everything that its held-back members wait for, transitively."""
    while (more := steps | _union(first for later, first in waits if later & steps)) != steps:
        steps = more
    return steps


def _union(sets: Iterable[int]) -> int:
    found = 0
    for each in sets:
        found |= each
    return found
