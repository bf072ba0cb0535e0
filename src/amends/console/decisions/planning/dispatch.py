"""Validates a request, finds its subject and hands it to the action's planner. No I/O."""

from __future__ import annotations

from dataclasses import replace

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.consequences import describe_consequence
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.plan import Plan
from amends.console.decisions.planning.second_person import require_person
from amends.schemas.attributes.decisions import ACCEPTED_RISK, ACCEPTED_RISK_KINDS
from amends.schemas.commands import Incident
from amends.schemas.payload.codec import RESULT_BYTES_MAX

TEXT_CHARACTERS_MAX = 10_000
RISK_CHARACTERS_MAX = 1_000


def require_text(characters_max: int = TEXT_CHARACTERS_MAX, /, **texts: str | None) -> None:
    """Raise Refused for a text that is too long for the ledger, or is not valid Unicode."""
    for name, text in texts.items():
        if text is not None and len(text) > characters_max:
            raise Refused(f"the {name} has {len(text)} characters, more than {characters_max}")
        try:
            (text or "").encode()
        except UnicodeEncodeError:
            raise Refused(f"the {name} is not valid Unicode") from None


def require_author(action: Action, by: str, reason: str) -> None:
    """Raise Refused unless the ledger can record who acted and why."""
    require_text(name=by, reason=reason)
    if not by.strip():
        raise Refused("the operator's name is empty")
    if not reason.strip() and action is not Action.ACKNOWLEDGE:
        raise Refused("the reason is empty: give a reason to record in the ledger")


def plan_request(request: ActionRequest, context: Context) -> Plan:
    """Return the plan for a request. Raises Refused."""
    require_text(id=request.id, evidence=request.evidence, savepoint=request.savepoint)
    require_text(RESULT_BYTES_MAX, arguments=request.arguments)
    if request.target is Target.INCIDENT:
        return plan_on_incident(request, context.find_incident(request.id.partition(".")[0]), context)
    planner = ACTIONS[request.action].on.get(request.target)
    if planner is None:
        raise Refused(f"{request.action} does not apply to a {request.target}")
    plan = planner(request, context)
    return _complete(plan, request, plan.incident, context)


def plan_on_incident(request: ActionRequest, incident: Incident, context: Context) -> Plan:
    """Return the plan for a request whose incident has been looked up. Raises Refused."""
    row = ACTIONS[request.action]
    if row.on_incident is None or (row.kinds and incident.kind not in row.kinds):
        raise Refused(f"{request.action} does not apply to an incident of kind {incident.kind!r}")
    return _complete(row.on_incident(request, incident, context), request, incident, context)


def _complete(plan: Plan, request: ActionRequest, incident: Incident | None, context: Context) -> Plan:
    if not plan.consequence and incident is not None:
        plan = replace(
            plan, consequence=f"{describe_consequence(request.action, incident, context)} {plan.warning}".strip()
        )
    elif plan.step is not None:
        consequence = ACTIONS[request.action].consequence.format(call=plan.step.tool_name)
        plan = replace(plan, consequence=f"{consequence} {plan.warning}".strip())
    if plan.risk and request.accept_risk:
        accepted = {
            ACCEPTED_RISK: plan.risk[:RISK_CHARACTERS_MAX],
            ACCEPTED_RISK_KINDS: ",".join(sorted(plan.risk_kinds)),
        }
        plan = replace(plan, events=tuple(replace(e, attributes={**e.attributes, **accepted}) for e in plan.events))
    return require_person(plan, context)
