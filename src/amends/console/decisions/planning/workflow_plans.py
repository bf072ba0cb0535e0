"""Plans an action on a whole workflow: a rollback, a retry of its abandoned undos, or the end of a backoff. No I/O."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator

from amends.console.decisions.model import ActionRequest
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.history import Effect as DecisionEffect
from amends.console.decisions.planning.history import RecordedDecision, RunHistory
from amends.console.decisions.planning.incident_plans import require_undecided
from amends.console.decisions.planning.plan import Conflict, NotFound, Plan, find_rival, lost_to
from amends.console.decisions.planning.retry_risk import find_retry_risk
from amends.console.decisions.retry import build_retry_event, describe_withheld, find_retryable_incidents
from amends.console.decisions.rollback import (
    OperatorRequest,
    RollbackTarget,
    build_rollback_event,
    reason_to_skip,
    target_from_ledger,
    target_from_status,
)
from amends.console.views.times import format_timestamp
from amends.processors.model.state.step import CallStatus, Step
from amends.processors.model.state.undo import UndoState
from amends.processors.model.step_queries import call_status
from amends.processors.steps.operator_decisions import why_not_retry_now
from amends.processors.transitions.parent_side import CHILD_WAITS
from amends.schemas._record import replace
from amends.schemas.attributes.decisions import IN_ADVANCE
from amends.schemas.attributes.lookups import CHILD_SKIPS, SKIPS
from amends.schemas.commands import Incident, Phase
from amends.schemas.contract import Effect
from amends.schemas.facts import Decision, Party, Resolution, WorkflowEvent, WorkflowStatus
from amends.schemas.rules import operator_actions
from amends.schemas.rules.incident_decisions import waits_for_another
from amends.schemas.rules.lookups import SKIPS_MAX, find_skips, format_child_skips, format_skips
from amends.schemas.text import format_count


def find_run(workflow_id: str, context: Context) -> RollbackTarget:
    """Return the latest run of a workflow id. Raises NotFound."""
    status = context.state.status(workflow_id)
    if status is not None:
        return target_from_status(status)
    found = target_from_ledger(workflow_id, context.state.entries(workflow_id)) if workflow_id else None
    if found is None:
        raise NotFound(f"there is no workflow {workflow_id!r} in the ledger")
    return found


def plan_rollback(request: ActionRequest, context: Context) -> Plan:
    """Plan a rollback. The version is the offset at which the run began. Raises Refused."""
    run = find_run(request.id, context)
    status = context.state.status(request.id)
    if request.version not in (None, run.workflow_offset):
        raise Conflict(f"workflow {request.id!r} has been started again since you saw it. Review the new run")
    processed_to = -1 if status is None else status.folded_to

    def is_rival(other: RecordedDecision) -> bool:
        event = other.event
        if not isinstance(event, WorkflowEvent) or event.status is not WorkflowStatus.ROLLBACK_REQUESTED:
            return False
        return event.savepoint is None or (event.savepoint == request.savepoint and other.offset > processed_to)

    asked = OperatorRequest(context.by, request.reason, request.savepoint)
    history = context.history(*run.instance)
    rival = find_rival(history.decisions, is_rival, context.now_ms)
    if rival is not None:
        raise lost_to(rival)
    if why := reason_to_skip(run, asked):
        raise Conflict(f"nothing to roll back: {why}")
    calls = "all its calls" if request.savepoint is None else f"its calls after the savepoint {request.savepoint!r}"
    event = build_rollback_event(run, asked, context.now_ms)
    if status is None or status.phase is Phase.SUCCEEDED:  # the processor may have evicted it
        event = with_skips(event, context)
    return Plan(
        (event,),
        f"Stops the workflow and undoes {calls}, even if it has succeeded. This cannot be taken back.",
        is_rival,
        run.workflow_id,
        run.workflow_offset,
        version=run.workflow_offset,
    )


def with_skips[Event: (WorkflowEvent, Resolution)](request: Event, context: Context) -> Event:
    """Add the offset ranges that the processor need not read to replay the run, if all its records are known."""
    offsets, complete_to = context.state.offsets(request.workflow_id)
    if request.workflow_offset not in offsets:
        return request
    skips = find_skips((offset for offset in offsets if offset >= request.workflow_offset), complete_to)
    return replace(request, attributes={**request.attributes, SKIPS: format_skips(skips)}) if skips else request


def with_child_skips(request: WorkflowEvent, children: Iterable[tuple[str, int]], context: Context) -> WorkflowEvent:
    """Add the same for descendants. A search for a child begins before its start, so that range is added too."""
    found = {}
    for name, start in children:
        offsets, complete_to = context.state.offsets(name)
        if offsets and min(offsets) == start:  # an id that was used before is searched for as usual
            found[name] = (*[(0, start - 1)] * (start > 0), *find_skips(offsets, complete_to)[: SKIPS_MAX - 1])
    text = format_child_skips(found)
    return replace(request, attributes={**request.attributes, CHILD_SKIPS: text}) if text else request


def list_acceptances(
    runs: Iterable[tuple[str, int]], request: OperatorRequest, context: Context
) -> Iterator[Resolution]:
    """Yield a decision for each irreversible call of these runs, which accepts that their rollback leaves it."""
    for name, start in runs:
        workflow = context.history(name, start).workflow
        for step in workflow.steps if workflow is not None else ():
            if step.effect is Effect.IRREVERSIBLE and step.undo is None and call_status(step) is CallStatus.PRESENT:
                decision = Resolution(name, Decision.ACCEPT_LOSS, Party.PERSON, request.by, step.step_id, start)
                marks = {IN_ADVANCE: "true"}
                yield with_skips(
                    replace(decision, reason=request.reason, timestamp_ms=context.now_ms, attributes=marks), context
                )


def plan_workflow_retry(request: ActionRequest, context: Context) -> Plan:
    """Plan the retry of a workflow's abandoned undos. Raises Refused."""
    incidents = context.state.open_incidents(request.id)
    found = find_retryable_incidents(incidents, request.id)
    withheld = describe_withheld(incidents)
    version = checksum((incident.incident_id, incident.version) for incident in found)
    if not found or request.version not in (None, version):
        run = find_run(request.id, context)
        nothing = f"workflow {request.id!r} has no open incident whose undo can be retried. {withheld}".rstrip(". ")
        raise _changed(context.history(*run.instance), request, "" if found else nothing)
    shown = list[Incident]()
    conflicts = list[Conflict]()
    for incident in found:
        try:
            current = require_undecided(incident, None, context.history_of(incident), context.now_ms)
        except Conflict as conflict:
            conflicts.append(conflict)
            continue
        if waits_for_another(current.attributes, Decision.RETRY, context.by):
            waits = f"{context.by} has already made this decision; it takes effect once a second operator confirms it"
            conflicts.append(Conflict(waits, context.by))
        else:
            shown.append(incident)
    if not shown:
        raise conflicts[0]
    event = build_retry_event(shown, OperatorRequest(context.by, request.reason), context.now_ms)
    versions = {(undo.step_id, undo.version) for undo in event.shown}

    def is_rival(other: RecordedDecision) -> bool:
        rival = other.event
        named = {(undo.step_id, undo.version) for undo in rival.shown} if isinstance(rival, Resolution) else set()
        return isinstance(rival, Resolution) and not versions.isdisjoint(named or {(rival.step_id, rival.version)})

    risks = [(each.tool_name, find_retry_risk(each, context)) for each in shown]
    children = sum(each.kind == CHILD_WAITS for each in shown)
    undos = len(shown) - children
    runs = f"Runs {format_count(undos, 'abandoned undo')} of this workflow again." if undos else ""
    asks = f"Asks {format_count(children, 'child workflow')} again to roll back. Incidents there still need decisions."
    return Plan(
        (event,),
        " ".join(filter(None, (runs, asks if children else "", withheld))),
        is_rival,
        request.id,
        shown[0].workflow_offset,
        shown[0],
        version,
        " ".join(dict.fromkeys(f"{tool}: {risk.text}" for tool, risk in risks if risk.text)),
        risk_kinds=frozenset(kind for _, risk in risks for kind in risk.kinds),
    )


