"""Apply the events that start, resume and end a workflow, and those of its savepoints and children.

Only the scope that started or last resumed a workflow can report its success or failure. The events of a durable
engine's watcher name the run and epoch but no scope, so they count as the owner's and several watchers can repeat them.
While the engine still runs a workflow that amends has rolled back, the watcher periodically writes a STARTED that names
the run. That restarts the grace period, so later activities are refused instead of beginning a new run.

An agent that exits or is cancelled inside its block sends a last HEARTBEAT with `error` set. The workflow can still be
resumed. If its lease expires instead, the rollback gives that error as its reason. The next task in a protected agent's
thread does not wait for that lease: it fails the stopped task, and waits for the rollback before its own first effect.

A pause is a last HEARTBEAT with a reason, whose lease is the length of the pause. Idle gaps do not extend it, because
undo windows keep closing. A resume, or the owner's next heartbeat, ends the pause.
"""

from __future__ import annotations

from typing import Final

from amends.processors.aggregate import abandoned_steps, caught_errors, own_tables, replaced_agents, status_shards
from amends.processors.aggregate.safeguards import later_writes, relative_undos
from amends.processors.aggregate.workflow import Workflow
from amends.processors.model.policy import policy_error, policy_text_to_store
from amends.processors.model.state.base import NOWHERE, truncate_text
from amends.processors.model.state.header import (
    CLOSED_PHASES,
    DEFAULT_WORKFLOW_LEASE_MS,
    FINISHING,
    NOT_STARTED,
    RUNNING,
    SUCCEEDED,
    AgentStop,
    Header,
    StopKind,
)
from amends.processors.model.state.relatives import ParentLink, Sharing
from amends.processors.transitions import (
    child_side,
    completion,
    failure_detection,
    failure_policy,
    interrupted_turns,
    parent_side,
    rollback,
    shared_children,
    unanswered_calls,
    undo_order,
    undo_requests,
    waiting_jobs,
)
from amends.processors.transitions.compensation import put, renew_probes, review_deleting_undos, review_relative_calls
from amends.processors.transitions.failure_detection import Action, Signal
from amends.schemas._record import replace
from amends.schemas.attributes.calls import DOUBLED, RESOLVE, UNDO_ABANDONED
from amends.schemas.attributes.chats import (
    BOOKMARK,
    BUILT_ON,
    INTERRUPTION,
    KEEPS_ANSWER,
    KEEPS_FINISHED,
    UNSURE_CHILD,
)
from amends.schemas.attributes.children import LATER_WRITE, LATER_WRITE_JSON, SHARED
from amends.schemas.attributes.decisions import EARLIER_WRITERS
from amends.schemas.attributes.jobs import (
    CHOICE,
    COMMITTED,
    OWN_TABLE,
    REMEMBER_FOR,
    RESULT,
    RETRY_WITHIN,
    UNANSWERED,
    UNDONE_IDS,
)
from amends.schemas.attributes.lookups import CHILD_SKIPS
from amends.schemas.attributes.undo_requests import NEWER_TASK, UNDO_FOR, UNDO_REQUEST, UNDONE_BY, WITHHELD_FOR
from amends.schemas.attributes.undos import REPLIES_WITHIN
from amends.schemas.attributes.workflows import (
    BEHIND,
    BLOCKED,
    IF_UNANSWERED,
    MODE,
    ON_EXISTING,
    PAUSE_KIND,
    PAUSED,
    PAUSED_BY,
    SCOPE,
    SILENT_SINCE,
    TENANT,
)
from amends.schemas.facts import Party, WorkflowEvent, WorkflowStatus
from amends.schemas.policy import FailedBy
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.jobs import RETRY, UNDONE_IDS_LENGTH_MAX, locate_result
from amends.schemas.rules.lookups import CHILD_SKIPS_CHARACTERS_MAX
from amends.schemas.rules.ownership import ACQUIRE
from amends.schemas.rules.parent_child import int_attribute
from amends.schemas.rules.threads import find_thread
from amends.schemas.rules.undo_requests import UNDO_FOR_MAX_MS
from amends.schemas.rules.versions import CURRENT_RULES, RULES_OF_1_0, read_rules

AGENT: Final = Party.AGENT
RESUMPTIONS_MAX = 16
"""How many distinct agents are recorded as having resumed a workflow. The oldest are dropped first."""


