"""Build the texts that operators and agents read: workflow reports and incident details."""

from __future__ import annotations

from amends.processors.aggregate.abandoned_steps import is_abandoned
from amends.processors.aggregate.covered_steps import may_be_undone_late
from amends.processors.aggregate.safeguards.reliance import list_kept_with
from amends.processors.aggregate.undo_rechecks import can_recheck, may_land_after_undo
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import describe_edit, find_share
from amends.processors.model.state.base import StoredIncident, truncate_text
from amends.processors.model.state.header import FINISHING, NOT_STARTED, Header
from amends.processors.model.state.step import (
    ABSENT,
    ATTEMPT_UNKNOWN,
    NO_EFFECT,
    OPEN,
    PRESENT,
    UNKNOWN,
    AttemptState,
    Step,
)
from amends.processors.model.state.undo import (
    CLOSED_UNDO,
    UNDO_DEAD,
    UNDO_DUE,
    UNDO_LOSS,
    UNDO_NOTHING,
    UNDO_OPEN,
    UNDONE,
    ClosedBy,
)
from amends.processors.model.step_queries import (
    call_status,
    find_open_incident,
    find_residue,
    find_undo_warnings,
    has_undo_warnings,
    has_undone_any,
    is_doubted_refusal,
    is_marked,
    outstanding_status,
    stays_on_request,
    undo_terms_of,
)
from amends.processors.steps.undo_attempts import shows_whether_undone
from amends.processors.transitions.undo_order import describe_older_tasks
from amends.schemas.attributes.contracts import WHOLE_STEP
from amends.schemas.commands import Phase
from amends.schemas.contract import Contract, Effect, Idempotency, find_reads
from amends.schemas.facts import Decision, Origin
from amends.schemas.keys import CREDIT_PREFIX, MCP_CALL_MARK, undo_key
from amends.schemas.rules.incident_decisions import command_for, decisions_for
from amends.schemas.rules.incident_kinds import find_kind
from amends.schemas.text import escape_line

LINES_MAX = 40

_RETRY_CHANGES_KEY = "No attempt took effect, so a retry takes a new key."
_RETRY_KEEPS_KEY = (
    "An attempt may have taken effect, so a retry keeps this key. If the service shows that none did or still can, "
    "retry with --no-effect to take a new key."
)
_SAFE_TO_REPEAT = "An attempt may have taken effect, but repeating this undo does not undo the call twice."
_RETRY_ONLY_CHECKS = (
    "An attempt may have taken effect. A retry checks first, and never repeats an undo that has reported success or "
    "may have re-created a record. If the service shows that none did or still can, retry with --no-effect to send it."
)
_NO_KEY_TO_FIND = (
    "An attempt may have taken effect. Look for it at the service by the undo's arguments and time, because there is "
    "no key to look up. A retry that could undo the call twice needs --accept-risk."
)

_OF_CALL = {
    PRESENT: "happened",
    OPEN: "still open",
    UNKNOWN: "may have happened: being checked",
    ABSENT: "did not happen",
}
_OF_UNDO = {
    UNDO_DUE: "waits to be undone",
    UNDO_OPEN: "is being undone",
    UNDO_DEAD: "NOT undone: a person must decide",
    UNDONE: "undone",
    UNDO_NOTHING: "there was nothing to undo",
    UNDO_LOSS: "not undone: the loss was accepted",
}


def what_to_do(kind: str, incident_id: str = "") -> str:
    """Return advice for an incident of `kind` and, given an `incident_id`, the command that resolves it."""
    advice = find_kind(kind)
    command = command_for(incident_id, kind) if incident_id else ""
    return f"{advice.check} {advice.press}\n{command}".rstrip()


