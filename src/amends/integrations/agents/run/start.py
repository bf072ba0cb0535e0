"""The start of a run: which task it belongs to, and what it must know of its thread's other tasks.

One run owns a task. A resume of a task whose run is alive raises `AlreadyRunning`, after about three seconds and before
any effect. If that run was killed, the resume continues the task instead. A resume of a task that has succeeded raises
`Rejected`, and so does one that answers a pause which the task has left behind. LangGraph recognises an old pause only
if you resume with the interrupt's id, and returns the final state for a late answer to the thread's last pause.

Unless a task was kept open, a thread's next message starts a new task, whose model is told what was undone. A late undo
could revert the new task's work, so the new task first deals with the thread's other tasks, whichever process ran them:

| The other task | The new task |
|---|---|
| was cancelled, or its stream was closed | rolls it back, and waits up to `report_within` |
| is being rolled back | waits as long, but not for undos that need an operator |
| has effects, and its process may be dead | waits for its heartbeat or its rollback, up to three times as long |
| is running | stops before a call that equals one of its calls, or with `overlap="refuse"` before it starts |
| is paused | tells the model not to repeat its actions; in LangGraph, which discards the interrupt, rolls it back |
| is paused, in a chat | ends it without its waiting calls, and keeps its work |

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
out its task, or leaves out the thread although it has a previous task. A run that goes ahead under the id of a task
that was stopped does not resume that task.
"""

from __future__ import annotations

import logging
from asyncio import CancelledError
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import takewhile

from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.calls import Calls
from amends.integrations.agents.conversation.differences import describe_standing, join_note
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.messages import find_next_task, name_tasks
from amends.integrations.agents.conversation.notes import Note, read_notes
from amends.integrations.agents.conversation.open_tasks import KeptTask, OpenTasks, fail_task
from amends.integrations.agents.conversation.task_state import TaskEvents, TaskState
from amends.integrations.agents.conversation.turns import name_pause
from amends.integrations.agents.errors import (
    REPEATED_ID,
    EarlierTaskOpen,
    RolledBack,
    build_answered_error,
    build_bare_report,
    build_busy_error,
)
from amends.integrations.agents.repeats.index import CallIndex
from amends.integrations.agents.run.context import RunContext
from amends.integrations.agents.run.end import end
from amends.integrations.agents.run.states import Kind, State
from amends.producers import Runtime, Story
from amends.producers.extension import (
    Exclusive,
    TaskLookup,
    clock,
    configure,
    handle_of,
    in_own_thread,
    prepare_runtime,
    unbind,
)
from amends.producers.extension.model import (
    NEWEST,
    TURNED_PHASES,
    HistoryGone,
    build_workflow_report,
    has_live_owner,
    overloaded,
)
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.facts import StepEvent
from amends.schemas.rules.blocks import BLOCKED
from amends.schemas.rules.pauses import KEPT_OPEN_REASON
from amends.tools.errors import AlreadyRunning, AmendsError, LedgerUnavailable, Rejected, WorkflowTurned

logger = logging.getLogger(__name__)


async def start(run: RunContext, mode: Mode) -> None:
    """See `Run.start`."""
    parent = run.outer if run.is_sub_agent else None
    if parent is not None and parent.has_unsettled():
        await mode.blocking(parent.settle)  # the tool that starts a sub-agent may declare that it has no effect
        if parent.stopped is not None:
            raise parent.stopped
    running: list[str] = []
    try:
        if mode.is_async:
            await prepare_runtime(run.options.get("runtime"))
        may_begin_next_task = run.reports.approves_nothing and run.settings.is_chat and run.outer is None
        if may_begin_next_task:
            await mode.blocking(_leave_ended_task, run)
        is_ahead = await _open_workflow(run, mode, running)
    except BaseException as error:
        run.move(State.REFUSED)
        run.notice.refusal = error
        run.task = run.task if run.is_resuming else run.previous or run.task  # it must not replace the thread's task
        if not isinstance(error, WorkflowTurned):
            run.stop_parent(error)
        elif not isinstance(error, RolledBack) and error.workflow_id in ("", run.workflow.id):  # not the parent's
            raise await mode.blocking(_explain_rollback, run, error) from None
        raise
    _set_up(run)
    try:
        if run.is_resumed:
            await mode.blocking(_read_history, run)
            if run.is_resuming and not run.is_child:
                await mode.blocking(_meet_other_tasks, run, running)
    except BaseException as error:
        run.notice.refusal = error
        await mode.exit(run.workflow, _leave_as_found(run, error))
        raise
    try:
        if _may_have_earlier_tasks(run) and not is_ahead:
            await mode.blocking(_meet_earlier_tasks, run, running)
    except BaseException as error:
        run.notice.refusal = error
        await end(run, mode, error)
        raise
    run.notice.is_unjudged = run.open_calls().is_enforced


