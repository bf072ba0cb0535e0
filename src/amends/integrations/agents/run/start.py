"""The start of a run: which workflow it belongs to, and what it must know of its thread's other tasks.

Unless a task was kept open, a chat thread's next message starts a new workflow, whose model is told what was undone. If
a user stops an answer and sends the request again, a late undo could revert the second task's work. So a new task first
deals with the thread's unfinished tasks, whichever process ran them:

- If the earlier task was cancelled, or its stream was closed, the new task rolls it back and waits up to
  `report_within`.
- If it is being rolled back, the new task waits as long, but not for undos that need an operator.
- If it has effects and its process may be dead, the new task waits for its next heartbeat, or else for its lease to
  expire and its rollback to finish: up to three times `report_within`.
- If it is running, the new task leaves it alone, and reads its calls before each effect of its own.
- If it is paused, the new task leaves it alone, and tells the model not to repeat its actions.

If the process died inside a tool, the rollback also waits for that call's own lease, which is a minute by default
however short the workflow's `lease` is.

If the time runs out, the new task raises `EarlierTaskOpen` before any effect, and the request can be sent again. In
LangGraph, where new input discards an interrupt, the paused task is rolled back too.

The rollback of a paused or running task could also revert a newer call that sets the same value, or whose undo has the
same arguments. The new task therefore fails with `EarlierTaskOpen` before it makes such a call. Let the other task end,
or end a paused one with `agent.protection.roll_back(workflow_id)`, and send the request again. A call of another tool
on the same target runs, with a warning. So does a call that the older task could still make, because that task does not
know of the newer one.
"""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from uuid import uuid4

from amends.integrations.agents.adapter import Adapter
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.calls import Calls, position
from amends.integrations.agents.conversation.call_names import CallNames
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.notes import save_notes
from amends.integrations.agents.conversation.open_tasks import OpenTasks, build_busy_error
from amends.integrations.agents.conversation.turns import KEPT_OPEN, REASON, Turns
from amends.integrations.agents.errors import (
    ApprovalOverdue,
    EarlierTaskOpen,
    NotProtected,
    RolledBack,
    build_bare_report,
)
from amends.integrations.agents.identity import find_id_form, join_id, task_workflow_id
from amends.integrations.agents.options import Settings
from amends.integrations.agents.subagents.open_children import OpenChildren, find_open_children, find_unclosed_children
from amends.integrations.agents.subagents.repeats import Repeats
from amends.integrations.agents.toolbox import Toolbox
from amends.producers import Outcome, Runtime, Story, look_up, workflow
from amends.producers.extension import configure, recording_runtime, unbind
from amends.producers.extension.model import Tracking, build_workflow_story
from amends.schemas.commands import Phase
from amends.schemas.facts import WorkflowEvent
from amends.tools.calling.blocks import find_owner
from amends.tools.definition.durations import Duration
from amends.tools.errors import AmendsError, Fault, LedgerUnavailable, NotApproved, WorkflowTurned

if TYPE_CHECKING:
    from amends.integrations.agents.protection import Protection
    from amends.integrations.agents.run import Run

logger = logging.getLogger(__name__)

REPEATED_ID = (
    "the `workflow_id` function of protect() returned {!r} for a new task, but an earlier task had that id and {}. "
    "Each task needs its own id: include the function's second argument, or a random value where that is None."
)


