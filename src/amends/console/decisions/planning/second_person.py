"""Decides whether a planned decision needs two operators, and keeps an API token from being one of them. No I/O."""

from __future__ import annotations

from amends.console.decisions.approvals import parse_approval_request
from amends.console.decisions.incidents import Refused
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.plan import Plan
from amends.processors.model.policy import policy_of
from amends.processors.transitions.two_person_rule import affects_guarded_undo
from amends.schemas.commands import Incident
from amends.schemas.facts import Decision, Resolution
from amends.schemas.rules.incident_decisions import counts_as, is_same_person
from amends.schemas.rules.operator_actions import Action, action_of

TOKEN_PREFIX = "token:"  # noqa: S105 - how the name of an API token begins
NOT_A_PERSON = (
    "You are using a token, and a token is not a person. Two people must each log in under their own name, "
    "with single sign-on or through a proxy."
)


def needs_two(plan: Plan, context: Context) -> bool:
    """Return whether the two-person rule of the workflow's policy or the tool's contract applies to a plan."""
    event = plan.events[0]
    if not isinstance(event, Resolution) or not event.workflow_id:
        return False
    if action_of(event) in (Action.RETRY_NOW, Action.ACKNOWLEDGE):
        return False
    history = context.history(plan.history_id, plan.workflow_offset)
    if event.approved_by or history.workflow is None:
        return bool(event.approved_by)
    if affects_guarded_undo(history.workflow, event):
        return True
    decisions: set[str] = set(policy_of(history.workflow.header).second_person)
    for step_id in [shown.step_id for shown in event.shown] or [event.step_id or ""]:
        if (step := history.step(step_id)) and (contract := history.workflow.contract_of(step)):
            decisions.update(contract.second_person)
    return not decisions.isdisjoint({Decision.RETRY} if event.decision is Decision.REPLAY_PLAN else counts_as(event))


def require_person(plan: Plan, context: Context) -> Plan:
    """Return the plan. Raises Refused if it would let one person with a login and a token count as two."""
    if context.by.startswith(TOKEN_PREFIX) and needs_two(plan, context):
        raise Refused(f"This decision needs two people. {NOT_A_PERSON}")
    return plan


def require_other_than_requester(incident: Incident, by: str) -> None:
    """Raise Refused if an API token has the name of the user who requested the approval."""
    pending = parse_approval_request(incident)
    name = by.removeprefix(TOKEN_PREFIX)
    askers = () if pending is None else (pending.approval.requested_by, pending.approval.agent_id)
    if name != by and any(is_same_person(name, asker) for asker in askers):
        raise Refused(f"{name} requested this call and cannot approve it")