def workflow_report(workflow: Workflow, reported: list[Step] | None = None) -> str:
    """Return a report of the workflow as of its last applied event.

    It has a headline, a line for each step that starts with "- ", and a line for each residue of their undos.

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
    undone = filter(has_undone_any, steps)
    residues = dict.fromkeys([(step.tool_name, find_residue(step, workflow.contract_of(step))) for step in undone])
    lines += [f"The undo of {tool} leaves behind: {truncate_text(text)}" for tool, text in residues if text][:LINES_MAX]
    return "\n".join(map(escape_line, lines))


def at_most(count: int, steps: list[Step]) -> list[Step]:
    """Return at most `count` steps, in their order. Steps with no remaining effect are left out first."""
    if len(steps) <= count:
        return steps
    kept = {step.number for step in sorted(steps, key=_is_gone)[:count]}
    return [step for step in steps if step.number in kept]


def _is_gone(step: Step) -> bool:
    if step.origin is Origin.EXISTED:
        return True
    if step.undo is None:
        return call_status(step) is ABSENT
    return step.undo.state in (UNDONE, UNDO_NOTHING) and not any(find_undo_warnings(step))


def _is_withdrawn(workflow: Workflow, step: Step) -> bool:
    """Whether a step was never sent, and another step may stand for the same tool call, as with an MCP proxy.

    That applies to an unclassified step and to a try of a proxied call. "Did not happen" would mislead the model.
    It also applies to a step that only counts a sub-agent's call for its parent, since the child workflow is listed.
    """
    if step.effect is NO_EFFECT and step.call_id.startswith(CREDIT_PREFIX):
        return True
    if {attempt.state for attempt in step.attempts} != {AttemptState.NOT_EXECUTED}:
        return False
    if call_status(step) is not ABSENT or step.number in workflow.outstanding:
        return False
    contract = workflow.contract_of(step)
    return MCP_CALL_MARK in step.call_id or (contract is not None and contract.effect is Effect.UNCLASSIFIED)


def reported_steps(workflow: Workflow) -> list[Step]:
    """Return the steps that a report lists, newest first.

    These are all steps after a full rollback, or in FINISHING if there was no rollback. After a rollback to a
    savepoint, they are the steps that it marked, plus those that earlier rollbacks have not undone: an agent that
    waits for one rollback may see only the report of the next. Abandoned calls are always listed.
    """
    header = workflow.header
    lists_all = workflow.is_rolled_back or (not header.rollbacks and header.phase is FINISHING)
    if not (lists_all or header.rollbacks):
        return []
    newest_first = [workflow.steps[number] for _, number in reversed(workflow.order)]
    newest_first = [step for step in newest_first if not _is_withdrawn(workflow, step)]
    if lists_all:
        return newest_first
    return [step for step in newest_first if is_abandoned(step) or _is_in_partial_report(workflow, step)]


def _is_in_partial_report(workflow: Workflow, step: Step) -> bool:
    if step.number not in workflow.marked:
        return False
    if step.number in workflow.outstanding or not is_marked(step, workflow.header.rollbacks[:-1]):
        return True
    return step.undo is not None and not _is_gone(step)


def _headline(workflow: Workflow) -> str:
    header = workflow.header
    reason = header.rollback.reason
    back = f"; before that, {reason}" if header.rollbacks else ""
    match header.phase:
        case Phase.NONE:
            return "no start of this workflow is known"
        case Phase.RUNNING if header.pause is not None:
            return header.latest_reason
        case Phase.RUNNING if header.current_stop is not None:
            return f"running; {header.latest_reason}"
        case Phase.RUNNING:
            return f"waits for an agent: {header.latest_reason}" if header.lease.awaits_agent else f"running{back}"
        case Phase.FINISHING | Phase.SUCCEEDED if header.chat.interruption:
            return "interrupted; its finished calls are kept"
        case Phase.FINISHING:
            return f"success was reported; waiting for outcomes{back}"
        case Phase.SUCCEEDED:
            return f"succeeded{_describe_check(workflow) if back else ''}{back}"
        case Phase.TURNED:
            return f"being undone: {reason}"
        case Phase.COMPENSATED:
            return f"undone{_describe_check(workflow)}: {reason}"
        case Phase.CLOSED_WITH_LOSS:
            kept = "observe mode, nothing was undone" if header.observe else "closed with a loss that was accepted"
            return f"{kept}{_describe_check(workflow)}: {reason}"


def _describe_check(workflow: Workflow) -> str:
    needs_check, has_recount = has_undo_warnings(workflow.steps)
    if needs_check:
        return ", but needs a check"
    return ", with a counter that another writer had written" if has_recount else ""


def fate(workflow: Workflow, step: Step) -> str:
    """Return a short description of what happened to a step."""
    undo = step.undo
    marked = step.number in workflow.marked
    is_reverted_by_hand = not marked and undo is not None and undo.closed_by is ClosedBy.OPERATOR
    if step.number in workflow.outstanding or is_reverted_by_hand:
        what = outstanding_status(step, workflow.contract_of(step))
    else:
        what = ABSENT if marked else call_status(step)
    if step.origin is Origin.EXISTED:
        return "found its effect already there: nothing to undo"
    if what is ABSENT and step.effect is NO_EFFECT and call_status(step) is not ABSENT:
        return _OF_UNDO[UNDO_NOTHING]
    if what is ABSENT and (undo is None or undo.state not in CLOSED_UNDO):
        return (
            "no effect was found"
            if step.reconciliation.recheck_at_ms and not is_doubted_refusal(step)
            else "did not happen"
        )
    if undo is None:
        return "happened, waits to be undone" if marked and what is PRESENT else _OF_CALL[what]
    stays = step.decisions.loss_accepted_by and stays_on_request(step, workflow.header)
    outcome = "stays in effect" if stays else _OF_UNDO[undo.state]
    if undo.state not in CLOSED_UNDO:
        if (later := find_awaited_step(workflow, step)) is not None:
            return f"waits for the decision on {later.tool_name}, {describe_awaited(workflow, step)}"
        if workflow.coverage.is_used and may_be_undone_late(workflow, step, workflow.contract_of(step)):
            return "waits for up to ten minutes, because the agent's own undo got no answer and may still land"
        is_retry = undo.state is UNDO_DUE and undo.attempt
        return f"waits for attempt {undo.attempt + 1} of its undo" if is_retry else outcome
    if what is not ABSENT:
        return "was undone, then a new effect was found: being undone again"
    has_lost_answer = ATTEMPT_UNKNOWN in [attempt.state for attempt in step.attempts]
    if has_lost_answer and _may_miss_late_request(step, workflow.contract_of(step)):
        outcome += ". A request got no answer, and without a probe amends cannot see whether it lands later"
    elif has_lost_answer and _may_land_after_cover(step, workflow.contract_of(step)):
        outcome += ". A request got no answer, and amends does not check whether it lands later"
    elif has_lost_answer and find_open_incident(step.incidents, "contradiction"):
        outcome += ", but a request that got no answer may have landed since"
    elif step.target.recreated_by and find_open_incident(step.incidents, "contradiction"):
        outcome = "its undo has run, but the effect may remain under a new id"
    if undo.edit.arguments:
        outcome += describe_share(workflow, step)
    later_update, recount = find_undo_warnings(step)
    if undo.state is UNDO_LOSS and (later_update or recount):
        outcome += ". A part was undone"
    if later_update:
        outcome += ", but needs a check: another writer may have set the same rows"
    return outcome + (". A counter is wrong if another writer had set it to an absolute value" if recount else "")


def describe_share(workflow: Workflow, step: Step) -> str:
    """Return the words that follow "undone" if an operator's edit has changed how much was undone, or ""."""
    share = find_share(step, workflow.contract_of(step))
    return "" if share is None else f" for {share.sent or 'an unknown amount'} instead of {step.amount}"


