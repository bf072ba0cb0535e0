"""Makes the tool calls of one run. If the ledger cannot be written, the tool does not run and the run stops."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any, cast
from uuid import uuid4

from amends.common.wording import questions
from amends.integrations._modes import Mode
from amends.integrations.agents.adapter import Adapter, Answer, ToolCall, Verdict
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.ending import INSTEAD, CallRecord
from amends.integrations.agents.errors import Interrupted, NotRun, RolledBack
from amends.integrations.agents.invocation import NO_RESULT, ToolInvocation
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
from amends.integrations.agents.repeats.index import CallIndex
from amends.integrations.agents.subagents.foreign_agents import warn_of_loaded_frameworks
from amends.integrations.agents.toolbox import KnownTool, Route, Toolbox
from amends.producers import RecordedStep, recorder, workflow
from amends.producers.extension import WorkflowHandle, handle_of, mark_as_run
from amends.schemas.attributes.contracts import CALLED_AS
from amends.schemas.contract import ALLOW, Contract, Effect
from amends.schemas.payload.values import to_json_value
from amends.schemas.rules.call_results import complete_labels
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools.arguments.credentials import digest_credentials
from amends.tools.calling.copies import copy_arguments
from amends.tools.definition.durations import duration_ms
from amends.tools.errors import AmendsError, NotApproved, OutsideWorkflow
from amends.tools.runner import NO_OPTIONS, CallOptions, Runner, active_runner, outside_current_step

Invoke = Callable[[dict[str, Any]], Any]

position: ContextVar[tuple[object, ToolInvocation | None] | None] = ContextVar("amends_run", default=None)
"""The run that the code is in, and the tool call within it.

This layer only passes the run on. The layers above read it with `run.context.find_position`.
"""

BRIEF_RESOLVE = "10s"
_NAME_CHARACTERS_MAX = 64  # of a name that a model has made up
_RESULT_CHARACTERS_MAX = 16 * 1024


class _Direct(Adapter):
    """Interprets an alternative's function, which is called without the framework."""

    def __init__(self, framework: Adapter) -> None:
        self._framework = framework

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.CONTROL if self._framework.judge_error(error) is Verdict.CONTROL else Verdict.ERROR


