"""One request to a sink, by the standard library: it keeps to HTTPS_PROXY, NO_PROXY and SSL_CERT_FILE."""

from __future__ import annotations

import http.client
import time
from email.utils import mktime_tz, parsedate_tz
from urllib.error import URLError
from urllib.request import HTTPHandler, HTTPSHandler, OpenerDirector, ProxyHandler, Request, UnknownHandler

from amends.console.paging.pace import Answer, Verdict, answer_of
from amends.console.paging.page import Page
from amends.console.paging.sinks import Sink


class Poster:
    """Sends pages to one sink, a connection for each. `request_ms`: how long the sink may be silent."""

    def __init__(self, sink: Sink, request_ms: int) -> None:
        self._sink = sink
        self._request_s = request_ms / 1000
        # No handler of redirects: it would ask again by GET, without the page, and take the 200 for a delivery.
        self._opener = OpenerDirector()
        for handler in (ProxyHandler(), HTTPHandler(), HTTPSHandler(), UnknownHandler()):
            self._opener.add_handler(handler)

    def __call__(self, page: Page) -> Answer:
        """Return what came of it. Never raises for what the sink or the network does."""
        request = self._sink.request(page, time.time_ns() // 1_000_000)
        headers = {"Content-Type": "application/json", "User-Agent": "amends", **request.headers}
        post = Request(request.url, request.body, headers)  # noqa: S310 - the opener knows only HTTP
        try:
            with self._opener.open(post, timeout=self._request_s) as response:
                return answer_of(response.status, _retry_after_ms(response.headers.get("Retry-After", "")))
        except (OSError, http.client.HTTPException, ValueError) as error:
            cause = error.reason if isinstance(error, URLError) else error
            return Answer(Verdict.FAILED, type(cause).__name__)  # its words may name the address


def _retry_after_ms(header: str) -> int:
    """Return how long to wait, which is said in seconds or as a date (RFC 9110, 10.2.3); 0 if it is neither."""
    try:
        date = parsedate_tz(header)
        return max(0, int(1000 * (float(header) if date is None else mktime_tz(date) - time.time())))
    except (ValueError, OverflowError):
        return 0
