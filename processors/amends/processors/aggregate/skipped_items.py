"""Tell a job that has skipped a bad record from one that wrongly reports success.

A batch catches the error of one customer's charge, and charges the others. A probe then confirms that the charge was
not made, which is what the job was told. Undoing the batch would help nobody, because that record may always fail.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import NO_EFFECT, PRESENT, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import stays_after_undo
from amends.schemas.rules.data_flow import UNKNOWN_ID, VALUE


def is_skipped(workflow: Workflow, failed: Step) -> bool:
    """Whether a job has used a failed call's tool for other items, and has not gone on with this item as with those."""
    header = workflow.header
    if not (header.retry_within_ms and header.finishes_calls):  # a replay keeps what 0.8.0 has decided
        return False
    if failed.is_request or failed.may_repeat or any(each.accepted for each in failed.attempts):
        return False  # the job got a response, and may take it for a success
    done = [step for step in workflow.steps if call_status(step) is PRESENT and not workflow.is_marked_step(step)]
    peers = [step for step in done if step.tool_name == failed.tool_name]
    if not peers:
        return False
    other_items = set[str]().union(*map(_list_names, peers))
    item = _list_names(failed) - other_items
    usual_tools = {step.tool_name for step in done if not other_items.isdisjoint(_list_names(step))}
    later = (step for step in done if step.first_offset > failed.first_offset and step.tool_name in usual_tools)
    return not any(item & _list_names(step) and not _may_report_failure(workflow, step) for step in later)


def _may_report_failure(workflow: Workflow, step: Step) -> bool:
    """Whether a call is made in an `except` block, only reads, sets a value such as a status, or sends an email."""
    if step.is_on_error or step.effect is NO_EFFECT:
        return True
    contract = workflow.contract_of(step)
    return contract is not None and (contract.captures or stays_after_undo(contract))


def _list_names(step: Step) -> set[str]:
    """Return the digests of a call's resources, and of the ids in its arguments."""
    names = () if step.flow is None else (*step.flow.touches, *step.flow.uses)
    return {name for name in names if name != UNKNOWN_ID and not name.startswith(VALUE)}