def _may_miss_late_request(step: Step, contract: Contract | None) -> bool:
    if contract is None or can_recheck(contract) or step.undo is None or not step.undo.started:
        return False
    return may_land_after_undo(step, contract)


def _may_land_after_cover(step: Step, contract: Contract | None) -> bool:
    is_covered = step.undo is not None and step.undo.closed_by is ClosedBy.COVER
    return is_covered and contract is not None and may_land_after_undo(step, contract)


def find_awaited_step(workflow: Workflow, step: Step) -> Step | None:
    """Return the later step behind whose incident this step's undo waits, if there is one."""
    is_due = step.undo_state is UNDO_DUE
    number = workflow.waiting().get(step.number) if is_due and workflow.abandoned else None
    return None if number is None else workflow.steps[number]


def describe_awaited(workflow: Workflow, step: Step) -> str:
    """Return what the result of `find_awaited_step` is to this step."""
    is_relied_on = step.number in (workflow.safeguards.relied_on or ())
    return "a later call that relies on it" if is_relied_on else "a later write to the same record"


def describe_kept(workflow: Workflow, step: Step) -> str:
    """Return a sentence that names the other calls which `accept-loss` on a step keeps, or "" if there are none."""
    kept = [f"{each.tool_name} (call {each.number + 1})" for each in list_kept_with(workflow, step)]
    names = ", ".join(kept[:LINES_MAX]) + (f" and {len(kept) - LINES_MAX} more" if kept[LINES_MAX:] else "")
    return f"Accepting the loss also keeps {names} in effect, because {step.tool_name} relies on that." if kept else ""


