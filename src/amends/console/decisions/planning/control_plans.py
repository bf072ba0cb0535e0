"""Plans the actions that belong to no workflow: pause, block, breaker reset, lane redrive and acknowledgement."""

from __future__ import annotations

from collections.abc import Sequence
from difflib import get_close_matches

from amends.console.decisions.incidents import IncidentDecision, Refused, build_resolutions
from amends.console.decisions.model import Action, ActionRequest
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.history import RecordedDecision
from amends.console.decisions.planning.plan import Conflict, Plan, RivalTest, lost_to
from amends.schemas.attributes.decisions import BREAKER_RESET_TOOL, INCIDENT_ID
from amends.schemas.attributes.incidents import ACKNOWLEDGED_BY
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Decision, Party, Resolution
from amends.schemas.rules import operator_actions
from amends.schemas.rules.blocks import agent_of_block

RESET_COUNTS_FOR_MS = 60_000
"""How long a breaker reset stands in for another. Each partition counts its own versions, so they cannot tell."""

_SWITCH_TEXTS = {
    Action.PAUSE: "Holds back all undos of {} until an operator resumes them. Running attempts finish, agents are not "
    "stopped, and undo windows keep running.",
    Action.RESUME: "Lets the undos of {} run again, starting with those that have waited.",
    Action.BLOCK: "Refuses each new workflow of {} until an operator lifts this block. The block itself neither "
    "stops nor undoes the workflows that have begun.",
    Action.UNBLOCK: "Lifts the block of {}. Any other block of that agent stays.",
}


def history_key(event: Resolution) -> str:
    """Return the ledger key of an event, whether or not it belongs to a workflow."""
    return operator_actions.destinations(event, 1)[0][0].decode()


def find_pause_version(target: operator_actions.Target, context: Context) -> int:
    """Return the version of a tool's or lane's latest pause (odd) or resume (even), or 0. Raises Refused."""
    incident = context.state.incident(target.incident_id)
    versions = [_version(each) for each in _pauses_and_resumes(target, context)]
    if incident is not None:  # the ledger may have expired the decision
        is_open = incident.state is IncidentState.OPEN
        versions.append(incident.version | 1 if is_open else incident.version + incident.version % 2)
    return max(versions, default=0)


def plan_pause(request: ActionRequest, context: Context) -> Plan:
    """Plan the pause or the resume of a tool or lane, or the same for an agent. Raises Refused."""
    return _plan_switch(request, operator_actions.Target(request.target.value, request.id), context)


def plan_resume(request: ActionRequest, incident: Incident, context: Context) -> Plan:
    """Plan the resume of the tool or lane that a `paused` incident names. Raises Refused."""
    target = operator_actions.target_of(incident)
    if target is None:
        raise Refused(f"incident {incident.incident_id} names no tool or lane to resume")
    return _plan_switch(request, target, context)


def _plan_switch(request: ActionRequest, target: operator_actions.Target, context: Context) -> Plan:
    current = find_pause_version(target, context)
    seen = current if request.version is None else request.version
    pauses = request.action in (Action.PAUSE, Action.BLOCK)
    what = f"the {target.kind} {target.name}"
    held = target.incident_kind
    build = operator_actions.build_pause if pauses else operator_actions.build_resume
    event = build(target, max(0, min(seen, current)), by=context.by, reason=request.reason, now_ms=context.now_ms)
    version = event.version or 0
    later = (each for each in _pauses_and_resumes(target, context) if _version(each) >= version)
    if (first := next(later, None)) is not None:
        state = f"is {held}" if current % 2 else f"is not {held}"
        raise Conflict(f"{what} {state}: {lost_to(first)}", first.by)
    if version < current or not version:
        raise Conflict(f"{what} has been {held} again since you saw it" if current % 2 else f"{what} is not {held}")
    consequence = _SWITCH_TEXTS[request.action].format(what)
    name = agent_of_block(target.name) if request.action is Action.BLOCK else target.name
    if name != target.name:
        consequence += " A release or tenant must match exactly, so check that the next workflow is refused."
    risk = _warn_if_unseen(target.kind, name, context) if pauses and not request.accept_risk else ""
    key = history_key(event)
    return Plan((event,), consequence, lambda other: _version(other) >= version, key, version=current, risk=risk)


