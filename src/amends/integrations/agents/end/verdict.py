"""Decides whether a run that has returned succeeds, fails or stays open. `base.ending` has the default rule."""

from __future__ import annotations

import logging
from functools import partial

from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.base.ending import Ending, SuccessRule, find_replaced, is_objection, why_failed
from amends.integrations.agents.conversation.decisions import Action
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.turns import ask_rule, may_keep_after
from amends.integrations.agents.end.pauses import explain_pause_limit, save_for_resume
from amends.integrations.agents.end.summary import build_ending
from amends.integrations.agents.state.context import RunContext
from amends.producers.extension.model import ROLLBACK_PHASES, StatusView
from amends.schemas.attributes.chats import INTERRUPTION
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.tools.definition.durations import duration_ms
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)


Cause = BaseException | str | None
"""The exception that a run ends with, why it has failed without one, or None if it succeeds or pauses."""

# Less than the 15 minutes for which the processors are sure to remember a thread.
_UNSAVED_PAUSE = "10m"
OBJECTION_CHARACTERS_MAX = 500


class Judge:
    """Finds the verdict on one run.

    Attributes:
        remark: For the caller, why the task was not kept open, or is kept open for a short time.
    """

    def __init__(self, run: RunContext) -> None:
        self._run = run
        self.remark = ""

    async def find_verdict(self, mode: Mode, cause: Cause) -> Cause:
        """Return the final cause, given the one that `causes` has found."""
        run = self._run
        if not is_judged(run) or not (cause is None or _may_keep_open(run, cause)):
            return cause
        try:
            if run.children.stopped and run.has_unsettled():  # the next task would not find them
                await mode.blocking(run.settle, before_effect=False)
            if cause is None:
                if run.held is not None and (run.held.has_earlier_requests or run.held.calls()):
                    await mode.blocking(_drop_unmade_calls, run, run.held)
                has_declined_children = run.children.paused and run.is_resuming and run.settings.is_chat
                if has_declined_children:
                    await mode.blocking(end_declined_children, run)
                if await self._succeeds_without_outcomes(mode):
                    return None
                # A failure waits, because its user will try again and a later probe could find that call.
                await run.calls.resolve(mode)
            return self._decide(cause if isinstance(cause, Exception) else None)
        except Exception as own:  # from the ledger or the user's rule
            if not isinstance(own, AmendsError):
                run.reports.objection = "its `succeeded` rule raised an exception"
            return own

    async def _succeeds_without_outcomes(self, mode: Mode) -> bool:
        """Return whether the run succeeds without waiting for a probe that is slow, or whose service is down."""
        run = self._run
        journal = run.calls.journal
        if not (journal.has_unknown() and may_leave_unknown(run)):
            return False
        has_guess = any(call._is_guess for call in journal.calls())  # its probe decides whether a task has failed
        if not run.settings.is_chat and (has_guess or not journal.can_resolve_later()):
            return False  # nobody is waiting for the answer
        if not journal.can_resolve_later():
            await run.calls.resolve(mode, is_brief=True)
        return self._decide(None) is None

    def _decide(self, error: Exception | None) -> Cause:
        """Keep the task open or judge it."""
        run = self._run
        rule = run.settings.keep_open
        ending = build_ending(run, run.calls.journal.calls(), error, _explain_giving_up(run) if error is None else "")
        if rule is not None and _may_keep_open(run, error):
            reason, broken = ask_rule(rule, ending)
            error = error if broken is None else broken
            obstacle = _find_obstacle(run) if reason else ""
            if obstacle:
                logger.warning("workflow %r cannot be kept open, so it ends now: %s", run.workflow.id, obstacle)
                self.remark = f" It could not be kept open: {obstacle}."
            elif reason:
                save_for_resume(run, is_pausing=False, has_answered=error is None)
                run.calls.abandon_unreported()
                run.keep_open(reason, None if error is None else self._shorten_pause())
                return error
        return _judge(run, ending) if error is None else error

    def _shorten_pause(self) -> str | None:
        """Return a shorter pause for a task that has raised, if a late rollback could meet a task that missed it."""
        remedy = self._run.reports.remedy_for_unsaved
        if not remedy or duration_ms(self._run.settings.pause) <= duration_ms(_UNSAVED_PAUSE):
            return None
        self.remark = (
            f" No stored message names it, so its pause lasts only {_UNSAVED_PAUSE}. For the whole pause, {remedy}."
        )
        return _UNSAVED_PAUSE


