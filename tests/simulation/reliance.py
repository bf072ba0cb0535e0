"""Which calls rely on which, by the arguments that the simulated agents chose and not by what amends has recorded.

`list_bases` is the most that amends may hold back for a call that cannot be undone, and `list_held` is the least.
"""

from __future__ import annotations

from collections.abc import Set

from tests.simulation.external_services import AppliedEffect, World
from tests.simulation.ledger_history import Case

from amends.processors.aggregate.workflow import Workflow
from amends.schemas.keys import forward_key


def list_bases(case: Case, world: World, workflow: Workflow, holders: Set[str]) -> set[str]:
    """Return the steps whose ids or declared resources the holders name, directly or through other such steps."""
    bases: set[str] = set()
    needed: set[str] = set()
    for step in sorted(workflow.steps, key=lambda step: -step.first_offset) if holders else ():
        key = forward_key(step.step_id)
        made = {each.id for each in (*world.effects, *world.first_tries.values()) if each.reference == key}
        if not needed.isdisjoint(made | world.resources[key]):
            bases.add(step.step_id)
        if (step.step_id in holders or step.step_id in bases) and case.holds_its_bases(workflow, step.step_id):
            needed |= world.named_ids[key] | world.resources[key]
    return bases


def list_held(case: Case, world: World, workflow: Workflow, offset: int) -> list[tuple[AppliedEffect, AppliedEffect]]:
    """Return each effect that must stay at `offset`, paired with a later one that stays and relies on it."""
    effects = [each for each in world.effects if workflow.find(case.steps.get(each.reference, "")) is not None]
    effects.sort(key=lambda each: -case.position_of(case.steps[each.reference]))
    pairs = []
    for holder in case.list_holders(workflow, offset):
        lost_at = case.kept_others.get(holder)
        staying = [each for each in effects if case.steps[each.reference] == holder]
        for base in effects:
            step_id = case.steps[base.reference]
            if lost_at is not None and not _was_waiting(case, workflow, step_id, lost_at):
                continue  # an accepted loss keeps only the calls whose undos were waiting for it
            found = [(base, later) for later in staying if _relies_on(case, workflow, later, base)]
            pairs += found
            if found and _was_waiting(case, workflow, step_id, offset):
                staying.append(base)
    return pairs


def _was_waiting(case: Case, workflow: Workflow, step_id: str, offset: int) -> bool:
    """Whether a step was known to need an undo before `offset`, and never has an incident to be decided alone."""
    run_offset = workflow.header.started_offset
    was_known = any(at < offset for at in case.present[step_id])
    has_own_incident = any(step_id in dead for _, dead in case.dead[run_offset])
    return was_known and case.was_marked(run_offset, step_id, offset) and not has_own_incident


def _relies_on(case: Case, workflow: Workflow, later: AppliedEffect, base: AppliedEffect) -> bool:
    """Whether a later effect visibly relies on another, and no policy says what becomes of that one."""
    step, base_step = (workflow.find(case.steps[each.reference]) for each in (later, base))
    is_later = case.position_of(base_step.step_id) < case.position_of(step.step_id)
    if not (is_later and case.holds_its_bases(workflow, step.step_id)):
        return False
    is_declared = all("input.account" in workflow.contract_of(each).resources for each in (step, base_step))
    names_id = base.id in later.names and not base.has_short_id and bool(base_step.flow and base_step.flow.makes)
    return names_id or (is_declared and base.account == later.account)