def find_steps_in_backoff(history: RunHistory, now_ms: int) -> list[Step]:
    """Return the steps whose undo has failed and is waiting for its next attempt."""
    steps = history.workflow.steps if history.workflow is not None else ()
    return [step for step in steps if step.undo is not None and why_not_retry_now(step, now_ms) is None]


def plan_retry_now(request: ActionRequest, context: Context) -> Plan:
    """Plan the end of the backoff of one step, or of all steps that wait. Raises Refused."""
    run = find_run(request.id, context)
    history = context.history(*run.instance)
    steps = [s for s in find_steps_in_backoff(history, context.now_ms) if s.step_id.startswith(request.step_id or "")]
    waiting = [(step.step_id, step.undo.generation, step.undo.attempt) for step in steps if step.undo is not None]
    version = checksum(waiting)
    if not waiting or request.version not in (None, version):
        raise _changed(history, request, "" if waiting else _why_nothing_waits(history, request, context.now_ms))
    events = tuple(
        operator_actions.build_retry_now(
            *run.instance, step_id, generation, attempt, by=context.by, reason=request.reason, now_ms=context.now_ms
        )
        for step_id, generation, attempt in waiting
    )

    def is_rival(other: RecordedDecision) -> bool:
        rival = other.event
        return isinstance(rival, Resolution) and any(
            rival.step_id == event.step_id and event.attributes.items() <= rival.attributes.items() for event in events
        )

    rivals = [each for each in history.decisions if each.effect is not DecisionEffect.IGNORED and is_rival(each)]
    if len(rivals) >= len(events):
        raise lost_to(rivals[0])
    tools = ", ".join(dict.fromkeys(step.tool_name for step in steps))
    due = format_timestamp(min(step.undo.not_before_ms for step in steps if step.undo is not None))
    consequence = f"Starts the next attempt to undo {tools} now, instead of at {due} UTC. It adds no extra attempt."
    return Plan(events, consequence, is_rival, *run.instance, version=version)


