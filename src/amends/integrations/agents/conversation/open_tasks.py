"""Finds the task that a thread has kept open, and ends tasks that no run has open.

If the `keep_open` rule returns `True`, the run returns its result or raises its exception, and nothing is undone. The
workflow is paused, operators see why, and `last_run.kept_open` is true. The thread's next message continues the same
workflow, from any process. The last turn is judged over all turns: a success can recover an earlier turn's failure, an
equal call is a repeat, and a failure that no turn recovers rolls everything back. So does a later turn that is
cancelled or killed.

Each turn starts the `pause` again; `deadline` limits the whole task. If the pause expires, the task is rolled back, and
the next message starts a new task whose model is told so.

`agent.protection.roll_back(workflow_id)` undoes all turns, and the next task's model is told.
`agent.protection.accept(workflow_id)` makes the task succeed as it is. Both block, so use `asyncio.to_thread` in async
code.

An open task takes one message at a time. Another one raises `EarlierTaskOpen` and can be sent again. The task is found
through the framework's stored conversation. A run without one, such as any in CrewAI, logs a warning and ends as it
would without the rule.
"""

from __future__ import annotations

import itertools
import shlex
from collections.abc import Container, Mapping
from typing import NamedTuple
from uuid import uuid4

from amends.integrations.agents.conversation.earlier_tasks import is_recent, list_unfinished
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.conversation.task_state import TaskEvents, TaskState
from amends.integrations.agents.errors import build_answered_error, build_busy_error, with_advice
from amends.integrations.agents.identity import IdForm
from amends.integrations.agents.options import Settings
from amends.producers import Runtime, Story, workflow
from amends.producers.extension import Exclusive, TaskLookup, clock, configure
from amends.producers.extension.model import NEWEST, Acknowledged, HistoryGone, filter_by_run, not_written
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.tools.errors import Rejected


class KeptTask(NamedTuple):
    """A task that is kept open. `paused_by` names its pause, which only one run can end."""

    workflow_id: str
    task: str
    paused_by: str


