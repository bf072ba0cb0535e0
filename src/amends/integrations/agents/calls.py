"""Makes the tool calls of one run, in a thread or an asyncio task.

If the model repeats a call of a tool with declared side effects, it gets the recorded result and the tool does not run
again. For a tool without a contract, only the same tool-call id in the same model response is a repeat, so providers
that reuse ids such as `call_0` work as usual. If the ledger cannot be written, the tool does not run and the run stops
with that error.

Repeats are found by the model's arguments within one task, before the framework converts them, so `"1"` and `1` can be
different calls. An equal call that arrives while the first is running gets an error. Declare `duplicates="allow"` if
equal calls should run again, for example when the tool reads injected state, or when it sets a value back and has no
`capture`. If the model can cancel a booking and make it again, name its cancelling tool as the undo's `agent_tool`.

A repeat runs again if the first call's effect is gone: the agent or one of its sub-agents has undone it with that
`agent_tool`, or has overwritten the value of a reversible tool. If a tool's `capture` takes `writes` from the input
alone, amends reads the value and also notices anyone else's change. Any other repeat could be a second charge, so it
does not run. If its result may be out of date, as in a later turn or after a pause, the model is told that and why.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Mapping
from contextvars import ContextVar
from dataclasses import replace
from typing import Any
from uuid import uuid4

from amends.integrations.agents.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.conversation.paused_calls import PausedCalls
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.errors import Interrupted, NotRun, RolledBack
from amends.integrations.agents.invocation import NO_RESULT, ToolInvocation
from amends.integrations.agents.journal import CALLED_AS, Journal
from amends.integrations.agents.mcp_calls import client_hook
from amends.integrations.agents.observer import error_for_control
from amends.integrations.agents.options import Settings
from amends.integrations.agents.recovery import (
    RecoveryFlow,
    Resolve,
    Retry,
    answer_of_alternative,
    answer_to_refusal,
    find_failures,
    recovery_flow,
)
from amends.integrations.agents.subagents.foreign_agents import warn_of_loaded_frameworks
from amends.integrations.agents.subagents.repeats import Repeats
from amends.integrations.agents.subagents.reporting import Ancestor, report_changes
from amends.integrations.agents.toolbox import UNCLASSIFIED_ROUTES, KnownTool, Route, Toolbox
from amends.producers import RecordedStep, recorder, workflow
from amends.producers.extension import handle_of, mark_as_run
from amends.schemas.contract import ALLOW, Contract, Effect
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools.calling.copies import copy_arguments
from amends.tools.errors import AmendsError, NotApproved, OutsideWorkflow
from amends.tools.runner import NO_OPTIONS, CallOptions, Runner, active_runner, outside_current_step

Invoke = Callable[[dict[str, Any]], Any]

position: ContextVar[tuple[Any, ToolInvocation | None] | None] = ContextVar("amends_run", default=None)
"""The run that the code is in, and the tool call within it."""


class _Direct(Adapter):
    """Interprets an alternative's function, which is called without the framework."""

    def __init__(self, framework: Adapter) -> None:
        self._framework = framework

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.CONTROL if self._framework.judge_error(error) is Verdict.CONTROL else Verdict.ERROR


