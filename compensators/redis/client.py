"""Create Redis clients for a single server, a Unix socket, Sentinel or a cluster, with or without TLS.

The clients retry once instead of redis-py's default of ten times, because it is better to continue without an
unreachable idempotency registry than to wait for it.
"""

from __future__ import annotations

from typing import Any

from redis.asyncio import Connection, ConnectionPool, Redis, SSLConnection, UnixDomainSocketConnection
from redis.asyncio.cluster import RedisCluster
from redis.asyncio.retry import Retry
from redis.asyncio.sentinel import Sentinel, SentinelManagedConnection, SentinelManagedSSLConnection
from redis.backoff import NoBackoff

from amends.common.annotations import read_signature
from amends.common.errors import SettingsWrong
from amends.compensators.redis.config import PREFIX, Credentials, RedisAddress, Tls

TIMEOUT_MS = 1_000
CONNECTIONS_MAX = 4


def connect(url: str, *, timeout_ms: int = TIMEOUT_MS) -> Redis:
    """Return a client for the Redis at `url`. The caller must close it."""
    return Redis.from_url(  # type: ignore[no-untyped-call,no-any-return,unused-ignore]
        url,
        **_usual(timeout_ms),
        max_connections=CONNECTIONS_MAX,
    )


def connect_cluster(url: str, *, timeout_ms: int = TIMEOUT_MS) -> RedisCluster:
    """Return a client for the Redis Cluster that has a node at `url`. The caller must close it."""
    return RedisCluster.from_url(url, **_usual(timeout_ms))  # type: ignore[no-untyped-call,no-any-return,unused-ignore]


def create_redis_client(address: RedisAddress, *, timeout_ms: int = TIMEOUT_MS) -> Redis | RedisCluster:
    """Return a client for `address`, without connecting yet. Close it with `close_client`."""
    options = _usual(timeout_ms) | _credentials(address.own)
    if address.cluster:
        (host, port), *_ = address.nodes
        return RedisCluster(host=host, port=port, ssl=address.tls is not None, **_tls(address.tls), **options)
    options |= {"db": address.database, "max_connections": CONNECTIONS_MAX}
    if address.service:
        return _behind_sentinels(address, options, timeout_ms)
    if address.path:
        return _of_pool(UnixDomainSocketConnection, {**options, "path": address.path})
    (host, port), *_ = address.nodes
    kind: type[Any] = Connection if address.tls is None else SSLConnection
    return _of_pool(kind, {**options, **_tls(address.tls), "host": host, "port": port})


async def close_client(client: Redis | RedisCluster) -> None:
    """Close a client and its sentinel clients."""
    sentinel = sentinel_of(client)
    await client.aclose()
    for each in sentinel.sentinels if sentinel is not None else ():
        await each.aclose()


def sentinel_of(client: Redis | RedisCluster) -> Sentinel | None:
    """Return the client's Sentinel manager, or None if it does not use Sentinel."""
    return getattr(getattr(client, "connection_pool", None), "sentinel_manager", None)


def service_of(client: Redis | RedisCluster) -> str:
    """Return the client's Sentinel service name, or an empty string."""
    return str(getattr(getattr(client, "connection_pool", None), "service_name", ""))


def _of_pool(kind: type[Any], options: dict[str, Any]) -> Redis:
    return Redis.from_pool(ConnectionPool(connection_class=kind, **options))


def _behind_sentinels(address: RedisAddress, options: dict[str, Any], timeout_ms: int) -> Redis:
    tls = address.tls is not None
    asking = {**_usual(timeout_ms), **_credentials(address.sentinels), "ssl": tls, **_tls(address.tls)}
    sentinel = Sentinel(list(address.nodes), sentinel_kwargs=asking)  # type: ignore[no-untyped-call,unused-ignore]
    kind = SentinelManagedSSLConnection if tls else SentinelManagedConnection
    client: Redis = sentinel.master_for(  # type: ignore[no-untyped-call,unused-ignore]
        address.service, connection_class=kind, **options, **_tls(address.tls)
    )
    return client


def _usual(timeout_ms: int) -> dict[str, Any]:
    seconds = timeout_ms / 1000
    return {
        "socket_timeout": seconds,
        "socket_connect_timeout": seconds,
        "retry": Retry(NoBackoff(), 1),
        "decode_responses": False,
    }


def _credentials(credentials: Credentials) -> dict[str, Any]:
    return {"username": credentials.user, "password": credentials.password}


def _tls(tls: Tls | None) -> dict[str, Any]:
    """Return the TLS options. Certificate and hostname checks are explicit, in case redis-py's defaults change."""
    if tls is None:
        return {}
    if tls.key_password and "ssl_password" not in read_signature(SSLConnection).parameters:
        raise SettingsWrong(f"{PREFIX}SSL_KEY_PASSWORD needs redis-py 7.2 or later: pip install 'redis>=7.2'")
    return {
        "ssl_cert_reqs": "required",
        "ssl_check_hostname": True,
        "ssl_ca_certs": tls.ca,
        "ssl_certfile": tls.certificate,
        "ssl_keyfile": tls.key,
        **({"ssl_password": tls.key_password} if tls.key_password else {}),
    }
