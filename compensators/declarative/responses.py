"""Translate the response to an HTTP or MCP request into a handler's answer. No I/O.

    Response                                        Undo            Probe or verify
    matches one `*_when` option and is not HTML     that option     that option
    matches several options, or never arrived       unknown         unknown
    nothing was sent; 401, 403, 407, 429            not undone      unknown
    202                                             accepted        unknown
    a plain success, with no `undone_when`          undone          unknown
    anything else: 404, 3xx, 5xx, an MCP error      unknown         unknown

`in_use_when` and `unclear_when` also match a response that they do not fit, so that an operator decides.

The evidence names the status and the matching option. It quotes the text of an MCP error, but no other part of a
response, which may contain secrets. An answer that leads to another request carries the response's `Retry-After`.

`refused_when` means that the undo had no effect and is retried, and `key_refused_when` that the retry needs a new key.
A probe's `output` and `written` are expressions over `body` for the call's result and the value that it wrote. A body
over 512 KiB is unknown, 1xx responses are skipped, and at most 300 characters of an MCP error are quoted, without the
connection's token. For a service that answers 202, declare `done_within`, so that a lost response also counts as
accepted.

A plain success has an empty body, or JSON with no `error` or `errors`, no false `ok` or `success`, and no `status` such
as `failed` or `pending`. The same test applies to a nested `result`, even one encoded as a JSON string. A text that
begins like "Error: ..." is no plain success either, even without MCP's `isError`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from amends.compensators.declarative.conditions import holds
from amends.compensators.declarative.templating import evaluate_or_none
from amends.schemas._record import Record
from amends.tools.answers import Absent, Accepted, AlreadyUndone, InUse, NotUndone, Present, StillThere, Undone, Unknown
from amends.tools.arguments.error_results import Source, find_error, reported_error
from amends.tools.arguments.expressions import MISSING, evaluate_condition
from amends.tools.arguments.misfits import REMEDY, find_misfit
from amends.tools.definition.handlers import Role
from amends.tools.http_errors import is_unavailable_status
from amends.tools.overrides.request_spec import BODY, CALLER_REJECTED, OK, REFINES, RequestSpec, ResponseCase

_SUCCESSES = (200, 201, 204, OK)


class Reply(Record):
    status: int | str
    body: Any = None  # None if there is no readable body
    is_page: bool = False  # an HTML page, such as a login form or a proxy's error page
    is_unread: bool = False  # the body is not JSON or may have been lost, so it could have reported anything
    error_text: str = ""  # of an MCP error
    retry_after_ms: int = 0
    etag: str = ""
    is_replayed: bool = False  # it was saved under the idempotency key

    @property
    def is_unavailable(self) -> bool:
        status = self.status
        return isinstance(status, int) and is_unavailable_status(status, self.retry_after_ms) and not self.is_replayed


class NotSent(Record):
    """No part of the request was sent."""

    why: str
    retry_after_ms: int = 0
    is_unavailable: bool = True


class NoReply(Record):
    """No response was received, but the request may have arrived."""

    why: str
    retry_after_ms: int = 0
    is_unavailable: bool = True


Exchange = Reply | NotSent | NoReply
HandlerAnswer = Undone | AlreadyUndone | Accepted | NotUndone | StillThere | InUse | Present | Absent | Unknown


def mcp_text(result: Mapping[str, Any]) -> str:
    """Return the text parts of an MCP tool's result."""
    content = result.get("content")
    parts = [part for part in content if isinstance(part, dict)] if isinstance(content, list) else []
    return "\n".join(str(part.get("text", "")) for part in parts if part.get("type") == "text")


def mcp_result_json(result: Mapping[str, Any]) -> str:
    """Return an MCP tool's result as JSON: its structured content, or else its text, quoted unless it is JSON."""
    if result.get("structuredContent") is not None:
        return json.dumps(result["structuredContent"])
    text = mcp_text(result)
    try:
        json.loads(text)
    except ValueError:
        return json.dumps(text or None)
    return text


def image_of(capture: RequestSpec, exchange: Exchange, root: Mapping[str, Any]) -> Any:
    """Return the value that a capture read, None if the resource is absent, or `Unknown` if it was not read."""
    answer = _interpret(Role.PROBE, capture, exchange, root)
    if isinstance(answer, Present):
        return Unknown(f"{capture.output} finds nothing in the response") if answer.output is MISSING else answer.output
    return None if isinstance(answer, Absent) else answer