class Calls:
    """The tool calls of an open workflow. `stopped` is the error after which no call is made."""

    def __init__(
        self, run: object, opened: workflow, runner: Runner, adapter: Adapter, settings: Settings, toolbox: Toolbox
    ) -> None:
        self.journal = Journal()
        self._stopped: AmendsError | None = None
        self.must_wait = False  # the user has set how long a call waits for an approval
        self.paused_calls = PausedCalls()
        self.parent_pauses = False  # the run is a child, and its parent pauses for an approval
        self.repeats = Repeats(opened.id, None)
        self.ancestors: tuple[Ancestor, ...] = ()  # the runs above this one, nearest first
        self.runner = runner
        self.handle = handle_of(opened)  # None in off mode
        self.is_enforced = self.handle is not None and self.handle.is_enforced
        self._run, self._workflow = run, opened
        self._replaced: list[tuple[ToolCall, ToolCall]] = []  # failed calls, each with an alternative that was tried
        self._adapter, self._settings, self._toolbox = adapter, settings, toolbox

    @property
    def stopped(self) -> AmendsError | None:
        if self._stopped is None and self.handle is not None:
            self._stopped = self.handle.gate_rejection()  # the call that it rejected may not have passed the hook
        return self._stopped

    def stop(self, error: AmendsError) -> None:
        """Refuse all further calls. In observe and off mode, nothing stops an agent."""
        if self._stopped is None and self.is_enforced:
            self._stopped = error

    def make(self, call: ToolCall, invoke: Invoke) -> Any:
        """Make a call in this thread. See `Run.call`."""
        call = _own_copy(call)
        if (other := self._find_replacement(call, can_await=False)) is not None:
            return _repeat_replaced(call, self._pass(other, _direct(other), _Direct(self._adapter)))
        first = self._pass(call, invoke, self._adapter)
        if (flow := self._recovery(first, can_await=False)) is None:
            return _reply(first)
        answer: ToolInvocation | None = None
        while True:
            try:
                wanted = flow.send(answer)
            except StopIteration as end:
                last = end.value
                break
            if isinstance(wanted, Retry):
                time.sleep(wanted.delay_ms / 1000)
                answer = self._pass(call, invoke, self._adapter, is_retry=True)
            elif isinstance(wanted, Resolve):
                self.resolve()
            else:
                self._replaced.append((call, wanted))
                answer = self._pass(wanted, _direct(wanted), _Direct(self._adapter))
        return _reply(last)

    async def make_async(self, call: ToolCall, invoke: Invoke) -> Any:
        """Async version of `make`."""
        call = _own_copy(call)
        if (other := self._find_replacement(call, can_await=True)) is not None:
            return _repeat_replaced(call, await self._pass_async(other, _direct_async(other), _Direct(self._adapter)))
        first = await self._pass_async(call, invoke, self._adapter)
        if (flow := self._recovery(first, can_await=True)) is None:
            return _reply(first)
        answer: ToolInvocation | None = None
        while True:
            try:
                wanted = flow.send(answer)
            except StopIteration as end:
                last = end.value
                break
            if isinstance(wanted, Retry):
                await asyncio.sleep(wanted.delay_ms / 1000)
                answer = await self._pass_async(call, invoke, self._adapter, is_retry=True)
            elif isinstance(wanted, Resolve):
                await self.resolve_async()
            else:
                self._replaced.append((call, wanted))
                answer = await self._pass_async(wanted, _direct_async(wanted), _Direct(self._adapter))
        return _reply(last)

    def resolve(self) -> None:
        """Wait a limited time for unknown outcomes to be resolved."""
        if self.journal.has_unknown():
            found = self._workflow.resolve_calls(within=self._settings.resolve_within)
            self.journal.resolve({each.step_id: each.took_effect for each in found})

    async def resolve_async(self) -> None:
        """Async version of `resolve`."""
        if self.journal.has_unknown():
            found = await self._workflow.resolve_calls_async(within=self._settings.resolve_within)
            self.journal.resolve({each.step_id: each.took_effect for each in found})

    def credit(self, tool: str, call_id: str, turn: str | None) -> None:
        """Record a sub-agent's successful call as a step without an effect. The caller must be in the run. Blocks."""
        name = f"{tool}.by_sub_agent"  # under the tool's own name, it could pass for a call of an undo's `agent_tool`
        contract = Contract(name, Effect.NONE, duplicates=ALLOW, attributes={CALLED_AS: tool})
        step = recorder.step(name, {}, contract=contract, tool_call_id=call_id, reuse=True)
        try:
            with outside_current_step(), mark_as_run(step):
                step.succeed()
        except AmendsError as error:
            self.stop(error)
        else:
            self.journal.add(CallRecord(tool, True, True, _effect=Effect.NONE, _step_id=call_id, _turn=turn))

    def _find_replacement(self, call: ToolCall, *, can_await: bool) -> ToolCall | None:
        """Return the alternative that has succeeded in place of this call, which must then not be made as well."""
        if not self._replaced and not self.journal.inherited:
            return None
        others = list(self._toolbox.alternative_calls(call, can_await=can_await))
        if others and self._toolbox.find(call).repeats_by_arguments():
            asked = call.name, call.arguments
            others += [other for failed, other in self._replaced if (failed.name, failed.arguments) == asked]
        return next((other for other in others if self.journal.has_succeeded(other.id or "")), None)

    def _recovery(self, first: ToolInvocation, *, can_await: bool) -> RecoveryFlow | None:
        if all(each.succeeded for each in first.records) or not find_failures(first):
            return None
        alternatives = self._toolbox.alternative_calls(first.call, can_await=can_await)
        return recovery_flow(first, self._toolbox.retries(first.call.name), self._settings.retry_delay_ms, alternatives)

    # --- one pass through the framework -----------------------------------------------------------------------------

    def _pass(self, call: ToolCall, invoke: Invoke, adapter: Adapter, *, is_retry: bool = False) -> ToolInvocation:
        tool, route, passing = self._begin(call, adapter)
        if passing.is_repeat:
            return passing

        def framework(arguments: dict[str, Any]) -> Any:
            try:
                result = invoke(copy_arguments(arguments))
            except Exception as error:
                passing.raised(error)
            else:
                passing.returned(result)
            return passing.output() if route is Route.BY_NAME else None

        def wrapper(recorded: dict[str, Any]) -> Any:
            with outside_current_step():
                framework({**call.arguments, **recorded})
            return self._output_of_wrapper(passing)

        runner = self._runner_for(passing)
        tokens = active_runner.set(runner), position.set((self._run, passing))
        try:
            if route is Route.BY_NAME:
                passing.value = runner.call(tool.entry.bind(call.arguments, framework, _options(call)))
            elif route is Route.WRAPPING:
                options = self._options_of_wrapper(tool, call, is_retry)
                passing.value = runner.call(tool.entry.bind(_recordable(tool, call), wrapper, options))
            elif route is not Route.BLOCKED:
                if self.handle is not None and _needs_gate(tool) and (waiting := self.handle.gate_flow()) is not None:
                    self.handle.run(waiting)
                framework(dict(call.arguments))
            if (step := self._step_afterwards(tool, route, passing)) is not None:
                with step:
                    step.succeed()
        except Exception as error:
            self._escaped(passing, error)
        except BaseException:
            passing.give_up()
            raise
        finally:
            active_runner.reset(tokens[0])
            position.reset(tokens[1])
            if self.is_enforced:
                client_hook.tool_ended(passing)
                report_changes(self.journal.changes, self.handle, self.ancestors)
                self.repeats.note_attempt(tool, passing.records)
        return self._end(tool, route, passing)

    async def _pass_async(
        self, call: ToolCall, invoke: Invoke, adapter: Adapter, *, is_retry: bool = False
    ) -> ToolInvocation:
        tool, route, passing = self._begin(call, adapter)
        if passing.is_repeat:
            return passing

        async def framework(arguments: dict[str, Any]) -> Any:
            try:
                result = await invoke(copy_arguments(arguments))
            except Exception as error:
                passing.raised(error)
            else:
                passing.returned(result)
            return passing.output() if route is Route.BY_NAME else None

        async def wrapper(recorded: dict[str, Any]) -> Any:
            with outside_current_step():
                await framework({**call.arguments, **recorded})
            return self._output_of_wrapper(passing)

        runner = self._runner_for(passing)
        tokens = active_runner.set(runner), position.set((self._run, passing))
        try:
            if route is Route.BY_NAME:
                bound = tool.entry.bind(call.arguments, framework, _options(call), asynchronous=True)
                passing.value = await runner.call_async(bound)
            elif route is Route.WRAPPING:
                options = self._options_of_wrapper(tool, call, is_retry)
                bound = tool.entry.bind(_recordable(tool, call), wrapper, options, asynchronous=True)
                passing.value = await runner.call_async(bound)
            elif route is not Route.BLOCKED:
                if self.handle is not None and _needs_gate(tool) and (waiting := self.handle.gate_flow()) is not None:
                    await self.handle.run_async(waiting)
                await framework(dict(call.arguments))
            if (step := self._step_afterwards(tool, route, passing)) is not None:
                async with step:
                    step.succeed()
        except Exception as error:
            self._escaped(passing, error)
        except BaseException:
            passing.give_up()
            raise
        finally:
            active_runner.reset(tokens[0])
            position.reset(tokens[1])
            if self.is_enforced:
                client_hook.tool_ended(passing)
                report_changes(self.journal.changes, self.handle, self.ancestors)
                self.repeats.note_attempt(tool, passing.records)
        return self._end(tool, route, passing)

    def _begin(self, call: ToolCall, adapter: Adapter) -> tuple[KnownTool, Route, ToolInvocation]:
        if self.stopped is not None:
            raise self.stopped
        try:
            tool = self._toolbox.find(call)
        except AmendsError as error:
            self.stop(error)
            raise
        route = tool.route
        if route is Route.BLOCKED:
            route = UNCLASSIFIED_ROUTES[self._settings.unclassified.in_mode(is_enforced=self.is_enforced)]
        passing = ToolInvocation(call, adapter, self.journal, self.stop, self.handle, tool, self._toolbox.rules_of)
        passing.paused_calls = self.paused_calls
        passing.may_wait = self.must_wait or not (call.can_pause or self.parent_pauses)
        if self.is_enforced and (done := self.repeats.find(tool, call)) is not None:
            passing.repeat(done)
        elif self.is_enforced:
            client_hook.tool_began(passing)
        return tool, route, passing

    def _runner_for(self, passing: ToolInvocation) -> Runner:
        """Return the runner for the steps of one pass."""
        return self.runner if self.handle is None else self.handle.runner(passing)

    def _options_of_wrapper(self, tool: KnownTool, call: ToolCall, is_retry: bool) -> CallOptions:
        """Return the id of a wrapper's own step, which leaves the model's id to the first call that it makes."""
        recorded = tool.entry.bind(_recordable(tool, call), dict, asynchronous=True).arguments
        digest = call_digest(canonical_call(tool.entry.tool.name, recorded))[:16]
        return CallOptions(call_id=self.journal.id_of_wrapper(call.id or uuid4().hex, digest, is_retry=is_retry))

    def _output_of_wrapper(self, passing: ToolInvocation) -> Any:
        """Return or raise what a wrapper's own step records. A pending approval interrupts it."""
        if isinstance(stopped := self.stopped, NotApproved) and not stopped.rejected:
            raise error_for_control(Verdict.CONTROL, passing.tool.rules, self.handle)
        return passing.output()

    def _step_afterwards(self, tool: KnownTool, route: Route, passing: ToolInvocation) -> RecordedStep | None:
        """Return the step by which a required tool still counts as completed after a resume, if it has no other."""
        has_step = route is Route.BY_NAME and not passing.is_withdrawn
        if not tool.is_required or has_step or route is Route.BLOCKED or self.stopped is not None:
            return None
        if passing.verdict is not Verdict.OK or passing.refusal is not None or passing.pending is not None:
            return None
        name, records = tool.entry.tool.name, passing.records
        names = {name, *(each.name for each in tool.tools)}
        if any(each.tool in names or not (each.succeeded or each._is_request) for each in records):
            return None
        self.journal.add(CallRecord(name, True, False, _effect=Effect.NONE))
        contract = Contract(name, Effect.NONE, duplicates=ALLOW)
        # If it made other calls, the first of them has the model's id.
        own_id = f"{passing.call.id}#done" if passing.call.id and records else passing.call.id or None
        return mark_as_run(recorder.step(name, {}, contract=contract, tool_call_id=own_id, reuse=True))

    def _escaped(self, passing: ToolInvocation, error: Exception) -> None:
        """Handle an exception from recording. If it only stands for the framework's own outcome, drop it."""
        if isinstance(error, NotRun | Interrupted) or (isinstance(error, NotApproved) and passing.pending is not None):
            return
        if passing.verdict is not Verdict.OK or (passing.refusal is not None and isinstance(error, AmendsError)):
            return
        if isinstance(error, AmendsError):
            self.stop(error)
        elif isinstance(error, TimeoutError):  # a sandbox's fault, which strikes around the framework and not in it
            passing.result = NO_RESULT
            passing.raised(error)
        else:
            raise error

    def _end(self, tool: KnownTool, route: Route, passing: ToolInvocation) -> ToolInvocation:
        if self.handle is not None and tool.entry.effect is Effect.NONE and not passing.children:
            warn_of_loaded_frameworks(self._adapter.name)
        if isinstance(passing.error, OutsideWorkflow):
            self.stop(passing.error)
        if passing.pending is not None and isinstance(self.stopped, NotApproved | None):
            raise passing.pending
        if self.stopped is not None:
            raise self.stopped
        if route is Route.BLOCKED:
            passing.is_blocked = True
        passing.finish()
        if (handled := passing.handle_errors()) and self.handle is not None:
            self.handle.handle_errors(handled)
        if self.is_enforced and passing.records and passing.verdict is Verdict.OK and passing.refusal is None:
            value = passing.output() if route is Route.DECORATED else passing.value
            self.repeats.note_success(tool, passing.call, value, passing.records)
        return passing


