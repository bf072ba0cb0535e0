"""Decides whether an HTTP request is a step, and under which contract.

- A request to a host that no contract names passes.
- A request that matches a contract is a step, unless the contract is `read_only`.
- Any other GET, HEAD, OPTIONS or login passes, and any other write follows the `unclassified` option.
- A request passes as part of the enclosing step inside a recorded tool, a recorder step, a check or a handler, and from
  a hook or authentication flow of a recorded request.
- Outside a workflow, a request that would be a step raises `OutsideWorkflow`, whichever client sends it. The writes to
  AWS that `boto/housekeeping.py` lists pass there, unless they match a contract.

In observe mode and off mode, every request is sent.
"""

from __future__ import annotations

import logging
import re
import sys
import uuid
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing import bodies
from amends.integrations.outgoing.boto.coverage import find_unclassified_policy
from amends.integrations.outgoing.boto.housekeeping import is_housekeeping
from amends.integrations.outgoing.boto.signed_requests import (
    find_operation,
    find_service,
    is_part_of_signature,
    is_write,
)
from amends.integrations.outgoing.clients.layers import is_handled_above
from amends.integrations.outgoing.exchange import Exchange, keep_out_of_errors
from amends.integrations.outgoing.origins import build_key_prefix, is_chosen_by_caller
from amends.integrations.outgoing.redaction import Redactor, find_credentials
from amends.integrations.outgoing.registry import active, find_propagator
from amends.integrations.outgoing.routing import Target, build_input, parse_target, select_route
from amends.integrations.outgoing.steps import OutgoingCall, is_exempt, unclassified_tool
from amends.integrations.outgoing.transfer import Transfer
from amends.producers.extension import find_handle
from amends.schemas.contract import Effect
from amends.schemas.rules.data_flow import call_digest, canonical_call
from amends.tools.calling.blocks import find_owner
from amends.tools.definition.tool import Tool
from amends.tools.errors import OutsideWorkflow, Rejected

logger = logging.getLogger(__name__)

READS = frozenset({"GET", "HEAD", "OPTIONS", "TRACE", "QUERY"})
_LIBRARIES = (
    "aiohttp",
    "http.client",
    "httpx",
    "requests",
    "urllib",
    "amends.integrations.outgoing",
    "amends.integrations._modes",
    "amends.integrations._patching",
)
_OWN_CALLERS = (
    "amends.common.",
    "amends.compensators.",
    "amends.console.",
    "amends.kafka.",
    "amends.inspection.discover.",
    "amends.inspection.doctor.",
    "opentelemetry.exporter.",
    "sentry_sdk.transport",  # not its integrations, which wrap the program's own requests
)
_OAUTH_GRANT = re.compile(r"\w*(code|token|credentials?|password)|(urn|https?):.+")  # an extension is named by a URI
_WARNED_MAX = 100

_warned: set[str] = set()


def plan_call(transfer: Transfer, *, asynchronous: bool = False, is_login: bool = False) -> OutgoingCall | None:
    """Return the call that records a request or sets its key, or None if the request passes as it is.

    Raises:
        AmendsError: The request is blocked.
    """
    target = parse_target(transfer.url)
    method = transfer.method.upper()
    if target is None:
        return None
    if not (naming := [each for each in active() if target.host in each.router.hosts]):
        if _is_aws_write(transfer, method, target):
            return _plan_aws_write(transfer, method, target, asynchronous)
        if method not in READS and target.host not in _warned and len(_warned) < _WARNED_MAX:
            _warn_of_lookalike(method, target, transfer.url)
        return None
    headers = transfer.headers()
    names = naming[0].router.secret_names(target.host)
    credentials = list(find_credentials(target.parts, headers, names))
    keep_out_of_errors(credentials)  # also for a read, whose exception may fail the workflow
    matching = [routes for rules in naming if (routes := rules.router.candidates(method, target))]
    is_plain_read = not matching and method in READS
    if is_plain_read or is_exempt() or is_own_request():
        return None
    body = bodies.parse_request_body(headers, transfer.body())
    route = next(filter(None, (select_route(routes, target, headers, body) for routes in matching)), None)

    def plan_unclassified(policy: Unclassified) -> OutgoingCall | None:
        key_header = naming[0].router.key_header(target.host)
        exchange = Exchange(transfer, target, None, key_header, Redactor(names, (), credentials))
        tool = _unclassified_tool(policy, method, target, has_key=bool(exchange.own_key))
        given = {"method": method, "path": list(target.path), "query": target.query, "body": body}
        if tool is None:
            return None
        return replace(exchange.call(tool, given, asynchronous), advice=_advise(method, target))

    if route is not None:
        earlier = _find_earlier_call(plan_unclassified) if route.request.observe else None
        if earlier is not None:
            return earlier
        request = route.request
        is_recorded = route.tool.effect is not Effect.NONE
        key = "" if is_recorded else _name_workflow_in_key(request.key_header, headers)
        if not is_recorded and not key:
            return None
        redactor = Redactor(
            request.redact, request.keep, list(find_credentials(target.parts, headers, names, request.keep))
        )
        exchange = Exchange(transfer, target, route, request.key_header, redactor)
        call = exchange.call(route.tool, build_input(route, target, headers, body), asynchronous)
        return call if is_recorded else replace(call, own_key=key)
    grants = [str(each.get("grant_type")) for each in (body, target.query) if isinstance(each, dict)]
    is_oauth = method == "POST" and any(map(_OAUTH_GRANT.fullmatch, grants))
    if method in READS or is_login or is_oauth or find_propagator(transfer.url) is not None:
        return None
    if _is_aws_housekeeping(transfer, target):  # a contract may name the host of an emulator for several services
        return None
    return plan_unclassified(naming[0].unclassified)