def apply_start(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Apply a STARTED, which begins the workflow or asks to resume it."""
    header = workflow.header
    attributes = event.attributes
    if header.phase is not NOT_STARTED:  # the workflow exists; the status record tells the agent whether it resumed it
        workflow.update_header(asked_offset=offset)
        status_shards.invite(workflow, event)
        if header.phase in CLOSED_PHASES and not header.superseded and not child_side.may_begin(event):
            # keep it in memory for the returning parent
            workflow.update_header(closed_at_ms=at_ms)
        if header.armed_offset == offset:
            workflow.update_lease(if_unanswered="")
            workflow.update_chat(interruption="")
            _note_resumption(workflow, event, at_ms)
            status_shards.subscribe(workflow, event)
            failure_policy.take_over(workflow, truncate_text(event.instance), at_ms)
            _note_interruption(workflow, event)
            if RETRY_WITHIN in attributes:
                waiting_jobs.read_options(workflow, event)
                waiting_jobs.adopt_findings(workflow)
                if read_rules(attributes) >= RULES_OF_1_0:  # an agent of 0.9.0 may have begun this job
                    workflow.update_header(keeps_answer=True)
        elif RETRY_WITHIN in attributes and waiting_jobs.is_waiting(workflow):
            workflow.update_header(armed_at_ms=at_ms)  # a retry has come, even if it must wait
        if RETRY_WITHIN in attributes and header.finishes_calls:
            is_owner_silent = header.armed_offset < header.asked_offset or waiting_jobs.is_waiting(workflow)
            if is_owner_silent:
                waiting_jobs.probe_open_calls(workflow)
        child_side.resumed(workflow, event)
        return
    workflow.update_header(
        applied_to=offset,
        started_offset=offset,
        started_at_ms=at_ms,
        phase=RUNNING,
        agent_id=truncate_text(event.agent_id),
        tenant=truncate_text(attributes[TENANT]) if TENANT in attributes else "",
        scope=truncate_text(attributes.get(SCOPE, "")),
        deadline_ms=event.deadline_ms,
        armed_offset=offset,
        armed_at_ms=at_ms,
        asked_offset=offset,
        traceparent=event.traceparent,
        observe=attributes.get(MODE) == "observe",
        policy=policy_text_to_store(event.policy),
        parent_link=child_side.parent_link_from(event),
        shards=status_shards.first_subscription(event),
        keeps_answer=KEEPS_ANSWER in attributes,
        rules=min(read_rules(attributes), CURRENT_RULES),
        lease=replace(
            header.lease,
            instance=truncate_text(event.instance),
            duration_ms=event.lease_ms or DEFAULT_WORKFLOW_LEASE_MS,
        ),
    )
    if event.destroyed_by:
        workflow.update_relatives(destroyed_by=truncate_text(event.destroyed_by))
    if SHARED in attributes and workflow.header.parent_link:
        workflow.update_relatives(sharing=Sharing())
    if UNDONE_IDS in attributes:
        workflow.update_job(undone_ids=attributes[UNDONE_IDS][:UNDONE_IDS_LENGTH_MAX])
    if UNDO_ABANDONED in attributes:
        workflow.update_chat(thread=find_thread(event))
    if KEEPS_FINISHED in attributes:
        workflow.update_chat(keeps_finished=True)
    if UNDO_FOR in attributes:
        undo_for_ms = min(max(0, int_attribute(event, UNDO_FOR)), UNDO_FOR_MAX_MS)
        workflow.update_undo_request(undo_for_ms=undo_for_ms)
        undo_requests.apply_notes(workflow, event)
    if attributes.get(ON_EXISTING) == RETRY or REMEMBER_FOR in attributes:
        waiting_jobs.read_options(workflow, event)
    if (unread := policy_error(workflow.header)) is not None:
        workflow.with_incident("policy_unreadable", f"{unread}; the default policy applies", offset, at_ms)


def is_free_for(header: Header, started: WorkflowEvent, at_ms: int) -> bool:
    """Whether a STARTED that asks to resume the workflow may take it from its owner (`schemas.rules.ownership`)."""
    if started.attributes.get(ON_EXISTING) != ACQUIRE:
        return True
    if SILENT_SINCE in started.attributes:
        return header.armed_offset < int_attribute(started, SILENT_SINCE)
    lease = header.lease
    if header.pause is not None:
        return started.attributes.get(PAUSED_BY) == lease.instance
    return lease.stop is not None or lease.awaits_agent or (at_ms - header.armed_at_ms) * 2 >= lease.duration_ms


def _note_resumption(workflow: Workflow, event: WorkflowEvent, at_ms: int) -> None:
    """Record which agent resumed the workflow, so that containing that agent finds it. Ignore a duplicate start."""
    header = workflow.header
    agent_id = truncate_text(event.agent_id)
    if agent_id != header.agent_id or failure_detection.is_from_other_scope(header, event):
        others = (each for each in header.lease.resumptions if each[0] != agent_id)
        workflow.update_lease(resumptions=(*others, (agent_id, at_ms))[-RESUMPTIONS_MAX:])


def _note_interruption(workflow: Workflow, event: WorkflowEvent) -> None:
    """Keep the error or pause in the owner's last heartbeat for when its lease expires. Drop it if an agent goes on."""
    header = workflow.header
    paused = event.attributes.get(PAUSED)
    if event.error is None and paused is None and header.lease.stop is None:
        return
    has_owner = header.phase is RUNNING and not header.lease.awaits_agent
    if not has_owner or failure_detection.is_from_other_scope(header, event):
        return
    stop = None
    if paused is not None:
        stop = AgentStop(StopKind.PAUSE, paused).truncated()
        workflow.update_header(fenced_offset=header.applied_to)  # the agent awaits a status
        workflow.update_lease(pause_kind=truncate_text(event.attributes.get(PAUSE_KIND, "")))
    elif event.error is not None:
        error = event.error.type + (f" ({event.error.message})" if event.error.message else "")
        stop = AgentStop(StopKind.INTERRUPTION, error).truncated()
    workflow.put_header(workflow.header.with_stop(stop))
    if stop is not None and waiting_jobs.may_wait(workflow):
        waiting_jobs.wait_for_retry(workflow, stop.detail, header.armed_offset, header.armed_at_ms)


def apply_workflow_event(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Apply any WorkflowEvent other than STARTED."""
    attributes = event.attributes
    if NEWER_TASK in attributes and workflow.header.undo_request.undo_for_ms:
        undo_order.note_progress(workflow, event, offset, at_ms)
    if UNDO_REQUEST in attributes:
        undo_requests.apply_request(workflow, event, offset, at_ms)
        return
    if BLOCKED in attributes:
        _apply_refusal(workflow, event, offset, at_ms)
        return
    status = event.status
    if status is WorkflowStatus.HEARTBEAT:
        _apply_heartbeat(workflow, event, offset, at_ms)
    if status is WorkflowStatus.SAVEPOINT:
        rollback.take_savepoint(workflow, event.savepoint or "", event.epoch, offset, int_attribute(event, BEHIND))
        return
    if status in (WorkflowStatus.CHILD_STARTED, WorkflowStatus.CHILD_CLOSED):
        apply = parent_side.announced if status is WorkflowStatus.CHILD_STARTED else parent_side.answered
        child = apply(workflow, event, offset, at_ms)
        if child is not None:
            relative_undos.hear(workflow, event.relative_calls, offset)
            put(workflow, abandoned_steps.follow_its_call(workflow, child), offset, at_ms)
        return
    if child_side.is_request(event):
        if not child_side.is_asked(workflow.header.parent_link, event):
            parent = truncate_text(event.parent_workflow_id or "")
            workflow.with_incident("stray", f"{parent} requested its rollback, but is not its parent", offset, at_ms)
            return
        child_side.asked(workflow, event, offset)
        if UNDONE_BY in attributes:
            undo_requests.accept_staying_calls(workflow, attributes[UNDONE_BY])
        if WITHHELD_FOR in attributes:
            undo_order.withhold(workflow, attributes[WITHHELD_FOR], offset, at_ms)
        relative_undos.hear(workflow, event.relative_calls, offset)
        review_relative_calls(workflow, offset, at_ms)
        review_deleting_undos(workflow, offset, at_ms)
        for step in workflow.steps:
            if step.later_writers:
                put(workflow, step, offset, at_ms)
        if shared_children.holds_request(workflow, offset, at_ms):
            return
    if event.writer is Party.PERSON and EARLIER_WRITERS in attributes:
        workflow.update_rollback(has_earlier_writers=True)
    if status is WorkflowStatus.ROLLBACK_REQUESTED and event.writer is not AGENT and CHILD_SKIPS in attributes:
        skips = attributes[CHILD_SKIPS]
        workflow.update_relatives(child_skips=skips * (len(skips) <= CHILD_SKIPS_CHARACTERS_MAX))
    found = failure_detection.classify_event(workflow.header, event)
    if found is None:
        if status is WorkflowStatus.FAILED and failure_detection.is_from_other_scope(workflow.header, event):
            workflow.update_lease(has_ignored_failure=workflow.header.rules >= RULES_OF_1_0)
        if _waits_for_its_plan(event):
            workflow.update_header(fenced_offset=offset)
        return
    signal, reason = found
    if status is WorkflowStatus.SUCCEEDED and workflow.header.phase in (FINISHING, SUCCEEDED):
        unanswered_calls.abandon_late(workflow, event, offset, at_ms)
    match failure_detection.action_for(workflow.header.phase, signal):
        case Action.TURN:
            if status is WorkflowStatus.FAILED:
                failure_policy.fail(workflow, FailedBy.ERROR, reason, offset, at_ms)
                if workflow.unsure and workflow.is_rolled_back:
                    unanswered_calls.note_reply(workflow, event, at_ms)
            else:
                is_operators_choice = event.writer is Party.PERSON and not failure_policy.has_failed(workflow)
                _roll_back(workflow, signal, reason, event.savepoint, offset, at_ms)
                if is_operators_choice and workflow.is_rolled_back:
                    workflow.update_rollback(is_revoked=True)
        case Action.FINISH:
            renew_probes(workflow)
            if workflow.header.lease.if_unanswered:
                workflow.put_header(workflow.header.with_stop(None))
            result_offset = locate_result(event, offset) if RESULT in attributes else NOWHERE
            workflow.update_header(phase=FINISHING)
            if result_offset != workflow.header.job.result_offset:
                workflow.update_job(result_offset=result_offset)
            unanswered_calls.abandon(workflow, event, offset, at_ms)
            if workflow.header.lease.resumptions:
                replaced_agents.claim(workflow, event)
            if DOUBLED in attributes:
                completion.note_doubled(workflow, event)
            if workflow.header.job.retry_within_ms:
                waiting_jobs.keep_earlier_calls(workflow)
            if UNANSWERED in attributes and not workflow.header.observe:
                caught_errors.note_unanswered(workflow, steps_in(attributes, UNANSWERED))
        case Action.INCIDENT:
            workflow.with_incident("failed_after_success", f"it had succeeded; then {reason}", offset, at_ms)
        case Action.NOTHING:
            pass


def _apply_heartbeat(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """Store what a heartbeat reports. Some reports count only if it has renewed the lease."""
    attributes = event.attributes
    if workflow.header.armed_offset == offset:
        if event.lease_ms:
            is_from_other_scope = failure_detection.is_from_other_scope(workflow.header, event)
            at_least_ms = workflow.header.lease.duration_ms if is_from_other_scope else 0
            workflow.update_lease(duration_ms=max(event.lease_ms, at_least_ms))
        _note_interruption(workflow, event)
        if IF_UNANSWERED in attributes and not failure_detection.is_from_other_scope(workflow.header, event):
            workflow.update_lease(if_unanswered=attributes[IF_UNANSWERED])
        if BOOKMARK in attributes:
            workflow.update_chat(bookmark=truncate_text(attributes[BOOKMARK]))
        if attributes:
            undo_requests.apply_notes(workflow, event)
        if REPLIES_WITHIN in attributes:
            unanswered_calls.note_reply(workflow, event, at_ms)
    if attributes:
        shared_children.apply_heartbeat(workflow, event, offset, at_ms)
        if INTERRUPTION in attributes and not failure_detection.is_from_other_scope(workflow.header, event):
            interrupted_turns.mark(workflow, attributes[INTERRUPTION])
        if KEEPS_ANSWER in attributes and workflow.header.phase is FINISHING:
            workflow.update_header(keeps_answer=True)
        if CHOICE in attributes:
            workflow.update_job(has_choices=True)
        if OWN_TABLE in attributes:
            own_tables.note(workflow, event)
        if COMMITTED in attributes:
            own_tables.report_late_commit(workflow, attributes[COMMITTED], offset, at_ms)
        if UNSURE_CHILD in attributes:
            workflow.update_chat(unsure_child=truncate_text(attributes[UNSURE_CHILD]))
        if LATER_WRITE in attributes:
            write = LATER_WRITE_JSON.decode(attributes[LATER_WRITE])
            if (step := workflow.find(write.step_id)) is not None:
                put(workflow, later_writes.with_later_write(step, write), offset, at_ms)
        if BUILT_ON in attributes:
            unanswered_calls.keep_built_on(workflow, event, offset, at_ms)
    if RESOLVE in attributes:
        unanswered_calls.want_outcomes(workflow, event, offset)
        status_shards.invite(workflow, event)
    if event.relative_calls:
        relative_undos.hear(workflow, event.relative_calls, offset)
        review_relative_calls(workflow, offset, at_ms)


def _apply_refusal(workflow: Workflow, event: WorkflowEvent, offset: int, at_ms: int) -> None:
    """End a workflow that a block has refused, whatever its policy. It has steps only if its writer did not wait."""
    reason = "" if workflow.steps else truncate_text(event.reason)
    workflow.update_rollback(refusal=reason)
    if reason and workflow.header.phase is RUNNING:
        rollback.start_rollback(workflow, reason, offset, at_ms)


def _waits_for_its_plan(event: WorkflowEvent) -> bool:
    """Whether this is an agent's request to roll back to a savepoint, which awaits a status record as of itself.

    The agent needs that record even if its epoch had already ended, because the steps that it made in between are still
    marked for compensation.
    """
    asks = event.status is WorkflowStatus.ROLLBACK_REQUESTED and event.writer is AGENT
    return asks and event.savepoint is not None


def _roll_back(workflow: Workflow, signal: Signal, reason: str, savepoint: str | None, offset: int, at_ms: int) -> None:
    """Roll back the whole workflow, or to a savepoint.

    An unknown savepoint name from the agent rolls back everything, because the agent would otherwise continue from an
    unknown position. From an operator or parent, it only opens an incident.
    """
    target = None if savepoint is None else rollback.find_rollback_target(workflow, savepoint)
    if savepoint is None or target is not None:
        rollback.start_rollback(workflow, reason, offset, at_ms, target)
        return
    why = truncate_text(f"{reason}; no savepoint {savepoint!r} is known")
    if signal is Signal.REQUEST:
        workflow.with_incident("savepoint_unknown", f"{why}: nothing was undone", offset, at_ms)
    else:
        rollback.start_rollback(workflow, why, offset, at_ms)


def roll_back_requested_child(workflow: Workflow, asked: Header, offset: int, at_ms: int) -> None:
    """Roll back a child that has just started or resumed, if its parent's request came first.

    `asked` is the header of the placeholder that received the request.
    """
    parent_link = workflow.header.parent_link
    if parent_link is None or asked.parent_link is None or parent_link[:2] != asked.parent_link[:2]:
        return  # the STARTED was rejected: the id belongs to another workflow
    if parent_link.announced and asked.parent_link.announced[0] not in parent_link.announced:
        return  # the id belongs to an earlier child
    known = {ask.announced for ask in parent_link.asks}  # a duplicate STARTED adds nothing
    asks = tuple(sorted((*parent_link.asks, *(ask for ask in asked.parent_link.asks if ask.announced not in known))))
    workflow.update_header(parent_link=parent_link._replace(asks=asks))
    relative_undos.hear(workflow, map(relative_undos.as_record, asked.relatives.calls), offset)
    rollback.start_rollback(workflow, asked.rollback.reason, offset, at_ms)
    completion.close(workflow, offset, at_ms)


def roll_back_late_child(
    workflow: Workflow, event: WorkflowEvent, parent_link: ParentLink | None, offset: int, at_ms: int
) -> None:
    """Roll back a child that started or resumed too long after its announcement.

    A rollback request from its parent may have been evicted by then. The announcement is not recorded either: the
    previous link, `parent_link`, is restored, so that the parent's requests address only a child that started in time.
    """
    restore_parent_link(workflow, parent_link)
    header = workflow.header
    if header.armed_offset != offset:
        return  # the STARTED was rejected, or the workflow is closed
    if header.started_offset != offset and not child_side.is_same_parent(parent_link, event):
        return
    why = f"started too late after {event.parent_workflow_id} announced it: start it again from there"
    rollback.start_rollback(workflow, truncate_text(why), offset, at_ms)
    completion.close(workflow, offset, at_ms)


def restore_parent_link(workflow: Workflow, parent_link: ParentLink | None) -> None:
    """Restore the previous parent link, so that the last STARTED's announcement does not refer to this child."""
    if workflow.header.parent_link != parent_link:
        workflow.update_header(parent_link=parent_link)