class RunStart(ABC):
    """The state of a `Run`, and the part that opens its workflow."""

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
        may_be_unsaved: bool = False,
    ) -> None:
        self.report: Story | None = None
        self.paused = self.kept_open = False
        self.task = self._given_task = task
        self.note = ""
        self._adapter, self._settings, self._toolbox = adapter, settings, toolbox
        self.is_sub_agent = settings.outermost is not None
        self._protection: Protection | None = None
        self._has_children = False
        self._paused_sub_agents: dict[str, str | None] = {}  # workflow id -> task id
        self._stopped_children: dict[str, str | None] = {}  # workflow id -> the id of the call that ran it
        self._inherited_children = OpenChildren([], {})
        self._unlisted_children: set[str] = set()  # left running by an earlier run, and not continued by this one
        self._calls: Calls | None = None
        self._runtime: Runtime | None = None
        self._earlier: EarlierTasks | None = None
        self._held: HeldCalls | None = None
        self._names = CallNames()
        self._thread, self._resuming, self._is_first = thread, resuming, is_first
        self._previous, self._may_be_unsaved = previous, may_be_unsaved
        self._running_tasks: list[str] = []  # the thread's tasks that were in the middle of a run when this one began
        self._is_continuing = False  # a new message continues a task that was kept open
        self._is_cancelled = False
        self._was_interrupted = self._has_progressed = False
        self._why_not_continuable = self._not_kept = self._remedy_for_unsaved = self._pause_note = ""
        self._how_to_name = ""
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
        if outer is not None and self.is_sub_agent and resuming:  # a tool may answer its sub-agent's pause itself
            paused = (id for id, its_task in list(outer._paused_sub_agents.items()) if task and its_task == task)
            workflow_id = workflow_id or next(paused, None)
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
        if outer is not None:
            outer._has_children = True
            outer._paused_sub_agents.pop(self.workflow_id, None)
            outer._stopped_children.pop(self.workflow_id, None)
            outer._unlisted_children.discard(self.workflow_id)
        if call is not None and self.is_sub_agent:
            call.sub_agents.add(self.workflow_id)
        self._is_child = is_child
        self._is_new_task = not resuming and not (outer is not None and is_child)
        self._id_form = find_id_form(self.workflow_id, thread, task)
        is_meant_to_resume = resuming or "on_existing" in settings.of_workflow
        self._may_repeat_id = callable(chosen) and not is_meant_to_resume and not (task and task in self.workflow_id)
        self._has_repeated_id = False
        self._previous_id = None if previous is None else task_workflow_id(chosen, thread, previous, "")
        self._options = options
        self._workflow = self._build_workflow(self.workflow_id)

    def _build_workflow(self, id: str, **changes: Any) -> workflow:
        gate = None if self.is_sub_agent else self._toolbox.build_gate()
        built = workflow(id, undo_abandoned=True, gate=gate, **{**self._options, **changes})
        configure(built, tracking=Tracking.UNLESS_ABANDONED, shortens_waits=True)
        return built

    @property
    def outcome(self) -> Outcome | None:
        """The workflow's outcome, or None until the run has ended."""
        return self._workflow.outcome

    @property
    def stopped(self) -> AmendsError | None:
        """The error that stops the run, such as a ledger failure. Every later call raises it, and so does the end."""
        return None if self._calls is None else self._calls.stopped

    def follow(self, previous: str) -> None:
        """Name the thread's previous task before the start, if that was not known to `Protection.run`."""
        self._previous = previous
        self._previous_id = task_workflow_id(self._settings.workflow_id, self._thread, previous, "")

    def start(self) -> None:
        """Open the workflow. A new task first waits for the rollback of its thread's stopped and dead tasks.

        If the thread's task was kept open, the run continues it, and takes its `workflow_id` and `task`.

        Raises:
            EarlierTaskOpen: Such a rollback has not finished in time, or the thread is answering another message.
            RolledBack: The run to resume has been rolled back.
            AmendsError: As on entering a `workflow`.
        """
        if self._must_settle_for_parent():
            self._settle_for_parent()
        try:
            if self._may_continue() and (kept := self._claim_kept_task()) is not None:
                with suppress(WorkflowTurned):  # its pause has just ended, so a new task begins
                    self._continue(self._build_workflow(kept[0], on_existing="resume_only").__enter__(), kept[1])
            if not self._is_continuing:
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
            self._leave_as_found()
            self._workflow.__exit__(type(error), error, None)
            raise
        try:
            self._meet_earlier_tasks()
        except BaseException as error:
            self.end(error)
            raise

    async def start_async(self) -> None:
        """Async version of `start`."""
        if self._must_settle_for_parent():
            await asyncio.to_thread(self._settle_for_parent)
        try:
            if self._may_continue() and (kept := await asyncio.to_thread(self._claim_kept_task)) is not None:
                with suppress(WorkflowTurned):
                    resumed = await self._build_workflow(kept[0], on_existing="resume_only").__aenter__()
                    self._continue(resumed, kept[1])
            if not self._is_continuing:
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
            self._leave_as_found()
            await self._workflow.__aexit__(type(error), error, None)
            raise
        try:
            if self._may_have_earlier_tasks():
                await asyncio.to_thread(self._meet_earlier_tasks)
        except BaseException as error:
            await self.end_async(error)
            raise

    def _may_continue(self) -> bool:
        """Return whether the thread may have a task that is kept open for this run. A child continues none."""
        if self._settings.keep_open is None or not self._is_new_task or not self._thread or self._is_first:
            return False
        is_enclosed = not self._options.get("detached") and find_owner(of_workflow=True) is not None
        return not self._options.get("parent") and (not is_enclosed or self._options.get("parent") == "")

    def _claim_kept_task(self) -> tuple[str, str] | None:
        """Return the workflow id and the task id of the thread's open task, which only this run may now resume."""
        runtime = recording_runtime(self._options.get("runtime"))
        if runtime is None or runtime.settings.mode != "enforce":
            return None
        open_tasks = OpenTasks(runtime.ledger)
        self.task = self._previous or self.task  # a run that cannot start must not replace the thread's task
        tasks = {self._previous_id: self._previous} if self._previous_id and self._previous else {}
        if self._may_be_unsaved and self._thread and self._id_form is not None:
            agent = self._options.get("agent")
            agent = runtime.settings.agent_id if agent is None else agent
            tasks |= open_tasks.search(
                self._thread, self._id_form, agent, is_only_source=bool(self._remedy_for_unsaved)
            )
        kept = open_tasks.claim_kept(tasks)
        self._running_tasks = open_tasks.running
        if kept is not None:
            self._previous_id = kept[0]  # if it cannot be resumed after all, the model is told why
        return kept

    def _continue(self, resumed: workflow, task: str) -> None:
        self._workflow, self.workflow_id, self.task, self._previous_id = resumed, resumed.id, task, None
        self._is_continuing = self._resuming = True
        self._is_new_task = self._may_repeat_id = False

    def _keep_open(self, reason: str, lasting: Duration | None = None) -> None:
        """Have the end of the run pause the workflow until the thread's next message."""
        self.paused = self.kept_open = True
        self._names.save({KEPT_OPEN: "true"})
        self._workflow.pause(reason, lasting=lasting or self._settings.pause)

    def _save_for_resume(self) -> None:
        """Record what a process that resumes the run cannot learn from its steps. Never waits."""
        self._names.save(is_last=True)
        save_notes(self._names.handle, self._open().repeats.take_unsaved, is_last=True)
        if self._held is not None:
            self._held.save()
        # The children that were cancelled together with this run are continued by the run that resumes it.
        inherited, is_pausing = self._inherited_children, self._pause_reason is not None
        stopped = {
            id: call for id, call in self._stopped_children.copy().items() if is_pausing or id in inherited.stopped
        }
        if (children := OpenChildren(list(self._paused_sub_agents), stopped)) != inherited:
            self._names.save(children.build_note(), is_last=True)

    def _leave_as_found(self) -> None:
        if self._is_continuing:
            self._keep_open(REASON)
        else:
            self._workflow.leave_open(self._settings.pause)

    def _opened(self) -> None:
        if not self._is_continuing:
            self.task = self._given_task
        runner = unbind(self._workflow)  # `active` decides which code is in the workflow
        self._calls = Calls(self, self._workflow, runner, self._adapter, self._settings, self._toolbox)
        self._runtime, handle = recording_runtime(self._settings.of_workflow.get("runtime")), self._calls.handle
        self._names.handle = handle
        above = self._outer._calls if self._outer is not None and self._is_child else None
        if above is not None and above.handle is not None:
            self._calls.ancestors = ((above.journal.changes, above.handle), *above.ancestors)
        if self.is_sub_agent and self._outer is not None:
            self._calls.repeats = Repeats(self.workflow_id, self._outer._open().repeats)
        if self._runtime is not None and handle is not None:
            thread = self._thread if self._is_new_task or self._resuming else None
            self._earlier = EarlierTasks(handle, self._runtime.ledger, thread, self._settings.report_within)
            self._held = HeldCalls(handle, self._runtime.ledger, self._settings)
            self._calls.must_wait = "approval_within_ms" in self._runtime.settings.model_fields_set
            parent = self._outer._calls if self._is_child and self._outer is not None else None
            self._calls.paused_calls = self._earlier.paused_calls if parent is None else parent.paused_calls
            if self._is_new_task and handle.is_enforced and not isinstance(self._settings.workflow_id, str):
                self._earlier.paused_calls.how_to_name = self._how_to_name
        if self._outer is not None and self._outer._held is not None:
            self._outer._held.release(self.workflow_id)
        self._has_repeated_id = self._may_repeat_id and self._workflow.status() in (Phase.FINISHING, Phase.SUCCEEDED)

    def _is_resumed(self) -> bool:
        handle = self._open().handle
        return handle is not None and handle.is_enforced and handle.is_resumed

    def _read_history(self) -> None:
        """Learn the calls of earlier processes, because their failures and successes count too."""
        calls = self._open()
        if calls.handle is not None and self._is_resumed():
            history = calls.handle.read_earlier_events()
            events = [event for _, event in history]
            if self._held is not None:
                self._held.load(history)
            if self._resuming:  # a run that begins again cannot recognise its responses, so their ids must match
                self._names.ids.load(events)
                self._names.message = Turns(events).continued
                own = calls.handle.config.instance
                before = Turns(each for each in events if isinstance(each, WorkflowEvent) and each.instance != own)
                self._was_interrupted = before.is_paused and not before.is_kept
            calls.journal.load(events, self._names.find_turn)
            calls.repeats.load(events)
            self._inherit_children(find_open_children(events), find_unclosed_children(events))

    def _inherit_children(self, children: OpenChildren, unclosed: set[str]) -> None:
        """Take over the children that an earlier run has left unfinished. Blocks."""
        assert self._runtime is not None
        self._inherited_children = children
        self._stopped_children.update(children.stopped)
        waiting = () if self._held is None else self._held.calls().values()
        held = {step.child for call in waiting for step in call.steps}  # these are rolled back if they are left out
        for id in set(children.paused) - held:
            status = self._runtime.ledger.last_status(id)  # a run that was killed could not update the list
            if status is None or status.phase is Phase.RUNNING:
                self._paused_sub_agents[id] = None
        for id in unclosed.difference(children.paused, children.stopped, held):
            status = self._runtime.ledger.last_status(id)
            if status is not None and status.phase is Phase.RUNNING:
                self._unlisted_children.add(id)

    def _may_have_earlier_tasks(self) -> bool:
        return self._previous_id is not None or (self._is_new_task and bool(self._thread) and not self._is_first)

    def _meet_earlier_tasks(self) -> None:
        """Wait for the rollback of the thread's stopped and dead tasks, and write the note about them."""
        if self._earlier is None or not self._may_have_earlier_tasks() or not self._open().is_enforced:
            return  # observe mode undoes nothing, and must not change what the model reads
        if self._is_new_task:
            self._earlier.settle(self._previous_id, self._id_form)
            if (busy := self._earlier.find_unfinished(self._running_tasks)) is not None:
                self.task = self._previous or self.task
                raise build_busy_error(busy)
        try:
            self.note = self._earlier.build_note(self._previous_id)
        except LedgerUnavailable as error:
            logger.warning("cannot tell whether workflow %r was rolled back: %s", self._previous_id, error.message)

    def _must_settle_for_parent(self) -> bool:
        return self._outer is not None and self.is_sub_agent and self._outer._has_unsettled()

    def _has_unsettled(self, call_id: str | None = None) -> bool:
        """Return whether a late rollback could revert the next effect: that of another task or of a cancelled child.

        Args:
            call_id: The call that is about to be made. If it ran such a child, it resumes that child instead.
        """
        if self._earlier is None:
            return False
        for id, its_call in list(self._stopped_children.items()):
            if call_id is None or its_call != call_id:
                self._earlier.watch(id)
                self._stopped_children.pop(id, None)
        return self._earlier.has_running

    def _settle_running_tasks(self) -> None:
        """Wait for the rollback of tasks that have stopped since this one began, as a cancellation takes a moment."""
        assert self._earlier is not None
        try:
            self._earlier.settle_running()
        except AmendsError as error:
            self._open().stop(error)

    def _settle_for_parent(self) -> None:
        """Do what the parent does before an effect. The tool that starts a sub-agent may declare that it has none."""
        assert self._outer is not None
        self._outer._settle_running_tasks()
        self._outer.check()

    def _cannot_resume(self, error: WorkflowTurned) -> WorkflowTurned:
        if error.workflow_id not in ("", self.workflow_id):  # the parent is being rolled back
            return error
        self.report = self._look_up() or build_bare_report(error)
        message = (
            f"workflow {self.workflow_id!r} has been rolled back, so the run cannot be resumed: its checkpoint "
            f"describes effects that are gone. Start a new task.\n{self.report}"
        )
        if self._may_repeat_id:
            message = f"{REPEATED_ID.format(self.workflow_id, 'was rolled back')} Nothing ran."
        return RolledBack(message, report=self.report, workflow_id=self.workflow_id, phase=error.phase)

    def _open(self) -> Calls:
        if self._calls is None:
            raise NotProtected(f"the run of workflow {self.workflow_id!r} has not started, so the tool was not run.")
        return self._calls

    @abstractmethod
    def end(self, error: BaseException | None = None) -> None: ...

    @abstractmethod
    async def end_async(self, error: BaseException | None = None) -> None: ...

    def _stop_parent(self, error: BaseException | None) -> None:
        """Stop the run that called this one, whose framework might show the error to its model and continue."""
        waits = isinstance(error, NotApproved) and not error.rejected
        faults = (Fault.LEDGER, Fault.DEVELOPER) if self.is_sub_agent else (Fault.LEDGER,)
        ends_task = waits or (self._is_child and isinstance(error, ApprovalOverdue | EarlierTaskOpen))
        if self._outer_call and isinstance(error, AmendsError) and (ends_task or error.whose_fault in faults):
            self._outer_call.stop(error)

    def _look_up(self) -> Story | None:
        handle = None if self._calls is None else self._calls.handle
        if handle is not None and handle.status is not None and handle.status.omits_calls:
            return build_workflow_story(handle.status)  # a lookup could find the same old status, and trust it
        with suppress(LedgerUnavailable):
            found = look_up(self.workflow_id, runtime=self._settings.of_workflow.get("runtime"))
            return None if found is None else found.story
        return None
