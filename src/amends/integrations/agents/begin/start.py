"""The start of a run: it chooses its task, opens its workflow and deals with its thread's other tasks.

One run owns a task. A resume of a task whose run is alive raises `AlreadyRunning`, after about three seconds and before
any effect. If that run was killed, the resume continues the task instead. A resume of a task that has succeeded raises
`Rejected`, and so does one that answers a pause which the task has left behind. LangGraph recognises an old pause only
if you resume with the interrupt's id, and returns the final state for a late answer to the thread's last pause.

Unless a task was kept open, a thread's next message starts a new task, whose model is told what was undone. A late undo
could revert the new task's work, so the new task first deals with the thread's other tasks, as `conversation.decisions`
says. It waits up to `report_within` for a rollback, but not for undos that need an operator, and three times as long
for a sign from a task that may be dead.

The new task also stops before a call that the rollback of a paused or running task would revert, because the two undos
have the same target. Whenever it stops or its time runs out, it raises `EarlierTaskOpen`, whose `retry_safe` says
whether to send the request again. If a process died inside a tool, its rollback waits for that call's own lease.

A resume makes the same checks, and also stops before a call that a task has made during its pause; the resumed task is
then rolled back. A running task does not know of a newer one, so without `overlap="refuse"` it can repeat that task's
call, and in LangGraph either task can hide the other's checkpoints. amends logs a warning when tasks overlap.

If Kafka or the processor does not answer within two seconds, a new task runs ahead without a workflow. Its first side
effect or pause then waits for the start and for the checks above. It raises `EarlierTaskOpen` if they find a rollback,
because the model has not been told of that. A turn that only talks or reads leaves no record. These runs wait at their
start instead, because their end decides on other work: a resume, a branch, a message that is known to end a pause, a
run inside another workflow, and an agent with `keep_open`, `requires` or `on_existing`. So does a run whose id leaves
out its task, or that has a previous task but no thread. A run that goes ahead under the id of a task
that was stopped does not resume that task.
"""

from __future__ import annotations

from asyncio import CancelledError
from contextlib import suppress
from dataclasses import replace
from functools import partial

from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.begin.arrival import describe_arrival
from amends.integrations.agents.begin.history import read_history
from amends.integrations.agents.begin.other_tasks import may_have_earlier_tasks, meet_earlier_tasks, meet_other_tasks
from amends.integrations.agents.begin.task_choice import choose_task, may_run_ahead, record_user
from amends.integrations.agents.call.side_effects import guard_flow
from amends.integrations.agents.conversation.decisions import Action, Arrival
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.turns import KEPT_OPEN_REASON
from amends.integrations.agents.end.closing import end_run
from amends.integrations.agents.errors import (
    REPEATED_ID,
    EarlierTaskOpen,
    RolledBack,
    build_bare_report,
    build_busy_error,
)
from amends.integrations.agents.state.calls import Calls
from amends.integrations.agents.state.context import RunContext
from amends.integrations.agents.state.states import State
from amends.producers.extension import handle_of, in_own_thread, prepare_runtime
from amends.schemas.attributes.workflows import BLOCKED
from amends.schemas.commands import Phase
from amends.tools.errors import AlreadyRunning, LedgerUnavailable, Rejected, WorkflowTurned


async def start_run(run: RunContext, mode: Mode) -> None:
    """See `Run.start`."""
    parent = run.outer if run.is_sub_agent else None
    if parent is not None and parent.has_unsettled():
        await mode.blocking(parent.settle)  # the tool that starts a sub-agent may declare that it has no effect
        if parent.calls.stopped is not None:
            raise parent.calls.stopped
    arrival = describe_arrival(run)
    try:
        if mode.is_async:
            await prepare_runtime(run.options.get("runtime"))
        await _open_workflow(run, mode, arrival)
    except BaseException as error:
        run.move(State.REFUSED)
        run.notice.refusal = error
        if not isinstance(error, WorkflowTurned):
            run.stop_parent(error)
        elif not isinstance(error, RolledBack) and error.workflow_id in ("", run.workflow.id):  # not the parent's
            raise await mode.blocking(_explain_rollback, run, error) from None
        raise
    _set_up(run, arrival)
    record_user(run)
    try:
        if run.is_resumed:
            await mode.blocking(read_history, run)
            if run.is_resuming and not run.is_child:
                await mode.blocking(meet_other_tasks, run)
    except BaseException as error:
        run.notice.refusal = error
        await mode.exit(run.workflow, _leave_as_found(run, error))
        raise
    try:
        if may_have_earlier_tasks(run) and not run.is_ahead:
            await mode.blocking(meet_earlier_tasks, run)
    except BaseException as error:
        run.notice.refusal = error
        await end_run(run, mode, error)
        raise
    run.notice.workflow_id = run.workflow.id
    run.notice.is_unjudged = run.calls.is_enforced and not run.keeps_finished


