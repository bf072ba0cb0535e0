"""Checks that a run does not build on undone effects: at the end of a rerun, and when a caller joins another run."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from temporalio import activity, client
from temporalio.exceptions import ApplicationError, WorkflowAlreadyStartedError

from amends.integrations.durable import Activities, Activity, State, is_retryable
from amends.integrations.durable.attempt import RECENT_MS
from amends.integrations.durable.reruns import await_rollback
from amends.integrations.durable.shared_work import Judge, build_undone_error, join
from amends.integrations.temporal._runs import Run, Runs
from amends.producers.extension import clock
from amends.schemas.rules.shared_work import OUTSIDE, Verdict
from amends.tools.errors import AmendsError, WorkflowTurned

logger = logging.getLogger(__name__)

CHECK = "amends-check"
"""The name of the local activity that makes a workflow's checks. It is stored in histories, so it must not change."""


def convert_error(error: AmendsError) -> ApplicationError:
    """Return an error of amends in the form that reaches a workflow."""
    return ApplicationError(str(error), type=type(error).__name__, non_retryable=not is_retryable(error))


class Checks:
    """The checks for one namespace. They do nothing unless the mode is enforce."""

    def __init__(self, activities: Activities, runs: Runs) -> None:
        self._activities = activities
        self._runs = runs

    @activity.defn(name=CHECK)
    async def check(self, joined_id: str) -> None:
        """Check the current run before it ends or, if `joined_id` is given, join the workflow that has this id."""
        info = activity.info()
        if not self._activities.is_enforced or not info.workflow_id or not info.workflow_run_id:
            return
        run = await self._runs.find(info.workflow_id, info.workflow_run_id)
        try:
            if joined_id:
                await self.join(joined_id, await self._runs.amends_id(run))
                return
            await self.refuse_retried_continuation(run)
            if run.run_id != run.original_id:
                await self._confirm(run)
        except AmendsError as error:
            raise convert_error(error) from None

    async def refuse_retried_continuation(self, run: Run) -> None:
        """Raise `WorkflowTurned` if a run is the retry of one that was continued as new."""
        if await self._runs.retries_a_continuation(run):
            raise WorkflowTurned(
                f"workflow {run.workflow_id!r} failed after it had continued as new, so the effects of its earlier "
                "runs are rolled back and this retry cannot build on them."
            )

    async def await_failed_runs(self, run: Run) -> None:
        """Wait for the rollback of the failed run that a run follows, or that one of its ancestors follows."""
        if (runtime := self._activities.enforcing_runtime) is not None and not run.has_waited:
            for failed_id in await self._runs.find_failed_predecessors(run):
                await asyncio.to_thread(await_rollback, runtime, failed_id)
            run.has_waited = True

    async def join(self, workflow_id: str, caller_id: str) -> None:
        """Record that a caller relies on a child workflow's latest run. Raises `WorkflowTurned` if it is undone."""
        runtime = self._activities.enforcing_runtime
        if runtime is None or (run := await self._runs.find_latest(workflow_id)) is None or run.parent is None:
            return
        amends_id = await self._runs.amends_id(run)
        if (execution := await self._runs.ask(amends_id)) is None or execution.state is State.FAILED:
            return
        if execution.state is State.RUNNING:  # it may not have recorded anything yet
            await self._confirm(run)
        if await asyncio.to_thread(join, runtime, amends_id, caller_id) or clock.wall_ms() - run.began_ms < RECENT_MS:
            return
        verdict, _ = await Judge(self._runs.ask, self._runs.find_callers, {}).judge(amends_id)
        if verdict is Verdict.UNDO:
            raise build_undone_error(amends_id, "may have been rolled back with its parent")
        if verdict is Verdict.IN_USE:
            logger.warning(
                "%s has no status record, so the join of %s is not recorded. If it had effects, they are undone when "
                "its parent fails. Raise the processor's grace_ms above the parent's duration.",
                amends_id,
                caller_id,
            )

    async def _confirm(self, run: Run) -> None:
        checked = Activity(
            await self._runs.amends_id(run),
            CHECK,
            CHECK,
            {},
            parents=await self._runs.parents(run),
            began_ms=0 if run.continues else run.began_ms,
            revived=run.run_id != run.original_id,
        )
        await asyncio.to_thread(self._activities.confirm, checked)


class JoinInterceptor(client.Interceptor):
    """Notes the starts through a client that find a workflow already there."""

    def __init__(self, activities: Activities) -> None:
        self._activities = activities

    def intercept_client(self, next: client.OutboundInterceptor) -> client.OutboundInterceptor:
        return _Joins(next, self._activities)


class _Joins(client.OutboundInterceptor):
    def __init__(self, next: client.OutboundInterceptor, activities: Activities) -> None:
        super().__init__(next)
        self._activities = activities
        root: Any = next
        while hasattr(root, "next"):
            root = root.next
        self._runs = Runs(root._client)

    async def start_workflow(self, input: client.StartWorkflowInput) -> client.WorkflowHandle[Any, Any]:
        try:
            handle = await super().start_workflow(input)
        except WorkflowAlreadyStartedError:
            await self._join(input.id)
            raise
        if not getattr(handle._start_workflow_response, "started", False):
            await self._join(input.id)
        return handle

    async def start_update_with_start_workflow(
        self, input: client.StartWorkflowUpdateWithStartInput
    ) -> client.WorkflowUpdateHandle[Any]:
        handle = await super().start_update_with_start_workflow(input)
        await self._join(handle.workflow_id)
        return handle

    async def _join(self, workflow_id: str) -> None:
        if not self._activities.is_enforced:
            return
        caller_id = OUTSIDE
        info = activity.info() if activity.in_activity() else None
        if info and info.workflow_id and info.workflow_run_id and info.namespace == self._runs.client.namespace:
            caller_id = await self._runs.amends_id(await self._runs.find(info.workflow_id, info.workflow_run_id))
        await Checks(self._activities, self._runs).join(workflow_id, caller_id)