class Calls:
    """The tool calls of an open workflow. `stopped` is the error after which no call is made."""

    def __init__(
        self,
        run: object,
        opened: workflow,
        runner: Runner,
        index: CallIndex,
        adapter: Adapter,
        settings: Settings,
        toolbox: Toolbox,
    ) -> None:
        self.index = index
        self.journal = index.journal
        self._invalid: tuple[str, str | None] = "", None  # the tool and the turn of `note_invalid`
        self._stopped: AmendsError | None = None
        self.must_wait = False  # the user has set how long a call waits for an approval
        self.parent_pauses = False  # the run is a child, and its parent pauses for an approval
        self.on_error_without_step: Callable[[ToolInvocation], None] | None = None  # it may replace that error
        self.runner = runner
        self.handle = handle_of(opened)  # None in off mode
        self.is_enforced = self.handle is not None and self.handle.is_enforced
        self._run = run
        self._workflow = opened
        self._replaced: list[tuple[ToolCall, ToolCall]] = []  # failed calls, each with an alternative that was tried
        self._adapter = adapter
        self._settings = settings
        self._toolbox = toolbox

    @property
    def stopped(self) -> AmendsError | None:
        if self._stopped is None and self.handle is not None:
            # The call that the gate has rejected may not have passed the hook.
            self._stopped = self.handle.gate_rejection() or self.handle.find_takeover()
        return self._stopped

    def stop(self, error: AmendsError) -> None:
        """Refuse all further calls. In observe and off mode, nothing stops an agent."""
        if self._stopped is None and self.is_enforced:
            self._stopped = error

    async def make(self, mode: Mode, call: ToolCall, invoke: Invoke) -> ToolInvocation | Answer:
        """Make a call and try to recover its failure. Return the argument for `build_reply`."""
        call = replace(call, arguments=copy_arguments(call.arguments))  # so that a retry equals the first try
        if (other := self._find_replacement(call, can_await=mode.is_async)) is not None:
            replayed = await self._pass(mode, other, _direct(mode, other), _Direct(self._adapter))
            if other.id != f"{call.id}{INSTEAD}{other.name}":  # it took the place of an earlier, equal call
                replayed.note_skipped(call.name)
            return _repeat_replaced(call, replayed)
        first = await self._pass(mode, call, invoke, self._adapter)
        if (flow := self._recovery(first, can_await=mode.is_async)) is None:
            return first
        answer: ToolInvocation | None = None
        while True:
            try:
                wanted = next(flow) if answer is None else flow.send(answer)
            except StopIteration as end:
                return cast("ToolInvocation | Answer", end.value)
            if isinstance(wanted, Retry):
                await mode.sleep(wanted.delay_ms / 1000)
                answer = await self._pass(mode, call, invoke, self._adapter, is_retry=True)
            elif isinstance(wanted, Resolve):
                await self.settle_errors(mode)
                await self.resolve(mode)
            else:
                self._replaced.append((call, wanted))
                answer = await self._pass(mode, wanted, _direct(mode, wanted), _Direct(self._adapter))

    async def settle_errors(self, mode: Mode) -> None:
        """Find out which returned errors have changed nothing."""
        if self.index.returned_errors is not None and self.index.returned_errors.unsettled:
            await self.index.returned_errors.compare(mode, is_last=True)

    async def resolve(self, mode: Mode, *, is_brief: bool = False) -> None:
        """Wait a limited time for unknown outcomes to be resolved. A brief wait is long enough for one probe."""
        if self.journal.has_unknown():
            workflow = self._workflow
            within = self._settings.resolve_within
            if is_brief:
                within = min(within, BRIEF_RESOLVE, key=duration_ms)
            found = await mode.either(workflow.resolve_calls, workflow.resolve_calls_async, within=within)
            self.journal.resolve({each.step_id: each.took_effect for each in found})
            for call in self.journal.calls():
                if call._is_guess and call.took_effect and call._step_id in self.journal.unreported_steps():
                    call.succeeded = True
                    workflow.keep(call._step_id)

    def note_invalid(self, name: str, turn: str | None) -> None:
        """Note a call with invalid arguments. It matters unless a later response attempts an effect.

        A tool that does not exist may have been meant to read, so any call in a later response makes up for it.
        """
        if self._toolbox.is_essential(name):
            self._set_invalid(name, turn)
            self.journal.not_run[name] = CallRecord(name, False, False, "it had invalid arguments", _turn=turn)
        elif self._toolbox.is_missing(name) and not self.invalid_tool:
            self._set_invalid(name[:_NAME_CHARACTERS_MAX], turn)

    def _set_invalid(self, name: str, turn: str | None) -> None:
        self._invalid = name, turn
        save_notes(self.handle, lambda: [Note(invalid_call=(name, turn))])

    def load_invalid(self, notes: list[Note], *, is_new_message: bool) -> None:
        """Take over the invalid call of an earlier run. A new message's responses may be numbered from 0 again."""
        name, turn = next((each.invalid_call for each in reversed(notes) if each.invalid_call), self._invalid)
        self._invalid = name, None if is_new_message else turn

    @property
    def invalid_tool(self) -> str:
        """The tool of the last attempt at an effect if that had invalid arguments, or else ""."""
        return self._invalid[0]

    def credit(self, call: CallRecord, call_id: str, turn: str | None) -> None:
        """Record a sub-agent's successful call as a step without an effect. The caller must be in the run. Blocks."""
        tool = call.tool
        name = f"{tool}.by_sub_agent"  # under the tool's own name, it could pass for a call of an undo's `agent_tool`
        contract = Contract(name, Effect.NONE, duplicates=ALLOW, attributes={CALLED_AS: tool})
        step = recorder.step(name, {}, contract=contract, tool_call_id=call_id, reuse=True)
        try:
            with outside_current_step(), mark_as_run(step):
                step.succeed()
        except AmendsError as error:
            self.stop(error)
        else:
            record = self.journal.add(CallRecord(tool, True, True, _effect=Effect.NONE, _step_id=call_id, _turn=turn))
            record._payloads = call._payloads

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

    async def _pass(
        self, mode: Mode, call: ToolCall, invoke: Invoke, adapter: Adapter, *, is_retry: bool = False
    ) -> ToolInvocation:
        tool, route, passing = self._begin(call, adapter)

        async def framework(_: Mode, arguments: dict[str, Any]) -> Any:
            try:
                result = invoke(copy_arguments(arguments))  # here, because `mode` would convert a StopIteration
                result = await result if mode.is_async else result
            except Exception as error:
                passing.raised(error)
            else:
                passing.returned(result)
            return passing.output() if route is Route.BY_NAME else None

        async def wrapper(_: Mode, recorded: dict[str, Any]) -> Any:
            with outside_current_step():
                await framework(mode, {**call.arguments, **recorded})
            stopped = self.stopped
            if isinstance(stopped, NotApproved) and not stopped.rejected:  # it interrupts the wrapper
                raise error_for_control(Verdict.CONTROL, tool.entry.tool.rules, self.handle)
            return passing.output()

        runner = self.runner if self.handle is None else self.handle.runner(passing)
        tokens = active_runner.set(runner), position.set((self._run, passing))
        try:
            if route is Route.BY_NAME:
                bound = tool.entry.bind(
                    call.arguments,
                    mode.bind(framework),
                    _options(call),
                    asynchronous=mode.is_async,
                    supplied=passing.supplied,
                )
                passing.value = await mode.either(runner.call, runner.call_async, bound)
            elif route is Route.WRAPPING:
                options = self._options_of_wrapper(tool, call, is_retry)
                bound = tool.entry.bind(
                    _recordable(tool, call), mode.bind(wrapper), options, asynchronous=mode.is_async
                )
                passing.value = await mode.either(runner.call, runner.call_async, bound)
            elif route is not Route.BLOCKED:
                if self.handle is not None and _needs_gate(tool):
                    waiting = self.handle.gate_flow()
                    if waiting is not None:
                        await mode.either(self.handle.run, self.handle.run_async, waiting)
                await framework(mode, dict(call.arguments))
            if (step := self._step_afterwards(tool, route, passing)) is not None:
                await mode.enter(step)
                step.succeed()
                await mode.exit(step)
        except Exception as error:
            self._escaped(passing, error)
        except BaseException:
            passing.give_up()
            raise
        finally:
            active_runner.reset(tokens[0])
            position.reset(tokens[1])
            passing.note_end()
            if self.is_enforced:
                client_hook.tool_ended(passing)
                self.index.note_pass(tool, passing.compared, has_steps=bool(passing.records))
        if self.index.returned_errors is not None and self.index.returned_errors.unsettled:
            await self.index.returned_errors.compare(mode)
        return self._end(tool, route, passing)

    def _begin(self, call: ToolCall, adapter: Adapter) -> tuple[KnownTool, Route, ToolInvocation]:
        if self.stopped is not None:
            raise self.stopped
        try:
            tool = self._toolbox.find(call)
        except AmendsError as error:
            self.stop(error)
            raise
        # Only a later response can make up for an invalid call, because the model has read the error by then.
        invalid_tool, invalid_turn = self._invalid
        is_later = invalid_tool and (call.turn is None or call.turn != invalid_turn)
        if is_later:
            was_missing = not self._toolbox.is_essential(self.invalid_tool)
            makes_up_for_it = was_missing or tool.may_have_effects() or self._toolbox.is_alternative(tool)
            if makes_up_for_it:
                self._set_invalid("", None)
        not_run = self.journal.not_run.get(call.name)
        is_new_try = not_run is not None and (call.turn is None or call.turn != not_run._turn)
        if is_new_try:
            self.journal.not_run.pop(call.name, None)
        for name, failure in list(self.journal.not_run.items()):
            if not failure.error and call.name in self._toolbox.alternatives().get(name, ()):
                del self.journal.not_run[name]
        route = tool.route
        if tool.is_blocked and self.is_enforced:
            route = Route.BLOCKED
        elif route is Route.BLOCKED:  # the other modes block nothing
            route = Route.BY_NAME
        passing = ToolInvocation(call, adapter, self.index, self.stop, self.handle, tool, self._toolbox)
        passing.is_chat = self._settings.is_chat and not self._settings.keep_open  # or else a reply is no new task
        passing.may_wait = self.must_wait or not (call.can_pause or self.parent_pauses)
        if self.is_enforced:
            client_hook.tool_began(passing)
        return tool, route, passing

    def _options_of_wrapper(self, tool: KnownTool, call: ToolCall, is_retry: bool) -> CallOptions:
        """Return the id of a wrapper's own step, which leaves the model's id to the first call that it makes."""
        recorded = tool.entry.bind(_recordable(tool, call), dict, asynchronous=True).arguments
        digest = call_digest(canonical_call(tool.entry.tool.name, digest_credentials(call.name, recorded)))[:16]
        return CallOptions(call_id=self.journal.id_of_wrapper(call.id or uuid4().hex, digest, is_retry=is_retry))

    def _step_afterwards(self, tool: KnownTool, route: Route, passing: ToolInvocation) -> RecordedStep | None:
        """Return the step by which a required tool or an alternative counts as completed, if it has no other."""
        has_step = route is Route.BY_NAME and not passing.is_withdrawn
        counts = tool.is_required or (route is Route.UNRECORDED and self._toolbox.is_alternative(tool))
        needs_step = counts and not has_step and route is not Route.BLOCKED
        if not needs_step or self.stopped is not None:
            return None
        has_completed = passing.verdict is Verdict.OK and passing.refusal is None and passing.pending is None
        if not has_completed:
            return None
        name = tool.entry.tool.name
        records = passing.records
        names = {name, *(each.name for each in tool.tools)}
        for each in records:
            has_failed = not each.succeeded and not each._is_request  # a tool may handle the error of a request
            if each.tool in names or has_failed:
                return None
        step_id = passing.call.id or uuid4().hex
        turn = passing.call.turn
        self.journal.add(CallRecord(name, True, False, _effect=Effect.NONE, _step_id=step_id, _turn=turn))
        contract = Contract(name, Effect.NONE, duplicates=ALLOW)
        # If it made other calls, the first of them has the model's id.
        own_id = f"{passing.call.id}#done" if passing.call.id and records else passing.call.id or None
        return mark_as_run(recorder.step(name, {}, contract=contract, tool_call_id=own_id, reuse=True))

    def _escaped(self, passing: ToolInvocation, error: Exception) -> None:
        """Handle an exception from recording. If it only stands for the framework's own outcome, drop it."""
        awaits_operator = isinstance(error, NotApproved) and passing.pending is not None
        if isinstance(error, NotRun | Interrupted) or awaits_operator:
            return
        is_refusal = passing.refusal is not None and isinstance(error, AmendsError)
        if passing.verdict is not Verdict.OK or is_refusal:
            return
        if isinstance(error, AmendsError):
            self.stop(error)
        elif isinstance(error, TimeoutError):  # a sandbox's fault, which strikes around the framework and not in it
            passing.result = NO_RESULT
            passing.raised(error)
        else:
            raise error

    def _end(self, tool: KnownTool, route: Route, passing: ToolInvocation) -> ToolInvocation:
        may_hide_agent = tool.entry.effect is Effect.NONE and not passing.children
        if self.handle is not None and may_hide_agent:
            warn_of_loaded_frameworks(self._adapter.name)
        if isinstance(passing.error, OutsideWorkflow):
            self.stop(passing.error)
        if passing.pending is not None and isinstance(self.stopped, NotApproved | None):
            raise passing.pending
        if self.stopped is not None:
            raise self.stopped
        if route is Route.BLOCKED:
            passing.is_blocked = True
        if passing.verdict is Verdict.INVALID:
            self.note_invalid(passing.call.name, passing.call.turn)
        has_no_step = not passing.records and passing.refusal is None
        if passing.verdict is Verdict.ERROR and has_no_step and self.on_error_without_step is not None:
            self.on_error_without_step(passing)
        passing.finish()
        handled = passing.handle_errors()
        if handled and self.handle is not None:
            self.handle.handle_errors(handled)
        has_recorded_success = passing.records and passing.verdict is Verdict.OK and passing.refusal is None
        if self.is_enforced and has_recorded_success:
            value = passing.output() if route is Route.DECORATED else passing.value
            self.index.note_success(tool, passing.compared, value, passing.records)
            if passing.made_steps and self.handle is not None:
                save_notes(self.handle, partial(_note_result, self.handle, tool, passing))
        return passing


