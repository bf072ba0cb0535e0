"""Detect errors that a tool returns instead of raising.

A result counts as an error if it is an exception, has `is_error` or `isError` set (MCP), or has `status="error"`
(LangChain). Free text is never interpreted, so a string containing "failover" or "0 errors" is an ordinary result.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

_FLAGS = ("is_error", "isError")
_STATUS = "status"
_FIELDS = frozenset({*_FLAGS, _STATUS})
_ABSENT = object()
_NO_ERROR = frozenset({str, int, float, bool, bytes, list, tuple, type(None)})


def reported_error(value: object) -> str | None:
    """Return a description of the error that `value` reports, or None. Nested values are not inspected.

    As with an undeclared exception, the outcome of such a call is UNKNOWN.
    """
    if type(value) in _NO_ERROR or (type(value) is dict and _FIELDS.isdisjoint(value)):
        return None
    if isinstance(value, BaseException):
        return f"it returned a {type(value).__name__}"
    for flag in _FLAGS:
        if _field(value, flag) is True:
            return f"it returned {flag} = true"
    status = _field(value, _STATUS)
    if isinstance(status, str) and str.__str__(status).lower() == "error":
        return 'it returned status = "error"'
    return None


def _field(value: object, name: str) -> Any:
    if type(value) is dict or isinstance(value, Mapping):
        return cast("Mapping[object, object]", value).get(name, _ABSENT)
    try:
        return getattr(value, name, _ABSENT)
    except Exception:  # a property that raises does not count as an error report
        return _ABSENT
