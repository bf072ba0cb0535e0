"""What the beginning, the calls and the end of a run share, and which run the current code is in."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from amends.integrations._modes import Mode
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.base.adapter import Adapter
from amends.integrations.agents.base.identity import IdForm, find_id_form, task_workflow_id
from amends.integrations.agents.base.options import Settings
from amends.integrations.agents.conversation.call_names import CallNames
from amends.integrations.agents.conversation.decisions import Action, Decision, TaskName
from amends.integrations.agents.conversation.differences import Shown, describe_standing
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.notices import Notice
from amends.integrations.agents.conversation.overdue_undos import MayPass
from amends.integrations.agents.conversation.task_state import TaskEvents
from amends.integrations.agents.conversation.thread_tasks import ThreadTasks, list_keys
from amends.integrations.agents.errors import ApprovalOverdue, EarlierTaskOpen, NotProtected
from amends.integrations.agents.state.calls import Calls
from amends.integrations.agents.state.children import Children
from amends.integrations.agents.state.continued_turns import ContinuedTurns
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.state.reports import Reports
from amends.integrations.agents.state.states import NEXT, Request, State
from amends.integrations.agents.state.undo_gate import UndoGate
from amends.integrations.agents.tools.toolbox import Toolbox
from amends.producers import Runtime, Story, look_up, workflow
from amends.producers.extension import pause_for_message
from amends.producers.extension.model import build_workflow_story
from amends.schemas.rules.threads import Access, name_thread
from amends.tools.calling.blocks import Binding, find_owner
from amends.tools.definition.durations import Duration
from amends.tools.errors import AmendsError, Fault, LedgerUnavailable, NotApproved

position: ContextVar[tuple[RunContext | None, ToolInvocation | None]] = ContextVar("amends_run", default=(None, None))
"""The innermost run that the code is in, and the tool call within it, each None if there is none."""


@dataclass(eq=False, repr=False)
class RunContext:
    """The inside of a `Run`. `begin.arrival` completes it.

    Attributes:
        run, protection: The `Run` and its `Protection`. Higher layers define them, and this one only hands them back.
        access: Which of the thread's tasks its user reaches. An adapter sets this before the start.
        outer, outer_call: The run and the tool call in which this run was created.
        root: The outermost run of which it is a descendant, or else the run itself.
        turn_message: The digest of the message that `answering` has named, or "".
        decision: Which task it belongs to. This is provisional until the start.
        has_repeated_id: Whether the `workflow_id` function has named a task that has succeeded, so it may only read.
        found: What the task's earlier runs have left, such as a pause. It is empty unless the run resumes one.
        held, earlier: The calls that wait for an operator, and the thread's other tasks. The start sets them if the
            workflow is recorded.
    """

    # What the agent and its adapter give
    run: object
    protection: object
    adapter: Adapter
    settings: Settings
    toolbox: Toolbox
    request: Request
    reports: Reports = field(default_factory=Reports)
    access: Access = field(default=Access(), init=False)

    # Its place among other runs
    outer: RunContext | None = None
    outer_call: ToolInvocation | None = None
    root: RunContext = field(init=False)
    is_named_by_parent: bool = False
    children: Children = field(default_factory=Children)

    # Its task
    state: State = State.NEW
    turn_message: str = ""
    decision: Decision = field(init=False)
    workflow: workflow = field(init=False)
    keeps_finished: bool = False
    has_repeated_id: bool = False
    found: TaskEvents = field(default_factory=lambda: TaskEvents(0))

    # Its calls, beside `calls`
    names: CallNames = field(default_factory=CallNames)
    held: HeldCalls | None = None
    earlier: EarlierTasks | None = None
    continued: ContinuedTurns = field(init=False)
    undo_gate: UndoGate | None = None

    # What its model and its user are told
    note: str = ""
    notice: Notice = field(default_factory=Notice)
    report: Story | None = None
    is_interrupted: bool = False

    @cached_property
    def calls(self) -> Calls:
        """The run's calls. The start assigns them, and until then this raises `NotProtected`."""
        raise NotProtected(f"the run of workflow {self.workflow.id!r} has not started, so the tool was not run.")

    def move(self, state: State) -> None:
        """Enter one of the next states."""
        assert state in NEXT.get(self.state, ()), f"a run cannot go from {self.state.name} to {state.name}"
        self.state = state

    # --- what follows from the fields -------------------------------------------------------------------------------

    @property
    def options(self) -> Mapping[str, Any]:
        return self.settings.of_workflow

    @property
    def is_sub_agent(self) -> bool:
        return self.settings.outermost is not None

    @property
    def is_child(self) -> bool:
        """Whether its workflow is a child of the outer run's."""
        return self.outer is not None and not self.options.get("detached") and "parent" not in self.options

    @property
    def can_be_undone(self) -> bool:
        return "undo_for" in self.options and self.outer is None

    @property
    def has_started(self) -> bool:
        return self.state not in (State.NEW, State.REFUSED)

    @property
    def is_paused(self) -> bool:
        return self.state in (State.PAUSED, State.KEPT_OPEN)

    @property
    def has_ended(self) -> bool:
        return self.state not in (State.NEW, State.RUNNING)

    @property
    def is_resuming(self) -> bool:
        return self.decision.action is not Action.BEGIN

    @property
    def is_new_task(self) -> bool:
        return not self.is_resuming and not self.is_child

    @property
    def is_in_tool(self) -> bool:
        return self.outer_call is not None and self.is_child

    @property
    def would_restart(self) -> bool:
        """Whether a resume of the parent would do this run's work a second time."""
        return self.is_in_tool and not self.reports.is_checkpointed

    @property
    def waits_in_place(self) -> bool:
        """Whether an undecided call stops the run even if the adapter could pause it."""
        return self.calls.must_wait or self.is_in_tool

    @property
    def is_resumed(self) -> bool:
        """Whether the workflow existed before this run."""
        calls = self.calls
        return calls.is_enforced and calls.handle is not None and calls.handle.is_resumed

    @property
    def may_repeat_id(self) -> bool:
        """Whether the `workflow_id` function may have given a new task the id of an earlier one by mistake."""
        is_meant = self.is_resuming or self.message or "on_existing" in self.options
        if not callable(self.settings.workflow_id) or is_meant:
            return False
        task = self.task
        return not task or task not in self.workflow.id

    @property
    def is_root(self) -> bool:
        """Whether its workflow will have no parent. Ask before the start."""
        is_enclosed = not self.options.get("detached") and find_owner(of_workflow=True) is not None
        return not self.options.get("parent") and (not is_enclosed or self.options.get("parent") == "")

    @property
    def is_ahead(self) -> bool:
        """Whether the run has begun without amends, and its workflow has not started yet."""
        return self.has_started and self.calls.handle is not None and self.calls.handle.is_unstarted

    @property
    def bookmark(self) -> str:
        return "" if self.earlier is None else self.earlier.work.view.find_bookmark()

    @property
    def is_edited(self) -> bool:
        """Whether the stored conversation is known to lack the end of the thread's last successful task."""
        has_bookmark = self.reports.has_bookmark
        return has_bookmark is not None and bool(self.bookmark) and not has_bookmark(self.bookmark)

    @property
    def task(self) -> str | None:
        return self.decision.name.task

    @property
    def message(self) -> str:
        return self.decision.message

    @property
    def id_form(self) -> IdForm | None:
        return find_id_form(self.name_task(self.task).id, self.request.thread, self.task) if self.task else None

    def name_task(self, task: str) -> TaskName:
        """Return the name of one of the thread's tasks."""
        return TaskName(task_workflow_id(self.settings.workflow_id, self.request.thread, task, ""), task)

    def read_thread(self, runtime: Runtime) -> ThreadTasks:
        """Return a new reader of the thread's tasks."""
        tasks = ThreadTasks(runtime, self.request.thread, self.id_form, self.options.get("agent"))
        tasks.access = self.access
        return tasks

    def find_thread_key(self) -> str:
        """Return the key of the index that lists the task, or "". A message without a thread gets one of its own."""
        if self.is_child and self.outer is not None:
            return self.outer.find_thread_key()
        if keys := list_keys(self.request.thread, self.id_form):
            return keys[0]
        return name_thread(self.workflow.id) if self.message else ""

    def look_up_report(self) -> Story | None:
        """Return the report of the workflow's rollback. Blocks."""
        status = self.calls.status if self.has_started else None
        if status is not None and status.omits_calls:
            return build_workflow_story(status)  # a lookup could find the same old status, and trust it
        with suppress(LedgerUnavailable):
            found = look_up(self.workflow.id, runtime=self.options.get("runtime"))
            return None if found is None else found.story
        return None

    # --- actions that the beginning, the calls and the end share ----------------------------------------------------

    def keep_open(self, reason: str, lasting: Duration | None = None) -> None:
        """Have the workflow pause until the thread's next message when its block ends."""
        self.move(State.KEPT_OPEN)
        self.names.save(Note(kept_open=True))
        pause_for_message(self.workflow, reason, lasting or self.settings.pause)

    async def catch_up(self, mode: Mode) -> None:
        """Start the workflow of a run that `is_ahead`, or else stop the run."""
        handle = self.calls.handle
        assert handle is not None
        try:
            await mode.either(handle.run, handle.run_async, handle.start_flow())
        except AmendsError as error:
            self.calls.stop(error)

    def find_standing(self, shown: Shown, last_id: str | None) -> str:
        """Put the calls that a branch lacks into the notice, and return their part of the note. Blocks."""
        calls = [] if self.earlier is None else self.earlier.work.find_standing(shown, last_id)
        self.notice.standing += calls
        return describe_standing(calls, self.toolbox)

    def has_unsettled(self, call_id: str | None = None) -> bool:
        """Return whether a late rollback could revert the next effect: that of another task or of a cancelled child.

        Args:
            call_id: The call that is about to be made. If it ran such a child, it resumes that child instead.
        """
        if self.earlier is None:
            return False
        for id, its_call in list(self.children.stopped.items()):
            if call_id is None or its_call != call_id:
                self.earlier.watch(id)
                self.children.stopped.pop(id, None)
        return self.earlier.has_running

    def settle(self, may_pass: MayPass | None = None, *, before_effect: bool = True) -> None:
        """Wait for the rollback of tasks that have stopped since this one began, and stop the run if it must not act.

        This blocks.
        """
        assert self.earlier is not None
        try:
            self.earlier.settle_running(may_pass)
            if before_effect:
                self.earlier.warn_of_overlap()
        except AmendsError as error:
            self.calls.stop(error)

    def decline(self, *ids: str, is_replaced: bool = False) -> None:
        """See `Run.decline` and `HeldCalls.decline`."""
        try:
            for id in ids:
                if self.held is not None:
                    self.held.decline(id, is_replaced=is_replaced)
        except AmendsError as error:
            self.calls.stop(error)
            raise

    def stop_parent(self, error: BaseException | None) -> None:
        """Stop the run that called this one, whose framework might show the error to its model and continue."""
        if self.outer_call is None or not isinstance(error, AmendsError):
            return
        waits = isinstance(error, NotApproved) and not error.rejected
        faults = (Fault.LEDGER, Fault.DEVELOPER) if self.is_sub_agent else (Fault.LEDGER,)
        ends_task = waits or (self.is_child and isinstance(error, ApprovalOverdue | EarlierTaskOpen))
        if ends_task or error.whose_fault in faults:
            self.outer_call.calls.stop(error)


class InRun:
    """A reusable context manager that puts code in a run."""

    def __init__(self, run: RunContext) -> None:
        self._run = run
        self._binding = Binding(run.calls.runner)

    def __enter__(self) -> None:
        self._binding.__enter__()
        self._token = position.set((self._run, None))

    def __exit__(self, *_: object) -> None:
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            position.reset(self._token)
        self._binding.__exit__()


def list_enclosing() -> list[RunContext]:
    """Return the runs around the caller, innermost first."""
    runs = []
    run, _ = position.get()
    while run is not None:
        runs.append(run)
        run = run.outer
    return runs
