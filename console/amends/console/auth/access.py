"""Authenticates requests, and holds the sessions and secrets of one console process."""

from __future__ import annotations

import getpass
import hmac
import logging
import secrets
import time
from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from starlette.requests import Request
from starlette.responses import Response

from amends.console.access_settings import AccessSettings, Role
from amends.console.auth.identity import AccessDenied, Identity, build_person
from amends.console.auth.limits import RateLimiter
from amends.console.auth.sessions import Session, Sessions
from amends.console.auth.tokens import TokenIndex, generate_token, hash_token
from amends.schemas.inputs.hosts import is_loopback

log = logging.getLogger(__name__)

PROXY_SECRET_HEADER = "x-amends-proxy-secret"  # noqa: S105 - the name of a header
WRONG_TOKENS_PER_MINUTE = 20


def wall_clock_ms() -> int:
    return time.time_ns() // 1_000_000


def peer_address(request: Request) -> str:
    """Return the address of the TCP peer. Forwarded headers are never consulted."""
    return request.client.host if request.client else ""


class Access:
    """The login state of a console. `login_token` is the generated token, which the caller prints once."""

    def __init__(self, settings: AccessSettings, *, signing: bool, clock: Callable[[], int] = wall_clock_ms) -> None:
        self.settings = settings
        self.clock = clock
        self.login_token = generate_token() if settings.generate_login_token else None
        self.key = secrets.token_bytes(32)
        self._signing = signing
        self._sessions = Sessions()
        self._tokens = TokenIndex(settings.tokens_file, self.login_token)
        self._wrong_tokens = RateLimiter(WRONG_TOKENS_PER_MINUTE)
        self._proxies = [ip_network(network) for network in settings.proxy_addresses]
        self._local = None if settings.has_login else Identity(_system_user(), frozenset({Role.ADMIN}), "local")

    def authenticate(self, request: Request) -> Identity | None:
        """Return the caller, or None if it is anonymous. Raises `AccessDenied` for credentials that are refused."""
        if self._local is not None:
            return self._local if is_loopback(peer_address(request)) else None
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        is_bearer = scheme.lower() == "bearer"
        if is_bearer and token.strip().startswith("amends_"):
            return self.check_token(token, request)
        # A proxy may forward a bearer token of its own.
        identity = self._from_proxy(request) or self._from_cookie(request)
        return self.check_token(token, request) if identity is None and is_bearer else identity

    def check_token(self, token: str, request: Request) -> Identity:
        """Return a token's identity, or raise `AccessDenied`. Wrong tokens never lock out a valid one."""
        identity = self._tokens.find(hash_token(token.strip()), self.clock())
        if identity is None:
            self._wrong_tokens.charge(peer_address(request), self.clock())
            log.warning("refused a wrong token from %s", peer_address(request))
            raise AccessDenied("The token is wrong, expired or revoked.", 401, "unauthenticated")
        return identity

    def csrf_token(self, identity: Identity | None) -> str:
        """Return the value that this caller's forms must carry."""
        subject = (identity.method, identity.name, identity.session_id) if identity else ()
        return hmac.new(self.key, repr(("csrf", subject)).encode(), "sha256").hexdigest()

    def log_in(self, identity: Identity, request: Request, response: Response, token: str = "") -> None:
        """Open a new session, in place of the browser's current one."""
        self._sessions.end(self.read_cookie(request, "session"))
        identity = replace(identity, session_id=secrets.token_urlsafe(32))
        digest = hash_token(token.strip()) if token else ""
        self._sessions.add(Session(identity, self.clock() + self.settings.session_ms, digest))
        self.set_cookie(request, response, "session", identity.session_id, self.settings.session_ms // 1000)
        log.info("%s logged in as %s", identity.name, ", ".join(sorted(identity.roles)))

    def log_out(self, request: Request, response: Response) -> None:
        self._sessions.end(self.read_cookie(request, "session"))
        self.set_cookie(request, response, "session", "", 0)

    def read_cookie(self, request: Request, purpose: str) -> str:
        return request.cookies.get(self._cookie_name(request, purpose), "")

    def set_cookie(self, request: Request, response: Response, purpose: str, value: str, age_s: int) -> None:
        # Lax, so that a link in an alert opens without another login.
        name = self._cookie_name(request, purpose)
        response.set_cookie(name, value, age_s, secure=self.is_https(request), httponly=True, samesite="lax")

    def is_https(self, request: Request) -> bool:
        """Return whether the browser uses HTTPS. A port forward to localhost does not, whatever `public_url` says."""
        own = urlsplit(self.settings.public_url or "")
        if own.scheme != "https":
            return request.url.scheme == "https"
        is_forwarded = "x-forwarded-for" in request.headers or "x-forwarded-proto" in request.headers
        return is_forwarded or request.url.hostname == own.hostname or not is_loopback(request.url.hostname or "")

    def _cookie_name(self, request: Request, purpose: str) -> str:
        # Browsers share cookies between ports, so two consoles on one host need different names.
        port = (request.scope.get("server") or ("", ""))[1]
        return f"{'__Host-' if self.is_https(request) else ''}amends_{purpose}_{port}"

    def _from_cookie(self, request: Request) -> Identity | None:
        session = self._sessions.find(self.read_cookie(request, "session"), self.clock())
        if session is None or (session.token_digest and not self._tokens.find(session.token_digest, self.clock())):
            return None
        return session.identity

    def _from_proxy(self, request: Request) -> Identity | None:
        header = self.settings.proxy_user_header
        names = request.headers.getlist(header) if header else []
        if not any(names) or not self._is_proxy(request):
            return None
        groups = request.headers.getlist(self.settings.proxy_roles_header or "")
        if len(names) > 1 or len(groups) > 1:
            raise AccessDenied("The user or roles header is repeated. The proxy must replace it, not add to it.")
        listed = (group.strip() for group in _decode("".join(groups)).split(","))
        return build_person(_decode(names[0]), listed, "proxy", self.settings)

    def _is_proxy(self, request: Request) -> bool:
        try:
            peer = ip_address(peer_address(request))
        except ValueError:
            return False
        address = getattr(peer, "ipv4_mapped", None) or peer
        if not any(address in network for network in self._proxies):
            return False
        if self.settings.proxy_secret is not None:
            given = request.headers.get(PROXY_SECRET_HEADER, "").encode("latin-1")
            return hmac.compare_digest(given, self.settings.proxy_secret.get_secret_value().encode())
        # An agent on this host can connect from the host's own address, which may lie in the proxy's network.
        is_own_host = address.is_loopback or peer_address(request) == (request.scope.get("server") or ("",))[0]
        return not (self._signing and is_own_host)


def _decode(header: str) -> str:
    """Read a header as UTF-8, which proxies send, if it is valid as such. Starlette assumes Latin-1."""
    try:
        return header.encode("latin-1").decode()
    except UnicodeError:
        return header


def _system_user() -> str:
    try:
        return getpass.getuser()
    except (OSError, KeyError):
        return "local"