def _why_nothing_waits(history: RunHistory, request: ActionRequest, now_ms: int) -> str:
    steps = history.workflow.steps if history.workflow is not None else ()
    for step in steps:
        is_open = step.undo is not None and step.undo.state in (UndoState.DUE, UndoState.OPEN, UndoState.DEAD)
        if is_open and step.step_id.startswith(request.step_id or ""):
            return f"the undo of {step.tool_name} cannot be retried now: {why_not_retry_now(step, now_ms)}"
    step_named = f" in a step {request.step_id!r}" if request.step_id else ""
    return f"workflow {request.id!r} has no undo that is waiting for its next attempt{step_named}"


def _changed(history: RunHistory, request: ActionRequest, why: str) -> Conflict:
    """Return the conflict for a workflow that is not as the operator saw it, naming the last operator to act."""
    decided = (each for each in reversed(history.decisions) if each.effect is not DecisionEffect.IGNORED)
    acknowledged = operator_actions.Action.ACKNOWLEDGE
    resolutions = (each for each in decided if isinstance(each.event, Resolution))
    last = next((each for each in resolutions if operator_actions.action_of(each.event) is not acknowledged), None)
    why = why or f"the undos of workflow {request.id!r} have changed since you saw them"
    if last is None:
        return Conflict(why)
    return Conflict(f"{why}. The last decision was by {last.by}, at {format_timestamp(last.at_ms)} UTC", last.by)


def checksum(parts: Iterable[tuple[object, ...]]) -> int:
    """Return a version for a set of undos, so that a stale page cannot act on a different set."""
    return zlib.crc32(repr(sorted(parts)).encode())
