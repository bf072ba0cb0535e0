"""The checks that send a read-only request to a service: reachable, credentials, undo_credentials and quota.

A request is a `GET` or `HEAD`, written as for an undo, and is sent without a proxy. It uses the undo's connection
unless its own `credentials` key names another. It succeeds with a 2xx status, unless the body is an HTML page or does
not satisfy `passes_when`. Without that option, a body that reports an error fails too, such as `{"error":
"invalid_token"}` or `{"ok": false}`. A request that reads `{input...}` is sent for each known call that has those
arguments, and so may not be sent at all.

The checks use these credentials:

- `credentials`, `quota`: If the first call is an intercepted request with a `credentials` check, its own
  `Authorization` header. Otherwise `Gate(connections=...)`, or `AMENDS_PRODUCER__GATE_CONNECTIONS__<NAME>__URL` and
  `__TOKEN`.
- `undo_credentials`: `AMENDS_COMPENSATOR__CONNECTIONS__<NAME>__...` as the agent's process reads them, or a sandbox's
  `connections`.

amends cannot see the credentials inside a Python tool. Give the gate's connection the same ones, or write the check as
a function that uses the tool's own client. A read-only request proves a permission to write only if the service reports
it, so use `passes_when` where it does.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import socket
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from pydantic import SecretStr, ValidationError

from amends.common.config.loader import load_settings
from amends.compensators.checks.rules import connection_name, judges_input, reads_input, why_response_fails
from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection, with_default_urls
from amends.compensators.declarative.responses import Reply
from amends.compensators.declarative.templating import HttpMessage, Unfit, http_message, resolve_placeholders
from amends.compensators.execution.http_transport import send_http_request
from amends.compensators.execution.transport import build_auth_headers
from amends.compensators.settings import CompensatorSettings
from amends.integrations.gate.budget import why_over_quota
from amends.integrations.gate.parallel import Check, CheckFailed
from amends.integrations.gate.plan import GatedTool, PlannedCall
from amends.producers.settings import ProducerSettings
from amends.schemas.contract import HTTP
from amends.tools.calling.caller import Caller
from amends.tools.errors import ContractError, NoHandler
from amends.tools.overrides.checks import CREDENTIALS, QUOTA, REACHABLE, UNDO_CREDENTIALS, CheckSpec

SERVICE_CHECKS = (REACHABLE, CREDENTIALS, UNDO_CREDENTIALS, QUOTA)


def parse_connections(where: str, given: Mapping[str, Any]) -> dict[str, Connection]:
    """Validate some connections. Raises ContractError, whose message has no value."""
    connections = {}
    for name, each in with_default_urls(given).items():
        try:
            connections[name] = Connection.model_validate(each)
        except ValidationError as error:
            problems = "; ".join(" ".join((*map(str, found["loc"]), found["msg"])) for found in error.errors())
            raise ContractError(f"{where}: the connection {name!r} is invalid: {problems}.") from None
    return connections


class Connections:
    """Finds the connection for a check. The call's and the undo's credentials never stand in for each other.

    Args:
        settings: The runtime's settings. If they have no connections, as in a sandbox, the environment's are read.
        of_calls: Connections that override those in the settings.
        of_undos: The compensator's connections, if it runs in this process. Otherwise its settings are read.
    """

    def __init__(
        self, settings: ProducerSettings, of_calls: Mapping[str, Connection], of_undos: Mapping[str, Any] | None
    ) -> None:
        self._settings = settings
        self._given = of_calls
        self._of_undos = of_undos

    def use_caller(self, name: str, caller: Caller) -> None:
        """Send the requests of the connection `name` as an intercepted request is being sent."""
        scheme, _, token = caller.authorization.rpartition(" ")
        known = self._of_calls.get(name)
        with contextlib.suppress(ValueError):  # a signature, for example, is valid only for its own request
            self._of_calls[name] = Connection(
                url=caller.base_url,
                token=SecretStr(token),
                scheme=scheme,
                ssl_ca_location=None if known is None else known.ssl_ca_location,
            )

    @functools.cached_property
    def _of_calls(self) -> dict[str, Connection]:
        masked = self._settings.gate_connections or load_settings(ProducerSettings, "producer").gate_connections
        plain = {name: {key: value.get_secret_value() for key, value in each.items()} for name, each in masked.items()}
        return {**parse_connections("gate_connections", plain), **self._given}

    def _find_of_undo(self, name: str) -> Connection | None:
        if self._of_undos is None:
            self._of_undos = load_settings(CompensatorSettings, "compensator").connections
        return self._of_undos.get(name)

    def find(self, check: str, name: str) -> Connection:
        """Return the connection `name` for a kind of check. Raises CheckFailed, or an error about the settings."""
        found = None if check == UNDO_CREDENTIALS else self._of_calls.get(name)
        if found is None and check in (UNDO_CREDENTIALS, REACHABLE):
            found = self._find_of_undo(name)
        if found is None:
            setting = "COMPENSATOR__CONNECTIONS" if check == UNDO_CREDENTIALS else "PRODUCER__GATE_CONNECTIONS"
            note = ", which leaves the check to the compensators" if check == UNDO_CREDENTIALS else ""
            raise CheckFailed(
                f"this process has no connection {name!r}: set AMENDS_{setting}__{name.upper()}__URL and "
                f"__TOKEN, or pass skip=[{check!r}] to the gate{note}"
            )
        if not found.url or (found.kind != HTTP and check != REACHABLE):
            raise CheckFailed(f"the connection {name!r} is not an HTTP service; use a function as the check")
        return found


def build_service_checks(
    name: str, specs: Sequence[tuple[GatedTool, CheckSpec]], connections: Connections, within_ms: int
) -> Iterator[Check]:
    """Yield the checks of one kind. Tools that would send the same request share one, and their calls add up."""
    shared: dict[object, tuple[Check, list[PlannedCall]]] = {}
    for tool, spec in specs:
        is_per_call = reads_input(spec)
        for calls in [(call,) for call in tool.calls] if is_per_call else [tool.calls]:
            arguments = calls[0].arguments if is_per_call else {}
            try:
                target = _prepare(name, tool, spec, connections, arguments)
            except Unfit:  # a planned call without the arguments that the request needs
                continue
            except CheckFailed as error:
                yield Check(name, tool.name, functools.partial(str, error))
                continue
            key = name, _identify(target), repr(spec.options), repr(arguments) if judges_input(spec) else ""
            if key not in shared:
                counted: list[PlannedCall] = []
                run = functools.partial(_run, name, spec, target, arguments, counted, within_ms)
                shared[key] = Check(name, tool.name, run, None if is_per_call or name == QUOTA else key), counted
            shared[key][1].extend(calls)
    yield from (check for check, _ in shared.values())


Target = tuple[Connection, HttpMessage] | str
"""A request, or a `tcp://` address."""


def _prepare(
    name: str, tool: GatedTool, spec: CheckSpec, connections: Connections, arguments: Mapping[str, Any]
) -> Target:
    if spec.address.startswith("tcp:"):
        return spec.address
    if spec.address:
        connection = Connection(url=spec.address)
    elif own := connection_name(spec, tool.contract):
        connection = connections.find(name, own)
    else:
        raise CheckFailed("its undo has no connection, so give the check a URL, or name a connection in `credentials`")
    if name == REACHABLE:
        connection = connection.model_copy(update={"token": None, "token_file": None})
    if spec.request is None:
        return connection, HttpMessage("GET", "/" if connection.url.endswith("/") else "", {}, None)
    values = resolve_placeholders(spec.request, {}, {"input": dict(arguments)})
    return connection, http_message(spec.request.template, values)


def _identify(target: Target) -> str:
    """Return a digest of a request and its credentials, so that a pass does not outlive a changed token."""
    if isinstance(target, str):
        return target
    try:
        credentials: object = build_auth_headers(target[0])
    except NoHandler as error:
        credentials = error.message
    return hashlib.sha256(repr((target[0].url, target[1], credentials)).encode()).hexdigest()


def _run(
    name: str,
    spec: CheckSpec,
    target: Target,
    arguments: Mapping[str, Any],
    calls: Sequence[PlannedCall],
    within_ms: int,
) -> str | None:
    if isinstance(target, str):
        return _why_no_connection(target, within_ms)
    reply, asked = _send(*target, within_ms)
    if why := why_response_fails(reply, asked, spec.options, arguments, needs_success=name != REACHABLE):
        return why
    return why_over_quota(spec.options, reply.body, calls) if name == QUOTA else None


def _send(connection: Connection, message: HttpMessage, within_ms: int) -> tuple[Reply, str]:
    """Return the response, and a description of the request without its query."""
    asked = f"{message.method} {connection.url.rstrip('/')}{message.target.partition('?')[0]}"
    end_ms = lease_clock_ms() + within_ms
    try:
        exchange = send_http_request(connection, message, end_ms, end_ms)
    except NoHandler as error:
        raise CheckFailed(f"the connection for {asked} is unusable. {error.message}") from None
    if not isinstance(exchange, Reply):
        raise CheckFailed(f"{asked} failed: {exchange.why}")
    return exchange, asked


def _why_no_connection(address: str, within_ms: int) -> str | None:
    parts = urlsplit(address)
    try:
        socket.create_connection((parts.hostname, parts.port or 0), within_ms / 1000).close()
    except OSError as error:
        return f"no connection to {address} ({type(error).__name__})"
    return None
