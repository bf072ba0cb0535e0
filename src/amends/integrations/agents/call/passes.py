"""Passes a model's tool call through the framework once, by the route on which its tool is recorded."""

from __future__ import annotations

import asyncio
import logging
import sys
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import uuid4

from amends.integrations._modes import Mode
from amends.integrations.agents.base.adapter import Adapter, ToolCall, Verdict
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.call.failures import give_up, handle_errors, note_failure
from amends.integrations.agents.call.mcp import client_hook
from amends.integrations.agents.call.observer import StepInterceptor
from amends.integrations.agents.call.repeated_calls import answer_failed_repeat
from amends.integrations.agents.call.results import error_for_control, has_failure, note_error, note_result, read_output
from amends.integrations.agents.call.side_effects import describe_turn
from amends.integrations.agents.conversation.note_writer import save_notes
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.errors import Interrupted, NotRun
from amends.integrations.agents.state.context import RunContext, position
from amends.integrations.agents.state.invocation import NO_RESULT, ToolInvocation
from amends.integrations.agents.tools.foreign_agents import warn_of_loaded_frameworks
from amends.integrations.agents.tools.toolbox import Route, declares_effects
from amends.producers import RecordedStep, recorder
from amends.producers.extension import WorkflowHandle, mark_as_run
from amends.schemas.contract import ALLOW, Contract, Effect
from amends.schemas.payload.codec import snapshot
from amends.schemas.payload.values import to_json_value
from amends.schemas.rules.call_results import complete_labels
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools.arguments.credentials import digest_credentials
from amends.tools.calling.copies import copy_arguments
from amends.tools.definition.recording import select_recorded
from amends.tools.errors import AmendsError, NotApproved, OutsideWorkflow
from amends.tools.runner import NO_OPTIONS, CallOptions, active_runner, outside_current_step

logger = logging.getLogger(__name__)


Invoke = Callable[[dict[str, Any]], Any]

_RESULT_CHARACTERS_MAX = 16 * 1024


async def pass_call(
    run: RunContext, mode: Mode, call: ToolCall, invoke: Invoke, adapter: Adapter, *, is_retry: bool = False
) -> ToolInvocation:
    """Record a call and make it with `invoke`, whose results `adapter` interprets."""
    calls = run.calls
    handle = calls.handle
    passing = _begin(run, call, adapter)
    tool = passing.known
    route = passing.route
    supplied: dict[str, Any] = {}
    if passing.tool.shape.supplied and declares_effects(tool.entry.contract):
        supplied = _read_supplied(passing)
    if calls.is_enforced and not sys.modules.keys().isdisjoint(client_hook.CLIENT_MODULES):
        client_hook.tool_began(passing)

    async def framework(_: Mode, arguments: dict[str, Any]) -> Any:
        try:
            result = invoke(copy_arguments(arguments))  # here, because `mode` would convert a StopIteration
            result = await result if mode.is_async else result
        except Exception as error:
            note_error(passing, error)
        else:
            note_result(passing, result)
        return read_output(passing) if route is Route.BY_NAME else None

    async def wrapper(_: Mode, recorded: dict[str, Any]) -> Any:
        with outside_current_step():
            await framework(mode, {**call.arguments, **recorded})
        stopped = calls.stopped
        if isinstance(stopped, NotApproved) and not stopped.rejected:  # it interrupts the wrapper
            raise error_for_control(Verdict.CONTROL, passing.tool.rules, handle)
        return read_output(passing)

    runner = calls.runner if handle is None else handle.runner(StepInterceptor(passing, handle))
    runner_token = active_runner.set(runner)
    position_token = position.set((run, passing))
    try:
        if route is Route.BY_NAME:
            options = CallOptions(tool_call_id=call.id) if call.id else NO_OPTIONS
            bound = tool.entry.bind(
                call.arguments, mode.bind(framework), options, asynchronous=mode.is_async, supplied=supplied
            )
            passing.outcome.value = await mode.either(runner.call, runner.call_async, bound)
        elif route is Route.WRAPPING:
            # Any argument may be a secret of a tool that the wrapper calls.
            arguments = {} if any(each.shape.secrets for each in tool.tools) else call.arguments
            options = _name_wrapper(passing, arguments, is_retry=is_retry)
            bound = tool.entry.bind(arguments, mode.bind(wrapper), options, asynchronous=mode.is_async)
            passing.outcome.value = await mode.either(runner.call, runner.call_async, bound)
        elif route is not Route.BLOCKED:
            needs_gate = route is Route.UNRECORDED and tool.entry.effect is not Effect.NONE  # it has no step that waits
            if needs_gate and handle is not None and (waiting := handle.gate_flow()) is not None:
                await mode.either(handle.run, handle.run_async, waiting)
            await framework(mode, dict(call.arguments))
        counts = tool.is_required or (route is Route.UNRECORDED and run.toolbox.is_alternative(tool))
        if counts and (step := _step_afterwards(passing)) is not None:
            await mode.enter(step)
            step.succeed()
            await mode.exit(step)
    except Exception as error:
        _escaped(passing, error)
    except BaseException:
        give_up(passing)
        raise
    finally:
        active_runner.reset(runner_token)
        position.reset(position_token)
        passing.tasks_at_end = []
        with suppress(RuntimeError):  # no event loop is running
            passing.tasks_at_end = list(map(weakref.ref, asyncio.all_tasks()))
        if calls.is_enforced:
            if not sys.modules.keys().isdisjoint(client_hook.CLIENT_MODULES):
                client_hook.tool_ended(passing)
            calls.index.note_pass(tool, passing.compared, has_steps=bool(passing.steps.records))
    if calls.index.returned_errors is not None and calls.index.returned_errors.unsettled:
        await calls.index.returned_errors.compare(mode)
    _end(run, passing)
    return passing


