"""Restrict a compensator to the requests of its own contract files. No I/O.

A step's contract comes from the ledger, so any ledger writer can choose its requests. A restricted compensator runs a
contract only if each of its requests equals one in the files, in the same role and on the same connection.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from amends.schemas.attributes.contracts import MCP_OPTIONS, MCP_OPTIONS_JSON, NO_RESEND
from amends.schemas.contract import HTTP, MCP, Contract, Effect, Idempotency
from amends.schemas.serialization.codec import decode_as
from amends.tools.definition.handlers import Role
from amends.tools.errors import ContractError
from amends.tools.overrides.from_data import CREDENTIALS
from amends.tools.overrides.request_spec import parse_handler_name, parse_request_spec, require_mapping, spec_keys

SETTING = "AMENDS_COMPENSATOR__ALLOWED_REQUESTS"

_ROLES = (Role.UNDO, Role.VERIFY, Role.PROBE)
_MCP_OPTIONS = {"capture": "capture", "undo_then": "undo_then", "undo_if_absent": Role.UNDO.value}
"""The role of each further request that the MCP proxy records. They use the connection of the undo."""


class _Request(NamedTuple):
    role: str
    connection: str | None  # None: an MCP request of the proxy, which supplies the connection
    specification: str


def _request(role: str, connection: str | None, specification: object) -> _Request:
    return _Request(role, connection, json.dumps(specification, sort_keys=True))


class AllowedRequests:
    """The requests of some contract files.

    Args:
        files: The name and the contents of each file, in the order in which they override each other.

    Raises:
        ContractError: A file is invalid.
    """

    def __init__(self, files: Iterable[tuple[str, object]]) -> None:
        self._requests: set[_Request] = set()
        self._undo_connections: dict[str, str | None] = {}
        for source, contents in files:
            tools = require_mapping(source, contents, ("tools", "resources")).get("tools", {})
            for name, entry in require_mapping(f"{source}: tools", tools).items():
                where = f"{source}: tools.{name}"
                self._requests.update(self._requests_of_entry(where, name, require_mapping(where, entry)))

    def _requests_of_entry(self, where: str, name: str, entry: Mapping[str, Any]) -> Iterator[_Request]:
        for role in _ROLES:
            if _is_request(entry.get(role)):
                handler = entry[role]
                specification = {key: handler[key] for key in spec_keys(role) if key in handler}
                kind = parse_request_spec(f"{where}.{role}", role, specification).kind
                default = None if role is Role.UNDO else self._undo_connections.get(name)
                connection = handler.get(CREDENTIALS, default)
                if not isinstance(connection, str) and (kind == HTTP or connection is not None):
                    raise ContractError(f"{where}.{role}.{CREDENTIALS} must be the name of a connection.")
                if role is Role.UNDO:
                    self._undo_connections[name] = connection
                yield _request(role.value, connection, specification)
        for option, role_name in _MCP_OPTIONS.items():
            if _is_request(entry.get(option)):
                yield _request(role_name, self._undo_connections.get(name), entry[option])

    def why_refused(self, handler: str, encoded_contract: bytes | None) -> str:
        """Return why the request handler named `handler` must not run under a step's contract, or "" if it may."""
        try:
            contract = decode_as(Contract, encoded_contract)
            requests = list(_requests_of_contract(contract))
        except (ValueError, TypeError, RecursionError):
            return _refusal("the step's contract is unreadable, so its request")
        if handler not in (terms.handler for role in _ROLES if (terms := getattr(contract, role)) is not None):
            return _refusal("the command's handler")
        for request in requests:
            if self._requests.isdisjoint((request, request._replace(connection=None))):
                return _refusal(f"the {request.role} request in the step's contract")
        return ""


def _is_request(handler: Any) -> bool:
    return isinstance(handler, Mapping) and (HTTP in handler or MCP in handler)


def _requests_of_contract(contract: Contract) -> Iterator[_Request]:
    """Yield the requests that a contract can cause. A handler's name, not its `kind`, makes it a request."""
    for role in _ROLES:
        terms = getattr(contract, role)
        if terms is not None and (name := parse_handler_name(terms.handler)) is not None:
            yield _request(role.value, name.connection, json.loads(terms.specification or b"null"))
            options = MCP_OPTIONS_JSON.decode(contract.attributes.get(MCP_OPTIONS, "{}")) if role is Role.UNDO else {}
            for option, role_name in _MCP_OPTIONS.items():
                if option in options:
                    yield _request(role_name, name.connection, options[option])


def _refusal(what: str) -> str:
    return (
        f"{what} is not in this compensator's contract files ({SETTING}). Nothing was sent. Either the contract is "
        "forged, or a file has changed since the call: then list the earlier file too."
    )


def why_not_resent(own: Contract) -> str:
    """Return why a tool's own contract rules out a re-send, whatever the contract in the ledger says, or ""."""
    if own.approval_ms is not None:
        return "it needs an approval, and a step in the ledger does not prove that it had one"
    is_repeatable = own.call.idempotency is not Idempotency.NEITHER and NO_RESEND not in own.attributes
    if own.effect is Effect.IRREVERSIBLE or own.undo is None or not is_repeatable:
        return "its own contract does not allow that, so the contract in the ledger is forged or out of date"
    return ""
