"""Find the check of each tool's undo credentials, and run one in a handler process."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import os
import pkgutil
import re
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any

from amends.compensators.checks.rules import (
    accepts,
    connection_name,
    describe_exception,
    reads_input,
    why_answer_fails,
    why_response_fails,
)
from amends.compensators.checks.schedule import Outcome
from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import Reply
from amends.compensators.declarative.templating import HttpMessage, http_message, resolve_placeholders
from amends.compensators.execution.http_transport import send_http_request
from amends.compensators.execution.transport import build_auth_headers
from amends.compensators.settings import CompensatorSettings
from amends.schemas._record import Record
from amends.schemas.contract import HTTP
from amends.schemas.text import escape_line
from amends.tools.arguments.secrets import redact_secrets, secret_strings
from amends.tools.calling.exemption import exempt
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.ready_made import ready_made_among
from amends.tools.definition.retry_after import error_delay_ms
from amends.tools.definition.tool import Tool
from amends.tools.errors import ContractError, NoHandler
from amends.tools.http_errors import find_http_status
from amends.tools.overrides.checks import UNDO_CREDENTIALS, CheckSpec
from amends.tools.overrides.request_spec import parse_handler_name
from amends.tools.registry import HandlerRegistry

log = logging.getLogger(__name__)

REQUEST_MS = 10_000
REASON_MAX = 300

_SECRET_VARIABLE = re.compile("TOKEN|SECRET|PASSW|KEY|CREDENTIAL|DSN", re.IGNORECASE)
_NEEDS_CALL = Outcome("unchecked", "its check needs a workflow's calls, so only an agent's gate can run it")


class RequestCheck(Record):
    """A check that sends a request. It is equal for all tools that would send the same one."""

    name: str
    connection: Connection
    message: HttpMessage
    options: Mapping[str, Any]

    def __call__(self, _: HandlerRegistry) -> Outcome:
        # The connection's URL is left out, because some services put the token in its path.
        asked = f"{self.message.method} {self.message.target.partition('?')[0]} on the connection {self.name}"
        end_ms = lease_clock_ms() + REQUEST_MS
        try:
            reply = send_http_request(self.connection, self.message, end_ms, end_ms)
        except NoHandler as error:
            return Outcome("failed", f"the connection {self.name} is unusable. {error.message}")
        if not isinstance(reply, Reply):
            return Outcome("unknown", f"{asked} failed: {reply.why}", retry_after_ms=reply.retry_after_ms)
        why = why_response_fails(reply, asked, self.options, {})
        status = int(reply.status)
        if why is None:
            return Outcome("passed")
        if status == 429:
            return Outcome("unknown", f"{why}, a rate limit", is_harmless=True, retry_after_ms=reply.retry_after_ms)
        is_passing_trouble = status >= 500 or status in (408, 425)
        return Outcome("unknown" if is_passing_trouble else "failed", why, retry_after_ms=reply.retry_after_ms)


class FunctionCheck(Record):
    """A check that calls `module:function`, or else the function in the `checks` of the tool `tool_name`."""

    reference: str = ""
    tool_name: str = ""

    def __call__(self, tools: HandlerRegistry) -> Outcome:
        function: Callable[..., object]
        if not self.reference and (tool := tools.tool(self.tool_name)) is not None:
            function = tool.checks[UNDO_CREDENTIALS].function
        else:
            try:
                function = pkgutil.resolve_name(self.reference)
            except (ImportError, AttributeError, ValueError):  # the module may exist only where agents run
                return Outcome("unchecked", f"this compensator cannot import {self.reference or 'its check'}")
        if not accepts(function):
            return _NEEDS_CALL
        with exempt():
            answer = function()
            if inspect.isawaitable(answer):
                answer = asyncio.run(_awaited(answer))
        if isinstance(answer, Outcome):
            return answer
        why = why_answer_fails(answer)
        return Outcome("passed") if why is None else Outcome("failed", why)


Check = RequestCheck | FunctionCheck


async def _awaited(answer: Awaitable[object]) -> object:
    return await answer


def run_check(check: Check, tools: HandlerRegistry) -> Outcome:
    """Run a check in this process. Never raises."""
    try:
        return check(tools)
    except BaseException as error:
        status = find_http_status(error)
        reason = describe_exception(error)
        delay_ms = error_delay_ms(error, datetime.now(UTC))
        is_limited = status == 429 or (status == 403 and delay_ms > 0)
        if status in (401, 403) and not is_limited:
            return Outcome("failed", f"{reason}, with the status {status}")
        return Outcome("unknown", reason, is_limited, delay_ms)


def find_checks(tools: HandlerRegistry, settings: CompensatorSettings) -> Iterator[tuple[Tool, Check | Outcome]]:
    """Yield each tool that has an undo, with its check or, if none can run, its lasting outcome."""
    of_sets = {name: each.undo_check for each in ready_made_among(settings.modules) for name in each.tools}
    first_user: dict[int, str] = {}
    for tool in _list_contracts(tools, settings.modules):
        spec: CheckSpec | None = tool.checks.get(UNDO_CREDENTIALS)
        if tool.contract.undo is None:
            continue
        if spec is None and (reference := of_sets.get(tool.name)):
            yield tool, FunctionCheck(reference)
        elif spec is None or not spec.is_on:
            yield tool, Outcome("unchecked", f"the contract has no {UNDO_CREDENTIALS} check")
        elif isinstance(spec.function, str):
            yield tool, FunctionCheck(spec.function)
        elif spec.function is not None:
            yield tool, FunctionCheck(tool_name=first_user.setdefault(id(spec.function), tool.name))
        else:
            yield tool, _prepare_request(tool, spec, settings.connections)


def _list_contracts(tools: HandlerRegistry, modules: Sequence[str]) -> list[Tool]:
    """Return the tools as an agent sees them, including those that need no Python handler, with files' overrides."""
    found = {tool.name: tool for tool in tools}
    try:
        catalog = Catalog(modules)
    except ContractError as error:  # the compensator can still run undos
        log.warning("the undo credentials of contract files are not checked: %s", error)
        return list(found.values())
    for name in catalog.locations:
        try:
            function = found[name].wrapper if name in found else None
            found[name] = catalog.resolve(name, function=function, through_proxy=True).tool
        except ContractError as error:
            log.warning("the checks that files declare for %s are not run: %s", name, error)
    return list(found.values())


