"""Selects the members of a bulk action, plans each one, and works out how far each has got. No I/O.

The selection is frozen before you confirm. An incident that opens later is not included, and one that changes in the
meantime is skipped. A bulk retry also makes the tools' open circuit breakers try an undo at once. It skips these cases:

- An attempt got no answer, and the undo has no idempotency key, `verify` or comparison, so the service would do it
  again.
- An attempt got no answer, and the key has expired or will within a minute, so the service would not recognise the
  repeat.
- amends held the undo back, because it might revert a later call, or another undo may have covered it.
- An operator closed the rollback in a parent workflow, so the call may have been reverted by hand.
- The workflow has an unreadable record, or its start has expired, so the ledger cannot show that a retry is safe.
- The incident is a `changed_since`, `undo_withheld`, `window_closed`, `arguments_missing` or `child_waits`, each of
  which needs an individual decision, or an `unknown` whose call has no probe.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace
from decimal import Decimal

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import (
    Action,
    ActionRequest,
    Bulk,
    BulkFilter,
    BulkMember,
    MemberState,
    Target,
)
from amends.console.decisions.planning.action_table import BULK_ACTIONS
from amends.console.decisions.planning.consequences import find_edited_step
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.control_plans import history_key
from amends.console.decisions.planning.dispatch import plan_on_incident, require_text
from amends.console.decisions.planning.incident_plans import require_undecided
from amends.console.decisions.planning.plan import NO_EFFECT_SUFFIX, Plan
from amends.console.decisions.rollback import OperatorRequest, RollbackTarget, reason_to_skip, select_rollback_targets
from amends.console.views.money import Money, add_money
from amends.console.views.read_model import IncidentFilter, WorkflowFilter
from amends.console.views.replay import index_open_incidents
from amends.processors.model.edited_undos import find_share
from amends.processors.model.state.base import truncate_text
from amends.processors.model.state.step import ABSENT, PRESENT, UNKNOWN
from amends.processors.model.state.undo import CLOSED_UNDO, UndoState
from amends.processors.model.step_queries import call_status
from amends.processors.steps.reconciliation import ReconciliationStage, next_reconciliation_stage
from amends.processors.steps.undo_attempts import ABANDONED_KINDS
from amends.schemas.attributes.decisions import ACTION
from amends.schemas.attributes.incidents import UNCONFIRMED, UNCONFIRMED_BY
from amends.schemas.attributes.workflows import TENANT
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Resolution, StepEvent, WorkflowEvent
from amends.schemas.rules import operator_actions
from amends.schemas.rules.amounts import money_of
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, UNREADABLE_COMMAND, decision_names, waits_for_another
from amends.schemas.rules.incident_kinds import find_kind

MEMBERS_MAX = 20_000
RETRIES = (Action.RETRY, Action.REDRIVE)
_PENDING = (MemberState.READY, MemberState.WRITTEN)


ExplainLanes = Callable[[Collection[str]], str]
"""Returns why an operator may not act in some lanes, or "" if the operator may."""


def allow_all_lanes(lanes: Collection[str]) -> str:
    return ""


def select_members(
    action: Action, wanted: BulkFilter, context: Context, explain_lanes: ExplainLanes = allow_all_lanes
) -> list[BulkMember]:
    """Return the members that match a filter now, each ready or skipped, oldest first. Raises Refused."""
    if action not in BULK_ACTIONS:
        raise Refused(f"{action} cannot be done in bulk; these can: {', '.join(BULK_ACTIONS)}")
    require_text(kind=wanted.kind, tool=wanted.tool, lane=wanted.lane, agent=wanted.agent, tenant=wanted.tenant)
    found = _select_incidents(action, wanted, context)
    if len(found) > MEMBERS_MAX:
        raise Refused(f"{len(found)} items match, more than {MEMBERS_MAX}: narrow the filter, for example by age")
    members = []
    for member in found:
        try:
            if member.state is MemberState.READY:
                if why := explain_lanes({context.find_incident(member.id).lane}):
                    raise Refused(why)
                plan_member(action, member, "", "", context)
            members.append(member)
        except Refused as refused:
            members.append(skipped(member, refused))
    tools = sorted({member.tool for member in members if member.state is MemberState.READY})
    if action is Action.ACCEPT_HARMLESS and len(tools) > 1:  # a deletion must not pass among emails
        raise Refused(f"{action} takes one tool at a time, and the selection has {', '.join(tools)}: filter by tool")
    return members


def skipped(member: BulkMember, why: object) -> BulkMember:
    return replace(member, state=MemberState.SKIPPED, note=str(why).removesuffix(NO_EFFECT_SUFFIX))


def ledger_keys(action: Action, incidents: Iterable[Incident]) -> set[str]:
    """Return the ledger keys that planning an action on these incidents reads."""
    if action is not Action.ACKNOWLEDGE:
        return {incident.workflow_id for incident in incidents} - {""}
    return {history_key(operator_actions.build_acknowledgement(i, by="", reason="", now_ms=0)) for i in incidents}


def plan_member(action: Action, member: BulkMember, reason: str, evidence: str, context: Context) -> Plan:
    """Plan the action for one member, in the version that the preview showed. Raises Refused to skip it."""
    request = ActionRequest(action, Target.INCIDENT, member.id, reason, member.version, evidence=evidence)
    plan = _plan_member(request, context)
    if plan.risk:  # a risk is accepted only for one subject at a time
        raise Refused(plan.risk)
    if plan.warning:  # a preview does not list the other calls that a decision keeps
        raise Refused(f"{plan.warning} Decide this incident on its own.")
    return plan


def _plan_member(request: ActionRequest, context: Context) -> Plan:
    action = request.action
    incident = context.find_incident(request.id)
    if action is Action.ACKNOWLEDGE or not incident.workflow_id:
        return plan_on_incident(request, incident, context)
    decided = Action.RETRY if action in RETRIES else action
    history = context.history_of(incident)
    waiting = require_undecided(incident, request.version, history, context.now_ms).attributes
    if action in RETRIES and (why := find_kind(incident.kind).not_retried_in_bulk):
        raise Refused(why)
    if waiting.get(UNCONFIRMED, decided).replace("_", "-") != decided:
        raise Refused(f"{waiting.get(UNCONFIRMED_BY)} has decided {waiting[UNCONFIRMED]}, which awaits confirmation")
    plan = plan_on_incident(replace(request, action=decided), incident, context)
    if action is not Action.REDRIVE:
        return plan
    redriven = {ACTION: operator_actions.Action.REDRIVE.value}
    return replace(plan, events=tuple(replace(e, attributes={**e.attributes, **redriven}) for e in plan.events))


def awaits_second(action: Action, member: BulkMember, context: Context) -> bool:
    """Return whether the acting operator's decision on a member is in the ledger and needs a second operator."""
    if action is Action.ACKNOWLEDGE or not member.workflow_id:
        return False
    try:
        incident = context.find_incident(member.id)
        waiting = require_undecided(incident, member.version, context.history_of(incident), context.now_ms).attributes
    except Refused:
        return False
    decided = Action.RETRY if action in RETRIES else action
    return waits_for_another(waiting, decided.replace("-", "_"), context.by)


