"""Intercepts `httpx` and `httpx2`, which have the same structure.

A step covers one `Client.send`, with its authentication and redirects. Each hop is checked again, because a redirect
can lead from another host to an intercepted one.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

from amends.integrations._modes import ASYNC, SYNC, Mode
from amends.integrations._patching import patch
from amends.integrations.outgoing.planning import plan_call
from amends.integrations.outgoing.responses import Response
from amends.integrations.outgoing.steps import make_call, make_call_async
from amends.integrations.outgoing.transfer import Trace, begin_hop, current_trace, ending, lowercase
from amends.tools.http_errors import is_unsent

_passed: ContextVar[tuple[Any, bool]] = ContextVar("amends_passed_request", default=(None, False))
"""The request that `send` has already decided on, and whether its response is streamed."""
_from_auth: ContextVar[Any] = ContextVar("amends_auth_request", default=None)


def install(library: str) -> Callable[[], None]:
    """Patch the library of this name."""
    httpx = importlib.import_module(library)
    return patch(
        (httpx.Client, "send", partial(SYNC.bind(_send), httpx)),
        (httpx.Client, "_send_single_request", partial(SYNC.bind(_send_hop), httpx)),
        (httpx.Client, "_send_handling_redirects", SYNC.bind(_send_for_auth)),
        (httpx.HTTPTransport, "handle_request", _count_try),
        (httpx.AsyncClient, "send", partial(ASYNC.bind(_send), httpx)),
        (httpx.AsyncClient, "_send_single_request", partial(ASYNC.bind(_send_hop), httpx)),
        (httpx.AsyncClient, "_send_handling_redirects", ASYNC.bind(_send_for_auth)),
        (httpx.AsyncHTTPTransport, "handle_async_request", _count_try),
    )


class _Transfer:
    def __init__(self, httpx: Any, client: Any, request: Any, send: Callable[[Any], Any], options: Any = None) -> None:
        self.method = request.method
        self.url = str(request.url)
        self._httpx = httpx
        self._client = client
        self._request = request
        self._send = send
        self._options = {**(options or {}), "stream": False}

    def headers(self) -> Mapping[str, str]:
        return lowercase(self._request.headers)

    def body(self) -> bytes | None:
        is_in_memory = isinstance(self._request.stream, self._httpx.ByteStream)
        return b"".join(self._request.stream) if is_in_memory else None

    def changed(self, headers: Mapping[str, str], body: bytes | None = None) -> Any:
        """Return a copy of the request, so that the caller can send the original again as a new request."""
        if not headers:
            return self._request
        request = object.__new__(type(self._request))  # `copy` would drop the stream
        vars(request).update(vars(self._request), headers=self._request.headers.copy())
        request.headers.update(headers)
        if body is not None:
            request.stream = self._httpx.ByteStream(body)
            request._content = body
        return request

    def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        return self._send(self.changed(headers, body))

    def get(self, url: str, headers: Mapping[str, str]) -> Any:
        parsed = self._httpx.URL(url).copy_with(userinfo=self._request.url.userinfo or None)
        request = self._httpx.Request("GET", parsed, headers=headers, extensions=self._request.extensions)
        return (ASYNC if isinstance(self._client, self._httpx.AsyncClient) else SYNC).bind(self._get)(request)

    async def _get(self, mode: Mode, request: Any) -> Response | None:
        try:
            return self.describe(await mode.result(self._client.send(request, **self._options)))
        except self._httpx.HTTPStatusError as error:  # from an event hook
            response = self.describe(error)
            error.request = error.response.request = self._request  # which the caller may send again
            return response and replace(response, error=error)

    def describe(self, result: Any, trace: Trace | None = None) -> Response | None:
        response = result.response if isinstance(result, self._httpx.HTTPStatusError) else result
        if isinstance(response, Exception):
            return None
        try:
            body = response.content
        except self._httpx.ResponseNotRead:
            body = None
        redirects = tuple(each.status_code for each in response.history if each.is_redirect)
        last = response.request
        path = last.url.raw_path.partition(b"?")[0].decode()
        headers = lowercase(response.headers)
        sent = lowercase(last.headers)
        return Response(response.status_code, headers, body, redirects, last.method, path, sent)

    def is_unsent(self, error: Exception) -> bool:
        return is_unsent(error)

    def rebuild(self, response: Response) -> Any:
        httpx = self._httpx
        rebuilt = httpx.Response(
            response.status, headers=response.headers, content=response.body, request=self._request
        )
        rebuilt.elapsed = timedelta()
        return rebuilt


async def _send(mode: Mode, httpx: Any, original: Any, client: Any, request: Any, **options: Any) -> Any:
    send = partial(original, client, **options)
    call = plan_call(_Transfer(httpx, client, request, send, options), asynchronous=mode.is_async)
    token = _passed.set((request, options.get("stream", False)))
    try:
        return await (mode.result(send(request)) if call is None else mode.either(make_call, make_call_async, call))
    finally:
        _passed.reset(token)


async def _send_for_auth(mode: Mode, original: Any, client: Any, request: Any, **options: Any) -> Any:
    token = _from_auth.set(request)
    try:
        return await mode.result(original(client, request, **options))
    finally:
        _from_auth.reset(token)


async def _send_hop(mode: Mode, httpx: Any, original: Any, client: Any, request: Any) -> Any:
    async def send(request: Any) -> Any:
        current_trace().hops += 1
        transfer = _Transfer(httpx, client, request, send)
        hop = await begin_hop(mode, transfer)
        if hop is None:
            response = await mode.result(original(client, request))
        else:
            with ending(hop) as end:
                response = await mode.result(original(client, transfer.changed(hop.headers)))
                end(response.status_code, response.headers)
        current_trace().statuses.append(response.status_code)
        return response

    async def send_and_read(_: Mode, request: Any) -> Any:
        response = await send(request)
        if not _passed.get()[1]:  # the client would read it anyway
            await mode.either(response.read, response.aread)
        return response

    whole = _Transfer(httpx, client, request, mode.bind(send_and_read))
    asked, _ = _passed.get()  # None if a library has kept the original `send`
    is_login = request is _from_auth.get() and asked is not None and request.url.path != asked.url.path
    call = None if _is_decided(request) else plan_call(whole, asynchronous=mode.is_async, is_login=is_login)
    return await (send(request) if call is None else mode.either(make_call, make_call_async, call))


def _is_decided(request: Any) -> bool:
    """Return whether `send` has planned a request as it is now. An authentication flow may have signed it for AWS."""
    return request is _passed.get()[0] and "x-amz-date" not in request.headers


def _count_try(original: Any, *arguments: Any, **keywords: Any) -> Any:
    current_trace().tries += 1
    return original(*arguments, **keywords)