def _prepare_request(tool: Tool, spec: CheckSpec, connections: Mapping[str, Connection]) -> RequestCheck | Outcome:
    assert spec.request is not None
    assert tool.contract.undo is not None
    if reads_input(spec):
        return _NEEDS_CALL
    name = connection_name(spec, tool.contract)
    of_undo = parse_handler_name(tool.contract.undo.handler)
    if not name:
        return Outcome("unchecked", "its undo has no connection: name one in `credentials`, or use a function")
    if name not in connections:
        is_needed = of_undo is not None and of_undo.connection == name
        reason = f"the compensator has no connection {name}: set AMENDS_COMPENSATOR__CONNECTIONS__{name.upper()}__URL"
        return Outcome("failed" if is_needed else "unchecked", reason)
    if connections[name].kind != HTTP:
        return Outcome("unchecked", f"the connection {name} is not an HTTP service: use a function as the check")
    message = http_message(spec.request.template, resolve_placeholders(spec.request, {}, {"input": {}}))
    return RequestCheck(name, connections[name], message, spec.options)


def publishable_reason(reason: str, connections: Mapping[str, Connection]) -> str:
    """Return a reason as one short line, without tokens, passwords in URLs or secret environment variables."""
    secrets: list[object] = [v for name, v in os.environ.items() if _SECRET_VARIABLE.search(name) and len(v) >= 8]
    for connection in connections.values():
        secrets += [value for value in connection.env.values() if len(value) >= 8]
        with contextlib.suppress(NoHandler):
            secrets += [
                each.removeprefix(connection.scheme).strip() for each in build_auth_headers(connection).values()
            ]
    reason = re.sub(r"://[^/\s]*@", "://(secret)@", redact_secrets(secret_strings(secrets), reason)[:10_000])
    return escape_line(reason)[:REASON_MAX]