def _note_result(handle: WorkflowHandle, tool: KnownTool, passing: ToolInvocation) -> list[Note]:
    """Return the note from which a chat's Retry answers a tool whose code has made the steps, and label them."""
    shapes = [each.shape for each in (tool.entry.tool, *tool.tools)]
    has_secrets = any(each.involves_secrets for each in shapes)
    if not all(each.succeeded for each in passing.records):
        return []
    payload = "" if has_secrets else handle.encode_result(to_json_value(passing.output()))
    if not 0 < len(payload) <= _RESULT_CHARACTERS_MAX:
        return [Note(tool_returned=passing.made_steps)]
    complete_labels(passing.journal.starts, passing.made_steps, payload)
    return [Note(tool_result=(passing.made_steps, payload))]


def _needs_gate(tool: KnownTool) -> bool:
    """Return whether a tool may have effects but is not recorded, so that no step of its own waits for the gate."""
    return tool.route is Route.UNRECORDED and tool.entry.effect is not Effect.NONE


def _recordable(tool: KnownTool, call: ToolCall) -> Mapping[str, Any]:
    """Return the arguments of a wrapper's own step. Any of them may be a secret of a tool that it calls."""
    return {} if any(each.shape.secrets for each in tool.tools) else call.arguments


def _options(call: ToolCall) -> CallOptions:
    return CallOptions(tool_call_id=call.id) if call.id else NO_OPTIONS


