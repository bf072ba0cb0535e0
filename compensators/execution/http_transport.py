"""Send one HTTP request, exactly once, on a new connection.

`http.client` is used because it does not follow redirects, retry, use proxies or decompress. It also connects in a
separate call, so a failure before anything was sent can be recognised.
"""

from __future__ import annotations

import contextlib
import http.client
from dataclasses import replace
from datetime import UTC, datetime
from urllib.parse import urlsplit

from amends.common.http_requests import FinalResponse
from amends.compensators.clock import lease_clock_ms
from amends.compensators.declarative.connections import Connection
from amends.compensators.declarative.responses import Exchange, NoReply, NotSent, Reply
from amends.compensators.declarative.templating import HttpMessage
from amends.compensators.execution.transport import (
    REPLY_BYTES_MAX,
    build_auth_headers,
    build_tls_context,
    parse_response_body,
    seconds_until,
)
from amends.tools.definition.retry_after import header_delay_ms, rate_limit_ms
from amends.tools.http_errors import REPLAYED

_HEADERS = {"accept": "application/json", "user-agent": "amends"}


def send_http_request(connection: Connection, message: HttpMessage, send_by_ms: int, end_by_ms: int) -> Exchange:
    """Send `message` and return the response, unless `send_by_ms` passes first. Raises NoHandler.

    Every rate limit is returned with the status 429, so that no handler takes GitHub's 403 for a denial.

    A slowly streamed response can outlast `end_by_ms`. The process is then killed when the lease ends.
    """
    base = urlsplit(connection.url)
    tls = build_tls_context(connection)
    credentials = build_auth_headers(connection)
    timeout = seconds_until(send_by_ms)
    link = (
        http.client.HTTPConnection(base.netloc, timeout=timeout)
        if tls is None
        else http.client.HTTPSConnection(base.netloc, timeout=timeout, context=tls)
    )
    link.response_class = FinalResponse
    target = base.path.rstrip("/") + message.target
    with contextlib.closing(link):
        try:
            link.connect()
        except OSError as error:
            return NotSent(f"no connection ({type(error).__name__})")
        if lease_clock_ms() >= send_by_ms:
            return NotSent("connecting took too long")
        try:
            link.sock.settimeout(seconds_until(end_by_ms))
            headers = {**_HEADERS, **message.headers, **credentials}
            link.request(message.method, target if target.startswith("/") else f"/{target}", message.body, headers)
            response = link.getresponse()
        except (OSError, http.client.HTTPException) as error:
            return NoReply(type(error).__name__)
        now = datetime.now(UTC)
        delay_ms = header_delay_ms(response.headers.get_all("retry-after", []), response.headers.get("date"), now)
        with response:
            exchange = replace(_read(response, connection, credentials), retry_after_ms=delay_ms)
    if not isinstance(exchange, Reply):
        return exchange
    headers = {name.lower(): value for name, value in response.headers.items()}
    if limit_ms := rate_limit_ms(response.status, headers, exchange.body, now):
        exchange = Reply(429, exchange.body, retry_after_ms=max(delay_ms, limit_ms))
    return replace(exchange, is_replayed=REPLAYED in response.headers)


def _read(response: http.client.HTTPResponse, connection: Connection, credentials: dict[str, str]) -> Exchange:
    try:
        data = response.read(REPLY_BYTES_MAX + 1)
    except (OSError, http.client.HTTPException) as error:
        return NoReply(type(error).__name__)
    if len(data) > REPLY_BYTES_MAX or response.length:
        why = f"the response body was truncated, or is larger than {REPLY_BYTES_MAX} bytes"
        return NoReply(why, is_unavailable=len(data) <= REPLY_BYTES_MAX)
    try:
        body = parse_response_body(data.decode("utf-8-sig"), connection, credentials)
        return Reply(response.status, body, etag=response.headers.get("etag", ""))
    except (ValueError, RecursionError):
        is_page = bool(data) and response.headers.get_content_type() == "text/html"
        # If only closing the connection ends the body, an empty body is indistinguishable from a lost one.
        is_empty = not data.strip() and (response.length == 0 or response.chunked)
        return Reply(response.status, is_page=is_page, is_unread=not is_empty)
