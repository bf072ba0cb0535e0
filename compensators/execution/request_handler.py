"""Run an HTTP or MCP handler. Like a synchronous handler, it runs in a pool process that is killed at lease end.

Each attempt sends one request, from a process that is killed when the lease expires. `AMENDS_COMPENSATOR__PROCESSES`
limits how many run at once. Before an MCP call, amends lists the server's tools, to send arguments marked
`x-mcp-header` as headers too. That needs version 2 of the `mcp` package; version 1 speaks only the protocol revisions
before 2026, which have no such headers.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from typing import Any

from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import Exchange, image_of, interpret_exchange
from amends.compensators.declarative.templating import (
    HttpMessage,
    Unfit,
    build_expression_root,
    fill_template,
    http_message,
    resolve_placeholders,
)
from amends.compensators.execution import http_transport
from amends.compensators.execution.handler_input import Invocation
from amends.compensators.execution.transport import build_auth_headers
from amends.schemas.contract import HTTP, MCP, Contract
from amends.tools.answers import AlreadyUndone, NotUndone, Undone, Unknown
from amends.tools.definition.handlers import Role
from amends.tools.errors import ContractError, NoHandler
from amends.tools.overrides.mcp_options import McpOptions, mcp_options_of
from amends.tools.overrides.request_spec import KEY_PLACEHOLDER, UNDONE_FIRST, RequestSpec, parse_request_spec

SPARE_MS = 500
"""How long before its lease ends a request times out, to avoid a process kill. At most a tenth of the time left."""

_lender: ContextVar[Invocation | None] = ContextVar("amends_connection_lender", default=None)
_exchanges: ContextVar[list[Exchange]] = ContextVar("amends_exchanges")


@contextlib.contextmanager
def lending_connection(asked: Invocation, exchanges: list[Exchange]) -> Iterator[None]:
    """Let the synchronous Python handler that runs in this block use `send_on_own_connection`.

    Args:
        exchanges: Receives how each request ended, so that no handler has to pass on an outage or a `Retry-After`.
    """
    token = _lender.set(asked)
    _exchanges.set(exchanges)
    try:
        yield
    finally:
        _lender.reset(token)


def send_on_own_connection(name: str, message: HttpMessage) -> Exchange:
    """Send a request for a handler of the ready-made set `name`, on the connection of that name.

    Raises:
        NoHandler: The connection is missing or unusable. Nothing was sent.
    """
    asked = _lender.get()
    if asked is None or asked.own_connection is None or asked.own_connection.kind != HTTP:
        raise NoHandler(
            f"There is no HTTP connection {name!r}: set AMENDS_COMPENSATOR__CONNECTIONS__{name.upper()}__TOKEN, "
            "or pass `connections` to the sandbox."
        )
    end_by_ms = _request_deadline_ms(asked)
    return _note(http_transport.send_http_request(asked.own_connection, message, end_by_ms, end_by_ms))


def _note(exchange: Exchange) -> Exchange:
    _exchanges.get([]).append(exchange)
    return exchange


def find_own_connection() -> Connection | None:
    """Return the connection that `send_on_own_connection` uses."""
    asked = _lender.get()
    return None if asked is None else asked.own_connection


def own_credentials() -> list[str]:
    """Return the values of the headers with which `send_on_own_connection` authenticates. Raises NoHandler."""
    connection = find_own_connection()
    return [] if connection is None else list(build_auth_headers(connection).values())


def _request_deadline_ms(asked: Invocation) -> int:
    return asked.end_by_ms - min(SPARE_MS, (asked.end_by_ms - lease_clock_ms()) // 10)


def run_request_handler(asked: Invocation, contract: Contract | None, connection: Connection) -> object:
    """Send the request that the step's contract defines for this role, and interpret the response.

    Returns a handler's answer or, for a capture, the value that it read.

    Raises:
        NoHandler: The contract has no request that this version supports, or the connection is unusable. Nothing was
            sent.
    """
    assert asked.step is not None, "the step comes with its contract"
    request = _request(asked, contract, connection)
    root = build_expression_root(asked.step) | {UNDONE_FIRST: asked.step_running.undone_first}
    then = _options(contract).undo_then if asked.role is Role.UNDO and request.kind == MCP else None
    # Prefer the undo's resolved arguments: they survive a truncated output, and an operator may have edited them.
    names = {} if contract is None or contract.undo is None else contract.undo.arguments
    known = {text: asked.arguments[name] for name, text in names.items() if name in asked.arguments}
    known = {KEY_PLACEHOLDER: asked.key} | ({} if asked.role is Role.CAPTURE else known)
    optional = () if contract is None or contract.undo is None else contract.undo.optional_arguments
    end_by_ms = _request_deadline_ms(asked)
    send_by_ms = min(asked.begin_by_ms, end_by_ms)

    def send(request: RequestSpec, values: Mapping[str, Any]) -> Exchange:
        if request.kind == HTTP:
            message = http_message(request.template, values)
            return http_transport.send_http_request(connection, message, send_by_ms, end_by_ms)
        from amends.compensators.execution import mcp_transport  # needs the `mcp` extra

        call = fill_template(request.template, values)
        return mcp_transport.call_mcp_tool(
            connection, call, send_by_ms, end_by_ms, is_capture=asked.role is Role.CAPTURE
        )

    try:
        then_values = {} if then is None else resolve_placeholders(then, known, root)
        if then is not None:
            fill_template(then.template, then_values)  # fail now, while nothing has been sent
        values = resolve_placeholders(request, known, {} if asked.role is Role.UNDO else root, optional=optional)
        exchange = _note(send(request, values))
    except Unfit as unfit:
        why = f"nothing was sent: {unfit}"
        return NotUndone(why, retryable=False) if asked.role is Role.UNDO else Unknown(why)
    if asked.role is Role.CAPTURE:
        return image_of(request, exchange, root)
    answer = interpret_exchange(asked.role, request, exchange, root)
    if then is None or not isinstance(answer, Undone | AlreadyUndone):
        return answer
    second = interpret_exchange(asked.role, then, _note(send(then, then_values)), root)
    if isinstance(second, Undone | AlreadyUndone):
        return answer
    why = second.reason if isinstance(second, NotUndone) else second.evidence
    return Unknown(f"the undo's first request took effect, but for undo_then {why}")


def _options(contract: Contract | None) -> McpOptions:
    try:
        return McpOptions() if contract is None else mcp_options_of(contract)
    except (ContractError, ValueError, RecursionError):
        raise NoHandler("This version does not support the MCP options in the contract.") from None


def _request(asked: Invocation, contract: Contract | None, connection: Connection) -> RequestSpec:
    if asked.role is Role.CAPTURE and connection.kind == MCP and (capture := _options(contract).capture) is not None:
        return capture
    terms = getattr(contract, asked.role) if asked.role in (Role.UNDO, Role.PROBE, Role.VERIFY) else None
    if terms is None or terms.handler != asked.name or terms.specification is None:
        raise NoHandler(f"The step's contract is unreadable, or has no {asked.role} {asked.name!r}.")
    try:
        request = parse_request_spec(asked.role, asked.role, json.loads(terms.specification))
    except (ContractError, ValueError, RecursionError) as error:
        why = error.message if isinstance(error, ContractError) else "it is not valid JSON."
        raise NoHandler(f"This version does not support the request in the contract: {why}") from None
    if request.kind != connection.kind:
        raise NoHandler(f"The request is of kind {request.kind}, but its connection is of kind {connection.kind}.")
    return request
