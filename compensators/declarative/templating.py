"""Fill a request template with the values of a step. No I/O.

The values come from agents and external services, so they must not change the request's structure: a value stays within
one path segment or one header line. Nothing is guessed. A value that is missing, or is invalid in its position, raises
`Unfit`.

An `http` request has `method`, `url`, `query`, `headers`, and `json` or `form`. An `mcp` request has `tool` and
`arguments`. Their strings can contain placeholders:

- `{output.id}`: A JMESPath expression over `input`, `output`, `captured` and `external_resource_ids`. Secret arguments
  are not available.
- `{base}`: The connection's URL.
- `{key}`: The idempotency key. A probe gets the call's key. A verify handler gets the undo's key, so the undo must send
  that key.
- `{{`: A literal brace.

A string that is exactly one placeholder keeps the value's type. Values are escaped, including `/`. If a value is null,
is empty outside a body, or would escape the path, amends sends nothing and opens an incident. An operator can supply
another value with `--decision edit-args --arguments '{"output.number": 7}'`. An undo's `optional_arguments` can list
`input.*` placeholders that only the body uses. A field that is exactly one of them is left out if it is absent or null.

An undo that sends `{key}` defaults to `idempotency: key` and may be re-sent. Declare `neither` if the service does not
deduplicate by it. A compensator never re-sends a call whose undo is a request, so give its tool a probe.
"""

from __future__ import annotations

import json
import re
from collections.abc import Container, Mapping
from typing import Any, cast

from pydantic_core import to_jsonable_python

from amends.schemas._record import Record
from amends.schemas.payload.codec import contains_not_kept
from amends.tools.arguments.expressions import SEARCH_ERRORS, search
from amends.tools.arguments.secrets import percent_encoded
from amends.tools.overrides.request_spec import RequestSpec, sole_placeholder, substituted
from amends.tools.step import Step

_ESCAPE = re.compile(r"%(?:25)*([0-9A-Fa-f]{2})")
_CLIMBS = re.compile(r"(?:^|[/\\])\s*\.[.\s]*(?:$|[/\\;?#\x00])")
_LINE = re.compile(r"[\x20-\x7e]*")

_WHOLE_END = 2**53  # floats lose integer precision from here on


class Unfit(Exception):  # noqa: N818 - named after the condition
    """The request cannot be built from the recorded values. The message never contains a value."""


class HttpMessage(Record):
    method: str
    target: str  # path and query, appended to the connection's base path
    headers: Mapping[str, str]
    body: bytes | None


class _Values(dict[str, Any]):
    """The values of a request's placeholders, without the optional ones that found nothing."""

    def __missing__(self, text: str) -> Any:
        raise Unfit(f"{{{text}}} finds nothing, and only a whole field of the body can be left out")


def build_expression_root(step: Step) -> dict[str, Any]:
    """Return the step data that expressions can read."""
    ids = dict(step.external_resource_ids)
    return {"input": dict(step.input), "output": step.output, "captured": step.captured, "external_resource_ids": ids}


def evaluate_or_none(text: str, root: Mapping[str, Any]) -> Any:
    """Evaluate an expression. Return None if it finds nothing, fails, or finds a value that was not recorded."""
    try:
        value = search(text, root)
    except SEARCH_ERRORS:
        return None
    return None if contains_not_kept(value) else value


def resolve_placeholders(
    request: RequestSpec,
    known: Mapping[str, Any],
    root: Mapping[str, Any],
    root_name: str = "the recorded step",
    optional: Container[str] = (),
) -> dict[str, Any]:
    """Return each placeholder's JSON value, taken from `known` or else evaluated against `root`. Raises Unfit."""
    values = {text: known[text] if text in known else evaluate_or_none(text, root) for text in request.placeholders}
    values = {text: value for text, value in values.items() if value is not None or text not in optional}
    for text, value in values.items():
        if value is None or contains_not_kept(value):
            raise Unfit(f"{{{text}}} finds nothing in {root_name}")
    try:
        jsonable = cast("dict[str, Any]", to_jsonable_python(values))
        json.dumps(jsonable, allow_nan=False)
    except ValueError:
        raise Unfit("a recorded value cannot be represented as JSON") from None
    return _Values(jsonable)


def fill_template(template: object, values: Mapping[str, Any]) -> Any:
    """Substitute `values` for the placeholders in the strings of a JSON template. Raises Unfit."""
    if isinstance(template, dict):
        fields = cast("dict[str, object]", template).items()
        return {name: fill_template(part, values) for name, part in fields if not _is_left_out(part, values)}
    if isinstance(template, list):
        return [fill_template(part, values) for part in cast("list[object]", template)]
    if not isinstance(template, str):
        return template
    placeholder = sole_placeholder(template)
    return substituted(template, lambda text: _text(text, values[text])) if placeholder is None else values[placeholder]


def _is_left_out(field: object, values: Mapping[str, Any]) -> bool:
    placeholder = sole_placeholder(field) if isinstance(field, str) else None
    return placeholder is not None and placeholder not in values


def http_message(template: Mapping[str, Any], values: Mapping[str, Any]) -> HttpMessage:
    """Build the HTTP request from a template. Raises Unfit."""
    path = substituted(template["url"], lambda text: _segment(text, values[text]))
    # Servers and proxies unescape a path before resolving "..", and some do so twice.
    if _CLIMBS.search(_ESCAPE.sub(lambda found: chr(int(found[1], 16)), path)):
        raise Unfit("a value would leave the path of the URL")
    query = _form_encode(_naming(template.get("query", {}), values))
    headers = {name.lower(): text for name, text in _naming(template.get("headers", {}), values).items()}
    if not all(_LINE.fullmatch(value) for value in headers.values()):
        raise Unfit("a value contains characters that are not allowed in a header")
    body = None
    if "json" in template:
        body = json.dumps(fill_template(template["json"], values)).encode()
        headers.setdefault("content-type", "application/json")
    elif "form" in template:
        body = _form_encode(fill_template(template["form"], values)).encode()
        headers.setdefault("content-type", "application/x-www-form-urlencoded")
    return HttpMessage(template["method"], f"{path}?{query}" if query else path, headers, body)


def _text(name: str, value: object) -> str:
    if not isinstance(value, str | int | float):
        raise Unfit(f"{name} is a {type(value).__name__}; expected a string or a number")
    if isinstance(value, float) and abs(value) >= _WHOLE_END:
        raise Unfit(f"{name} is a float too large to be exact")
    if isinstance(value, float) and value.is_integer():  # protobuf and some models give the id 7 as 7.0
        return str(int(value))
    return value if isinstance(value, str) else json.dumps(value)


def _name(name: str, value: object) -> str:
    """Return the text of a value that identifies a resource, and so must not be empty."""
    text = _text(name, value)
    if not text.strip():
        raise Unfit(f"{name} is empty: the request could apply to all resources instead of one")
    return text


def _naming(fields: Mapping[str, object], values: Mapping[str, Any]) -> dict[str, str]:
    return {
        name: substituted(_text(name, template), lambda text: _name(text, values[text]))
        for name, template in fields.items()
    }


def _segment(name: str, value: object) -> str:
    text = _name(name, value)
    if isinstance(value, bool) or not text.strip("/\\ "):
        raise Unfit(f"{name} is not a valid path segment")
    return _percent_escape(text)


def _form_encode(fields: Mapping[str, object]) -> str:
    return "&".join(f"{_percent_escape(name)}={_percent_escape(_text(name, value))}" for name, value in fields.items())


def _percent_escape(text: str) -> str:
    return percent_encoded(text.encode("utf-8", "surrogatepass"))
