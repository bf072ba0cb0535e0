"""The one rule that decides whether a returned value or the body of a successful response reports an error.

By default, a call or an undo whose result reports an error has an unknown outcome. The signs of an error depend on the
value's `Source`. Each source counts the signs of those above it, and adds its own:

    Source          Further signs
    RETURN_VALUE    an exception; `is_error` or `isError` is true (MCP); `status` is "error" (LangChain)
    AGENT_RESULT    `ok` or `success` is false; unless one of them is true, `status` is "failed", or `error` is true,
                    a text or an object; also in MCP's structured content
    READ_RESPONSE   any `error` or `errors`; the body is `false`; names in any case; and the same signs, except
                    `status`, in a list's items, in `result` and in JSON inside a string
    WRITE_RESPONSE  `status` in those nested values too
    UNDO_RESPONSE   `status` says that the work is not finished, such as "pending"

`reported_error` never interprets free text. Tools that answer a model often report errors in words, so a protected
agent and the MCP proxy also apply `is_error_text`. "failover" and "0 errors" are ordinary results. An undo may return
what such a tool has answered, so it is judged in the same way, by `find_error`.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from enum import IntEnum
from typing import Any, cast

_FLAGS = ("is_error", "isError")
_STATUS = "status"
_SUCCESS_FLAGS = ("ok", "success")
_SIGNS = frozenset({*_FLAGS, *_SUCCESS_FLAGS, _STATUS, "error", "structuredContent", "structured_content"})
"""The fields in which a tool's result can report an error."""
_FAILED = ("error", "fail", "failed", "failure")
_UNFINISHED = ("pending", "queued", "processing", "requires_action")
_ABSENT = object()
_NO_ERROR = frozenset({str, int, float, bool, bytes, list, tuple, type(None)})
_MCP_FIELDS = frozenset({"content", "structuredContent", "structured_content", "_meta", "meta", *_FLAGS})

