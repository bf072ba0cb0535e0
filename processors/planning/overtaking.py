"""Let a rollback go on around the steps whose service is down.

Suppose that a workflow takes a payment and prints a label, and the label service is down for hours. In reverse order,
the refund would wait as long. Once that outage has been reported, the label's step is *stalled*, and the refund
overtakes it, as it would a step that waits for an operator. A step is also stalled if its service asks for a wait that
lasts beyond the time of that report.

No operator checks the result here, so a step stays behind one that it could interfere with:

- One that shares a declared resource, may have overwritten the same record, or names it in `after`.
- One of the same service, because either undo might run first when that returns. A tool's name up to the first dot is
  its service. If names have no dot, the sign is that both find their service unavailable. This rule gives way to an
  undo window that is about to close.
- A child workflow, which may do anything, and a step with the policy `halt`.

A transaction with a guard overtakes nothing, because the guard would take the job's own payment for another's.
"""

from __future__ import annotations

from collections.abc import Collection

from amends.processors.aggregate.covered_steps import is_covered_by_another
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import may_be_same_record, may_touch_the_same
from amends.processors.model.state.step import Step
from amends.processors.model.undo_window import warning
from amends.schemas.contract import GUARDED_UNDO
from amends.schemas.rules.versions import RULES_OF_1_0


def find_overtaking_steps(workflow: Workflow, down_tools: Collection[str], now_ms: int) -> list[Step]:
    """Return the steps that may be undone although stalled steps hold them.

    The search ends with the first step that can make progress, so that the earlier ones keep their order.
    """
    order = workflow.undo_order()
    if not workflow.interrupted and not any(map(order.ready.get, down_tools)):
        return []
    passed: list[Step] = []
    covered: list[Step] = []  # they may wait with a step that is passed
    overtaking = []
    for _, number in reversed(workflow.order):
        step = workflow.steps[number]
        if not order.is_pending(number):
            if number in workflow.outstanding and workflow.coverage.is_used and is_covered_by_another(workflow, step):
                covered.append(step)
            continue
        is_down = step.tool_name in down_tools
        is_failing = is_down or step.outage.overdue_at_ms > 0
        is_free = not any(_must_follow(workflow, step, later, is_failing=is_failing) for later in passed)
        if is_free and passed and order.held_by(number):
            overtaking.append(step)
        requested_wait_ms = step.outage.requested_wait_ms if workflow.header.rules >= RULES_OF_1_0 else 0
        is_stalled = is_down or 0 < step.outage.overdue_at_ms <= now_ms + requested_wait_ms
        if (is_free and not is_stalled) or step.child is not None or workflow.halts_around(step):
            break
        passed += [step, *covered]
        covered.clear()
    return overtaking


def _must_follow(workflow: Workflow, step: Step, later: Step, *, is_failing: bool) -> bool:
    contract = workflow.contract_of(step)
    if contract and contract.undo and contract.undo.handler == GUARDED_UNDO:
        return True
    service = _name_service(step)
    if service == _name_service(later) and (service or is_failing) and warning(step) is None:
        return True
    if may_touch_the_same(later, step) or (later.flow is not None and step.step_id in later.flow.after):
        return True
    are_overwrites = step.number in workflow.safeguards.overwrites and later.number in workflow.safeguards.overwrites
    return are_overwrites and may_be_same_record(step, contract, later, workflow.contract_of(later))


def _name_service(step: Step) -> str:
    service, dot, _ = step.tool_name.partition(".")
    return service if dot else ""
