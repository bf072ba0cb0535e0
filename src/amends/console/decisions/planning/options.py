"""Lists the actions that an operator can take on a subject, by planning each of them. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import replace

from amends.console.decisions.approvals import parse_approval_request
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionInput, ActionOption, ActionRequest, Target
from amends.console.decisions.planning import workflow_plans
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.consequences import describe_consequence, find_label
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.control_plans import find_pause_version
from amends.console.decisions.planning.dispatch import plan_request
from amends.console.decisions.planning.history import RunHistory
from amends.console.decisions.planning.incident_plans import describe_kept_calls
from amends.console.decisions.planning.plan import NO_EFFECT_SUFFIX, Plan
from amends.console.decisions.planning.second_person import needs_two
from amends.console.decisions.planning.step_plans import STEP_ACTIONS, find_waiting_steps
from amends.console.decisions.retry import find_retryable_incidents
from amends.console.views.undo_arguments import explain_references
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.step import Step
from amends.processors.model.step_queries import undo_arguments_for
from amends.processors.output.summaries import describe_values, find_sent_key, list_lost_values
from amends.processors.steps.undo_attempts import shows_whether_undone
from amends.schemas.commands import Incident, IncidentState
from amends.schemas.facts import Resolution
from amends.schemas.rules import operator_actions
from amends.schemas.rules.incident_decisions import BREAKER_OPEN, decision_names

STEPS_MAX = 20

_ACCEPT_RISK = ActionInput("accept_risk", "I have checked the service, and the undo must run", "checkbox", True)
_ACCEPT_NAME = replace(_ACCEPT_RISK, label="The name is right, although amends has no record of it")
_ACCEPT_MORE = ActionInput("accept_risk", "I accept the risk of an amount above the call's own", "checkbox")
_NO_EFFECT = ActionInput(
    "no_effect", "The service shows that no earlier attempt took effect or still can: send it again", "checkbox"
)
_OTHER_NAMES = ActionInput("other_names", "The undo now takes other argument names", "checkbox")


def list_options(target: Target, subject: str, context: Context) -> list[ActionOption]:
    """Return the actions for a subject, the usual one first, or none if the subject is unknown or closed."""
    try:
        if target is Target.INCIDENT:
            return list(_on_incident(context.find_incident(subject.partition(".")[0]), context))
        if target is Target.WORKFLOW:
            return list(_on_workflow(subject, context))
        if target is Target.DEAD_LETTER:
            row = context.state.dead_letter(subject)
            is_open = row is not None and row.is_open
            return [_offer(ActionRequest(Action.REDRIVE, target, subject), context)] if is_open else []
        is_paused = find_pause_version(operator_actions.Target(target.value, subject), context) % 2
        if target is Target.AGENT:
            return [_offer(ActionRequest(Action.UNBLOCK if is_paused else Action.BLOCK, target, subject), context)]
        return [_offer(ActionRequest(Action.RESUME if is_paused else Action.PAUSE, target, subject), context)]
    except Refused:
        return []


def _on_workflow(workflow_id: str, context: Context) -> Iterator[ActionOption]:
    run = workflow_plans.find_run(workflow_id, context)
    if find_retryable_incidents(context.state.open_incidents(workflow_id), workflow_id):
        option = _offer(ActionRequest(Action.RETRY, Target.WORKFLOW, workflow_id), context)
        yield replace(option, label="Retry abandoned undos")
    yield from _retry_now(workflow_id, run.workflow_offset, None, context)
    yield _offer(ActionRequest(Action.UNDO, Target.WORKFLOW, workflow_id), context)
    for action in STEP_ACTIONS:
        for step in find_waiting_steps(action, context.history(*run.instance))[:STEPS_MAX]:
            option = _offer(ActionRequest(action, Target.WORKFLOW, workflow_id, step_id=step.step_id), context)
            yield replace(option, label=f"{option.label}: {step.tool_name} (call {step.number + 1})")


def _retry_now(workflow_id: str, offset: int, step_id: str | None, context: Context) -> Iterator[ActionOption]:
    for step in workflow_plans.find_steps_in_backoff(context.history(workflow_id, offset), context.now_ms)[:STEPS_MAX]:
        if step_id in (None, step.step_id):
            yield _offer(ActionRequest(Action.RETRY_NOW, Target.WORKFLOW, workflow_id, step_id=step.step_id), context)


def _on_incident(incident: Incident, context: Context) -> Iterator[ActionOption]:
    if incident.state is IncidentState.CLOSED:
        return
    run = (incident.workflow_id, incident.workflow_offset)
    pending = parse_approval_request(incident)
    names = decision_names(incident.kind, holds_back=bool(describe_kept_calls(incident, context)))
    decisions = names if incident.workflow_id or incident.kind == BREAKER_OPEN else ()
    for action, row in ACTIONS.items():
        if not (action in decisions or incident.kind in row.kinds or action is Action.ACKNOWLEDGE):
            continue
        if action is Action.RETRY_NOW:
            yield from _retry_now(*run, incident.step_id, context)
        elif row.on_incident is None:
            yield _offer(ActionRequest(action, Target.WORKFLOW, run[0], version=run[1]), context)
        else:
            version = incident.version if pending is None else pending.approval.version
            request = ActionRequest(action, Target.INCIDENT, incident.incident_id, version=version)
            yield _offer(request, context, incident)


def _offer(request: ActionRequest, context: Context, incident: Incident | None = None) -> ActionOption:
    action = request.action
    row = ACTIONS[request.action]
    option = ActionOption(
        action,
        request.target,
        request.id,
        request.version,
        request.step_id,
        find_label(action, incident.kind if incident else ""),
        describe_consequence(action, incident, context) if incident else "",
        row.role,
        row.inputs,
    )
    arguments = "{}" if action is Action.EDIT_ARGS else None
    accept_risk = action is Action.PRESENT  # its values are yet to be filled in
    try:
        plan = plan_request(replace(request, arguments=arguments, accept_risk=accept_risk), context)
    except Refused as refused:
        why = str(refused).removesuffix(NO_EFFECT_SUFFIX).removesuffix(".")
        is_name = why.startswith(getattr(refused, "first_by", "") or context.by or "\n")
        return replace(option, unavailable=f"{why if is_name else why[0].upper() + why[1:]}.", related=refused.related)
    return replace(
        option,
        version=plan.version,
        consequence=plan.consequence + _describe_second_person(plan, context),
        inputs=(*_undo_inputs(action, plan, context), *option.inputs),
        risk=plan.risk,
    )


def _undo_inputs(action: Action, plan: Plan, context: Context) -> Iterator[ActionInput]:
    history = RunHistory((), ()) if plan.incident is None else context.history_of(plan.incident)
    step = None if plan.incident is None else history.step(plan.incident.step_id)
    if action is Action.EDIT_ARGS:
        arguments = (None if step is None else undo_arguments_for(step)) or b"{}"
        label = _label_arguments(step, history)
        if explain_references(arguments) != arguments:
            label += ' (an "amends" entry refers to a large recorded value, and is not the value)'
        yield ActionInput("arguments", label, "json", True, _editable(arguments))
        yield _OTHER_NAMES
    if action is Action.PRESENT and step is not None and history.workflow is not None:
        yield from _ask_for_lost_values(history.workflow, step)
    if plan.risk:
        yield _ACCEPT_NAME if action in (Action.PAUSE, Action.BLOCK) else _ACCEPT_RISK
    elif action is Action.EDIT_ARGS:
        yield _ACCEPT_MORE
    is_one_retry = isinstance(plan.events[0], Resolution) and plan.events[0].step_id is not None
    if action is Action.RETRY and is_one_retry and step is not None and _may_need_new_key(step, history):
        yield _NO_EFFECT


def _ask_for_lost_values(workflow: Workflow, step: Step) -> Iterator[ActionInput]:
    if lost := list_lost_values(step, workflow.contract_of(step)):
        label = f"What the undo needs from the call's result: {describe_values(lost)}"
        yield ActionInput(
            "arguments", label, "json", step.number in workflow.marked, json.dumps(dict.fromkeys(lost, ""))
        )


def _label_arguments(step: Step | None, history: RunHistory) -> str:
    """Return the label of the form's field, which lists the arguments if there are none to edit."""
    label = "The undo's arguments"
    if step is None or history.workflow is None or undo_arguments_for(step):
        return label
    contract = history.workflow.contract_of(step)
    if contract is None or contract.undo is None:
        return label
    names = ", ".join(f'"{name}" (from {source})' for name, source in contract.undo.arguments.items())
    return f"{label}, as a JSON object: {names}" if names else label


def _may_need_new_key(step: Step, history: RunHistory) -> bool:
    """Whether a retry would keep a key that an attempt of unknown outcome has sent, or might only check."""
    contract = None if history.workflow is None else history.workflow.contract_of(step)
    if step.undo is None or not step.undo.doubt or contract is None:
        return False
    return shows_whether_undone(contract) or bool(find_sent_key(step, contract))


def _describe_second_person(plan: Plan, context: Context) -> str:
    event = plan.events[0]
    if isinstance(event, Resolution) and event.approved_by:
        return f" {event.by} has already decided this, so it takes effect when you confirm."
    return " A second operator must confirm it." if needs_two(plan, context) else ""


def _editable(arguments: bytes) -> str:
    """Return JSON with its invisible characters as JSON escapes, so that a page can show it unchanged."""
    text = arguments.decode(errors="replace")
    return "".join(" " if c in "\t\r\n" else c if c.isprintable() else json.dumps(c)[1:-1] for c in text)