def _may_have_earlier_tasks(run: RunContext) -> bool:
    has_thread = run.is_new_task and run.request.thread and not run.request.is_first
    return bool(has_thread or run.previous) and run.open_calls().is_enforced  # observe mode must not change the prompt


def _find_status(
    run: RunContext, runtime: Runtime, id: str, task: str | None, *, is_brief: bool = False
) -> WorkflowEcho | None:
    """Return the status of one of the thread's tasks. Blocks."""
    lookup = TaskLookup(runtime.ledger, runtime.settings.standing_within_ms)
    return lookup.find(id, run.find_thread_key(id, task), is_brief=is_brief)


def _leave_ended_task(run: RunContext) -> None:
    """Begin a new task if the one to resume has ended or was stopped, or its chat could never go on. Blocks."""
    runtime = run.find_runtime()
    if runtime is None or runtime.settings.mode != "enforce":
        return
    id = run.workflow.id
    status = _find_status(run, runtime, id, run.task)
    if status is not None and status.phase not in TURNED_PHASES:
        events = TaskEvents(status.workflow_offset)
        with suppress(HistoryGone):
            last = status.folded_to if status.phase is Phase.SUCCEEDED else NEWEST
            events.add(runtime.ledger.history(id, status.workflow_offset, last))
        if status.phase is Phase.RUNNING:
            if events.judge() is not TaskState.STOPPED:
                return
        elif not run.reports.is_message:  # a decline must not contradict an earlier answer whose work stays
            pause = name_pause(events.turn, run.reports.resumed_response)
            if events.pause_reason is None or pause in events.answered:
                return
    # A decline is named after its task, so that a second click is a duplicate.
    run.begin_next_task(run.turn_message if run.reports.is_message else next(name_tasks(id)))


async def _open_workflow(run: RunContext, mode: Mode, running: list[str]) -> bool:
    """Enter the task that is kept open for this run, or else its own. Add the thread's `running` tasks to that list.

    Return whether the run has gone ahead of its workflow's start.
    """
    runtime = run.find_runtime()
    if runtime is not None and runtime.settings.mode == "enforce":
        is_optional = run.may_run_ahead
        try:
            if is_optional and runtime.starts.limits and not runtime.starts.admit(run.workflow.id):
                raise overloaded(run.workflow.id)
            if run.message or is_optional:
                choose = partial(_choose_try, run, runtime, is_brief=is_optional)
                await in_own_thread(choose) if mode.is_async else choose()
        except LedgerUnavailable as error:
            if not is_optional:
                raise
            logger.warning("a run goes on without amends until its first side effect: %s", error.message)
            await _enter_ahead(run, mode, runtime)
            return True
        kept = await mode.blocking(_find_kept_task, run, runtime, running) if run.may_continue else None
        if run.reports.discards_pause and run.previous:  # only now is the message known to be new
            await mode.blocking(_discard_pause, run, runtime)
        if kept is not None:
            resumed = run.build_workflow(kept.workflow_id, kept.paused_by, kept.task)
            try:
                await mode.enter(resumed)
            except (AlreadyRunning, Rejected):
                raise build_busy_error(kept.workflow_id) from None
            except WorkflowTurned:  # its pause has just ended, so a new task begins, whose model is told why
                run.previous = kept.task
            else:
                run.workflow = resumed
                run.kind = Kind.NEXT_TURN
                run.task = kept.task
                run.previous = None
                return False
    await mode.enter(run.workflow)
    return False