def find_sent_key(step: Step, contract: Contract | None) -> str:
    """Return the idempotency key that a step's undo has sent, or "" if it sends none or has not run.

    An operator who looked up any other key would find nothing, and conclude that the undo had no effect.
    """
    undo = step.undo
    terms = undo_terms_of(contract)
    if undo is None or terms is None or terms.idempotency is not Idempotency.KEY or not undo.started:
        return ""
    was_only_deferred = undo.state in (UNDO_DUE, UNDO_DEAD) and not (undo.failures.counted or undo.doubt)
    return "" if was_only_deferred else undo_key(step.step_id, undo.generation)


def incident_summary(header: Header, step: Step | None, incident: StoredIncident) -> str:
    subject = step.tool_name if step is not None else "workflow"
    what = "unknown outcome" if incident.kind == "unknown" else incident.kind.replace("_", " ")
    return escape_line(f"{subject} of {header.workflow_id}: {what}")


WHOLE_RESULT = "output"
"""The name under which an operator gives the result itself, for an undo that takes only the `Step`."""


def list_lost_values(step: Step, contract: Contract | None) -> dict[str, str]:
    """Return the undo's arguments that the call's outcome should have supplied, each with its source."""
    if step.undo_arguments is not None or contract is None or contract.undo is None:
        return {}
    if not contract.undo.arguments and contract.attributes.get(WHOLE_STEP) == "yes":
        return {WHOLE_RESULT: "the call's whole result"}
    sources = contract.undo.arguments.items()
    return {
        name: text for name, text in sources if find_reads(contract, text).output or "external_resource_ids" in text
    }


def describe_values(sources: dict[str, str]) -> str:
    """Return a list such as `"id" (output.id)`."""
    return ", ".join(f'"{name}" ({source})' for name, source in sources.items())


def incident_detail(workflow: Workflow, step: Step | None, incident: StoredIncident, incident_id: str) -> str:
    """Return an incident's text for operators: what happened, what was undone, what is open, and what to do."""
    header = workflow.header
    parts = [f"Why: {incident.reason.removesuffix('.')}."]
    if step is not None:
        contract = workflow.contract_of(step)
        parts.append(f"Step {step.step_id} ({step.tool_name}, first seen at offset {step.first_offset}).")
        if edit := describe_edit(step, contract):
            parts.append(edit)
        undo = step.undo
        if undo is not None and undo.started:
            last = "" if undo.failures.last_error in incident.reason else f"; last error: {undo.failures.last_error}"
            parts.append(f"Undo attempts used: {undo.failures.counted}{last}.")
            if key := find_sent_key(step, contract):
                parts.append(f"The undo's idempotency key: {key}.")
            if incident.closed_at_ms is None and Decision.RETRY in decisions_for(incident.kind):
                if key:
                    parts.append(_RETRY_KEEPS_KEY if undo.doubt else _RETRY_CHANGES_KEY)
                elif undo.doubt and contract is not None and shows_whether_undone(contract):
                    parts.append(_RETRY_ONLY_CHECKS)
                elif undo.doubt:
                    terms = undo_terms_of(contract)
                    is_natural = terms is not None and terms.idempotency is Idempotency.NATURAL
                    parts.append(_SAFE_TO_REPEAT if is_natural else _NO_KEY_TO_FIND)
    if header.phase is not NOT_STARTED:
        when = "opened" if incident.closed_at_ms is None else "closed"
        parts.append(f"Agent {header.agent_id or '(unnamed)'}, ledger offset {header.started_offset}.")
        parts += [f"When this was {when}:", *workflow_report(workflow).split("\n")]
    if incident.closed_at_ms is None:
        if step is not None and step.number in workflow.abandoned and (kept := describe_kept(workflow, step)):
            parts.append(f"{kept} To leave only this call in effect, use `accept-harmless`.")
        if step is not None and (lost := list_lost_values(step, workflow.contract_of(step))):
            parts.append(f"From the call's result, its undo needs {describe_values(lost)}.")
        parts += describe_older_tasks(header)
        parts += f"To do: {what_to_do(incident.kind, incident_id)}".split("\n")
    return "\n".join(map(escape_line, parts))
