"""Follows the steps that a tool call records, and reports their events to the run's journal.

While the framework runs the tool, an interceptor sees the active runner's calls, and gives each step the model's
tool-call id. A declared tool therefore records itself exactly once, however deep it lies.
"""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from amends.integrations.agents.base.adapter import Verdict
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.call.results import error_for_control, error_in_result
from amends.integrations.agents.call.unmade_calls import note_not_made
from amends.integrations.agents.conversation.models_calls import quote_call
from amends.integrations.agents.errors import ErrorText, Interrupted, NotRun, Refused, ToolError
from amends.integrations.agents.repeats.index import is_unresolvable
from amends.integrations.agents.repeats.reworded import find_reworded, reworded_flow
from amends.integrations.agents.state.invocation import ToolInvocation
from amends.integrations.agents.tools.toolbox import Route
from amends.producers.extension import WorkflowHandle, unwrap_result
from amends.producers.extension.model import Call, CallFlow, CallInterceptor, Result, Returned
from amends.schemas._record import replace
from amends.schemas.attributes.calls import MADE_BY
from amends.schemas.contract import Contract, Idempotency
from amends.schemas.facts import StepEvent, StepStatus
from amends.tools.arguments.error_results import Source, reported_error
from amends.tools.definition.agent_rules import find_refusal
from amends.tools.definition.handlers import is_one_of
from amends.tools.errors import AmendsError, NotApproved
from amends.tools.runner import NO_OPTIONS, BoundCall, CallOptions

# The exceptions in which frameworks hand on an error result, such as that of an MCP tool. Their message is its text.
_ERROR_RESULTS = (
    "langchain_core.tools.base.ToolException",
    "pydantic_ai.exceptions.ModelRetry",
    "pydantic_ai.exceptions.ToolFailed",
    "agent_framework.exceptions.ToolExecutionException",
)


class StepInterceptor(CallInterceptor):
    """Takes part in the recorded calls that are made during one pass."""

    def __init__(self, invocation: ToolInvocation, handle: WorkflowHandle) -> None:
        self.invocation = invocation
        self._handle = handle
        self._observers: list[StepObserver] = []

    def observe(self, bound: BoundCall) -> StepObserver:
        """Give a step its id. A tool's body may make several calls, and may retry one that failed."""
        invocation = self.invocation
        tool = invocation.tool
        if tool.wrapper is not None and bound.tool.wrapper is tool.wrapper:
            bound = replace(bound, tool=tool)  # a contract file may have changed the decorator's options
        if invocation.known.route is Route.WRAPPING and bound.tool is tool:
            return WrapperObserver(bound, invocation, self._handle)
        options = bound.options
        id = invocation.call.id
        if id and options.call_id is None and options.tool_call_id is None:
            if self._observers:
                options = self._name_further_step(bound, id)
            elif options is NO_OPTIONS:
                options = CallOptions(tool_call_id=id)
            else:
                options = dataclasses.replace(options, tool_call_id=id)
            bound = replace(bound, options=options)
        observer = StepObserver(bound, invocation, self._handle)
        self._observers.append(observer)
        return observer

    def _name_further_step(self, bound: BoundCall, id: str) -> CallOptions:
        own = f"{id}#{len(self._observers)}"
        for each in reversed(self._observers):
            before = each.bound
            if before.tool is bound.tool and before.arguments == bound.arguments:
                if each.has_failed:  # a retry is another attempt at the same step
                    return dataclasses.replace(
                        bound.options, call_id=before.options.call_id, tool_call_id=before.options.tool_call_id
                    )
                return dataclasses.replace(bound.options, call_id=own)  # the body asks for a second effect
        return dataclasses.replace(bound.options, tool_call_id=own)

    def flow(self, call: Call, proceed: Callable[[Call], CallFlow]) -> CallFlow:
        """Check a retry with other arguments. `side_effects` checks any other repeat."""
        invocation = self.invocation
        handle = self._handle
        journal = invocation.calls.journal
        is_comparable = call.contract.resources and call.tool_call_id
        if is_comparable and (journal.inherited or journal.has_failed_call()) and handle.is_enforced:
            reworded = invocation.repeats.reworded
            digest = handle.digest(call)
            # A body knows its own calls.
            others = [each for each in journal.calls() if each not in invocation.steps.records]
            if earlier := reworded.get(digest) or find_reworded(call, others, digest, journal.inherited):
                reworded[digest] = earlier
                started = journal.starts.get(earlier._step_id)
                names = invocation.call.name, quote_call(started, invocation.toolbox) if started else earlier.tool
                return reworded_flow(call, earlier, names, handle, proceed)
        return proceed(call)


