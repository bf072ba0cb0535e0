"""Apply a workflow's policy to a failure: roll back, open an incident, or wait for an agent to finish it.

The pivot is the first call that may have taken effect and is irreversible, or whose tool declares it a pivot. With
`past_pivot="finish"`, a failure after the pivot keeps the completed steps. The epoch ends, so the failed agent can make
no more calls, and any call that it starts late is undone. The workflow then waits until an agent resumes
it, or the same agent continues in the new epoch.

An incident opens when `finish_attempts_max` or `finish_within_ms` is exceeded. An explicit rollback request, from an
operator or from the agent, is honoured even after the pivot.

A run that has failed on a `MISSING_CREDENTIAL` waits in the same way, but its incident opens at once.
"""

from __future__ import annotations

from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.policy import policy_of
from amends.processors.model.state.header import FINISHING, RUNNING, Header
from amends.processors.model.state.step import ABSENT, AttemptState, Step
from amends.processors.model.step_queries import call_status, find_open_incident
from amends.processors.transitions import rollback
from amends.schemas._record import replace
from amends.schemas.contract import Effect
from amends.schemas.facts import MISSING_CREDENTIAL, LedgerEvent, Party, StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import FailedBy, PastPivot
from amends.schemas.rules.savepoints import PARTIAL_ROLLBACKS_MAX
from amends.schemas.rules.versions import RULES_OF_1_0

_INCIDENTS = {
    FailedBy.ERROR: "agent_failed",
    FailedBy.SILENCE: "agent_silent",
    FailedBy.DEADLINE: "deadline_passed",
}
_GOING = (RUNNING, FINISHING)
ALL = ""
"""The key under which the failed calls of all tools are counted."""


def fail(workflow: Workflow, by: FailedBy | None, reason: str, offset: int, at_ms: int) -> None:
    """Handle a workflow's failure according to its policy.

    `by` is None for failures that `failed_by` cannot exclude: a contradicted success, or too many failed calls.
    """
    policy = policy_of(workflow.header)
    if by is FailedBy.ERROR and workflow.header.lease.awaits_agent:
        return  # from the agent whose epoch has ended, so this failure is already counted
    if by is not None and by not in policy.failed_by:
        _report(workflow, by, reason, offset, at_ms)
    elif workflow.header.rules >= RULES_OF_1_0 and MISSING_CREDENTIAL in reason:  # only its name has hidden it
        _vacate(workflow, reason, offset, at_ms, "for a credential that was not recorded")
        workflow.with_incident("unfinished", reason, offset, at_ms)
    elif policy.past_pivot is PastPivot.FINISH and is_past_pivot(workflow):
        _vacate(workflow, reason, offset, at_ms, "past its pivot")
    else:
        rollback.start_rollback(workflow, reason, offset, at_ms)


def _report(workflow: Workflow, by: FailedBy, reason: str, offset: int, at_ms: int) -> None:
    workflow.with_incident(_INCIDENTS[by], f"{reason}; its policy does not count that as a failure", offset, at_ms)


def has_failed(workflow: Workflow) -> bool:
    """Whether it is rolled back, its policy has left a failure to an operator, or its agent was interrupted."""
    header = workflow.header
    if workflow.is_rolled_back or header.lease.awaits_agent:
        return True
    if any(find_open_incident(header.incidents, kind) for kind in _INCIDENTS.values()):
        return True
    return header.current_stop is not None and header.pause is None


def is_past_pivot(workflow: Workflow) -> bool:
    """Whether a pivot call may have taken effect and is not marked for compensation."""
    return any(
        is_pivot(workflow, step) and step.number not in workflow.marked and call_status(step) is not ABSENT
        for step in workflow.steps
    )


def is_pivot(workflow: Workflow, step: Step) -> bool:
    contract = workflow.contract_of(step)
    if contract is None or contract.pivot is None:
        return step.effect is Effect.IRREVERSIBLE
    return contract.pivot


def take_over(workflow: Workflow, instance: str, at_ms: int) -> None:
    """Make the resuming scope the workflow's owner, and stop waiting for an agent to finish it."""
    workflow.update_lease(awaits_agent=False, instance=instance)
    if find_open_incident(workflow.header.incidents, "unfinished") is not None:
        workflow.without_incident("unfinished", at_ms, f"resumed by {instance or 'an agent'}")


def is_agent_active(header: Header, event: LedgerEvent) -> bool:
    """Whether an event shows that an agent is working in the current epoch.

    Heartbeats and FAILED do not, because an agent stamps them with whichever epoch the status record shows.
    """
    if isinstance(event, WorkflowEvent) and event.status in (WorkflowStatus.HEARTBEAT, WorkflowStatus.FAILED):
        return False
    return isinstance(event, (StepEvent, WorkflowEvent)) and event.epoch == header.epoch


def has_just_failed(before: Step, after: Step, attempt: str) -> bool:
    """Whether the last event, rather than an earlier one, made this attempt FAILED."""
    was = any(a.name == attempt and a.state is AttemptState.FAILED for a in before.attempts)
    return not was and any(a.name == attempt and a.state is AttemptState.FAILED for a in after.attempts)


def count_failed_call(workflow: Workflow, step: Step, event: StepEvent, offset: int, at_ms: int) -> None:
    """Count a failed call against the workflow's and the tool's limits, and fail the workflow if one is exceeded.

    Failures after the workflow has ended do not count, and neither do a compensator's re-sends.
    """
    header = workflow.header
    contract = workflow.contract_of(step)
    if header.phase not in _GOING or event.epoch != header.epoch or event.writer is Party.COMPENSATOR:
        return
    bounds = {
        ALL: policy_of(header).failed_calls_max,
        step.tool_name: contract.failed_calls_max if contract is not None else None,
    }
    if all(bound is None for bound in bounds.values()):
        return
    counts = dict(header.failures.calls)
    for name, bound in bounds.items():
        if bound is not None:
            counts[name] = counts.get(name, 0) + 1
    workflow.update_header(failures=replace(header.failures, calls=tuple(sorted(counts.items()))))
    for name, bound in bounds.items():
        if bound is not None and counts[name] > bound:
            whose = f" of {name}" if name else ""
            reason = f"the limit of {bound} failed calls{whose} was exceeded; the last that failed was {step.tool_name}"
            if policy_of(header).failed_calls_roll_back:
                fail(workflow, None, reason, offset, at_ms)
            else:
                _report(workflow, FailedBy.ERROR, reason, offset, at_ms)
            return


def _vacate(workflow: Workflow, reason: str, offset: int, at_ms: int, why: str) -> None:
    here = rollback.RollbackTarget(offset, f"{why} nothing is undone: it waits for an agent to finish it")
    is_too_often = len(workflow.header.rollbacks) >= PARTIAL_ROLLBACKS_MAX
    if is_too_often:  # another rollback would be a full one, so keep the epoch and open an incident
        workflow.update_header(phase=RUNNING, failures=replace(workflow.header.failures, calls=()))
        workflow.update_rollback(at_ms=at_ms)
    else:
        rollback.start_rollback(workflow, reason, offset, at_ms, here)
    header = workflow.header
    failures = header.failures.finish_attempts + 1
    since_ms = header.failures.finishing_since_ms or at_ms
    workflow.update_header(failures=replace(header.failures, finish_attempts=failures, finishing_since_ms=since_ms))
    workflow.update_lease(awaits_agent=True)
    most = policy_of(header).finish_attempts_max
    if failures > most or is_too_often:
        workflow.with_incident(
            "unfinished", f"{failures} agents failed to finish it; the last: {reason}", offset, at_ms
        )
