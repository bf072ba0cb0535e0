"""Explain why a reachable Redis rejects the client, and which setting to change."""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from redis.exceptions import AuthenticationError, InvalidResponse, NoPermissionError, ResponseError

from amends.compensators.redis.config import PREFIX, URL

LOOK_S = 4.0
PING = b"PING\r\n"
REQUIRED_REDIS_ACL = (
    "+evalsha +script|load +time +hmget +hset +pexpire, on keys that begin with "
    "AMENDS_COMPENSATOR__REGISTRY_PREFIX; on a cluster also +cluster|slots +cluster|info +command"
)
"""The minimum ACL permissions of the idempotency registry. See docs/operations/security.md."""

_NO_RIGHT = re.compile(r"NOPERM|ACL failure|can't run this command|no permissions? to", re.IGNORECASE)
_OTHER_KIND = re.compile(r"DB index is out of range|Cluster mode is not enabled|unknown command")
_ALERT = re.compile(r"alert[_ ](certificate|bad[_ ]certificate|unknown[_ ]ca)", re.IGNORECASE)
_WRONG_WORD = re.compile(r"WRONGPASS|NOAUTH|invalid username-password|Authentication required", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RedisEndpoint:
    """A host and port that the client connects to, with its TLS options."""

    host: str
    port: int
    with_tls: bool
    certificate: str | None = None
    key: str | None = None
    key_password: str | None = field(default=None, repr=False)


def safe_error_text(error: BaseException) -> str:
    """Return an error's message without the arguments that Redis quotes, because those of HELLO hold the password."""
    return str(error).partition(", with args beginning")[0]


def why_unusable(error: BaseException, endpoints: Sequence[RedisEndpoint]) -> str:
    """Return the problem and its fix, or an empty string if Redis is just unreachable.

    This may open diagnostic connections to `endpoints`.
    """
    text = " ".join(safe_error_text(each) for each in _chain(error))
    if isinstance(error, NoPermissionError) or (isinstance(error, ResponseError) and _NO_RIGHT.search(text)):
        return f"the Redis user lacks permissions: {error}. Grant the user ({PREFIX}USER) {REQUIRED_REDIS_ACL}"
    if isinstance(error, AuthenticationError) or _WRONG_WORD.search(text):
        return f"Redis rejected the credentials: {error}. Check {PREFIX}USER, {PREFIX}PASSWORD or {URL}"
    if "DENIED " in text and "protected mode" in text:
        return (
            "Redis is in protected mode and rejects connections from other machines: give it a password, or set "
            "`protected-mode no` if only amends can reach it"
        )
    if _OTHER_KIND.search(text):
        return f"this is not the Redis (7 or later) that {URL} and {PREFIX}CLUSTER describe: {safe_error_text(error)}"
    distrust = next((each for each in _chain(error) if isinstance(each, ssl.SSLCertVerificationError)), None)
    if distrust is not None or "CERTIFICATE_VERIFY_FAILED" in text:
        return _server_certificate_message(distrust.verify_message if distrust is not None else text)
    if _ALERT.search(text):
        return _client_certificate_message(text)
    if any(isinstance(each, InvalidResponse) for each in _chain(error)):
        there = ", ".join(f"{endpoint.host}:{endpoint.port}" for endpoint in endpoints)
        return f"the server at {there} is not Redis ({error}): check {URL}"
    return next(filter(None, map(_find_tls_mismatch, endpoints)), "")


def _client_certificate_message(why: str) -> str:
    settings = f"{PREFIX}SSL_CERTIFICATE_LOCATION and {PREFIX}SSL_KEY_LOCATION"
    return f"Redis rejected this client's certificate, or requires one ({why}): check {settings}"


def _server_certificate_message(message: str) -> str:
    problem = f"the Redis server's certificate failed verification: {message}. "
    if "expired" in message or "not yet valid" in message:
        return problem + "Renew the certificate, or check this machine's clock"
    if "mismatch" in message.lower():
        return problem + f"Use the host name from the certificate in {URL}"
    return problem + f"Set {PREFIX}SSL_CA_LOCATION to the CA that signed it"


def _find_tls_mismatch(endpoint: RedisEndpoint) -> str:
    """Test a port with up to two connections, and return the TLS mismatch found, or an empty string."""
    where = f"Redis at {endpoint.host}:{endpoint.port}"
    try:
        with socket.create_connection((endpoint.host, endpoint.port), timeout=LOOK_S) as plain:
            if endpoint.with_tls and (why := _refused_in_tls(plain, endpoint)):
                return _client_certificate_message(why)
            if not endpoint.with_tls and _speaks_tls(plain, endpoint.host):
                return f"{where} requires TLS: start {URL} with rediss:// instead of redis://"
        if endpoint.with_tls:
            with socket.create_connection((endpoint.host, endpoint.port), timeout=LOOK_S) as plain:
                plain.sendall(PING)
                if plain.recv(1) in (b"+", b"-"):
                    return f"{where} does not use TLS: start {URL} with redis://, or use a TLS port"
    except OSError:
        pass
    return ""


def _refused_in_tls(plain: socket.socket, endpoint: RedisEndpoint) -> str:
    """Return the TLS alert with which the server rejects the client certificate, or an empty string."""
    try:
        context = _unverified_tls_context()
        if endpoint.certificate:
            context.load_cert_chain(endpoint.certificate, endpoint.key, endpoint.key_password or "")
        with context.wrap_socket(plain, server_hostname=endpoint.host) as connection:
            connection.recv(1)  # read first: after a write, a reset could discard the TLS 1.3 alert
    except ssl.SSLError as error:
        return str(error.reason) if "ALERT" in (error.reason or "") else ""
    except OSError:  # a timeout or close proves nothing: a proxy does the same while Redis is down
        pass
    return ""


def _speaks_tls(plain: socket.socket, host: str) -> bool:
    try:
        _unverified_tls_context().wrap_socket(plain, server_hostname=host).close()
    except ssl.SSLError as error:
        return "ALERT" in (error.reason or "")
    except OSError:
        return False
    return True


def _unverified_tls_context() -> ssl.SSLContext:
    """Return a TLS context that verifies nothing. It is only for diagnosis, and no secrets are sent over it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def find_redis_endpoints(client: Any) -> list[RedisEndpoint]:
    """Return the client's initial endpoints: its server, a cluster's startup nodes, or the sentinels."""
    sentinel = getattr(getattr(client, "connection_pool", None), "sentinel_manager", None)
    clients = sentinel.sentinels if sentinel is not None else [client]
    return [endpoint for each in clients for endpoint in _list_endpoints(each)]


def _list_endpoints(client: Any) -> Iterator[RedisEndpoint]:
    pool = getattr(client, "connection_pool", None)
    if pool is not None:
        options = pool.connection_kwargs
        if "host" in options:
            yield _build_endpoint(options["host"], options["port"], options)
        return
    for node in getattr(getattr(client, "nodes_manager", None), "startup_nodes", {}).values():
        yield _build_endpoint(node.host, node.port, node.connection_kwargs)


def _build_endpoint(host: str, port: int, options: Mapping[str, Any]) -> RedisEndpoint:
    own = (options.get(f"ssl_{name}") for name in ("certfile", "keyfile", "password"))
    return RedisEndpoint(host, int(port), "ssl_cert_reqs" in options, *own)


def _chain(error: BaseException) -> Iterator[BaseException]:
    seen: BaseException | None = error
    while seen is not None:
        yield seen
        seen = seen.__cause__ or seen.__context__