def _find_earlier_call(plan: Callable[[Unclassified], OutgoingCall | None]) -> OutgoingCall | None:
    """Return a request as an unclassified call, if an earlier run of a resumed workflow has recorded it so.

    A resource or action that was declared in between would otherwise make the request look new, and repeat it.
    """
    handle = find_handle(find_owner())
    if handle is None or not handle.has_earlier_call():
        return None
    call = plan(Unclassified.RECORD)
    assert call is not None
    return call if handle.has_earlier_call(call_digest(canonical_call(call.tool.name, call.arguments))) else None


def _name_workflow_in_key(key_header: str, headers: Mapping[str, str]) -> str:
    """Return the idempotency key to send with an unrecorded write, or "" to leave the request as it is."""
    handle = find_handle(find_owner())
    given = headers.get(key_header.lower(), "")
    if not key_header or handle is None or not handle.is_enforced or is_chosen_by_caller(given):
        return ""
    return f"{build_key_prefix(handle.config.workflow_id)}{given or uuid.uuid4()}"


def _is_aws_write(transfer: Transfer, method: str, target: Target) -> bool:
    """Return whether a request writes to AWS without botocore, while AWS is protected."""
    if find_unclassified_policy() is None or is_handled_above() or is_exempt():
        return False
    service = find_service(target, transfer.headers())
    return service is not None and is_write(service, method, target, transfer.headers(), transfer.body())


def _is_aws_housekeeping(transfer: Transfer, target: Target) -> bool:
    headers = transfer.headers()
    if (service := find_service(target, headers)) is None:
        return False
    return is_housekeeping(service, find_operation(target, headers, transfer.body()) or target.parts.path)


def _plan_aws_write(transfer: Transfer, method: str, target: Target, asynchronous: bool) -> OutgoingCall | None:
    if is_own_request() or _is_aws_housekeeping(transfer, target) or find_propagator(transfer.url) is not None:
        return None
    policy = find_unclassified_policy()
    tool = None if policy is None else _unclassified_tool(policy, method, target, has_key=False)
    if tool is None:
        return None
    headers = transfer.headers()
    credentials = list(find_credentials(target.parts, headers, ()))
    keep_out_of_errors(credentials)
    query = {name: value for name, value in target.query.items() if not is_part_of_signature(name)}
    body = bodies.describe_request_body(headers, transfer.body())  # like an object that boto3 sends
    given = {"method": method, "path": list(target.path), "query": query, "body": body}
    return Exchange(transfer, target, None, "", Redactor((), (), credentials)).call(tool, given, asynchronous)


def _warn_of_lookalike(method: str, target: Target, url: str) -> None:
    """Warn once of a host that looks like an emulator or private deployment, but is missing from `hosts`."""
    route = next(filter(None, (rules.router.find_lookalike(method, target) for rules in active())), None)
    if route is not None and not is_exempt() and find_propagator(url) is None:
        _warned.add(target.host)
        logger.warning(
            "a request to %s looks like %s, but no contract names that host, so its requests are neither recorded nor "
            "undone. If it is the same service, pass hosts={%r: %r} to intercept().",
            target.host,
            route.tool.name,
            route.url.host,
            target.origin,
        )


def _unclassified_tool(policy: Unclassified, method: str, target: Target, *, has_key: bool) -> Tool | None:
    host = target.host.replace("[", "").replace("]", "")[:150]  # brackets would make the name a pattern
    try:
        return unclassified_tool(f"http.{method.lower()}.{host}", policy, has_key=has_key)
    except Rejected:
        message = f"{method} {host + _show_path(target)!r} was not sent, because it matches no contract and is blocked."
        raise Rejected(message + _advise(method, target), which="unclassified") from None
    except OutsideWorkflow as error:
        error.what_to_do += _advise(method, target)
        raise


def _show_path(target: Target) -> str:
    return "/" + "/".join(map(str, Redactor().redact(target.path)))


def _advise(method: str, target: Target) -> str:
    return f" If {method} {_show_path(target)!r} only reads or logs in, give it a `read_only` contract with `request`."


def is_own_request() -> bool:
    """Return whether the code that called the HTTP library is a part of amends, or a telemetry exporter."""
    frame: Any = sys._getframe()
    while frame is not None and frame.f_globals.get("__name__", "").startswith(_LIBRARIES):
        frame = frame.f_back
    return frame is not None and frame.f_globals.get("__name__", "").startswith(_OWN_CALLERS)
