"""Intercepts `requests`. A step covers one `Session.send`, which calls itself for each redirect."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, cast
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter
from requests.structures import CaseInsensitiveDict

from amends.integrations._modes import SYNC, complete
from amends.integrations._patching import patch
from amends.integrations.outgoing.clients.layers import handled_above
from amends.integrations.outgoing.clients.urllib3_client import build_response
from amends.integrations.outgoing.planning import plan_call
from amends.integrations.outgoing.responses import Response, is_refusal
from amends.integrations.outgoing.steps import make_call
from amends.integrations.outgoing.transfer import Trace, begin_hop, current_trace, ending, lowercase
from amends.tools.http_errors import is_unsent


def install() -> Callable[[], None]:
    """Patch `requests`."""
    return patch((requests.Session, "send", _send), (HTTPAdapter, "send", _send_hop))


class _Transfer:
    def __init__(self, request: Any, send: Callable[..., Any], *, is_streamed: bool = False) -> None:
        self.method = str(request.method)
        self.url = str(request.url)
        self._request = request
        self._send = send
        self._is_streamed = is_streamed

    def headers(self) -> Mapping[str, str]:
        return lowercase(self._request.headers)

    def body(self) -> bytes | None:
        body = self._request.body or b"" if isinstance(self._request.body, str | bytes | None) else None
        return body.encode(errors="replace") if isinstance(body, str) else body

    def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        request = self._request.copy() if headers else self._request
        request.headers.update(headers)
        if body is not None:
            request.body = body
        return self._send(request)

    def get(self, url: str, headers: Mapping[str, str]) -> Response | None:
        request = self._request.copy()
        request.method = "GET"
        request.url = url
        request.body = None
        request._body_position = None
        request.headers = CaseInsensitiveDict(headers)
        try:
            return _describe(self._send(request, stream=False), is_read=True)
        except requests.HTTPError as error:  # from a hook
            response = _describe(error.response, is_read=False)
            error.request = cast("Any", error.response).request = self._request  # which the caller may send again
            return replace(response, error=error)

    def describe(self, result: Any, trace: Trace) -> Response | None:
        if isinstance(result, Exception):
            has_response = isinstance(result, requests.HTTPError) and result.response is not None
            return _describe(getattr(result, "response", None), is_read=False) if has_response else None
        return _describe(result, is_read=not self._is_streamed)

    def is_unsent(self, error: Exception) -> bool:
        return is_unsent(error)

    def rebuild(self, response: Response) -> requests.Response:
        return HTTPAdapter().build_response(self._request, build_response(response, preload_content=False))


def _describe(response: Any, *, is_read: bool) -> Response:
    last = response.request
    return Response(
        response.status_code,
        lowercase(response.headers),
        response.content or b"" if is_read else None,
        tuple(each.status_code for each in response.history if each.is_redirect),
        getattr(last, "method", ""),
        urlsplit(getattr(last, "url", "")).path,
        lowercase(getattr(last, "headers", {})),
    )


def _send(original: Any, session: requests.Session, request: Any, **options: Any) -> Any:
    def send(request: Any, **changes: Any) -> Any:
        current_trace().hops += 1
        return original(session, request, **{**options, **changes})

    if not isinstance(request, requests.PreparedRequest):
        return send(request)
    call = plan_call(_Transfer(request, send, is_streamed=bool(options.get("stream", session.stream))))
    return send(request) if call is None else make_call(call)


def _send_hop(original: Any, adapter: HTTPAdapter, request: Any, *arguments: Any, **options: Any) -> Any:
    def send(request: Any) -> Any:
        trace = current_trace()
        trace.tries += 1
        try:
            with handled_above():
                response = original(adapter, request, *arguments, **options)
        except Exception:  # urllib3 reports only the last of its tries
            trace.has_hidden_try |= adapter.max_retries.total not in (0, False)
            raise
        trace.statuses.append(response.status_code)
        history = getattr(getattr(response.raw, "retries", None), "history", ())
        trace.has_hidden_try |= not all(is_unsent(e.error) or is_refusal(e.status or 0) for e in history)
        return response

    transfer = _Transfer(request, send)
    hop = complete(begin_hop(SYNC, transfer))
    if hop is None:
        return send(request)
    with ending(hop) as end:
        response = transfer.send(hop.headers, None)
        end(response.status_code, response.headers)
    return response
