"""One run of a rehearsed job: calls the user's functions, injects one fault, and notes what each call changes."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import Context, copy_context
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, cast

from amends.compensators.core.effects import ProbeAnswer
from amends.compensators.core.handler_results import Answer
from amends.compensators.execution.handler_input import Invocation, Job
from amends.compensators.execution.invocation import invoke, invoke_in_loop
from amends.compensators.execution.process_pool import HandlerProcess
from amends.integrations.agents.conversation.decisions import name_tries
from amends.integrations.agents.state.context import position
from amends.producers import Receipt, undo
from amends.schemas.commands import Incident
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import Decision, StepEvent, StepStatus
from amends.schemas.serialization.codec import decode_as
from amends.testing._cases import OWN_PROCESS, READS_DOWN, RETRY, ROLLBACK, Case
from amends.testing._faults import AgentKilled
from amends.testing._network import Traffic, observing
from amends.testing._sandbox import Sandbox
from amends.testing._world import Reading, find_changes, flatten
from amends.tools.calling.exemption import exempt
from amends.tools.definition.handlers import Role
from amends.tools.registry import HandlerRegistry

LAST_LOOK = "15m"
"""By then, amends has looked for late requests for the last time."""


class OutOfTime(AssertionError):  # noqa: N818 - named after the condition
    """A trial has exceeded its time limit."""


@dataclass
class Program:
    """The user's functions. Each runs in a thread of its own, so that a hung one can be abandoned."""

    job: Callable[[], object]
    world: Callable[[], object]
    reset: Callable[[], object]
    edit: Callable[[], object] | None
    modules: Sequence[str]
    sandbox_options: Mapping[str, Any]
    timeout_s: float
    loop: asyncio.AbstractEventLoop  # tools and handlers share it, because they share their clients
    _context: Context = field(default_factory=copy_context)
    _tasks: list[Future[Any]] = field(default_factory=list)
    _deadline: float = 0
    _trial_name: str = ""

    def begin(self, trial_name: str) -> None:
        """Start a trial's time limit, and reset the data."""
        self._trial_name = trial_name
        self._deadline = time.monotonic() + self.timeout_s
        self.call_unrecorded(self.reset)

    def call_unrecorded(self, function: Callable[[], Any], *, on_own_loop: bool = False) -> Any:
        """Call a function whose requests `intercept` must let pass."""
        return self.call(function, exempt(), on_own_loop=on_own_loop)

    def call(
        self, function: Callable[[], Any], within: AbstractContextManager[Any], *, on_own_loop: bool = False
    ) -> Any:
        outcome: Future[Any] = Future()

        def run() -> None:
            try:
                with within:
                    value = function()
                    if inspect.iscoroutine(value) and on_own_loop:
                        value = asyncio.run(value)
                    elif inspect.iscoroutine(value):
                        task = asyncio.run_coroutine_threadsafe(value, self.loop)
                        self._tasks.append(task)
                        value = task.result()
                outcome.set_result(value)
            except BaseException as error:
                outcome.set_exception(error)

        if (left_s := self._deadline - time.monotonic()) > 0:
            threading.Thread(target=self._context.copy().run, args=(run,), daemon=True).start()
        if not wait([outcome], left_s).done:
            for task in self._tasks:
                task.cancel()
            raise OutOfTime(
                f"the trial {self._trial_name!r} did not end within its `timeout` of {self.timeout_s:g} s. "
                "Check that nothing retries for ever, and that `world` does not wait for a running tool."
            )
        return outcome.result()

    def read(self) -> Reading:
        """Read the world. This may block `loop`, from inside a socket."""
        return flatten(self.call_unrecorded(self.world, on_own_loop=True))


@dataclass
class Call:
    """A call with an effect, and what was seen of it."""

    name: str  # the tool's name, and a number from its second call on
    step_id: str
    contract: Contract
    names_workflow: bool  # its arguments hold the workflow's id, which only a twin would share
    changes: set[str] = field(default_factory=set)
    traffic: dict[Role, Traffic] = field(default_factory=dict)  # of each role's first attempt
    probed: Decision | None = None