class StepObserver:
    """The `CallObserver` of a step.

    Attributes:
        has_failed: Whether an equal call from the same tool's body is a retry of this step.
    """

    def __init__(self, bound: BoundCall, invocation: ToolInvocation, handle: WorkflowHandle) -> None:
        self.bound = bound
        self._invocation = invocation
        self._handle = handle
        self._rules = invocation.toolbox.rules_of(bound.tool)
        self.has_failed = False
        # The invocation judges the result of a tool that is recorded by name.
        self._is_by_name = bound.tool is invocation.tool and bound.tool.wrapper is None
        self._control: BaseException | None = None
        self._reported: list[Any] = []  # the value for the caller, if an exception is recorded in its place

    def invalid(self, error: AmendsError) -> None:
        self._invocation.calls.stop(error)

    def prepare(self, call: Call) -> Call:
        pauses_instead_of_waiting = call.approval_within_ms is None and not self._invocation.may_wait
        if pauses_instead_of_waiting and self._handle.config.approval_ms(call.contract) is not None:
            call = replace(call, approval_within_ms=0)
        if self.bound.tool is self._invocation.tool:
            call = replace(call, is_for_model=True)
        self._call = self._invocation.calls.index.identify(call, self._invocation.call.turn)
        return self._call

    def on_event(self, event: StepEvent) -> None:
        invocation = self._invocation
        contract = self._call.contract
        if event.status is StepStatus.STARTED:
            self._started = event
            if self._is_by_name:
                invocation.steps.own = event
        if (record := note_event(invocation, event, contract)) is not None:
            self.has_failed = not record.succeeded
            errors = invocation.calls.index.returned_errors
            if errors is not None and event.status is not StepStatus.SUCCEEDED:
                errors.note_failure(self._call, self._started, event)
            elif errors is not None and (errors.unsettled or errors.rechecked or errors.above):
                errors.note_write(self._started, event.written or self._started.written)
            if record.took_effect is None and contract.call.idempotency is Idempotency.NEITHER:
                self.has_failed = self.has_failed and not record._is_error_text  # the body has read it, and decides

    def invoke(self, key: str) -> Any:
        try:
            value = self.bound.invoke(key)
        except Exception as error:
            self._check_control(error)
            raise
        return self._check_value(value)

    async def invoke_async(self, key: str) -> Any:
        try:
            body = self.bound.invoke(key)
            is_blocking = self._is_by_name and _is_blocking(self._invocation.function)
            value = await (self._outlive_caller(body) if is_blocking else body)
        except Exception as error:
            self._check_control(error)
            raise
        return self._check_value(value)

    async def _outlive_caller(self, body: Coroutine[Any, Any, Any]) -> Any:
        """Await a synchronous tool. Its thread cannot be cancelled, so its result is recorded even if the caller is."""
        task = _ThreadTask(body)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if task.done():
                self._record_late(task)
            else:
                task.detach(self._call.contract.call.lease_ms / 1000)
                task.add_done_callback(self._record_late)
            raise

    def _record_late(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            error = task.exception()
            self._handle.record_late(self._started, self._call, None if error else task.result(), error)

    def _check_value(self, value: Any) -> Any:
        """Record a value that reports an error like an exception. The caller still gets the value."""
        error: Exception | None = None
        wrapper = self.bound.tool.wrapper
        has_paused = self._invocation.call.has_paused
        is_models_tool = wrapper is not None and wrapper is self._invocation.tool.wrapper
        has_paused_run = is_models_tool and has_paused is not None and has_paused()
        if has_paused_run:
            error = error_for_control(Verdict.CONTROL, self._rules, self._handle)
        elif not self._is_by_name and self._call.own_key is None:  # a request's response has its own rules
            error = error_in_result(value, self._call.contract, self._rules)
        is_error_object = error is None and isinstance(value, Mapping) and reported_error(value, Source.AGENT_RESULT)
        if is_error_object:
            error = ToolError(value)
        if error is not None:
            self._reported.append(value)
            raise error
        return value

    def _check_control(self, error: Exception) -> None:
        if isinstance(error, NotRun | Interrupted | Refused | ErrorText):
            return
        if isinstance(error, NotApproved) and self._invocation.pending is not None:
            self._control = error
            raise error_for_control(Verdict.CONTROL, self._rules, self._handle) from None
        contract = self._call.contract
        is_declared = is_one_of(error, _ERROR_RESULTS) and find_refusal(str(error), contract, self._rules)
        if is_declared or (contract.probe is None and self._invocation.adapter.is_refusal(error)):
            self._control = error
            raise Refused(str(error)) from None
        verdict = self._invocation.adapter.judge_error(error)
        if verdict in (Verdict.CONTROL, Verdict.REJECTED):
            self._control = error
            raise error_for_control(verdict, self._rules, self._handle) from None

    def rejected(self, error: AmendsError) -> None:
        self.has_failed = True
        note_not_made(self._invocation, self._call, self._handle, error)

    def finish(self, result: Result, *, has_run: bool) -> Any:
        if not has_run or (isinstance(result, Returned) and result.is_replay):
            note_not_made(self._invocation, self._call, self._handle, None)
        elif self._control is not None:
            raise self._control
        elif self._reported:
            return self._reported[0]
        return unwrap_result(result)


class WrapperObserver(StepObserver):
    """Follows the unclassified step of a wrapper. The calls that the wrapper makes decide on recovery and success."""

    def on_event(self, event: StepEvent) -> None:
        self._started = event if event.status is StepStatus.STARTED else self._started
        self._invocation.calls.journal.note_wrapper(event)


def note_event(invocation: ToolInvocation, event: StepEvent, contract: Contract) -> CallRecord | None:
    """Apply an event of one of a tool call's steps. Return the attempt if the event is its outcome."""
    steps = invocation.steps
    journal = invocation.calls.journal
    if event.status is StepStatus.STARTED:
        steps.running.add(event.attempt)
        if MADE_BY in event.attributes:
            steps.inner.append(event.step_id)
        journal.begin(event, contract, invocation.call.turn)
        return None
    steps.running.discard(event.attempt)
    if (record := journal.end(event)) is not None:
        steps.records.append(record)
        if record._is_error_text and _needs_operator(contract):
            record._is_left = True
        if record.took_effect is None and contract.call.idempotency is Idempotency.NEITHER:
            steps.is_repeatable = False
    return record


def _needs_operator(contract: Contract) -> bool:
    """Return whether only an operator can take back a call with an unknown outcome."""
    is_undone_anyway = contract.undo is not None and contract.undo.idempotency is Idempotency.NATURAL
    return is_unresolvable(contract) and not is_undone_anyway


def _is_blocking(function: Any) -> bool:
    """Return whether a function is known to be synchronous, also below its decorators."""
    layers = [function, inspect.unwrap(function)] if inspect.isfunction(function) or inspect.ismethod(function) else []
    return bool(layers) and not any(inspect.iscoroutinefunction(f) or inspect.isasyncgenfunction(f) for f in layers)


class _ThreadTask(asyncio.Task[Any]):
    """A task that waits for a thread. Once detached, it also outlasts the cancellation that ends `asyncio.run`."""

    _detached: set[_ThreadTask] = set()  # noqa: RUF012 - the event loop holds only weak references

    def detach(self, limit_seconds: float) -> None:
        """Ignore cancellations for a limited time."""
        self._detached.add(self)
        timer = self.get_loop().call_later(limit_seconds, super().cancel)
        self.add_done_callback(self._detached.discard)
        self.add_done_callback(lambda _: timer.cancel())

    def cancel(self, msg: Any | None = None) -> bool:
        # A loop that shuts down cancels from outside any task, and may reach this task before its caller.
        if self in self._detached or asyncio.current_task(self.get_loop()) is None:
            return False
        return super().cancel(msg)