def _begin(run: RunContext, call: ToolCall, adapter: Adapter) -> ToolInvocation:
    calls = run.calls
    if calls.stopped is not None:
        raise calls.stopped
    try:
        tool = run.toolbox.find(call)
    except AmendsError as error:
        calls.stop(error)
        raise
    if calls.invalid.tool or calls.journal.not_run:
        calls.invalid.make_up(call, tool)
    route = tool.route
    if tool.is_blocked and calls.is_enforced:
        route = Route.BLOCKED
    elif route is Route.BLOCKED:  # the other modes block nothing
        route = Route.BY_NAME
    may_wait = calls.must_wait or not (call.can_pause or calls.parent_pauses)
    return ToolInvocation(call, call, tool.entry.tool, tool, route, may_wait, adapter, run.toolbox, calls)


def _read_supplied(passing: ToolInvocation) -> dict[str, Any]:
    """Return the arguments that the framework will inject, and add their recorded parts to the `compared` call."""
    call = passing.call
    tool = passing.tool
    shape = tool.shape
    supplied = {}
    for name, is_context in shape.supplied.items():
        if name in call.injected:
            supplied[name] = call.injected[name]
        elif is_context and call.context is not None:
            supplied[name] = call.context
    # The snapshot keeps the values, because a later tool may change the context.
    arguments = {**call.arguments, **snapshot(select_recorded(shape, supplied, tool._input_reads()))}
    passing.compared = replace(call, arguments=arguments)
    lacking = shape.supplied.keys() - shape.injected.keys() - arguments.keys()
    if lacking and tool.wrapper is None:
        logger.warning(
            "%s of %s is marked Recorded, but %s gave amends nothing of it to record. Declare the tool with a "
            "decorator, or calls that differ only in it count as equal.",
            ", ".join(lacking),
            call.name,
            passing.adapter.name,
        )
    return supplied


def _name_wrapper(passing: ToolInvocation, arguments: Mapping[str, Any], *, is_retry: bool) -> CallOptions:
    """Return the id of a wrapper's own step, which leaves the model's id to the first call that it makes."""
    call = passing.call
    recorded = passing.known.entry.bind(arguments, dict, asynchronous=True).arguments
    digest = call_digest(canonical_call(passing.tool.name, digest_credentials(call.name, recorded)))[:16]
    return CallOptions(call_id=passing.calls.journal.id_of_wrapper(call.id or uuid4().hex, digest, is_retry=is_retry))