class Trial(Sandbox):
    """A sandbox in which `case` happens to the call `target`, at a `Traffic.position`."""

    def __init__(self, program: Program, case: Case = ROLLBACK, target: str = "", position: int = 0) -> None:
        super().__init__(**program.sandbox_options)
        self._faults.around_call = self._around_call
        self._faults.run_handler = self._run_handler
        self._program = program
        self._position = position
        self._noting = threading.Lock()
        self.case = case
        self.target = target
        self.calls: dict[str, Call] = {}
        self.other_traffic = Traffic(lambda: False, case.network if case is READS_DOWN else None, position)
        self.was_disturbed = False

    def run_job(self) -> BaseException | None:
        """Run the job and any rollback that it causes, and return its exception."""
        try:
            self._program.call(self._program.job, observing(self.other_traffic))
        except OutOfTime:
            raise
        except (Exception, AgentKilled, BaseExceptionGroup) as error:
            return error
        finally:
            self.settle()
        return None

    def request_undos(self) -> list[Receipt]:
        """Ask for each workflow's undo, as an application does, and return the receipts."""
        receipts = []
        for id in self._list_roots():
            receipt = undo(id, within=timedelta(seconds=self._program.timeout_s))
            receipts.append(receipt)
            if not receipt.is_undone:  # what stays may rightly be in the way of an earlier workflow
                break
        return receipts

    @property
    def has_continued(self) -> bool:
        """Whether a turn has continued an interrupted one, whose id determines its own."""
        ids = self._list_roots()
        return any(next(name_tries(earlier)) in id for earlier in ids for id in ids)

    def _list_roots(self) -> list[str]:
        return [id for id in reversed(self.workflows()) if not self.status(id).parent_workflow_id]

    def give_up(self) -> list[Incident]:
        """Roll everything back, and return the incidents. They are closed, so that no undo waits behind them."""
        for id in self._list_roots():
            with suppress(ValueError):  # nothing is left of it
                self.roll_back(id)
        self.advance(LAST_LOOK)
        incidents: dict[str, Incident] = {}
        while incident := next((each for each in self.incidents() if each.incident_id not in incidents), None):
            incidents[incident.incident_id] = incident
            for decision in ("accept-harmless", "accept-loss"):
                with suppress(ValueError):  # the incident does not offer it, or is closed
                    self.decide(incident, decision)
        if call := self.calls.get(self.target):
            was_hit = any(each.was_disturbed for each in call.traffic.values())
            self.was_disturbed = was_hit if self.case.network else not self._faults.unused()
        self.clear_faults()
        return list(incidents.values())

    def find_outcome(self, call: Call) -> StepStatus | None:
        """Return what the agent has recorded as the outcome of a call's first attempt."""
        events = [each for each in self._step_events() if each.step_id == call.step_id]
        outcomes = (StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.UNKNOWN)
        return next(
            (each.status for each in events if each.attempt == events[0].attempt and each.status in outcomes), None
        )

    def _step_events(self) -> list[StepEvent]:
        return [each for each in self.events() if isinstance(each, StepEvent)]

    def _note_call(self, tool: str) -> Call | None:
        """Return the call that is about to run, unless it is a read or is being sent again."""
        known = {each.step_id for each in self.calls.values() if each.contract.tool_name == tool}
        for event in self._step_events():
            if event.tool_name == tool and event.contract and event.step_id not in known:
                contract = decode_as(Contract, event.contract)
                name = f"{tool} #{len(known) + 1}" if known else tool
                if contract.effect is not Effect.NONE:
                    names_workflow = event.workflow_id.encode() in (event.input_payload or b"")
                    return self.calls.setdefault(name, Call(name, event.step_id, contract, names_workflow))
        return None

    @contextmanager
    def _around_call(self, tool: str) -> Iterator[None]:
        with self._noting:
            call = self._note_call(tool)
        if call is None:
            yield
            return
        run, _ = position.get()
        if self.case is RETRY and run and not self.was_disturbed:
            run.root.reports.rehearsed_error = ConnectionError(
                "the rehearsal has interrupted this turn before its answer"
            )
            self.was_disturbed = True
        if call.name == self.target:
            if self.case.kills:
                self.kill_in(tool)
            elif self.case.fallback and not self.case.network:
                self._faults.add(self.case.fallback, tool, 1)
        before = self._program.read()
        try:
            with observing(self._watch(call, Role.FORWARD, before)):
                yield
        finally:
            call.changes |= find_changes(before, self._program.read())

    def _watch(self, call: Call, role: Role, last: Reading) -> Traffic:
        def has_changed() -> bool:
            nonlocal last
            previous = last
            last = self._program.read()
            return last != previous

        # amends asks again after `Absent`, so an outage that a probe hides must last.
        is_due = role not in call.traffic or (role is Role.PROBE and call.probed is Decision.ABSENT)
        is_part_of_undo = self.case.role is Role.UNDO and role in (Role.VERIFY, Role.CAPTURE)
        is_hit = call.name == self.target and is_due and (role is self.case.role or is_part_of_undo)
        traffic = Traffic(has_changed, self.case.network if is_hit else None, self._position)
        call.traffic.setdefault(role, traffic)
        return traffic

    async def _run_handler(self, asked: Invocation, is_async: bool) -> Answer:
        call = next((each for each in list(self.calls.values()) if each.step_id == asked.step_running.step_id), None)
        if call and call.name == self.target and self.case is OWN_PROCESS:
            process = await HandlerProcess.start(self._program.modules, {})
            try:
                return cast("Answer", await process.ask(Job(partial(_invoke_apart, asked, is_async), asked.end_by_ms)))
            finally:
                await process.kill()
        is_watched = call and self.target in ("", call.name)
        traffic = self._watch(call, asked.role, self._program.read()) if call and is_watched else None
        run = partial(invoke_in_loop if is_async else invoke, self._tools, asked)
        answer: Answer = self._program.call(run, observing(traffic))
        if call and isinstance(answer, ProbeAnswer):
            call.probed = answer.decision
        return answer


def _invoke_apart(asked: Invocation, is_async: bool, tools: HandlerRegistry) -> Answer:
    return asyncio.run(invoke_in_loop(tools, asked)) if is_async else invoke(tools, asked)
