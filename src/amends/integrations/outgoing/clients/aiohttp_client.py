"""Intercepts `aiohttp`. A step covers one request of a session, with its middlewares, redirects and retry.

A middleware of our own, inside all others, sees each try. It plans the request again, because a redirect can lead from
another host to an intercepted one, and a middleware can sign a request for AWS.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from http.client import responses as reasons
from types import SimpleNamespace
from typing import Any, cast

import aiohttp
from multidict import CIMultiDict, CIMultiDictProxy
from yarl import URL

from amends.common.annotations import read_signature
from amends.integrations._modes import ASYNC
from amends.integrations._patching import patch
from amends.integrations.outgoing import bodies
from amends.integrations.outgoing.clients.layers import is_handled_above
from amends.integrations.outgoing.clients.tries import counting_try
from amends.integrations.outgoing.planning import READS, plan_call
from amends.integrations.outgoing.responses import Response
from amends.integrations.outgoing.steps import make_call_async
from amends.integrations.outgoing.transfer import Trace, begin_hop, current_trace, ending, lowercase
from amends.tools.overrides.request_spec import REJECTS_ANY_METHOD

_NOT_FOR_CAPTURE = ("params", "data", "json", "headers", "compress", "chunked", "expect100", "upload_tracker")
_CONTENT = "_amends_content"  # the attribute of a response that keeps its buffered body

Send = Callable[[Mapping[str, str], bytes | None], Awaitable[Any]]


def install() -> Callable[[], None]:
    """Patch `aiohttp`.

    Raises:
        NotImplementedError: This release has no client middlewares.
    """
    session = aiohttp.ClientSession
    has_middlewares = "middlewares" in read_signature(session.__init__).parameters
    if not (has_middlewares and hasattr(session, "_build_url") and hasattr(session, "_prepare_headers")):
        raise NotImplementedError(f"amends supports aiohttp 3.12 and later 3.x releases, not {aiohttp.__version__}")
    return patch((session, "_request", _request))


class _Transfer:
    """A request of a session. `options` are those of `ClientSession.request`, and `url` has the whole query."""

    def __init__(self, session: Any, method: str, url: URL, options: Mapping[str, Any], send: Send) -> None:
        self.method = method
        self.url = str(url)
        self._session = session
        self._url = url
        self._options = options
        self._send = send
        self._trace = Trace()
        self._last: Any = None

    @cached_property
    def _payload(self) -> Any:
        """The body as aiohttp will encode it, or None if it is empty, a stream or multipart."""
        data = self._options.get("data")
        value = self._options.get("json")
        if value is not None and data is None:
            if (serialize := getattr(self._session, "_json_serialize_bytes", None)) is not None:
                return aiohttp.BytesPayload(serialize(value), content_type="application/json")
            return aiohttp.JsonPayload(value, dumps=self._session.json_serialize)
        if isinstance(data, Mapping | list | tuple):
            data = aiohttp.FormData(cast("Any", data))
        if isinstance(data, aiohttp.FormData):
            return None if data.is_multipart else data()
        if isinstance(data, str | bytes | bytearray | memoryview):
            return aiohttp.get_payload(data)
        return data if isinstance(data, aiohttp.BytesPayload) else None

    @cached_property
    def _auth(self) -> Any:
        base = self._session._base_url
        has_default = base is None or base.origin() == self._url.origin()
        return self._options.get("auth") or (getattr(self._session, "_default_auth", None) if has_default else None)

    def headers(self) -> Mapping[str, str]:
        implied = {"authorization": self._auth.encode()} if self._auth else {}
        if self._payload is not None:
            implied["content-type"] = self._payload.content_type
        return implied | lowercase(self._session._prepare_headers(self._options.get("headers")))

    def body(self) -> bytes | None:
        if self._payload is not None:
            return bytes(self._payload._value)
        return b"" if self._options.get("data") is None else None

    async def send(self, headers: Mapping[str, str], body: bytes | None) -> Any:
        self._trace = current_trace()
        response = await self._send(headers, body)
        await _buffer(response)  # here, so that a failure to read it reaches the caller
        return response

    async def note_response(self, request: Any, handler: Any) -> Any:
        """A middleware that keeps an error's body, which `raise_for_status` would discard."""
        self._last = None
        response = await handler(request)
        if response.status >= 400:
            await _buffer(response)
        self._last = response
        return response

    async def get(self, url: str, headers: Mapping[str, str]) -> Response:
        options = {name: value for name, value in self._options.items() if name not in _NOT_FOR_CAPTURE}
        options |= {"raise_for_status": False, "allow_redirects": True}
        if self._auth and headers.get("authorization") == self._auth.encode():  # aiohttp adds it, and rejects both
            headers = {name: value for name, value in headers.items() if name != "authorization"}
        target = URL(url, encoded=True).with_user(self._url.user).with_password(self._url.password)
        async with self._session.request("GET", target, headers=headers, **options) as response:
            body = await response.read()
            error = await self._check_status(response) if response.status in REJECTS_ANY_METHOD else None
        return Response(response.status, lowercase(response.headers), self._decoded(response, body), error=error)

    async def _check_status(self, response: Any) -> Exception | None:
        """Return what the caller's `raise_for_status` option raises for a response."""
        check = self._options.get("raise_for_status")
        check = self._session.raise_for_status if check is None else check
        try:
            if callable(check):
                await cast("Any", check(response))
            elif check:
                response.raise_for_status()
        except Exception as error:
            return error
        return None

    def describe(self, result: Any, trace: Trace) -> Response | None:
        response = result
        if isinstance(result, Exception):
            is_about_last = isinstance(result, aiohttp.ClientResponseError) and self._last is not None
            if not (is_about_last and cast("Any", result).status == self._last.status):
                return None
            response = self._last
        content = getattr(response, _CONTENT, None)
        return Response(
            response.status,
            lowercase(response.headers),
            None if content is None else self._decoded(response, content),
            trace.redirects,
            response.method,
            response.url.raw_path,
            lowercase(response.request_info.headers),
        )

    def _decoded(self, response: Any, content: bytes) -> bytes:
        option = self._options.get("auto_decompress")
        is_decoded = self._session.auto_decompress if option is None else option
        return content if is_decoded else bodies.decompress(lowercase(response.headers), content)

    def is_unsent(self, error: Exception) -> bool:
        return not self._trace.tries

    def rebuild(self, response: Response) -> Any:
        kind = self._session._response_class
        url = self._url.with_user(None)
        parts = {"writer": None, "continue100": None, "timer": None, "traces": [], "session": self._session}
        if "stream_writer" in read_signature(aiohttp.ClientResponse).parameters:  # since 3.14
            parts["stream_writer"] = SimpleNamespace(output_size=0)
        about = aiohttp.RequestInfo(url, self.method, CIMultiDictProxy(CIMultiDict(self.headers())), url)
        rebuilt = kind(self.method, url, request_info=about, loop=asyncio.get_running_loop(), **parts)
        rebuilt.version = aiohttp.HttpVersion11
        rebuilt.status = response.status
        rebuilt.reason = reasons.get(response.status, "")
        rebuilt._headers = CIMultiDictProxy(CIMultiDict(response.headers))
        rebuilt._raw_headers = tuple((name.encode(), value.encode()) for name, value in response.headers.items())
        rebuilt.content = _reader(response.body or b"")
        return rebuilt


