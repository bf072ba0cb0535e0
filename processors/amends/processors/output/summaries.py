"""Build the texts that operators and agents read: workflow reports and incident details."""

from __future__ import annotations

from amends.processors.aggregate.abandoned_steps import is_abandoned
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state import (
    ABSENT,
    CLOSED_UNDO,
    PRESENT,
    UNDO_DUE,
    CallStatus,
    Header,
    Step,
    StoredIncident,
    UndoState,
)
from amends.processors.model.step_queries import call_status, is_marked, outstanding_status
from amends.schemas.commands import Phase
from amends.schemas.facts import Decision
from amends.schemas.keys import undo_key
from amends.schemas.rules.incident_decisions import command_for, decisions_for
from amends.schemas.text import escape_line

LINES_MAX = 40

_TODO: dict[str, str] = {
    "undo_failed": "look up the undo's key at the service; then retry (which resets the retry limits), mark undone "
    "with evidence, or accept the loss",
    "changed_since": "check the current value and who wrote it. To keep it, accept the loss. To get the old value "
    "back, restore it by hand and mark it undone, or retry once the value is again what the call wrote",
    "unknown": "check at the service whether the call took effect; then mark it present or absent, or accept the loss",
    "irreversible": "correct the effect by hand and mark it undone, or accept the loss",
    "unclassified": "declare the tool's effect class and undo; undo this call by hand and mark it undone, or accept "
    "the loss",
    "no_undo": "declare an undo for the tool; undo this call by hand and mark it undone, or accept the loss",
    "window_closed": "undo it by hand and mark it undone, or accept the loss; retry if the service still allows it",
    "window_closing": "find out what its undo is waiting for, or undo it by hand in time and mark it undone",
    "arguments_missing": "find the output at the service, undo the call by hand and mark it undone, or accept the loss",
    "contradiction": "check the service: one call or undo has two conflicting outcomes, and amends treats it as done",
    "abandoned_call": "check the call's effect at the service; then undo it by hand and mark it undone, or accept the "
    "loss to keep it",
    "duplicate_effect": "undo one of the two calls by hand and mark it undone, or accept the loss to keep both",
    "effect_after_success": "find out whether the call took effect, and decide whether to keep it: it started after "
    "success was confirmed",
    "failed_after_success": "request a rollback if it should be undone: it had succeeded, so nothing was undone",
    "approval": "review the agent's request; then approve it for a limited time, or reject it",
    "not_approved": "review the call, which had no valid approval; then correct its effect by hand or keep it",
    "unreadable": "upgrade the processors and write the record to the ledger again, or discard it with mark-absent",
    "start_gone": "check the external systems for its effects: it ran for longer than the ledger's retention",
    "policy_unreadable": "upgrade the processors to the agents' version; until then the default policy applies",
    "agent_failed": "review the agent's error; then have an agent resume the workflow, or request a rollback",
    "agent_silent": "check the agent's process; then have an agent resume the workflow, or request a rollback",
    "deadline_passed": "let it keep running, or request a rollback",
    "unfinished": "have an agent resume it again, finish the remaining steps by hand, or request a rollback",
    "savepoint_unknown": "request the rollback again, to an existing savepoint or for the whole workflow",
    "child_waits": "resolve the child workflow's incidents, which also closes this one; or accept the loss here",
    "child_gone": "find out what the child workflow did and correct it by hand: the ledger's retention was too short",
    "stray": "find out who wrote it: it belongs to no known workflow",
    "poisoned": "report this as a bug in amends; the record is in the dead-letter topic",
    "lane_missing": "create the topics of this lane and start a compensator for it, or correct the tool's lane",
}
_RETRY_CHANGES_KEY = "No attempt took effect, so a retry takes a new key."
_RETRY_KEEPS_KEY = (
    "An attempt may have taken effect, so a retry keeps this key. If the service shows that none did or still can, "
    "retry with --no-effect to take a new key."
)

_OF_CALL = {
    CallStatus.PRESENT: "happened",
    CallStatus.OPEN: "still open",
    CallStatus.UNKNOWN: "may have happened: being checked",
    CallStatus.ABSENT: "did not happen",
}
_OF_UNDO = {
    UndoState.DUE: "waits to be undone",
    UndoState.OPEN: "is being undone",
    UndoState.DEAD: "NOT undone: a person must decide",
    UndoState.UNDONE: "undone",
    UndoState.NOTHING: "there was nothing to undo",
    UndoState.LOSS: "not undone: the loss was accepted",
}


def what_to_do(kind: str, incident_id: str = "") -> str:
    """Return advice for an incident of `kind` and, given an `incident_id`, the command that resolves it."""
    text = _TODO.get(kind, "look at the workflow and decide")
    command = command_for(incident_id, kind) if incident_id else ""
    return f"{text}.\n{command}" if command else f"{text}."


def workflow_report(workflow: Workflow, reported: list[Step] | None = None) -> str:
    """Return a report of the workflow with a headline and one line per step, as of its `folded_to` offset.

    Args:
        reported: The result of `reported_steps`, if the caller has it.
    """
    steps = reported_steps(workflow) if reported is None else reported
    if not steps:
        return escape_line(_headline(workflow))
    lines = [_headline(workflow)]
    lines += [f"- {step.tool_name}: {fate(workflow, step)}" for step in at_most(LINES_MAX, steps)]
    if len(steps) > LINES_MAX:
        lines.append(f"- and {len(steps) - LINES_MAX} other steps")
    return "\n".join(map(escape_line, lines))


