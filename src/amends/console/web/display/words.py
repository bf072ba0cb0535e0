"""The plain words and colours that pages use for stored names. A tone is a class in the stylesheet."""

from __future__ import annotations

from collections.abc import Mapping

from amends.console.decisions.model import Activity, MemberState, Outcome
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.consequences import find_label
from amends.console.store.rows import CaseMember, WorkflowRow
from amends.console.views.run_detail import StepDetail
from amends.schemas.commands import Phase
from amends.schemas.facts import Origin

Label = tuple[str, str]  # the words and their tone

PHASES: Mapping[str, Label] = {
    Phase.RUNNING: ("Running", "info"),
    Phase.FINISHING: ("Finishing", "info"),
    Phase.SUCCEEDED: ("Succeeded", "good"),
    Phase.TURNED: ("Rolling back", "warn"),
    Phase.COMPENSATED: ("Rolled back", "plain"),
    Phase.CLOSED_WITH_LOSS: ("Closed with a loss", "bad"),
    Phase.NONE: ("Start not recorded", "plain"),
}
CALLS: Mapping[str, Label] = {
    "present": ("Took effect", "plain"),  # not green, because the effect may be waiting for its undo
    "open": ("In progress", "info"),
    "unknown": ("Outcome unknown", "warn"),
    "absent": ("Had no effect", "plain"),
    "requested": ("Awaiting approval", "warn"),
}
OUTCOME_TONES = {"undone": "good", "being undone": "warn", "waits for an operator": "bad", "unknown": "warn"}
EFFECTS: Mapping[str, str] = {
    "none": "read-only",
    "reversible": "can be undone without a trace",
    "compensable": "can be undone by a second call",
    "unclassified": "no undo is declared",
}
CASE_CALLS: Mapping[str, Label] = {
    "at_risk": ("At risk", "warn"),
    "lost": ("Kept by an operator", "warn"),
    "in_effect": ("In effect", "plain"),
    "undone": ("Undone", "good"),
}
AUDIT_OUTCOMES: Mapping[str, Label] = {
    "applied": ("Applied", "good"),
    "unconfirmed": ("Needed a second person", "warn"),
    "ignored": ("Had no effect", "plain"),
    "rejected": ("No valid signature", "bad"),
    "unverified": ("No valid signature, effect unknown", "bad"),
}
ACTIVITY_OUTCOMES: Mapping[str, Label] = {
    Activity.REFUSED_LOGIN: ("Refused", "bad"),
    Activity.REQUEST_REWIND: AUDIT_OUTCOMES["unconfirmed"],
}
"""The actions whose result the stored outcome would misstate."""
MEMBERS: Mapping[str, Label] = {
    MemberState.READY: ("Included", "info"),
    MemberState.SKIPPED: ("Skipped", "warn"),
    MemberState.NOT_WRITTEN: ("Not sent", "bad"),
    MemberState.MAYBE_WRITTEN: ("Not confirmed", "warn"),
    MemberState.NEEDS_SECOND: ("Needs a second person", "warn"),
    MemberState.WRITTEN: ("In progress", "info"),
    MemberState.DONE: ("Done", "good"),
    MemberState.FAILED: ("Failed again", "bad"),
}
OUTCOMES: Mapping[Outcome, Label] = {
    Outcome.WRITTEN: ("Decision recorded.", "info"),  # what it has started may still fail
    Outcome.NEEDS_SECOND: ("A second person must confirm.", "warn"),
    Outcome.CONFLICT: ("This press changed nothing.", "warn"),
    Outcome.MAYBE_WRITTEN: ("Not confirmed.", "warn"),
}
DESTRUCTIVE = frozenset(action for action, row in ACTIONS.items() if row.is_destructive)
ERRORS: Mapping[int, str] = {
    400: "The console could not use this request",
    401: "You are not logged in",
    403: "This is not allowed",
    404: "Nothing was found here",
    422: "The console could not use this request",
    429: "Too many requests",
    500: "The console failed",
    503: "The console cannot do this now",
}

UNDOS: Mapping[str, Label] = {
    "due": ("Waiting to run", "warn"),
    "backoff": ("Waiting to retry", "warn"),
    "open": ("Running", "info"),
    "dead": ("Needs a decision", "bad"),
    "undone": ("Undone", "good"),
    "reconciling": ("Checking the call", "warn"),
    "nothing": ("Nothing to undo", "plain"),
    "loss": ("Kept by an operator", "warn"),
}
_EVENT_TONES = {
    "succeeded": "good",
    "undone": "good",
    "failed": "bad",
    "unknown": "warn",
    "rollback_requested": "warn",
}


def label(labels: Mapping[str, Label], name: str) -> Label:
    """Return the label of a stored name. A name from a newer release is shown as it is."""
    return labels.get(name) or (spell(name), "plain")


def spell(name: str) -> str:
    """Spell an identifier such as `accept_loss` as words."""
    return name.replace("_", " ").replace("-", " ").capitalize()


def label_action(name: str, kind: str = "") -> str | None:
    """Return the words on the button of the action that the CLI calls `name`, or None if there is no such action."""
    return next((find_label(action, kind) for action in ACTIONS if action == name.replace("_", "-")), None)


def label_phase(run: WorkflowRow | CaseMember) -> Label:
    """Return the state of a run. The phase RUNNING also covers runs in which no agent is at work."""
    if run.phase is Phase.RUNNING and run.is_vacant:
        return ("Awaiting an agent", "warn")
    if run.phase is Phase.RUNNING and run.is_paused:
        return ("Paused", "warn")
    if run.phase in (Phase.FINISHING, Phase.SUCCEEDED) and isinstance(run, WorkflowRow) and run.is_interrupted:
        return ("Interrupted", "warn")
    return label(PHASES, run.phase)


def label_member(member: CaseMember) -> Label:
    """Return the state of a workflow in a case."""
    return UNDOS["dead"] if member.incidents_open else label_phase(member)


def label_undo(step: StepDetail) -> Label | None:
    """Return the state of a step's undo, or None if no rollback includes the step."""
    if step.origin == Origin.EXISTED:
        return ("Already existed: nothing to undo", "plain") if step.marked else None
    if step.waits_behind:
        return ("Waiting for a decision", "warn")
    if step.undo_state == "due" and step.next_retry_at_ms:
        return UNDOS["backoff"]
    if step.undo_state == "undone" and step.later_update:
        return ("Undone, needs a check", "bad")
    if step.undo_state == "undone" and step.share:
        return ("Undone with changes", "warn")
    if step.undo_state == "nothing" and step.later_update:
        return ("Unchanged, needs a check", "bad")
    if step.undo_state:
        return label(UNDOS, step.undo_state)
    if not step.marked:
        return None
    return ("Not undone yet", "warn") if step.outstanding else UNDOS["nothing"]


def event_tone(kind: str, status: str) -> str:
    """Return the tone of a timeline event or an attempt."""
    return {"decision": "info", "timeout": "warn", "unreadable": "bad"}.get(kind) or _EVENT_TONES.get(status, "plain")