def interpret_exchange(role: Role, request: RequestSpec, exchange: Exchange, root: Mapping[str, Any]) -> HandlerAnswer:
    """Interpret an exchange as a handler's answer. `root` is the step data that conditions can read."""
    answer = _interpret(role, request, exchange, root)
    if exchange.retry_after_ms and isinstance(answer, NotUndone | Unknown | Accepted | StillThere):
        return replace(answer, retry_after=exchange.retry_after_ms / 1000)
    return answer


def _interpret(role: Role, request: RequestSpec, exchange: Exchange, root: Mapping[str, Any]) -> HandlerAnswer:
    if isinstance(exchange, NotSent) and role is Role.UNDO:
        return NotUndone(f"nothing was sent: {exchange.why}")
    if not isinstance(exchange, Reply):
        return Unknown(f"no reply: {exchange.why}")
    root = {**root, BODY: exchange.body}
    seen = f"the service answered {exchange.status}"
    if exchange.error_text:
        seen += f' ("{exchange.error_text}")'
    meanings = [name for name, cases in request.cases.items() if any(_holds(case, exchange, root) for case in cases)]
    meanings = [name for name in meanings if name not in map(REFINES.get, meanings)]
    if len(meanings) > 1:
        return Unknown(f"{seen}, which matches both {' and '.join(meanings)}")
    if meanings == ["key_refused_when"] and isinstance(exchange.status, int) and exchange.status >= 500:
        return Unknown(f"{seen}, which matches key_refused_when", key_refused=True)
    for name, refined in REFINES.items():
        if meanings == [refined] and (doubt := _find_doubt(name, request, exchange, root)):
            return _meant(name, f"{seen}, {doubt}", request, root)
    if meanings:
        return _meant(meanings[0], f"{seen}, which matches {meanings[0]}", request, root)
    if role is Role.UNDO and exchange.status in CALLER_REJECTED:
        return NotUndone(seen)
    if role is Role.UNDO and exchange.status == 202:
        return Accepted(seen)
    if role is Role.UNDO and "undone_when" not in request.cases and _is_plain_success(exchange):
        return Undone(seen)
    # Services such as Stripe save a 500 as the answer to the key. Other 5xx usually come from a gateway.
    is_saved = role is Role.UNDO and exchange.status == 500
    return Unknown(f"{seen}, and the contract does not say what that reply means", key_refused=is_saved)


def _is_plain_success(reply: Reply) -> bool:
    error = reported_error(reply.body, Source.UNDO_RESPONSE) or find_error(reply.body)
    return reply.status in _SUCCESSES and not reply.is_unread and not error


def _holds(case: ResponseCase, reply: Reply, root: Mapping[str, Any]) -> bool:
    if reply.is_page or reply.status not in (_SUCCESSES if case.status is None else (case.status,)):
        return False
    return not case.condition or holds(case.condition, root)


def _find_doubt(name: str, request: RequestSpec, reply: Reply, root: Mapping[str, Any]) -> str:
    """Return why a condition that holds an undo back applies although `holds` does not match it, or ""."""
    for case in request.cases.get(name, ()):
        if case.condition and _holds(ResponseCase(case.status, ""), reply, root):
            if misfit := find_misfit(case.condition, root):
                return f"and {name} cannot be decided, because {misfit}. {REMEDY}"
            if evaluate_condition(case.condition, root) is not False:  # it expects a field to be missing
                return f"which matches {name}"
    return ""


def _meant(meaning: str, evidence: str, request: RequestSpec, root: Mapping[str, Any]) -> HandlerAnswer:
    match meaning:
        case "present_when" | "unclear_when":
            found = (evaluate_or_none(text, root) if text else None for text in (request.output, request.written))
            output, written = (MISSING if each is None else each for each in found)
            is_own = meaning == "present_when"
            return Present(output, evidence=evidence, written=written, origin="own" if is_own else "unclear")
        case "refused_when" | "refused_for_good_when":
            return NotUndone(evidence, retryable=meaning == "refused_when")
        case "key_refused_when":
            return NotUndone(evidence, key_refused=True)
        case _:
            return _PLAINLY[meaning](evidence)


_PLAINLY: dict[str, type[Undone | AlreadyUndone | Accepted | StillThere | InUse | Absent]] = {
    "undone_when": Undone,
    "already_undone_when": AlreadyUndone,
    "accepted_when": Accepted,
    "still_there_when": StillThere,
    "in_use_when": InUse,
    "absent_when": Absent,
}
