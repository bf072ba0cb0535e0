"""Authenticates requests, with the sessions and secrets that all replicas of a console share.

A generated login token appears as `token:login` in the audit trail. Every replica accepts the token until the one that
owns it stops, or for three minutes after a crash. The sessions that it has opened last their full time.

A proxy's headers count only on connections from `proxy_addresses`; `X-Forwarded-For` is ignored. With signed decisions,
a proxy on the console's own host must send `proxy_secret`.

An API token is sent as `Authorization: Bearer TOKEN`, and the login page also accepts it. A running console applies
changes to the tokens file at once. In a container, mount the file's directory, because the commands replace the file.
"""

from __future__ import annotations

import asyncio
import getpass
import hmac
import logging
import secrets
import threading
from collections.abc import Callable
from dataclasses import replace
from functools import lru_cache
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit

from starlette.requests import Request
from starlette.responses import Response

from amends.common.clock import wall_ms
from amends.console.access_settings import AccessSettings, Role
from amends.console.auth.identity import AccessDenied, Identity, Permission, build_person
from amends.console.auth.limits import RateLimiter, too_many_requests
from amends.console.auth.sessions import Session, Sessions, hash_login_settings
from amends.console.auth.tokens import LOGIN_IDENTITY, TokenIndex, generate_token, hash_token
from amends.console.decisions.model import Activity
from amends.console.store.database import Database, StoreError
from amends.console.store.database.expiring_values import ExpiringValues
from amends.schemas.inputs.hosts import is_loopback

log = logging.getLogger(__name__)

Audit = Callable[[Activity, str, int, str, object], None]

PROXY_SECRET_HEADER = "x-amends-proxy-secret"  # noqa: S105 - the name of a header
WRONG_TOKENS_PER_MINUTE = 20
LOGIN_TOKEN_MS = 180_000
"""How long the other replicas accept a generated token after its own replica has last published it."""


def peer_address(request: Request) -> str:
    """Return the address of the TCP peer. Forwarded headers are never consulted."""
    return request.client.host if request.client else ""


