"""The verdict of release 0.9.0 on a job that has reported success although some of its calls had no effect.

Only a run that an agent of an earlier release has begun is judged here, so that its replay reaches the verdict that it
has had. No event records that verdict. Do not change these rules. The current ones are in `caught_errors`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from amends.processors.aggregate.caught_errors import list_ids
from amends.processors.aggregate.own_tables import is_batch
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import declared_resources
from amends.processors.model.state.step import NO_EFFECT, PRESENT, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import stays_after_undo
from amends.schemas.rules.data_flow import UNKNOWN_ID


def keeps_work(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether a job's success stands although these calls had no effect."""
    header = workflow.header
    if not header.finishes_calls:
        return False
    if any(
        step.is_request or step.duplicates.may_repeat or any(each.accepted for each in step.attempts) for step in failed
    ):
        return False  # the job got a response, and may have taken it for a success
    return is_batch((*_list_work(workflow), *failed)) or header.keeps_answer or _has_only_bad_records(workflow, failed)


def has_only_skipped(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether only one bad record was left, or most have worked and nothing was done for the failed ones.

    A tool that has more calls than the failed one has successes may have served a failed record. One that has fewer
    may have done so if it shares a value with a failed call, or if it follows one and is no closing summary.
    """
    work = _list_work(workflow)
    if not work and len(failed) == 1 and _has_only_bad_records(workflow, failed):
        return True
    if _has_unseen_calls(workflow):
        return False
    counts = Counter(step.tool_name for step in work)
    tools = {step.tool_name for step in failed}
    records = max(counts.values(), default=0)
    if records <= len(failed) or any(counts[tool] < records for tool in tools):
        return False
    worked = [step for step in work if step.tool_name in tools]  # what they share, such as a batch's id, is no record
    of_failed = (list_ids(failed) - list_ids(worked)).union(*map(declared_resources, failed))
    of_work = list_ids(work).union(*map(declared_resources, work))
    rarer = [step for step in work if counts[step.tool_name] < records]
    places = {step.number + 1 for step in failed}
    if any(step.number in places and (counts[step.tool_name] > 1 or step.number < worked[-1].number) for step in rarer):
        return False
    values_of_failed = _list_values(failed).union(*map(declared_resources, failed))
    return of_failed.isdisjoint(of_work) and _list_values(rarer).isdisjoint({*values_of_failed, UNKNOWN_ID})


def _has_only_bad_records(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether a retry would not do better, and a rollback would take nothing back, as after a summary by mail."""
    if _has_unseen_calls(workflow) or not all(step.job.has_lasting_error for step in failed):
        return False
    return all(contract and stays_after_undo(contract) for contract in map(workflow.contract_of, _list_work(workflow)))


def _has_unseen_calls(workflow: Workflow) -> bool:
    return any(step.child is not None and not step.job.queued_by for step in workflow.steps)


def _list_values(steps: Iterable[Step]) -> set[str]:
    return {name for step in steps for name in step.chat.values.split()}


def _list_work(workflow: Workflow) -> list[Step]:
    """Return the side effects that stay, except those by which an `except` block has reported a failure."""
    steps = (it for it in workflow.steps if it.effect is not NO_EFFECT and it.child is None and not it.job.is_on_error)
    return [step for step in steps if call_status(step) is PRESENT and not workflow.is_marked_step(step)]
