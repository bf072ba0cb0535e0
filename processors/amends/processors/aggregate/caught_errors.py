"""Judge a job that has caught a call's error and reported success, once a probe has confirmed that the call failed.

Undoing the job helps only if its queue then retries it, and the retry does better. But a batch's bad record may fail in
every try, and a job that has already returned is not retried. Such a job keeps its work. An operator hears of the
failed calls, unless the job has plainly just skipped them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.same_record import declared_resources
from amends.processors.model.state import NO_EFFECT, PRESENT, Step
from amends.processors.model.step_queries import call_status
from amends.schemas.rules.jobs import is_run_again


def keeps_work(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether a job's success stands although these calls had no effect."""
    header = workflow.header
    if not header.finishes_calls:  # a replay keeps what 0.8.0 has decided
        return False
    if any(step.is_request or step.may_repeat or any(each.accepted for each in step.attempts) for step in failed):
        return False  # the job got a response, and may have taken it for a success
    steps = (*_list_work(workflow), *failed)
    calls = {(it.tool_name, it.call_digest) for it in steps if not is_run_again(it.tool_name)}  # all SQL has one name
    is_batch = len(calls) > len({tool for tool, _ in calls})
    return is_batch or header.keeps_answer


def has_only_skipped(workflow: Workflow, failed: Sequence[Step]) -> bool:
    """Whether most calls of a tool have worked, and nothing else was done for the records of its failed ones.

    Not every tool names its record. But one that was called more often than that tool has worked must have served them.
    """
    if any(step.child is not None and not step.queued_by for step in workflow.steps):  # its calls are not seen here
        return False
    work = _list_work(workflow)
    counts = Counter(step.tool_name for step in work)
    most = max(counts.values(), default=0)
    failures = Counter(step.tool_name for step in failed)
    if any(counts[tool] < most or counts[tool] <= number for tool, number in failures.items()):
        return False
    records = set[str]().union(*map(declared_resources, failed))
    return all(records.isdisjoint(declared_resources(step)) for step in work)


def _list_work(workflow: Workflow) -> list[Step]:
    """Return the side effects that stay, except those by which an `except` block has reported a failure."""
    steps = (step for step in workflow.steps if step.effect is not NO_EFFECT and not step.is_on_error)
    return [step for step in steps if call_status(step) is PRESENT and not workflow.is_marked_step(step)]
