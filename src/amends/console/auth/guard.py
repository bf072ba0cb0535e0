"""The middleware that every request passes: Host check, login, rate and size limits, CSRF and security headers.

- 400 `bad_host`: The `Host` header is not `localhost`, the host of `PUBLIC_URL` or, with a login, an IP address. This
  prevents DNS rebinding. Add the name to `AMENDS_CONSOLE__ALLOWED_HOSTS`.
- 401 `unauthenticated`: The session or token is missing, expired or revoked, or the proxy is not trusted. Log in again,
  or check the proxy's address and secret.
- 403 `forbidden`: The role does not allow the action. The message names the role that does.
- 403 `csrf`: A write came from another origin, or lacks the page's CSRF token. Reload the page. A script needs an API
  token or, without a session, `Content-Type: application/json`.
- 413 `too_large`: The body exceeds 256 KiB. Raise `AMENDS_CONSOLE__REQUEST_BYTES_MAX`.
- 429 `rate_limited`: One caller made over 1,200 reads or writes in a minute, or sent over 20 wrong tokens. An open page
  makes 20 reads. Wait for `Retry-After`, or raise `AMENDS_CONSOLE__RATE_LIMIT_PER_MINUTE`.
- 503 `database_unavailable`: The console cannot reach its database, which holds the sessions. Try again. The console's
  log has the cause.

Every response has a content security policy that forbids inline scripts, other origins and framing. The console writes
no access log, because URLs may hold search terms and OIDC codes.
"""

from __future__ import annotations

import asyncio
import hmac
import re
from urllib.parse import parse_qs

from starlette.datastructures import MutableHeaders
from starlette.requests import ClientDisconnect, Request
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from amends.console.auth.access import Access, peer_address, use_database
from amends.console.auth.identity import AccessDenied, Identity, Permission
from amends.console.auth.limits import RateLimiter
from amends.console.auth.origins import is_allowed_host, is_cross_origin
from amends.console.auth.pages import RenderError, build_refusal
from amends.console.auth.rules import READS, csrf_token, is_public
from amends.console.decisions.model import Activity

URL_BYTES_MAX = 16_384
# A fleet's gates ask this route once for each workflow, with one token, so it has a higher rate limit of its own.
HOLDERS_PATH = "/api/v1/holders"
HOLDERS_RATE_FACTOR = 50

BODY_WAIT_S = 30
# An operator's selection for a rewind can hold thousands of ids, so its default size limit is higher.
ID_LIST_PATHS = ("/rewinds", "/api/v1/rewinds")
ID_LIST_BYTES_MAX = 8 * 1024 * 1024


_FIRST_PART_TOKEN = re.compile(rb'--[^\r]*\r\n(?i:content-disposition): form-data; name="csrf_token"\r\n\r\n([!-~]*)')

HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; "
        "connect-src 'self'; manifest-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "same-origin",  # with `no-referrer`, browsers send `Origin: null` with the console's own forms
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Permissions-Policy": "camera=(), microphone=(), geolocation=()",
}


