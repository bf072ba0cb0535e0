"""Places a new run among the runs around it, and names its task until the start has read the thread."""

from __future__ import annotations

import logging
from dataclasses import replace
from uuid import uuid4

from amends.integrations.agents.base.identity import join_id, task_workflow_id
from amends.integrations.agents.conversation.decisions import (
    Action,
    Arrival,
    Decision,
    TaskName,
    digest_name,
    name_tries,
)
from amends.integrations.agents.conversation.messages import join_turn
from amends.integrations.agents.state.context import RunContext, list_enclosing, position
from amends.integrations.agents.state.continued_turns import ContinuedTurns
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.state.undo_gate import UNDO_TOOL, UndoGate
from amends.producers import current_run_id, workflow
from amends.producers.extension import Exclusive, configure, find_handle
from amends.producers.extension.model import Tracking
from amends.schemas.attributes.undo_requests import CONTINUES, MESSAGE
from amends.schemas.rules.undo_requests import NAME_LENGTH
from amends.tools.calling.blocks import find_owner

logger = logging.getLogger(__name__)


_ANY_TASK = digest_name("")


def arrive(run: RunContext) -> None:
    """Complete a run that has just been created. Never waits."""
    request = run.request
    outer, call = position.get()
    unrelated = None
    if outer is not None and _is_unrelated(run, outer, call):
        unrelated = list_enclosing()[-1].notice
        _detach(run, outer)
    else:
        run.outer = outer
        run.outer_call = call
    run.root = outer.root if outer is not None and run.is_child else run
    run.notice.thread = request.thread
    if run.outer is None:
        run.turn_message = join_turn(run.notice, unrelated)
    if run.settings.keeps_finished:
        run.keeps_finished = run.is_root
        if not run.keeps_finished:
            logger.warning('chat="keep" acts as chat=True in this run, because another workflow encloses it.')
    if run.can_be_undone and run.settings.is_chat and any(name == UNDO_TOOL for name, _, _ in run.toolbox.listed):
        run.undo_gate = UndoGate()
    own = _name_own_task(run)
    message = run.turn_message if own.task != request.task else ""
    previous = None
    if request.previous is not None and not run.is_named_by_parent:  # the parent decides whether a child can be resumed
        previous = TaskName(request.previous_id or run.name_task(request.previous).id, request.previous)
    adopt(run, Decision(Action.RESUME if request.resuming else Action.BEGIN, own, message, previous))


def _is_unrelated(run: RunContext, outer: RunContext, call: ToolInvocation | None) -> bool:
    """Return whether a run has merely inherited the context of `outer`.

    Suppose that a tool adds a reminder to a scheduler. The scheduler sets its timer again, so every later job has
    that tool's context, also those of other users.
    """
    handle = outer.calls.handle
    if handle is not None and handle.is_finished:
        return True
    if run.is_sub_agent or "parent" in run.options:
        return False
    if run.request.thread in (None, *(each.request.thread for each in list_enclosing())):
        return False
    return outer.has_ended if call is None else call.has_ended_before_task()


def _detach(run: RunContext, outer: RunContext) -> None:
    """Make the workflow a root, unless the caller has opened a workflow of its own around the run."""
    around = find_handle(find_owner(of_workflow=True))
    is_inherited = around is not None and around.config.workflow_id == outer.workflow.id
    if is_inherited and "parent" not in run.options:
        run.settings = replace(run.settings, of_workflow={**run.options, "detached": True})


def _name_own_task(run: RunContext) -> TaskName:
    """Return the task that the request names."""
    request = run.request
    if run.turn_message and not request.resuming:
        if _can_name_tries(run):
            return run.name_task(next(name_tries(run.turn_message)))
        logger.warning("answering() has no effect, because the `workflow_id` option leaves out the task's id.")
    own = task_workflow_id(run.settings.workflow_id, request.thread, request.task, uuid4().hex)
    if run.outer is not None:
        return TaskName(_join_outer(run, run.outer, own), request.task)
    return TaskName(request.workflow_id or own, request.task)