def _select_incidents(action: Action, wanted: BulkFilter, context: Context) -> list[BulkMember]:
    named = IncidentFilter(False, wanted.kind, None, wanted.tool, wanted.lane, wanted.agent)
    ids = None if wanted.incident_ids is None else set(wanted.incident_ids)
    if ids and len(ids) > MEMBERS_MAX:
        raise Refused(f"{len(ids)} incidents are selected, more than {MEMBERS_MAX}")
    found = [
        incident
        for incident in context.state.open_incidents()
        if named.wants(incident)
        and (ids is None or incident.incident_id in ids)
        and _takes(incident, action)
        and (wanted.error or "").casefold() in incident.detail.partition("\n")[0].casefold()
        and (wanted.since_ms is None or incident.opened_at_ms >= wanted.since_ms)
        and (wanted.before_ms is None or incident.opened_at_ms < wanted.before_ms)
    ]
    context.state.prefetch(ledger_keys(action, found) | {incident.workflow_id for incident in found} - {""})
    members = list[BulkMember]()
    counted = set[tuple[str, int, str | None]]()
    for incident in sorted(found, key=lambda incident: (incident.opened_at_ms, incident.incident_id)):
        if wanted.tenant is not None and wanted.tenant != _tenant(
            incident.workflow_id, incident.workflow_offset, context
        ):
            continue
        step = (incident.workflow_id, incident.workflow_offset, incident.step_id)
        money = None if step in counted else _amount(action, incident, context)  # a step may have two incidents
        counted.add(step)
        members.append(
            BulkMember(
                incident.incident_id,
                incident.version,
                incident.workflow_id,
                MemberState.READY,
                kind=incident.kind,
                tool=incident.tool_name,
                amount="" if money is None else f"{money.amount:f}",
                currency="" if money is None else money.currency,
            )
        )
    unmatched = sorted((ids or set()) - {member.id for member in members})
    return members + [_skip_selected(incident_id, action, context) for incident_id in unmatched]


