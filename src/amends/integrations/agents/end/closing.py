"""The end of a run: whether its task succeeds, fails or stays open, and what the caller receives.

With `chat="keep"`, an exception or a limit keeps the finished calls, unless a guardrail has caused it.

Otherwise, an exception rolls the workflow back, and then propagates with the report as a note.
`RolledBack` has the `workflow_id`,
the rollback's `report` and the framework's `result`. After any run, `agent.last_run` has its `workflow_id`, `outcome`,
`report` and whether it is `paused`. If runs overlap, use `on_end=`, which is called with each of them.

An interrupt or a pending approval pauses the workflow. Operators see the pause in `amends workflows list`, and amends
logs a warning if it outlasts an undo window.

A tool that pauses the run from its own code may have acted before it did. On a rollback, that call is probed or left to
an operator, unless its contract has `interrupts_before_acting=True`. If the run succeeds, no incident opens. The
framework runs the tool again from its start, so an effect before the interrupt then stays twice, unless the tool has an
idempotency key.

If the framework rejects a resume before anything has run, for example because an answer is missing, its exception
propagates and the task stays paused.

An expired pause is rolled back. Resuming it then raises `RolledBack`, because the checkpoint still describes bookings
that are gone. The same applies to any other run that was rolled back.
"""

from __future__ import annotations

import asyncio
import logging
from asyncio import CancelledError
from contextlib import suppress

from amends.integrations._modes import Mode
from amends.integrations.agents.conversation.earlier_tasks import SUPERSEDED
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.end.causes import find_cause, start_for_pause
from amends.integrations.agents.end.notice import complete_notice
from amends.integrations.agents.end.parents import hand_over, report_to_parent
from amends.integrations.agents.end.pauses import prepare_resume
from amends.integrations.agents.end.verdict import (
    Cause,
    Judge,
    end_declined_children,
    has_objection,
    is_judged,
    may_leave_unknown,
)
from amends.integrations.agents.errors import REPEATED_ID, EarlierTaskOpen, RolledBack, build_bare_report
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.states import State
from amends.producers import Story, Succeeded, Unconfirmed
from amends.producers.extension.model import ROLLBACK_PHASES, success_not_written
from amends.schemas.rules.interrupted_turns import UNCONTINUED
from amends.tools.errors import AlreadyRunning, AmendsError, WorkflowTurned

logger = logging.getLogger(__name__)


_finishing: set[asyncio.Task[None]] = set()  # the event loop holds only weak references


async def end_run(run: RunContext, mode: Mode, error: BaseException | None) -> None:
    """See `Run.end`."""
    if run.state is not State.RUNNING:
        return
    run.move(State.ENDING)
    run.notice.is_unjudged &= error is not None
    finishing = _finish(run, mode, error)
    is_answered_chat = run.settings.is_chat and error is None and run.outer is None
    must_outlive_caller = is_answered_chat and mode.is_async and run.calls.journal.has_failed_call()
    if not must_outlive_caller:
        await finishing
        return
    # Resolving a failure takes seconds. A user who has read the streamed answer may leave, which must undo nothing.
    task = asyncio.create_task(finishing)
    _finishing.add(task)
    task.add_done_callback(_finishing.discard)
    await asyncio.shield(task)


async def _finish(run: RunContext, mode: Mode, error: BaseException | None) -> None:
    """End the workflow. `error` is the framework's exception."""
    workflow = run.workflow
    judge = Judge(run)
    cancellation = await start_for_pause(run, mode, error) if run.is_ahead else None
    cause: Cause = cancellation or find_cause(run, error)
    is_cut_off = is_duplicate = False
    try:
        if isinstance(cause, Exception | None):  # a cancelled run must not wait
            await run.calls.settle_errors(mode)
        cause = await judge.find_verdict(mode, cause)
        is_duplicate = _is_mere_duplicate(run, cause)
        if run.keeps_finished and is_judged(run) and not (is_duplicate or isinstance(cause, str | None)):
            run.is_interrupted = not has_objection(run, cause)
        run.is_interrupted &= workflow.status() not in ROLLBACK_PHASES
        is_cut_off = run.is_interrupted and _was_stopped_inside_call(run, cause)
        if is_cut_off:
            prepare_resume(run, is_stopped=True, is_pausing=False)
        elif run.is_interrupted and isinstance(cause, Exception | None):  # a stopped run can still be resumed
            await _keep_finished(run, mode)
        elif is_duplicate and isinstance(cause, EarlierTaskOpen):
            run.notice.refusal = cause
        elif isinstance(cause, str | Exception) and is_judged(run):
            run.report = await mode.either(workflow.fail, workflow.fail_async, cause, within=run.settings.report_within)
        elif cause is not None and run.reports.objection and is_judged(run):  # its lease would keep the calls
            await mode.either(workflow.fail, workflow.fail_async, run.reports.objection, within="1ms")
    except BaseException as interruption:  # the workflow must still be closed; `_raise_for` deals with the cause
        cause = interruption
    try:
        is_success = is_duplicate or (run.is_interrupted and isinstance(cause, Exception))
        failure = cause if isinstance(cause, BaseException) and not is_success else None
        await mode.exit(workflow, CancelledError() if is_cut_off else failure)
        if run.state is State.KEPT_OPEN and workflow.status() in ROLLBACK_PHASES:
            run.move(State.ENDED)
            report = await mode.blocking(run.look_up_report)
            run.report = report or Story("The rollback has not finished.", complete=False)
            cause = cause or "it was rolled back while the agent was running"
        elif isinstance(workflow.outcome, Unconfirmed) and run.calls.handle is not None:
            cause = cause or run.calls.handle.find_takeover()
    except WorkflowTurned as rolling_back:
        if run.is_paused:
            run.move(State.ENDED)
        run.report = await mode.blocking(run.look_up_report) or build_bare_report(rolling_back)
        cause = "its success was not accepted"
    except AlreadyRunning as taken:
        cause = taken
    finally:
        if isinstance(cause, str) and SUPERSEDED in str(run.report) and not run.calls.journal.starts:
            cause = run.report = None  # it has only talked, so its answer stands
        is_pause_taken_over = run.is_paused and isinstance(cause, AlreadyRunning)
        if run.state is State.ENDING or is_pause_taken_over:
            run.move(State.ENDED)
        run.notice.is_unjudged = False
        if run.calls.is_enforced:
            complete_notice(run, cause, is_duplicate=_is_mere_duplicate(run, cause))
            if run.outer is not None:
                report_to_parent(run, run.outer, has_succeeded=cause is None)
        _notify(run)
    _raise_for(run, cause, error, judge.remark)
    if run.notice.may_be_undone and isinstance(workflow.outcome, Unconfirmed) and not run.settings.is_chat:
        unwritten = success_not_written(workflow.id, workflow.outcome.reason)
        run.stop_parent(unwritten)
        raise unwritten
    if cause is None and is_judged(run) and run.outer is not None and not run.outer.has_ended:
        await hand_over(run, run.outer, mode)


