"""Keep earlier writes to a record waiting while a later write to it needs an operator.

If the later write is not undone, the record does not hold what an earlier one wrote. The earlier undo could only fail
its comparison and open an incident of its own, or overtake the later undo and spoil its comparison. So it waits,
without an incident, until the operator has decided. Like an abandoned undo, it blocks no other step meanwhile.

If another writer has changed the record, the undo of the call that created it waits too, because it would remove that
writer's change. An undo that only offsets its call, such as a refund, does not.

A writer who reverts the later call leaves the very value that the earlier call wrote. Only the later undo can notice
that, so it is told whether an earlier undo concerns its record.

The workflow can itself revert a write whose response was lost. The probe then finds the previous value and reports no
effect, but the undo of the later write brings the lost write back. So a rollback opens a `contradiction` if a write to
the same record began before the probe answered and read another before-image.

Another writer's change looks like the call's own if it falls between the reads that surround the call, or writes the
value that the call wrote or, if its request was lost, would have written. If it puts back the value of the workflow's
earlier call, only an undo that reads the record first notices, and only if no response was lost. Between a parent and a
child, that opens an incident but does not stop the earlier undo.
"""

from __future__ import annotations

from bisect import bisect_left

from amends.processors.aggregate.safeguards.index import record_of
from amends.processors.aggregate.safeguards.records import is_overwrite
from amends.processors.aggregate.safeguards.reliance import find_held_back
from amends.processors.aggregate.view import WorkflowView
from amends.processors.model.same_record import made_record_of, may_be_same_record
from amends.processors.model.state.step import ABSENT, Step
from amends.processors.model.state.undo import UNDO_DUE
from amends.processors.model.step_queries import call_status, find_open_incident, undo_terms_of
from amends.schemas.contract import Effect, Idempotency

_EARLIER_MAX = 64


def follows_own_write(workflow: WorkflowView, step: Step) -> bool:
    """Whether the undo of an earlier step may change or remove the record that `step` overwrote.

    A step that is kept counts too, because a later rollback may undo it. The calls of a parent or a child are unknown,
    so they are assumed to, as are those of the older workflows in a rewind. To keep planning linear, so are all but the
    nearest steps.
    """
    if workflow.header.parent_link is not None or workflow.header.rollback.has_earlier_writers:
        return True
    end = bisect_left(workflow.order, (step.first_offset, step.number))
    if end > _EARLIER_MAX:
        return True
    for _, number in reversed(workflow.order[:end]):
        earlier = workflow.steps[number]
        is_kept = number not in workflow.marked and call_status(earlier) is not ABSENT
        if number not in workflow.outstanding and not is_kept:
            continue
        if earlier.child is not None:
            return True
        can_change = _overwrites(workflow, earlier) or _removes(workflow, earlier)
        if can_change and _find_related(workflow, earlier, 1 << step.number) is not None:
            return True
    return False


def find_masking_write(workflow: WorkflowView, step: Step) -> Step | None:
    """Return a later write that is rolled back and may have hidden this step's write from its probe, or None."""
    contract = workflow.contract_of(step)
    if not step.reconciliation.probes or not step.duplicates.image_digest or not _overwrites(workflow, step):
        return None
    for _, number in workflow.order[bisect_left(workflow.order, (step.first_offset, step.number)) + 1 :]:
        later = workflow.steps[number]
        if later.first_at_ms > step.reconciliation.probed_at_ms:
            break  # the probe has read the record as the step left it
        theirs = workflow.contract_of(later)
        if not may_be_same_record(step, contract, later, theirs):
            continue
        if later.duplicates.image_digest == step.duplicates.image_digest:
            break  # this call has found the record unchanged
        if number in workflow.marked and call_status(later) is not ABSENT and _overwrites(workflow, later):
            return later
    return None


def find_waiting(workflow: WorkflowView) -> dict[int, int]:
    """Map each step whose due undo waits to the abandoned step that it waits for."""
    overwrites = workflow.safeguards.overwrites
    steps = workflow.steps
    waiting = find_held_back(workflow)
    if overwrites.keys().isdisjoint(workflow.abandoned) and overwrites.keys().isdisjoint(waiting):
        return waiting
    blocking = changed = 0  # bit masks of the later overwrites that block, and of those that another writer has changed
    for _, number in reversed(workflow.order):
        step = steps[number]
        overwrote = number in overwrites
        if number in workflow.abandoned:
            blocking |= overwrote << number
            is_changed = bool(step.later_writers or find_open_incident(step.incidents, "changed_since"))
            changed |= (overwrote and is_changed) << number
        elif number in waiting:
            blocking |= overwrote << number
        elif blocking and number in workflow.outstanding and step.undo_state is UNDO_DUE:
            removes = _removes(workflow, step)
            later = _find_related(workflow, step, blocking if overwrote else changed if removes else 0)
            if later is not None:
                waiting[number] = waiting.get(later, later)
                blocking |= overwrote << number
    return waiting


def _overwrites(workflow: WorkflowView, step: Step) -> bool:
    contract = workflow.contract_of(step)
    return contract is not None and contract.captures and contract.undo is not None and is_overwrite(step, contract)


def _removes(workflow: WorkflowView, step: Step) -> bool:
    """Whether the step's undo removes or ends what the call made. An undo that is safe to repeat offsets nothing."""
    if step.effect is Effect.REVERSIBLE or step.number in workflow.safeguards.deleting:
        return True
    contract = workflow.contract_of(step)
    undo = undo_terms_of(contract)
    return undo is not None and (undo.deletes_data or undo.idempotency is Idempotency.NATURAL)


def _find_related(workflow: WorkflowView, step: Step, candidates: int) -> int | None:
    """Return the first overwrite in a bit mask that may concern the step's record.

    Unrelated pairs are remembered. Otherwise a long rollback whose undos all fail would take cubic time.
    """
    index = workflow.safeguards
    contract = workflow.contract_of(step)
    while left := candidates & ~index.unrelated.get(step.number, 0):
        bit = left & -left
        later = workflow.steps[bit.bit_length() - 1]
        if not _overwrites(workflow, step):
            is_related = made_record_of(step, later)
        else:
            is_related = may_be_same_record(step, contract, later, workflow.contract_of(later))
        if is_related:
            return later.number
        index.unrelated[step.number] = index.unrelated.get(step.number, 0) | bit
        index.compared[step.number] = record_of(step)
        index.compared[later.number] = record_of(later)
    return None
