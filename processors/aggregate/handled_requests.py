"""Follow up the requests whose errors a successful workflow has handled.

The success does not wait for a handled request, and stands whatever became of it. It is probed afterwards. If it
took effect, or if that cannot be found out, it is kept and gets an `abandoned_call` incident, which blocks nothing. A
request whose contract is `optional` is neither probed nor reported. A rollback treats these requests like any other.

An abandoned call for which the success has not waited is followed up in the same way (see `abandoned_steps`), and
so is a call whose error a job has caught (see `caught_errors`).
"""

from __future__ import annotations

from amends.processors.aggregate import abandoned_steps
from amends.processors.aggregate.retried_calls import later_equal_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import ABSENT, PRESENT, Step
from amends.processors.model.step_queries import call_status, find_open_incident, names_of_tries
from amends.processors.steps.call_attempts import without_incident
from amends.schemas.facts import Origin
from amends.schemas.keys import retried_step
from amends.schemas.rules.abandoned_calls import ABANDONED_CALL


def review(workflow: Workflow, offset: int, at_ms: int) -> bool:
    """Open or close the incidents of a successful workflow's handled requests. Return whether one is still pending."""
    is_pending = False
    handled = (each for each in workflow.steps if each.handling.handled)
    for step in [each for each in handled if each.handling.awaits_review and each.number not in workflow.marked]:
        status = call_status(step)
        if status is ABSENT or (status is PRESENT and step.origin is Origin.EXISTED):
            step = abandoned_steps.without_report(step, at_ms)
        elif status is PRESENT:
            if not (step.job.is_harmless or _is_answered_for(workflow, step)):
                step = abandoned_steps.reported(step, offset, at_ms)
        elif find_open_incident(step.incidents, "unknown") is not None:
            step = without_incident(step, "unknown", at_ms, "the program handled the call's error")
            step = abandoned_steps.reported(step, offset, at_ms)
        else:
            is_pending = is_pending or all(each.kind != ABANDONED_CALL for each in step.incidents)
        workflow.put(step)
    return is_pending


def _is_answered_for(workflow: Workflow, step: Step) -> bool:
    """Whether a retry gave the program this effect after all, or has a `duplicate_effect` incident that names it."""
    tries = names_of_tries(step)
    return abandoned_steps.is_set_again(workflow, step) or any(
        other.origin is Origin.EXISTED or any(retried_step(attempt.name) in tries for attempt in other.attempts)
        for other in later_equal_calls(workflow, step)
        if other.number not in workflow.marked
    )