def _is_mere_duplicate(run: RunContext, cause: Cause) -> bool:
    """Return whether a chat's turn was stopped at its first effect, because a finished turn has made the same call.

    It ends as answered. As an interrupted or failed turn it would offer Retry, which would make the call again.
    The duplicate of a turn that still runs is no answer, because it would hide that turn's interruption.
    """
    if not (isinstance(cause, EarlierTaskOpen) and cause._is_answered):
        return False
    is_new_turn = run.settings.is_chat and run.is_new_task and not run.is_child
    has_work = run.calls.journal.starts or run.children.has_any or run.decision.continues
    return is_new_turn and is_judged(run) and not has_work


def _was_stopped_inside_call(run: RunContext, cause: Cause) -> bool:
    """Some frameworks report Stop as an error. The turn must still end as cancelled, or its call is given up."""
    if not (run.reports.is_cancelled and isinstance(cause, Exception | None)):
        return False
    last_attempts = {call._step_id: call for call in run.calls.journal.calls() if call._step_id}
    return any(call.took_effect is None and not call._is_handled for call in last_attempts.values())


async def _keep_finished(run: RunContext, mode: Mode) -> None:
    """Prepare the success of an interrupted turn, which abandons its unfinished calls."""
    run.names.save(Note(interruption=UNCONTINUED))
    with suppress(AmendsError):  # the processor resolves them later, and the caller must get its own error
        if run.children.paused:
            await mode.blocking(end_declined_children, run)
        if not run.calls.journal.can_resolve_later():
            await run.calls.resolve(mode, is_brief=may_leave_unknown(run))
    run.calls.abandon_unreported()


def _notify(run: RunContext) -> None:
    id = run.workflow.id
    if run.earlier is not None:
        run.earlier.close()
        kept = (run.notice.starts.get(each._step_id) for each in run.notice.done + run.notice.done_before)
        run.earlier.work.note_kept(list(filter(None, kept)))
    has_answered = not run.is_interrupted and run.notice.refusal is None
    if run.earlier is not None and isinstance(run.workflow.outcome, Succeeded) and has_answered:
        run.earlier.note_answer()
        if run.note and not run.reports.has_read_note:
            logger.warning("workflow %r: give the model the task's `note`, which corrects its conversation.", id)
        for child in sorted(run.children.unlisted):
            logger.warning(
                "workflow %r has succeeded without continuing its unfinished child %r. That child is rolled back "
                "when its lease or pause expires, which can revert later work on the same records.",
                id,
                child,
            )
    if run.settings.on_end is not None:
        try:
            run.settings.on_end(run.run)
        except Exception:  # it must not hide the outcome
            logger.exception("on_end raised an exception for workflow %r", id)


def _raise_for(run: RunContext, cause: Cause, error: BaseException | None, remark: str) -> None:
    """Raise what the caller must get, unless that is the framework's own error."""
    report = run.report
    id = run.workflow.id
    is_own_rollback = isinstance(cause, WorkflowTurned) and cause.workflow_id == id
    is_rolled_back = isinstance(cause, str) or is_own_rollback
    if report is not None and is_rolled_back:
        if run.settings.raises or error is not None:
            why = cause if isinstance(cause, str) else "it was rolled back while the agent was running"
            raise RolledBack(
                f"workflow {id!r} failed: {why}.{remark}\n{report}",
                report=report,
                result=run.reports.result,
                workflow_id=id,
                phase=run.workflow.status().value,
            )
    elif isinstance(cause, BaseException):
        is_id_in_use = isinstance(cause, AlreadyRunning) and not cause.step
        if run.may_repeat_id and is_id_in_use:
            cause.add_note(f"amends: {REPEATED_ID.format(id, 'is not resumed')}")
        if report is not None:
            cause.add_note(f"amends: workflow {id!r} failed.{remark} {report}")
        if run.state is State.KEPT_OPEN:
            cause.add_note(
                f"amends: workflow {id!r} is still open, and nothing was undone. The thread's next message "
                f"continues it. If its pause expires first, it is rolled back.{remark}"
            )
        if cause is not error:
            raise cause
