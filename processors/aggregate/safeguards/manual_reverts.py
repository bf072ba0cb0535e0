"""Keep a later rollback from reverting again what an operator has reverted by hand.

`mark_undone` on an `abandoned_call` says that this call is reverted, so it closes the step's undo in advance.

On any other incident of a step that blocks nothing, it does not say what was reverted: a `duplicate_effect` has two
calls, and the operator chose one. Each call that may be meant gets a note, and its undo then starts in doubt. It runs
if it can check first or is harmless to repeat, and otherwise goes to an operator.
"""

from __future__ import annotations

from amends.processors.aggregate import covered_steps
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import CLOSED_UNDO, UNDO_DUE, UNDONE, ClosedBy, Undo, UndoDecision
from amends.processors.model.step_queries import call_status, names_of_tries
from amends.schemas._record import replace
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL


def find_reverted(workflow: WorkflowView, step: Step, kind: str, by: str, offset: int) -> list[Step]:
    """Return the steps that change when an operator answers `mark_undone` to a step's incident of this kind."""
    by = truncate_text(by)
    if kind == ABANDONED_CALL and step.undo is None:
        undo = Undo(
            UNDONE,
            covered_before=offset,
            over_offset=offset,
            evidence=f"decided by {by}",
            closed_by=ClosedBy.OPERATOR,
            decision=UndoDecision(pending_by=by),
        )
        # Open incidents show the undo's version from now on, and a version never falls.
        return [replace(step, undo=replace(undo, version=max(each.version for each in step.incidents)))]
    meant = _find_tries(workflow, step) if kind == "duplicate_effect" else [step]
    return [_maybe_reverted(each, by) for each in meant if _may_be_undone_later(each)]


def guard_reverted(workflow: WorkflowView, step: Step, offset: int, at_ms: int) -> Step:
    """Return a step with its due undo in doubt, if an operator may have reverted the call."""
    by = step.target.maybe_reverted_by
    if by is None or step.undo is None or step.undo.state is not UNDO_DUE:
        return step
    why = f"{by[:100]} marked an incident about {step.tool_name} as undone, so this call may have been reverted by hand"
    step = step.with_target(maybe_reverted_by=None)
    return covered_steps.doubted(step, workflow.contract_of(step), why, offset, at_ms)


def _maybe_reverted(step: Step, by: str) -> Step:
    """Note the operator who may have reverted a call, unless another did so first."""
    return step.with_target(maybe_reverted_by=by) if step.target.maybe_reverted_by is None else step


def _find_tries(workflow: WorkflowView, step: Step) -> list[Step]:
    """Return all steps that are tries of the same call as this one, including itself."""
    names = names_of_tries(step)
    return [other for other in workflow.steps if not names.isdisjoint(names_of_tries(other))]


def _may_be_undone_later(step: Step) -> bool:
    return call_status(step) is not ABSENT and step.undo_state not in CLOSED_UNDO
