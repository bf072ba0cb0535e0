"""Parse a handler that is declared as data: one HTTP request or MCP tool call, and the meaning of its responses.

    http: {method: GET, url: "{base}/issues/{output.number}"}
    undone_when: [404, "body.state == 'closed'"]
    still_there_when: "body.state == 'open'"

The contract stores this mapping as JSON in the handler's `specification`. Anyone who can write to the ledger can forge
one, so the compensator validates it by the same rules as the agent. It contains no host and no secret. `{base}` and the
credentials come from a connection in the compensator's settings, which the handler's name refers to
(`RequestHandlerName`).

Strings are templates: `{…}` is a JMESPath expression over the step, `{key}` is the idempotency key, and `{{` and `}}`
are literal braces.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, cast

from amends.schemas._record import Record
from amends.schemas.contract import HTTP, MCP
from amends.tools.arguments.expressions import ROOTS, paths_read
from amends.tools.definition.expression_checks import checked_expression
from amends.tools.definition.handlers import Role
from amends.tools.definition.options import refuse_unknown
from amends.tools.errors import ContractError

BASE = "{base}"
KEY_PLACEHOLDER = "key"
BODY = "body"

# The two statuses of an MCP tool's response.
OK = "ok"
ERROR = "error"


MEANINGS = {
    Role.UNDO: (
        "undone_when",
        "already_undone_when",
        "accepted_when",
        "refused_when",
        "refused_for_good_when",
        "key_refused_when",
    ),
    Role.PROBE: ("present_when", "absent_when", "unclear_when"),
    Role.VERIFY: ("undone_when", "still_there_when", "in_use_when"),
}
UNDONE_FIRST = "undone_first"
REFINES = {"unclear_when": "present_when", "in_use_when": "still_there_when"}
"""The meanings that are a special case of another. A response that matches both has the special meaning."""

CALLER_REJECTED = frozenset({401, 403, 407, 429})
"""Statuses that reject the caller. The request had no effect, and they say nothing about the resource."""
REJECTS_ANY_METHOD = CALLER_REJECTED | {400, 414, 422}
"""Statuses of a read that a write would get too, because they reject the caller or a malformed id. A 404 is not one: it
may come from a wrong capture URL, and the caller of a DELETE would take it for success."""

CONNECTION_NAME = re.compile(r"[a-z0-9]+(?:_[a-z0-9]+)*")
"""Restricted so that a connection name can be part of an environment variable's name."""

METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE")
_PLACEHOLDER = re.compile(r"\{\{|\}\}|\{([^{}]+)\}|[{}]")
_PLACEHOLDER_IN_CONDITION = re.compile(rf"\{{(?:{'|'.join((KEY_PLACEHOLDER, *ROOTS))})(?:\.[^{{}}:]*)?\}}")
_PATH = re.compile(r"(?:/[A-Za-z0-9._~!$&'()*+,=:@-]+)*/?")
_HEADER = re.compile(r"[A-Za-z][A-Za-z0-9-]*")
_FORBIDDEN_HEADERS = re.compile(
    r"host|.*authorization|cookie|connection|upgrade|te|expect|.*-encoding|content-length|proxy-.*|forwarded"
    r"|x-(forwarded|original|rewrite|http-method|method|envoy)\b.*|x-host|x-real-ip",
    re.IGNORECASE,
)
"""Headers that control a request's routing, identity or framing. A contract may not set them."""
_REMOTE = re.compile(rf"(\S+) by ({HTTP}|{MCP}) at ({CONNECTION_NAME.pattern})")


class RequestHandlerName(Record):
    """The parsed name of an HTTP or MCP handler.

    Commands carry handler names but no contracts, so the name says which connection the compensator needs. It contains
    spaces and therefore cannot collide with a tool name.
    """

    tool_name: str
    kind: str
    connection: str

    def __str__(self) -> str:
        return f"{self.tool_name} by {self.kind} at {self.connection}"


def parse_handler_name(handler: str) -> RequestHandlerName | None:
    """Parse the name of an HTTP or MCP handler. Return None for a Python handler."""
    found = _REMOTE.fullmatch(handler)
    return None if found is None else RequestHandlerName(*found.groups())


class ResponseCase(Record):
    """Matches responses with this status (None: any success) for which `condition` holds ("": always)."""

    status: int | str | None
    condition: str = ""


