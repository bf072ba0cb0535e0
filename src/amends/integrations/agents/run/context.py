"""What the parts of a run share: its state, its workflow, and its place among other runs."""

from __future__ import annotations

import logging
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from uuid import uuid4

from amends.integrations._modes import Mode
from amends.integrations.agents.adapter import Adapter
from amends.integrations.agents.approvals.held_calls import HeldCalls
from amends.integrations.agents.calls import Calls, position
from amends.integrations.agents.conversation.call_names import CallNames
from amends.integrations.agents.conversation.differences import Shown, describe_standing
from amends.integrations.agents.conversation.earlier_tasks import EarlierTasks
from amends.integrations.agents.conversation.messages import join_turn, name_tasks
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.notices import Notice
from amends.integrations.agents.errors import ApprovalOverdue, EarlierTaskOpen, NotProtected
from amends.integrations.agents.identity import IdForm, find_id_form, join_id, task_workflow_id
from amends.integrations.agents.invocation import ToolInvocation
from amends.integrations.agents.options import Settings
from amends.integrations.agents.run.children import Children
from amends.integrations.agents.run.reports import Reports
from amends.integrations.agents.run.states import NEXT, Kind, Request, State
from amends.integrations.agents.toolbox import Toolbox
from amends.producers import Runtime, Story, current_run_id, look_up, workflow
from amends.producers.extension import Exclusive, configure, find_handle, pause_for_message, recording_runtime
from amends.producers.extension.model import Tracking, build_workflow_story
from amends.schemas.rules.threads import name_thread
from amends.schemas.rules.unanswered_pauses import PreparedSuccess
from amends.tools.calling.blocks import Binding, find_owner
from amends.tools.definition.durations import Duration
from amends.tools.errors import AmendsError, Fault, LedgerUnavailable, NotApproved

logger = logging.getLogger(__name__)


