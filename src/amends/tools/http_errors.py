"""Decide what the exception of an HTTP client proves about its request. No client is imported."""

from __future__ import annotations

import errno
import os
import re
import traceback
from collections.abc import Iterator
from contextlib import suppress
from types import FrameType
from typing import Any

from amends.schemas.rules.prevention import HTTP_REFUSAL as HTTP_REFUSAL

TRY_LATER = (425, 429)
REPLAYED = "Idempotent-Replayed"
"""The header of a response that was saved under an idempotency key. Such an error does not end with an outage."""

_INCONCLUSIVE = (408, 409, 499)  # 409 may mean that an earlier try with the same key is still running
_WRITES = ("POST", "PUT", "PATCH", "DELETE")
_RESENT_BY_AIOHTTP = ("PUT", "DELETE")
_REQUESTS = "requests.exceptions.HTTPError"
_HTTPX = ("httpx.HTTPStatusError", "httpx2.HTTPStatusError")
_AIOHTTP = "aiohttp.client_exceptions.ClientResponseError"
_URLLIB = "urllib.error.HTTPError"
_THEIR_BASES = (
    "requests.exceptions.RequestException",
    "httpx.HTTPError",
    "httpx2.HTTPError",
    "aiohttp.client_exceptions.ClientError",
    "urllib.error.URLError",
)
_CAUSES_MAX = 8
_NOT_CONNECTED = re.compile(
    r"httpx2?\.(ConnectError|ConnectTimeout|PoolTimeout)|urllib3\.exceptions\.ConnectTimeoutError"
    r"|aiohttp\.client_exceptions\.(ClientConnectorError|ConnectionTimeoutError)"
)
# Clients and SDKs share no base class for a failed connection, but they name theirs alike.
_NO_ANSWER = re.compile(
    r"(Connection|ConnectionClosed|Network|RemoteProtocol|\.Protocol|Proxy|Timeout|ChunkedEncoding|ClientPayload)(Error|Exception)$"
    r"|\.(Timeout|gaierror|IncompleteRead)$|^psycopg2?\.OperationalError$"
)
_CONFLICT = re.compile("Exists|Conflict|Duplicate|Unique")
_AWS_THROTTLING = re.compile("Throttl|ThroughputExceeded|RequestLimitExceeded")  # these can come with a 400
_OAUTH_OUTAGES = ("server_error", "temporarily_unavailable")  # RFC 6749, 4.1.2.1


class HttpRefusal(Exception):  # noqa: N818 - named after the condition
    """In `refused_by`, stands for an error of a common HTTP client that proves a write had no effect.

    That is a 4xx response, or a request that was never sent because DNS, the connection or the TLS handshake failed.
    The clients are requests, httpx, httpx2, aiohttp and urllib, and the caller still gets their own exception. These
    errors do not match, so their outcome stays unknown:

    - A 5xx, 408 or 499, after which the service may have acted, and a 409, which can mean that an earlier try is still
      running. If your service refuses with 409, raise an exception of your own for it.
    - A timeout or a broken connection after the client has connected.
    - The failure of anything but a POST, PUT, PATCH or DELETE, because a failed read says nothing about a write.
    - A failure after a redirect, or after a retry by the adapter of requests.
    - With aiohttp, the failure of a PUT or DELETE, which it sends again unseen if the connection breaks, and the 400
      with which it reports a response that it cannot parse.
    - The errors of SDKs, which often retry unseen, even if they extend a client's error. List their own classes.

    Use it only if the function sends one write, once, with no retry loop: a refusal says nothing about earlier
    requests. In an undo's `refused_for_good_by`, 425, a rate limit and an unsent request are still retried. In a
    contract file, write the string "amends.tools.HttpRefusal".
    """

    __module__ = "amends.tools"  # contracts record it by this path


def is_refusal(status: int) -> bool:
    """Return whether a status means by default that the request had no effect."""
    return status // 100 == 4 and status not in _INCONCLUSIVE


def is_unavailable_status(status: int, retry_after_ms: int = 0) -> bool:
    """Return whether a response says that the service cannot serve requests at present."""
    return status in (408, *TRY_LATER) or status // 100 == 5 or (status >= 400 and retry_after_ms > 0)


def is_unavailable(error: BaseException, retry_after_ms: int = 0) -> bool:
    """Return whether an exception, or one that it wraps, says that a service is unreachable, slow or overloaded."""
    with suppress(Exception):  # an attribute may be a property
        for cause in unwrap(error):
            if status := find_http_status(cause) or _find_aws_status(cause) or _find_retried_status(cause):
                headers = getattr(getattr(cause, "response", cause), "headers", None) or {}
                return is_unavailable_status(status, retry_after_ms) and REPLAYED not in headers
            has_no_route = isinstance(cause, OSError) and cause.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH)
            if has_no_route or any(map(_NO_ANSWER.search, _class_names(cause))):
                return True
            # The errors of token endpoints have no status. google-auth has a flag, and OAuth clients have a code.
            if getattr(cause, "retryable", None) is True or getattr(cause, "error", None) in _OAUTH_OUTAGES:
                return True
    return False


def may_follow_landed_try(refusal: BaseException) -> bool:
    """Return whether a client's retry could get this refusal after its first try has landed. A decline could not."""
    is_conflict = any(
        find_http_status(each) == 409 or _CONFLICT.search(type(each).__name__) for each in unwrap(refusal)
    )
    return is_conflict or is_unsent(refusal) or is_unavailable(refusal)


