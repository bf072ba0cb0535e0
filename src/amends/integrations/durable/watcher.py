"""Asks an engine about its workflows, and renews or ends the amends workflows that belong to them.

The watcher renews a workflow's lease while the engine runs it, also through long timers, and then reports the outcome.
It finds the open workflows on the status topic and keeps no state, so you can run several, with an agent's Kafka
permissions. If an operator rolls back a workflow that the engine still runs, the watcher keeps it from being evicted,
so that its next activity is refused even days later.

The watcher asks about and renews each idle workflow four times per lease, so raise `lease` if you have thousands that
sleep for days. A stopped workflow is then noticed later, after at most a quarter of the lease.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Self

from amends.integrations.durable.model import Callers, Execution, State
from amends.integrations.durable.reports import Reporter
from amends.integrations.durable.shared_work import Judge, awaits_verdict, build_verdict
from amends.integrations.durable.statuses import Statuses
from amends.producers import Runtime
from amends.producers.extension import clock, recording_runtime
from amends.producers.extension.model import ROLLBACK_PHASES
from amends.schemas.attributes.children import SHARED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.rules.shared_work import Verdict
from amends.tools.definition.durations import Duration, duration_ms

logger = logging.getLogger(__name__)

Ask = Callable[[str], Execution | Awaitable[Execution | None] | None]
FindCallers = Callable[[str], Callers | Awaitable[Callers]]

AT_ONCE_MAX = 16
ASK_WITHIN_S = 120
RENEWALS_PER_LEASE = 4
IDLE_SHARE = 10  # a workflow that has been idle for ten seconds is asked about once a second, and so on
RETAIN_EVERY_MS = 300_000
WARN_EVERY_MS = 60_000

_Key = tuple[str, int, Phase, bool]


@dataclass(slots=True)
class _Schedule:
    """When a workflow was last served. Losing this only makes the next visit come sooner."""

    asked_at_ms: int | None = None
    written_at_ms: int | None = None
    is_over: bool = False  # it is rolled back, and the engine's workflow has ended too
    task: asyncio.Task[None] | None = None


class Watcher:
    """Serves the amends workflows of one engine. It finds them on the status topic, so any number of watchers can run.

    While the engine runs a workflow, the watcher renews its lease. If the engine cannot be reached or does not know
    the workflow, nothing is written, and the lease expires into an `agent_silent` incident.

    Args:
        prefix: The start of the ids of the workflows to serve.
        ask: Returns the engine's answer for a workflow id, or None if the engine does not know it. A plain function
            runs in a thread.
        interval: How often to ask about an active workflow. Idle ones are asked about less often, but at least four
            times per lease.
        lease: The lease that a renewal grants. Default: the producer setting `lease_ms`.
        runtime: The settings and ledger to use. Defaults to `default_runtime()`.
        find_callers: Returns the callers of a workflow id. Without it, an operator decides on all shared work.
        note_rollback: Stores in the engine that a workflow has been rolled back. It runs in a thread, at least once.
    """

    def __init__(
        self,
        prefix: str,
        ask: Ask,
        *,
        interval: Duration = "1s",
        lease: Duration | None = None,
        runtime: Runtime | None = None,
        find_callers: FindCallers | None = None,
        note_rollback: Callable[[str], None] | None = None,
    ) -> None:
        if not prefix:
            raise ValueError("a watcher needs a prefix, or it would judge the workflows of other agents")
        self._prefix = prefix
        self._ask = ask
        self._given = runtime
        self._find_callers = find_callers
        self._note_rollback = note_rollback
        self._statuses: Mapping[str, StatusRecord] = {}
        self._interval_ms = duration_ms(interval)
        self._lease_ms = None if lease is None else duration_ms(lease)
        self._warned_at_ms: dict[str, int] = {}
        self._stop = threading.Event()
        self._thread: threading.Thread | None = None

    async def run(self) -> None:
        """Watch until cancelled. Errors from Kafka and the engine are logged and retried. In off mode, only wait."""
        if (runtime := recording_runtime(self._given)) is None:
            await asyncio.Event().wait()
            return
        statuses = Statuses(runtime, self._prefix)
        schedules = dict[_Key, _Schedule]()
        slots = asyncio.Semaphore(AT_ONCE_MAX)
        longest_ms = self._renew_every_ms(runtime)
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    try:
                        found = {_key(each): each for each in await self._read(statuses)}
                    except Exception as error:
                        self._warn("cannot read the status topic", error)
                    else:
                        schedules = {key: schedules.get(key) or _Schedule() for key in found}
                        for key, schedule in schedules.items():
                            if _is_due(found[key], schedule, longest_ms):
                                schedule.task = tasks.create_task(self._serve(runtime, found[key], schedule, slots))
                    await asyncio.sleep(min(self._interval_ms, longest_ms) / 1000)
        finally:
            statuses.close()

    async def check(self) -> None:
        """Serve every workflow once."""
        if (runtime := recording_runtime(self._given)) is None:
            return
        statuses = Statuses(runtime, self._prefix)
        slots = asyncio.Semaphore(AT_ONCE_MAX)
        try:
            found = await self._read(statuses)
        finally:
            statuses.close()
        await asyncio.gather(*(self._serve(runtime, status, _Schedule(), slots) for status in found))

    async def _read(self, statuses: Statuses) -> list[StatusRecord]:
        """Return the workflows that run or await a verdict, and rolled back ones, which the engine may still run."""
        self._statuses = {each.workflow_id: each for each in await statuses.read()}
        return [each for each in self._statuses.values() if _is_open(each) or each.phase in ROLLBACK_PHASES]

    def _renew_every_ms(self, runtime: Runtime) -> int:
        return (self._lease_ms or runtime.settings.lease_ms) // RENEWALS_PER_LEASE

    async def _serve(
        self, runtime: Runtime, status: StatusRecord, schedule: _Schedule, slots: asyncio.Semaphore
    ) -> None:
        async with slots:
            schedule.asked_at_ms = clock.elapsed_ms()
            try:
                async with asyncio.timeout(ASK_WITHIN_S):
                    if status.phase in ROLLBACK_PHASES and self._note_rollback is not None:
                        await _in_thread(self._note_rollback, status.workflow_id)
                    if awaits_verdict(status):
                        await self._judge(runtime, status)
                    if status.phase in (Phase.FINISHING, Phase.SUCCEEDED, Phase.TURNED):
                        schedule.is_over = status.phase is Phase.TURNED
                        return
                    execution = await _call(self._ask, status.workflow_id)
            except Exception as error:
                self._warn("cannot ask the engine", error, status.workflow_id)
                return
            try:
                if (write := self._choose_write(runtime, status, execution, schedule)) is not None:
                    await _in_thread(write)
            except Exception as error:
                schedule.written_at_ms = None
                self._warn("cannot write to the ledger", error, status.workflow_id)

    async def _judge(self, runtime: Runtime, status: StatusRecord) -> None:
        """Give the verdict on shared work. If it is not written, the status stays the same and is served again."""
        finding = Verdict.UNKNOWN, "its other callers cannot be listed"
        if self._find_callers is not None:
            judge = Judge(partial(_call, self._ask), partial(_call, self._find_callers), self._statuses)
            finding = await judge.judge(status.workflow_id, status.parent_workflow_id or "")
        if finding[0] != status.attributes[SHARED]:
            await _in_thread(runtime.ledger.write, build_verdict(status, finding))

    def _choose_write(
        self, runtime: Runtime, status: StatusRecord, execution: Execution | None, schedule: _Schedule
    ) -> Callable[[], object] | None:
        reporter = Reporter.from_status(runtime, status)
        now_ms = clock.elapsed_ms()
        is_open = status.phase is Phase.RUNNING
        if execution is None or execution.state is not State.RUNNING:
            schedule.is_over = not is_open
            if schedule.is_over:
                return None
            if execution is None:
                self._warn("the engine does not know a workflow, so an operator must end it", None, status.workflow_id)
                return None
            is_reported = execution.state is State.FAILED and status.vacant_since_ms  # it failed past its pivot
            return None if is_reported else lambda: reporter.end(execution)
        every_ms = self._renew_every_ms(runtime) if is_open else RETAIN_EVERY_MS
        if schedule.written_at_ms is not None and now_ms - schedule.written_at_ms < every_ms:
            return None
        schedule.written_at_ms = now_ms
        return (lambda: reporter.renew(self._lease_ms or runtime.settings.lease_ms)) if is_open else reporter.retain

    def _warn(self, what: str, error: Exception | None, workflow_id: str = "") -> None:
        """Log each kind of problem once a minute, because an outage affects every workflow in every round."""
        now_ms = clock.elapsed_ms()
        if now_ms - self._warned_at_ms.get(what, now_ms - WARN_EVERY_MS) >= WARN_EVERY_MS:
            self._warned_at_ms[what] = now_ms
            cause = "" if error is None else f": {type(error).__name__}: {error}"
            logger.warning("watcher of %r: %s%s", workflow_id or self._prefix, what, cause)

    # --- in a thread ------------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Run the watcher in a daemon thread, unless it is running."""
        if self._thread is None:
            self._stop.clear()
            self._thread = threading.Thread(
                target=lambda: asyncio.run(self._run_until_stopped()), name="amends-watcher", daemon=True
            )
            self._thread.start()

    def stop(self) -> None:
        """Stop the thread. A request that is in progress may still finish."""
        thread, self._thread = self._thread, None
        self._stop.set()
        if thread is not None:
            thread.join()

    async def _run_until_stopped(self) -> None:
        running = asyncio.create_task(self.run())
        while not self._stop.is_set() and not running.done():  # a blocked executor thread would prevent the exit
            await asyncio.wait([running], timeout=0.1)
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