def at_most(count: int, steps: list[Step]) -> list[Step]:
    """Return at most `count` steps, in their order. Steps with no remaining effect are left out first."""
    if len(steps) <= count:
        return steps
    kept = {step.number for step in sorted(steps, key=_is_gone)[:count]}
    return [step for step in steps if step.number in kept]


def _is_gone(step: Step) -> bool:
    if step.undo is None:
        return call_status(step) is CallStatus.ABSENT
    return step.undo.state in (UndoState.UNDONE, UndoState.NOTHING)


def reported_steps(workflow: Workflow) -> list[Step]:
    """Return the steps that a report lists, newest first.

    These are all steps after a full rollback, or in FINISHING if there was no rollback. After a rollback to a
    savepoint, they are the steps that it marked, plus those still outstanding from earlier rollbacks.
    Abandoned calls are always listed.
    """
    header = workflow.header
    lists_all = workflow.is_rolled_back or (not header.rollbacks and header.phase is Phase.FINISHING)
    if not (lists_all or header.rollbacks):
        return []
    newest_first = [workflow.steps[number] for _, number in reversed(workflow.order)]
    if lists_all:
        return newest_first
    before = header.rollbacks[:-1]
    return [
        step
        for step in newest_first
        if is_abandoned(step)
        or (step.number in workflow.marked and (step.number in workflow.outstanding or not is_marked(step, before)))
    ]


def _headline(workflow: Workflow) -> str:
    header = workflow.header
    back = f"; before that, {header.rollback_reason}" if header.rollbacks else ""
    match header.phase:
        case Phase.NONE:
            return "no start of this workflow is known"
        case Phase.RUNNING if header.is_paused:
            return header.rollback_reason
        case Phase.RUNNING if header.is_interrupted:
            return f"running; {header.rollback_reason}"
        case Phase.RUNNING:
            return f"waits for an agent: {header.rollback_reason}" if header.is_vacant else f"running{back}"
        case Phase.FINISHING:
            return f"success was reported; waiting for outcomes{back}"
        case Phase.SUCCEEDED:
            return f"succeeded{back}"
        case Phase.TURNED:
            return f"being undone: {header.rollback_reason}"
        case Phase.COMPENSATED:
            return f"undone: {header.rollback_reason}"
        case Phase.CLOSED_WITH_LOSS:
            kept = "observe mode, nothing was undone" if header.observe else "closed with a loss that was accepted"
            return f"{kept}: {header.rollback_reason}"


def fate(workflow: Workflow, step: Step) -> str:
    """Return a short description of what happened to a step."""
    marked = step.number in workflow.marked
    what = outstanding_status(step, workflow.contract_of(step)) if marked else call_status(step)
    undo = step.undo
    if what is ABSENT and (undo is None or undo.state not in CLOSED_UNDO):
        return "did not happen"
    if undo is None:
        return "happened, waits to be undone" if marked and what is PRESENT else _OF_CALL[what]
    if undo.state in CLOSED_UNDO and what is not ABSENT:
        return "was undone, then a new effect was found: being undone again"
    if undo.state is UNDO_DUE and undo.attempt:
        return f"waits for attempt {undo.attempt + 1} of its undo"
    return _OF_UNDO[undo.state]


def incident_summary(header: Header, step: Step | None, incident: StoredIncident) -> str:
    subject = step.tool_name if step is not None else "workflow"
    return escape_line(f"{subject} of {header.workflow_id}: {incident.kind.replace('_', ' ')}")


def incident_detail(workflow: Workflow, step: Step | None, incident: StoredIncident, incident_id: str) -> str:
    """Return an incident's text for operators: what happened, what was undone, what is open, and what to do."""
    header = workflow.header
    parts = [f"Why: {incident.reason}."]
    if step is not None:
        parts.append(f"Step {step.step_id} ({step.tool_name}, first seen at offset {step.first_offset}).")
        if step.undo is not None and step.undo.started:
            key = undo_key(step.step_id, step.undo.generation)
            last = f"; last error: {step.undo.last_error}" if step.undo.last_error else ""
            parts.append(f"Undo attempts used: {step.undo.spent}{last}.")
            parts.append(f"The undo's idempotency key: {key}.")
            if incident.closed_at_ms is None and Decision.RETRY in decisions_for(incident.kind):
                parts.append(_RETRY_KEEPS_KEY if step.undo.doubt else _RETRY_CHANGES_KEY)
    if header.phase is not Phase.NONE:
        when = "opened" if incident.closed_at_ms is None else "closed"
        parts.append(f"Agent {header.agent_id or '(unnamed)'}, ledger offset {header.started_offset}.")
        parts += [f"When this was {when}:", *workflow_report(workflow).split("\n")]
    if incident.closed_at_ms is None:
        parts += f"To do: {what_to_do(incident.kind, incident_id)}".split("\n")
    return "\n".join(map(escape_line, parts))