def _needs_gate(tool: KnownTool) -> bool:
    """Return whether a tool may have effects but is not recorded, so that no step of its own waits for the gate."""
    return tool.route is Route.UNRECORDED and tool.entry.effect is not Effect.NONE


def _own_copy(call: ToolCall) -> ToolCall:
    """Return the call with arguments that no tool can reach, so that a retry equals the first try."""
    return replace(call, arguments=copy_arguments(call.arguments))


def _recordable(tool: KnownTool, call: ToolCall) -> Mapping[str, Any]:
    """Return the arguments of a wrapper's own step. Any of them may be a secret of a tool that it calls."""
    return {} if any(each.shape.secrets for each in tool.tools) else call.arguments


def _options(call: ToolCall) -> CallOptions:
    return CallOptions(tool_call_id=call.id) if call.id else NO_OPTIONS


def _reply(last: ToolInvocation | Answer) -> Any:
    """Return or raise what the adapter gets."""
    if isinstance(last, Answer):
        return last
    if last.is_blocked:
        return Answer(note=f"{last.call.name} was not run, because it has no contract and is blocked.", is_error=True)
    is_unanswered = last.result is NO_RESULT and last.error is None
    if last.refusal is not None and (is_unanswered or last.verdict in (Verdict.ERROR, Verdict.REJECTED)):
        return answer_to_refusal(last.call.name, last.refusal)
    if isinstance(last.error, RolledBack) and last.error.workflow_id in last.sub_agents:
        # Without amends the sub-agent would have returned, so its rollback must not end the parent's run.
        return Answer(note=f"{last.call.name} did not finish its task: {last.error.message}", is_error=True)
    if last.error is not None:
        raise last.error
    if last.doubt and last.verdict is Verdict.OK and (is_unanswered or len(last.records) == 1):
        note = f"{last.call.name} was not run again, because it has already succeeded with these arguments"
        return Answer(last.value if is_unanswered else last.output(), f"{note}; {last.doubt}. Its earlier result:")
    return Answer(last.value) if is_unanswered else last.result


def _repeat_replaced(call: ToolCall, other: ToolInvocation) -> Any:
    if other.verdict is Verdict.OK and other.refusal is None:
        return answer_of_alternative(f"{call.name} failed earlier", other)
    return Answer(note=f"{call.name} was not run, because {other.call.name} has taken its place.", is_error=True)


def _direct(call: ToolCall) -> Invoke:
    function = call.function
    assert function is not None
    return lambda arguments: function(**arguments)


def _direct_async(call: ToolCall) -> Callable[[dict[str, Any]], Awaitable[Any]]:
    async def invoke(arguments: dict[str, Any]) -> Any:
        if inspect.iscoroutinefunction(call.function):
            return await call.function(**arguments)
        value = await asyncio.to_thread(_direct(call), arguments)
        return await value if inspect.isawaitable(value) else value

    return invoke
