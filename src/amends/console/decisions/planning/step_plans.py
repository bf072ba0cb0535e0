"""Plans a decision on a step that has no incident, because amends is still trying its undo or its probe. No I/O."""

from __future__ import annotations

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.history import RecordedDecision, RunHistory
from amends.console.decisions.planning.plan import Conflict, Plan, warn_of_attempt
from amends.console.decisions.planning.workflow_plans import checksum, find_run
from amends.processors.model.state.step import UNKNOWN, Step
from amends.processors.model.state.undo import UNDO_DUE, UNDO_OPEN
from amends.processors.model.step_queries import call_status
from amends.processors.output.summaries import describe_kept
from amends.processors.steps.undo_attempts import with_undo_due
from amends.schemas.attributes.decisions import BEFORE_UNDO, IF_UNKNOWN
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.rules.incident_decisions import DECISIONS

STEP_ACTIONS = (Action.MARK_ABSENT, Action.MARK_UNDONE, Action.ACCEPT_LOSS)


def find_waiting_steps(action: Action, history: RunHistory) -> list[Step]:
    """Return the steps that take one of the `STEP_ACTIONS` without an incident, last call first."""
    workflow = history.workflow
    if workflow is None or workflow.header.observe:
        return []
    found = []
    for step in reversed(workflow.steps):
        has_incident = any(each.kind in DECISIONS and each.closed_at_ms is None for each in step.incidents)
        if has_incident or step.child is not None or step.number in workflow.live:
            continue
        is_outstanding = step.number in workflow.outstanding
        if action is Action.MARK_ABSENT:
            is_awaited = is_outstanding or workflow.needs_outcome(step)
            is_waiting = is_awaited and step.undo is None and call_status(step) is UNKNOWN
        else:
            is_undecided = step.undo is None or (
                step.undo.state in (UNDO_DUE, UNDO_OPEN) and not step.undo.decision.pending
            )
            is_waiting = is_outstanding and is_undecided
        if is_waiting:
            found.append(step)
    return found


def plan_step_decision(request: ActionRequest, context: Context) -> Plan:
    """Plan one of the `STEP_ACTIONS` on the only waiting step that the request matches. Raises Refused."""
    run = find_run(request.id, context)
    history = context.history(*run.instance)
    waiting = find_waiting_steps(request.action, history)
    steps = [step for step in waiting if step.step_id.startswith(request.step_id or "")]
    if not steps:
        raise Conflict(f"no such step of workflow {request.id!r} takes {request.action} without an incident now")
    if len(steps) > 1:
        raise Refused(f"choose one step: {', '.join(f'{step.step_id[:8]} ({step.tool_name})' for step in steps)}")
    step = steps[0]
    undo = with_undo_due(step, 0).undo
    assert undo is not None
    attempts = tuple(attempt.name for attempt in step.attempts)
    version = checksum([(step.step_id, undo.version, attempts)])
    if request.version not in (None, version):
        raise Conflict(f"{step.tool_name} has changed since you saw it. Review the workflow again")
    is_evidence = request.action is Action.MARK_ABSENT
    event = Resolution(
        run.workflow_id,
        Decision(request.action.replace("-", "_")),
        Party.PERSON,
        context.by,
        step.step_id,
        run.workflow_offset,
        version=undo.version,
        attempts=attempts if is_evidence else (),
        reason=request.reason,
        evidence=request.evidence,
        timestamp_ms=context.now_ms,
        attributes={IF_UNKNOWN if is_evidence else BEFORE_UNDO: "true"} if step.undo is None else {},
    )

    def is_rival(other: RecordedDecision) -> bool:
        is_new = other.offset > history.entries[-1].offset
        return is_new and isinstance(other.event, Resolution) and other.event.step_id == step.step_id

    warning = warn_of_attempt(step)
    if request.action is Action.ACCEPT_LOSS and history.workflow is not None:
        warning = f"{describe_kept(history.workflow, step)} {warning}".strip()
    return Plan((event,), "", is_rival, *run.instance, version=version, warning=warning, step=step)