class RequestSpec(Record):
    """A parsed specification. `template` is the mapping under `http` or `mcp`."""

    kind: str
    template: Mapping[str, Any]
    placeholders: tuple[str, ...]  # the distinct placeholders, except `base`
    cases: Mapping[str, tuple[ResponseCase, ...]]  # by meaning
    output: str = ""  # for a probe: a JMESPath expression over `body` that gives the call's result
    written: str = ""  # for a probe: a JMESPath expression over `body` that gives the value that the call wrote

    @property
    def expressions(self) -> tuple[str, ...]:
        """All the JMESPath expressions that the request evaluates on a step or a response."""
        conditions = (case.condition for cases in self.cases.values() for case in cases)
        texts = (*self.placeholders, *conditions, self.output, self.written)
        return tuple(text for text in texts if text not in ("", KEY_PLACEHOLDER))

    @property
    def placeholders_outside_body(self) -> set[str]:
        parts = [self.template.get(name) for name in ("url", "query", "headers")]
        return set(_find_placeholders(self.kind, parts))


def spec_keys(role: Role) -> tuple[str, ...]:
    """Return the keys that a specification for this role may have."""
    return (HTTP, MCP, *MEANINGS[role], *(("output", "written") if role is Role.PROBE else ()))


def parse_request_spec(where: str, role: Role, given: object) -> RequestSpec:
    """Validate and parse a specification. Raises ContractError."""
    spec = require_mapping(where, given, spec_keys(role))
    if (HTTP in spec) == (MCP in spec):
        raise ContractError(f"{where} must have exactly one of `http` and `mcp`.")
    kind = HTTP if HTTP in spec else MCP
    template = (_http if kind == HTTP else _mcp)(f"{where}.{kind}", spec[kind])
    filled = {**template, "url": template["url"].removeprefix(BASE)} if kind == HTTP else template
    placeholders = tuple(dict.fromkeys(_find_placeholders(f"{where}.{kind}", filled)))
    cases = {name: parse_cases(f"{where}.{name}", kind, name, spec[name]) for name in MEANINGS[role] if name in spec}
    if role is not Role.UNDO and not cases:
        raise ContractError(f"{where} does not say what a response means: add {' and '.join(MEANINGS[role][:2])}.")
    if "in_use_when" in cases and (lacking := [name for name in MEANINGS[role] if name not in cases]):
        raise ContractError(
            f"{where}.in_use_when is checked before the undo, which runs only if the effect is still there and unused. "
            f"Add {' and '.join(lacking)}."
        )
    if "key_refused_when" in cases and KEY_PLACEHOLDER not in placeholders:
        raise ContractError(f"{where}.key_refused_when has no effect, because the request does not send {{key}}.")
    output, written = (
        checked_expression(f"{where}.{name}", spec[name], (BODY,)) if name in spec else ""
        for name in ("output", "written")
    )
    return RequestSpec(kind, filled, placeholders, cases, output, written)


def require_mapping(where: str, given: object, known: Collection[str] | None = None) -> dict[str, Any]:
    """Return `given` as a dict. Raises ContractError if it is not a mapping or has keys outside `known`."""
    if not isinstance(given, Mapping):
        raise ContractError(f"{where} must be a mapping" + (f" with keys from: {', '.join(known)}." if known else "."))
    spec = dict(cast("Mapping[str, Any]", given))
    if known is not None:
        refuse_unknown(where, spec, known)
    return spec


# --- templates ------------------------------------------------------------------------------------------------------


def substituted(template: str, text_of: Callable[[str], str]) -> str:
    """Return a template with each placeholder replaced by the string that `text_of` gives for it."""
    return _PLACEHOLDER.sub(lambda found: found[0][0] if found[1] is None else text_of(found[1]), template)


def sole_placeholder(template: str) -> str | None:
    """Return the placeholder that makes up the whole template, if any. Its value may have any type."""
    found = _PLACEHOLDER.fullmatch(template)
    return None if found is None else found[1]


def _find_placeholders(where: str, template: object) -> Iterator[str]:
    if isinstance(template, dict):
        for name, part in cast("dict[str, object]", template).items():
            if part is None and name.partition(".")[0] in (*ROOTS, KEY_PLACEHOLDER):
                raise ContractError(f'{where}: YAML reads {{{name}}} as a mapping; write "{{{name}}}", in quotes.')
            yield from _find_placeholders(f"{where}.{name}", part)
    elif isinstance(template, list):
        for part in cast("list[object]", template):
            yield from _find_placeholders(where, part)
    elif isinstance(template, str):
        for found in _PLACEHOLDER.finditer(template):
            if len(found[0]) == 1:
                raise ContractError(f"{where} has an unmatched {found[0]}: double it for a literal brace.")
            if found[1] is not None:
                yield found[1] if found[1] == KEY_PLACEHOLDER else checked_expression(where, found[1], ROOTS)