class RunContext:
    """The inside of a `Run`.

    Attributes:
        run, protection: The `Run` and its `Protection`. Higher layers define them, and this one only hands them back.
        outer, outer_call: The run and the tool call in which this run was created.
        is_child: Whether its workflow is a child of the outer run's.
        message: The digest of the message that it answers, or "".
        turn_message: The same, but also for a resume.
        calls, held, earlier: Its calls, those that wait for an operator, and its thread's other tasks. The start sets
            them, and the last two only if the workflow is recorded.
        found_pause: The reason for the pause in which it has found its task, or None.
        was_kept_open: Whether that pause waited for the thread's next message.
        found_success: The success that was prepared for that pause, or None.
    """

    def __init__(
        self, run: object, protection: object, adapter: Adapter, settings: Settings, toolbox: Toolbox, request: Request
    ) -> None:
        self.run = run
        self.protection = protection
        self.adapter = adapter
        self.settings = settings
        self.toolbox = toolbox
        self.request = request
        self.state = State.NEW
        self.kind = Kind.RESUME if request.resuming else Kind.FIRST
        self.reports = Reports()
        self.children = Children()
        self.names = CallNames()
        self.calls: Calls | None = None
        self.held: HeldCalls | None = None
        self.earlier: EarlierTasks | None = None
        self.report: Story | None = None
        self.found_pause: str | None = None
        self.was_kept_open = False
        self.found_success: PreparedSuccess | None = None
        self.task = request.task
        self.previous = request.previous
        self.note = ""
        outer, call = find_position()
        unrelated = None
        if outer is not None and self._is_unrelated(outer, call):
            unrelated = list_enclosing()[-1].notice
            self._detach_from(outer)
            outer = call = None
        self.outer_call: ToolInvocation | None = call
        self.outer: RunContext | None = outer
        self.options = dict(self.settings.of_workflow)
        self.is_sub_agent = settings.outermost is not None
        self.is_child = outer is not None and not self.options.get("detached") and "parent" not in self.options
        self.notice: Notice = Notice(thread=request.thread)
        self.turn_message = join_turn(self.notice, unrelated) if outer is None else ""
        self.message = "" if request.resuming else self.turn_message
        self.workflow = self.build_workflow(self._choose_id())

    def _is_unrelated(self, outer: RunContext, call: ToolInvocation | None) -> bool:
        """Return whether this run has merely inherited the context of `outer`.

        Suppose that a tool adds a reminder to a scheduler. The scheduler sets its timer again, so every later job has
        that tool's context, also those of other users.
        """
        handle = outer.open_calls().handle
        if handle is not None and handle.is_finished:
            return True
        if self.settings.outermost is not None or "parent" in self.settings.of_workflow:
            return False
        if self.request.thread in (None, *(each.request.thread for each in list_enclosing())):
            return False
        return outer.has_ended if call is None else call.has_ended_before_task()

    def _detach_from(self, outer: RunContext) -> None:
        """Make the workflow a root, unless the caller has opened a workflow of its own around this run."""
        around = find_handle(find_owner(of_workflow=True))
        is_inherited = around is not None and around.config.workflow_id == outer.workflow.id
        if is_inherited and "parent" not in self.settings.of_workflow:
            self.settings = replace(self.settings, of_workflow={**self.settings.of_workflow, "detached": True})

    def _choose_id(self) -> str:
        """Return the workflow's id, decide what happens if it is in use, and tell the outer run of it."""
        request = self.request
        outer = self.outer
        call = self.outer_call
        chosen = self.settings.workflow_id
        given = request.workflow_id
        own = task_workflow_id(chosen, request.thread, request.task, uuid4().hex)
        if call is not None:
            call.children += 1
        resumes_sub_agent = self.is_sub_agent and request.resuming
        if outer is not None and resumes_sub_agent:  # a tool may answer its sub-agent's pause
            given = given or outer.children.find_paused(request.task)
        id_omits_task = self.message and chosen is not None and self.message not in self.name_task(self.message)
        if id_omits_task:
            logger.warning("answering() has no effect, because the `workflow_id` option leaves out the task's id.")
            self.message = ""
        is_named_by_parent = self.is_child and given is None and chosen is None
        if self.message:  # a second delivery derives the same id, and is refused
            self.task = next(name_tasks(self.message))
            own = self.name_task(self.task)
            self.options["on_existing"] = "refuse"
        elif outer is not None and is_named_by_parent:  # a resumed parent derives the same id, and finds its child
            if call is not None and call.call.id:
                own = outer.names.name_child(call.call, outer.toolbox.find(call.call), call.children)
            if outer.settings.of_workflow.get("on_existing") == "retry":  # its earlier run may have used the name
                own = f"{own}.{current_run_id()}"
            own = join_id(outer.workflow.id, own)
            self.options["on_existing"] = "resume"
            self.previous = None  # the parent decides whether it can be resumed
        elif request.resuming:
            self.options["on_existing"] = "resume_only"
        elif request.task is not None and not isinstance(chosen, str):
            self.options.setdefault("on_existing", "resume")
        if outer is not None:
            outer.children.add(given or own)
        if call is not None and self.is_sub_agent:
            call.sub_agents.add(given or own)
        return given or own

    def begin_next_task(self, message: str) -> None:
        """Turn a resume that has not started into the first run of the thread's next task."""
        self.kind = Kind.FIRST
        self.message = message
        self.previous = self.task
        self.task = uuid4().hex
        self.request = Request(self.request.thread, self.task)
        self.options = dict(self.settings.of_workflow)
        self.workflow = self.build_workflow(self._choose_id())

    def name_task(self, task: str) -> str:
        """Return the workflow id of one of the thread's tasks."""
        return task_workflow_id(self.settings.workflow_id, self.request.thread, task, "")

    def find_thread_key(self, id: str, task: str | None) -> str:
        """Return the key of the index that lists a task, or "". A message without a thread gets one of its own."""
        if self.is_child and self.outer is not None:
            return self.outer.find_thread_key(self.outer.workflow.id, self.outer.task)
        form = find_id_form(id, self.request.thread, task)
        if form is not None:
            return form.key
        return name_thread(id) if self.message else ""

    def build_workflow(self, id: str, paused_by: str | None = None, task: str | None = None) -> workflow:
        """Return a workflow with the run's options. With `paused_by`, it only ends that pause, of that `task`."""
        gate = None if self.is_sub_agent else self.toolbox.build_gate()
        options = self.options if paused_by is None else {**self.options, "on_existing": "resume_only"}
        built = workflow(id, undo_abandoned=True, gate=gate, **options)
        exclusive = Exclusive(paused_by or self.request.paused_by, awaits_status=bool(self.message))
        thread = self.find_thread_key(id, task or self.task)
        task_settings = self.settings.outermost or self.settings
        has_own_rule = task_settings.requires or task_settings.succeeded  # which may have counted on an accepted call
        configure(
            built,
            tracking=Tracking.UNLESS_ABANDONED,
            exclusive=exclusive,
            shortens_waits=True,
            thread=thread,
            keeps_answer=task_settings.is_chat and not (has_own_rule or self.is_child),  # only a root's is reported
        )
        return built

    def move(self, state: State) -> None:
        """Enter one of the next states."""
        assert state in NEXT.get(self.state, ()), f"a run cannot go from {self.state.name} to {state.name}"
        self.state = state

    # --- what follows from the above --------------------------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        return self.state in (State.PAUSED, State.KEPT_OPEN)

    @property
    def has_ended(self) -> bool:
        return self.state not in (State.NEW, State.RUNNING)

    @property
    def is_resuming(self) -> bool:
        return self.kind in (Kind.RESUME, Kind.NEXT_TURN)

    @property
    def is_new_task(self) -> bool:
        return not self.is_resuming and not self.is_child

    @property
    def is_in_tool(self) -> bool:
        return self.is_child and self.outer_call is not None

    @property
    def would_restart(self) -> bool:
        """Whether a resume of the parent would do this run's work a second time."""
        return self.is_in_tool and not self.reports.is_checkpointed

    @property
    def is_resumed(self) -> bool:
        """Whether the workflow existed before this run."""
        calls = self.open_calls()
        return calls.is_enforced and calls.handle is not None and calls.handle.is_resumed

    @property
    def may_repeat_id(self) -> bool:
        """Whether the `workflow_id` function may have given a new task the id of an earlier one by mistake."""
        is_meant = self.is_resuming or self.message or "on_existing" in self.settings.of_workflow
        if not callable(self.settings.workflow_id) or is_meant:
            return False
        task = self.request.task
        return not task or task not in self.workflow.id

    @property
    def may_continue(self) -> bool:
        """Whether the thread may have a task that is kept open for this run. A child continues none."""
        may_follow_task = self.is_new_task and self.request.thread and not self.request.is_first
        return self.settings.keep_open is not None and bool(may_follow_task) and self.is_root

    @property
    def is_root(self) -> bool:
        """Whether its workflow will have no parent. Ask before the start."""
        is_enclosed = not self.options.get("detached") and find_owner(of_workflow=True) is not None
        return not self.options.get("parent") and (not is_enclosed or self.options.get("parent") == "")

    @property
    def may_run_ahead(self) -> bool:
        """Whether the run can begin without amends, because it has no earlier work to continue or to decide on."""
        settings = self.settings
        is_named = self.request.workflow_id or isinstance(settings.workflow_id, str) or self.may_repeat_id
        is_job = is_named or settings.requires or "on_existing" in settings.of_workflow
        is_only_link = self.previous and self.id_form is None  # the next task could not find the previous one
        shown = self.reports.shown
        is_branch = self.previous and shown is not None and shown.call_ids is not None  # no later turn would know that
        may_end_pause = settings.keep_open is not None or self.reports.is_interrupted
        return self.is_new_task and not (is_job or is_only_link or is_branch or may_end_pause) and self.is_root

    @property
    def is_ahead(self) -> bool:
        """Whether the run has begun without amends, and its workflow has not started yet."""
        return self.calls is not None and self.calls.handle is not None and self.calls.handle.is_unstarted

    @property
    def bookmark(self) -> str:
        return "" if self.earlier is None else self.earlier.find_bookmark()

    @property
    def is_edited(self) -> bool:
        """Whether the stored conversation is known to lack the end of the thread's last successful task."""
        has_bookmark = self.reports.has_bookmark
        return has_bookmark is not None and bool(self.bookmark) and not has_bookmark(self.bookmark)

    @property
    def previous_id(self) -> str | None:
        return None if self.previous is None else self.name_task(self.previous)

    @property
    def id_form(self) -> IdForm | None:
        return find_id_form(self.workflow.id, self.request.thread, self.task)

    @property
    def stopped(self) -> AmendsError | None:
        return None if self.calls is None else self.calls.stopped

    def find_runtime(self) -> Runtime | None:
        """Return the runtime, or None if nothing is recorded."""
        return recording_runtime(self.options.get("runtime"))

    def open_calls(self) -> Calls:
        """Return the run's calls. Raises `NotProtected` if it has not started."""
        if self.calls is None:
            raise NotProtected(f"the run of workflow {self.workflow.id!r} has not started, so the tool was not run.")
        return self.calls

    def active(self) -> AbstractContextManager[None]:
        """Return a reusable context manager that puts code in the run."""
        return _Active(self, Binding(self.open_calls().runner))

    def look_up_report(self) -> Story | None:
        """Return the report of the workflow's rollback. Blocks."""
        handle = None if self.calls is None else self.calls.handle
        status = None if handle is None else handle.status
        if status is not None and status.omits_calls:
            return build_workflow_story(status)  # a lookup could find the same old status, and trust it
        with suppress(LedgerUnavailable):
            found = look_up(self.workflow.id, runtime=self.options.get("runtime"))
            return None if found is None else found.story
        return None

    # --- actions that the start, the calls and the end share --------------------------------------------------------

    def keep_open(self, reason: str, lasting: Duration | None = None) -> None:
        """Have the workflow pause until the thread's next message when its block ends."""
        self.move(State.KEPT_OPEN)
        self.names.save(Note(kept_open=True))
        pause_for_message(self.workflow, reason, lasting or self.settings.pause)

    async def catch_up(self, mode: Mode) -> None:
        """Start the workflow of a run that `is_ahead`, or else stop the run."""
        calls = self.open_calls()
        assert calls.handle is not None
        try:
            await mode.either(calls.handle.run, calls.handle.run_async, calls.handle.start_flow())
        except AmendsError as error:
            calls.stop(error)

    def find_standing(self, shown: Shown, last_id: str | None) -> str:
        """Put the calls that a branch lacks into the notice, and return their part of the note. Blocks."""
        calls = [] if self.earlier is None else self.earlier.find_standing(shown, last_id)
        self.notice.standing += [call.tool_name for call in calls]
        return describe_standing(calls, self.toolbox.list_parameters)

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

    def settle(self, *, before_effect: bool = True) -> None:
        """Wait for the rollback of tasks that have stopped since this one began, and stop the run if it must not act.

        This blocks.
        """
        assert self.earlier is not None
        try:
            self.earlier.settle_running()
            if before_effect:
                self.earlier.warn_of_overlap()
        except AmendsError as error:
            self.open_calls().stop(error)

    def stop_parent(self, error: BaseException | None) -> None:
        """Stop the run that called this one, whose framework might show the error to its model and continue."""
        if self.outer_call is None or not isinstance(error, AmendsError):
            return
        waits = isinstance(error, NotApproved) and not error.rejected
        faults = (Fault.LEDGER, Fault.DEVELOPER) if self.is_sub_agent else (Fault.LEDGER,)
        ends_task = waits or (self.is_child and isinstance(error, ApprovalOverdue | EarlierTaskOpen))
        if ends_task or error.whose_fault in faults:
            self.outer_call.stop(error)


class _Active:
    def __init__(self, run: RunContext, binding: Binding) -> None:
        self._run = run
        self._binding = binding

    def __enter__(self) -> None:
        self._binding.__enter__()
        self._token = position.set((self._run, None))

    def __exit__(self, *_: object) -> None:
        with suppress(ValueError):  # the garbage collector closes an abandoned coroutine in another context
            position.reset(self._token)
        self._binding.__exit__()


def find_position() -> tuple[RunContext | None, ToolInvocation | None]:
    """Return the innermost run around the caller and the tool call within it, each None if there is none."""
    run, call = position.get() or (None, None)
    assert run is None or isinstance(run, RunContext)
    return run, call


def list_enclosing() -> list[RunContext]:
    """Return the runs around the caller, innermost first."""
    runs = []
    run, _ = position.get() or (None, None)
    while isinstance(run, RunContext):
        runs.append(run)
        run = run.outer
    return runs
