"""One invocation of a protected agent: its workflow, from the start to the meaning of its end."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Generator, Iterable
from contextlib import AbstractContextManager, suppress
from types import TracebackType
from typing import Any, Self, TypeVar
from uuid import uuid4

from amends.integrations.agents import streams
from amends.integrations.agents.adapter import Adapter, ToolCall, Verdict
from amends.integrations.agents.calls import Calls, position
from amends.integrations.agents.conversation.call_names import CallNames
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.ending import Ending, find_missing, find_unrecovered, why_failed
from amends.integrations.agents.errors import NotProtected, RepeatedWorkflowId, RolledBack
from amends.integrations.agents.identity import find_id_form, join_id, task_workflow_id
from amends.integrations.agents.options import Settings
from amends.integrations.agents.toolbox import Route, Toolbox
from amends.producers import Outcome, Runtime, Story, Succeeded, look_up, workflow
from amends.producers.extension import configure, recording_runtime, unbind
from amends.producers.extension.model import Tracking
from amends.schemas.commands import Phase
from amends.schemas.contract import Effect
from amends.tools.calling.blocks import Binding
from amends.tools.errors import AlreadyRunning, AmendsError, Fault, LedgerUnavailable, NotApproved, WorkflowTurned

logger = logging.getLogger(__name__)

T = TypeVar("T")

_REPEATED_ID = (
    "the `workflow_id` function of protect() returned {!r} for a new task, but an earlier task had that id and {}. "
    "Each task needs its own id: include the function's second argument, or a random value where that is None."
)


class Run:
    """One invocation of a protected agent. An adapter uses it with `with` or `async with`, or through `stream`.

    Attributes:
        workflow_id: The id of the run's workflow.
        report: What the rollback did, or None if there was none.
        paused: Whether the run ended in a pause, from which it can be resumed.
        note: What was undone in the thread's previous task, for the model. Empty if nothing was.
    """

    def __init__(
        self,
        adapter: Adapter,
        settings: Settings,
        toolbox: Toolbox,
        thread: str | None,
        task: str | None,
        previous: str | None,
        resuming: bool,
        workflow_id: str | None,
        is_first: bool = False,
    ) -> None:
        self.report: Story | None = None
        self.paused = False
        self.note = ""
        self._adapter, self._settings, self._toolbox = adapter, settings, toolbox
        self._calls: Calls | None = None
        self._runtime: Runtime | None = None
        self._earlier: EarlierTasks | None = None
        self._names = CallNames()
        self._thread, self._resuming, self._is_first = thread, resuming, is_first
        self._result: Any = None
        self._pause_reason: str | None = None
        self._gave_up = ""
        self._has_ended = False
        self._seen: dict[str, str] = {}  # tool-call id -> tool name
        self._passed: set[str] = set()
        self._seen_names, self._passed_names = list[str](), list[str]()  # appending is thread-safe

        options, chosen = dict(settings.of_workflow), settings.workflow_id
        outer, call = position.get() or (None, None)
        self._outer: Run | None = outer
        self._outer_call = call
        own_id = task_workflow_id(chosen, thread, task, uuid4().hex)
        is_child = outer is not None and not options.get("detached") and "parent" not in options
        if call is not None:
            call.has_delegated = True
            call.children += 1
        if workflow_id is None and chosen is None and outer is not None and is_child:
            if call is not None and call.call.id:
                own_id = outer._names.name_child(call.call, outer._toolbox.find(call.call), call.children)
            own_id = join_id(outer.workflow_id, own_id)
            options["on_existing"], previous = "resume", None  # the parent decides whether the work can be resumed
        elif resuming:
            options["on_existing"] = "resume_only"
        elif task is not None and not isinstance(chosen, str):
            options.setdefault("on_existing", "resume")
        self.workflow_id = workflow_id or own_id
        self._is_new_task = not resuming and not (outer is not None and is_child)
        self._id_form = find_id_form(self.workflow_id, thread, task)
        is_meant_to_resume = resuming or "on_existing" in settings.of_workflow
        self._may_repeat_id = callable(chosen) and not is_meant_to_resume and not (task and task in self.workflow_id)
        self._has_repeated_id = False
        self._previous_id = None if previous is None else task_workflow_id(chosen, thread, previous, "")
        self._workflow = workflow(self.workflow_id, undo_abandoned=True, gate=toolbox.build_gate(), **options)
        configure(self._workflow, tracking=Tracking.UNLESS_ABANDONED)

    def __repr__(self) -> str:
        return f"<Run {self.workflow_id!r}: {self.outcome or 'not ended'}>"

    def __deepcopy__(self, memo: object) -> Self:
        return self  # frameworks copy their configuration and state

    @property
    def outcome(self) -> Outcome | None:
        """The workflow's outcome, or None until the run has ended."""
        return self._workflow.outcome

    # --- the start --------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Open the workflow. A new task first waits for the rollback of its thread's stopped and dead tasks.

        Raises:
            EarlierTaskOpen: Such a rollback has not finished in time.
            RolledBack: The run to resume has been rolled back.
            AmendsError: As on entering a `workflow`.
        """
        try:
            self._workflow.__enter__()
        except WorkflowTurned as error:
            raise self._cannot_resume(error) from None
        except AmendsError as error:
            self._stop_parent(error)
            raise
        self._opened()
        try:
            self._read_history()
        except BaseException as error:
            self._workflow.leave_open(self._settings.pause)
            self._workflow.__exit__(type(error), error, None)
            raise
        try:
            self._meet_earlier_tasks()
        except BaseException as error:
            self.end(error)
            raise

    async def start_async(self) -> None:
        """Async version of `start`."""
        try:
            await self._workflow.__aenter__()
        except WorkflowTurned as error:
            raise await asyncio.to_thread(self._cannot_resume, error) from None
        except AmendsError as error:
            self._stop_parent(error)
            raise
        self._opened()
        try:
            if self._is_resumed():
                await asyncio.to_thread(self._read_history)
        except BaseException as error:
            self._workflow.leave_open(self._settings.pause)
            await self._workflow.__aexit__(type(error), error, None)
            raise
        try:
            if self._may_have_earlier_tasks():
                await asyncio.to_thread(self._meet_earlier_tasks)
        except BaseException as error:
            await self.end_async(error)
            raise

    def _opened(self) -> None:
        runner = unbind(self._workflow)  # `active` decides which code is in the workflow
        self._calls = Calls(self, self._workflow, runner, self._adapter, self._settings, self._toolbox)
        self._runtime, handle = recording_runtime(self._settings.of_workflow.get("runtime")), self._calls.handle
        self._names.handle = handle
        if self._runtime is not None and handle is not None:
            thread = self._thread if self._is_new_task or self._resuming else None
            self._earlier = EarlierTasks(handle, self._runtime.ledger, thread, self._settings.report_within)
        self._has_repeated_id = self._may_repeat_id and self._workflow.status() in (Phase.FINISHING, Phase.SUCCEEDED)

    def _is_resumed(self) -> bool:
        handle = self._open().handle
        return handle is not None and handle.is_enforced and handle.is_resumed

    def _read_history(self) -> None:
        """Learn the calls of earlier processes, because their failures and successes count too."""
        calls = self._open()
        if calls.handle is not None and self._is_resumed():
            events = [event for _, event in calls.handle.read_earlier_events()]
            calls.journal.load(events)
            if self._resuming:  # a run that begins again cannot recognise its responses, so their ids must match
                self._names.ids.load(events)

    def _may_have_earlier_tasks(self) -> bool:
        return self._previous_id is not None or (self._is_new_task and bool(self._thread) and not self._is_first)

    def _meet_earlier_tasks(self) -> None:
        """Wait for the rollback of the thread's stopped and dead tasks, and write the note about them."""
        if self._earlier is None or not self._may_have_earlier_tasks():
            return
        if self._is_new_task and self._open().is_enforced:
            self._earlier.settle(self._previous_id, self._id_form)
        try:
            self.note = self._earlier.build_note(self._previous_id)
        except LedgerUnavailable as error:
            logger.warning("cannot tell whether workflow %r was rolled back: %s", self._previous_id, error.message)

    def _must_settle_before(self, call: ToolCall) -> bool:
        return self._earlier is not None and self._earlier.has_running and self._may_have_effects(call)

    def _settle_running_tasks(self) -> None:
        """Wait for the rollback of tasks that have stopped since this one began, as a cancellation takes a moment."""
        assert self._earlier is not None
        try:
            self._earlier.settle_running()
        except AmendsError as error:
            self._open().stop(error)

    def _cannot_resume(self, error: WorkflowTurned) -> WorkflowTurned:
        if error.workflow_id not in ("", self.workflow_id):  # the parent is being rolled back
            return error
        self.report = self._look_up() or Story(error.message)
        message = (
            f"workflow {self.workflow_id!r} has been rolled back, so the run cannot be resumed: its checkpoint "
            f"describes effects that are gone. Start a new task.\n{self.report}"
        )
        if self._may_repeat_id:
            message = f"{_REPEATED_ID.format(self.workflow_id, 'was rolled back')} Nothing ran."
        return RolledBack(message, report=self.report, workflow_id=self.workflow_id, phase=error.phase)

    def _open(self) -> Calls:
        if self._calls is None:
            raise NotProtected(f"the run of workflow {self.workflow_id!r} has not started, so the tool was not run.")
        return self._calls

    def active(self) -> AbstractContextManager[None]:
        """Return a context manager for code that belongs to the run. Tasks started in it inherit the run."""
        return _Active(self, Binding(self._open().runner))

    # --- during the run ---------------------------------------------------------------------------------------------

    def call(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        """Record a tool call and make it with `invoke`, which takes the arguments and may be called more than once.

        Returns what `invoke` returned, or an `Answer` for the adapter to convert. Exceptions from `invoke` propagate,
        unless recovery was tried.

        Raises:
            AmendsError: The run must stop. See `stopped`.
        """
        call = self._admit(call)
        if self._must_settle_before(call):
            self._settle_running_tasks()
        return self._open().make(call, invoke)

    async def call_async(self, call: ToolCall, invoke: Callable[[dict[str, Any]], Awaitable[Any]]) -> Any:
        """Async version of `call`."""
        call = self._admit(call)
        if self._must_settle_before(call):
            await asyncio.to_thread(self._settle_running_tasks)
        return await self._open().make_async(call, invoke)

    def _admit(self, call: ToolCall) -> ToolCall:
        """Return the call with an id that no other response of the workflow has used."""
        self.skipped(call.id, call.name)
        if self._has_repeated_id and self._may_have_effects(call):
            why = _REPEATED_ID.format(self.workflow_id, "has succeeded")
            self._open().stop(RepeatedWorkflowId(f"{why} {call.name} was not called."))
        return self._names.rename(call)

    def _may_have_effects(self, call: ToolCall) -> bool:
        with suppress(AmendsError):  # `Calls` reports a contract that does not fit
            known = self._toolbox.find(call)
            return known.route is Route.DELEGATING or known.entry.effect is not Effect.NONE
        return False

    @property
    def stopped(self) -> AmendsError | None:
        """The error that stops the run, such as a ledger failure. Every later call raises it, and so does the end."""
        return None if self._calls is None else self._calls.stopped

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
        self._passed_names.append(name)
        if id:
            self._passed.add(id)

    def pause(self, reason: str = "") -> None:
        """Report that the run ends in an interrupt or waits for an approval."""
        self._pause_reason = reason or "interrupt"

    def give_up(self, reason: str) -> None:
        """Report that the framework ends the run unfinished without raising, as at a step limit. The run then fails."""
        self._gave_up = self._gave_up or reason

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

    # --- the end ----------------------------------------------------------------------------------------------------

    def end(self, error: BaseException | None = None) -> None:
        """End the run, with the exception that the framework raised, if any. The caller re-raises that exception.

        Raises:
            RolledBack: The run has failed by its rule, or was rolled back by another party.
            AmendsError: The error that stopped the run, or `NotProtected`.
        """
        if self._has_ended or self._calls is None:
            return
        cause: BaseException | str | None = self._find_cause(error)
        try:
            if cause is None and self._is_judged():
                try:
                    self._calls.resolve()
                    cause = self._judge()
                except Exception as own:  # from the ledger or the user's rule
                    cause = own
            if self._is_failure(cause):
                self.report = self._workflow.fail(cause or "", within=self._settings.report_within)
        except BaseException as interruption:
            cause = interruption
        leaving = cause if isinstance(cause, BaseException) else None
        try:
            self._workflow.__exit__(type(leaving) if leaving else None, leaving, None)
        except WorkflowTurned as turned:
            cause = self._turned(turned, self._look_up())
        except AlreadyRunning as taken:
            cause = taken
        finally:
            self._notify()
        self._raise_for(cause, error)

    async def end_async(self, error: BaseException | None = None) -> None:
        """Async version of `end`."""
        if self._has_ended or self._calls is None:
            return
        cause: BaseException | str | None = self._find_cause(error)
        try:
            if cause is None and self._is_judged():
                try:
                    await self._calls.resolve_async()
                    cause = self._judge()
                except Exception as own:  # from the ledger or the user's rule
                    cause = own
            if self._is_failure(cause):
                self.report = await self._workflow.fail_async(cause or "", within=self._settings.report_within)
        except BaseException as interruption:
            cause = interruption
        leaving = cause if isinstance(cause, BaseException) else None
        try:
            await self._workflow.__aexit__(type(leaving) if leaving else None, leaving, None)
        except WorkflowTurned as turned:
            cause = self._turned(turned, await asyncio.to_thread(self._look_up))
        except AlreadyRunning as taken:
            cause = taken
        finally:
            self._notify()
        self._raise_for(cause, error)

    def _find_cause(self, error: BaseException | None) -> BaseException | None:
        """Return the exception that ends the workflow, and pause the workflow if the run can be resumed."""
        self._has_ended = True
        if self._earlier is not None:
            self._earlier.close()
        if error is not None and self._adapter.judge_error(error) is Verdict.CONTROL:
            self._pause_reason, error = self._pause_reason or "interrupt", None
        if error is not None and not isinstance(error, Exception):
            cause: BaseException | None = error
        else:
            cause = self.stopped or error or self._find_bypass()
        self._stop_parent(cause)
        if isinstance(cause, NotApproved) and not cause.rejected:
            self._pause_reason = "waiting for an operator's approval"
        elif isinstance(cause, Exception):
            self._pause_reason = None
        if self._has_repeated_id and cause is not None:
            self._workflow.leave_open(self._settings.pause)  # the earlier task's success must not be contradicted
            return cause
        is_resumable = self._pause_reason is not None or not (cause is None or isinstance(cause, Exception))
        if is_resumable and self._runtime is not None:
            self._runtime.run_outside_collection(self._names.save)
        if self._pause_reason is not None:
            self.paused = True
            self._abandon_unreported()
            self._workflow.pause(self._pause_reason, lasting=self._settings.pause)
        return cause

    def _stop_parent(self, error: BaseException | None) -> None:
        """Stop the run that called this one, whose framework might show the error to its model and continue."""
        waits = isinstance(error, NotApproved) and not error.rejected
        if self._outer_call and isinstance(error, AmendsError) and (waits or error.whose_fault is Fault.LEDGER):
            self._outer_call.stop(error)

    def _find_bypass(self) -> NotProtected | None:
        names = {name or id for id, name in self._seen.items() if id not in self._passed}
        names.update(Counter(self._seen_names) - Counter(self._passed_names))
        if not names:
            return None
        error = NotProtected(
            f"{self._adapter.name} ran {', '.join(sorted(names))} without calling the hook of amends, so these calls "
            "may not be recorded and cannot be undone. Check that no other hook or middleware replaces it."
        )
        if self._open().is_enforced:
            return error
        logger.warning("%s", error)
        return None

    def _is_judged(self) -> bool:
        return not self.paused and not self._has_repeated_id and self._open().is_enforced

    def _is_failure(self, cause: BaseException | str | None) -> bool:
        return isinstance(cause, str | Exception) and self._is_judged()

    def _judge(self) -> str | None:
        """Apply the end-of-run rule, and return why the run has failed."""
        journal, toolbox, rule = self._open().journal, self._toolbox, self._settings.succeeded
        calls = journal.calls()
        is_clean = all(call.succeeded for call in calls)
        unrecovered = () if is_clean else find_unrecovered(calls, toolbox.optional(), toolbox.alternatives())
        ending = Ending(self._result, calls, unrecovered, self._gave_up)
        missing = find_missing(calls, toolbox.required()) if self._settings.requires else []
        verdict = None if rule is None else rule(ending)
        if rule is not None and not isinstance(verdict, bool):
            raise TypeError(f"the `succeeded` rule must return True or False, not a {type(verdict).__name__}")
        if why := why_failed(ending, missing, verdict):
            return why
        self._abandon_unreported()
        return None

    def _abandon_unreported(self) -> None:
        for step_id in sorted(self._open().journal.unreported_steps()):
            self._workflow.abandon(step_id)

    def _look_up(self) -> Story | None:
        with suppress(LedgerUnavailable):
            found = look_up(self.workflow_id, runtime=self._settings.of_workflow.get("runtime"))
            return None if found is None else found.story
        return None

    def _turned(self, error: WorkflowTurned, report: Story | None) -> str:
        self.report = report or Story(error.message)
        return "its success was not accepted"

    def _notify(self) -> None:
        if self._earlier is not None and isinstance(self.outcome, Succeeded):
            self._earlier.forget()
        if self._settings.on_end is not None:
            try:
                self._settings.on_end(self)
            except Exception:  # it must not hide the outcome
                logger.exception("on_end raised an exception for workflow %r", self.workflow_id)

    def _raise_for(self, cause: BaseException | str | None, error: BaseException | None) -> None:
        """Raise what the caller must get, unless that is the framework's own `error`."""
        report = self.report
        is_turned = isinstance(cause, WorkflowTurned) and cause.workflow_id == self.workflow_id
        if report is not None and (isinstance(cause, str) or is_turned):
            if self._settings.raises or error is not None:
                why = cause if isinstance(cause, str) else "it was rolled back while the agent was running"
                raise RolledBack(
                    f"workflow {self.workflow_id!r} failed: {why}.\n{report}",
                    report=report,
                    result=self._result,
                    workflow_id=self.workflow_id,
                    phase=self._workflow.status().value,
                )
        elif isinstance(cause, BaseException):
            if self._may_repeat_id and isinstance(cause, AlreadyRunning) and not cause.step:
                cause.add_note(f"amends: {_REPEATED_ID.format(self.workflow_id, 'is not resumed')}")
            if report is not None:
                cause.add_note(f"amends: workflow {self.workflow_id!r} failed. {report}")
            if cause is not error:
                raise cause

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
