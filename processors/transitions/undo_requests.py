"""Apply an application's request to take work back (`schemas.rules.undo_requests`). A refusal opens no incident.

Any writer of the ledger can send these events, so the consent, the window and the points of no return are checked here.
A child's calls are on another partition, so only the library sees a point of no return among them. Likewise, only the
library checks the older tasks of a request, because they cannot refuse once the newest has accepted it (`undo_order`).
"""

from __future__ import annotations

from amends.processors.aggregate import status_shards
from amends.processors.aggregate.cut_off_calls import has_returned
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import FINISHING, RUNNING, SUCCEEDED, Header
from amends.processors.model.state.step import ABSENT, ATTEMPT_SUCCEEDED, NO_EFFECT, PRESENT, Step
from amends.processors.model.state.undo import UNDO_LOSS
from amends.processors.model.step_queries import call_status
from amends.processors.model.undo_window import closes_at_ms
from amends.processors.transitions import rollback, undo_order
from amends.processors.transitions.failure_policy import has_failed, is_pivot
from amends.schemas.attributes.undo_requests import (
    AGAIN,
    CHECKS,
    CHECKS_JSON,
    CONTINUES,
    EDITED,
    FINDING,
    INTENT_OFFSET,
    MESSAGE,
    NEWER_TASK,
    OBJECTION,
    OLDER_TASKS,
    UNDO_REQUEST,
)
from amends.schemas.attributes.workflows import SILENT_SINCE
from amends.schemas.contract import Effect, stays_after_undo
from amends.schemas.facts import Origin, Resolution, WorkflowEvent
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.undo_requests import (
    ASK,
    CALLS_MAX,
    CLEAR,
    CONFIRM,
    INTEND,
    UNDO_FOR_MAX_MS,
    CallState,
    Entry,
    Intent,
    Offer,
    shorten,
)
from amends.schemas.rules.versions import RULES_OF_1_0

_NOTED = {MESSAGE: "message", CONTINUES: "continues", OBJECTION: "objection"}


def apply_notes(workflow: Workflow, event: WorkflowEvent) -> None:
    """Keep what the agent reports for the status record."""
    for name in _NOTED.keys() & event.attributes:
        workflow.update_undo_request(**{_NOTED[name]: truncate_text(event.attributes[name])})


