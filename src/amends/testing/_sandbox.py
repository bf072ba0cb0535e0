"""`Sandbox`: all of amends in one process, for tests."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from types import TracebackType
from typing import Any, Self

from amends.compensators.declarative.connections import Connection
from amends.console.decisions import rollback
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.dispatch import plan_request
from amends.producers import ProducerSettings, Runtime, use, workflow
from amends.schemas._record import Record
from amends.schemas.commands import Incident, Phase, StatusRecord
from amends.schemas.facts import LedgerEvent, UndoEvent, UndoStatus
from amends.schemas.payload.codec import encode_payload
from amends.schemas.rules.approvals import APPROVAL_INCIDENT
from amends.schemas.rules.incident_decisions import DECISION_NAMES, decision_names
from amends.schemas.rules.operator_actions import destinations
from amends.testing._agents import SandboxRuntime
from amends.testing._clock import SkippingClock
from amends.testing._compensator import Compensator, SeenTools
from amends.testing._faults import Fault, FaultPlan
from amends.testing._lanes import list_doubts, list_missing
from amends.testing._processor import Processor
from amends.testing._scheduler import Scheduler
from amends.testing._state import SandboxState
from amends.tools.definition.durations import Duration, duration_ms
from amends.tools.definition.tool import Tool

logger = logging.getLogger(__name__)

ToolName = str | Callable[..., Any]

APPROVAL_WITHIN_MS = 500


class _Running(Record):
    clock: SkippingClock
    processor: Processor
    runtime: SandboxRuntime
    scheduler: Scheduler


class Sandbox:
    """Runs the real state machine, the real compensator and your real handlers in this process, with no servers.

    Inside its `with` block, every workflow of the process is recorded in memory and rolled back for real. Time runs
    normally, and is skipped while an agent waits for amends. Methods can be called from any thread or coroutine. They
    block, and handlers do not run on the caller's event loop. If a handler calls a server on the test's loop, use
    `await asyncio.to_thread(sandbox.settle)`.

    Time is never skipped while a handler runs, and a live agent keeps its lease. `time.time()`, `asyncio.sleep` and a
    call's `timeout` use real time. A fault names its tool by the decorated function or by its name in the ledger.

    Args:
        contracts: What to `load` at the start. A tool that an agent calls is known without it.
        settings: The agents' settings. By default, a call waits half a second for an approval.
        connections: The connections of HTTP and MCP handlers, by name, as in a compensator's settings.
        lanes: The lanes of your installation. Without them, the sandbox logs a warning on exit for a lane that
            `AMENDS_KAFKA__LANES` lacks or, if that is not set, for one that looks misspelt.

    Raises:
        AssertionError: On exit, if an injected fault never happened, or a call needed a lane that `lanes` lacks.
    """

    def __init__(
        self,
        *,
        contracts: Iterable[Any] = (),
        settings: ProducerSettings | None = None,
        connections: Mapping[str, Connection | Mapping[str, Any]] | None = None,
        lanes: Iterable[str] | None = None,
    ) -> None:
        if isinstance(lanes, str):
            lanes = lanes.replace(",", " ").split()
        self._lanes = None if lanes is None else list(lanes)
        self._settings = settings or ProducerSettings(approval_within_ms=APPROVAL_WITHIN_MS)
        if settings is None:  # it counts as a default, so that a protected agent still pauses at once
            self._settings.model_fields_set.discard("approval_within_ms")
        self._connections = {name: Connection.model_validate(each) for name, each in (connections or {}).items()}
        self._tools = SeenTools()
        self._faults = FaultPlan()
        self._cleanup = ExitStack()
        self._entered: _Running | None = None
        self._is_open = False
        self.load(*([contracts] if isinstance(contracts, str | Mapping) else contracts))

    def __enter__(self) -> Self:
        if self._entered is not None:
            raise RuntimeError("this sandbox was already entered; create a new Sandbox()")
        with ExitStack() as cleanup:
            clock = SkippingClock()
            cleanup.enter_context(clock.installed())
            processor = Processor(clock)
            compensator = Compensator(processor, clock, self._faults, self._tools, self._connections)
            cleanup.callback(compensator.stop)
            processor.on_command = compensator.submit
            runtime = SandboxRuntime(self._settings, processor, clock, self._tools, self._faults, self._connections)
            cleanup.callback(runtime.close)
            scheduler = Scheduler(clock, processor, compensator, runtime)
            cleanup.callback(scheduler.stop)
            previous_runtime = use(runtime)
            cleanup.callback(use, previous_runtime)
            self._entered = _Running(clock, processor, runtime, scheduler)
            self._is_open = True
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self._is_open = False
        self._cleanup.close()
        if error is not None:
            return
        self._parts.scheduler.raise_errors()
        if unused := self._faults.unused():
            called = ", ".join(tool.name for tool in self._tools) or "none"
            raise AssertionError(f"these faults never happened: {'; '.join(unused)}. Known tools: {called}")
        if self._lanes is None:
            for doubt in list_doubts(self.used_lanes()):
                logger.warning("%s", doubt)
        elif missing := list_missing(self.used_lanes(), self._lanes):
            raise AssertionError("\n".join(missing))

    @property
    def _parts(self) -> _Running:
        if self._entered is None:
            raise RuntimeError("the sandbox is not running: use it as `with Sandbox() as sandbox:`")
        return self._entered

    @property
    def _scheduler(self) -> Scheduler:
        if self._entered is not None and not self._is_open:
            raise RuntimeError("the sandbox is closed: it can only be read")
        return self._parts.scheduler

    # --- running ----------------------------------------------------------------------------------------------------

    @property
    def runtime(self) -> Runtime:
        """The runtime that workflows use by default inside the sandbox."""
        return self._parts.runtime

    def load(self, *contracts: Any) -> None:
        """Load handlers as a compensator does: from module names, contract files, contracts or decorated functions.

        Raises:
            ContractError: A contract is invalid.
        """
        self._tools.load(contracts)

    def failing_workflow(self, id: str = "test", **options: Any) -> _FailingWorkflow:
        """Return a workflow, for `with` or `async with`, that fails at the end of its block and is then settled.

        An exception of the block itself fails the workflow too, and is raised after the rollback.

        Args:
            options: Keyword arguments for `workflow`.
        """
        return _FailingWorkflow(workflow(id, runtime=self.runtime, **options), self.settle)

    # --- time -------------------------------------------------------------------------------------------------------

    @property
    def now_ms(self) -> int:
        """The sandbox's Unix time in milliseconds. The `time` module is unaffected by it."""
        return self._parts.clock.wall_ms()

    def advance(self, duration: Duration) -> None:
        """Move the clock forward by a duration such as "2h", and do everything that falls due on the way."""
        self._scheduler.advance(duration_ms(duration))

    def settle(self) -> None:
        """Skip time until every rollback has ended or waits for an operator.

        The lease of a dead agent expires. A workflow that is running, paused or left open is not waited for. During
        a service's outage, this can skip a whole day, so use `advance` instead.
        """
        self._scheduler.settle()

    # --- faults -----------------------------------------------------------------------------------------------------

    def lose_answer(self, tool: ToolName, *, times: int | None = 1) -> None:
        """Let the next calls of a tool run, and then raise `TimeoutError`. With `times=None`, all of them."""
        self._faults.add(Fault.LOST_ANSWER, _name_of(tool), times)

    def lose_request(self, tool: ToolName, *, times: int | None = 1) -> None:
        """Let the next calls of a tool raise `TimeoutError` without running."""
        self._faults.add(Fault.LOST_REQUEST, _name_of(tool), times)

    def kill_in(self, tool: ToolName, *, after_effect: bool = True) -> None:
        """Simulate `kill -9` inside the next call of a tool, after or before its function runs.

        The call raises `AgentKilled`, and no workflow that is open can write to the ledger again. A workflow that is
        opened later belongs to a new process.
        """
        self._faults.add(Fault.KILL_AFTER_EFFECT if after_effect else Fault.KILL_BEFORE_EFFECT, _name_of(tool), 1)

    def fail_undo(self, tool: ToolName, *, times: int | None = 1) -> None:
        """Let the next attempts of a tool's undo fail without running, in a way that allows a retry."""
        self._faults.add(Fault.FAILED_UNDO, _name_of(tool), times)

    def lose_undo_answer(self, tool: ToolName, *, times: int | None = 1) -> None:
        """Let the next attempts of a tool's undo run, with an unknown outcome."""
        self._faults.add(Fault.LOST_UNDO_ANSWER, _name_of(tool), times)

    def clear_faults(self) -> None:
        """Cancel the remaining faults of all tools."""
        self._faults.clear()

    @contextmanager
    def ledger_down(self) -> Iterator[None]:
        """Make the ledger unreachable for agents during the `with` block."""
        runtime = self._parts.runtime
        runtime.down.set()
        try:
            yield
        finally:
            runtime.down.clear()
            runtime.tick()

    # --- reading ----------------------------------------------------------------------------------------------------

    def workflows(self) -> list[str]:
        """Return the ids of all workflows, oldest first."""
        return list(self._parts.processor.statuses())

    def status(self, id: str = "test") -> StatusRecord:
        """Return a workflow's latest status record. Raises `LookupError` for an unknown id."""
        statuses = self._parts.processor.statuses()
        if id not in statuses:
            raise LookupError(f"there is no workflow {id!r}; there are: {', '.join(statuses) or 'none'}")
        return statuses[id]

    def phase(self, id: str = "test") -> Phase:
        """Return a workflow's phase, which equals a string such as "COMPENSATED"."""
        return self.status(id).phase

    def undone(self, id: str = "test") -> list[str]:
        """Return the tool names of the steps whose undo succeeded in a workflow's latest run, in that order."""
        run = self.status(id).workflow_offset
        undos = (event for event in self.events(id) if isinstance(event, UndoEvent) and event.workflow_offset == run)
        return list({undo.step_id: undo.tool_name for undo in undos if undo.status is UndoStatus.UNDONE}.values())

    def used_lanes(self) -> dict[str, list[str]]:
        """Return the lanes that the calls so far need for their undos and probes, each with its tools."""
        return {lane: sorted(tools) for lane, tools in sorted(self._parts.runtime.lanes.items())}

    def events(self, id: str | None = None) -> list[LedgerEvent]:
        """Return the ledger's events, or those of one workflow, in order."""
        return [record.event for record in self._parts.processor.records(id)]

    def incidents(self, id: str | None = None) -> list[Incident]:
        """Return the open incidents and approval requests, or those of one workflow, oldest first."""
        return SandboxState(self._parts.processor).open_incidents(id)

    # --- acting as an operator --------------------------------------------------------------------------------------

    def decide(
        self,
        incident: Incident,
        decision: str,
        *,
        arguments: Mapping[str, Any] | None = None,
        no_effect: bool = False,
        by: str = "operator",
        reason: str = "decided in a test",
    ) -> None:
        """Decide an incident or an approval request, and settle.

        The console's rules apply, and any risk that the console would warn of counts as accepted.

        Args:
            decision: As on the command line: `retry`, `edit-args`, `present`, `mark-absent`, `mark-undone`,
                `accept-loss`, `accept-harmless` or `undo-anyway`. For an approval request, `approve` or `reject`.
            arguments: For `edit-args`, the undo's new arguments. For `present`, those that it needs from the result.
            no_effect: For `retry`, the operator confirms that no earlier attempt took effect.

        Raises:
            ValueError: The decision does not apply. The message says why.
        """
        scheduler = self._scheduler
        processor = self._parts.processor
        name = decision.replace("_", "-")
        is_approval = incident.kind == APPROVAL_INCIDENT
        if is_approval and name not in (Action.APPROVE, Action.REJECT):
            raise ValueError("an approval request accepts only these decisions: approve, reject")
        if not is_approval and name not in DECISION_NAMES:
            offered = ", ".join(decision_names(incident.kind)) or "none"
            raise ValueError(f"an incident of kind {incident.kind!r} accepts only these decisions: {offered}")
        edited = None if arguments is None else encode_payload(dict(arguments)).decode()
        id = incident.incident_id
        request = ActionRequest(
            Action(name), Target.INCIDENT, id, reason, arguments=edited, no_effect=no_effect, accept_risk=True
        )
        try:
            plan = plan_request(request, Context(SandboxState(processor), by, self.now_ms))
        except Refused as refused:
            raise ValueError(str(refused)) from None
        for event in plan.events:
            for key, _ in destinations(event, partitions=1):
                processor.append(event, key)
        scheduler.settle()

    def roll_back(self, id: str = "test", *, by: str = "operator", reason: str = "requested in a test") -> None:
        """Roll a workflow back as an operator, even after its success, and settle.

        Raises:
            ValueError: There is nothing to roll back.
        """
        scheduler = self._scheduler
        target = rollback.target_from_status(self.status(id))
        request = rollback.OperatorRequest(by, reason)
        if why := rollback.reason_to_skip(target, request):
            raise ValueError(f"workflow {id!r}: {why}")
        self._parts.processor.append(rollback.build_rollback_event(target, request, self.now_ms))
        scheduler.settle()


class PlannedFailure(Exception):  # noqa: N818 - named after the condition
    """The cause that the ledger records for a `failing_workflow`."""


class _FailingWorkflow(AbstractContextManager[workflow]):
    def __init__(self, inner: workflow, settle: Callable[[], None]) -> None:
        self._inner = inner
        self._settle = settle

    def __enter__(self) -> workflow:
        return self._inner.__enter__()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        cause = error or PlannedFailure("the test failed this workflow")
        with suppress(PlannedFailure):
            self._inner.__exit__(type(cause), cause, cause.__traceback__)
        self._settle()

    async def __aenter__(self) -> workflow:
        return await self._inner.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        cause = error or PlannedFailure("the test failed this workflow")
        with suppress(PlannedFailure):
            await self._inner.__aexit__(type(cause), cause, cause.__traceback__)
        await asyncio.to_thread(self._settle)  # a handler may call a server that runs on this loop


def _name_of(tool: ToolName) -> str:
    declared = getattr(tool, "tool", None)
    if isinstance(declared, Tool):
        return declared.name
    if not isinstance(tool, str):
        raise TypeError(f"{tool!r} is not an amends tool: pass a decorated function, or the tool's name")
    return tool
