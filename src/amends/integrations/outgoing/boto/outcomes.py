"""Classify one try of an AWS request. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from amends.tools.definition.handlers import is_one_of
from amends.tools.http_errors import is_unsent

_NOT_SENT = ("botocore.exceptions.EndpointConnectionError", "botocore.exceptions.ConnectTimeoutError")
_INCONCLUSIVE_CODES = frozenset({"RequestTimeout", "RequestTimeoutException", "TransactionInProgressException"})
_PARTIAL_FAILURES = frozenset({("TerminateInstances", "OperationNotPermitted")})  # other zones are still terminated


def read_status(response: Mapping[str, Any]) -> int:
    """Return a parsed response's status. For an error that S3 sends with status 200, botocore reports 500 here."""
    return int(response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))


def read_error_code(response: Mapping[str, Any]) -> str:
    """Return the code of an error response, or its status as text if the body has no code."""
    return str(response.get("Error", {}).get("Code") or read_status(response))


def _is_unsent(error: BaseException) -> bool:
    if not is_one_of(error, _NOT_SENT):
        return False
    cause = getattr(error, "kwargs", {}).get("error")
    is_async = type(cause).__module__.startswith(("aiohttp", "httpx"))
    return not is_async or is_unsent(cause)  # aiobotocore uses the same error for a broken connection


def had_no_effect(operation: str, response: Mapping[str, Any] | None, error: BaseException | None) -> bool:
    """Return whether a try certainly changed nothing: it was never sent, or AWS redirected or rejected it."""
    if response is None:
        return error is not None and _is_unsent(error)
    status = read_status(response)
    code = read_error_code(response)
    if status in (301, 307) or (status == 503 and code == "RequestLimitExceeded"):
        return True
    is_from_aws = not code.isdecimal()  # a proxy's error page has no code
    is_conclusive = status != 408 and code not in _INCONCLUSIVE_CODES and (operation, code) not in _PARTIAL_FAILURES
    return 400 <= status < 500 and is_from_aws and is_conclusive
