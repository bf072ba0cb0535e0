"""Undos that would take back a call that their agent has made again, and that is to stand.

Behind a turn to a savepoint an agent goes on while undos may wait: for a person, or for word of a call that is unknown.
It may hold the same seat again. An undo that is idempotent by nature can't tell whose effect it meets: with the same
arguments it is the undo of the later call, too, and one that compares takes an equal call's write for its own. So
where such an undo is due, it is a person's. He is told once for each later call; then his `retry` holds.

An attempt that has begun is not called back.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amends.processors import undos
from amends.processors.state import ABSENT, UNDO_DUE, Step, arguments_of, replace, standing
from amends.schemas.contract import COMPARE, Contract, Idempotency

if TYPE_CHECKING:
    from amends.processors.workflow import Workflow

Aim = tuple[str, str | bytes]
"""A tool, and what its undo goes by. Of two steps with one aim the undo of either undoes both."""


def aim_of(step: Step, contract: Contract | None) -> Aim | None:
    """Return None where an undo meets its own effect only, or nobody knows yet what it is aimed at."""
    if contract is None or contract.undo is None or contract.undo.idempotency is not Idempotency.NATURAL:
        return None
    goes_by = step.call_digest if contract.restores == COMPARE else arguments_of(step)
    return (step.tool_name, goes_by) if goes_by else None


def owed_at_aim_of(workflow: Workflow, kept: Step) -> list[int]:
    """Return the steps that are still to be undone, and whose undo would take back this one."""
    aim = aim_of(kept, workflow.contract_of(kept))
    return [] if aim is None else [n for n in sorted(workflow.owing) if _has_aim(workflow, workflow.steps[n], aim)]


def unless_made_again(workflow: Workflow, step: Step, offset: int, at_ms: int) -> Step:
    """Return the step with its undo given to a person, if that is due and would take back a later call."""
    undo, aim = step.undo, aim_of(step, workflow.contract_of(step))
    if undo is None or undo.state is not UNDO_DUE or aim is None:
        return step
    kept = (workflow.steps[number] for number in workflow.kept_by_aim.get(aim, set()) - workflow.condemned)
    later = (other for other in kept if other.number > max(step.number, undo.made_again_by))
    stand = [other for other in later if standing(other) is not ABSENT and _has_aim(workflow, other, aim)]
    if not stand:
        return step
    last = max(stand, key=lambda other: other.number)
    reason = f"{step.tool_name} was made again since (step {last.step_id}), and this undo would take that back, too"
    told = replace(step, undo=replace(undo, made_again_by=last.number))
    return undos.with_undo_dead(told, undos.UNDO_FAILED, reason, offset, at_ms)


def _has_aim(workflow: Workflow, step: Step, aim: Aim) -> bool:
    return aim_of(step, workflow.contract_of(step)) == aim