ERROR_TEXT = re.compile(
    r"""
      \[?error\]?\s*(?::|!|-\s|$) | \[error\] | (?:MCP\ )?error\ \(?-?\d+\)?:
    | error\ (?:occurred|while|when|in\ tool|from\ tool)\b
    | error\ (?!(?:alert|handl|logg|monitor|report|track)ing)\w+ing\b  # "Error executing tool", but no feature's name
    | an\ (?:unexpected\ )?error\ (?:has\ )?occurred | (?:I\ )?encountered\ (?:an\ )?error
    | tool\ (?:\S+\ )?(?:error:|failed\b) | failed(?::|\ to\b)
    | (?-i:(?:[\w.]*[A-Z]\w*Error|[\w.]*Exception)[:(] | Traceback\ \(most\ recent\ call)
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""How the agent frameworks, MCP servers and Python begin a text that reports an error."""


class Source(IntEnum):
    """Where a value comes from, which decides how readily it counts as an error."""

    RETURN_VALUE = 1
    """A declared tool that a program calls. Its code can raise an exception, so only explicit error results count."""
    AGENT_RESULT = 2
    """A tool that answers a model. A false alarm rolls the run back, so a list of partial `errors` does not count."""
    READ_RESPONSE = 3
    """A service that may answer 200 whatever happened. The `status` of the objects that it lists is only data."""
    WRITE_RESPONSE = 4
    """The same for a write. A new object whose status is "pending" does exist."""
    UNDO_RESPONSE = 5
    """The same for an undo, which must not count as done while it is pending."""


def reported_error(value: object, source: Source = Source.RETURN_VALUE) -> str | None:
    """Return a description of the error that `value` reports, or None. It quotes no free text of the value.

    As with an undeclared exception, the outcome of such a call is UNKNOWN. A contract overrides this rule for a
    response with `succeeded_when`, `undone_when` or `passes_when`.
    """
    if source >= Source.READ_RESPONSE:
        try:
            return _error_in_body(value, source, is_nested=False)
        except RecursionError:
            return "it is nested too deeply to inspect"
    if type(value) in _NO_ERROR or (type(value) is dict and _SIGNS.isdisjoint(value)):
        return None
    if source is Source.RETURN_VALUE:
        return _explicit_error(value)
    return _explicit_error(value) or _error_for_model(value)


def is_error_text(text: str, pattern: re.Pattern[str] = ERROR_TEXT) -> bool:
    """Return whether a text begins like an error, or is a JSON object that reports one."""
    with suppress(RecursionError):
        if text.startswith("{") and reported_error(parse_json(text), Source.AGENT_RESULT):
            return True
    return pattern.match(text) is not None


def find_error(value: object) -> str | None:
    """Like `reported_error`, with every sign that counts by default in a tool's answer to a model."""
    if is_error_text(find_text(value) or ""):
        return "it returned a text that reports an error"
    return reported_error(value, Source.AGENT_RESULT)


def find_text(value: object) -> str | None:
    """Return a result's text without leading spaces, or None if the result is data.

    Text can be a string, a list of text blocks, a string in `result`, or a framework's or MCP's wrapper around one.
    """
    if isinstance(value, str):
        return value.lstrip()
    if type(value) is tuple:  # a text with an artifact
        return find_text(value[0]) if len(value) == 2 and isinstance(value[0], str) else None
    if isinstance(value, list):
        blocks = cast("list[object]", value)
        text = _field(blocks[0], "text") if blocks and _field(blocks[0], "type") == "text" else None
        return text.lstrip() if isinstance(text, str) else None
    if isinstance(value, Mapping):
        names = cast("Mapping[object, object]", value).keys()
        if names == {"result"} and isinstance(wrapped := _field(value, "result"), str):
            return wrapped.lstrip()
        is_mcp = names <= _MCP_FIELDS
    elif isinstance(_field(value, "tool_call_id"), str):  # LangChain's `ToolMessage`
        return find_text(_field(value, "content"))
    elif isinstance(wrapped := _field(value, "return_value"), str):  # Pydantic AI's `ToolReturn`
        return wrapped.lstrip()
    else:
        is_mcp = any(_field(value, flag) is not _ABSENT for flag in _FLAGS)
    content = _field(value, "content") if is_mcp else None
    return find_text(content) if isinstance(content, list) else None


def find_structured(value: object) -> object:
    """Return the structured content of an MCP result, or None."""
    return _field(value, "structuredContent", None) or _field(value, "structured_content", None)


def _explicit_error(value: object) -> str | None:
    if isinstance(value, BaseException):
        return f"it returned a {type(value).__name__}"
    for flag in _FLAGS:
        if _field(value, flag) is True:
            return f"it returned {flag} = true"
    status = _field(value, _STATUS)
    if isinstance(status, str) and str.__str__(status).lower() == "error":
        return 'it returned status = "error"'
    return None


def _error_for_model(value: object) -> str | None:
    if not isinstance(value, Mapping) or any(_field(value, flag) is True for flag in _SUCCESS_FLAGS):
        return None
    error = _field(value, "error")
    if error is True or (isinstance(error, str | Mapping) and error):  # a number may be a measurement
        return "it returned an error field"
    if isinstance(status := _field(value, _STATUS), str) and status.lower() in _FAILED:
        return f'it returned status = "{status.lower()}"'
    inner = find_structured(value)
    return _denied_success(value) or (_error_for_model(inner) if inner else None)


def _error_in_body(body: object, source: Source, *, is_nested: bool) -> str | None:
    if isinstance(body, str):  # an MCP server wraps a tool's text result, which is often JSON itself
        return _error_in_body(parse_json(body), source, is_nested=is_nested)
    if isinstance(body, list):
        items = (item for item in cast("list[object]", body) if isinstance(item, dict))
        return next(filter(None, (_error_in_body(item, source, is_nested=True) for item in items)), None)
    if not isinstance(body, dict):
        return "it returned false" if body is False else None
    fields = {str(name).lower(): each for name, each in cast("dict[object, object]", body).items()}
    if fields.get("error") or fields.get("errors") or any(fields.get(flag.lower()) is True for flag in _FLAGS):
        return "it returned an error field"
    status = fields.get(_STATUS)
    if isinstance(status, str) and not (is_nested and source is Source.READ_RESPONSE):
        status = status.lower()
        if status in _FAILED or (source is Source.UNDO_RESPONSE and status in _UNFINISHED):
            return f'it returned status = "{status}"'
    # JSON-RPC and MCP servers wrap the return value in `result`.
    return _denied_success(fields) or _error_in_body(fields.get("result"), source, is_nested=True)


def _denied_success(value: object) -> str | None:
    return next((f"it returned {flag} = false" for flag in _SUCCESS_FLAGS if _field(value, flag) is False), None)


def parse_json(text: str) -> object:
    """Return the value that a text holds as JSON, or None."""
    try:
        return json.loads(text)
    except ValueError:
        return None


def _field(value: object, name: str, default: object = _ABSENT) -> Any:
    if type(value) is dict or isinstance(value, Mapping):
        return cast("Mapping[object, object]", value).get(name, default)
    try:
        return getattr(value, name, default)
    except Exception:  # a property that raises does not count as an error report
        return default