def _step_afterwards(passing: ToolInvocation) -> RecordedStep | None:
    """Return the step by which a required tool or an alternative counts as completed, if it has no other."""
    has_step = passing.route is Route.BY_NAME and not passing.steps.is_withdrawn
    if has_step or passing.route is Route.BLOCKED or passing.calls.stopped is not None:
        return None
    has_completed = passing.outcome.verdict is Verdict.OK and passing.refusal is None and passing.pending is None
    if not has_completed:
        return None
    call = passing.call
    name = passing.tool.name
    records = passing.steps.records
    names = {name, *(each.name for each in passing.known.tools)}
    for each in records:
        has_failed = not each.succeeded and not each._is_request  # a tool may handle the error of a request
        if each.tool in names or has_failed:
            return None
    step_id = call.id or uuid4().hex
    passing.calls.journal.add(CallRecord(name, True, False, _effect=Effect.NONE, _step_id=step_id, _turn=call.turn))
    contract = Contract(name, Effect.NONE, duplicates=ALLOW)
    # If it made other calls, the first of them has the model's id.
    own_id = f"{call.id}#done" if call.id and records else call.id or None
    return mark_as_run(recorder.step(name, {}, contract=contract, tool_call_id=own_id, reuse=True))


def _escaped(passing: ToolInvocation, error: Exception) -> None:
    """Handle an exception from recording. If it only stands for the framework's own outcome, drop it."""
    awaits_operator = isinstance(error, NotApproved) and passing.pending is not None
    if isinstance(error, NotRun | Interrupted) or awaits_operator:
        return
    is_refusal = passing.refusal is not None and isinstance(error, AmendsError)
    if passing.outcome.verdict is not Verdict.OK or is_refusal:
        return
    if isinstance(error, AmendsError):
        passing.calls.stop(error)
    elif isinstance(error, TimeoutError):  # a sandbox's fault, which strikes around the framework and not in it
        passing.outcome.result = NO_RESULT
        note_error(passing, error)
    else:
        raise error


def _end(run: RunContext, passing: ToolInvocation) -> None:
    """Raise what stops the call or the run, or else record the call's outcome."""
    calls = run.calls
    handle = calls.handle
    outcome = passing.outcome
    records = passing.steps.records
    may_hide_agent = passing.known.entry.effect is Effect.NONE and not passing.children
    if handle is not None and may_hide_agent:
        warn_of_loaded_frameworks(run.adapter.name)
    if isinstance(outcome.error, OutsideWorkflow):
        calls.stop(outcome.error)
    stopped = calls.stopped
    if passing.pending is not None and isinstance(stopped, NotApproved | None):
        raise passing.pending
    if stopped is not None:
        raise stopped
    if has_failure(passing):
        _note_failures(run, passing)
    if outcome.verdict is not Verdict.OK or passing.refusal is not None:
        return
    if calls.journal.all_not_run:
        calls.journal.all_not_run.pop(passing.name_call(), None)
    if handle is not None and calls.is_enforced and records:
        value = read_output(passing) if passing.route is Route.DECORATED else outcome.value
        calls.index.note_success(passing.known, passing.compared, value, records)
        if passing.steps.inner:
            save_notes(handle, partial(_note_inner_steps, handle, passing))


def _note_failures(run: RunContext, passing: ToolInvocation) -> None:
    calls = run.calls
    outcome = passing.outcome
    records = passing.steps.records
    if outcome.verdict is Verdict.INVALID:
        calls.invalid.add(passing.call.name, passing.call.turn)
    may_be_failed_repeat = outcome.verdict is Verdict.ERROR and not records and passing.refusal is None
    if may_be_failed_repeat and run.root.settings.is_chat and calls.is_enforced and run.earlier is not None:
        answer_failed_repeat(describe_turn(run.root), passing)  # it may replace the error
    if outcome.verdict is Verdict.ERROR:
        note_failure(passing)
    handled = handle_errors(records, outcome)
    if handled and calls.handle is not None:
        calls.handle.handle_errors(handled)


def _note_inner_steps(handle: WorkflowHandle, passing: ToolInvocation) -> list[Note]:
    """Return the note from which a chat's Retry answers a tool whose code has made the steps, and label them."""
    inner = passing.steps.inner
    if not all(each.succeeded for each in passing.steps.records):
        return []
    has_secrets = any(each.shape.involves_secrets for each in (passing.tool, *passing.known.tools))
    payload = "" if has_secrets else handle.encode_result(to_json_value(read_output(passing)))
    if not 0 < len(payload) <= _RESULT_CHARACTERS_MAX:
        return [Note(tool_returned=inner)]
    complete_labels(passing.calls.journal.starts, inner, payload)
    return [Note(tool_result=(inner, payload))]
