"""One invocation of a protected agent, as an adapter sees it.

`Run` leaves the work to the packages `begin`, `call` and `end`. It inherits what an application reads from `results`,
what an adapter reports before the start from `preparation`, and its start and end from `lifecycle`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AbstractContextManager
from typing import Any, Self

from amends.common.wording.questions import MAY_BE_UNDONE
from amends.integrations._modes import ASYNC, SYNC, complete
from amends.integrations.agents.approvals.interrupts import parse_answer
from amends.integrations.agents.base.adapter import Adapter, ToolCall
from amends.integrations.agents.base.options import Settings
from amends.integrations.agents.begin.arrival import arrive
from amends.integrations.agents.call.approvals import needs_approval
from amends.integrations.agents.call.tool_call import build_reply, make_call
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.run.lifecycle import RunLifecycle
from amends.integrations.agents.state.context import InRun, RunContext
from amends.integrations.agents.state.needed_calls import may_be_undone
from amends.integrations.agents.state.states import Request, State
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.producers.extension import WorkflowHandle
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)


class Run(RunLifecycle):
    """One invocation of a protected agent. An adapter uses it with `with` or `async with`, or through `stream`.

    Attributes:
        is_sub_agent: Whether the run is that of an inner agent without a `protect` of its own.
    """

    def __init__(
        self, protection: object, adapter: Adapter, settings: Settings, toolbox: Toolbox, request: Request
    ) -> None:
        self._context = RunContext(self, protection, adapter, settings, toolbox, request)
        arrive(self._context)
        self._reports = self._context.reports
        self.is_sub_agent = self._context.is_sub_agent

    def __repr__(self) -> str:
        return f"<Run {self.workflow_id!r}: {self.outcome or 'not ended'}>"

    def __deepcopy__(self, memo: object) -> Self:
        return self  # frameworks copy their configuration and state

    @property
    def stopped(self) -> AmendsError | None:
        """The error that stops the run, such as a ledger failure. Every later call raises it, and so does the end."""
        return self._context.calls.stopped if self._context.has_started else None

    @property
    def _handle(self) -> WorkflowHandle | None:
        """The open workflow, for an adapter whose agent is another process. None unless the run has started."""
        return self._context.calls.handle if self._context.has_started else None

    # --- calls ------------------------------------------------------------------------------------------------------

    def active(self) -> AbstractContextManager[None]:
        """Return a context manager for code that belongs to the run. Tasks started in it inherit the run."""
        return InRun(self._context)

    def call(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        """Record a tool call and make it with `invoke`, which takes the arguments and may be called more than once.

        Returns what `invoke` returned, or an `Answer` for the adapter to convert. Exceptions from `invoke` propagate,
        unless recovery was tried.

        Raises:
            ApprovalPending: The call waits for an operator. Unless the run has `stopped`, the adapter pauses it, and
                makes the call again or declines it when the run is resumed.
            AmendsError: The run must stop. See `stopped`.
        """
        return build_reply(complete(make_call(self._context, SYNC, call, invoke)))

    async def call_async(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Awaitable[Any]]) -> Any:
        """Async version of `call`."""
        return build_reply(await make_call(self._context, ASYNC, call, invoke))

    def check(self) -> None:
        """Raise the error that stops the run, if there is one."""
        if (stopped := self.stopped) is not None:
            raise stopped

    def warn_of_undo(self, call_id: str | None) -> str:
        """Return what to add to the model's text for a call's exception, or ""."""
        calls = self._context.calls
        return MAY_BE_UNDONE if calls.is_enforced and may_be_undone(calls.journal, call_id) else ""

    # --- what the adapter reports while the run goes on -------------------------------------------------------------

    def saw(self, id: str | None, name: str = "") -> None:
        """Report that the transcript shows a local call of this run. The run fails if it never passed the hook."""
        self._reports.seen.append((id, name))

    def skipped(self, id: str | None, name: str = "") -> None:
        """Report a call that the framework answered without running a tool."""
        self.note_progress()
        self._reports.passed.append((id, name))

    def note_invalid(self, name: str, turn: str | None = None) -> None:
        """Report a call whose arguments the framework rejected before its hook. `turn` is as in `ToolCall`."""
        self._context.calls.invalid.add(name, turn)

    def pause(self, reason: str = "") -> None:
        """Report that the run ends in an interrupt or waits for an approval."""
        self._reports.pause_reason = reason or "interrupt"

    def note_unanswered(self, ids: Iterable[str], turn: str | None, *, adds: bool = False) -> None:
        """Report the calls whose results the conversation loses unless the run's pause is resumed.

        A chat undoes them if the pause is never answered, because its model would make them again. `turn` is as in
        `ToolCall`. The report replaces the last one, unless it `adds` to it.
        """
        if self._context.settings.is_chat:
            calls = [self._context.names.rename(ToolCall("", {}, id, turn=turn)) for id in ids]
            earlier = self._reports.unanswered if adds else []
            self._reports.unanswered = earlier + [call.id for call in calls if call.id]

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
        return self._context.found.pause_reason not in (None, self._reports.pause_reason)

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

    def note_checkpoints(self) -> None:
        """Report, after the start, that resuming this run's parent continues this run from where it stopped.

        Only then does a child pause its parent for an operator. Any other child would do its work a second time.
        """
        run = self._context
        outer = run.outer
        call = run.outer_call
        is_resumable = outer is not None and not outer.would_restart and isinstance(outer.adapter, type(run.adapter))
        continues_with_parent = is_resumable and run.is_child
        if continues_with_parent and call is not None:
            self._reports.is_checkpointed = True
            run.calls.parent_pauses = not call.may_wait

    # --- approvals --------------------------------------------------------------------------------------------------

    @property
    def waits_in_place(self) -> bool:
        """Whether an undecided call stops this run even if the adapter could pause it."""
        return self._context.waits_in_place

    def needs_approval(self, call: ToolCall) -> bool:
        """Return whether the contract of a call's own tool asks for an operator's approval."""
        return needs_approval(self._context, call)

    def decline(self, *ids: str) -> None:
        """Decline those of the calls with these tool-call ids that wait for an operator. Blocks.

        A call's request is withdrawn, even if it has been granted, and a sub-agent that made it is rolled back. If the
        call is made again, the model is told that it was declined.

        Raises:
            AmendsError: The run must stop. See `stopped`.
        """
        self._context.decline(*ids)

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
