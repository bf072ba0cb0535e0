"""Finds and claims the task that a thread has kept open. `turns` has the rules.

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

import shlex
from collections.abc import Mapping
from uuid import uuid4

from amends.integrations.agents.conversation.earlier_tasks import list_unfinished
from amends.integrations.agents.conversation.task_state import TaskEvents, TaskState
from amends.integrations.agents.conversation.turns import CLAIM, ONLY_IF_KEPT, Turns
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.integrations.agents.identity import IdForm
from amends.producers.extension import clock
from amends.producers.extension.model import NEWEST, Acknowledged, HistoryGone, Ledger, filter_by_run, not_written
from amends.schemas.commands import Phase, WorkflowEcho
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.tools.errors import Rejected


class OpenTasks:
    """Reads and claims paused tasks, before a run has a workflow of its own. Its methods block.

    Attributes:
        running: The workflows that `claim_kept` has found in the middle of a run.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self.running: list[str] = []

    def search(self, thread: str, form: IdForm, agent: str, *, is_only_source: bool = False) -> dict[str, str]:
        """Return the task id for each open workflow of this agent and thread that is recent, or that ran here.

        Args:
            is_only_source: Nothing else may name the task, so a busy cluster must not shorten the search.
        """
        recent = self._ledger.recent_statuses(form.prefix, however_many=is_only_source)
        statuses = {status.workflow_id: status for status in recent}
        local = (self._ledger.last_status(id) for id in list_unfinished(thread) if id not in statuses)
        return {
            status.workflow_id: form.find_task(status.workflow_id)
            for status in reversed([*filter(None, local), *statuses.values()])
            if status.phase is Phase.RUNNING and status.agent_id == agent and form.matches(status.workflow_id)
        }

    def claim_kept(self, tasks: Mapping[str, str]) -> tuple[str, str] | None:
        """Claim the first of these workflows that is kept open, and return its id and its task id.

        Raises:
            EarlierTaskOpen: Another message has claimed it.
            LedgerUnavailable, LedgerUncertain: The ledger cannot be read or written.
        """
        for id, task in tasks.items():
            status = self._ledger.last_status(id)
            if status is None or status.phase is not Phase.RUNNING or status.parent_workflow_id:
                continue
            try:
                turns, events = self._read(status)
            except HistoryGone:  # it cannot be resumed, so a new task begins and its model is told
                continue
            if turns.is_kept:
                self._claim(status, turns, events.next_offset, must_be_kept=True)
                return id, task
            if events.judge() in (TaskState.RUNNING, TaskState.SILENT) and not status.vacant_since_ms:
                self.running.append(id)
        return None

    def claim_to_end(self, id: str, *, must_be_kept: bool) -> None:
        """Claim a paused task for the application. One that has failed is left for the resume to report.

        Raises:
            EarlierTaskOpen: A run is continuing the task.
            Rejected: The task has succeeded, or waits at an interrupt although it `must_be_kept`.
        """
        status = self._ledger.last_status(id)
        if status is not None and status.phase in (Phase.FINISHING, Phase.SUCCEEDED):
            what = "there is nothing to accept" if must_be_kept else "the application cannot roll it back"
            how = "succeeded" if status.phase is Phase.SUCCEEDED else "reported its success"
            raise _build_rejection(
                f"workflow {id!r} has already {how}, so {what}. Nothing was changed.",
                f"An operator can undo it with `amends workflows undo {shlex.quote(id)} --reason TEXT`.",
            )
        if status is None or status.phase is not Phase.RUNNING:
            return
        turns, events = self._read(status)
        if not turns.is_paused:
            raise build_busy_error(id)
        if must_be_kept and not turns.is_kept:
            raise _build_rejection(
                f"workflow {id!r} was not accepted, because its run waits at an interrupt or for an approval.",
                "Resume the run or roll the task back.",
            )
        self._claim(status, turns, events.next_offset, must_be_kept=must_be_kept)

    def _read(self, status: WorkflowEcho) -> tuple[Turns, TaskEvents]:
        first = status.workflow_offset
        history = filter_by_run(self._ledger.history(status.workflow_id, first, NEWEST), first)
        events = TaskEvents(first)
        events.add(history)
        return Turns(event for _, event in history), events

    def _claim(self, status: WorkflowEcho, turns: Turns, next_offset: int, *, must_be_kept: bool) -> None:
        id, claim = status.workflow_id, uuid4().hex
        event = WorkflowEvent(
            id,
            status.epoch,
            WorkflowStatus.HEARTBEAT,
            agent_id=status.agent_id,
            workflow_offset=status.workflow_offset,
            instance=claim,
            timestamp_ms=clock.wall_ms(),
            attributes={CLAIM: claim, ONLY_IF_KEPT: "true"} if must_be_kept else {CLAIM: claim},
        )
        if not isinstance(write := self._ledger.write(event), Acknowledged):
            raise not_written(f"claim to the open task {id!r}", write, "HEARTBEAT", "The task is still open.")
        since = filter_by_run(self._ledger.history(id, next_offset, write.offset), status.workflow_offset)
        turns.add(event for _, event in since)
        if turns.claim != claim:
            raise build_busy_error(id)


def _build_rejection(message: str, what_to_do: str) -> Rejected:
    error = Rejected(message)
    error.what_to_do = what_to_do  # the usual advice is about a tool call
    return error


def build_busy_error(id: str) -> EarlierTaskOpen:
    """Return the error for a request that meets another run of its thread."""
    return EarlierTaskOpen(
        f"the thread's task {id!r} is still answering another message, and a task that can be kept open takes one "
        "message at a time. Nothing ran."
    )