class OpenTasks:
    """Reads paused tasks, before a run has a workflow of its own. Its methods block.

    Args:
        running: Receives the workflows that `find_kept` finds in the middle of a run.
    """

    def __init__(self, runtime: Runtime, running: list[str]) -> None:
        self._ledger = runtime.ledger
        self._lookup = TaskLookup(runtime.ledger, runtime.settings.standing_within_ms)
        self._must_claim = not runtime.can_acquire
        self._running = running

    def search(self, thread: str, form: IdForm, agent: str, *, is_only_source: bool = False) -> dict[str, str]:
        """Return the task id for each open workflow of this agent and thread that is listed, or that ran here.

        Args:
            is_only_source: Nothing else may name the task, so a busy cluster must not shorten the search.
        """
        recent = self._lookup.list_thread(form.key, form.prefix, is_vital=is_only_source)
        statuses = {status.workflow_id: status for status in recent}
        local = (self._lookup.find(id) for id in list_unfinished(thread) if id not in statuses)
        found = reversed([*filter(None, local), *statuses.values()])
        open_ids = (each.workflow_id for each in found if each.phase is Phase.RUNNING and each.agent_id == agent)
        return {id: form.find_task(id) for id in open_ids if form.matches(id)}

    def find_kept(self, tasks: Mapping[str, str], message: str, form: IdForm | None) -> KeptTask | None:
        """Return the first of these workflows that is kept open.

        Raises:
            Rejected: One of them, or a recent task of the thread, has answered `message`.
            EarlierTaskOpen: Another message has claimed it.
            LedgerUnavailable, LedgerUncertain: The ledger cannot be read or written.
        """
        # A task that has succeeded cannot be continued, but it may have answered this message.
        phases = (Phase.RUNNING, Phase.FINISHING, Phase.SUCCEEDED) if message else (Phase.RUNNING,)
        others = () if form is None or not message else self._list_continued(form, tasks)
        for status in itertools.chain(others, map(self._lookup.find, tasks)):
            if status is None:
                continue
            if status.phase not in phases or status.parent_workflow_id:
                continue
            try:
                events = self._read(status, TaskEvents(status.workflow_offset))
            except HistoryGone:  # it cannot be resumed, so a new task begins and its model is told
                continue
            if message in events.answered:
                raise build_answered_error(status.workflow_id, "message")
            id = status.workflow_id
            if id not in tasks or status.phase is not Phase.RUNNING:
                continue
            if events.is_kept:
                return KeptTask(id, tasks[id], self._name_pause(status, events, must_be_kept=True))
            if not status.vacant_since_ms and events.judge() in (TaskState.RUNNING, TaskState.SILENT):
                self._running.append(id)
        return None

    def _list_continued(self, form: IdForm, known: Container[str]) -> list[WorkflowEcho]:
        recent = filter(is_recent, self._lookup.list_thread(form.key, form.prefix))
        continued = (each for each in recent if each.resumptions and form.matches(each.workflow_id))
        return [each for each in continued if each.workflow_id not in known]

    def find_pause(self, id: str, *, must_be_kept: bool) -> str:
        """Name the pause of a task that the application ends. One that has failed is left for the resume to report.

        Raises:
            EarlierTaskOpen: A run is continuing the task.
            Rejected: The task has succeeded, or waits at an interrupt although it `must_be_kept`.
        """
        status = self._lookup.find(id)
        if status is not None and status.phase in (Phase.FINISHING, Phase.SUCCEEDED):
            what = "there is nothing to accept" if must_be_kept else "the application cannot roll it back"
            how = "succeeded" if status.phase is Phase.SUCCEEDED else "reported its success"
            raise with_advice(
                Rejected(f"workflow {id!r} has already {how}, so {what}. Nothing was changed."),
                f"An operator can undo it with `amends workflows undo {shlex.quote(id)} --reason TEXT`.",
            )
        if status is None or status.phase is not Phase.RUNNING:
            return ""
        events = self._read(status, TaskEvents(status.workflow_offset))
        if events.pause_reason is None:
            raise build_busy_error(id)
        if must_be_kept and not events.is_kept:
            why = f"workflow {id!r} was not accepted, because its run waits at an interrupt or for an approval."
            raise with_advice(Rejected(why), "Resume the run or roll the task back.")
        return self._name_pause(status, events, must_be_kept=must_be_kept)

    def _read(self, status: WorkflowEcho, events: TaskEvents) -> TaskEvents:
        history = self._ledger.history(status.workflow_id, events.next_offset, NEWEST)
        events.add(filter_by_run(history, status.workflow_offset))
        return events

    def _name_pause(self, status: WorkflowEcho, events: TaskEvents, *, must_be_kept: bool) -> str:
        """Return the owner of a pause. Beside 0.4.0, whose processors accept every resume, first win a claim to it."""
        if self._must_claim:
            id = status.workflow_id
            claim = uuid4().hex
            event = WorkflowEvent(
                id,
                status.epoch,
                WorkflowStatus.HEARTBEAT,
                agent_id=status.agent_id,
                workflow_offset=status.workflow_offset,
                instance=claim,
                timestamp_ms=clock.wall_ms(),
                attributes=Note(continued_by=claim, only_if_kept=must_be_kept).to_attributes(),
            )
            write = self._ledger.write(event)
            if not isinstance(write, Acknowledged):
                raise not_written(f"claim to the open task {id!r}", write, "HEARTBEAT", "The task is still open.")
            # Every process reads the claims in the ledger's order, so they all find the same winner.
            if self._read(status, events).claim != claim:
                raise build_busy_error(id)
        return events.owner


def fail_task(id: str, reason: str, settings: Settings, exclusive: Exclusive | None) -> Story:
    """Resume a task only to fail it, and wait up to `report_within` for its rollback. Blocks.

    Raises:
        AmendsError: As on entering a `workflow`.
    """
    options = {**settings.of_workflow, "on_existing": "resume_only", "parent": None, "detached": True}
    resumed = workflow(id, undo_abandoned=True, **options)
    configure(resumed, exclusive=exclusive)
    with resumed:
        return resumed.fail(reason, within=settings.report_within)