def _judge(run: RunContext, ending: Ending) -> str | None:
    """Return why a run that has returned fails, or else prepare its success."""
    settings = run.settings
    # If another run has ended the task, that is why this run's calls have failed, and its answer must not count.
    is_chat = settings.is_chat and (run.workflow.status() is Phase.RUNNING or _is_kept_by_lease(run.calls.status))
    excuses_all = run.keeps_finished and is_chat
    if excuses_all:
        run.is_interrupted = bool(ending.gave_up) and not has_objection(run, ending.gave_up)
        if run.is_interrupted:
            return None
    rule = partial(_ask_rule, run, settings.succeeded) if settings.succeeded else None
    if why := run.reports.objection or why_failed(ending, rule, is_chat=is_chat, excuses_all=excuses_all):
        return why
    may_hide_failure = rule is None and not is_chat and not all(call.succeeded for call in ending.calls)
    if may_hide_failure and (replaced := find_replaced(ending.calls, run.toolbox.optional())):
        logger.warning(
            "workflow %r succeeds although %s failed, because a later try with other arguments has succeeded. "
            "If each call was needed, check that in a `succeeded` rule.",
            run.workflow.id,
            " and ".join(replaced),
        )
    if run.message and run.decision.action is Action.CONTINUE:
        run.names.save(Note(answered=run.message))
    run.calls.abandon_unreported()
    return None


def is_judged(run: RunContext) -> bool:
    """Return whether the run decides on its task's outcome."""
    return not run.is_paused and not run.has_repeated_id and run.calls.is_enforced


def has_objection(run: RunContext, cause: Cause) -> bool:
    """Return whether the application or a guardrail has rejected the run."""
    return bool(run.reports.objection) or is_objection(cause, run.adapter.objections)


def _may_keep_open(run: RunContext, cause: object) -> bool:
    """Return whether the `keep_open` rule is asked about this ending."""
    status = run.calls.status
    if run.settings.keep_open is None or run.reports.is_cancelled:
        return False
    if run.options.get("parent"):  # no message continues a child workflow
        return False
    if status is not None:
        is_own = status.phase is Phase.RUNNING and not status.parent_id and not status.superseded
        if not is_own:
            return False
    return isinstance(cause, BaseException | None) and may_keep_after(cause)


def may_leave_unknown(run: RunContext) -> bool:
    """Return whether a success may leave its unknown outcomes to the processor."""
    if run.settings.succeeded or run.settings.keep_open:  # the user's rule may read those outcomes
        return False
    return run.calls.handle is not None and not run.calls.journal.relies_on_unknown()


def end_declined_children(run: RunContext) -> None:
    """End the sub-agents that are still paused because the user has declined the calls that ran them. Blocks."""
    assert run.earlier is not None
    for id in list(run.children.paused):
        if run.earlier.end_paused_child(id):
            del run.children.paused[id]
    reports = run.earlier.work.list_undone()
    run.notice.undone_before |= {id: reports[id] for id in run.earlier.work.ended_pauses if id in reports}


def _drop_unmade_calls(run: RunContext, held: HeldCalls) -> None:
    """Decline the calls that the run has gone on without. An unused approval fails the run. Blocks."""
    if unused := held.find_unused_grants({call._step_id for call in run.calls.journal.calls()}):
        reason = f"an operator approved {' and '.join(each.tool for each in unused)}, but the call was never made"
        logger.warning("workflow %r: %s", run.workflow.id, reason)
        run.reports.gave_up = run.reports.gave_up or reason
    run.decline(*held.calls())


def _is_kept_by_lease(status: StatusView | None) -> bool:
    """Return whether the run was silent for so long that the processor has ended its turn as interrupted."""
    if status is None or status.superseded or status.phase in ROLLBACK_PHASES:
        return False
    return INTERRUPTION in status.attributes


def _ask_rule(run: RunContext, rule: SuccessRule, ending: Ending) -> bool | str:
    """Ask the `succeeded` rule, and record its reason for the next attempt's model."""
    verdict = rule(ending)
    if isinstance(verdict, str) and run.settings.find_runtime():
        run.names.save(Note(objection=verdict[:OBJECTION_CHARACTERS_MAX]))
    return verdict


def _explain_giving_up(run: RunContext) -> str:
    """Return why the run is unfinished. A sub-agent that has only read answers its caller all the same."""
    reason = run.reports.gave_up
    fails_by_invalid_call = run.calls.invalid.tool and not run.settings.is_chat
    if not reason and fails_by_invalid_call:
        reason = f"its last call of {run.calls.invalid.tool} {run.calls.invalid.describe()}"
    if run.children.paused:  # its calls would be undone when its pause expires, long after a reported success
        return reason or "the run ended while a sub-agent was still paused"
    if not reason or not run.is_sub_agent:
        return reason
    if run.children.has_any or run.is_resumed:  # it may have effects that its journal does not show
        return reason
    is_required = run.outer_call is not None and run.toolbox.find(run.outer_call.call).is_required
    has_effects = any(call._effect is not Effect.NONE for call in run.calls.journal.calls())
    return reason if is_required or has_effects else ""


def _find_obstacle(run: RunContext) -> str:
    """Return why no later message could find this task, or ""."""
    if run.reports.why_not_continuable:
        return run.reports.why_not_continuable
    if run.children.paused:
        return "a sub-agent is still paused, and a new message would not resume it"
    if not run.request.thread or not run.task:
        return "the run has no thread, so no message could continue it"
    if run.name_task(run.task).id != run.workflow.id:
        return "its id does not follow from its thread and its task, so no message could find it"
    return explain_pause_limit(run)