async def _enter_ahead(run: RunContext, mode: Mode, runtime: Runtime) -> None:
    """Enter a workflow that starts at its first side effect. It cannot take a task over then."""
    run.options["on_existing"] = "refuse"
    run.workflow = run.build_workflow(run.workflow.id)
    catching_up = partial(_catching_up, run, runtime, clock.wall_ms())
    configure(run.workflow, exclusive=Exclusive(awaits_status=True), around_late_start=catching_up)
    await mode.enter(run.workflow)


@contextmanager
def _catching_up(run: RunContext, runtime: Runtime, began_ms: int) -> Iterator[None]:
    """Make the checks of a start around the late start of a run that has gone ahead. Blocks."""
    assert run.earlier is not None
    run.earlier.ahead_since_ms = began_ms
    outdated = EarlierTaskOpen(
        f"workflow {run.workflow.id!r} began while amends was unavailable, so its model was not told what had become "
        "of an earlier task or try. Nothing was called."
    )
    outdated.what_to_do = "Send the request again."
    try:
        if run.message:
            is_new = _find_next_try(run, runtime) == run.task
        else:
            is_new = _find_status(run, runtime, run.workflow.id, run.task) is None
        if not is_new:
            raise outdated
        if run.reports.discards_pause and run.previous:
            _discard_pause(run, runtime)
        yield
        if _may_have_earlier_tasks(run):
            _meet_earlier_tasks(run, [])
        has_news = run.notice.standing or run.notice.refused_later or run.is_edited
        if run.earlier.has_undone_work or run.earlier.has_paused or has_news:
            raise outdated
        run.note = ""
    except AmendsError as error:
        run.notice.refusal = None if error is outdated else error
        run.open_calls().stop(error)
        raise


def _choose_try(run: RunContext, runtime: Runtime, *, is_brief: bool) -> None:
    """Give the run the id of the next try at its message. Without one, only see whether amends answers. Blocks."""
    if not run.message:
        _find_status(run, runtime, run.workflow.id, run.task, is_brief=is_brief)
        return
    run.task = _find_next_try(run, runtime, is_brief=is_brief)
    run.workflow = run.build_workflow(run.name_task(run.task))


def _find_next_try(run: RunContext, runtime: Runtime, *, is_brief: bool = False) -> str:
    def find(task: str) -> WorkflowEcho | None:
        return _find_status(run, runtime, run.name_task(task), task, is_brief=is_brief)

    def end_dead(id: str) -> Story:
        if not runtime.can_acquire:  # a live owner would lose the task too
            raise has_live_owner(id)
        try:
            return fail_task(id, "it had stopped, and its message arrived again", run.settings, Exclusive(""))
        except WorkflowTurned:
            raise EarlierTaskOpen(f"workflow {id!r}, an earlier try at this message, has just failed.") from None

    return find_next_task(runtime.ledger, run.message, run.name_task, find, end_dead, run.reports.may_regenerate)


def _discard_pause(run: RunContext, runtime: Runtime) -> None:
    """Roll back the previous task if it is paused. Its effects would stand beside those of the new task. Blocks."""
    # If the ledger is down, the new run fails to start. If the pause has just ended, that task is met as any other.
    with suppress(LedgerUnavailable, WorkflowTurned, AlreadyRunning, Rejected):
        id = run.previous_id
        if id is None or id == run.workflow.id:
            return
        status = TaskLookup(runtime.ledger, runtime.settings.standing_within_ms).find(id)
        found = None if status is None else build_workflow_report(status)
        if found is None or found.pause_reason is None or found.rolled_back:
            return
        # In a chat, `EarlierTasks` ends a task that waits at an interrupt, and keeps its work.
        is_undone = run.reports.discards_kept_task if found.is_kept_open else not run.settings.is_chat
        if is_undone:
            report = fail_task(id, "a new message replaced the paused task", run.settings, Exclusive())
            run.notice.undone_before[id] = report
            _note_discarded(run, id)