def _join_outer(run: RunContext, outer: RunContext, own: str) -> str:
    """Tell the outer run of an inner one, and return its workflow id. `own` is the id that it would have alone."""
    call = run.outer_call
    given = run.request.workflow_id
    if call is not None:
        call.children += 1
    if run.is_sub_agent and run.request.resuming:  # a tool may answer its sub-agent's pause
        given = given or outer.children.find_paused(run.request.task)
    run.is_named_by_parent = run.is_child and given is None and run.settings.workflow_id is None
    if run.is_named_by_parent:  # a resumed parent derives the same id, and finds its child
        if call is not None and call.call.id:
            own = outer.names.name_child(call.call, outer.toolbox.find(call.call), call.children)
        if outer.options.get("on_existing") == "retry":  # its earlier run may have used the name
            own = f"{own}.{current_run_id()}"
        own = join_id(outer.workflow.id, own)
    id = given or own
    outer.children.add(id)
    if call is not None and run.is_sub_agent:
        call.sub_agents.add(id)
    return id


def _can_name_tries(run: RunContext) -> bool:
    return run.settings.workflow_id is None or _ANY_TASK in run.name_task(_ANY_TASK).id


def describe_arrival(run: RunContext) -> Arrival:
    """Return what the options and the adapter say of the run, before its start."""
    request = run.request
    reports = run.reports
    is_later_turn = bool(request.thread) and not request.is_first
    may_follow_task = is_later_turn and not run.is_child and run.is_root
    return Arrival(
        run.decision.name,
        run.name_task,
        uuid4().hex,
        run.decision.previous,
        run.turn_message,
        can_name_tries=bool(run.turn_message or request.resuming) and _can_name_tries(run),
        may_regenerate=reports.may_regenerate,
        is_chat=run.settings.is_chat,
        keeps_tasks_open=run.settings.keep_open is not None and may_follow_task,
        may_be_unsaved=request.may_be_unsaved,
        discards_pause=reports.discards_pause,
        discards_kept_task=reports.discards_kept_task,
        fences_talk=run.settings.fences_talk,
        continues_turns=run.keeps_finished and reports.may_continue,
        is_resume=request.resuming,
        retry=reports.retry,
        approves_nothing=reports.approves_nothing and run.settings.is_chat and run.outer is None,
        is_message=reports.is_message,
        response=reports.resumed_response,
    )


def adopt(run: RunContext, decision: Decision, paused_by: str | None = None, *, is_ahead: bool = False) -> None:
    """Give the run its task, and a workflow that has yet to be entered. `paused_by` names the pause to end."""
    run.decision = decision
    options = dict(run.options)
    if run.is_named_by_parent:
        options["on_existing"] = "resume"
    elif run.is_resuming:
        options["on_existing"] = "resume_only"
    elif run.message or is_ahead:  # a second delivery derives the same id, and a late start cannot take over
        options["on_existing"] = "refuse"
    elif run.task is not None and not isinstance(run.settings.workflow_id, str):
        options.setdefault("on_existing", "resume")
    gate = None if run.is_sub_agent else run.toolbox.build_gate()
    run.workflow = workflow(decision.name.id, undo_abandoned=True, gate=gate, **options)
    exclusive = Exclusive(paused_by or run.request.paused_by, awaits_status=bool(run.message) or is_ahead)
    task_settings = run.settings.outermost or run.settings
    has_own_rule = task_settings.requires or task_settings.succeeded  # which may have counted on an accepted call
    run.continued = ContinuedTurns(decision.continues, run.names, can_be_undone=run.can_be_undone)
    # The digest of a message begins with what `shorten` makes of its id.
    for_offer = (MESSAGE, run.turn_message[:NAME_LENGTH]), (CONTINUES, run.continued.text)
    configure(
        run.workflow,
        tracking=Tracking.UNLESS_ABANDONED,
        exclusive=exclusive,
        shortens_waits=True,
        attributes=for_offer if run.can_be_undone else (),
        keeps_finished=run.keeps_finished,
        keeps_answer=task_settings.is_chat and not (has_own_rule or run.is_child),  # only a root's is reported
    )