async def use_database[**P, T](method: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Call a blocking method of `Access` from the event loop. Raises `AccessDenied` if the database fails."""
    try:
        return await asyncio.to_thread(method, *arguments, **options)
    except StoreError as error:
        log.warning("cannot check or change a login: %s", error)
        message = "The console cannot reach its database, which holds the logins. Nothing was changed. Try again."
        raise AccessDenied(message, 503, "database_unavailable", retry_after_s=5) from None


class Access:
    """The login state of a console.

    Thread-safe. The methods that authenticate, log in or log out block on the database, and raise StoreError.

    Args:
        secret: Authenticates the stored logins, so that write access to the database is not enough to create one.
        audit: Adds an entry to the audit trail.
        login_token: The generated token, if it is kept from one start to the next.
    """

    def __init__(
        self,
        settings: AccessSettings,
        database: Database,
        *,
        signing: bool,
        clock: Callable[[], int] = wall_ms,
        secret: bytes = b"",
        audit: Audit | None = None,
        login_token: str = "",
    ) -> None:
        self.settings = settings
        self._audit = audit
        self._audit_once = lru_cache(maxsize=1_000)(self._write_audit)
        self.clock = clock
        self.login_token = (login_token or generate_token()) if settings.generate_login_token else None
        # The key protects forms and pending OIDC logins. It opens no session.
        seed = ExpiringValues(database, "key", str).setdefault("forms", secrets.token_hex(32))
        self.key = hmac.digest(secret, f"forms {seed}".encode(), "sha256")
        self._signing = signing
        self._sessions = Sessions(database, settings, secret)
        self._tokens = TokenIndex(settings.tokens_file)
        self._login_tokens = ExpiringValues(database, "login token", bool, secret)
        self._wrong_tokens = ExpiringValues(database, "wrong tokens", int)
        self._wrong_here = RateLimiter(WRONG_TOKENS_PER_MINUTE)
        self._wrong_lock = threading.Lock()
        self._proxies = [ip_network(network) for network in settings.proxy_addresses]
        self._local = None if settings.has_login else Identity(_system_user(), frozenset({Role.ADMIN}), "local")
        self.publish_login_token()

    def publish_login_token(self) -> None:
        """Have every replica accept this one's generated token for the next `LOGIN_TOKEN_MS`."""
        if self.login_token is not None:
            self._login_tokens.put(self.login_token, True, self.clock() + LOGIN_TOKEN_MS)

    def withdraw_login_token(self) -> None:
        """Have the other replicas refuse this one's generated token. The sessions that it has opened stay."""
        self._login_tokens.delete(self.login_token or "")

    def note(self, action: Activity, by: str, note: str) -> None:
        """Add an entry to the audit trail, unless the same one was added in this minute."""
        self._audit_once(action, by, note, self.clock() // 60_000)

    def _write_audit(self, action: Activity, by: str, note: str, minute: int) -> None:
        if self._audit is not None:
            self._audit(action, by, self.clock(), note, minute)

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
        if identity is None and self._is_login_token(token.strip()):
            return LOGIN_IDENTITY
        if identity is None:
            self._charge_wrong_token(peer_address(request), self.clock())
            log.warning("refused a wrong token from %s", peer_address(request))
            self.note(Activity.REFUSED_LOGIN, peer_address(request), "a wrong, expired or revoked token")
            raise AccessDenied("The token is wrong, expired or revoked.", 401, "unauthenticated")
        return identity

    def _is_login_token(self, token: str) -> bool:
        if self.login_token is None:
            return False
        is_own = hmac.compare_digest(hash_token(token), hash_token(self.login_token))
        return is_own or bool(self._login_tokens.get(token, self.clock()))

    def _charge_wrong_token(self, address: str, now_ms: int) -> None:
        with self._wrong_lock:
            self._wrong_here.charge(address, now_ms)  # so that a flood does not reach the database as writes
        ends_at_ms = now_ms - now_ms % 60_000 + 60_000
        if self._wrong_tokens.increment(f"{address} {ends_at_ms}", ends_at_ms) > WRONG_TOKENS_PER_MINUTE:
            raise too_many_requests(WRONG_TOKENS_PER_MINUTE, (ends_at_ms - now_ms) // 1000 + 1)

    def record_login(self, identity: Identity) -> str:
        """Return what `may_still_operate` needs to check later that an operator's access has not been revoked."""
        return identity.token_digest or hash_login_settings(self.settings)

    def may_still_operate(self, login: str) -> bool:
        """Return whether a recorded login's token still has the role or, without a token, its settings still apply."""
        token = self._tokens.find(login, self.clock())
        return login == hash_login_settings(self.settings) if token is None else token.may(Permission.OPERATE)

    def csrf_token(self, identity: Identity | None) -> str:
        """Return the value that this caller's forms must carry."""
        subject = (identity.method, identity.name, identity.session_id) if identity else ()
        return hmac.new(self.key, repr(("csrf", subject)).encode(), "sha256").hexdigest()

    def log_in(self, identity: Identity, request: Request, response: Response) -> None:
        """Open a new session, in place of the browser's current one."""
        self._sessions.end(self.read_cookie(request, "session"))
        identity = replace(identity, session_id=secrets.token_urlsafe(32))
        self._sessions.add(Session(identity, self.clock() + self.settings.session_ms))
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
        # Browsers share cookies between ports, so two consoles on one host need different names, but replicas do not.
        suffix = hmac.new(self.key, b"cookie", "sha256").hexdigest()[:8]
        return f"{'__Host-' if self.is_https(request) else ''}amends_{purpose}_{suffix}"

    def _from_cookie(self, request: Request) -> Identity | None:
        session = self._sessions.find(self.read_cookie(request, "session"), self.clock())
        if session is None or not session.identity.token_digest:
            return None if session is None else session.identity
        token = self._tokens.find(session.identity.token_digest, self.clock())
        return None if token is None else replace(token, session_id=session.identity.session_id)

    def _from_proxy(self, request: Request) -> Identity | None:
        header = self.settings.proxy_user_header
        names = request.headers.getlist(header) if header else []
        if not any(names) or not self._is_proxy(request):
            return None
        groups = request.headers.getlist(self.settings.proxy_roles_header or "")
        if len(names) > 1 or len(groups) > 1:
            raise AccessDenied("The user or roles header is repeated. The proxy must replace it, not add to it.")
        listed = (group.strip() for group in _decode("".join(groups)).split(","))
        try:
            return build_person(_decode(names[0]), listed, "proxy", self.settings)
        except AccessDenied as denied:
            self.note(Activity.REFUSED_LOGIN, peer_address(request), str(denied))
            raise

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
