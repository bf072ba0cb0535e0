"""Compensator settings: `AMENDS_COMPENSATOR__<NAME>`, or the `[compensator]` table of the settings file."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field, SecretStr, field_validator

from amends.common.config.section import Section
from amends.compensators.declarative.connections import Connection, with_default_urls
from amends.compensators.execution.decryption import Decrypter
from amends.tools.overrides.request_spec import CONNECTION_NAME


class CompensatorSettings(Section):
    """The settings of a compensator. A duration without a unit is in milliseconds."""

    mode: Literal["off", "observe", "enforce"] = "enforce"
    """Set by `AMENDS_MODE`, which all components share. A compensator runs undos only in `enforce` mode."""

    modules: tuple[str, ...] = ()
    """The modules, contract files and ready-made sets that declare the tools to undo. They are imported at startup; a
    record never causes an import.
    """

    lanes: tuple[str, ...] = ()
    """The undo lanes to serve. If empty, the lanes of the loaded tools. Lanes in one process share a ledger reader, so
    serving them together is cheaper.
    """

    connections: dict[str, Connection] = Field(default_factory=dict)
    """The URLs, commands and credentials for HTTP and MCP handlers, keyed by the connection name used in contracts."""

    allowed_requests: tuple[str, ...] = ()
    """Contract files and ready-made sets whose HTTP and MCP requests are the only ones that this compensator sends,
    beside those of the ready-made sets in `modules`. If empty, it sends any request that a contract in the ledger
    defines for one of its connections.
    """

    redis_url: SecretStr | None = SecretStr("redis://127.0.0.1:6379/0")
    """The Redis or Valkey server of the idempotency registry. It must not evict keys. If empty, there is no registry,
    and only the ownership check in the ledger prevents duplicate work. Use `redis://HOST:PORT/DB`, `unix:///PATH` or
    `redis+sentinel://HOST:PORT,HOST:PORT/SERVICE/DB`. For TLS, write `rediss` instead of `redis`.
    """

    redis_cluster: bool = False
    """Whether `redis_url` points to a node of a Redis Cluster."""

    redis_user: str | None = None
    """The Redis ACL user. Give the credentials either in the settings or in `redis_url`, not in both."""

    redis_password: SecretStr | None = None
    """The Redis password. Give the credentials either in the settings or in `redis_url`, not in both."""

    redis_sentinel_user: str | None = None
    """The ACL user for the sentinels, which have their own users."""

    redis_sentinel_password: SecretStr | None = None
    """The password for the sentinels."""

    redis_ssl_ca_location: str | None = None
    """A PEM file of CA certificates for verifying the Redis server. If unset, the system's CAs are used."""

    redis_ssl_certificate_location: str | None = None
    """A PEM file with the client certificate, for a Redis server that requires mutual TLS."""

    redis_ssl_key_location: str | None = None
    """A PEM file with the client certificate's private key. If unset, the key is read from the certificate file."""

    redis_ssl_key_password: SecretStr | None = None
    """The password of the client's private key. Not supported with Redis Cluster."""

    redis_check: Literal["read", "trust"] = "read"
    """With `read`, Redis's eviction and persistence settings are checked at startup (CONFIG GET). With `trust`, the
    check is skipped, and you must make sure that Redis does not evict keys.
    """

    registry_prefix: str = Field(default="amends", pattern=r"^[A-Za-z0-9._-]+$")
    """The prefix of the idempotency registry's Redis keys."""

    decryption_keys: SecretStr | None = None
    """The PEM private keys that decrypt the secret arguments of undos. During a key rotation, concatenate the keys."""

    processes: int = Field(default=4, ge=0, le=256)
    """The number of processes that one service's synchronous, HTTP and MCP handlers may use. Each runs one handler at a
    time, and all services together use at most twice as many. Up to two are always running. The others start on
    demand, and an idle pool stops one of them each minute. It can be 0 if all handlers are coroutines.
    """

    concurrency_max: int = Field(default=256, ge=1, le=10_000)
    """The maximum number of commands that run concurrently. A workflow's independent undos and dry checks run side
    by side. Its transactions, retries, probes and re-sends on one lane run in sequence.
    """

    tool_concurrency_max: int | None = Field(default=None, ge=1)
    """The maximum number of concurrent commands that start with the same tool, so that a slow tool leaves room for the
    others. If unset, three quarters of `concurrency_max`.
    """

    waiting_max: int = Field(default=2_000, ge=1)
    """The number of fetched but unstarted commands above which the compensator pauses fetching."""

    missing_handlers: Literal["refuse", "incident"] = "refuse"
    """What to do at startup if queued commands need handlers that no loaded module declares. `refuse` exits with an
    error. `incident` starts anyway; those commands fail until their retries run out and then become incidents.
    """

    undo_check_ms: int = Field(default=300_000, ge=0)
    """How often the compensator runs each contract's read-only check of its undo credentials, or 0 for never. A check
    that has not passed runs every minute, and fails if it gets no answer for two of these intervals.
    """

    instance_id: str | None = None
    """A unique id for static group membership. A compensator that restarts with the same id within the session timeout
    keeps its partitions. The drawback is that even a clean stop is noticed only after that timeout.
    """

    session_timeout_ms: int = Field(default=6_000, ge=1_000, le=60_000)
    """The consumer group's session timeout: how long a dead compensator keeps its partitions."""

    publish_deadline_ms: int = Field(default=10_000, ge=100)
    """How long to wait for Kafka to acknowledge an event before treating the write as uncertain."""

    drain_ms: int = Field(default=30_000, ge=0)
    """How long running commands may take to finish after SIGTERM. The rest are left to other compensators."""

    stall_ms: int = Field(default=120_000, ge=5_000)
    """The compensator reports itself unhealthy if commands are running and none has finished for this long. Set it
    above the longest lease on its lanes.
    """

    health_host: str = "127.0.0.1"
    """The address on which `/healthz` and `/metrics` are served. Use `0.0.0.0` to reach them from other hosts."""

    health_port: int | None = Field(default=None, ge=0, le=65_535)
    """The port for `/healthz` and `/metrics`. If unset, they are not served. 0 picks a free port and logs it."""

    @field_validator("connections", mode="before")
    @classmethod
    def _add_default_urls(cls, connections: Any) -> Any:
        return with_default_urls(connections)

    @field_validator("connections")
    @classmethod
    def _can_be_named(cls, connections: dict[str, Connection]) -> dict[str, Connection]:
        for name in connections:
            if CONNECTION_NAME.fullmatch(name) is None:
                raise ValueError(f"no contract can use the name {name!r}: use lowercase letters, digits and _")
        return connections

    @field_validator("undo_check_ms")
    @classmethod
    def _spares_the_service(cls, interval_ms: int) -> int:
        if 0 < interval_ms < 1_000:
            raise ValueError("expected at least 1s, or 0 to run no checks")
        return interval_ms

    @field_validator("decryption_keys")
    @classmethod
    def _are_keys(cls, keys: SecretStr | None) -> SecretStr | None:
        Decrypter(keys)
        return keys

    @property
    def of_tool_max(self) -> int:
        """The effective value of `tool_concurrency_max`."""
        return self.tool_concurrency_max or max(1, self.concurrency_max * 3 // 4)
