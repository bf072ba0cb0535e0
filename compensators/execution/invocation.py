"""Invoke one handler, in the event loop or in a pool process, and convert any exception into a result."""

from __future__ import annotations

import asyncio
import dataclasses
import inspect
import logging
import traceback
from collections.abc import Awaitable
from datetime import UTC, datetime
from typing import Any, cast

from msgspec.structs import replace

from amends.compensators.clock import lease_clock_ms
from amends.compensators.core.compare_and_restore import compare_with_images
from amends.compensators.core.effects import Inconclusive, ProbeAnswer, Refused, Succeeded, Uncertain
from amends.compensators.core.handler_results import (
    Answer,
    accepted_failure,
    call_answer,
    call_error,
    check_capture_result,
    exception_to_failure,
    lease_over,
    not_begun,
    not_deployed,
    probe_answer,
    uncertain,
    undo_answer,
    undo_error,
    verify_answer,
    with_delay,
    with_outage,
)
from amends.compensators.declarative.responses import Exchange
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.request_handler import lending_connection, run_request_handler
from amends.schemas.contract import Contract
from amends.schemas.facts import Failure, Origin
from amends.schemas.payload.codec import decode_payload
from amends.schemas.serialization.codec import UnreadableRecord, decode_as
from amends.tools.answers import Accepted, NotUndone, Present, Unknown
from amends.tools.arguments.call_conditions import find_origin, find_probed_origin
from amends.tools.arguments.credentials import hide_in_result, list_texts
from amends.tools.arguments.expressions import Resolved, is_accepted, resolve
from amends.tools.arguments.generated_ids import find_generated_id
from amends.tools.arguments.record_names import name_output
from amends.tools.arguments.refusals import REFUSAL, is_refused
from amends.tools.arguments.secrets import has_secret
from amends.tools.definition.handlers import Role
from amends.tools.definition.retry_after import error_delay_ms
from amends.tools.errors import NoHandler
from amends.tools.http_errors import is_unavailable
from amends.tools.registry import HandlerRegistry
from amends.tools.runner import DryCheckPassed, running
from amends.tools.step import handled_step

log = logging.getLogger(__name__)

FRAMES_MAX = 12


def is_asynchronous(tools: HandlerRegistry, role: Role, name: str) -> bool:
    """Return whether the handler is a coroutine function. Raises NoHandler."""
    if role is Role.FORWARD:
        tool = tools.forward(name)
        if tool is None:
            raise NoHandler(f"No loaded module declares the tool {name!r}.")
        return tool.asynchronous
    return tools.handler(role, name).asynchronous


def invoke(tools: HandlerRegistry, asked: Invocation) -> Answer:
    """Run a synchronous handler and classify its outcome. Never raises."""
    if lease_clock_ms() >= asked.begin_by_ms:
        return not_begun(asked.role, "its start deadline passed before it could begin")
    outer = handled_step.set(asked.step)
    exchanges: list[Exchange] = []
    try:
        with running(asked.step_running), lending_connection(asked, exchanges):
            value = _call(tools, asked)
            if inspect.isawaitable(value) and _may_defer(tools, asked):
                value = asyncio.run(_awaited(value))
        return _after_exchanges(_answer_for_value(asked, value), exchanges)
    except BaseException as error:  # even sys.exit in a handler must become a result
        return _after_exchanges(_answer_for_error(tools, asked, error), exchanges)
    finally:
        handled_step.reset(outer)


async def invoke_in_loop(tools: HandlerRegistry, asked: Invocation) -> Answer:
    """Run a coroutine handler and classify its outcome. Never raises, even when it is cancelled."""
    if lease_clock_ms() >= asked.begin_by_ms:
        return not_begun(asked.role, "its start deadline passed before it could begin")
    try:
        with running(asked.step_running):
            value = await _call(tools, asked)
        return _answer_for_value(asked, value)
    except asyncio.CancelledError as cancelled:
        if asked.step_running.said_accepted is not None:
            return _classify_error(tools, asked, cancelled)
        return lease_over(asked.role)
    except BaseException as error:
        return _answer_for_error(tools, asked, error)


def _after_exchanges(answer: Answer, exchanges: list[Exchange]) -> Answer:
    """Add what amends has seen of the requests that it sent for the handler. The last one explains a failure."""
    if not exchanges:
        return answer
    delay_ms = max(each.retry_after_ms for each in exchanges)
    return with_outage(with_delay(answer, delay_ms), exchanges[-1].is_unavailable)


def _may_defer(tools: HandlerRegistry, asked: Invocation) -> bool:
    """Return whether the handler is a plain wrapper around a coroutine function, which may leave the waiting to us."""
    called = tools.forward(asked.name) if asked.role is Role.FORWARD else tools.find(asked.role, asked.name)
    return called is not None and called.shape.calling.may_defer


async def _awaited(value: Awaitable[Any]) -> Any:
    return await value


def _call(tools: HandlerRegistry, asked: Invocation) -> Any:
    if asked.connection is not None:
        return run_request_handler(asked, _contract(asked), asked.connection)
    if asked.role is Role.FORWARD:
        tool = tools.forward(asked.name)
        if tool is None:
            raise NoHandler(f"No loaded module declares the tool {asked.name!r}.")
        return tool.call_again(asked.arguments, asked.key, "" if asked.step is None else asked.step.unset)
    return tools.handler(asked.role, asked.name).call(asked.arguments, key=asked.key, step=asked.step)