async def _open_workflow(run: RunContext, mode: Mode, arrival: Arrival) -> None:
    """Decide on the run's task, and enter its workflow."""
    runtime = run.settings.find_runtime()
    if runtime is not None and runtime.settings.mode == "enforce":
        choose = partial(choose_task, run, runtime, arrival, is_optional=may_run_ahead(run))
        await in_own_thread(choose) if mode.is_async else choose()
    try:
        await mode.enter(run.workflow)
    except (AlreadyRunning, Rejected, WorkflowTurned) as error:
        if run.decision.action is not Action.CONTINUE:
            raise
        if not isinstance(error, WorkflowTurned):
            raise build_busy_error(run.workflow.id) from None
        # Its pause has just expired, so a new task begins, whose model is told why.
        await _open_workflow(run, mode, replace(arrival, previous=run.decision.name, keeps_tasks_open=False))


def _explain_rollback(run: RunContext, error: WorkflowTurned) -> RolledBack:
    """Return the error for a run whose own workflow has been rolled back. Blocks."""
    id = run.workflow.id
    run.report = run.look_up_report() or build_bare_report(error)
    run.notice.undone_before[id] = run.report
    with suppress(LedgerUnavailable):
        if (runtime := run.settings.find_runtime()) and (undone := (tasks := run.read_thread(runtime)).find(id)):
            run.notice.starts |= tasks.read_starts(undone)
    message = (
        f"workflow {id!r} has been rolled back, so the run cannot be resumed: its checkpoint describes effects that "
        f"are gone. Start a new task.\n{run.report}"
    )
    if run.may_repeat_id:
        message = f"{REPEATED_ID.format(id, 'was rolled back')} Nothing ran."
    handle = handle_of(run.workflow)
    status = handle.status if handle else None
    if status is not None and BLOCKED in status.attributes:
        message = f"workflow {id!r} was refused when it began, and nothing ran: {status.attributes[BLOCKED]}"
    return RolledBack(message, report=run.report, workflow_id=id, phase=error.phase)


def _set_up(run: RunContext, arrival: Arrival) -> None:
    """Create the parts of a run whose workflow is open."""
    above = None if run.outer is None else run.outer.calls.index
    parent = above if run.is_child else None
    shared = above if run.is_sub_agent else None
    run.calls = calls = Calls(run.workflow, run.settings, run.toolbox, parent, shared)
    run.move(State.RUNNING)
    run.names.handle = handle = calls.handle
    runtime = run.settings.find_runtime()
    if runtime is not None and handle is not None:
        run.earlier = EarlierTasks(
            handle, run.read_thread(runtime), arrival, run.decision, run.settings, calls.index.writes
        )
        run.earlier.work.shown = run.reports.shown
        run.earlier.work.results = run.reports.results
        if handle.is_enforced:
            handle.guard_calls(partial(guard_flow, run, handle))
            if run.is_new_task and not isinstance(run.settings.workflow_id, str):  # it may lose its id
                run.earlier.paused_calls.how_to_name = run.reports.how_to_name
        run.held = HeldCalls(handle, runtime.ledger, run.settings)
        calls.must_wait = "approval_within_ms" in runtime.settings.model_fields_set
    if run.outer is not None and run.outer.held is not None:
        run.outer.held.release(run.workflow.id)
    if run.may_repeat_id and run.workflow.status() in (Phase.FINISHING, Phase.SUCCEEDED):
        run.has_repeated_id = True


def _leave_as_found(run: RunContext, error: BaseException) -> BaseException:
    """Give up a task that the run cannot continue. Return the exception with which to leave its workflow."""
    assert run.earlier is not None
    found = run.found
    run.earlier.close()
    run.move(State.ENDING)
    if run.decision.action is Action.CONTINUE or found.is_kept:
        run.keep_open(found.pause_reason or KEPT_OPEN_REASON)
        return error
    run.move(State.ENDED)
    if found.pause_reason is not None:
        if found.if_unanswered is not None:
            run.names.save(Note(if_unanswered=found.if_unanswered))
        run.workflow.pause(found.pause_reason, lasting=run.settings.pause)
    elif isinstance(error, Rejected | EarlierTaskOpen):  # its history has been read, and shows that it was stopped
        return CancelledError()
    else:
        run.workflow.leave_open(run.settings.pause)
    return error
