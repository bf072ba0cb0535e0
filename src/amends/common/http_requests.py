"""The HTTP client for amends' own requests: to the console, token endpoints, sinks, models and admin APIs.

It sends each request once, on a new connection, and honours HTTPS_PROXY, NO_PROXY and SSL_CERT_FILE. Three rules differ
from `urlopen`:

- A redirect is returned and not followed, because urllib would send the credentials on and turn a POST into a GET.
- The timeout covers the whole exchange. A socket timeout restarts with every byte, so a slow peer could block forever.
- A loopback address is never reached through a proxy.

It is in this package because the Kafka clients' token requests are its lowest user. Undos have their own transport.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from email.message import Message
from typing import Any, Self, cast
from urllib.error import URLError
from urllib.parse import urlsplit
from urllib.request import AbstractHTTPHandler, OpenerDirector, ProxyHandler, Request, UnknownHandler

from amends.schemas.inputs.hosts import is_loopback


class NoResponseError(OSError):
    """No complete response arrived. The message quotes neither the request nor the peer's bytes.

    Attributes:
        cause: The underlying error, which is a TimeoutError after the deadline.
        was_sent: Whether the whole request may have reached the server.
    """

    def __init__(self, cause: Exception, *, was_sent: bool) -> None:
        super().__init__((str(cause) if isinstance(cause, OSError) else "") or type(cause).__name__)
        self.cause = cause
        self.was_sent = was_sent


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """A response of any status. `is_cut` says that the body was longer than the caller's limit."""

    status: int
    reason: str
    headers: Message = field(repr=False)
    body: bytes = field(repr=False)
    is_cut: bool = False


def send_request(
    url: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    timeout_s: float,
    bytes_max: int | None = None,
    tls: ssl.SSLContext | None = None,
) -> HttpResponse:
    """Send a GET, or a POST if there is a body, and read the response. Blocks. Raises NoResponseError."""
    with _Deadline(timeout_s, tls) as deadline, _open(deadline, url, body, headers) as response:
        content = response.read(None if bytes_max is None else bytes_max + 1)
        deadline.check()  # a body without a length seems to end when the deadline cuts it
        is_cut = bytes_max is not None and len(content) > bytes_max
        if response.length and not is_cut:  # with a limit, `read` does not report a body that ends early
            raise http.client.IncompleteRead(b"")
        return HttpResponse(response.status, response.reason, response.headers, content[:bytes_max], is_cut)


@contextlib.contextmanager
def open_request(
    url: str,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    *,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> Iterator[http.client.HTTPResponse]:
    """Like `send_request`, for a caller that needs the status even if the body never arrives."""
    with _Deadline(timeout_s, tls) as deadline, _open(deadline, url, body, headers) as response:
        yield response


@contextlib.contextmanager
def _open(
    deadline: _Deadline, url: str, body: bytes | None, headers: Mapping[str, str] | None
) -> Iterator[http.client.HTTPResponse]:
    try:
        opener = OpenerDirector()
        proxies = ProxyHandler({} if is_loopback(urlsplit(url).hostname or "") else None)
        for handler in (proxies, deadline, UnknownHandler()):
            opener.add_handler(handler)
        request = Request(url, body, {"User-Agent": "amends", **(headers or {})})  # noqa: S310 - only HTTP(S) opens
        with opener.open(request, timeout=deadline.within_s) as response:
            yield response
    except (OSError, http.client.HTTPException, ValueError) as error:
        is_wrapped = isinstance(error, URLError) and isinstance(error.reason, Exception)
        cause = TimeoutError("timed out") if deadline.has_passed else error.args[0] if is_wrapped else error
        # urllib wraps the errors of connecting and sending, and not those of receiving.
        raise NoResponseError(cause, was_sent=deadline.has_connected and not isinstance(error, URLError)) from None


class FinalResponse(http.client.HTTPResponse):
    """Skips every interim response, such as 103 Early Hints. `http.client` itself skips only 100 Continue."""

    def _read_status(self) -> tuple[str, int, str]:
        version, status, reason = cast("Any", super())._read_status()
        return version, http.client.CONTINUE if status < 200 else status, reason


class _Deadline(AbstractHTTPHandler):
    """Opens the connection for one request and shuts it down at the deadline."""

    http_request = https_request = AbstractHTTPHandler.do_request_

    def __init__(self, within_s: float, tls: ssl.SSLContext | None) -> None:
        super().__init__()
        self.within_s = within_s
        self._tls = tls
        self.has_passed = self.has_connected = False
        self._line: socket.socket | None = None
        self._timer = threading.Timer(within_s, self._cut)
        self._timer.name = "amends-deadline"
        self._timer.daemon = True

    def __enter__(self) -> Self:
        self._timer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        self._timer.join()
        if self._line is not None:
            self._line.close()

    def check(self) -> None:
        if self.has_passed:
            raise TimeoutError

    def http_open(self, request: Request) -> http.client.HTTPResponse:
        return self._send(http.client.HTTPConnection, request)

    def https_open(self, request: Request) -> http.client.HTTPResponse:
        return self._send(http.client.HTTPSConnection, request, context=self._tls)

    def _send(
        self, kind: type[http.client.HTTPConnection], request: Request, **options: Any
    ) -> http.client.HTTPResponse:
        def build_connection(host: str, *arguments: Any, **given: Any) -> http.client.HTTPConnection:
            connection: Any = kind(host, *arguments, **given)
            connection.response_class = FinalResponse
            connection._create_connection = self._connect
            return cast("http.client.HTTPConnection", connection)

        return self.do_open(build_connection, request, **options)

    def _connect(self, *arguments: Any) -> socket.socket:
        line = socket.create_connection(*arguments)
        # TLS and urllib each take the original socket away. A duplicate can end the connection at any stage.
        self._line = line.dup()
        self.has_connected = True
        if self.has_passed:
            self._cut()
        return line

    def _cut(self) -> None:
        self.has_passed = True
        if self._line is not None:
            with contextlib.suppress(OSError):
                self._line.shutdown(socket.SHUT_RDWR)
