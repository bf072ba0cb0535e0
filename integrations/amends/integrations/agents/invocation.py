"""One pass of a model's tool call through the framework, and the steps that it records.

While the framework runs the tool, the invocation intercepts the active runner's calls. It gives each step the model's
tool-call id and reports it to the run's journal. A declared tool therefore records itself exactly once, however deep it
lies.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from amends.integrations.agents.adapter import Adapter, ToolCall, Verdict
from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.errors import NotRun, Refused, ToolError
from amends.integrations.agents.journal import Journal, declared_effect
from amends.producers.extension import WorkflowHandle, unwrap_result
from amends.producers.extension.model import Call, CallInterceptor, Result
from amends.schemas.contract import RESULT, Idempotency
from amends.schemas.facts import StepEvent, StepStatus
from amends.tools.arguments.error_results import Source, reported_error
from amends.tools.errors import (
    AlreadyDone,
    AlreadyRunning,
    AmendsError,
    GateRejected,
    NotApproved,
    OutcomeUnknown,
    Rejected,
)
from amends.tools.runner import NO_OPTIONS, BoundCall, CallOptions

_NOT_RUN_IN_BODY = (Verdict.CONTROL, Verdict.REJECTED)
NO_RESULT: Any = object()


class Invocation(CallInterceptor):
    """What happened during one pass of a tool call.

    Attributes:
        result: What the framework returned, or NO_RESULT.
        error: What the framework raised.
        value: The tool's own value, which is the recorded one if the framework was not invoked.
        verdict: The meaning of the result or error.
        records: The attempts that were made.
        refusal: Why amends did not make a call, if the run can continue.
        is_repeatable: Whether every attempt with an unknown outcome can safely be sent again.
        has_delegated: Whether a declared tool or a protected agent was called.
        running: The attempts that have started and not ended.
    """

    def __init__(
        self,
        call: ToolCall,
        adapter: Adapter,
        journal: Journal,
        stop: Callable[[AmendsError], None],
        handle: WorkflowHandle | None,
    ) -> None:
        self.call, self.adapter, self.journal, self._handle = call, adapter, journal, handle
        self.result: Any = NO_RESULT
        self.error: Exception | None = None
        self.value: Any = None
        self.verdict = Verdict.OK
        self.records: list[CallRecord] = []
        self.refusal: AmendsError | None = None
        self.is_repeatable = True
        self.has_delegated = False
        self.is_blocked = False
        self.running: set[str] = set()
        self.children = 0
        self.stop = stop
        self._steps: list[_Step] = []

    # --- the framework's side ---------------------------------------------------------------------------------------

    def returned(self, result: Any) -> None:
        """Note the framework's result."""
        self.result, self.error, self.verdict = result, None, self.adapter.judge_result(result)
        if self.verdict is not Verdict.OK:
            return
        is_recorded = self.running or self.records
        if reported_error(result) is not None or (
            is_recorded and reported_error(self.adapter.output(result), Source.AGENT_RESULT)
        ):
            self.verdict = Verdict.ERROR

    def raised(self, error: Exception) -> None:
        """Note the framework's exception."""
        self.error, self.verdict = error, self.adapter.judge_error(error)

    def output(self) -> Any:
        """Return the value to record for the framework's result, or raise the exception to record."""
        if self.verdict is not Verdict.OK and self.verdict is not Verdict.ERROR:
            raise NotRun(self.verdict.value)
        if self.error is not None:
            raise self.error
        value = self.adapter.output(self.result)
        if self.verdict is Verdict.ERROR:
            raise value if isinstance(value, Exception) else ToolError(value)
        return value

    def give_up(self) -> None:
        """Note that nobody waits for the steps that are still running, as after a framework's timeout."""
        for attempt in tuple(self.running):
            self.journal.give_up(attempt)

    def handle_errors(self) -> list[str]:
        """Excuse the failed requests of a tool that has returned a result all the same, and return their steps."""
        if self.verdict is not Verdict.OK or self.result is NO_RESULT:
            return []
        failed = [each for each in self.records if each._is_request and not each.succeeded]
        for record in failed:
            record._is_handled = True
        return [record._step_id for record in failed]

    def finish(self) -> None:
        """Count the call as failed if the model gets an error for it although all its steps succeeded."""
        if self.verdict is not Verdict.ERROR:
            return
        self.give_up()
        if self.refusal is None and all(each.succeeded for each in self.records):
            for record in self.records:
                record.succeeded, record.error = False, "the tool reported an error after this step"

    # --- the ledger's side ------------------------------------------------------------------------------------------

    def observe(self, bound: BoundCall) -> _Observer:
        """Give a step its id. A tool's body may make several calls, and may retry one that failed."""
        self.has_delegated = True
        step, options = _Step(bound), bound.options
        number = len(self._steps)
        equal = next((each for each in reversed(self._steps) if each.is_equal(bound)), None) if number else None
        self._steps.append(step)
        if self.call.id and options.call_id is None and options.tool_call_id is None:
            if equal is not None and equal.has_failed:
                options = replace(options, call_id=equal.options.call_id, tool_call_id=equal.options.tool_call_id)
            elif equal is not None:  # the body asks for a second effect
                options = replace(options, call_id=f"{self.call.id}#{number}")
            else:
                own = f"{self.call.id}#{number}" if number else self.call.id
                options = CallOptions(tool_call_id=own) if options is NO_OPTIONS else replace(options, tool_call_id=own)
            step.options, bound = options, replace(bound, options=options)
        assert self._handle is not None  # in off mode, nothing is intercepted
        return _Observer(bound, step, self, self._handle)

    def not_made(self, call: Call, handle: WorkflowHandle, error: AmendsError | None) -> None:
        """Note a call that amends rejected with `error`, or answered from the record."""
        if isinstance(error, AlreadyRunning) and error.step in self.journal.inherited:
            error = OutcomeUnknown(error.message, step=error.step)  # its process has probably died
        if isinstance(error, GateRejected):
            self.stop(error)
            return
        if isinstance(error, Rejected | AlreadyRunning | OutcomeUnknown) or (
            isinstance(error, NotApproved) and error.rejected
        ):
            self.refusal = error
        elif error is not None:
            self.stop(error)
            return
        if isinstance(error, AlreadyRunning | NotApproved):
            return
        digest = handle.digest(call)
        is_done = error is None or is_already_done(error)
        took_effect = None if isinstance(error, OutcomeUnknown) else is_done
        step_id = "" if took_effect is False else getattr(error, "step", "") or self.journal.find_step(digest)
        why = "" if error is None or is_done else error.message
        effect = declared_effect(call.contract)
        record = CallRecord(call.contract.tool_name, is_done, took_effect, why, effect, digest, step_id)
        record._turn, record._call_id = self.call.turn, self.call.id or ""
        record._is_request = call.own_key is not None and not handle.config.is_upgrading
        self.records.append(self.journal.add(record))


