"""Builds a `Protection` from what a client declares. A declaration is data: it names no code and no host.

A handler without a request of its own becomes a POST to the client's route, with the body `{role, tool, arguments,
key}`. The compensator sends it like any other HTTP handler.
"""

from __future__ import annotations

import functools
import json
from typing import Any

from amends.gateway.protocol import Open
from amends.integrations.agents import Adapter, Protection, Verdict
from amends.schemas.contract import HTTP, MCP, PYTHON, Effect
from amends.schemas.rules.late_requests import GATEWAY_SETTLE_MS
from amends.tools.definition.agent_rules import AGENT_RULES
from amends.tools.definition.options import ToolOptions
from amends.tools.errors import ContractError
from amends.tools.overrides.from_data import parse_effect
from amends.tools.overrides.request_spec import require_mapping

OPTIONS = (
    *("agent_name", "requires", "optional", "unclassified", "overlap", "retries", "retry_delay", "lease", "deadline"),
    *("pause", "resolve_within", "report_within", "confirm_within", "tenant", "release", "requested_by", "traceparent"),
    *("chat", "undo_for"),
)
# A gateway that records an outcome from its ticket alone could not apply a tool's own rules for its results.
_LEFT_OUT = {
    "refused_by",
    "refused_when",
    "checks",
    "alternatives",
    "accepted_when",
    "done_within",
    "existed_when",
    *AGENT_RULES,
}
_MEANINGS: dict[str, dict[str, Any]] = {
    # The handler may ignore its key, and nothing stops it when its attempt has timed out.
    "undo": {
        "undone_when": "body.result == 'undone'",
        "refused_when": {"status": 422, "if": "body.result == 'refused'"},
        "idempotency": "neither",
        "settles_in": "5m",
    },
    "probe": {
        "present_when": "body.result == 'present'",
        "absent_when": "body.result == 'absent'",
        "output": "body.output",
    },
    "verify": {"undone_when": "body.result == 'undone'", "still_there_when": "body.result == 'still_there'"},
}
_KEYS = ("effect", "window", "residue", *_MEANINGS, *sorted(ToolOptions.__annotations__.keys() - _LEFT_OUT))


class NotStarted(Exception):  # noqa: N818 - named after the condition
    """The client has not started the tool, because its permit had expired."""


class ClientAdapter(Adapter):
    """Interprets what a client reports of its tools."""

    name = "The gateway's client"

    def judge_error(self, error: BaseException) -> Verdict:
        return Verdict.REJECTED if isinstance(error, NotStarted) else Verdict.ERROR


def protect(request: Open) -> Protection:
    """Return the protection of a client's task. Raises ContractError, TypeError or ValueError."""
    options: Any = require_mapping("options", request.options, OPTIONS)
    shared = {
        name: options.pop(name) for name in ("requires", "optional", "retries", "unclassified") if name in options
    }
    protection = _protect_tools(json.dumps([request.tools, request.connection, shared]))
    for name in shared.get("requires") or ():
        if name not in request.tools and request.resume is None:  # an earlier run may have had that tool
            raise ValueError(f"`requires` names {name!r}, which is not among the task's tools. Nothing ran.")
    return protection._with_options(options | shared)


@functools.lru_cache(maxsize=256)
def _protect_tools(declaration: str) -> Protection:
    tools, connection, options = json.loads(declaration)
    entries = {name: _build_entry(name, entry, connection) for name, entry in tools.items() if entry is not None}
    options["contracts"] = [{"tools": entries}]
    return Protection(ClientAdapter(), dict.fromkeys(tools), options)


def _build_entry(tool: str, given: object, connection: str) -> dict[str, Any]:
    entry = require_mapping(where := f"tools.{tool}", given, _KEYS)
    handlers = {role: require_mapping(f"{where}.{role}", entry[role]) for role in _MEANINGS if role in entry}
    named = require_mapping(f"{where}.undo.arguments", handlers.get("undo", {}).get("arguments", {}))
    for role, handler in handlers.items():
        if PYTHON in handler:
            raise ContractError(f"{where}.{role} names Python code, which a client's contract cannot do.")
        if HTTP not in handler and MCP not in handler:
            arguments = "{input}" if role == "probe" else {name: f"{{{path}}}" for name, path in named.items()}
            body = {"role": role, "tool": tool, "arguments": arguments, "key": "{key}"}
            request = {HTTP: {"method": "POST", "url": "{base}", "json": body}, "credentials": connection}
            handler.pop("arguments", None)
            entry[role] = request | _MEANINGS[role] | handler
            relies_on_verify = role == "undo" and "verify" in handlers and entry[role]["idempotency"] == "neither"
            if relies_on_verify and "settles_in" not in handler:  # amends then asks `verify` for ten minutes
                del entry[role]["settles_in"]
    if parse_effect(where, entry.get("effect")) is Effect.NONE:
        return entry
    # Every tool gets a key, used or not. A request that its client has aborted may still be running in the service.
    return {"idempotency": "neither", "key_argument": "amends_key", "settles_in": f"{GATEWAY_SETTLE_MS}ms", **entry}
