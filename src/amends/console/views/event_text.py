"""Describes a ledger event in one line. Attempts are shown from 1, although the ledger counts from 0. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import assert_never

from amends.console.views.undo_arguments import explain_references
from amends.processors.model.state.base import truncate_text
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.decisions import ACCEPTED_RISK
from amends.schemas.attributes.jobs import CHOICE, CHOSEN
from amends.schemas.attributes.lanes import UNSERVED, WITHDRAWN
from amends.schemas.attributes.undo_requests import FINDING, UNDO_REQUEST
from amends.schemas.attributes.undos import REPORTED_DONE
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.facts import (
    Decision,
    Failure,
    LedgerEvent,
    Origin,
    Party,
    Resolution,
    Snapshot,
    StepEvent,
    StepStatus,
    Timeout,
    TimeoutKind,
    UndoEvent,
    UndoStatus,
    WorkflowEvent,
    WorkflowStatus,
)
from amends.schemas.inputs.durations import spell_duration
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.approvals import is_withdrawal
from amends.schemas.rules.incident_decisions import decision_word, is_probe_request
from amends.schemas.rules.lookups import parse_lookup
from amends.schemas.rules.operator_actions import Action, action_of
from amends.schemas.rules.record_names import declared_ids
from amends.schemas.rules.threads import parse_report
from amends.schemas.rules.undo_requests import ASK, CONFIRM, INTEND, WITHDRAW

CHOICE_CHARACTERS_MAX = 500

_STEP = {
    StepStatus.REQUESTED: "asked for approval",
    StepStatus.STARTED: "started",
    StepStatus.SUCCEEDED: "succeeded",
    StepStatus.FAILED: "failed with no effect",
    StepStatus.UNKNOWN: "ended with an unknown outcome",
    StepStatus.NOT_EXECUTED: "was not executed",
    StepStatus.HEARTBEAT: "is still running",
}
_ORIGIN = {
    Origin.EXISTED: ", and found its effect already there",
    Origin.UNCLEAR: ", but another caller may have made its effect",
}
_UNDO = {
    UndoStatus.STARTED: "started",
    UndoStatus.UNDONE: "undone",
    UndoStatus.NOTHING_TO_UNDO: "nothing to undo",
    UndoStatus.FAILED: "failed",
    UndoStatus.UNKNOWN: "outcome unknown",
    UndoStatus.RELEASED: "released without running",
    UndoStatus.DEFERRED: "deferred",
}
_WORKFLOW = {
    WorkflowStatus.STARTED: "workflow started",
    WorkflowStatus.HEARTBEAT: "agent heartbeat",
    WorkflowStatus.SAVEPOINT: "savepoint",
    WorkflowStatus.SUCCEEDED: "agent reported success",
    WorkflowStatus.FAILED: "agent reported failure",
    WorkflowStatus.CHILD_STARTED: "child workflow started",
    WorkflowStatus.ROLLBACK_REQUESTED: "rollback requested",
    WorkflowStatus.CHILD_CLOSED: "child workflow replied",
}
_UNDO_REQUEST = {
    ASK: "undo asks whether the agent is alive",
    INTEND: "undo announced",
    WITHDRAW: "undo withdrawn by a new message",
    CONFIRM: "undo requested",
}
CLOSED_AS = {
    "": "",
    "RUNNING": "destroyed data that cannot be restored",
    "FINISHING": "reported success",
    "COMPENSATED": "undone",
    "CLOSED_WITH_LOSS": "closed with a loss",
    "TURNED": "remaining steps are waiting for an operator",
}
_TIMEOUT = {
    TimeoutKind.HEARTBEAT: "the agent's heartbeat lease expired",
    TimeoutKind.DEADLINE: "the workflow missed its deadline",
    TimeoutKind.STEP: "the call's lease expired",
    TimeoutKind.UNDO: "the undo's lease expired",
    TimeoutKind.RECONCILIATION: "outcome still unknown; no probe or re-send is left to try",
    TimeoutKind.WINDOW: "the undo window closes soon or has closed",
}
_DECISION: Mapping[str, str] = {
    Decision.PRESENT: "the call took effect",
    Decision.ABSENT: "the call had no effect",
    Decision.UNKNOWN: "outcome still unknown",
    Decision.RETRY: "retry the undo",
    Decision.MARK_UNDONE: "marked as undone",
    "accept_harmless": "left in effect as a call that destroyed no data",
    Decision.MARK_ABSENT: "the call had no effect",
    Decision.ACCEPT_LOSS: "loss accepted",
    Decision.APPROVE: "call approved",
    Decision.REJECT: "call rejected",
    Decision.EDIT_ARGS: "retry the undo with new arguments",
    Decision.REPLAY_PLAN: "retry all listed undos",
}
_ACTION: Mapping[str, str] = {Action.RETRY_NOW: "retry the undo now", Action.REDRIVE: "redrive the dead letter"}


def describe_ledger_event(event: LedgerEvent, tools: Mapping[str, str]) -> tuple[str, str]:
    """Return an event's writer and its description. `tools` maps step ids to display names."""
    match event:
        case StepEvent():
            return _writer(event.writer, event.agent_id), _step(event, tools)
        case WorkflowEvent():
            return _writer(event.writer, event.by or event.agent_id), _workflow(event)
        case UndoEvent():
            tool = tools.get(event.step_id) or event.tool_name or event.step_id[:8]
            return "compensator", f"undo of {tool}: {_undo(event)}"
        case Resolution():
            subject = f"{tools.get(event.step_id, event.step_id[:8])}: " if event.step_id else ""
            confirms = f" (confirms the decision of {event.by})" if event.approved_by else ""
            return _writer(event.writer, event.approved_by or event.by), subject + _resolution(event) + confirms
        case Timeout() if UNSERVED in event.attributes:
            return "processor", f"no compensator of lane {event.attributes[UNSERVED]} has picked up a command"
        case Timeout() if WITHDRAWN in event.attributes:
            return "processor", "queued undo withdrawn, because its tool or lane is paused"
        case Timeout():
            subject = f"{tools.get(event.step_id, event.step_id[:8])}: " if event.step_id else ""
            return "processor", f"timeout proposed: {subject}{_TIMEOUT[event.kind]}"
        case Snapshot() if lookup := parse_lookup(event):
            return "reader", "lookup of a thread" if lookup.thread else f"lookup of workflow {lookup.workflow_id!r}"
        case Snapshot() if report := parse_report(event, 0):
            return "processor", f"status of workflow {report[1].workflow_id!r} reported to its thread"
        case Snapshot():
            return "processor", "state snapshot written"
        case _:
            assert_never(event)


