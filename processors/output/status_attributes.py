"""Build the attributes of a status record: the pause, abandoned calls, and the outcomes that the agent asked for."""

from __future__ import annotations

from amends.processors.aggregate import cut_off_calls
from amends.processors.aggregate.skipped_work import list_skipped_tools, list_undone_items, list_undone_tools
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.edited_undos import describe_rest
from amends.processors.model.state.header import RUNNING, SUCCEEDED
from amends.processors.model.state.step import ABSENT, OPEN, PRESENT, Step
from amends.processors.model.state.undo import UNDO_NOTHING
from amends.processors.model.step_queries import call_status, has_undone_any, is_provisional
from amends.processors.model.undo_window import closes_at_ms
from amends.processors.transitions.undo_requests import build_offer
from amends.processors.transitions.waiting_jobs import find_takeover
from amends.schemas.attributes.calls import ABANDONED, AT_ONCE
from amends.schemas.attributes.chats import BEING_FINISHED, BOOKMARK, INTERRUPTION, REFUSED_LATER, UNSURE_CHILD
from amends.schemas.attributes.children import CALLERS, CALLERS_JSON, SHARED
from amends.schemas.attributes.jobs import (
    REVOKED,
    STALLED,
    TAKEOVER,
    UNDONE_IDS,
    UNDONE_ITEMS,
    UNDONE_TOOLS,
    WITH_PARENT,
)
from amends.schemas.attributes.undo_requests import NOT_FOUND, OBJECTION, OFFER, PARTLY_UNDONE, RECREATED, UNDONE_BY
from amends.schemas.attributes.undos import PROVISIONAL, UNCHANGED
from amends.schemas.attributes.workflows import BLOCKED, OUTLASTED, PAUSE_KIND, PAUSED, PAUSED_UNTIL, RULES
from amends.schemas.commands import Phase
from amends.schemas.rules.abandoned_calls import Finding
from amends.schemas.rules.jobs import LATER, UNDONE_IDS_LENGTH_MAX, name_undone_call
from amends.schemas.rules.undo_requests import CALLS_MAX, encode_offer, shorten
from amends.schemas.rules.versions import CURRENT_RULES

_TOOLS_MAX = 10


def status_attributes(workflow: Workflow, *, is_lookup: bool = False, has_offer: bool = True) -> dict[str, str]:
    """Return the attributes of the workflow's status record."""
    header = workflow.header
    found = {RULES: str(CURRENT_RULES)} if header.phase is RUNNING else {}
    if header.lease.stop is not None and (pause := header.pause) is not None:
        until_ms = header.armed_at_ms + header.lease.duration_ms
        found |= {PAUSED: pause.detail, PAUSED_UNTIL: str(until_ms)}
        if header.lease.pause_kind:
            found[PAUSE_KIND] = header.lease.pause_kind
        if tools := _outlasted_tools(workflow, until_ms):
            found[OUTLASTED] = ", ".join(tools[:_TOOLS_MAX])
    if workflow.with_notes and not workflow.is_rolled_back:
        for step in workflow.steps_with_notes():
            listed = _listed_under(workflow, step)
            is_early = listed == Finding.PENDING and step.inquiry.probe_at_once
            for name in (listed, AT_ONCE) if is_early else filter(None, (listed,)):
                found[name] = f"{found.get(name, '')} {step.step_id}".lstrip()
    if header.keeps_answer and header.incidents and header.phase is SUCCEEDED:
        accepted = (step for step in workflow.steps if any(attempt.accepted for attempt in step.attempts))
        if refused := [step.tool_name for step in accepted if call_status(step) is ABSENT]:
            found[REFUSED_LATER] = " ".join(refused[:_TOOLS_MAX])
    chat = header.chat
    if chat.interruption:
        found[INTERRUPTION] = chat.interruption
        if cut_off := [step.step_id for step in workflow.steps if cut_off_calls.is_being_finished(workflow, step)]:
            found[BEING_FINISHED] = " ".join(cut_off)
    if chat.bookmark:
        found[BOOKMARK] = chat.bookmark
    if chat.unsure_child:
        found[UNSURE_CHILD] = chat.unsure_child
    if header.rollback.refusal:
        found[BLOCKED] = header.rollback.refusal
    request = header.undo_request
    if request.undo_for_ms and has_offer and (offer := build_offer(workflow, is_asked=is_lookup)):
        found[OFFER] = encode_offer(offer)
    if request.undone_by:
        found[UNDONE_BY] = request.undone_by
        tried = (step for step in workflow.steps if step.undo and step.undo.started and not step.undo.doubt)
        idle = [step for step in tried if step.target.recreated_by or step.undo_state is UNDO_NOTHING]
        if names := " ".join(shorten(step.step_id) for step in idle[:CALLS_MAX]):
            found[NOT_FOUND] = names
        if names := " ".join(shorten(it.step_id) for it in workflow.steps if it.target.has_new_id):
            found[RECREATED] = names
    if request.undo_for_ms and header.rollbacks:
        partial = [step for step in workflow.steps if describe_rest(step, workflow.contract_of(step))]
        if partial:
            found[PARTLY_UNDONE] = " ".join(shorten(step.step_id) for step in partial[:CALLS_MAX])
    if request.objection:
        found[OBJECTION] = request.objection
    if header.rollback.is_revoked:
        found[REVOKED] = "true"
    job = header.job
    may_be_retried = header.asked_offset != header.started_offset or job.retry_within_ms or job.remember_for_ms
    if may_be_retried or job.undone_ids or job.undone_tools:
        found |= _describe_job(workflow)
    if (sharing := header.relatives.sharing) is not None:
        found |= {SHARED: sharing.verdict, CALLERS: CALLERS_JSON.encode(list(sharing.callers))}
    if header.is_reviewing and header.phase is SUCCEEDED:
        unsure = (workflow.steps[number] for number in sorted(workflow.expected()))
        if pending := " ".join(step.step_id for step in unsure if workflow.needs_outcome(step)):
            found[Finding.PENDING.value] = pending
    if header.is_reviewing:
        rechecked = filter(is_provisional, (workflow.steps[number] for number in workflow.probes.known))
        if any(contract and contract.probe is None for contract in map(workflow.contract_of, rechecked)):
            found[UNCHANGED] = PROVISIONAL
    return found


