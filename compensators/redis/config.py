"""Build the Redis address and credentials from the settings, and reject inconsistent combinations."""

from __future__ import annotations

import logging
import os
import ssl
from dataclasses import dataclass, field
from urllib.parse import SplitResult, unquote, urlsplit

from pydantic import SecretStr

from amends.common.errors import SettingsWrong
from amends.compensators.settings import CompensatorSettings
from amends.schemas._record import Record

log = logging.getLogger(__name__)

PORT = 6_379
SENTINEL_PORT = 26_379
FORMS = "redis://HOST:PORT/0, unix:///PATH or redis+sentinel://HOST:PORT,HOST:PORT/SERVICE/0, rediss… for TLS"
PREFIX = "AMENDS_COMPENSATOR__REDIS_"
URL = f"{PREFIX}URL"


@dataclass(frozen=True, slots=True)
class Credentials:
    user: str | None = None
    password: str | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True)
class Tls:
    """The paths of the PEM files for TLS: the trusted CAs, and the client's certificate and key."""

    ca: str | None = None
    certificate: str | None = None
    key: str | None = None
    key_password: str | None = field(default=None, repr=False)


class RedisAddress(Record):
    """Where Redis is and how to authenticate.

    `nodes` are the Redis servers, or the sentinels if `service` is set. `path` is a Unix socket, used instead of nodes.
    """

    nodes: tuple[tuple[str, int], ...]
    path: str = ""
    service: str = ""
    database: int = 0
    cluster: bool = False
    tls: Tls | None = None
    own: Credentials = Credentials()
    sentinels: Credentials = Credentials()


def parse_redis_address(settings: CompensatorSettings) -> RedisAddress | None:
    """Return the Redis address, or None if the idempotency registry is disabled.

    Raises:
        SettingsWrong: The URL is invalid, or a setting would have no effect. The message contains no secrets.
    """
    url = _text(settings.redis_url).strip()
    if not url:
        unused = sorted(name for name in settings.model_fields_set - {"redis_url"} if name.startswith("redis_"))
        if unused:
            log.warning("%s is empty, so there is no registry and these have no effect: %s", URL, ", ".join(unused))
        return None
    try:
        parts = urlsplit(url)
        made = _made(parts, settings)
    except SettingsWrong:
        raise
    except ValueError:  # its message may contain part of the password
        raise SettingsWrong(
            f"{URL} is not a Redis URL. Use {FORMS}, and write special characters in a password as %XX"
        ) from None
    if parts.query or parts.fragment:
        raise SettingsWrong(f"{URL} must not have options after ? or #: use the {PREFIX}… settings instead")
    _refuse_what_has_no_effect(settings, made)
    return made


def _made(parts: SplitResult, settings: CompensatorSettings) -> RedisAddress:
    """Build the address from a parsed URL. Raises ValueError, SettingsWrong."""
    own = _credentials(parts, settings)
    tls = _tls(parts, settings)
    if parts.scheme == "unix" and parts.path and not parts.hostname:
        return RedisAddress((), path=unquote(parts.path), own=own)
    if parts.scheme in ("redis", "rediss"):
        (node,) = _nodes(parts, PORT)
        database = _database(parts.path.strip("/"))
        return RedisAddress((node,), database=database, cluster=settings.redis_cluster, tls=tls, own=own)
    if parts.scheme in ("redis+sentinel", "rediss+sentinel"):
        service, _, database_text = parts.path.strip("/").partition("/")
        if not service:
            raise SettingsWrong(f"{URL} names no service: redis+sentinel://HOST:PORT,HOST:PORT/SERVICE/0")
        sentinels = Credentials(settings.redis_sentinel_user, _text(settings.redis_sentinel_password) or None)
        return RedisAddress(
            _nodes(parts, SENTINEL_PORT),
            service=unquote(service),
            database=_database(database_text),
            tls=tls,
            own=own,
            sentinels=sentinels,
        )
    raise ValueError(parts.scheme)


def _nodes(parts: SplitResult, port: int) -> tuple[tuple[str, int], ...]:
    """Parse the URL's comma-separated hosts and ports. Raises ValueError."""
    found: list[tuple[str, int]] = []
    for each in parts.netloc.rpartition("@")[2].split(","):
        address = urlsplit(f"//{each}")
        if not address.hostname:
            raise ValueError(each)
        found.append((address.hostname, address.port or port))
    return tuple(found)


def _database(text: str) -> int:
    number = int(text or "0")
    if number < 0:
        raise ValueError(text)
    return number


def _credentials(parts: SplitResult, settings: CompensatorSettings) -> Credentials:
    inner, at, _ = parts.netloc.rpartition("@")
    user, _, password = inner.partition(":")
    given = Credentials(settings.redis_user, _text(settings.redis_password) or None)
    if not at:
        return given
    if given != Credentials():
        raise SettingsWrong(f"credentials are set both in {URL} and in {PREFIX}USER or {PREFIX}PASSWORD: remove one")
    return Credentials(unquote(user) or None, unquote(password) or None)


def _tls(parts: SplitResult, settings: CompensatorSettings) -> Tls | None:
    made = Tls(
        settings.redis_ssl_ca_location,
        settings.redis_ssl_certificate_location,
        settings.redis_ssl_key_location,
        _text(settings.redis_ssl_key_password) or None,
    )
    if not parts.scheme.startswith("rediss"):
        if made != Tls():
            raise SettingsWrong(f"the {PREFIX}SSL_* settings need TLS: start {URL} with rediss://, or remove them")
        return None
    for name, path in (("CA", made.ca), ("CERTIFICATE", made.certificate), ("KEY", made.key)):
        if path is not None and not os.access(path, os.R_OK):
            raise SettingsWrong(f"{PREFIX}SSL_{name}_LOCATION: the file {path} cannot be read")
    if made.certificate is not None:
        try:
            # Always pass a password, or OpenSSL would prompt for one on the terminal.
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(made.certificate, made.key, made.key_password or "")
        except OSError:
            raise SettingsWrong(
                f"{PREFIX}SSL_CERTIFICATE_LOCATION, {PREFIX}SSL_KEY_LOCATION: the certificate and key do not match, or "
                f"{PREFIX}SSL_KEY_PASSWORD is missing or wrong"
            ) from None
    return made


def _refuse_what_has_no_effect(settings: CompensatorSettings, made: RedisAddress) -> None:
    if settings.redis_cluster and not made.cluster:
        raise SettingsWrong(f"{PREFIX}CLUSTER=true requires {URL} to name a node: redis://HOST:PORT or rediss://…")
    if made.cluster and made.database:
        raise SettingsWrong(f"a Redis Cluster has only database 0, and {URL} names {made.database}")
    if made.cluster and made.tls is not None and made.tls.key_password:
        raise SettingsWrong(f"{PREFIX}SSL_KEY_PASSWORD is not supported with a cluster: use an unencrypted key")
    if not made.service and (settings.redis_sentinel_user or settings.redis_sentinel_password):
        raise SettingsWrong(f"{PREFIX}SENTINEL_… would have no effect: {URL} does not begin with redis+sentinel")


def _text(secret: SecretStr | None) -> str:
    return "" if secret is None else secret.get_secret_value()
