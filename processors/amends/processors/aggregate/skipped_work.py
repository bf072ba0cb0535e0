"""Notice a job that succeeds without redoing what an earlier run's rollback has undone.

Suppose that a job charges a card, notes "paid" in a table that amends does not record, and is rolled back. Its next run
reads "paid", and ships the order unpaid. The only sign is that it never calls the tool. That misses a batch that skips
some items, and it also matches a run that pays in another way, so nothing is undone for it.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import NO_EFFECT, PRESENT
from amends.processors.model.step_queries import call_status, has_undone_any
from amends.schemas.contract import stays_after_undo

TOOLS_MAX = 20


def list_undone_tools(workflow: Workflow) -> str:
    """Return the `UNDONE_TOOLS` of a run that was rolled back."""
    tools = set(workflow.header.undone_tools.splitlines())
    regular = {step.tool_name for step in workflow.steps if not step.is_on_error}
    for step in filter(has_undone_any, workflow.steps):
        contract = workflow.contract_of(step)
        is_gone = contract is not None and contract.undo is not None and not stays_after_undo(contract)
        if is_gone and step.tool_name in regular:
            tools.add(step.tool_name)
    return "\n".join(sorted(tools)[:TOOLS_MAX])


def list_skipped_tools(workflow: Workflow) -> str:
    """Return the `UNDONE_TOOLS` of a success. A run that has changed nothing, as for a cancelled order, has none."""
    if not any(step.effect is not NO_EFFECT and call_status(step) is PRESENT for step in workflow.steps):
        return ""
    called = {step.tool_name for step in workflow.steps}
    return "\n".join(tool for tool in workflow.header.undone_tools.splitlines() if tool not in called)
