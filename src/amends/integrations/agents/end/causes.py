"""Finds the exception with which a run ends, and whether the run pauses instead."""

from __future__ import annotations

import logging

from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import Held, build_pending
from amends.integrations.agents.approvals.requests import HeldCall
from amends.integrations.agents.base.adapter import Verdict
from amends.integrations.agents.end.pauses import explain_pause_limit, pause, prepare_resume
from amends.integrations.agents.errors import ApprovalOverdue, NotProtected
from amends.integrations.agents.state.context import RunContext
from amends.tools.errors import NotApproved

logger = logging.getLogger(__name__)


async def start_for_pause(run: RunContext, mode: Mode, error: BaseException | None) -> BaseException | None:
    """Start a run that has gone ahead if it pauses, so that it can be resumed. Return what has interrupted that."""
    is_interrupt = error is not None and run.adapter.judge_error(error) is Verdict.CONTROL
    try:
        if is_interrupt or (error is None and run.reports.pause_reason is not None):
            await run.catch_up(mode)
    except BaseException as interruption:  # the workflow must still be closed
        return interruption
    return None


def find_cause(run: RunContext, raised: BaseException | None) -> BaseException | None:
    """Return the exception that ends the workflow, and pause the workflow if the run can be resumed."""
    reports = run.reports
    if run.earlier is not None and not run.children.stopped:  # those are settled before the verdict
        run.earlier.close()
    cause = _read_error(run, raised)
    if cause is None or isinstance(cause, Exception):
        cause = run.calls.stopped or cause  # the framework may have swallowed or wrapped the error that stopped the run
        cause = cause or _find_bypass(run)
    waiting = {} if run.held is None else run.held.fresh
    if cause is None and waiting and reports.pause_reason is None:  # middleware may have swallowed the interrupt
        cause = build_pending(run.workflow.id, waiting, has_waited=False)
    awaits_operator = bool(waiting) if cause is None else isinstance(cause, NotApproved) and not cause.rejected
    if awaits_operator and waiting and run.would_restart and (overdue := _find_overdue(run, waiting)):
        cause = overdue
        awaits_operator = False
    reason = reports.pause_reason
    is_pausing = awaits_operator or (cause is None and reason is not None)
    if is_pausing and (why := explain_pause_limit(run)):
        cause = ValueError(f"{why}. The run has failed instead of pausing.")
        awaits_operator = False
    parent_waits_too = awaits_operator and waiting and _hold_in_parent(run, waiting)
    if not parent_waits_too:
        run.stop_parent(cause)
    if awaits_operator:
        reason = "waiting for an operator's approval"
    elif isinstance(cause, Exception):
        reason = None
    is_stopped = not isinstance(cause, Exception | None)
    if run.has_repeated_id and cause is not None:
        run.workflow.leave_open(run.settings.pause)  # the earlier task's success must not be contradicted
    elif is_stopped or reason is not None:
        prepare_resume(run, is_stopped=is_stopped, is_pausing=reason is not None)
        if reason is not None:
            pause(run, reason, is_untouched=_is_rejected_resume(run, raised))
    return cause


def _read_error(run: RunContext, raised: BaseException | None) -> BaseException | None:
    """Return the framework's exception, unless that stands for a pause, which this then reports."""
    reports = run.reports
    if raised is None:
        return reports.rehearsed_error if reports.pause_reason is None else None
    if run.adapter.judge_error(raised) is Verdict.CONTROL:
        reports.pause_reason = reports.pause_reason or "interrupt"
    elif _is_rejected_resume(run, raised):
        raised.add_note(f"amends: nothing has run, so workflow {run.workflow.id!r} is still paused.")
        reports.pause_reason = "its last resume was rejected"
    else:
        return raised
    return None


def _is_rejected_resume(run: RunContext, error: BaseException | None) -> bool:
    """Return whether the framework has raised before it did anything, and so still waits at its interrupt."""
    reports = run.reports
    was_interrupted = run.found.pause_reason is not None and not run.found.is_kept
    is_untouched = was_interrupted and run.adapter.reports_progress and not reports.has_progressed
    if not is_untouched or not isinstance(error, Exception):
        return False
    return run.calls.stopped is None and not reports.is_cancelled


def _find_bypass(run: RunContext) -> NotProtected | None:
    if not (names := run.reports.find_bypassed()):
        return None
    error = NotProtected(
        f"{run.adapter.name} ran {', '.join(names)} without calling the hook of amends, so these calls may "
        "not be recorded and cannot be undone. Check that no other hook or middleware replaces it."
    )
    if run.calls.is_enforced:
        return error
    logger.warning("%s", error)
    return None


def _find_overdue(run: RunContext, waiting: Held) -> ApprovalOverdue | None:
    """Return the error that fails the whole task, for a child that a resume would start again and that must wait."""
    tools = " and ".join(dict.fromkeys(request.tool for request in waiting.values()))
    if not run.is_sub_agent:  # a child with its own `protect` pauses
        logger.warning(
            "workflow %r waits for the approval of %s. A resume starts its agent again, so calls without a contract "
            "or with other arguments run a second time.",
            run.workflow.id,
            tools,
        )
        return None
    return ApprovalOverdue(
        f"no operator approved {tools} in time, so that call was not made. The sub-agent of workflow "
        f"{run.workflow.id!r} cannot pause, because a resume would start it again.",
        rejected=True,
    )


def _hold_in_parent(run: RunContext, waiting: Held) -> bool:
    """Let the parent wait for a child's requests too. Return False if there is no parent, or it is not recorded."""
    outer = run.outer
    call = run.outer_call
    id = run.workflow.id
    if outer is None or outer.held is None or not run.is_child:
        return False
    steps = {step._replace(child=id): request for step, request in waiting.items()}
    if call is None:  # the child is a node of its parent's graph
        outer.held.hold(id, HeldCall("", False, steps))
    else:
        call.hold(steps, has_waited=call.may_wait)
    return True
