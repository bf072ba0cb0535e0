"""One invocation of a protected agent: its tool calls here, and its workflow's `start` and `end` in those modules."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Any, Self, TypeVar

from amends.integrations.agents import streams
from amends.integrations.agents.adapter import ToolCall
from amends.integrations.agents.approvals.held_calls import ApprovalPending
from amends.integrations.agents.calls import position
from amends.integrations.agents.errors import RepeatedWorkflowId
from amends.integrations.agents.run.end import RunEnd
from amends.integrations.agents.run.start import REPEATED_ID
from amends.integrations.agents.toolbox import Route, Toolbox
from amends.schemas.contract import Effect
from amends.tools.calling.blocks import Binding
from amends.tools.errors import AmendsError

T = TypeVar("T")


class Run(RunEnd):
    """One invocation of a protected agent. An adapter uses it with `with` or `async with`, or through `stream`.

    Attributes:
        workflow_id: The id of the run's workflow.
        report: What the rollback did, or None if there was none.
        paused: Whether the run ended in a pause, from which it can be resumed.
        kept_open: Whether that pause comes from the `keep_open` option, so that the thread's next message continues it.
        task: The task id for the framework to store. Read it after the start, which may continue an earlier task.
        is_sub_agent: Whether the run is that of an inner agent without a `protect` of its own.
        note: What was undone in the thread's previous task, for the model. Empty if nothing was.
    """

    def __repr__(self) -> str:
        return f"<Run {self.workflow_id!r}: {self.outcome or 'not ended'}>"

    def __deepcopy__(self, memo: object) -> Self:
        return self  # frameworks copy their configuration and state

    def active(self) -> AbstractContextManager[None]:
        """Return a context manager for code that belongs to the run. Tasks started in it inherit the run."""
        return _Active(self, Binding(self._open().runner))

    # --- during the run ---------------------------------------------------------------------------------------------

    def call(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        """Record a tool call and make it with `invoke`, which takes the arguments and may be called more than once.

        Returns what `invoke` returned, or an `Answer` for the adapter to convert. Exceptions from `invoke` propagate,
        unless recovery was tried.

        Raises:
            ApprovalPending: The call waits for an operator. Unless the run has `stopped`, the adapter pauses it, and
                makes the call again or declines it when the run is resumed.
            AmendsError: The run must stop. See `stopped`.
        """
        id, call = call.id or "", self._admit(call)
        if self._is_edited(id, call):
            self._withdraw_edited(id)
        if self._must_settle_before(call):
            self._settle_running_tasks()
        try:
            return self._check_waiting(id, call) or self._open().make(call, invoke)
        except ApprovalPending as pending:
            self._hold(id, call, pending)
            raise

    async def call_async(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Awaitable[Any]]) -> Any:
        """Async version of `call`."""
        id, call = call.id or "", self._admit(call)
        if self._is_edited(id, call):
            await asyncio.to_thread(self._withdraw_edited, id)
        if self._must_settle_before(call):
            await asyncio.to_thread(self._settle_running_tasks)
        try:
            return self._check_waiting(id, call) or await self._open().make_async(call, invoke)
        except ApprovalPending as pending:
            self._hold(id, call, pending)
            raise

    def _admit(self, call: ToolCall) -> ToolCall:
        """Return the call with an id that no other response of the workflow has used."""
        self.skipped(call.id, call.name)
        if self._has_repeated_id and self._may_have_effects(call):
            why = REPEATED_ID.format(self.workflow_id, "has succeeded")
            self._open().stop(RepeatedWorkflowId(f"{why} {call.name} was not called."))
        return self._names.rename(self._limit_pausing(call))

    def _must_settle_before(self, call: ToolCall) -> bool:
        is_possible = bool(self._stopped_children) or (self._earlier is not None and self._earlier.has_running)
        return is_possible and self._may_have_effects(call) and self._has_unsettled(call.id)

    def _may_have_effects(self, call: ToolCall) -> bool:
        with suppress(AmendsError):  # `Calls` reports a contract that does not fit
            known = self._toolbox.find(call)
            return known.route is Route.DELEGATING or known.entry.effect is not Effect.NONE
        return False

    def check(self) -> None:
        """Raise the error that stops the run, if there is one."""
        if self.stopped is not None:
            raise self.stopped

    def saw(self, id: str | None, name: str = "") -> None:
        """Report that the transcript shows a local call of this run. The run fails if it never passed the hook."""
        if id:
            self._seen[id] = name
        else:
            self._seen_names.append(name)

    def skipped(self, id: str | None, name: str = "") -> None:
        """Report a call that the framework answered without running a tool."""
        self.note_progress()
        self._passed_names.append(name)
        if id:
            self._passed.add(id)

    def pause(self, reason: str = "") -> None:
        """Report that the run ends in an interrupt or waits for an approval."""
        self._pause_reason = reason or "interrupt"

    def give_up(self, reason: str) -> None:
        """Report that the framework ends the run unfinished without raising, as at a step limit. The run then fails."""
        self._gave_up = self._gave_up or reason

    def note_progress(self) -> None:
        """Report that the framework has accepted the input and begins to work, at the latest before a model request.

        If the adapter `reports_progress`, a resumed run that raises before this point leaves its task paused.
        """
        self._has_progressed = True

    def note_cancellation(self) -> None:
        """Report that the caller has cancelled the run, if the framework ends it with an ordinary exception then."""
        self._is_cancelled = True

    def forbid_keeping(self, reason: str) -> None:
        """Report why no later message could continue this task, although the run has a thread."""
        self._why_not_continuable = reason

    def note_unsaved(self, remedy: str) -> None:
        """Report that no stored state will name this task if the run raises, and what the user can do about that.

        Another process then finds the task only while its status record is recent, so it is not kept open for longer.
        Before the start, this also makes the run read all recent status records in its search for such a task. An
        empty `remedy` withdraws the report.
        """
        self._remedy_for_unsaved = remedy

    def note_generated_thread(self, how_to_name: str) -> None:
        """Report, before the start, that the thread's id is new and not the application's, and how to give it one."""
        self._how_to_name = how_to_name

    def finish(self, result: T) -> T:
        """Report the framework's final result, and return it."""
        self._result = result
        return result

    def stream(
        self, open: Callable[[], Iterable[T]], *, is_final: Callable[[T], bool] | None = None
    ) -> Generator[T, None, None]:
        """Yield the items of `open()`, starting the run at the first step.

        At an item that `is_final`, the rest is read and the run ends before anything more is yielded. Closing the
        stream earlier is a cancellation.
        """
        return streams.stream(self, open, is_final)

    def stream_async(
        self, open: Callable[[], AsyncIterable[T]], *, is_final: Callable[[T], bool] | None = None
    ) -> AsyncGenerator[T, None]:
        """Async version of `stream`."""
        return streams.stream_async(self, open, is_final)

    # --- with and async with ----------------------------------------------------------------------------------------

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


class _Active:
    """A reusable context manager that puts code in a run."""

    def __init__(self, run: Run, binding: Binding) -> None:
        self._run, self._binding = run, binding

    def __enter__(self) -> None:
        self._binding.__enter__()
        self._token = position.set((self._run, None))

    def __exit__(self, *_: object) -> None:
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            position.reset(self._token)
        self._binding.__exit__()


def find_run(toolbox: Toolbox) -> Run | None:
    """Return the innermost run around the caller that uses `toolbox`."""
    run: Run | None = (position.get() or (None,))[0]
    while run is not None and run._toolbox is not toolbox:
        run = run._outer
    return run