def is_already_done(error: AmendsError) -> bool:
    """Return whether a call was rejected because an equal one has succeeded."""
    return isinstance(error, AlreadyDone) or (isinstance(error, Rejected) and error.which == "result not kept")


class _Step:
    """A call of a declared tool within an invocation."""

    __slots__ = ("arguments", "has_failed", "options", "tool")

    def __init__(self, bound: BoundCall) -> None:
        self.tool, self.arguments, self.options = bound.tool, bound.arguments, bound.options
        self.has_failed = False

    def is_equal(self, bound: BoundCall) -> bool:
        return self.tool is bound.tool and self.arguments == bound.arguments


class _Observer:
    """The `CallObserver` of a step. It reports to the journal, and records a framework's control flow as "not run"."""

    __slots__ = ("_call", "_control", "_handle", "_invocation", "_reported", "_step", "bound")

    def __init__(self, bound: BoundCall, step: _Step, invocation: Invocation, handle: WorkflowHandle) -> None:
        self.bound, self._step, self._invocation, self._handle = bound, step, invocation, handle
        self._control: BaseException | None = None
        self._reported: Any = None

    def invalid(self, error: AmendsError) -> None:
        self._invocation.stop(error)

    def prepare(self, call: Call) -> Call:
        if call.tool_call_id and call.contract.captures and call.contract.duplicates == RESULT:
            own = self._invocation.journal.id_of_rewrite(call.tool_call_id, self._handle.digest(call))
            call = call if own is None else replace(call, call_id=own, tool_call_id=None)
        self._call = call
        return call

    def on_event(self, event: StepEvent) -> None:
        invocation, contract = self._invocation, self._call.contract
        if event.status is StepStatus.STARTED:
            invocation.running.add(event.attempt)
            invocation.journal.begin(event, declared_effect(contract), invocation.call.turn)
            return
        invocation.running.discard(event.attempt)
        if (record := invocation.journal.end(event)) is not None:
            invocation.records.append(record)
            self._step.has_failed = not record.succeeded
            if record.took_effect is None and contract.call.idempotency is Idempotency.NEITHER:
                invocation.is_repeatable = False

    def invoke(self, key: str) -> Any:
        try:
            value = self.bound.invoke(key)
        except Exception as error:
            self._check_control(error)
            raise
        return self._check_value(value)

    async def invoke_async(self, key: str) -> Any:
        try:
            value = await self.bound.invoke(key)
        except Exception as error:
            self._check_control(error)
            raise
        return self._check_value(value)

    def _check_value(self, value: Any) -> Any:
        """Record a value that reports an error like an exception. The caller still gets the value."""
        if isinstance(value, Mapping) and reported_error(value, Source.AGENT_RESULT):
            self._reported = value
            raise ToolError(value)
        return value

    def _check_control(self, error: Exception) -> None:
        if (
            not isinstance(error, NotRun)
            and (verdict := self._invocation.adapter.judge_error(error)) in _NOT_RUN_IN_BODY
        ):
            self._control = error
            raise NotRun(verdict.value) from None
        if self._call.contract.probe is None and self._invocation.adapter.is_refusal(error):
            self._control = error
            raise Refused(str(error)) from None

    def rejected(self, error: AmendsError) -> None:
        self._step.has_failed = True
        self._invocation.not_made(self._call, self._handle, error)

    def finish(self, result: Result, *, has_run: bool) -> Any:
        if self._control is not None:
            raise self._control
        if self._reported is not None:
            return self._reported
        if not has_run:
            self._invocation.not_made(self._call, self._handle, None)
        return unwrap_result(result)
