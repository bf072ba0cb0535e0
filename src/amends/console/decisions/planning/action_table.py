"""The table of operator actions. No I/O.

The pages, the API and the CLI take an action's label, role, form and planner from its row. To add an action, give it a
name in `Action`, a row here, and a planner that validates a request and builds its ledger events.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import NamedTuple

from amends.console.decisions.model import Action, ActionInput, ActionRequest, Target
from amends.console.decisions.planning import control_plans, incident_plans, step_plans, workflow_plans
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.plan import Plan
from amends.schemas.commands import Incident
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import BLOCKED_KIND, BREAKER_OPEN, PAUSED_KIND, UNREADABLE_COMMAND

Planner = Callable[[ActionRequest, Context], Plan]
IncidentPlanner = Callable[[ActionRequest, Incident, Context], Plan]

_REASON = ActionInput("reason", "Reason", required=True)
_WITH_EVIDENCE = (_REASON, ActionInput("evidence", "Evidence, such as an id or a link"))


class Wording(NamedTuple):
    """What an action does on one kind of incident and, if that differs too, what it is called there."""

    consequence: str
    label: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ActionRow:
    """One action.

    Attributes:
        consequence: What it does to an incident's `{call}` or `{lane}`. A planner may give its own text instead.
        for_kind: Other wording for some kinds of incident.
        on_notice: Its consequence on an incident that blocks nothing.
        in_bulk: Its consequence as a bulk action, or "" if it cannot be one.
        on_incident: Its planner for an incident.
        on: Its planners for other targets.
        kinds: The kinds of incident that offer it. The table of incident kinds says which ones offer a decision.
    """

    label: str
    role: str = "operator"
    consequence: str = ""
    for_kind: Mapping[str, Wording] = field(default_factory=dict)
    on_notice: str = ""
    in_bulk: str = ""
    inputs: tuple[ActionInput, ...] = (_REASON,)
    is_destructive: bool = False
    on_incident: IncidentPlanner | None = None
    on: Mapping[Target, Planner] = field(default_factory=dict)
    kinds: tuple[str, ...] = ()


_RETRIES = "Runs the undo of {call} again. If it keeps failing, this incident reopens."
_RETRIES_BY_KIND = {
    BREAKER_OPEN: Wording(
        "Sends one waiting undo of {call} now, as a trial. If it succeeds, the others follow.", "Try the tool now"
    ),
    "changed_since": Wording(
        "Checks the data again, and runs the undo only if nothing else has changed or used what {call} wrote."
    ),
    "window_closed": Wording(
        "Sends the undo of {call} although its time has ended. The service may reject it, or charge a fee."
    ),
    "unknown": Wording("Asks the probe of {call} again. This incident stays open until it answers.", "Look again"),
    "child_waits": Wording("Asks the child workflow again to roll back. Its incidents still need decisions."),
}
_ON_TOOL_OR_LANE = {Target.TOOL: control_plans.plan_pause, Target.LANE: control_plans.plan_pause}
_ON_WAITING_STEP = {Target.WORKFLOW: step_plans.plan_step_decision}
_ON_AGENT = {Target.AGENT: control_plans.plan_pause}

_ROWS = {
    Action.APPROVE: ActionRow(
        label="Approve",
        role="approver",
        consequence="Lets the agent call {call} once, with exactly the arguments shown.",
        inputs=(_REASON, ActionInput("valid_for_ms", "Time to start the call", "duration", value="1h")),
        on_incident=incident_plans.plan_approval,
        kinds=(APPROVAL_INCIDENT,),
    ),
    Action.REJECT: ActionRow(
        label="Reject",
        role="approver",
        consequence="Forbids {call} with these arguments in this workflow. The agent is told your reason.",
        is_destructive=True,
        on_incident=incident_plans.plan_approval,
        kinds=(APPROVAL_INCIDENT,),
    ),
    Action.RETRY_NOW: ActionRow(
        label="Retry now", on={Target.WORKFLOW: workflow_plans.plan_retry_now}, kinds=("window_closing",)
    ),
    Action.RETRY: ActionRow(
        label="Retry",
        consequence=_RETRIES,
        for_kind=_RETRIES_BY_KIND,
        in_bulk="Runs each of these undos or probes again, and has circuit breakers try their tools at once. Undos "
        "that could happen twice are skipped and listed.",
        on_incident=incident_plans.plan_decision,
        on={Target.WORKFLOW: workflow_plans.plan_workflow_retry},
    ),
    Action.REDRIVE: ActionRow(
        label="Redrive",
        consequence=_RETRIES,
        for_kind={
            **_RETRIES_BY_KIND,
            UNREADABLE_COMMAND: Wording(
                "Has the processors send fresh commands for every undo that still waits in the lane {lane}. The "
                "unreadable record is not sent again, and nothing is undone twice."
            ),
        },
        in_bulk="Runs the undo of each of these dead letters again. Undos that could happen twice are skipped and "
        "listed.",
        on_incident=control_plans.plan_lane_redrive,
        on={Target.DEAD_LETTER: incident_plans.plan_redrive},
        kinds=(UNREADABLE_COMMAND,),
    ),
    Action.EDIT_ARGS: ActionRow(
        label="Edit arguments and retry",
        consequence="Runs the undo of {tool} with the arguments that you give, under a new idempotency key.",
        on_incident=incident_plans.plan_edit,
    ),
    Action.PRESENT: ActionRow(
        label="It took effect",
        consequence="Records that {call} took effect. If its workflow is being rolled back, amends then undoes it.",
        inputs=_WITH_EVIDENCE,
        on_incident=incident_plans.plan_present,
    ),
    Action.MARK_ABSENT: ActionRow(
        label="It had no effect",
        consequence="Records that {call} had no effect, so amends will not undo it. If that is wrong, the effect "
        "stays.",
        for_kind={
            "unreadable": Wording(
                "Discards the unreadable record. If it described a call, amends will never undo that call.",
                "Discard the record",
            )
        },
        in_bulk="Records that none of these calls had an effect, so amends will not undo them. Where that is wrong, "
        "the effect stays. A request that got no answer can still land for ten minutes.",
        inputs=_WITH_EVIDENCE,
        on_incident=incident_plans.plan_decision,
        on=_ON_WAITING_STEP,
    ),
    Action.MARK_UNDONE: ActionRow(
        label="Mark as undone",
        consequence="Records that {call} has already been reverted. amends sends nothing and will not try again.",
        on_notice="Closes the incident and records that you repaired the problem. Nothing is sent or undone.",
        in_bulk="Records that each of these calls has already been reverted. amends sends nothing and will not try "
        "again.",
        inputs=_WITH_EVIDENCE,
        on_incident=incident_plans.plan_decision,
        on=_ON_WAITING_STEP,
    ),
    Action.ACCEPT_HARMLESS: ActionRow(
        label="It destroyed nothing",
        consequence="Leaves {call} in effect, and runs the undos that it holds back. If it did destroy data, they may "
        "delete the last copy.",
        in_bulk="Leaves each of these calls in effect, and runs the undos that they hold back. If a call did destroy "
        "data, those undos may delete the last copy.",
        is_destructive=True,
        on_incident=incident_plans.plan_harmless_loss,
    ),
    Action.ACCEPT_LOSS: ActionRow(
        label="Accept the loss",
        consequence="Leaves {call} in effect permanently. amends will not undo it, and records the loss under your "
        "name.",
        for_kind={
            "changed_since": Wording(
                "Keeps the data as it is now. amends will not undo {call}. A queued job is then never run again; "
                'to allow its retry, choose "Mark as undone".',
                "Keep the newer value",
            ),
            "irreversible": Wording("Records under your name that {call} stays in effect.", "Leave it in effect"),
        },
        on_notice="Closes the incident and leaves things as they are. Nothing is sent or undone.",
        in_bulk="Leaves each of these calls in effect permanently, and records the loss under your name.",
        is_destructive=True,
        on_incident=incident_plans.plan_decision,
        on=_ON_WAITING_STEP,
    ),
    Action.UNDO_ANYWAY: ActionRow(
        label="Undo anyway",
        consequence="Runs the undo of {call}, although amends withheld it. This cannot be taken back.",
        for_kind={
            "changed_since": Wording(
                "Runs the undo of {call}, despite the change. The undo of a create deletes the object, even if it is "
                "someone else's. A restore overwrites only the value that was last read: if the data has changed "
                "again, this incident reopens."
            )
        },
        is_destructive=True,
        on_incident=incident_plans.plan_forced_undo,
    ),
    Action.PAUSE: ActionRow(label="Pause undos", on=_ON_TOOL_OR_LANE),
    Action.RESUME: ActionRow(
        label="Resume undos", on_incident=control_plans.plan_resume, on=_ON_TOOL_OR_LANE, kinds=(PAUSED_KIND,)
    ),
    Action.BLOCK: ActionRow(label="Block the agent", on=_ON_AGENT),
    Action.UNBLOCK: ActionRow(
        label="Unblock the agent", on_incident=control_plans.plan_resume, on=_ON_AGENT, kinds=(BLOCKED_KIND,)
    ),
    Action.UNDO: ActionRow(
        label="Roll back",
        in_bulk="Stops each of these workflows and undoes its calls, even if it has succeeded. This cannot be taken "
        "back.",
        inputs=(_REASON, ActionInput("savepoint", "Only back to this savepoint")),
        is_destructive=True,
        on={Target.WORKFLOW: workflow_plans.plan_rollback},
        kinds=("agent_failed", "agent_silent", "deadline_passed", "unfinished", "failed_after_success", "shared_work"),
    ),
    Action.ACKNOWLEDGE: ActionRow(
        label="Acknowledge",
        consequence="Tells the others that you are on it, and stops the page from escalating. The incident stays open.",
        in_bulk="Stops the pages for these incidents from escalating. The incidents stay open.",
        for_kind={
            "child_waits": Wording(
                "Tells the others that you are on it. To stop the child's page from escalating, acknowledge the "
                "child's incident."
            )
        },
        inputs=(ActionInput("reason", "Note"),),
        on_incident=control_plans.plan_acknowledgement,
    ),
}

ACTIONS: Mapping[Action, ActionRow] = MappingProxyType(_ROWS)
"""Every action, in the order in which an incident offers them."""

BULK_ACTIONS = tuple(action for action, row in ACTIONS.items() if row.in_bulk)
