"""The worker interceptor, which passes each attempt of an activity through `Activities`, and checks reruns."""

from __future__ import annotations

import itertools
import logging
from dataclasses import replace
from datetime import timedelta
from typing import Any

from temporalio import activity, worker, workflow
from temporalio.exceptions import ActivityError, ApplicationError, WorkflowAlreadyStartedError

from amends.common.annotations import read_signature
from amends.integrations.durable import Activities, Activity, name_arguments, split_arguments
from amends.integrations.temporal._checks import CHECK, Checks, convert_error
from amends.integrations.temporal._ids import NUMBER_HEADER, build_activity_id, number_header
from amends.integrations.temporal._runs import Runs
from amends.schemas.contract import Effect
from amends.tools.errors import AmendsError

logger = logging.getLogger(__name__)

CHECK_WITHIN = timedelta(minutes=2)


class ReplayInterceptor(worker.Interceptor):
    """Adds the commands that the plugin adds to workflows, so that their histories replay."""

    def workflow_interceptor_class(
        self, input: worker.WorkflowInterceptorClassInput
    ) -> type[worker.WorkflowInboundInterceptor]:
        return _Workflow


class Interceptor(ReplayInterceptor):
    """Records the activities of one worker."""

    def __init__(self, activities: Activities, runs: Runs) -> None:
        self._activities = activities
        self._runs = runs

    def intercept_activity(self, next: worker.ActivityInboundInterceptor) -> worker.ActivityInboundInterceptor:
        return _Recording(next, self._activities, self._runs)


class _Recording(worker.ActivityInboundInterceptor):
    def __init__(self, next: worker.ActivityInboundInterceptor, activities: Activities, runs: Runs) -> None:
        super().__init__(next)
        self._activities = activities
        self._runs = runs
        self._checks = Checks(activities, runs)

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:
        if activity.info().activity_type == CHECK:
            return await self.next.execute_activity(input)

        async def invoke(arguments: dict[str, Any]) -> Any:
            args, _ = split_arguments(input.fn, arguments)
            return await self.next.execute_activity(replace(input, args=args))

        try:
            return await self._activities.run_async(await self._describe(input), invoke)
        except AmendsError as error:
            raise convert_error(error) from None

    async def _describe(self, input: worker.ExecuteActivityInput) -> Activity:
        """Return the attempt. It has no workflow id if it is not to be recorded."""
        info = activity.info()
        activities = self._activities
        entry = activities.find(info.activity_type, input.fn)
        args = input.args if entry.tool.shape.key_name is None else _with_types(input)
        run_id = info.workflow_run_id or info.activity_run_id or ""
        own_id = build_activity_id(run_id, info.activity_id, input.headers, info.scheduled_time)
        alone = Activity("", own_id, info.activity_type, name_arguments(input.fn, args, {}), input.fn)
        is_read_only = entry.has_contract and entry.effect is Effect.NONE
        if is_read_only or not activities.is_recording or not info.workflow_id or not info.workflow_run_id:
            return alone
        try:
            run = await self._runs.find(info.workflow_id, info.workflow_run_id)
            workflow_id = await self._runs.amends_id(run)
            parents = await self._runs.parents(run) if activities.is_enforced else ()
        except Exception as error:
            if activities.is_enforced:
                raise  # Temporal retries the activity
            logger.warning("%s is not being recorded: cannot ask Temporal about its run: %s", info.activity_type, error)
            return alone
        if activities.is_enforced:
            await self._checks.refuse_retried_continuation(run)
            await self._checks.await_failed_runs(run)
        is_reset = run.run_id != run.original_id
        return replace(
            alone,
            workflow_id=workflow_id,
            id=build_activity_id(run.original_id, info.activity_id, input.headers, info.scheduled_time),
            parents=parents,
            first_until_ms=0 if is_reset else _first_until_ms(info),
            began_ms=0 if run.continues else run.began_ms,
            revived=is_reset,
        )


def _first_until_ms(info: activity.Info) -> int:
    """Return a time, with a margin for clocks, before which Temporal starts no other attempt.

    A local activity's attempt number says nothing, because it starts from 1 again when its workflow task is repeated.
    """
    timeouts = [each for each in (info.start_to_close_timeout, info.heartbeat_timeout) if each]
    if info.attempt > 1 or info.is_local or not timeouts:
        return 0
    return int((info.started_time + min(timeouts) / 2).timestamp() * 1000)


def _with_types(input: worker.ExecuteActivityInput) -> list[Any]:
    """Return the arguments as their annotated types. Temporal skips that if the workflow leaves out the key."""
    types = activity._Definition.must_from_callable(input.fn).arg_types or []
    if len(input.args) >= len(types) or len(types) != len(read_signature(input.fn).parameters):
        return list(input.args)
    converter = activity.payload_converter()
    return converter.from_payloads(converter.to_payloads(input.args), types[: len(input.args)])


class _Workflow(worker.WorkflowInboundInterceptor):
    def init(self, outbound: worker.WorkflowOutboundInterceptor) -> None:
        super().init(_Joining(_Numbering(outbound)))

    async def execute_workflow(self, input: worker.ExecuteWorkflowInput) -> Any:
        """Check a reset or retried run before it ends well, because it may have no activity left to refuse."""
        try:
            result = await super().execute_workflow(input)
        except workflow.ContinueAsNewError:
            await _check_rerun()
            raise
        await _check_rerun()
        return result


async def _check_rerun() -> None:
    info = workflow.info()
    is_rerun = info.run_id != info.original_execution_run_id or info.attempt > 1
    # A replayer does not know a reset run's id. In a replay, `patched` is true only if the history has the check.
    if (is_rerun or workflow.unsafe.is_replaying()) and workflow.patched("amends-rerun"):
        await _check("")


async def _check(joined_id: str) -> None:
    try:
        await workflow.execute_local_activity(CHECK, joined_id, start_to_close_timeout=CHECK_WITHIN)
    except ActivityError as error:
        if isinstance(error.cause, ApplicationError):
            raise error.cause from None
        raise


class _Joining(worker.WorkflowOutboundInterceptor):
    """Makes a workflow a caller of the child that it finds already started, since it may go on to rely on that one."""

    async def start_child_workflow(
        self, input: worker.StartChildWorkflowInput
    ) -> workflow.ChildWorkflowHandle[Any, Any]:
        try:
            return await super().start_child_workflow(input)
        except WorkflowAlreadyStartedError:
            if workflow.patched("amends-join"):
                await _check(input.id)
            raise


class _Numbering(worker.WorkflowOutboundInterceptor):
    """Numbers some activities in a header (see `build_activity_id`). It adds no command, so old histories replay."""

    def __init__(self, next: worker.WorkflowOutboundInterceptor) -> None:
        super().__init__(next)
        self._numbers = itertools.count(1)

    def start_activity(self, input: worker.StartActivityInput) -> workflow.ActivityHandle[Any]:
        if input.activity_id is not None:
            input.headers = {**input.headers, NUMBER_HEADER: number_header(next(self._numbers))}
        return super().start_activity(input)

    def start_local_activity(self, input: worker.StartLocalActivityInput) -> workflow.ActivityHandle[Any]:
        input.headers = {**input.headers, NUMBER_HEADER: number_header(next(self._numbers))}
        return super().start_local_activity(input)