def build_reply(last: ToolInvocation | Answer) -> Any:
    """Return or raise what the adapter gets."""
    if isinstance(last, Answer):
        return last
    if last.is_blocked:
        return Answer(note=questions.BLOCKED.format(tool=last.call.name), is_error=True)
    is_unanswered = last.result is NO_RESULT and last.error is None
    advice = questions.CONFIRM_FIRST if last.skipped and last.is_chat else ""
    if last.has_replayed:
        advice = questions.FOR_EARLIER_REQUEST
    lacks_result = is_unanswered or last.verdict in (Verdict.ERROR, Verdict.REJECTED)
    # A tool's `except Exception` may tell the model to try again, and that try would count as insisting.
    hides_question = bool(last.questioned) and last.verdict is Verdict.OK
    if hides_question and last.made_steps:
        return Answer(last.output(), questions.PARTLY_RUN.format(last.call.name))
    if last.refusal is not None and (lacks_result or hides_question):
        answer = answer_to_refusal(last.call.name, last.refusal)
        return replace(answer, note=answer.note + advice) if answer.is_error else Answer(answer.text + advice)
    if isinstance(last.error, RolledBack) and last.error.workflow_id in last.sub_agents:
        # Without amends the sub-agent would have returned, so its rollback must not end the parent's run.
        return Answer(note=questions.SUB_AGENT_FAILED.format(last.call.name, last.error.message), is_error=True)
    if last.error is not None:
        raise last.error
    # A tool that has also made new calls keeps its own result.
    has_only_repeats = last.skipped and last.skipped >= len(last.records)
    if has_only_repeats and last.verdict is Verdict.OK:
        note = questions.REPLAYED.format(last.call.name)
        if last.doubt:
            note += f"; {last.doubt}"
        return Answer(last.value if is_unanswered else last.output(), f"{note}.{advice}{questions.EARLIER_RESULT}")
    return Answer(last.value) if is_unanswered else last.result


def _repeat_replaced(call: ToolCall, other: ToolInvocation) -> Answer:
    if other.verdict is Verdict.OK and other.refusal is None:
        return answer_of_alternative(f"{call.name} failed earlier", other)
    return Answer(note=questions.REPLACED.format(tool=call.name, other=other.call.name), is_error=True)


def _direct(mode: Mode, call: ToolCall) -> Invoke:
    function = call.function
    assert function is not None

    async def invoke(arguments: dict[str, Any]) -> Any:
        if inspect.iscoroutinefunction(function):
            return await function(**arguments)
        value = await asyncio.to_thread(lambda: function(**arguments))
        return await value if inspect.isawaitable(value) else value

    return invoke if mode.is_async else lambda arguments: function(**arguments)