class Guard:
    """Refuses a request before the app sees it, or passes it on with its identity and its whole body."""

    def __init__(self, app: ASGIApp, access: Access, render_error: RenderError) -> None:
        self._app = app
        self._access = access
        self._settings = access.settings
        self._render_error = render_error
        self._rate = RateLimiter(access.settings.rate_limit_per_minute)
        self._holders_rate = RateLimiter(access.settings.rate_limit_per_minute * HOLDERS_RATE_FACTOR)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return
        if scope["type"] != "http":
            await send({"type": "websocket.close"})
            return
        request = Request(scope, receive)
        is_https = False

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message.setdefault("headers", [])
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                headers.setdefault("Cache-Control", "no-cache" if scope["path"].startswith("/static/") else "no-store")
                if is_https:
                    headers["Strict-Transport-Security"] = "max-age=31536000"
            await send(message)

        try:
            self._check_target(request)
            is_https = self._access.is_https(request)
            identity = await self._admit(request)
            body = await self._read_body(request, identity)
            if request.method not in READS:
                self._check_csrf(request, identity, body)
            elif identity is not None and scope["path"].endswith(".csv"):  # not its query, which may hold search terms
                await use_database(self._access.note, Activity.DOWNLOAD, identity.name, scope["path"])
        except AccessDenied as denied:
            await build_refusal(request, denied, self._render_error)(scope, receive, send_with_headers)
            return
        except ClientDisconnect:
            return
        unread: list[Message] = [{"type": "http.request", "body": body}]

        async def receive_again() -> Message:
            return unread.pop() if unread else await receive()

        await self._app(scope, receive_again, send_with_headers)

    def _check_target(self, request: Request) -> None:
        hosts = request.headers.getlist("host")
        if len(hosts) != 1 or not is_allowed_host(hosts[0], self._settings):
            raise AccessDenied(
                "The console does not answer to this host name. Set AMENDS_CONSOLE__PUBLIC_URL to its address, or "
                "add the name to AMENDS_CONSOLE__ALLOWED_HOSTS.",
                400,
                "bad_host",
            )
        if len(request.scope["path"]) + len(request.scope["query_string"]) > URL_BYTES_MAX:
            raise AccessDenied(f"The URL is longer than {URL_BYTES_MAX} bytes.", 414, "too_large")

    async def _admit(self, request: Request) -> Identity | None:
        path = request.scope["path"]
        is_open = is_public(path) or (path == "/metrics" and self._settings.public_metrics)
        is_read = request.method in READS
        if is_open and is_read and path != "/metrics" and not path.startswith("/login"):
            return None  # a flood must not fail the health probes or leave the error page without its styles
        identity = None
        refusal = None
        try:
            identity = await use_database(self._access.authenticate, request)
        except AccessDenied as denied:
            refusal = denied
        request.scope["amends.identity"] = identity
        request.scope["amends.csrf_token"] = self._access.csrf_token(identity)
        caller = (identity.name, identity.session_id) if identity else peer_address(request)
        # Separate counts keep a script's flood of API calls from stopping the pages, and reads from blocking an action.
        is_admitted_check = identity is not None and is_read and path == HOLDERS_PATH
        limiter = self._holders_rate if is_admitted_check else self._rate
        limiter.charge((caller, is_read, path.startswith("/api/")), self._access.clock())
        if identity is None and not is_open:
            raise refusal or AccessDenied(
                "You are not logged in, or the session has expired. Nothing was changed. Log in, or send an API token "
                "as `Authorization: Bearer` (for the CLI, set AMENDS_CONSOLE__TOKEN).",
                401,
                "unauthenticated",
            )
        return identity

    async def _read_body(self, request: Request, identity: Identity | None) -> bytes:
        limit = self._settings.request_bytes_max
        is_selection = request.scope["path"] in ID_LIST_PATHS and identity and identity.may(Permission.OPERATE)
        if is_selection and "request_bytes_max" not in self._settings.model_fields_set:
            limit = ID_LIST_BYTES_MAX
        too_large = AccessDenied(
            f"The request is larger than {limit} bytes. Nothing was changed. AMENDS_CONSOLE__REQUEST_BYTES_MAX sets "
            "this limit.",
            413,
            "too_large",
        )
        declared = request.headers.get("content-length", "")
        if declared.isdecimal() and (len(declared) > 20 or int(declared) > limit):
            raise too_large
        body = bytearray()
        try:
            async with asyncio.timeout(BODY_WAIT_S):
                async for chunk in request.stream():
                    body += chunk
                    if len(body) > limit:
                        raise too_large
        except TimeoutError:
            raise AccessDenied("The request did not arrive in time. Nothing was changed.", 408, "timeout") from None
        return bytes(body)

    def _check_csrf(self, request: Request, identity: Identity | None, body: bytes) -> None:
        if identity is not None and identity.method == "token" and not identity.session_id:
            return  # a browser never adds a bearer token by itself
        headers = request.headers
        if is_cross_origin(
            headers.get("origin"), headers.get("sec-fetch-site"), headers["host"], self._settings.public_url
        ):
            raise AccessDenied(
                "The request came from another site. Nothing was changed. If a proxy rewrites the Host header, set "
                "AMENDS_CONSOLE__PUBLIC_URL.",
                403,
                "csrf",
            )
        if identity is None:
            return  # logging in or out: there is no session to tie a token to, and the page may predate a restart
        media_type = headers.get("content-type", "").partition(";")[0].strip().lower()
        if media_type == "application/json" and not identity.session_id:
            return  # another origin can send JSON only after a CORS preflight, which the console never grants
        given = headers.get("x-csrf-token", "")
        if not given and media_type == "application/x-www-form-urlencoded":
            given = parse_qs(body.decode("latin-1")).get("csrf_token", [""])[0]
        if not given and media_type == "multipart/form-data" and (found := _FIRST_PART_TOKEN.match(body)):
            given = found[1].decode()
        if not hmac.compare_digest(given.encode(), csrf_token(request).encode()):
            raise AccessDenied(
                "The form is out of date or has no CSRF token. Nothing was changed. Reload the page and try again. "
                "A script needs an API token or `Content-Type: application/json`.",
                403,
                "csrf",
            )
