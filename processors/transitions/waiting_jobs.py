"""Keep the run of a job with `retry_within` open for its next try.

Suppose that a job charges a card, and then finds the warehouse down or is killed. Its queue will retry it, so a refund
would be needless. The run is paused instead, and is rolled back only if that pause expires. A retry takes it over with
`acquire` (`schemas.rules.ownership`), which never takes a run from an owner that answers.

A call may have lost its answer. If its service is idempotent, the retry sends it again. Otherwise the retry waits until
the probe has answered.

A run with a child workflow is rolled back at once, because a retry could do the child's work again under another id.
That does not apply to a job that a call has queued, because the retry replays that call.
"""

from __future__ import annotations

from amends.processors.aggregate.retried_calls import later_equal_calls
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE
from amends.processors.model.state.header import RUNNING, AgentStop, StopKind
from amends.processors.model.state.step import NO_EFFECT, AttemptState, Step
from amends.processors.model.step_queries import is_doubted_refusal
from amends.processors.transitions.unanswered_calls import with_early_probe
from amends.schemas._record import replace
from amends.schemas.attributes.jobs import REMEMBER_FOR, RETRY_WITHIN, UNDONE_ITEMS, UNDONE_TOOLS
from amends.schemas.contract import Idempotency
from amends.schemas.facts import Origin, WorkflowEvent
from amends.schemas.keys import is_attempt_of
from amends.schemas.rules.jobs import LATER, NOW, UNDONE_IDS_LENGTH_MAX, is_run_again
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.pauses import PauseKind
from amends.schemas.rules.versions import RULES_OF_1_0


def read_options(workflow: Workflow, started: WorkflowEvent) -> None:
    """Store the options of a job's newest try. A deployment may have changed them."""
    workflow.update_job(
        retry_within_ms=max(0, int_attribute(started, RETRY_WITHIN)),
        remember_for_ms=max(0, int_attribute(started, REMEMBER_FOR)),
        undone_tools=started.attributes.get(UNDONE_TOOLS, workflow.header.job.undone_tools)[:UNDONE_IDS_LENGTH_MAX],
        undone_items=started.attributes.get(UNDONE_ITEMS, workflow.header.job.undone_items)[:UNDONE_IDS_LENGTH_MAX],
    )


def is_waiting(workflow: Workflow) -> bool:
    """Whether the run is paused until its job's retry."""
    return workflow.header.pause is not None and workflow.header.lease.pause_kind == PauseKind.RETRY


def may_wait(workflow: Workflow) -> bool:
    """Whether the run would wait for a retry if its try stopped now."""
    header = workflow.header
    if not header.job.retry_within_ms or header.phase is not RUNNING or header.pause is not None:
        return False
    return not header.lease.awaits_agent and all(step.child is None or step.job.queued_by for step in workflow.steps)


def wait_for_retry(workflow: Workflow, cause: str, offset: int, at_ms: int) -> None:
    """Pause the run, and probe the calls that its retry could not send again."""
    stop = AgentStop(StopKind.PAUSE, f"waiting for a retry after {cause}").truncated()
    workflow.put_header(workflow.header.with_stop(stop))
    workflow.update_header(armed_offset=offset, armed_at_ms=at_ms)
    workflow.update_lease(pause_kind=PauseKind.RETRY.value, duration_ms=workflow.header.job.retry_within_ms)
    for step in _list_unrepeatable(workflow):
        workflow.put(step.with_inquiry(outcome_wanted=True))


def probe_open_calls(workflow: Workflow) -> None:
    """Probe the calls for which a retry waits, because their owner has not answered it."""
    for step in _list_unrepeatable(workflow):
        if step.number in workflow.live:
            workflow.put(with_early_probe(workflow, step))


def find_takeover(workflow: Workflow) -> str:
    """Return the value of `TAKEOVER`, or "" if no retry can continue the run."""
    if may_wait(workflow):
        unresolved = _list_unrepeatable(workflow)  # they are probed once the owner has proved silent
    elif is_waiting(workflow):
        steps = _list_unrepeatable(workflow)
        unresolved = [step for step in steps if step.number in workflow.live or workflow.is_probed_for_agent(step)]
    else:
        return ""
    return LATER if unresolved or workflow.outstanding - workflow.abandoned else NOW


def adopt_findings(workflow: Workflow) -> None:
    """At a takeover, count a refused call as made if its probe has found it. The new try gets that result."""
    for step in workflow.steps:
        if step.present and is_doubted_refusal(step) and not later_equal_calls(workflow, step):
            workflow.put(
                replace(step, origin=Origin.OWN, reconciliation=replace(step.reconciliation, is_doubted=False))
            )


def keep_earlier_calls(workflow: Workflow) -> None:
    """At a report of success, let the unanswered calls that only earlier tries have sent stay as they are.

    The last try has skipped or replayed them, or has run their SQL again, so they neither fail it nor need an operator.
    But the last try relies on a call whose equal it has withheld, as when a replaced worker has just sent that call.
    If it has already read of such a call, it withholds its own without any event.
    """
    if workflow.header.rules >= RULES_OF_1_0 and not workflow.header.lease.resumptions:
        return  # this is the run's first try, so any other sender is a service or a worker of an earlier run
    instance = workflow.header.lease.instance
    withheld = {step.call_digest for step in workflow.steps if step.call_digest and _is_unsent(step, instance)}
    for step in workflow.steps:
        is_awaited = any(each.accepted or is_attempt_of(each.name, instance) for each in step.attempts)
        is_awaited = is_awaited or (_is_sent_since_takeover(workflow, step) and _is_unrepeatable(workflow, step))
        had_no_answer = step.handling.handled or step.outcome_offset == NOWHERE
        if had_no_answer and not is_awaited and step.child is None and step.call_digest not in withheld:
            workflow.put(step.with_handling(handled=True, optional=True))


def _is_sent_since_takeover(workflow: Workflow, step: Step) -> bool:
    header = workflow.header
    if not (header.finishes_calls and header.lease.resumptions):
        return False
    _, resumed_at_ms = header.lease.resumptions[-1]
    return any(attempt.armed_at_ms >= resumed_at_ms for attempt in step.attempts)


def _is_unsent(step: Step, instance: str) -> bool:
    """Whether this try has recorded a call, and has then not made it."""
    return any(
        last.state is AttemptState.NOT_EXECUTED and is_attempt_of(last.name, instance) for last in step.attempts[-1:]
    )


def _list_unrepeatable(workflow: Workflow) -> list[Step]:
    """Return the calls with an unknown outcome that a retry must not send again."""
    steps = (workflow.steps[number] for number in sorted(workflow.unsure))
    return [step for step in steps if _is_unrepeatable(workflow, step)]


def _is_unrepeatable(workflow: Workflow, step: Step) -> bool:
    contract = workflow.contract_of(step)
    is_idempotent = contract is not None and contract.call.idempotency is not Idempotency.NEITHER
    return not (is_idempotent or step.effect is NO_EFFECT or is_run_again(step.tool_name))
