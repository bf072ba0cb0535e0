"""Intercepts direct use of `urllib3`. A step covers one `urlopen`, which calls itself for each retry and redirect."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping
from functools import partial
from http.client import responses as reasons
from typing import Any
from urllib.parse import urlsplit, urlunsplit

import urllib3
from urllib3 import exceptions

from amends.integrations._modes import SYNC, complete
from amends.integrations._patching import patch
from amends.integrations.outgoing import bodies
from amends.integrations.outgoing.clients.layers import handled_above, is_handled_above
from amends.integrations.outgoing.clients.tries import counting_try
from amends.integrations.outgoing.planning import plan_call
from amends.integrations.outgoing.responses import Response
from amends.integrations.outgoing.steps import make_call
from amends.integrations.outgoing.transfer import Trace, begin_hop, current_trace, ending, lowercase
from amends.tools.http_errors import is_unsent

# The parameters of `urlopen` that follow the method and the URL.
_MANAGER_PARAMETERS = ("redirect",)
_POOL_PARAMETERS = (
    *("body", "headers", "retries", "redirect", "assert_same_host", "timeout", "pool_timeout", "release_conn"),
    *("chunked", "body_pos", "preload_content", "decode_content"),
)
_CAPTURE_OPTIONS = ("retries", "redirect", "assert_same_host", "timeout", "pool_timeout")
_BEFORE_CONNECTING = (
    exceptions.ClosedPoolError,
    exceptions.EmptyPoolError,
    exceptions.HostChangedError,
    exceptions.LocationValueError,
)


def install() -> Callable[[], None]:
    """Patch `urllib3`."""
    return patch(
        (urllib3.PoolManager, "urlopen", partial(_open, _MANAGER_PARAMETERS)),
        (urllib3.HTTPConnectionPool, "urlopen", partial(_open, _POOL_PARAMETERS)),
        (urllib3.HTTPConnectionPool, "_make_request", _send_try),
    )


def build_response(response: Response, **options: Any) -> urllib3.HTTPResponse:
    """Return urllib3's form of a recorded response."""
    body = io.BytesIO(response.body or b"")
    reason = reasons.get(response.status, "")
    return urllib3.HTTPResponse(body, dict(response.headers), response.status, reason=reason, **options)


class _Transfer:
    """A request of a pool or a pool manager. `send` takes the method, the URL and the options of `urlopen`."""

    def __init__(self, owner: Any, method: str, url: str, options: dict[str, Any], send: Callable[..., Any]) -> None:
        self.method = method
        self.url = _absolute(owner, url)
        self._given_url = url
        self._options = options
        self._send = send
        self._headers = options.get("headers", owner.headers)
        if self._headers is None:
            self._headers = owner.headers if isinstance(owner, urllib3.HTTPConnectionPool) else {}
        self._is_preloaded = options.get("preload_content", True)
        self._content: bytes | None = None
        self._trace = Trace()

    def headers(self) -> Mapping[str, str]:
        return lowercase(self._headers)

    def body(self) -> bytes | None:
        body = self._options.get("body")
        if isinstance(body, str):
            return body.encode(errors="replace")
        return bytes(body or b"") if isinstance(body, bytes | bytearray | memoryview | None) else None

    def changed(self, headers: Mapping[str, str], body: bytes | None = None) -> dict[str, Any]:
        """Return the options with these headers set and, unless it is None, this body."""
        if not headers:
            return self._options
        merged = self._headers.copy()
        replaced = lowercase(headers)
        for name in [name for name in merged if lowercase({name: ""}).keys() <= replaced.keys()]:
            del merged[name]
        merged.update(headers)
        return {**self._options, "headers": merged, **({} if body is None else {"body": body})}

    def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        self._trace = current_trace()
        response = self._send(self.method, self._given_url, **self.changed(headers, body))
        if self._is_preloaded:
            content = response.data or b""
        elif bodies.is_worth_buffering(response.status, lowercase(response.headers)):  # generated SDKs never preload
            content = response.read(decode_content=False)
            response.release_conn()
            response = _with_body(response, content)
        else:
            return response
        is_decoded = self._is_preloaded and response.decode_content
        self._content = content if is_decoded else bodies.decompress(lowercase(response.headers), content)
        return response

    def get(self, url: str, headers: Mapping[str, str]) -> Response:
        if self._given_url != self.url:  # a pool takes only the path and the query
            url = urlunsplit(urlsplit(url)._replace(scheme="", netloc=""))
        options = {name: value for name, value in self._options.items() if name in _CAPTURE_OPTIONS}
        response = self._send("GET", url, headers=dict(headers), **options)
        return Response(response.status, lowercase(response.headers), response.data or b"")

    def describe(self, result: Any, trace: Trace) -> Response | None:
        if isinstance(result, Exception):
            return None
        redirects = trace.redirects
        method = "GET" if 303 in redirects else self.method.upper()
        path = urlsplit(result.geturl() or "").path
        return Response(result.status, lowercase(result.headers), self._content, redirects, method, path)

    def is_unsent(self, error: Exception) -> bool:
        cause = error.reason if isinstance(error, exceptions.MaxRetryError) else error
        return not self._trace.tries and (is_unsent(error) or isinstance(cause, _BEFORE_CONNECTING))

    def rebuild(self, response: Response) -> urllib3.HTTPResponse:
        return build_response(response, preload_content=self._is_preloaded, request_url=self._given_url)


def _absolute(owner: Any, url: str) -> str:
    if not isinstance(owner, urllib3.HTTPConnectionPool):
        return url if "://" in url else f"http://{url}"
    if not url.startswith("/"):
        return url
    host = f"[{owner.host}]" if ":" in owner.host else owner.host
    return f"{owner.scheme}://{host}{f':{owner.port}' if owner.port else ''}{url}"


def _with_body(response: Any, content: bytes) -> urllib3.HTTPResponse:
    """Return an unread copy of a response whose body has been read."""
    return urllib3.HTTPResponse(
        io.BytesIO(content),
        response.headers,
        response.status,
        response.version,
        reason=response.reason,
        preload_content=False,
        decode_content=response.decode_content,
        retries=response.retries,
        enforce_content_length=False,
        request_url=response.geturl(),
        auto_close=response.auto_close,
    )


def _open(names: tuple[str, ...], original: Any, owner: Any, method: str, url: str, *rest: Any, **options: Any) -> Any:
    call = None
    if not is_handled_above() and isinstance(url, str):
        named = {**dict(zip(names, rest, strict=False)), **options}
        call = plan_call(_Transfer(owner, method, url, named, partial(original, owner)))
    return original(owner, method, url, *rest, **options) if call is None else make_call(call)


def _send_try(original: Any, pool: Any, conn: Any, method: str, url: str, *rest: Any, **options: Any) -> Any:
    def send(options: dict[str, Any]) -> Any:
        trace = current_trace()  # a 302 often follows a write that has been made, and urllib3 then sends it again
        trace.has_hidden_try |= trace.statuses[-1:] == [302]
        with counting_try() as note_status, handled_above():
            response = original(pool, conn, method, url, *rest, **options)
            note_status(getattr(response, "status", 0))
        return response

    if is_handled_above():
        return original(pool, conn, method, url, *rest, **options)
    transfer = _Transfer(pool, method, url, options, send)
    hop = complete(begin_hop(SYNC, transfer))
    if hop is None:
        return send(options)
    with ending(hop) as end:
        response = send(transfer.changed(hop.headers))
        end(response.status, lowercase(response.headers))
    return response
