"""Let a rollback go on around the steps whose service is down.

Suppose that a workflow takes a payment and prints a label, and the label service is down for hours. In reverse order,
the refund would wait as long. Once that outage has been reported, the label's step is *stalled*, and the refund
overtakes it, as it would a step that waits for an operator.

No operator checks the result here, so a step overtakes only what it cannot interfere with. It waits if a stalled step
belongs to the same service, shares a declared resource or may have overwritten the same record, and under `halt`. A
child workflow may do anything, so it neither overtakes nor is overtaken. The other steps keep their order.
"""

from __future__ import annotations

from collections.abc import Container

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import may_be_same_record, may_touch_the_same
from amends.processors.model.state import Step


def find_overtaking_steps(workflow: Workflow, down_tools: Container[str], now_ms: int) -> list[Step]:
    """Return the steps that may be undone although stalled steps hold them. All but the last are stalled themselves."""
    order = workflow.undo_order()
    passed: list[Step] = []
    overtaking = []
    for _, number in reversed(workflow.order):
        step = workflow.steps[number]
        if not order.is_pending(number):
            continue
        is_free = not any(_must_follow(workflow, step, later) for later in passed)
        if is_free and passed and order.held_by(number):
            overtaking.append(step)
        is_stalled = step.tool_name in down_tools or 0 < step.overdue_at_ms <= now_ms
        if (is_free and not is_stalled) or step.child is not None or workflow.halts_around(step):
            break
        passed.append(step)
    return overtaking


def _must_follow(workflow: Workflow, step: Step, later: Step) -> bool:
    if _name_service(step) == _name_service(later) or may_touch_the_same(later, step):
        return True
    are_overwrites = step.number in workflow.safeguards.overwrites and later.number in workflow.safeguards.overwrites
    return are_overwrites and may_be_same_record(step, workflow.contract_of(step), later, workflow.contract_of(later))


def _name_service(step: Step) -> str:
    """Return the tool's name up to its first dot. All tools without a dot may belong to one service."""
    service, dot, _ = step.tool_name.partition(".")
    return service if dot else ""
