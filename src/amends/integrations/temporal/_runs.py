"""Reads from Temporal which amends workflow a run belongs to, and how that workflow stands.

An amends workflow covers a run, the runs that continue it as new, and their resets. A retry or a cron run starts over,
so it begins another one. Everything here is derived from Temporal's history, so all processes agree.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, timedelta

from temporalio.api.enums.v1 import ContinueAsNewInitiator, ParentClosePolicy
from temporalio.api.history.v1 import HistoryEvent, WorkflowExecutionStartedEventAttributes
from temporalio.client import Client, WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.client import WorkflowHistoryEventFilterType as Filter
from temporalio.service import RPCError, RPCStatusCode

from amends.integrations.durable import Callers, Execution, State
from amends.integrations.temporal._ids import build_activity_id, build_workflow_id, parse_workflow_id

RUNS_MAX = 10_000
REQUEST_WITHIN = timedelta(seconds=10)

_RETRY = ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_RETRY
_CRON = ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
_RUN_ID = re.compile(r"[0-9a-fA-F-]{36}")
_FAILURES = {
    WorkflowExecutionStatus.FAILED: "the Temporal workflow failed",
    WorkflowExecutionStatus.CANCELED: "the Temporal workflow was cancelled",
    WorkflowExecutionStatus.TERMINATED: "the Temporal workflow was terminated",
    WorkflowExecutionStatus.TIMED_OUT: "the Temporal workflow timed out",
}


@dataclass(slots=True)
class Run:
    """What the first event of a run says. A reset copies that event."""

    workflow_id: str
    run_id: str
    original_id: str  # differs from `run_id` after a reset
    oldest_id: str  # the first run of the whole chain, including retries and cron runs
    continues: str  # the run that it continues as new, if any
    retries: str  # the run that it retries, if any
    can_start_over: bool  # it has a retry policy or a cron schedule
    parent: tuple[str, str] | None  # workflow id and run id
    began_ms: int
    after_failure: str  # the failed run that it follows as a retry or a cron run, if any
    initiated_event_id: int  # the event in which its parent started it
    has_waited: bool = False  # the rollbacks of the failed runs before it are over
    first_id: str = ""  # the run that began its amends workflow, once that is known
    parents: tuple[str, ...] | None = None  # the amends ids of the workflows around it, once they are known


class Runs:
    """The runs of one namespace, with a cache of what never changes. Every method may raise `RPCError`."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self._runs: OrderedDict[str, Run] = OrderedDict()

    async def find(self, workflow_id: str, run_id: str) -> Run:
        """Return a run."""
        if (run := self._runs.get(run_id)) is None:
            event = await anext(self._events(workflow_id, run_id, page_size=1))
            started = event.workflow_execution_started_event_attributes
            previous = started.continued_execution_run_id
            parent = started.parent_workflow_execution
            has_parent = parent.workflow_id and started.parent_workflow_namespace in ("", self.client.namespace)
            run = self._runs[run_id] = Run(
                workflow_id,
                run_id,
                original_id=started.original_execution_run_id or run_id,
                oldest_id=started.first_execution_run_id or run_id,
                continues="" if started.initiator in (_RETRY, _CRON) else previous,
                retries=previous if started.initiator == _RETRY else "",
                can_start_over=started.HasField("retry_policy") or bool(started.cron_schedule),
                parent=(parent.workflow_id, parent.run_id) if has_parent else None,
                began_ms=event.event_time.ToMilliseconds(),
                after_failure=previous if _follows_failure(started) else "",
                initiated_event_id=started.parent_initiated_event_id,
            )
            if len(self._runs) > RUNS_MAX:
                self._runs.popitem(last=False)
        return run

    async def _find_if_kept(self, workflow_id: str, run_id: str) -> Run | None:
        try:
            return await self.find(workflow_id, run_id)
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            return None

    async def find_latest(self, workflow_id: str) -> Run | None:
        """Return the latest run of a workflow id, or None if Temporal has none."""
        found = await self._describe(workflow_id, None)
        return None if found is None else await self.find(workflow_id, found.run_id)

    async def find_failed_predecessors(self, run: Run) -> list[str]:
        """Return the amends ids of the failed runs that a run and its ancestors follow."""
        found: list[str] = []
        at: Run | None = run
        while at is not None:
            if at.after_failure and (failed := await self._find_if_kept(at.workflow_id, at.after_failure)):
                found.append(await self.amends_id(failed))
            at = None if at.parent is None else await self._find_if_kept(*at.parent)
        return found

    async def find_callers(self, amends_id: str) -> Callers:
        """Return a workflow's parent. Temporal does not keep the callers that joined it, so they record themselves."""
        workflow_id, run_id = parse_workflow_id(self.client.namespace, amends_id)
        workflow_id = workflow_id or await self._search(run_id)
        run = await self._find_if_kept(workflow_id, run_id) if workflow_id else None
        parent = None if run is None or run.parent is None else await self._find_if_kept(*run.parent)
        if run is None or parent is None:
            return Callers()
        async for event in self._events(parent.workflow_id, parent.run_id):
            if event.event_id == run.initiated_event_id:
                policy = event.start_child_workflow_execution_initiated_event_attributes.parent_close_policy
                if policy != ParentClosePolicy.PARENT_CLOSE_POLICY_ABANDON:
                    return Callers(await self.amends_id(parent))
        return Callers()

    async def amends_id(self, run: Run) -> str:
        """Return the id of the amends workflow that a run belongs to."""
        at: Run | None = run
        while at is not None and not at.first_id and at.continues and at.can_start_over:
            at = await self._find_if_kept(run.workflow_id, at.continues)
        if at is None:
            run.first_id = run.oldest_id
        else:
            run.first_id = at.first_id or (at.oldest_id if at.continues else at.original_id)
        return build_workflow_id(self.client.namespace, run.workflow_id, run.first_id)

    async def retries_a_continuation(self, run: Run) -> bool:
        """Return whether a run retries one that was continued as new, and so relies on runs that are rolled back."""
        at: Run | None = run
        while at is not None and at.retries:
            at = await self._find_if_kept(run.workflow_id, at.retries)
        return at is not None and at is not run and bool(at.continues)

    async def parents(self, run: Run) -> tuple[str, ...]:
        """Return the amends ids of the running workflows that would take this one with them, outermost first."""
        if run.parents is None:
            above = None if run.parent is None else await self._describe(*run.parent)
            if run.parent is not None and above is not None and _holds(above, run.workflow_id):
                parent = await self.find(*run.parent)
                run.parents = (*await self.parents(parent), await self.amends_id(parent))
            else:
                run.parents = ()
        return run.parents

    async def ask(self, amends_id: str) -> Execution | None:
        """Return the state of the last run of an amends workflow, or None if Temporal no longer has it."""
        workflow_id, run_id = parse_workflow_id(self.client.namespace, amends_id)
        workflow_id = workflow_id or await self._search(run_id)
        found = await self._describe(workflow_id, None) if workflow_id else None
        if found is not None and await self.amends_id(await self.find(workflow_id, found.run_id)) != amends_id:
            found = await self._describe(workflow_id, run_id)  # the id has been used again
        while found is not None:
            if following := found.raw_description.workflow_extended_info.reset_run_id:
                found = await self._describe(workflow_id, following)
            elif found.status is WorkflowExecutionStatus.CONTINUED_AS_NEW:
                last = await anext(self._events(workflow_id, found.run_id, only=Filter.CLOSE_EVENT))
                ended = last.workflow_execution_continued_as_new_event_attributes
                if ended.initiator in (_RETRY, _CRON):  # how older servers report these
                    return await self._ended(
                        found, WorkflowExecutionStatus.FAILED if ended.HasField("failure") else None
                    )
                found = await self._describe(workflow_id, ended.new_execution_run_id)
            elif found.status is WorkflowExecutionStatus.COMPLETED or found.status in _FAILURES:
                return await self._ended(found, found.status)
            else:
                return Execution(State.RUNNING)
        return None

    async def _ended(self, last: WorkflowExecutionDescription, status: WorkflowExecutionStatus | None) -> Execution:
        if status in _FAILURES:
            return Execution(State.FAILED, _FAILURES[status])
        received: dict[str, bool] = {}
        run = await self._find_if_kept(last.id, last.run_id)
        while run is not None:
            received |= await self._read_results(run)
            run = await self._find_if_kept(last.id, run.continues) if run.continues else None
        return Execution(State.COMPLETED, received=received)

    async def _read_results(self, run: Run) -> dict[str, bool]:
        """Return whether the run received the result of each activity. Local activities are not listed."""
        ids: dict[int, str] = {}
        completed: set[int] = set()
        async for event in self._events(run.workflow_id, run.run_id):
            if event.HasField("activity_task_scheduled_event_attributes"):
                scheduled = event.activity_task_scheduled_event_attributes
                at = event.event_time.ToDatetime(UTC)
                ids[event.event_id] = build_activity_id(
                    run.original_id, scheduled.activity_id, scheduled.header.fields, at
                )
            elif event.HasField("activity_task_completed_event_attributes"):
                completed.add(event.activity_task_completed_event_attributes.scheduled_event_id)
        return {activity_id: event_id in completed for event_id, activity_id in ids.items()}

    async def _search(self, run_id: str) -> str:
        """Return the workflow id of a run, or "" if it is not found."""
        if _RUN_ID.fullmatch(run_id):
            async for found in self.client.list_workflows(f"RunId = '{run_id}'", rpc_timeout=REQUEST_WITHIN):
                return found.id
        return ""

    async def _describe(self, workflow_id: str, run_id: str | None) -> WorkflowExecutionDescription | None:
        try:
            handle = self.client.get_workflow_handle(workflow_id, run_id=run_id)
            return await handle.describe(rpc_timeout=REQUEST_WITHIN)
        except RPCError as error:
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise
            return None

    def _events(
        self, workflow_id: str, run_id: str, *, page_size: int | None = None, only: Filter = Filter.ALL_EVENT
    ) -> AsyncIterator[HistoryEvent]:
        handle = self.client.get_workflow_handle(workflow_id, run_id=run_id)
        return handle.fetch_history_events(page_size=page_size, event_filter_type=only, rpc_timeout=REQUEST_WITHIN)


def _follows_failure(started: WorkflowExecutionStartedEventAttributes) -> bool:
    return started.initiator == _RETRY or (started.initiator == _CRON and started.HasField("continued_failure"))


def _holds(parent: WorkflowExecutionDescription, child_id: str) -> bool:
    """Return whether a workflow is running and would end this child when it closes."""
    return parent.status is WorkflowExecutionStatus.RUNNING and any(
        child.workflow_id == child_id and child.parent_close_policy != ParentClosePolicy.PARENT_CLOSE_POLICY_ABANDON
        for child in parent.raw_description.pending_children
    )
