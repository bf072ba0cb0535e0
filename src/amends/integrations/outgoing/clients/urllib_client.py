"""Intercepts `urllib.request`, which SDKs such as Slack's use. A step covers one `open`, with its redirects."""

from __future__ import annotations

import copy
import io
from collections.abc import Callable, Mapping
from http.client import HTTPResponse
from http.client import responses as reasons
from types import SimpleNamespace
from typing import Any, cast
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import AbstractHTTPHandler, OpenerDirector, Request

from amends.integrations._modes import SYNC, complete
from amends.integrations._patching import patch
from amends.integrations.outgoing.bodies import FORM, PARSED_BYTES_MAX, decompress, is_worth_buffering
from amends.integrations.outgoing.clients.layers import handled_above
from amends.integrations.outgoing.planning import plan_call
from amends.integrations.outgoing.responses import Response
from amends.integrations.outgoing.steps import make_call
from amends.integrations.outgoing.transfer import Trace, begin_hop, current_trace, ending, lowercase
from amends.tools.http_errors import is_unsent


def install() -> Callable[[], None]:
    """Patch `urllib.request`."""
    return patch((OpenerDirector, "open", _open), (AbstractHTTPHandler, "do_open", _open_hop))


class _Transfer:
    def __init__(self, request: Request, send: Callable[[Request], Any]) -> None:
        self.method = request.get_method()
        self.url = request.full_url
        self._request = request
        self._send = send
        self._content: bytes | None = None
        self._raised_status: int | None = None  # of the last read, if the opener has raised for it

    def headers(self) -> Mapping[str, str]:
        default = {} if self._request.data is None else {"content-type": FORM}
        return default | lowercase(dict(self._request.header_items()))

    def body(self) -> bytes | None:
        data = self._request.data
        return bytes(data or b"") if isinstance(data, bytes | bytearray | None) else None

    def changed(self, headers: Mapping[str, str], body: bytes | None = None) -> Request:
        """Return a copy of the request with headers that a redirect does not take along."""
        request = copy.copy(self._request)
        request.headers = dict(request.headers)
        request.unredirected_hdrs = dict(request.unredirected_hdrs)
        if body is not None:
            request.data = body
        for name, value in headers.items():
            request.remove_header(name.capitalize())
            request.add_unredirected_header(name, value)
        return request

    def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        response = self._send(self.changed(headers, body))
        self._content = _buffer(response)  # here, so that a failure to read it reaches the caller
        return response

    def get(self, url: str, headers: Mapping[str, str]) -> Response | None:
        request = Request(url)  # noqa: S310 - the scheme is that of the intercepted request
        for name, value in headers.items():
            request.add_unredirected_header(name, value)
        try:
            response = self._send(request)
        except HTTPError as error:
            response = error
        with response:
            body = decompress(lowercase(response.headers), response.read(PARSED_BYTES_MAX + 1))
        self._raised_status = response.status if isinstance(response, HTTPError) else None
        return Response(response.status, lowercase(response.headers), body)

    def describe(self, result: Any, trace: Trace) -> Response | None:
        response = result.fp if isinstance(result, HTTPError) else result
        if not isinstance(response, HTTPResponse):
            return None
        redirects = trace.redirects
        method = "GET" if redirects else self.method
        path = urlsplit(response.url).path
        body = _buffer(response) if isinstance(result, HTTPError) else self._content
        return Response(response.status, lowercase(response.headers), body, redirects, method, path)

    def is_unsent(self, error: Exception) -> bool:
        return is_unsent(error)

    def rebuild(self, response: Response) -> HTTPResponse | HTTPError:
        """Build a read's error only when it is needed, because Python 3.14 warns of one that is never closed."""
        lines = [f"HTTP/1.1 {response.status} {reasons.get(response.status, '')}"]
        lines += [f"{name}: {value}" for name, value in response.headers.items()]
        message = "\r\n".join([*lines, "", ""]).encode("latin-1", "replace") + (response.body or b"")
        rebuilt = HTTPResponse(cast("Any", SimpleNamespace(makefile=lambda _: io.BytesIO(message))))
        rebuilt.begin()
        rebuilt.url = self.url
        if response.status == self._raised_status:
            return HTTPError(self.url, rebuilt.status, rebuilt.reason, rebuilt.headers, rebuilt)
        return rebuilt


def _buffer(response: Any) -> bytes | None:
    """Return a JSON or short body and leave it readable. urllib does not say whether its caller wants a stream."""
    if not isinstance(response, HTTPResponse):
        return None
    if not is_worth_buffering(response.status, lowercase(response.headers)):
        return None
    body = response.read()
    if body:
        response.fp = cast("Any", io.BytesIO(body))
        response.chunked = False
        response.length = len(body)
    return decompress(lowercase(response.headers), body)


def _open(
    original: Any, opener: OpenerDirector, fullurl: Any, data: Any = None, *arguments: Any, **options: Any
) -> Any:
    try:
        request = Request(fullurl) if isinstance(fullurl, str) else fullurl  # noqa: S310 - only parsed here
    except ValueError:
        return original(opener, fullurl, data, *arguments, **options)
    if data is not None:
        request.data = data
    call = plan_call(_Transfer(request, lambda changed: original(opener, changed, None, *arguments, **options)))
    return original(opener, request, None, *arguments, **options) if call is None else make_call(call)


def _open_hop(original: Any, handler: Any, http_class: Any, request: Request, **options: Any) -> Any:
    def send(request: Request) -> Any:
        trace = current_trace()
        trace.hops = trace.hops + 1
        trace.tries = trace.tries + 1
        with handled_above():
            response = original(handler, http_class, request, **options)
        trace.statuses.append(response.status)
        return response

    transfer = _Transfer(request, send)
    hop = complete(begin_hop(SYNC, transfer))
    if hop is None:
        return send(request)
    with ending(hop) as end:
        response = send(transfer.changed(hop.headers))
        end(response.status, lowercase(response.headers))
    return response