def _warn_if_unseen(kind: str, name: str, context: Context) -> str:
    """Return the risk of stopping a misspelt name while the intended one goes on, or "" if there is none."""
    others = set[str]()
    for each in context.state.names(kind):
        if each == name:
            return ""
        others.add(each)
    if nearest := get_close_matches(name, others - {""}, 1, cutoff=0):
        return f"amends has no record of the {kind} {name!r}, so this stops nothing now. Did you mean {nearest[0]!r}?"
    return ""


def plan_breaker_reset(decision: IncidentDecision, incident: Incident, context: Context) -> Plan:
    """Plan a decision on an incident without a workflow, of which only a circuit breaker's takes one."""
    _require_open(incident)
    (event,) = build_resolutions(incident, decision, phase=None, entries=(), unread=(), now_ms=context.now_ms)
    since_ms = max(incident.opened_at_ms, context.now_ms - RESET_COUNTS_FOR_MS)
    return _plan(event, "", lambda other: other.at_ms >= since_ms and _version(other) == incident.version, context)


def build_breaker_reset(tool: str, reason: str, context: Context) -> Resolution:
    """Build the reset of a tool's circuit breakers, which has no effect on those that are closed."""
    attributes = {BREAKER_RESET_TOOL: tool}
    return Resolution(
        "", Decision.RETRY, Party.PERSON, context.by, reason=reason, timestamp_ms=context.now_ms, attributes=attributes
    )


def plan_lane_redrive(request: ActionRequest, incident: Incident, context: Context) -> Plan:
    """Plan the redrive of a lane's unreadable commands. Raises Refused."""
    _require_open(incident)
    event = operator_actions.build_lane_redrive(
        incident.lane, by=context.by, reason=request.reason, now_ms=context.now_ms
    )
    return _plan(event, "", lambda other: other.at_ms > incident.opened_at_ms, context)


def plan_acknowledgement(request: ActionRequest, incident: Incident, context: Context) -> Plan:
    """Plan the acknowledgement of an incident's page. Raises Refused."""
    _require_open(incident)
    event = operator_actions.build_acknowledgement(
        incident, by=context.by, reason=request.reason, now_ms=context.now_ms
    )

    def is_rival(other: RecordedDecision) -> bool:
        is_same = other.event.attributes.get(INCIDENT_ID) == incident.incident_id
        return is_same and other.at_ms >= incident.opened_at_ms

    closes = operator_actions.closes_when_acknowledged(incident)
    plan = _plan(event, "Closes the incident. The record stays ignored." if closes else "", is_rival, context)
    if first_by := incident.attributes.get(ACKNOWLEDGED_BY):
        raise Conflict(f"{first_by} has already acknowledged this incident", first_by)
    return plan


def _plan(event: Resolution, consequence: str, is_rival: RivalTest, context: Context) -> Plan:
    key = history_key(event)
    if (first := next(filter(is_rival, context.history(key, event.workflow_offset).decisions), None)) is not None:
        raise lost_to(first)
    return Plan((event,), consequence, is_rival, key, event.workflow_offset, version=event.version)


def _require_open(incident: Incident) -> None:
    if incident.state is IncidentState.CLOSED:
        by = f" by {incident.closed_by}" if incident.closed_by else ""
        raise Conflict(f"incident {incident.incident_id} was closed{by}: nothing is left to decide")


def _pauses_and_resumes(target: operator_actions.Target, context: Context) -> Sequence[RecordedDecision]:
    try:
        builders = (operator_actions.build_pause, operator_actions.build_resume)
        keys = [history_key(build(target, 0, by="", reason="", now_ms=0)) for build in builders]
    except ValueError as invalid:
        raise Refused(str(invalid)) from None
    context.state.prefetch(keys)
    return sorted((each for key in keys for each in context.history(key).decisions), key=_version)


def _version(decision: RecordedDecision) -> int:
    return (decision.event.version or 0) if isinstance(decision.event, Resolution) else 0