def _note_discarded(run: RunContext, id: str) -> None:
    run.notice.discarded_pause = id
    outcome = run.notice.undone_before.get(id) or "Its finished calls are kept."
    logger.warning("a new message has ended the paused workflow %r without its waiting calls. %s", id, outcome)


def _find_kept_task(run: RunContext, runtime: Runtime, running: list[str]) -> KeptTask | None:
    """Return the thread's task that is kept open. Blocks."""
    open_tasks = OpenTasks(runtime, running)
    thread = run.request.thread
    form = run.id_form
    tasks = {run.name_task(task): task for task in (run.previous, run.message and run.task) if task}
    if run.request.may_be_unsaved and form is not None:
        assert thread  # only the ids of a thread have a form
        agent = runtime.settings.agent_id if run.options.get("agent") is None else run.options["agent"]
        tasks |= open_tasks.search(thread, form, agent, is_only_source=bool(run.reports.remedy_for_unsaved))
    return open_tasks.find_kept(tasks, run.message, form)


def _explain_rollback(run: RunContext, error: WorkflowTurned) -> RolledBack:
    """Return the error for a run whose own workflow has been rolled back. Blocks."""
    id = run.workflow.id
    run.report = run.look_up_report() or build_bare_report(error)
    run.notice.undone_before[id] = run.report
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


def _set_up(run: RunContext) -> None:
    """Create the parts of a run whose workflow is open."""
    run.move(State.RUNNING)
    runner = unbind(run.workflow)
    handle = handle_of(run.workflow)
    runtime = run.find_runtime()
    above = None if run.outer is None else run.outer.calls
    parent = above.index if above and run.is_child else None
    shared = above.index if above and run.is_sub_agent else None
    index = CallIndex(run.workflow.id, handle, parent, shared)
    run.calls = calls = Calls(run, run.workflow, runner, index, run.adapter, run.settings, run.toolbox)
    run.names.handle = handle
    if runtime is not None and handle is not None:
        thread = run.request.thread if run.is_new_task or run.is_resuming else None
        run.earlier = EarlierTasks(handle, runtime.ledger, thread, run.settings.report_within)
        run.earlier.shown = run.reports.shown
        run.earlier.is_retry = run.reports.is_retry
        run.earlier.ends_pauses = run.settings.is_chat and run.is_new_task
        run.held = HeldCalls(handle, runtime.ledger, run.settings)
        calls.must_wait = "approval_within_ms" in runtime.settings.model_fields_set
        calls.paused_calls = above.paused_calls if above and run.is_child else run.earlier.paused_calls
        may_lose_id = run.is_new_task and not isinstance(run.settings.workflow_id, str)
        if may_lose_id and handle.is_enforced:
            run.earlier.paused_calls.how_to_name = run.reports.how_to_name
    if run.outer is not None and run.outer.held is not None:
        run.outer.held.release(run.workflow.id)
    if run.may_repeat_id and run.workflow.status() in (Phase.FINISHING, Phase.SUCCEEDED):
        run.kind = Kind.REPEATED_ID


