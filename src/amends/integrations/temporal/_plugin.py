"""The worker plugin and the watcher."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Unpack

from temporalio import activity
from temporalio.client import Client, ClientConfig, WorkflowHistory
from temporalio.client import Plugin as ClientPlugin
from temporalio.service import ConnectConfig, ServiceClient
from temporalio.worker import Plugin, Replayer, ReplayerConfig, Worker, WorkerConfig, WorkflowReplayResult
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from amends.integrations.durable import Activities, Options, Watcher
from amends.integrations.temporal._checks import Checks, JoinInterceptor
from amends.integrations.temporal._ids import namespace_prefix
from amends.integrations.temporal._interceptors import Interceptor, ReplayInterceptor
from amends.integrations.temporal._runs import Runs
from amends.producers import Runtime
from amends.producers.extension import recording_runtime
from amends.tools.definition.durations import Duration

_Replay = AbstractAsyncContextManager[AsyncIterator[WorkflowReplayResult]]


class AmendsPlugin(Plugin, ClientPlugin):
    """Records a worker's activities by their contracts. Pass it in the `plugins` of every `Worker`.

    Passed to `Client.connect` instead, it applies to all workers of that client, and also records the client's starts
    that join an existing child workflow.

    Args:
        watch: Whether the worker also runs a watcher. If none does, run `watch(client)` in another process.
        options: `contracts`, `unclassified`, `agent_name`, `lease`, `policy`, `preflight`, `gate`, `tenant`,
            `release` and `runtime`. See `amends docs guide/durable-engines`.

    Raises:
        ContractError: A contract is invalid. Creating the worker raises it if one does not fit its activity.
    """

    def __init__(self, *, watch: bool = True, **options: Unpack[Options]) -> None:
        self._activities = Activities(options)
        self._options = options
        self._watches = watch

    def name(self) -> str:
        """Return the name that the worker reports to Temporal."""
        return "amends"

    def configure_client(self, config: ClientConfig) -> ClientConfig:
        """Add the interceptor that records joins."""
        others = (each for each in config["interceptors"] if not isinstance(each, JoinInterceptor))
        config["interceptors"] = [*others, JoinInterceptor(self._activities)]
        return config

    async def connect_service_client(
        self, config: ConnectConfig, next: Callable[[ConnectConfig], Awaitable[ServiceClient]]
    ) -> ServiceClient:
        """Connect unchanged."""
        return await next(config)

    def configure_worker(self, config: WorkerConfig) -> WorkerConfig:
        """Check the contracts, and add the interceptor as the innermost one."""
        interceptors = list(config.get("interceptors", ()))
        if any(isinstance(each, Interceptor) for each in interceptors):
            raise ValueError("the worker has two AmendsPlugins, which would record each activity twice; keep one")
        recording_runtime(self._options.get("runtime"))  # wrong settings stop the worker, not only its watcher
        named = ((activity._Definition.must_from_callable(each).name, each) for each in config.get("activities", ()))
        self._activities.declare({name: function for name, function in named if name})
        runs = Runs(config["client"])
        config["interceptors"] = [*interceptors, Interceptor(self._activities, runs)]
        if config.get("workflows"):
            if not config.get("activities"):  # it must not begin to take the activities of other workers
                config["no_remote_activities"] = True
            config["activities"] = [*config.get("activities", ()), Checks(self._activities, runs).check]
        _pass_through(config)
        return config

    async def run_worker(self, worker: Worker, next: Callable[[Worker], Awaitable[None]]) -> None:
        """Run the watcher for as long as the worker runs."""
        if not self._watches:
            return await next(worker)
        lease = self._options.get("lease")
        runtime = self._options.get("runtime")
        watching = asyncio.create_task(watch(worker.client, lease=lease, runtime=runtime))
        try:
            return await next(worker)
        finally:
            watching.cancel()
            await asyncio.wait([watching])

    def configure_replayer(self, config: ReplayerConfig) -> ReplayerConfig:
        """Add the checks that the histories of reruns and joins contain."""
        config["interceptors"] = [*config.get("interceptors", ()), ReplayInterceptor()]
        _pass_through(config)
        return config

    def run_replayer(
        self,
        replayer: Replayer,
        histories: AsyncIterator[WorkflowHistory],
        next: Callable[[Replayer, AsyncIterator[WorkflowHistory]], _Replay],
    ) -> _Replay:
        """Run the replayer unchanged."""
        return next(replayer, histories)


def _pass_through(config: WorkerConfig | ReplayerConfig) -> None:
    if isinstance(runner := config.get("workflow_runner"), SandboxedWorkflowRunner):
        restrictions = runner.restrictions.with_passthrough_modules("amends")
        config["workflow_runner"] = replace(runner, restrictions=restrictions)


async def watch(
    client: Client, *, interval: Duration = "1s", lease: Duration | None = None, runtime: Runtime | None = None
) -> None:
    """Renew, succeed and roll back the amends workflows of the client's namespace, until cancelled.

    Args:
        interval: How often to ask Temporal about an active workflow. Idle ones are asked about less often, but at least
            four times per lease.
        lease: The lease that a renewal grants. Default: the producer setting `lease_ms`.
        runtime: The settings and ledger to use. Defaults to `default_runtime()`.
    """
    prefix = namespace_prefix(client.namespace)
    runs = Runs(client)
    watcher = Watcher(prefix, runs.ask, interval=interval, lease=lease, runtime=runtime, find_callers=runs.find_callers)
    await watcher.run()