def _answer_for_value(asked: Invocation, value: object) -> Answer:
    is_told_to_wait = isinstance(value, NotUndone | Unknown) and value.retry_after is not None
    return with_outage(_classify_value(asked, value), is_told_to_wait)


def _classify_value(asked: Invocation, value: object) -> Answer:
    match asked.role:
        case Role.UNDO:
            evidence = asked.step_running.said_accepted
            return undo_answer(value if evidence is None else Accepted(evidence))
        case Role.VERIFY:
            return verify_answer(value)
        case Role.PROBE:
            is_secret = asked.step is not None and has_secret(asked.step.input)
            recorded = value
            if isinstance(value, Present):
                recorded = dataclasses.replace(value, output=hide_in_result(_contract(asked), value.output))
            answer = probe_answer(recorded, asked.key if asked.step is None else asked.step.key, is_secret=is_secret)
            return _with_arguments(asked, answer, value.output) if isinstance(value, Present) else answer
        case Role.CAPTURE:
            assert asked.step is not None, "a capture needs its step for the comparison"
            if asked.connection is not None and isinstance(value, Unknown):
                return Inconclusive(Failure("amends.NotRead", f"the current value could not be read: {value.evidence}"))
            return check_capture_result(value) or compare_with_images(asked.step, asked.contract, value)
        case Role.FORWARD if (contract := _contract(asked)) is not None and is_refused(contract, value):
            return Refused(Failure("amends.ReturnedError", REFUSAL), retryable=True)
        case Role.FORWARD:
            sent = _with_arguments(asked, call_answer(hide_in_result(_contract(asked), value)), value)
            if isinstance(sent, Succeeded) and (taken := _acceptance(asked, value)) is not None:
                return Uncertain(taken, sent)
            return sent
        case Role.PREFLIGHT:
            raise AssertionError("preflight checks run only in agents")


def _acceptance(asked: Invocation, value: object) -> Failure | None:
    """Return the failure record if the service only accepted the call for later, or None if it completed it."""
    evidence = asked.step_running.said_accepted
    if evidence is not None:
        return accepted_failure(evidence)
    contract = _contract(asked)
    if contract is not None and asked.step is not None and is_accepted(contract, asked.step.input, value):
        return accepted_failure("")
    return None


def _contract(asked: Invocation) -> Contract | None:
    try:
        return None if asked.contract is None else decode_as(Contract, asked.contract)
    except UnreadableRecord:
        return None


def _with_arguments(asked: Invocation, answer: Answer, output: object) -> Answer:
    """Add what the new output determines: the effect's origin, and the undo's arguments or why they are missing."""
    contract = _contract(asked)
    step = asked.step
    if not isinstance(answer, Succeeded | ProbeAnswer) or contract is None or step is None:
        return answer
    if answer.origin is Origin.OWN:
        find = find_probed_origin if isinstance(answer, ProbeAnswer) else find_origin
        answer = replace(answer, origin=find(contract, step.input, step.captured, output))
    ids = {**step.external_resource_ids, **answer.external_resource_ids}
    found = resolve(contract, input=step.input, output=output, captured=step.captured, external_resource_ids=ids)
    if isinstance(found, Resolved):
        generated_id = find_generated_id(contract, found.arguments, step.input, output, ids)
        names = name_output(contract, found.arguments, output, list_texts([step.input, output]))
        ids = {**names, **answer.external_resource_ids}
        return replace(answer, undo_arguments=found.data, generated_id=generated_id, external_resource_ids=ids)
    return answer if contract.undo is None else replace(answer, evidence=f"{answer.evidence} ({found.reason})".strip())


def _answer_for_error(tools: HandlerRegistry, asked: Invocation, error: BaseException) -> Answer:
    if isinstance(error, DryCheckPassed):
        return Succeeded()
    if isinstance(error, NoHandler):
        return not_deployed(asked.role, exception_to_failure(error))
    delay_ms = error_delay_ms(error, datetime.now(UTC))
    answer = with_delay(_classify_error(tools, asked, error), delay_ms)
    if isinstance(answer, Uncertain):
        # Log only the frames. The message may contain a secret, and is in the event, redacted and truncated.
        frames = "".join(traceback.format_tb(error.__traceback__, -FRAMES_MAX))
        log.warning("the %s of %s raised the undeclared exception %s:\n%s", asked.role, asked.name, type(error), frames)
    return with_outage(answer, is_unavailable(error, delay_ms))


def _classify_error(tools: HandlerRegistry, asked: Invocation, error: BaseException) -> Answer:
    evidence = asked.step_running.said_accepted
    # the service has the request, whatever failed later
    if evidence is not None and asked.role in (Role.UNDO, Role.FORWARD):
        return Uncertain(accepted_failure(evidence))
    if asked.role is Role.UNDO and asked.connection is None:
        return undo_error(tools.handler(Role.UNDO, asked.name), error)
    if asked.role is Role.FORWARD:
        tool = tools.forward(asked.name)
        return call_error(tool is not None and tool.refuses(error), error)
    return uncertain(asked.role, exception_to_failure(error))


def decode_undo_arguments(data: bytes) -> dict[str, Any]:
    """Decode recorded arguments. Raises UnreadablePayload, or ValueError if they are not a JSON object."""
    decoded = decode_payload(data)
    if not isinstance(decoded, dict):
        raise ValueError(f"the undo's arguments are a {type(decoded).__name__}, not an object")  # noqa: TRY004
    return cast("dict[str, Any]", decoded)