def apply_request(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Apply a question, an intent, a withdrawal or a confirmation."""
    if not workflow.header.undo_request.undo_for_ms:
        return
    status_shards.subscribe(workflow, event)
    kind = event.attributes[UNDO_REQUEST]
    workflow.update_header(fenced_offset=offset)
    if kind == ASK:
        _apply_question(workflow, event, offset)
        return
    if NEWER_TASK in event.attributes:
        _follow_newer_task(workflow, event, offset, at_ms)
    elif kind == CONFIRM:
        _confirm(workflow, event, offset, at_ms)
    if OLDER_TASKS in event.attributes and workflow.is_rolled_back:
        undo_order.note_older_tasks(workflow, event)
    intent = find_intent(workflow.header)
    if kind == INTEND:
        checks = CHECKS_JSON.decode(event.attributes[CHECKS])
        intent = Intent(intent.first_offset if intent else offset, offset, at_ms, checks, {})
    workflow.update_undo_request(intent=intent if kind == INTEND else None)


def _apply_question(workflow: Workflow, event: WorkflowEvent, offset: int) -> None:
    """Have a turn's owner send a heartbeat, or note that it has sent none."""
    silent_since = int_attribute(event, SILENT_SINCE)
    if silent_since == NOWHERE:
        workflow.update_header(asked_offset=offset)
    elif workflow.header.armed_offset < silent_since and not has_failed(workflow):
        workflow.update_undo_request(silent_since=silent_since)


def apply_finding(workflow: Workflow, answer: Resolution) -> None:
    """Apply the answer to a dry check. It releases a probe's permit, but says nothing about the call."""
    step = workflow.find(answer.step_id or "")
    intent = workflow.header.undo_request.intent
    if step is None:
        return
    counts = step.reconciliation
    workflow.put(step.with_reconciliation(probes=counts.probes + 1, probes_before=counts.probes_before + 1))
    if intent and answer.attributes.get(INTENT_OFFSET) == str(intent.offset) and step.step_id in intent.checks:
        checks = dict(intent.checks)
        del checks[step.step_id]
        finding = answer.attributes[FINDING]
        findings = intent.findings if finding == CLEAR else {**intent.findings, step.step_id: finding}
        workflow.update_undo_request(intent=intent._replace(checks=checks, findings=findings))
        if not checks:  # only the last answer is published
            workflow.update_header(fenced_offset=workflow.header.applied_to)


def is_being_checked(header: Header) -> bool:
    """Whether a dry check has no answer yet. Until then, no answer may cause work for each of the workflow's calls."""
    intent = find_intent(header)
    return intent is not None and bool(intent.checks)


def find_intent(header: Header) -> Intent | None:
    """Return the intent that can be confirmed. An agent that goes on with a paused turn thereby withdraws it."""
    intent = header.undo_request.intent
    if intent is None or header.phase not in (RUNNING, FINISHING, SUCCEEDED):
        return None
    is_idle = _is_at_rest(header) or _is_silent(header)
    return intent if _is_job(header) or (is_idle and header.armed_offset < intent.first_offset) else None


def _is_job(header: Header) -> bool:
    return not header.chat.thread or header.parent_link is not None


def _is_at_rest(header: Header) -> bool:
    return header.phase is SUCCEEDED or header.current_stop is not None


def _is_silent(header: Header) -> bool:
    return header.phase is RUNNING and header.armed_offset < header.undo_request.silent_since


def _confirm(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Begin the rollback. If there has been one, decide only whether the work may run again."""
    header = workflow.header
    offer = build_offer(workflow, is_asked=True)
    # A user may redo a turn, but a late verdict must not bring back a cancelled job or an operator's rollback.
    is_final = header.rollback.is_revoked and not (header.undo_request.undone_by and header.chat.thread)
    if offer is None or offer.entries is None or at_ms >= offer.until_ms or header.parent_link or is_final:
        return
    is_possible = all(each.state is not CallState.FINAL for each in offer.entries)
    if workflow.is_rolled_back or (_is_announced(header, event) and is_possible):
        _accept(workflow, event, offset, at_ms)


def _follow_newer_task(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Begin the rollback for a request that a newer task has accepted, so that it can no longer be refused."""
    if workflow.is_rolled_back or workflow.header.parent_link:
        return
    if not _is_announced(workflow.header, event):
        undo_order.withhold(workflow, "a new message has arrived at the same moment", offset, at_ms)
    _accept(workflow, event, offset, at_ms)


def _is_announced(header: Header, confirmation: WorkflowEvent) -> bool:
    intent = find_intent(header)
    return intent is not None and intent.first_offset <= int_attribute(confirmation, INTENT_OFFSET)


def _accept(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    request = workflow.header.undo_request
    objection = truncate_text(event.reason) or request.objection
    workflow.update_undo_request(objection=objection, is_edited=request.is_edited or EDITED in event.attributes)
    workflow.update_rollback(is_revoked=AGAIN not in event.attributes)
    accept_staying_calls(workflow, request.undone_by or event.by or "application")
    if not workflow.is_rolled_back:
        reason = f"undo requested by {event.by}: {event.reason}".removesuffix(": ")
        if NEWER_TASK in event.attributes:
            reason += f"; it follows the undo of {event.attributes[NEWER_TASK]}"
        rollback.start_rollback(workflow, truncate_text(reason), offset, at_ms)


def accept_staying_calls(workflow: Workflow, by: str) -> None:
    """Note who has asked, and that an irreversible call remains without an incident if it is no point of no return."""
    workflow.update_undo_request(undone_by=truncate_text(by))
    for step in workflow.steps:
        if step.undo is None and step.effect is Effect.IRREVERSIBLE and not is_pivot(workflow, step):
            workflow.put(step.with_decisions(loss_accepted_by=truncate_text(by)))


def build_offer(workflow: Workflow, *, is_asked: bool) -> Offer | None:
    """Return the offer of a workflow that has consented. While it runs, it must be silent or a job that `is_asked`."""
    header = workflow.header
    is_running = not (_is_at_rest(header) or workflow.is_rolled_back)
    if is_running and not (_is_silent(header) or (is_asked and _is_job(header))):
        return None
    steps = [workflow.steps[number] for _, number in workflow.order]
    steps = [it for it in steps if it.effect is not NO_EFFECT and it.origin is not Origin.EXISTED]
    steps = [it for it in steps if call_status(it) is not ABSENT]
    ended_ms = max(header.closed_at_ms, header.rollback.at_ms)
    if is_running or header.current_stop is not None:
        ended_ms = header.armed_at_ms + header.lease.duration_ms
    windows = (closes_at_ms(it, workflow.contract_of(it)) for it in steps if it.number not in workflow.marked)
    undo_for_ms = UNDO_FOR_MAX_MS if header.parent_link else header.undo_request.undo_for_ms  # that of its root counts
    until_ms = min([ended_ms + undo_for_ms, *filter(None, windows)])
    entries = _list_entries(workflow, steps) if len(steps) <= CALLS_MAX else None
    last_offset = max((max(it.first_offset, it.outcome_offset) for it in steps), default=0)
    intent = find_intent(header)
    return Offer(
        until_ms,
        entries,
        last_offset,
        header.chat.thread,
        header.undo_request.message,
        header.undo_request.continues,
        intent,
        header.undo_request.is_edited,
        is_running,
    )


def _list_entries(workflow: Workflow, steps: list[Step]) -> list[Entry]:
    """Judge the steps by a rollback of a copy, so that every rule counts by which an undo goes to an operator."""
    after = workflow
    if steps and not workflow.is_rolled_back:
        after = Workflow(workflow.header, workflow.contracts, list(workflow.steps))
        after.reindex()
        rollback.start_rollback(after, "", after.header.applied_to, after.header.armed_at_ms)
        steps = [step for step in steps if step.number in after.outstanding or _is_loss(step)]  # the rest is gone
    return [_build_entry(step, _judge(workflow, after, step)) for step in steps]


def _build_entry(step: Step, state: CallState) -> Entry:
    if step.child is not None:
        return Entry(shorten(step.step_id), state, step.child.workflow_id)
    is_unfinished = step.chat.is_cut_off and not has_returned(
        step
    )  # after Stop, a tool's thread may still run to its end
    return Entry(shorten(step.step_id), state, is_unconfirmed=is_unfinished or call_status(step) is not PRESENT)


def _judge(workflow: Workflow, after: Workflow, step: Step) -> CallState:
    contract = workflow.contract_of(step)
    stays = step.effect is Effect.IRREVERSIBLE or (contract is not None and stays_after_undo(contract))
    if step.number in workflow.outstanding:
        return CallState.PENDING
    if stays and not is_pivot(workflow, step):
        return CallState.STAYS
    if step.number in workflow.marked:
        return CallState.FINAL if _is_loss(step) else CallState.UNDONE
    has_other_callers = workflow.header.relatives.sharing is not None and bool(
        workflow.header.relatives.sharing.callers
    )
    is_final = is_pivot(workflow, step) or step.number in after.abandoned or has_other_callers
    if workflow.header.rules >= RULES_OF_1_0 and contract is not None and contract.probe is None:
        is_final |= lacks_undo_arguments(step)  # a re-send would get the same result
    return CallState.FINAL if is_final else CallState.UNDOABLE


def lacks_undo_arguments(step: Step) -> bool:
    """Whether a call has returned a result that does not give the arguments of its undo."""
    return step.undo_arguments is None and any(it.state is ATTEMPT_SUCCEEDED for it in step.attempts)


def _is_loss(step: Step) -> bool:
    return step.undo_state is UNDO_LOSS