def is_free_header(name: str) -> bool:
    """Return whether `name` is a valid header name that has no part in routing, identity or framing."""
    return _HEADER.fullmatch(name) is not None and _FORBIDDEN_HEADERS.fullmatch(name) is None


def _http(where: str, given: object) -> dict[str, Any]:
    spec = require_mapping(where, given, ("method", "url", "query", "headers", "json", "form"))
    if spec.get("method") not in METHODS:
        raise ContractError(f"{where}.method must be one of {', '.join(METHODS)}.")
    url = spec.get("url")
    if not isinstance(url, str) or not url.startswith(BASE):
        raise ContractError(f'{where}.url must begin with "{BASE}": only a compensator\'s settings can name a host.')
    path = substituted(url.removeprefix(BASE), lambda _: "value")
    if _PATH.fullmatch(path) is None or any(not segment.strip(".") for segment in path.split("/") if segment):
        raise ContractError(
            f'{where}.url must be a plain path after "{BASE}", such as "{BASE}/issues/{{output.number}}", without dot '
            "segments or percent escapes. Put query parameters under `query`."
        )
    if "json" in spec and "form" in spec:
        raise ContractError(f"{where} can have only one body: use either `json` or `form`.")
    for part in ("query", "headers", "form"):
        for name, value in require_mapping(f"{where}.{part}", spec.get(part, {})).items():
            if not isinstance(value, str | int | float):
                raise ContractError(f"{where}.{part}.{name} must be a quoted string or a number.")
            if part == "headers" and not is_free_header(name):
                raise ContractError(
                    f"{where}.headers: a contract cannot set {name!r}; credentials and routing come from a connection."
                )
    return spec


def _mcp(where: str, given: object) -> dict[str, Any]:
    spec = require_mapping(where, given, ("tool", "arguments"))
    tool = spec.get("tool")
    if not isinstance(tool, str) or re.fullmatch(r"[^\s{}]+", tool) is None:
        raise ContractError(f"{where}.tool must be the name of a tool, as its server lists it.")
    return {"tool": tool, "arguments": require_mapping(f"{where}.arguments", spec.get("arguments", {}))}


# --- cases ----------------------------------------------------------------------------------------------------------


def parse_cases(where: str, kind: str, meaning: str, given: object) -> tuple[ResponseCase, ...]:
    """Parse the condition, or the list of conditions, of the option `meaning`. Raises ContractError."""
    items = cast("list[object]", given) if isinstance(given, list) and given else [given]
    return tuple(_case(where, kind, meaning, item) for item in items)


def _case(where: str, kind: str, meaning: str, given: object) -> ResponseCase:
    if isinstance(given, str):
        return ResponseCase(None, _condition(where, meaning, given))
    spec = {"status": given} if isinstance(given, int) else require_mapping(where, given, ("status", "if"))
    status = spec.get("status")
    is_any_error = status == ERROR and "if" not in spec
    if kind == MCP and (status not in (OK, ERROR) or is_any_error):
        raise ContractError(f'{where}: the status of an MCP tool must be "ok", or "error" with an `if` condition.')
    if kind == HTTP and not _may_mean(status, meaning):
        raise ContractError(
            f"{where}: the status {status!r} cannot prove this outcome. Remove it; unlisted responses count as unknown."
        )
    return ResponseCase(status, _condition(where, meaning, spec["if"]) if "if" in spec else "")


def _condition(where: str, meaning: str, given: object) -> str:
    of_guard = [UNDONE_FIRST] if meaning == "in_use_when" else []
    text = checked_expression(where, given, (BODY, *ROOTS, *of_guard))
    if placeholder := _PLACEHOLDER_IN_CONDITION.search(text):
        raise ContractError(f"{where}: a condition is not a template, so {placeholder[0]} would be compared literally.")
    if all(path[0] != BODY for path in paths_read(text)):
        raise ContractError(f"{where}: {text!r} does not read `{BODY}`, so it does not depend on the response.")
    return text


def _may_mean(status: object, meaning: str) -> bool:
    """Return whether a status can prove `meaning`. 3xx, 408 and 5xx prove nothing, and 202 only acceptance."""
    if type(status) is int and status // 100 == 5:
        return meaning == "key_refused_when"  # the outcome stays unknown
    if type(status) is not int or status // 100 not in (2, 4) or status == 408:
        return False
    if status in (404, 410) and meaning == "in_use_when":
        return False
    if status == 202:
        return meaning == "accepted_when"
    return status not in CALLER_REJECTED or meaning.startswith("refused")