async def _in_thread[T](function: Callable[..., T], *arguments: object) -> T:
    """Run a blocking function without taking a thread of the default executor, which a worker's activities need."""
    executor = ThreadPoolExecutor(1, thread_name_prefix="amends-watcher")
    try:
        return await asyncio.get_running_loop().run_in_executor(executor, function, *arguments)
    finally:
        executor.shutdown(wait=False)


async def _call[T](function: Callable[[str], T | Awaitable[T]], workflow_id: str) -> T:
    # A coroutine that is created in a thread would never be awaited if the watcher were cancelled meanwhile.
    is_async = inspect.iscoroutinefunction(function)
    answer = function(workflow_id) if is_async else await _in_thread(function, workflow_id)
    return await answer if inspect.isawaitable(answer) else answer


def _is_open(status: StatusRecord) -> bool:
    return status.phase is Phase.RUNNING or awaits_verdict(status)


def _key(status: StatusRecord) -> _Key:
    return status.workflow_id, status.workflow_offset, status.phase, awaits_verdict(status)


def _is_due(status: StatusRecord, schedule: _Schedule, longest_ms: int) -> bool:
    if schedule.is_over or (schedule.task is not None and not schedule.task.done()):
        return False
    idle_ms = clock.wall_ms() - status.timestamp_ms
    every_ms = min(idle_ms // IDLE_SHARE, longest_ms) if _is_open(status) else RETAIN_EVERY_MS
    return schedule.asked_at_ms is None or clock.elapsed_ms() - schedule.asked_at_ms >= every_ms
