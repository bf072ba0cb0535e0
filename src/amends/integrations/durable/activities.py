"""Runs an engine's activities as steps of amends workflows, in a thread or an asyncio task.

- If an activity is retried, replayed or recovered after a crash, it is the same step, with the same idempotency key. If
  its result is in the ledger, that is returned and the activity does not run.
- If two activities are equal, they are two steps.
- If the workflow completes, it succeeds. If it caught an activity's failure, a call that gave no result is abandoned,
  and undone alone if it took effect. A request whose error the activity itself caught is kept.
- If the workflow fails, is cancelled or terminated, or times out, it is rolled back. An activity that is still running
  is undone when it ends, and its further calls are refused.
- If an activity starts after a rollback, including an operator's, it fails with `WorkflowTurned` and is not retried.
- If the engine runs a failed workflow again, a run that starts over makes its calls again, after the undos of the
  failed run. A run that keeps results of undone activities fails with `WorkflowTurned`, at its end if no activity is
  left.
- If Kafka is down, the activity fails with an error that the engine retries. Read-only activities still run.

Inside an activity without a contract, decorated tools and intercepted requests join the workflow, and so do requests
and tasks for your other services. A retry matches them by their arguments and order, so pass timestamps and random ids
in from the workflow. amends takes those calls for all of the activity's effects, so declare any other effect as a tool
too. If the activity makes no such call, the adapter's `unclassified` option applies:

- With `"record"` (default), the activity is recorded when an attempt ends, without its arguments. A rollback leaves it
  to an operator. An attempt that is killed leaves no record.
- With `"block"`, the activity fails without running, unless its code names a decorated tool.
- With `"allow"`, the activity is not recorded.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from amends.integrations._modes import ASYNC, SYNC, Mode, complete
from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.protection import Protection
from amends.integrations.agents.tools.delegation import find_delegates
from amends.integrations.durable.attempt import Attempt
from amends.integrations.durable.model import Activity, unrecorded_key
from amends.integrations.durable.options import Options, read_options
from amends.integrations.durable.runner import OutcomeProbed
from amends.producers import Runtime
from amends.producers.extension import BareRunner, recording_runtime
from amends.schemas.contract import Effect
from amends.tools import KEY
from amends.tools.calling.blocks import Binding
from amends.tools.contracts.catalog import Catalog, ToolEntry
from amends.tools.errors import AlreadyRunning, AmendsError, NotApproved, OutsideWorkflow
from amends.tools.runner import NO_OPTIONS, BoundCall, Runner

logger = logging.getLogger(__name__)

Function = Callable[..., Any] | None

_CONSEQUENCES = {
    "record": "Unless they make recorded calls, a rollback leaves them to an operator",
    "block": "They are blocked",
    "allow": "Only the recorded calls that they make are undone",
}


def is_retryable(error: AmendsError) -> bool:
    """Return whether the engine should retry an activity that amends has stopped with this error."""
    is_undecided = isinstance(error, NotApproved) and not error.rejected
    return is_undecided or isinstance(error, AlreadyRunning | OutcomeProbed) or error.retry_safe


class Activities:
    """The activities of one worker, with their contracts. Thread-safe.

    Raises:
        TypeError, ValueError: An option is invalid.
        ContractError: A contract is invalid.
    """

    def __init__(self, options: Options) -> None:
        self._unclassified, self._of_workflow = read_options(options)
        self._catalog = Catalog(options.get("contracts") or ())
        self._entries: dict[tuple[str, object], tuple[ToolEntry, bool]] = {}

    def _runtime(self) -> Runtime | None:
        return recording_runtime(self._of_workflow.get("runtime"))

    @property
    def is_recording(self) -> bool:
        """Whether the mode is enforce or observe."""
        return self._runtime() is not None

    @property
    def is_enforced(self) -> bool:
        """Whether the mode is enforce."""
        return self.enforcing_runtime is not None

    @property
    def enforcing_runtime(self) -> Runtime | None:
        """The runtime if the mode is enforce, or else None."""
        runtime = self._runtime()
        return runtime if runtime is not None and runtime.settings.mode == "enforce" else None

    def confirm(self, activity: Activity) -> None:
        """Enter and leave an activity's workflow without running anything. Blocks.

        Raises:
            WorkflowTurned: The workflow has been rolled back, or may have been.
        """
        if (runtime := self.enforcing_runtime) is None:
            return
        entry = self._resolve(activity.name, None)[0]
        attempt = Attempt(activity, entry, runtime, {**self._of_workflow, "gate": None}, is_undeclared=False)
        if attempt.must_look_back():
            attempt.look_back()
        with attempt.open():
            attempt.handle.run(attempt.join_flow())

    def declare(self, functions: Mapping[str, Function]) -> None:
        """Check the contracts of the activities that are known at the start, and warn of those that have none.

        Raises:
            ContractError: A contract does not fit its activity.
        """
        self._warn_of([name for name, function in functions.items() if self._resolve(name, function)[1]])

    def find(self, name: str, function: Function) -> ToolEntry:
        """Return an activity's effective contract."""
        return self._look_up(name, function)[0]

    def _look_up(self, name: str, function: Function) -> tuple[ToolEntry, bool]:
        found = self._entries.get(_key(name, function))
        if found is None:
            found = self._resolve(name, function)
            self._warn_of([name] if found[1] else [])
        return found

    def _resolve(self, name: str, function: Function) -> tuple[ToolEntry, bool]:
        """Return an activity's entry, and whether it has no contract and calls no declared tool either."""
        entry = self._catalog.resolve(name, None, function)
        found = entry, not entry.has_contract and not find_delegates(function, Protection)
        self._entries[_key(name, function)] = found
        return found

    def _warn_of(self, names: list[str]) -> None:
        if names:
            logger.warning(
                "these activities have no contract: %s. %s. Declare them with a decorator or in `contracts=`.",
                ", ".join(names),
                _CONSEQUENCES[self._unclassified],
            )

    def run(self, activity: Activity, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        """Run an attempt with `invoke`, which takes the arguments, or return the result that an earlier one recorded.

        Raises:
            AmendsError: See `is_retryable`. Exceptions from `invoke` propagate unchanged.
        """
        return complete(self._run(SYNC, activity, invoke))

    async def run_async(self, activity: Activity, invoke: Callable[[dict[str, Any]], Awaitable[Any]]) -> Any:
        """Async version of `run`."""
        return await self._run(ASYNC, activity, invoke)

    async def _run(self, mode: Mode, activity: Activity, invoke: Callable[[dict[str, Any]], Any]) -> Any:
        entry, attempt = self._begin(activity)

        async def call(runner: Runner) -> Any:
            if entry.has_contract and not entry.decorated:
                bound = self._bind(entry, activity, invoke, asynchronous=mode.is_async)
                return await mode.either(runner.call, runner.call_async, bound)
            return await mode.result(invoke(dict(activity.arguments)))

        if attempt is None:
            return await call(BareRunner())
        if attempt.must_look_back():
            await mode.blocking(attempt.look_back)
        await mode.enter(opened := attempt.open())
        try:
            await mode.either(attempt.handle.run, attempt.handle.run_async, attempt.join_flow())
            with self._running(entry, attempt):
                result = await call(attempt.runner)
            await mode.either(attempt.handle.run, attempt.handle.run_async, attempt.leave_flow())
        except BaseException as error:
            await mode.exit(opened, error)
            raise
        await mode.exit(opened)
        return result

    def _bind(
        self, entry: ToolEntry, activity: Activity, invoke: Callable[[dict[str, Any]], Any], *, asynchronous: bool
    ) -> BoundCall:
        """Return an activity's call. Outside enforce mode no step spans its attempts, but they must share a key."""
        name = entry.key_argument
        key = {}
        if name is not None and not self.is_enforced:
            given = activity.arguments.get(name)
            key[name] = given if given and given is not KEY else unrecorded_key(activity)
        return entry.bind(activity.arguments, lambda arguments: invoke(arguments | key), asynchronous=asynchronous)

    def _begin(self, activity: Activity) -> tuple[ToolEntry, Attempt | None]:
        """Return the activity's entry, and its attempt unless nothing is recorded."""
        entry, is_unclassified = self._look_up(activity.name, activity.function)
        runtime = self._runtime()
        if runtime is None or (entry.has_contract and entry.effect is Effect.NONE):
            return entry, None
        if not activity.workflow_id:
            if entry.has_contract and self.is_enforced:
                raise OutsideWorkflow(f"{activity.name} was started outside a workflow, so it was not run.")
            return entry, None
        is_undeclared = is_unclassified and self._unclassified.admit(activity.name, is_enforced=self.is_enforced)
        return entry, Attempt(activity, entry, runtime, self._of_workflow, is_undeclared=is_undeclared)

    @contextmanager
    def _running(self, entry: ToolEntry, attempt: Attempt) -> Iterator[None]:
        """Put the activity's code in its workflow. Whether it needs a record of its own is known only afterwards."""
        try:
            with Binding(attempt.runner):
                if entry.decorated:
                    with entry.passing(NO_OPTIONS):
                        yield
                else:
                    yield
        finally:
            if not entry.has_contract and self._unclassified is not Unclassified.ALLOW:
                attempt.record_unclassified()


def _key(name: str, function: Function) -> tuple[str, object]:
    """Return a key that is the same for every closure or bound method of one function."""
    return name, getattr(function, "__code__", type(function))