def _skip_selected(incident_id: str, action: Action, context: Context) -> BulkMember:
    """Return a member that says why an incident that was selected by its id is left out."""
    incident = context.state.incident(incident_id)
    if incident is None:
        return BulkMember(incident_id[:100], 0, "", MemberState.SKIPPED, "There is no incident with this id.")
    if incident.state is IncidentState.CLOSED:
        why = "It has been closed since it was selected."
    else:
        why = "It does not match the filter." if _takes(incident, action) else "This action does not apply to it."
    subject = (incident_id, incident.version, incident.workflow_id)
    return BulkMember(*subject, MemberState.SKIPPED, why, incident.kind, incident.tool_name)


def _takes(incident: Incident, action: Action) -> bool:
    """Whether an incident is a candidate. A retry also lists the undos that are withheld or lack information."""
    if action is Action.ACKNOWLEDGE:
        return True
    if action in RETRIES and find_kind(incident.kind).needs_force:
        return True
    if action is Action.REDRIVE:
        return incident.kind in (*ABANDONED_KINDS, UNREADABLE_COMMAND)
    if action is Action.MARK_ABSENT:  # an unreadable record is discarded only one at a time
        return incident.kind == "unknown"
    is_decidable = bool(incident.workflow_id) or incident.kind == BREAKER_OPEN
    is_listed = action is Action.RETRY and incident.kind == "arguments_missing"
    return is_decidable and (is_listed or action in decision_names(incident.kind))


def select_runs(wanted: BulkFilter, context: Context) -> list[tuple[RollbackTarget, str]]:
    """Return the runs that match a filter now, newest first, each with why it is skipped or "". Raises Refused."""
    require_text(agent=wanted.agent, tenant=wanted.tenant)
    if wanted.incident_ids is not None:
        raise Refused("a rollback selects workflows, not incidents")
    if any(value is not None for value in (wanted.kind, wanted.tool, wanted.lane, wanted.error, wanted.before_ms)):
        raise Refused("workflows are selected only by agent, tenant and start time")
    if wanted.agent is None and wanted.since_ms is None and wanted.tenant is None:
        raise Refused("select the workflows to roll back by agent, tenant or start time")
    runs = WorkflowFilter(agent=wanted.agent, open_only=wanted.open_only, started_since_ms=wanted.since_ms)
    statuses = list(context.state.statuses(runs))
    request = OperatorRequest(context.by, "")
    context.state.prefetch({status.workflow_id for status in statuses if runs.wants(status)})
    if wanted.tenant is not None:
        statuses = [
            status
            for status in statuses
            if not runs.wants(status) or _tenant(status.workflow_id, status.workflow_offset, context) == wanted.tenant
        ]
    return [(run, reason_to_skip(run, request)) for run in select_rollback_targets(statuses, runs, request)]


def _tenant(workflow_id: str, started_offset: int, context: Context) -> str | None:
    entries = context.state.entries(workflow_id) if workflow_id else ()
    start = next((entry.event for entry in entries if entry.offset == started_offset), None)
    return start.attributes.get(TENANT) if isinstance(start, WorkflowEvent) else None


def _amount(action: Action, incident: Incident, context: Context) -> Money | None:
    edited = find_edited_step(action, incident, context)
    if edited and (share := find_share(*edited)):
        return share.sent
    money = money_of(incident.attributes)
    if money is None and incident.step_id is not None:  # the stored incidents of 0.2.0 have no amount
        events = (entry.event for entry in reversed(context.state.entries(incident.workflow_id)))
        calls = (event for event in events if isinstance(event, StepEvent) and event.step_id == incident.step_id)
        money = next(filter(None, (money_of(call.attributes) for call in calls)), None)
    return money


