"""Leaves a run that pauses or was cancelled in a state from which any process can resume it."""

from __future__ import annotations

import logging

from amends.integrations.agents.base.ending import why_failed
from amends.integrations.agents.conversation.decisions import Action
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.turns import name_pause
from amends.integrations.agents.end.summary import build_ending
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.states import State
from amends.producers.extension import why_cannot_pause
from amends.schemas.rules.unanswered_pauses import PreparedSuccess
from amends.tools.definition.durations import DefaultDuration, duration_ms

logger = logging.getLogger(__name__)


def prepare_resume(run: RunContext, *, is_stopped: bool, is_pausing: bool) -> None:
    """Save what a resume needs. The parent of a run that `is_stopped` must wait for its rollback."""
    if (runtime := run.settings.find_runtime()) is not None:
        runtime.run_outside_collection(lambda: save_for_resume(run, is_pausing=is_pausing, has_answered=is_pausing))
    if is_stopped and run.outer is not None and run.is_child and run.calls.is_enforced:
        run.outer.children.stopped[run.workflow.id] = run.outer_call.call.id if run.outer_call else None


def pause(run: RunContext, reason: str, *, is_untouched: bool) -> None:
    """Have the workflow pause when its block ends. If the run `is_untouched`, that is the pause which it has found."""
    run.move(State.PAUSED)
    if run.outer is not None and run.is_sub_agent:
        run.outer.children.paused[run.workflow.id] = run.task
    run.calls.abandon_unreported()
    if run.settings.is_chat and (success := run.found.if_unanswered if is_untouched else _prepare_success(run)):
        run.names.save(Note(if_unanswered=success))
    run.workflow.pause(reason, lasting=run.settings.pause)


def _prepare_success(run: RunContext) -> PreparedSuccess | None:
    """Return how a chat's task succeeds if its pause is never answered, or None if it then fails.

    A user who has answered an earlier pause knows of the task's work. Without that, an expired pause is undone,
    which releases what an abandoned conversation holds, and so is a sub-agent, whose work no message shows.
    """
    handle = run.calls.handle
    if handle is None or not handle.is_enforced or run.reports.objection:
        return None
    if run.is_child and not run.is_resumed:
        return None
    lost = run.calls.journal.find_steps_only_of(run.reports.unanswered)
    kept = tuple(call for call in run.calls.journal.calls() if call._step_id not in lost)
    try:
        if why_failed(build_ending(run, kept), run.settings.succeeded, is_chat=True, excuses_all=run.keeps_finished):
            return None
    except Exception:  # an operator can still undo what is kept, but not redo what is undone
        logger.exception("the `succeeded` rule raised an exception at a pause of workflow %r", run.workflow.id)
    may_be_known = run.keeps_finished or run.is_resumed or run.reports.is_pause_unnamed
    return PreparedSuccess((*handle.abandoned_steps(), *sorted(lost)), handle.handled_requests(), may_be_known)


def save_for_resume(run: RunContext, *, is_pausing: bool, has_answered: bool) -> None:
    """Record what a process that resumes the run cannot learn from its steps. Never waits."""
    reports = run.reports
    notes = run.children.build_notes(is_pausing=is_pausing)
    if has_answered and run.message:
        notes.append(Note(answered=run.message))
    has_other_response = reports.resumed_response not in (None, reports.response)
    has_left_pause = run.decision.action is Action.RESUME and has_other_response
    if has_answered and has_left_pause:  # the note lets a later run reject a second answer to that pause
        notes.append(Note(answered=name_pause(run.names.message, reports.resumed_response)))
    run.names.save(*notes, is_last=True)
    run.calls.index.save(is_last=True)
    if run.held is not None:
        run.held.save()


def explain_pause_limit(run: RunContext) -> str:
    """Return why the workflow cannot pause for as long as the options say, or ""."""
    lasting = run.settings.pause  # the default is shortened instead
    return "" if isinstance(lasting, DefaultDuration) else why_cannot_pause(run.workflow, duration_ms(lasting))
