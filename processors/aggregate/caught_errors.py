"""Follow up the calls whose errors a workflow has caught before it reported success.

A job that returns has succeeded, so its success does not wait for such a call. The call is probed afterwards (see
`handled_requests`). If it had no effect, the job's code was told the truth, and nothing happens. Otherwise it stays,
and an operator hears of it, because a later job may make it again.

Any other workflow waits for the probe, and is rolled back if the call had no effect (see `transitions.completion`).
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.step import ATTEMPT_SUCCEEDED, PRESENT, Step
from amends.processors.model.step_queries import call_status
from amends.schemas._record import replace
from amends.schemas.contract import Contract, stays_after_undo, undo_reads_output
from amends.schemas.keys import instance_of, is_attempt_of
from amends.schemas.rules.data_flow import VALUE
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import sets_value
from amends.schemas.rules.versions import RULES_OF_1_0


def note_unanswered(workflow: Workflow, step_ids: Iterable[str]) -> None:
    """Mark the calls in a success's `UNANSWERED` for their follow-up. Its `handled` has covered the requests."""
    is_job = workflow.header.keeps_answer and workflow.header.rules >= RULES_OF_1_0
    for step in filter(None, map(workflow.find, step_ids)):
        if step.is_request:
            continue
        contract = workflow.contract_of(step)
        is_harmless = False
        if contract is not None and contract.undo is not None:
            is_harmless = _is_harmless(workflow, step, contract)
            if not (is_harmless or is_run_again(step.tool_name)) and _was_caught(workflow, step):
                step = replace(step, job=replace(step.job, is_taken_for_failed=True))
        if is_job and not step.handling.handled and call_status(step) is not PRESENT:
            step = replace(
                step, handling=replace(step.handling, handled=True), job=replace(step.job, is_harmless=is_harmless)
            )
        workflow.put(step)


def _is_harmless(workflow: Workflow, step: Step, contract: Contract) -> bool:
    """Whether an operator would have nothing to correct, as for a mail, a value that is set or a cancelled call."""
    if stays_after_undo(contract) or sets_value(contract, step.flow.touches if step.flow else ()):
        return True
    return _has_cancelled(workflow, step, contract)


def _has_cancelled(workflow: Workflow, step: Step, contract: Contract) -> bool:
    """Whether the job has passed the call's new id, or the argument that its undo takes, to its own tool for that."""
    assert contract.undo is not None
    made = step.flow.makes if step.flow and undo_reads_output(contract) else None
    ids = set(made or list_ids([step]))
    later = (each for each in workflow.steps[step.number :] if each.tool_name == contract.undo.agent_tool)
    return not ids.isdisjoint(list_ids(each for each in later if call_status(each) is PRESENT))


def _was_caught(workflow: Workflow, step: Step) -> bool:
    """Whether a try has gone on without the call's result. If that try ended instead, its retry may have looked."""
    if any(is_attempt_of(each.name, workflow.header.lease.instance) for each in step.attempts):
        return True
    if not step.reconciliation.resends and any(each.state is ATTEMPT_SUCCEEDED for each in step.attempts):
        return True  # an earlier try has got the result, and has rolled its record of it back
    regular = (each for it in workflow.steps[step.number :] if not it.job.is_on_error for each in it.attempts)
    later = {instance_of(each.name): each.started_offset for each in regular}  # by try
    return any(later.get(instance_of(each.name), NOWHERE) > each.ended_offset for each in step.attempts)


def list_ids(steps: Iterable[Step]) -> set[str]:
    return {name for step in steps if step.flow for name in step.flow.uses if not name.startswith(VALUE)}