class _NoConnection:
    """Stands in for the protocol of a stream whose content is all in memory."""

    _reading_paused = False

    def pause_reading(self, *_: object, **__: object) -> None:
        """Do nothing, because no more data can arrive."""

    resume_reading = pause_reading


def _reader(content: bytes) -> aiohttp.StreamReader:
    reader = aiohttp.StreamReader(cast("Any", _NoConnection()), 2**16, loop=asyncio.get_running_loop())
    reader.feed_data(content)
    reader.feed_eof()
    return reader


async def _buffer(response: Any) -> None:
    """Keep a JSON or short body, and leave it readable. aiohttp does not say whether its caller wants a stream."""
    if response._body is not None:  # a middleware has read it
        setattr(response, _CONTENT, response._body)
    elif not hasattr(response, _CONTENT) and bodies.is_worth_buffering(response.status, lowercase(response.headers)):
        try:
            content = await response.content.read()
        except BaseException:
            response.close()
            raise
        setattr(response, _CONTENT, content)
        response.content = _reader(content)


async def _request(original: Any, session: Any, method: str, str_or_url: Any, **options: Any) -> Any:
    own = (session._middlewares if options.get("middlewares") is None else options["middlewares"]) or ()
    if is_handled_above():
        return await original(session, method, str_or_url, **{**options, "middlewares": (*own, _RetryWatcher())})
    middlewares = (*own, partial(_plan_try, session, options))

    async def send(headers: Mapping[str, str], body: bytes | None) -> Any:
        assert transfer is not None
        merged = session._prepare_headers(options.get("headers"))
        merged.update(headers)
        changes = {"headers": merged, "middlewares": (*middlewares, transfer.note_response)}
        if body is not None:
            merged.popall("Content-Length", None)  # aiohttp sets it, unless it compresses the body
            changes |= {"data": body, "json": None}
        return await original(session, method, str_or_url, **{**options, **changes})

    transfer = None
    with suppress(TypeError, ValueError):  # aiohttp reports an invalid URL in its own way
        url = session._build_url(str_or_url).extend_query(options.get("params") or {})
        transfer = _Transfer(session, method.upper(), url, options, send)
    call = None if transfer is None else plan_call(transfer, asynchronous=True)
    if call is None:
        return await original(session, method, str_or_url, **{**options, "middlewares": middlewares})
    return await make_call_async(call)


