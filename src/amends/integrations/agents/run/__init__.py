"""One invocation of a protected agent, as an adapter sees it.

`states` has its states. `start` and `end` open and close its workflow, `approvals` handles the calls that wait for an
operator, and `context` holds what these share.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Collection, Generator, Iterable
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Self

from amends.common.wording.notes import join_note
from amends.common.wording.questions import MAY_BE_UNDONE
from amends.integrations._modes import ASYNC, SYNC, Mode, complete
from amends.integrations._unclassified import Unclassified
from amends.integrations.agents import streams
from amends.integrations.agents.adapter import Adapter, Answer, ToolCall
from amends.integrations.agents.approvals.held_calls import ApprovalPending
from amends.integrations.agents.approvals.interrupts import parse_answer
from amends.integrations.agents.approvals.requests import ApprovalRequest, HeldCall
from amends.integrations.agents.calls import build_reply
from amends.integrations.agents.conversation.decisions import Action, Continuation, read_intent
from amends.integrations.agents.conversation.differences import Shown
from amends.integrations.agents.conversation.messages import warn_of_generated_thread
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.notices import NoticeItem, list_items, write_notice
from amends.integrations.agents.conversation.overdue_undos import may_pass_undo
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.errors import REPEATED_ID, RepeatedWorkflowId
from amends.integrations.agents.invocation import ToolInvocation
from amends.integrations.agents.options import Settings
from amends.integrations.agents.run import approvals
from amends.integrations.agents.run.context import RunContext
from amends.integrations.agents.run.end import end as end_run
from amends.integrations.agents.run.needed_calls import may_be_undone
from amends.integrations.agents.run.retries import UndoneTask, find_state, find_undone
from amends.integrations.agents.run.side_effects import await_own_undo
from amends.integrations.agents.run.start import start as start_run
from amends.integrations.agents.run.states import Request, State
from amends.integrations.agents.toolbox import Toolbox
from amends.producers import Outcome, Story
from amends.producers.extension import WorkflowHandle
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)


class Run:
    """One invocation of a protected agent. An adapter uses it with `with` or `async with`, or through `stream`.

    Attributes:
        is_sub_agent: Whether the run is that of an inner agent without a `protect` of its own.
    """

    def __init__(
        self, protection: object, adapter: Adapter, settings: Settings, toolbox: Toolbox, request: Request
    ) -> None:
        self._context = RunContext(self, protection, adapter, settings, toolbox, request)
        self._reports = self._context.reports
        self.is_sub_agent = self._context.is_sub_agent

    def __repr__(self) -> str:
        return f"<Run {self.workflow_id!r}: {self.outcome or 'not ended'}>"

    def __deepcopy__(self, memo: object) -> Self:
        return self  # frameworks copy their configuration and state

    @property
    def workflow_id(self) -> str:
        """The id of the run's workflow."""
        return self._context.workflow.id

    @property
    def task(self) -> str | None:
        """The task id for the framework to store. Read it after the start, which may choose another task."""
        run = self._context
        previous = run.decision.previous
        is_refused = run.notice.refusal is not None and not run.is_resuming  # it must not replace the thread's task
        return previous.task if previous and is_refused else run.task

    @property
    def note(self) -> str:
        """Where the outside world differs from the stored conversation, for the model. Empty if it does not.

        It names the calls of earlier tasks that were undone, and those in effect that the conversation does not show.
        It begins with "[Note from amends, not from the user]", and is given once, so store it with the conversation.
        """
        self._reports.has_read_note = True
        return self._context.note

    @property
    def outcome(self) -> Outcome | None:
        """The workflow's outcome, or None until the run has ended."""
        return self._context.workflow.outcome

    @property
    def report(self) -> Story | None:
        """What the rollback did, or None if there was none."""
        return self._context.report

    @property
    def notice(self) -> str:
        """What failed, was undone or was skipped, in sentences for the user, or "". Read it when the run has ended."""
        return write_notice(self.notice_items)

    @property
    def notice_items(self) -> tuple[NoticeItem, ...]:
        """The notice as data."""
        return list_items([self._context.notice])

    @property
    def interrupted(self) -> bool:
        """Whether the run has ended without its answer and has kept its finished calls, as `chat="keep"` does."""
        return self._context.is_interrupted and self.report is None

    @property
    def failed(self) -> tuple[CallRecord, ...]:
        """The failed calls that no later try has replaced, also those of sub-agents, whatever the model says."""
        return tuple(self._context.notice.failed)

    @property
    def not_repeated(self) -> tuple[str, ...]:
        """The tool of each call that was skipped, because it seemed to repeat one that had already succeeded."""
        return tuple(self._context.notice.not_repeated)

    @property
    def undone_before(self) -> tuple[Story, ...]:
        """The reports of what this run has found undone in its thread's earlier tasks, or has had undone."""
        return tuple(self._context.notice.undone_before.values())

    @property
    def discarded_pause(self) -> str | None:
        """The workflow id of the paused task that this run's message has ended, or None."""
        return self._context.notice.discarded_pause

    @property
    def paused(self) -> bool:
        """Whether the run ended in a pause, from which it can be resumed."""
        return self._context.is_paused

    @property
    def kept_open(self) -> bool:
        """Whether that pause comes from the `keep_open` option, so that the thread's next message continues it."""
        return self._context.state is State.KEPT_OPEN

    @property
    def stopped(self) -> AmendsError | None:
        """The error that stops the run, such as a ledger failure. Every later call raises it, and so does the end."""
        return self._context.stopped

    @property
    def _handle(self) -> WorkflowHandle | None:
        """The open workflow, for an adapter whose agent is another process. None unless the run has started."""
        return None if self._context.calls is None else self._context.calls.handle

    # --- the start and the end --------------------------------------------------------------------------------------

    def follow(self, previous: str) -> None:
        """Name the thread's previous task before the start, if that was not known to `Protection.run`."""
        run = self._context
        run.adopt(run.decision._replace(previous=run.name_task(previous)))

    def discard_pause(self, *, is_interrupted: bool) -> None:
        """Report, before the start, that the framework discards a pause of the previous task, which is then undone.

        A task that is kept open is continued instead, unless the framework `is_interrupted`. In a chat, every new
        message ends a pause, and the task is kept.
        """
        self._reports.discards_pause = True
        self._reports.is_interrupted = is_interrupted
        self._reports.discards_kept_task = is_interrupted or self._context.settings.keep_open is None

    def note_no_approval(self, *, is_message: bool) -> None:
        """Report, before a resume starts, that its input is a new message, or else declines every waiting call.

        The stored conversation may still wait at the pause of a task that has ended. In a chat, the run then begins a
        new `task`, and the adapter must keep the waiting calls from running.
        """
        self._reports.approves_nothing = True
        self._reports.is_message = is_message

    def allow_regenerating(self, when: Callable[[], bool] = lambda: True) -> None:
        """Report, before the start, that the message may be answered again if its earlier tasks recorded no call.

        Args:
            when: Tells a request for another answer from a duplicate. It is called only if the message has been
                answered before, and may block.
        """
        if self._context.settings.unclassified is not Unclassified.ALLOW:  # or else an effect may have no record
            self._reports.may_regenerate = when

    def note_conversation(self, *, shown: Iterable[str] | None = None, is_whole: bool = False) -> None:
        """Report, before the start, that the stored conversation ends with the previous task, or has no task.

        The model is then told of the calls of any task that has succeeded since, as before an edited message.
        If the run resumes a task that was killed, it is told of that task's calls that are not `shown`.

        Args:
            shown: The ids of the calls whose results it shows. Pass them if it is known to be a branch, which may end
                in the middle of the previous task.
            is_whole: That branch is known to go to the end of the previous task.
        """
        self._reports.shown = Shown(None if shown is None else frozenset(shown), is_whole)

    def note_results(self, ids: Iterable[str]) -> None:
        """Report, before the start, the calls whose successful results the model will see.

        Without this, it is told of every call of an interrupted turn, and its first repeat of each is not made.
        """
        self._reports.results = Shown(frozenset(ids))

    def warn_of_undo(self, call_id: str | None) -> str:
        """Return what to add to the model's text for a call's exception, or ""."""
        calls = self._context.open_calls()
        return MAY_BE_UNDONE if calls.is_enforced and may_be_undone(calls.journal, call_id) else ""

    def forbid_continuing(self) -> None:
        """Report, before the start, that this resume must not become a new task, because it has calls in progress."""
        self._reports.may_continue = False

    def save_bookmark(self, bookmark: str) -> None:
        """Before the end, record a short text about how a conversation ends that has no place for a task's id."""
        self._context.names.save(Note(bookmark=bookmark))

    @property
    def may_have_bookmark(self) -> bool:
        """After the start, whether the thread's last successful task has saved one, or amends cannot be asked yet."""
        return bool(self._context.bookmark) or self._context.is_ahead

    def compare_bookmark(self, is_present: Callable[[str], bool]) -> bool:
        """Return, after the start, whether the conversation has been edited, so that it lacks that bookmark's place.

        A run that has begun without amends finds that out before its first side effect, and stops.
        """
        self._reports.has_bookmark = is_present
        return self._context.is_edited

    def add_edit_note(self, shown: Iterable[str], told: str) -> str:
        """Like `note_conversation`, after the start, for a branch that may end anywhere. Blocks.

        Returns what this has added to `note`, as a note of its own, or "". It omits what the notes in `told` say.
        """
        run = self._context
        assert run.earlier is not None
        branch = Shown(frozenset(shown))
        undone = run.earlier.work.describe_shown_rollbacks(branch, told, run.toolbox)
        note = join_note(part for part in (*undone, run.find_standing(branch, None)) if part not in told)
        run.note = f"{run.note}\n{note}".strip()
        return note

    def read_intent(self, input: Continuation) -> Action:
        """Say, before the start of a resume, what an input means that need not be one. Blocks."""
        return read_intent(input, find_state(self._context))

    def find_undone(self) -> UndoneTask | None:
        """Return, before the start of a resume, what its task has done if that may be tried again. Blocks.

        This waits up to `report_within` for a rollback that is in progress.

        Raises:
            LedgerUnavailable: The task's status cannot be read.
        """
        return find_undone(self._context)

    def retry(self, name: str, shown: Iterable[str]) -> None:
        """Turn the resume of such a task into a new task, from a state of the conversation without its calls.

        Args:
            name: Identifies the state in which the earlier try has ended, so that a second click is a duplicate.
            shown: The ids of the calls whose results the conversation shows in the state from which the task begins.
        """
        self._reports.retry = name
        self.note_conversation(shown=shown)
        self.allow_regenerating()

    def note_refusal(self, error: AmendsError) -> None:
        """Report that the adapter raises this error instead of starting the run, so that the notice says so."""
        self._context.notice.refusal = error

    def start(self) -> None:
        """Open the workflow. A new task first waits for the rollback of its thread's stopped and dead tasks.

        If the thread's task was kept open, the run continues it, and takes its `workflow_id` and `task`.

        Raises:
            AlreadyRunning: Another run owns the task.
            Rejected: The task has succeeded, or has already answered this message or pause.
            EarlierTaskOpen: Such a rollback has not finished in time, or the thread is answering another message.
            RolledBack: The run to resume has been rolled back.
            AmendsError: As on entering a `workflow`.
        """
        complete(start_run(self._context, SYNC))

    async def start_async(self) -> None:
        """Async version of `start`."""
        await start_run(self._context, ASYNC)

    def end(self, error: BaseException | None = None) -> None:
        """End the run, with the exception that the framework raised, if any. The caller re-raises that exception.

        Raises:
            RolledBack: The run has failed by its rule, or was rolled back by another party.
            AmendsError: The error that stopped the run, or `NotProtected`.
        """
        complete(end_run(self._context, SYNC, error))

    async def end_async(self, error: BaseException | None = None) -> None:
        """Async version of `end`."""
        await end_run(self._context, ASYNC, error)

    def active(self) -> AbstractContextManager[None]:
        """Return a context manager for code that belongs to the run. Tasks started in it inherit the run."""
        return self._context.active()

    def __enter__(self) -> Self:
        self.start()
        self._scope = self.active()
        self._scope.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._scope.__exit__(None, None, None)
        self.end(error)

    async def __aenter__(self) -> Self:
        await self.start_async()
        self._scope = self.active()
        self._scope.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._scope.__exit__(None, None, None)
        await self.end_async(error)

    def stream[T](
        self,
        open: Callable[[], Iterable[T]],
        *,
        is_final: Callable[[T], bool] | None = None,
        is_answered: Callable[[], bool] = lambda: False,
    ) -> Generator[T]:
        """Yield the items of `open()`, starting the run at the first step.

        At an item that `is_final`, the rest is read and the run ends before anything more is yielded. Closing the
        stream earlier is a cancellation, unless a chat `is_answered` all the same.
        """
        run = self._context

        def ask() -> bool:
            may_block = threading.Event()  # not if the garbage collector closes the stream
            if run.settings.is_chat and run.outer is None and (runtime := run.find_runtime()):
                runtime.run_outside_collection(may_block.set)
            return may_block.is_set() and is_answered()

        return streams.stream(self, open, is_final, ask)

    def stream_async[T](
        self,
        open: Callable[[], AsyncIterable[T]],
        *,
        is_final: Callable[[T], bool] | None = None,
        on_leaving: streams.OnLeaving | None = None,
        wrap_notice: Callable[[str], T] | None = None,
    ) -> AsyncGenerator[T]:
        """Async version of `stream`.

        Args:
            on_leaving: Is called if the reader of a chat leaves early. It returns None if the run has stopped, or else
                an awaitable that tells whether its answer was stored all the same. The run then ends in the background.
            wrap_notice: Turns a chat's notice into an item, for a server that has no place for `answering`.
        """
        is_chat = self._context.settings.is_chat and self._context.outer is None

        def list_notices() -> list[T]:
            notice = self.notice if is_chat and not self._context.turn_message else ""
            return [wrap_notice(notice)] if wrap_notice and notice else []

        return streams.stream_async(self, open, is_final, on_leaving if is_chat else None, list_notices)

    # --- calls ------------------------------------------------------------------------------------------------------

    def call(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        """Record a tool call and make it with `invoke`, which takes the arguments and may be called more than once.

        Returns what `invoke` returned, or an `Answer` for the adapter to convert. Exceptions from `invoke` propagate,
        unless recovery was tried.

        Raises:
            ApprovalPending: The call waits for an operator. Unless the run has `stopped`, the adapter pauses it, and
                makes the call again or declines it when the run is resumed.
            AmendsError: The run must stop. See `stopped`.
        """
        return build_reply(complete(self._call(SYNC, call, invoke)))

    async def call_async(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Awaitable[Any]]) -> Any:
        """Async version of `call`."""
        return build_reply(await self._call(ASYNC, call, invoke))

    async def _call(self, mode: Mode, call: ToolCall, invoke: Callable[..., Any]) -> ToolInvocation | Answer:
        run = self._context
        id = call.id or ""
        self.skipped(call.id, call.name)
        if run.is_ahead and self._may_have_effects(call):  # even if the call will not be recorded
            await run.catch_up(mode)
        if run.has_repeated_id and self._may_have_effects(call):
            why = REPEATED_ID.format(self.workflow_id, "has succeeded")
            run.open_calls().stop(RepeatedWorkflowId(f"{why} {call.name} was not called."))
        # A child must not pause by itself, because the tool that runs it would take the pause for an answer.
        call = run.names.rename(replace(call, can_pause=False) if run.is_in_tool else call)
        if approvals.is_edited(run, id, call):
            with suppress(AmendsError):  # it has stopped the run, so the call raises it
                await mode.blocking(approvals.decline, run, id, is_replaced=True)
        may_be_unsettled = run.children.stopped or (run.earlier is not None and run.earlier.has_running)
        must_settle = may_be_unsettled and self._may_have_effects(call) and run.has_unsettled(call.id)
        if must_settle:  # a late rollback could revert this call
            contract = run.toolbox.find(call).entry.contract
            await mode.blocking(run.settle, partial(may_pass_undo, contract, call.arguments))
        elif (earlier := run.root.earlier) is not None and earlier.put_off and not self._may_have_effects(call):
            await mode.blocking(await_own_undo, run, call)
        try:
            made = approvals.check_waiting(run, id, call) or await run.open_calls().make(mode, call, invoke)
        except ApprovalPending as pending:
            approvals.hold(run, id, call, pending)
            raise
        run.save_needed_calls()
        return made

    def _may_have_effects(self, call: ToolCall) -> bool:
        with suppress(AmendsError):  # `Calls` reports a contract that does not fit
            return self._context.toolbox.find(call).may_have_effects()
        return False

    def check(self) -> None:
        """Raise the error that stops the run, if there is one."""
        if (stopped := self.stopped) is not None:
            raise stopped

    # --- what the adapter reports -----------------------------------------------------------------------------------

    def saw(self, id: str | None, name: str = "") -> None:
        """Report that the transcript shows a local call of this run. The run fails if it never passed the hook."""
        self._reports.seen.append((id, name))

    def skipped(self, id: str | None, name: str = "") -> None:
        """Report a call that the framework answered without running a tool."""
        self.note_progress()
        self._reports.passed.append((id, name))

    def note_invalid(self, name: str, turn: str | None = None) -> None:
        """Report a call whose arguments the framework rejected before its hook. `turn` is as in `ToolCall`."""
        self._context.open_calls().note_invalid(name, turn)

    def pause(self, reason: str = "") -> None:
        """Report that the run ends in an interrupt or waits for an approval."""
        self._reports.pause_reason = reason or "interrupt"

    def note_unanswered(self, ids: Iterable[str], turn: str | None, *, adds: bool = False) -> None:
        """Report the calls whose results the conversation loses unless the run's pause is resumed.

        A chat undoes them if the pause is never answered, because its model would make them again. `turn` is as in
        `ToolCall`. The report replaces the last one, unless it `adds` to it.
        """
        if self._context.settings.is_chat:
            calls = (self._context.names.rename(ToolCall("", {}, id, turn=turn)) for id in ids)
            earlier = self._reports.unanswered if adds else ()
            self._reports.unanswered = earlier + tuple(call.id for call in calls if call.id)

    def note_waiting(self, ids: Iterable[str]) -> None:
        """Report the calls of the latest response at which the run pauses, for `Protection.find_pause`."""
        self._context.names.save(Note(paused_at=dict.fromkeys(ids, self._reports.response or "")))

    def note_unnamed_pause(self) -> None:
        """Report that the stored conversation cannot name this pause, so that a late message may not find it.

        A chat then keeps the task's work when the pause expires, because its user may have been told of that work.
        """
        self._reports.is_pause_unnamed = True

    @property
    def has_new_pause(self) -> bool:
        """Whether the run has resumed from a pause, and has reported one with another reason."""
        return self._context.found_pause not in (None, self._reports.pause_reason)

    def give_up(self, reason: str) -> None:
        """Report that the framework ends the run unfinished without raising, as at a step limit. The run then fails."""
        self._reports.gave_up = self._reports.gave_up or reason

    def reject(self, reason: str) -> None:
        """Report that the application or a guardrail rejects the run, which is then undone even with `chat="keep"`."""
        self._reports.objection = reason or "the application rejected it"

    def finish[T](self, result: T, *, unanswered: str = "") -> T:
        """Report the framework's final result, and return it.

        Args:
            unanswered: The last tool, if the model has not answered after its result and it is not marked as final.
                The run then fails.
        """
        self._reports.result = result
        if unanswered:
            self.give_up(
                f"the run ended before the model had answered the result of {unanswered}. If that tool ends the task, "
                "mark it as final in your framework, or pass a `succeeded` rule"
            )
        return result

    def note_progress(self) -> None:
        """Report that the framework has accepted the input and begins to work, at the latest before a model request.

        If the adapter `reports_progress`, a resumed run that raises before this point leaves its task paused.
        """
        self._reports.has_progressed = True

    def note_response(self, turn: str | None) -> None:
        """Report the model's latest response, as in `ToolCall.turn`. Before the start, report the one to be resumed.

        A resume is rejected if the task has since paused at a later response.
        """
        self._reports.response = turn
        if self._context.state is State.NEW:
            self._reports.resumed_response = turn

    def note_cancellation(self) -> None:
        """Report that the caller has cancelled the run, if the framework ends it with an ordinary exception then."""
        self._reports.is_cancelled = True

    def forbid_keeping(self, reason: str) -> None:
        """Report why no later message could continue this task, although the run has a thread."""
        self._reports.why_not_continuable = reason

    def note_unsaved(self, remedy: str) -> None:
        """Report that no stored state will name this task if the run raises, and what the user can do about that.

        Another process then finds the task only while its status record is recent, so it is not kept open for longer.
        Before the start, this also makes the run search for such a task however long that takes. An empty `remedy`
        withdraws the report.
        """
        self._reports.remedy_for_unsaved = remedy

    def note_generated_thread(self, how_to_name: str, *, may_be_lost: bool = True) -> None:
        """Report, before the start, that the thread's id is new and not the application's, and how to give it one.

        Args:
            may_be_lost: A conversation would lose that id if the process died during this run.
        """
        if self._context.message:
            warn_of_generated_thread(how_to_name)
        if may_be_lost:
            self._reports.how_to_name = how_to_name

    def note_checkpoints(self) -> None:
        """Report, after the start, that resuming this run's parent continues this run from where it stopped.

        Only then does a child pause its parent for an operator. Any other child would do its work a second time.
        """
        run = self._context
        outer = self._context.outer
        call = self._context.outer_call
        is_resumable = outer is not None and not outer.would_restart and isinstance(outer.adapter, type(run.adapter))
        continues_with_parent = is_resumable and run.is_child
        if continues_with_parent and call is not None:
            self._reports.is_checkpointed = True
            run.open_calls().parent_pauses = not call.may_wait

    # --- approvals --------------------------------------------------------------------------------------------------

    @property
    def approvals(self) -> tuple[ApprovalRequest, ...]:
        """The requests for an operator's approval that the run waits for. `wait_for_approvals` gives their states."""
        calls = () if self._context.has_ended and not self.paused else self.waiting_calls.values()
        return tuple(dict.fromkeys(request for call in calls for request in call.steps.values()))

    @property
    def waiting_calls(self) -> dict[str, HeldCall]:
        """The calls that wait for an operator, by tool-call id, including those from before a resume."""
        return {} if self._context.held is None else self._context.held.calls()

    @property
    def waits_in_place(self) -> bool:
        """Whether an undecided call stops this run even if the adapter could pause it."""
        return approvals.waits_in_place(self._context)

    def needs_approval(self, call: ToolCall) -> bool:
        """Return whether the contract of a call's own tool asks for an operator's approval."""
        return approvals.needs_approval(self._context, call)

    def decline(self, *ids: str) -> None:
        """Decline those of the calls with these tool-call ids that wait for an operator. Blocks.

        A call's request is withdrawn, even if it has been granted, and a sub-agent that made it is rolled back. If the
        call is made again, the model is told that it was declined.

        Raises:
            AmendsError: The run must stop. See `stopped`.
        """
        approvals.decline(self._context, *ids)

    async def decline_async(self, *ids: str) -> None:
        """Async version of `decline`."""
        if not self.waiting_calls.keys().isdisjoint(ids):
            await asyncio.to_thread(self.decline, *ids)

    def find_left_out(self, kept: Collection[str] = ()) -> set[str]:
        """Return the ids of the waiting calls that the run goes on without, given those that it still has.

        A run that begins again instead of resuming leaves nothing out, because its model may yet repeat a call.
        """
        return self.waiting_calls.keys() - set(kept) if self._context.is_resuming else set()

    def take_answer(self, id: str, answer: object) -> None:
        """Apply the application's answer to a call's interrupt, before the framework makes the call again. Blocks.

        True, "yes" or "approve" leaves the call to the operator's decision, and False, "no" or "reject" declines it.
        After None or any other answer, the call pauses the run again.
        """
        held = self._context.held
        if held is None or self._context.is_in_tool:
            return
        if id not in self.waiting_calls:
            return
        continues = parse_answer(answer)
        if continues is False:
            self.decline(id)
        elif continues is None:
            held.postpone(id)
            if answer is not None:
                logger.warning(
                    'workflow %r stays paused, because the answer to an approval is neither "approve" nor "reject"',
                    self.workflow_id,
                )