def name_error(error: Exception) -> str:
    """Return an exception's class and system error, but not its message, which may quote a secret."""
    codes = [each.errno for each in unwrap(error) if isinstance(each, ConnectionError) and each.errno]
    return ": ".join([type(error).__name__, *map(os.strerror, codes[:1])])


def _class_names(error: object) -> list[str]:
    return [f"{kind.__module__}.{kind.__qualname__}" for kind in type(error).__mro__]


def _find_aws_status(error: Any) -> int | None:
    if "botocore.exceptions.ClientError" not in _class_names(error):
        return None
    is_throttled = _AWS_THROTTLING.search(error.response["Error"]["Code"])
    return 429 if is_throttled else int(error.response["ResponseMetadata"]["HTTPStatusCode"])


def _find_retried_status(error: BaseException) -> int | None:
    """Return the status that has used up urllib3's retries, which only its message has."""
    found = "urllib3.exceptions.ResponseError" in _class_names(error) and re.search(r"\d{3}", str(error))
    return int(found[0]) if found else None


def find_http_status(error: BaseException) -> int | None:
    """Return the HTTP status in the exception of a common client or SDK, or None."""
    with suppress(Exception):  # an attribute may be a property
        for holder in (error, getattr(error, "response", None)):
            for name in ("status_code", "http_status", "status"):
                if isinstance(status := getattr(holder, name, None), int):
                    return status
    return None


def is_unsent(error: object) -> bool:
    """Return whether a client's last try failed while it connected, which includes DNS and the TLS handshake."""
    if any(map(_NOT_CONNECTED.fullmatch, _class_names(error))):
        return True
    # urllib and urllib3 use the same classes for the errors of connecting and of sending.
    return any(frame.f_code.co_name == "connect" for frame in _find_frames(error, "http.client", "urllib3.connection"))


def is_http_refusal(error: Any, class_name: str) -> bool:
    """Return whether `HttpRefusal` stands for `error`, whose own class has the given qualified name."""
    try:
        if class_name == _REQUESTS:
            retried = getattr(getattr(error.response.raw, "retries", None), "history", ())
            method = error.response.request.method
            earlier = error.response.history or retried
        elif class_name in _HTTPX:
            method = error.request.method
            earlier = error.response.history
        elif class_name == _AIOHTTP and error.__cause__ is None:  # with a cause, the status is its parser's
            method = error.request_info.method
            earlier = method in _RESENT_BY_AIOHTTP or error.history or _has_earlier_try(error)
        elif class_name == _URLLIB:
            method = error.fp._method
            earlier = ()  # urllib follows the redirect of a write only with a GET
        else:
            return is_unsent(error) and _is_only_write(error, class_name.partition(".")[0])
    except Exception:  # the client did not build it, so it proves nothing
        return False
    return method in _WRITES and not earlier and is_refusal(find_http_status(error) or 0)


def _is_only_write(error: Any, client: str) -> bool:
    """Return whether a request without a response was a write, and was the client's first try."""
    if client in ("requests", "httpx", "httpx2"):
        method = error.request.method
    elif client == "urllib":
        method = _find_frames(error, "urllib.request")[-1].f_locals["req"].get_method()
    elif client == "aiohttp":
        frames = _find_frames(error, "aiohttp.client")
        method = next(each.f_locals["method"].upper() for each in frames if "method" in each.f_locals)
        if method in _RESENT_BY_AIOHTTP:
            return False
    else:
        return False
    return method in _WRITES and not _has_earlier_try(error) and not _follows_lost_answer(error)


def _follows_lost_answer(error: BaseException) -> bool:
    """Return whether the tool itself has tried again while it handled an error, as if its service had crashed."""
    handled = error.__context__
    while handled is not None:
        is_the_clients = any(name in _THEIR_BASES for name in _class_names(handled))
        if is_the_clients and not is_unsent(handled):
            return True
        handled = handled.__context__
    return False


def _has_earlier_try(error: BaseException) -> bool:
    """Look for a redirect or a retry in the client's variables, because its exception does not list them."""
    frames = _find_frames(
        error, "aiohttp.client", "httpx._client", "httpx2._client", "requests.sessions", "urllib3.connectionpool"
    )
    return any(
        frame.f_locals.get("history")
        or getattr(frame.f_locals.get("retries"), "history", ())
        or frame.f_code.co_name == "resolve_redirects"
        for frame in frames
    )


def _find_frames(error: object, *modules: str) -> list[FrameType]:
    frames = (frame for cause in unwrap(error) for frame, _ in traceback.walk_tb(cause.__traceback__))
    return [frame for frame in frames if frame.f_globals.get("__name__") in modules]


def unwrap(error: object) -> Iterator[BaseException]:
    """Yield an exception and those that it wraps. Its `__context__` may be unrelated, and is left out."""
    for _ in range(_CAUSES_MAX):
        if not isinstance(error, BaseException):
            return
        yield error
        inner = (error.__cause__, vars(error).get("reason"), *error.args)
        error = next((each for each in inner if isinstance(each, BaseException)), None)


def matches_any_status(class_name: str) -> bool:
    """Return whether an HTTP client's exception class also covers a 5xx, after which the service may have acted."""
    return class_name in (_REQUESTS, *_HTTPX, _AIOHTTP, _URLLIB, *_THEIR_BASES)