class _RetryWatcher:
    """A middleware that tells the library above if aiohttp repeats a write, as it does once after a lost response."""

    def __init__(self) -> None:
        self._is_unanswered = False

    async def __call__(self, request: Any, handler: Any) -> Any:
        current_trace().has_hidden_try |= self._is_unanswered and request.method not in READS
        self._is_unanswered = True
        response = await handler(request)
        self._is_unanswered = False
        return response


async def _plan_try(session: Any, options: Mapping[str, Any], request: Any, handler: Any) -> Any:
    async def send(headers: Mapping[str, str], body: bytes | None) -> Any:
        if body is not None:
            await request.update_body(body)
        with _with_headers(request, {name: value for name, value in headers.items() if name != "Content-Length"}):
            return await _send_try(build_transfer(), request, handler)

    def build_transfer() -> _Transfer:
        sent = {"headers": request.headers, "data": request.body or None, "json": None, "auth": None}
        return _Transfer(session, request.method, request.url, {**options, **sent}, send)

    transfer = build_transfer()
    call = plan_call(transfer, asynchronous=True)
    return await (_send_try(transfer, request, handler) if call is None else make_call_async(call))


async def _send_try(transfer: _Transfer, request: Any, handler: Any) -> Any:
    async def send() -> Any:
        with counting_try() as note_status:
            response = await handler(request)
            note_status(response.status)
        return response

    hop = await begin_hop(ASYNC, transfer)
    if hop is None:
        return await send()
    with ending(hop) as end, _with_headers(request, hop.headers):
        response = await send()
        end(response.status, lowercase(response.headers))
    return response


@contextmanager
def _with_headers(request: Any, headers: Mapping[str, str]) -> Iterator[None]:
    """Set headers for one try only, because a middleware may send the same request again."""
    before = request.headers.copy()
    request.headers.update(headers)
    try:
        yield
    finally:
        for name in headers:
            request.headers.popall(name, None)
            request.headers.extend([(name, value) for value in before.getall(name, ())])