def _read_history(run: RunContext) -> None:
    """Learn the calls of earlier processes, because their failures and successes count too. Blocks.

    Raises:
        Rejected: The run answers a pause that the task has left behind.
    """
    calls = run.open_calls()
    runtime = run.find_runtime()
    # Only a workflow that is recorded can be resumed.
    assert calls.handle is not None
    assert run.held is not None
    assert runtime is not None
    history = calls.handle.read_earlier_events()
    events = [event for _, event in history]
    run.held.load(history)
    if run.is_resuming:  # a run that begins again cannot recognise its responses, so their ids must match
        before = TaskEvents(history[0][0])
        own = calls.handle.config.instance
        # This run's own events are left out, because they would end the pause that it has found.
        before.add(tuple(each for each in history if getattr(each[1], "instance", "") != own))
        run.names.ids.load(events)
        calls.load_invalid(read_notes(events), is_new_message=run.kind is Kind.NEXT_TURN)
        run.names.message = before.next_turn
        run.found_pause = before.pause_reason
        run.was_kept_open = before.is_kept
        run.found_success = before.if_unanswered
        if run.kind is Kind.RESUME and name_pause(before.turn, run.reports.resumed_response) in before.answered:
            raise build_answered_error(run.workflow.id, "pause")
    calls.journal.load(events, run.names.find_turn)
    resumes_stopped_run = run.kind is Kind.RESUME and run.found_pause is None
    if run.settings.is_chat and resumes_stopped_run:
        # The stored conversation may lack what a stopped run did, so its model may deny that.
        done = (call for call in calls.journal.calls() if call._is_successful_write)
        run.notice.done_before = ", ".join(dict.fromkeys(call.tool for call in done))
    if resumes_stopped_run and (shown := run.reports.shown) is not None:
        made = {call._step_id for call in calls.journal.calls() if call._is_successful_write}
        starts = {it.step_id: it for it in events if isinstance(it, StepEvent) and it.input_payload}
        lost = [it for id, it in starts.items() if id in made and not shown.has_call(it.call_id)]
        run.note = join_note([describe_standing(lost, run.toolbox.list_parameters)])
    calls.index.of_task.load(events)
    if calls.index.returned_errors is not None:
        calls.index.returned_errors.load(events)
    held = {step.child for call in run.held.calls().values() for step in call.steps}
    run.children.inherit(events, held, runtime.ledger)


def _leave_as_found(run: RunContext, error: BaseException) -> BaseException:
    """Give up a task that the run cannot continue. Return the exception with which to leave its workflow."""
    assert run.earlier is not None
    run.earlier.close()
    run.move(State.ENDING)
    if run.kind is Kind.NEXT_TURN or run.was_kept_open:
        run.keep_open(run.found_pause or KEPT_OPEN_REASON)
        return error
    run.move(State.ENDED)
    if run.found_pause is not None:
        if run.found_success is not None:
            run.names.save(Note(if_unanswered=run.found_success))
        run.workflow.pause(run.found_pause, lasting=run.settings.pause)
    elif isinstance(error, Rejected | EarlierTaskOpen):  # its history has been read, and shows that it was stopped
        return CancelledError()
    else:
        run.workflow.leave_open(run.settings.pause)
    return error


def _meet_other_tasks(run: RunContext, running: list[str]) -> None:
    """Wait for the rollback of the thread's stopped and dead tasks. Raise if a running one is in the way. Blocks."""
    assert run.earlier is not None
    found = run.earlier.settle(run.previous_id, run.id_form)
    in_the_way = [*running, *found] if run.settings.refuses_overlap else running
    busy = run.earlier.find_unfinished(in_the_way)
    if busy is not None:
        # The framework stores `run.task`, and a refused task must not replace the thread's task there.
        run.task = run.task if run.is_resuming else run.previous or run.task
        raise build_busy_error(busy)
    if (returned_errors := run.open_calls().index.returned_errors) is not None:
        returned_errors.load(run.earlier.read_rechecked())


def _meet_earlier_tasks(run: RunContext, running: list[str]) -> None:
    """Deal with the thread's other tasks, and write the note about those that were undone. Blocks."""
    assert run.earlier is not None
    standing = ""
    if run.is_new_task:
        _meet_other_tasks(run, running)
        undone = run.earlier.list_undone()
        if run.message:
            earlier_tries = takewhile(lambda task: task != run.task, name_tasks(run.message))
            for task in earlier_tries:
                undone.pop(run.name_task(task), None)  # this run does that work again
        run.notice.has_withdrawn_request = run.earlier.has_withdrawn_request
        run.notice.undone_before |= undone
        run.notice.refused_later = run.earlier.refused_later
        for id in run.earlier.ended_pauses:
            _note_discarded(run, id)
        if run.reports.shown is not None:
            standing = run.find_standing(run.reports.shown, run.previous_id)
    try:
        run.note = join_note([*run.earlier.describe(run.previous_id, run.toolbox.list_parameters), standing])
    except LedgerUnavailable as error:
        logger.warning("cannot tell whether workflow %r was rolled back: %s", run.previous_id, error.message)