def _describe_job(workflow: Workflow) -> dict[str, str]:
    """Return what a job's tries need to know of this run and the earlier ones."""
    header = workflow.header
    found = {}
    job = header.job
    undone_ids = job.undone_ids
    if header.asked_offset != header.started_offset:  # a retry has asked
        found[TAKEOVER] = find_takeover(workflow)
    if workflow.is_stalled and (header.phase is Phase.TURNED or found.get(TAKEOVER) == LATER):
        found[STALLED] = "true"
    if (job.retry_within_ms or job.remember_for_ms) and header.parent_link and header.parent_link.asks:
        found[WITH_PARENT] = "true"
    if header.phase is Phase.COMPENSATED:
        undone = (step for step in workflow.steps if step.generated_id and has_undone_any(step))
        undone_ids = "".join(name_undone_call(step.generated_id, step.call_digest) for step in undone) + undone_ids
        found[UNDONE_TOOLS] = list_undone_tools(workflow)
        found[UNDONE_ITEMS] = list_undone_items(workflow)
    elif header.phase is SUCCEEDED and job.undone_tools:
        found[UNDONE_TOOLS] = list_skipped_tools(workflow)
    found[UNDONE_IDS] = undone_ids[:UNDONE_IDS_LENGTH_MAX]
    return {name: value for name, value in found.items() if value}


def _listed_under(workflow: Workflow, step: Step) -> str:
    if step.abandonment.undone_alone and step.child is None:
        return ABANDONED
    if not step.inquiry.outcome_wanted or step.number in workflow.marked:
        return ""
    status = call_status(step)
    if status in (PRESENT, ABSENT):
        return (Finding.PRESENT if status is PRESENT else Finding.ABSENT).value
    return Finding.PENDING.value if status is OPEN or workflow.is_probed_for_agent(step) else ""


def _outlasted_tools(workflow: Workflow, until_ms: int) -> list[str]:
    """Return the tools with a call that a rollback at `until_ms` would be too late to undo."""
    kept = (step for step in workflow.steps if step.number not in workflow.marked and call_status(step) is not ABSENT)
    closing = ((step.tool_name, closes_at_ms(step, workflow.contract_of(step))) for step in kept)
    return sorted({tool for tool, closes_ms in closing if closes_ms is not None and closes_ms <= until_ms})