def advance_member(action: Action, member: BulkMember, context: Context) -> BulkMember:
    """Return a member whose decision has been written, with its result if there is one."""
    incident = context.state.incident(member.id)
    if action is Action.ACKNOWLEDGE or incident is None:  # a member of 0.4.0's bulk rollbacks is no incident
        return replace(member, state=MemberState.DONE) if member.state is MemberState.WRITTEN else member
    if action in RETRIES and incident.kind == "unknown":
        return _advance_probe(member, incident, context)
    if action in RETRIES and incident.workflow_id:
        return _advance_retry(member, incident, context)
    if incident.state is IncidentState.CLOSED:
        return replace(member, state=MemberState.DONE, note="")
    if incident.version > member.version:
        return replace(member, state=MemberState.FAILED, note=incident.summary)
    return member


def _advance_probe(member: BulkMember, incident: Incident, context: Context) -> BulkMember:
    """Follow the call in the ledger, because its published incident does not show whether a probe is left."""
    history = context.history(incident.workflow_id, incident.workflow_offset)
    workflow = history.workflow
    step = history.step(incident.step_id)
    if workflow is None or step is None:
        return member
    if call_status(step) in (PRESENT, ABSENT):
        return replace(member, state=MemberState.DONE, note="")
    if step.undo is not None and step.undo.state is not UndoState.DEAD:  # for example, an operator has closed it
        return _advance_retry(member, incident, context)
    if (step.step_id, incident.kind, member.version) in index_open_incidents(workflow):  # the retry has not applied
        return member
    contract = workflow.contract_of(step)
    is_marked = step.number in workflow.marked
    stage = next_reconciliation_stage(step, UNKNOWN, contract, marked=is_marked, now_ms=context.now_ms).stage
    if step.undo is None and stage is not ReconciliationStage.INCIDENT:
        return replace(member, state=MemberState.WRITTEN, note="")
    events = (entry.event for entry in reversed(history.entries) if isinstance(entry.event, Resolution))
    answers = (event for event in events if event.step_id == step.step_id and event.probe_number is not None)
    error = next((answer.error for answer in answers), None)
    why = "the probe cannot tell whether the call took effect" if error is None else f"{error.type}: {error.message}"
    return replace(member, state=MemberState.FAILED, note=f"Failed again: {truncate_text(why)}")


def _advance_retry(member: BulkMember, incident: Incident, context: Context) -> BulkMember:
    """Follow the undo itself, because its incident closes as soon as the retry is granted."""
    step = context.history(incident.workflow_id, incident.workflow_offset).step(incident.step_id)
    undo = None if step is None else step.undo
    if undo is None or undo.version == member.version:
        return member
    if undo.state is UndoState.LOSS:
        return replace(member, state=MemberState.FAILED, note=f"Accepted as a loss: {undo.evidence}.")
    if undo.state in CLOSED_UNDO:
        return replace(member, state=MemberState.DONE, note="")
    if undo.state is UndoState.DEAD:
        return replace(member, state=MemberState.FAILED, note=f"Failed again: {undo.failures.last_error}")
    note = (
        f"Attempt {undo.failures.counted} failed and will be repeated: {undo.failures.last_error}"
        if undo.failures.counted
        else ""
    )
    return replace(member, state=MemberState.WRITTEN, note=note)


def with_members(bulk: Bulk, members: Sequence[BulkMember]) -> Bulk:
    """Return the bulk action with these members, and their counts and totals."""
    included = [member for member in members if member.state is not MemberState.SKIPPED]
    return replace(
        bulk,
        members=tuple(members),
        count=len(included),
        totals=_totals(included),
        skipped_totals=_totals(member for member in members if member.state is MemberState.SKIPPED),
        states=dict(Counter(member.state.value for member in members)),
        finished=bool(bulk.run_by) and not any(member.state in _PENDING for member in members),
    )


def _totals(members: Iterable[BulkMember]) -> dict[str, str]:
    given = (pair for member in members for pair in member.amounts.items() or [(member.currency, member.amount)])
    amounts = (Money(Decimal(amount), currency) for currency, amount in given if amount)
    return {total.currency: f"{total.amount:f}" for total in add_money(amounts)}