def classify_event(event: LedgerEvent | None) -> tuple[str, str]:
    """Return an event's kind and its status, as single words in lower case. None is an unreadable record."""
    match event:
        case StepEvent():
            return "call", event.status.lower()
        case WorkflowEvent():
            return "workflow", event.status.lower()
        case UndoEvent():
            return "undo", event.status.lower()
        case Resolution():
            return "decision", str(action_of(event) or decision_word(event))
        case Timeout():
            return "timeout", next(
                (name for name in (UNSERVED, WITHDRAWN) if name in event.attributes), event.kind.value
            )
        case _:
            return "unreadable" if event is None else "snapshot", ""


def _writer(party: Party, name: str) -> str:
    has_role = party is Party.PARENT and name  # a parent signs as "its parent order-7"
    return name if has_role else f"{party.value} {name}".strip()


def _step(event: StepEvent, tools: Mapping[str, str]) -> str:
    is_withdrawn = event.approval is not None and is_withdrawal(event.approval)
    what = "was declined, so its approval request is withdrawn" if is_withdrawn else _STEP[event.status]
    line = f"{tools.get(event.step_id, event.tool_name)} {what}"
    line += _ORIGIN.get(event.origin, "")
    if ids := declared_ids(event.external_resource_ids):
        line += " (" + ", ".join(f"{name}={value}" for name, value in ids.items()) + ")"
    return line + _because(event.error)


def _undo(event: UndoEvent) -> str:
    line = _UNDO[event.status]
    if event.status is UndoStatus.STARTED:
        if REPORTED_DONE in event.attributes:
            return "reported success, which is checked next"
        line += f", attempt {event.attempt + 1}" + (f", key version {event.generation}" if event.generation > 0 else "")
    if event.status is UndoStatus.FAILED:
        line += ", retryable" if event.retryable else " permanently"
    if event.verified:
        line += ", verified"
    return line + (f" ({event.evidence})" if event.evidence else "") + _because(event.error)


def _workflow(event: WorkflowEvent) -> str:
    if PAUSED in event.attributes:
        return f"paused for up to {spell_duration(event.lease_ms or 0)}: {event.attributes[PAUSED]}"
    if CHOICE in event.attributes:
        chosen = event.attributes.get(CHOSEN, "")
        ellipsis = "…" if len(chosen) > CHOICE_CHARACTERS_MAX else ""
        return f"chose {event.attributes[CHOICE]!r}: {chosen[:CHOICE_CHARACTERS_MAX]}{ellipsis}"
    line = _UNDO_REQUEST.get(event.attributes.get(UNDO_REQUEST, ""), _WORKFLOW[event.status])
    if abandoned := steps_in(event.attributes, ABANDONED):
        noun = "step" if len(abandoned) == 1 else "steps"
        line += f", without the abandoned {noun} {', '.join(step_id[:8] for step_id in abandoned)}"
    if event.savepoint is not None:
        line += f" {event.savepoint!r}"
    if event.child_workflow_id is not None:
        closed_as = event.closed_as or ""
        line += f" ({event.child_workflow_id})" + (f": {CLOSED_AS.get(closed_as, closed_as)}" if closed_as else "")
    elif event.parent_workflow_id and event.status is WorkflowStatus.STARTED:
        line += f", as a child of {event.parent_workflow_id}"
    return line + (f": {event.reason}" if event.reason else "") + _because(event.error)


def _resolution(event: Resolution) -> str:
    if FINDING in event.attributes:
        return f"dry check: {event.attributes[FINDING]}"
    action = action_of(event)
    name = decision_word(event) if action is None else action
    line = _DECISION.get(name) or _ACTION.get(name) or name.replace("_", " ")
    if is_probe_request(event):
        line = "ask the probe again"
    if event.decision is Decision.EDIT_ARGS and event.undo_arguments:
        line += f" {truncate_text(explain_references(event.undo_arguments).decode(errors='replace'))}"
    for text in (event.evidence, event.reason):
        line += f" ({text})" if text else ""
    return line + (", accepting the risk" if ACCEPTED_RISK in event.attributes else "") + _because(event.error)


def _because(error: Failure | None) -> str:
    return "" if error is None else f": {error.type}: {error.message}"
