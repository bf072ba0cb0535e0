"""Judge a job that has caught a call's error and reported success.

If the call has taken effect after all, it stays, and an operator hears of it, because a later job may make it again.

If it has not, undoing the job helps only if its queue then retries it, and the retry does better. But a batch's bad
record may fail in every try, and a job that has already returned is not retried. Such a job keeps its work. An operator
hears of the failed calls, unless the job has plainly just skipped them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import declared_resources
from amends.processors.model.state import NO_EFFECT, NOWHERE, PRESENT, AttemptState, Step, replace
from amends.processors.model.step_queries import call_status
from amends.schemas.contract import Contract, stays_after_undo, undo_reads_output
from amends.schemas.keys import instance_of, is_attempt_of
from amends.schemas.rules.data_flow import UNKNOWN_ID, VALUE
from amends.schemas.rules.jobs import is_run_again
from amends.schemas.rules.repeats import sets_value


def note_unanswered(workflow: Workflow, step_ids: Iterable[str]) -> None:
    """Mark the calls in a success's `UNANSWERED` that a later job must not make again."""
    for step in filter(None, map(workflow.find, step_ids)):
        contract = workflow.contract_of(step)
        if contract is None or contract.undo is None or stays_after_undo(contract):
            continue
        if sets_value(contract, step.flow.touches if step.flow else ()):
            continue
        if _has_cancelled(workflow, step, contract):
            continue
        if not (step.is_request or is_run_again(step.tool_name)) and _was_caught(workflow, step):
            workflow.put(replace(step, is_taken_for_failed=True))


def _has_cancelled(workflow: Workflow, step: Step, contract: Contract) -> bool:
    """Whether the job has passed the call's new id, or the argument that its undo takes, to its own tool for that."""
    assert contract.undo is not None
    made = step.flow.makes if step.flow and undo_reads_output(contract) else None
    ids = set(made or _list_ids([step]))
    later = (each for each in workflow.steps[step.number :] if each.tool_name == contract.undo.agent_tool)
    return not ids.isdisjoint(_list_ids(each for each in later if call_status(each) is PRESENT))


def _was_caught(workflow: Workflow, step: Step) -> bool:
    """Whether a try has gone on without the call's result. If that try ended instead, its retry may have looked."""
    if any(is_attempt_of(each.name, workflow.header.instance) for each in step.attempts):
        return True
    if not step.resends and any(each.state is AttemptState.SUCCEEDED for each in step.attempts):
        return True  # an earlier try has got the result, and has rolled its record of it back
    regular = (each for it in workflow.steps[step.number :] if not it.is_on_error for each in it.attempts)
    later = {instance_of(each.name): each.started_offset for each in regular}  # by try
    return any(later.get(instance_of(each.name), NOWHERE) > each.ended_offset for each in step.attempts)


def keeps_work(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether a job's success stands although these calls had no effect."""
    header = workflow.header
    if not header.finishes_calls:
        return False
    if any(step.is_request or step.may_repeat or any(each.accepted for each in step.attempts) for step in failed):
        return False  # the job got a response, and may have taken it for a success
    return is_batch((*_list_work(workflow), *failed)) or header.keeps_answer or _has_only_bad_records(workflow, failed)


def is_batch(steps: Iterable[Step]) -> bool:
    """Whether one tool was called for several records."""
    calls = [step for step in steps if not is_run_again(step.tool_name)]  # SQL has one name
    records = {(step.tool_name, frozenset(declared_resources(step)) or step.call_digest) for step in calls}
    return len(records) > len({step.tool_name for step in calls})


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
    of_failed = (_list_ids(failed) - _list_ids(worked)).union(*map(declared_resources, failed))
    of_work = _list_ids(work).union(*map(declared_resources, work))
    rarer = [step for step in work if counts[step.tool_name] < records]
    places = {step.number + 1 for step in failed}
    if any(step.number in places and (counts[step.tool_name] > 1 or step.number < worked[-1].number) for step in rarer):
        return False
    values_of_failed = _list_values(failed).union(*map(declared_resources, failed))
    return of_failed.isdisjoint(of_work) and _list_values(rarer).isdisjoint({*values_of_failed, UNKNOWN_ID})


def _has_only_bad_records(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether a retry would not do better, and a rollback would take nothing back, as after a summary by mail."""
    if _has_unseen_calls(workflow) or not all(step.has_lasting_error for step in failed):
        return False
    return all(contract and stays_after_undo(contract) for contract in map(workflow.contract_of, _list_work(workflow)))


def _has_unseen_calls(workflow: Workflow) -> bool:
    return any(step.child is not None and not step.queued_by for step in workflow.steps)


def _list_ids(steps: Iterable[Step]) -> set[str]:
    return {name for step in steps if step.flow for name in step.flow.uses if not name.startswith(VALUE)}


def _list_values(steps: Iterable[Step]) -> set[str]:
    return {name for step in steps for name in step.values.split()}


def _list_work(workflow: Workflow) -> list[Step]:
    """Return the side effects that stay, except those by which an `except` block has reported a failure."""
    steps = (it for it in workflow.steps if it.effect is not NO_EFFECT and it.child is None and not it.is_on_error)
    return [step for step in steps if call_status(step) is PRESENT and not workflow.is_marked_step(step)]
