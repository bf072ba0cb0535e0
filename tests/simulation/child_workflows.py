"""Checks what a parent's rollback did to its children, using their ledgers and the external services."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from tests.simulation.external_services import BY_HAND, AppliedEffect, World
from tests.simulation.invariants import is_held, is_reported_as_late
from tests.simulation.ledger_history import Case
from tests.simulation.violation import Violation

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.header import StoredRollback
from amends.processors.model.state.step import Step
from amends.processors.model.state.undo import UndoState
from amends.processors.transitions.parent_side import step_id_of


@dataclass(frozen=True, slots=True)
class ParentLink:
    """A child workflow that its parent announced and that has started."""

    offset: int  # of CHILD_STARTED
    parent: Workflow
    record: Step  # the step that represents the child in its parent
    child: Workflow
    child_case: Case

    @property
    def is_reported(self) -> bool:
        """Whether the parent has an open incident or an accepted loss for this child."""
        undo = self.record.undo
        return any(t.closed_at_ms is None for t in self.record.incidents) or (
            undo is not None and undo.state is UndoState.LOSS
        )


def check_child_workflows(world: World, cases: Sequence[Case], partition_of: Callable[[str], int]) -> list[Violation]:
    """Return the violations that involve a parent and its child."""
    violations: list[Violation] = []
    for case in cases:
        for link in _parent_links(case, cases, partition_of):
            if any(_rolls_back_child(case, rollback, link) for rollback in link.parent.header.rollbacks):
                violations.extend(_check_child_rolled_back(case, link))
                violations.extend(_check_undo_order(case, world, link))
    return violations


def _parent_links(case: Case, cases: Sequence[Case], partition_of: Callable[[str], int]) -> Iterator[ParentLink]:
    for offset, parent_id, child_id in case.announced:
        child_case = cases[partition_of(child_id)]
        for parent in case.runs(parent_id):
            record = parent.find(step_id_of(child_id, offset))
            for child in child_case.runs(child_id) if record is not None else ():
                if child_case.parents.get(child.header.started_offset) == (parent_id, offset):
                    assert record is not None
                    yield ParentLink(offset, parent, record, child, child_case)


def _rolls_back_child(case: Case, rollback: StoredRollback, link: ParentLink) -> bool:
    """Whether a rollback includes the child. A queued job goes with the call that has queued it."""
    if link.record.job.queued_by:
        return case.is_in_rollback(rollback, link.record.job.queued_by)
    return link.offset > rollback.offset and (rollback.final or link.record.epoch <= rollback.epoch)


def _check_child_rolled_back(case: Case, link: ParentLink) -> list[Violation]:
    header = link.child.header
    if header.rollbacks or link.is_reported or case.is_held_up(link.parent, link.offset):
        return []
    if is_held(link.parent.header):
        return []
    message = (
        f"{header.workflow_id} is {header.phase}, although its parent {link.parent.header.workflow_id} rolled back"
    )
    return [Violation(1, message)]


def _child_effects(world: World, link: ParentLink) -> Iterator[tuple[AppliedEffect, str]]:
    for effect in world.effects:
        step_id = link.child_case.steps.get(effect.reference)
        if step_id is not None and link.child.find(step_id) is not None:
            yield effect, step_id


def _check_undo_order(case: Case, world: World, link: ParentLink) -> list[Violation]:
    """Check that a child's effects are undone before its parent's earlier ones.

    Only effects that had been reported to the parent when its undo started count.
    """
    violations: list[Violation] = []
    run_offset = link.parent.header.started_offset
    for base in world.effects:
        step_id = case.steps.get(base.reference)
        if not base.undone or step_id is None or link.parent.find(step_id) is None or base.undone[0].key == BY_HAND:
            continue
        starts = [offset for offset, owner, _ in case.undo_started[step_id] if owner == base.undone[0].by]
        if not starts or not case.position_of(step_id) < link.offset < starts[-1]:
            continue
        if link.record.step_id in case.given_up_at(run_offset, starts[-1]):
            continue
        rollbacks = (rollback for rollback, at in case.rollbacks[run_offset] if at < starts[-1])
        if not any(_rolls_back_child(case, rollback, link) for rollback in rollbacks):
            continue  # an operator retried an undo of an earlier rollback, which excludes this child
        reported_to = max((as_of for at, as_of in case.answers[link.offset] if at < starts[-1]), default=None)
        for effect, of_child in _child_effects(world, link):
            known = [at for at in link.child_case.present[of_child] if reported_to is None or at <= reported_to]
            given_up = of_child in link.child_case.given_up_at(link.child.header.started_offset, 1 << 62)
            if not known or given_up or is_reported_as_late(world, link.child.find(of_child), effect):
                continue
            if world.is_hidden(effect):
                continue  # what the child knew of was the user's next payment, which its probe had found instead
            if not effect.undone or effect.undone[0].at_ms > base.undone[0].at_ms:
                message = f"effect {base.number} was undone before effect {effect.number} of a later child"
                violations.append(Violation(3, message))
    return violations
