"""Validate user-supplied librdkafka options, and build the options for each kind of client."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Protocol

from confluent_kafka import KafkaException

from amends.common.config.secret_files import is_secret
from amends.common.errors import SettingsMisfit
from amends.kafka.client.auth_failures import auth_failure_tracker
from amends.kafka.client.fork_safety import Producer
from amends.kafka.client.overridden_options import warn_about_overridden
from amends.kafka.client.token_callback import CALLBACK, check_callback_option, token_callback

Options = dict[str, Any]

LOG_INTERVAL_S = 10.0


class ConnectionSettings(Protocol):
    """The fields of `KafkaSettings` that this module reads. `settings.py` imports this module, not the reverse."""

    @property
    def bootstrap_servers(self) -> str: ...
    @property
    def options(self) -> Mapping[str, str]: ...


class _RateLimitFilter(logging.Filter):
    """Rate-limits log lines by their first word. A client that cannot connect logs many times a second."""

    def __init__(self) -> None:
        super().__init__()
        self._logged_at: dict[str, float] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        kind = record.getMessage().partition(" ")[0]
        if record.levelno >= logging.CRITICAL or time.monotonic() > self._logged_at.get(kind, 0.0) + LOG_INTERVAL_S:
            self._logged_at[kind] = time.monotonic()
            return True
        return False


logger = logging.getLogger("amends.kafka.client")
"""Receives librdkafka's own log lines."""
logger.addFilter(_RateLimitFilter())

_ACKNOWLEDGED = "an acknowledged record must be on all in-sync replicas, exactly once and in order"
_PARTITIONER = "every client must map a key to the same partition"
_CHECKPOINT = "amends controls which offsets are committed, and when"
_ISOLATION = "records of an aborted checkpoint must not be read"
_DEADLINE = "amends sets the write deadline for each publisher"
_OWN = "amends sets it separately for each client"

FORBIDDEN_OPTIONS: Mapping[str, str] = {
    "acks": _ACKNOWLEDGED,
    "request.required.acks": _ACKNOWLEDGED,
    "enable.idempotence": _ACKNOWLEDGED,
    "retries": _ACKNOWLEDGED,
    "message.send.max.retries": _ACKNOWLEDGED,
    "partitioner": _PARTITIONER,
    "isolation.level": _ISOLATION,
    "enable.auto.commit": _CHECKPOINT,
    "auto.commit.enable": _CHECKPOINT,
    "auto.commit.interval.ms": _CHECKPOINT,
    "enable.auto.offset.store": _CHECKPOINT,
    "offset.store.method": _CHECKPOINT,
    "auto.offset.reset": "amends chooses the start offset for each consumer",
    "delivery.timeout.ms": _DEADLINE,
    "message.timeout.ms": _DEADLINE,
    "records.of": "release 1.0 has no setting RECORDS_OF, and cannot run beside processes from before 0.9.0",
    "enable.partition.eof": "the end of a partition must be reported",
    "enable.gapless.guarantee": "a record that cannot be written must not block the others",
    "allow.auto.create.topics": "an automatically created topic would have the wrong configuration",
    "group.protocol": "fencing by session and group metadata is tested only with the classic protocol",
    "partition.assignment.strategy": "matching partitions of co-partitioned topics must go to the same member",
    "transactional.id": _OWN,
    "group.id": _OWN,
    "group.instance.id": _OWN,
    "statistics.interval.ms": "the publisher depends on the statistics reports",
    "oauth.cb": f"name the token callback in {CALLBACK} instead",
    "bootstrap.servers": "use the bootstrap_servers setting instead",
    "metadata.broker.list": "use the bootstrap_servers setting instead",
}


def check_options(options: Mapping[str, str], *, known_fields: Iterable[str] = ()) -> None:
    """Raise SettingsMisfit if an option would break a guarantee, or if librdkafka rejects its name or value."""
    for name in options:
        if name in FORBIDDEN_OPTIONS:
            raise SettingsMisfit(f"option {name} is not allowed: {FORBIDDEN_OPTIONS[name]}; remove it", name)
    if not options:
        return
    _check_that_security_is_used(options)
    check_callback_option(options)
    # An OAuth client requests a token as soon as it is created, so give the trial client a dummy endpoint.
    tried = {name: _DUMMY_ENDPOINT if name == TOKEN_ENDPOINT else value for name, value in options.items()}
    tried.pop(CALLBACK, None)
    refused = _client_error(tried)
    if refused is not None:
        raise _explain_client_error(refused, options, tried, known_fields)
    warn_about_overridden(options)


def _client_error(options: Mapping[str, str]) -> str | None:
    """Return librdkafka's error for these options, or None if it accepts them.

    Creating a client is the way to find out which options it knows. Without bootstrap servers it connects to nothing.
    """
    try:
        Producer({**options, "log_level": 0}, logger=_SILENT)
    except (KafkaException, TypeError, ValueError) as error:
        return str(error)
    return None


TOKEN_ENDPOINT = "sasl.oauthbearer.token.endpoint.url"  # noqa: S105 - the name of an option
_DUMMY_ENDPOINT = "http://127.0.0.1:9/"


def _check_that_security_is_used(options: Mapping[str, str]) -> None:
    """Raise SettingsMisfit if the security options are incomplete or would have no effect.

    librdkafka silently ignores options that do not apply to the protocol, which would leave the traffic unprotected.
    """
    protocol = options.get("security.protocol", "plaintext").upper()
    unused = [("SSL", "ssl.", "SSL, SASL_SSL"), ("SASL", "sasl.", "SASL_SSL, SASL_PLAINTEXT")]
    for part, beginning, ways in unused:
        named = sorted(name for name in options if name.startswith(beginning))
        if named and part not in protocol:
            raise SettingsMisfit(
                f"{', '.join(named)} would have no effect with security.protocol {protocol}: set "
                f"AMENDS_KAFKA__SECURITY_PROTOCOL to one with {part} ({ways})",
                *named,
            )
    endpoint = options.get(TOKEN_ENDPOINT)
    if endpoint is not None and not endpoint.startswith(("https://", "http://")):
        raise SettingsMisfit(f"{TOKEN_ENDPOINT} must begin with https:// or http://", TOKEN_ENDPOINT)
    if "SASL" in protocol and not options.keys() & {"sasl.mechanism", "sasl.mechanisms"}:
        message = "sasl.mechanism is missing: set AMENDS_KAFKA__SASL_MECHANISM, such as SCRAM-SHA-512"
        raise SettingsMisfit(message, "security.protocol")


def _explain_client_error(
    message: str, options: Mapping[str, str], tried: Mapping[str, str], known_fields: Iterable[str]
) -> SettingsMisfit:
    found = re.search(r'str="(.*)"', message)
    reason = found.group(1) if found else message
    for name, value in options.items():
        if is_secret(name) and value:
            reason = reason.replace(value, "********")
    unknown = re.search(r'No such configuration property: "([^"]+)"', reason)
    if not unknown:
        # The error may use another name for the option, so find the culprit by trying each option alone.
        about = (name for name, value in tried.items() if _client_error({name: value}) == message)
        return SettingsMisfit(f"the Kafka client rejects these options: {reason}", *about)
    name = unknown.group(1)
    near = get_close_matches(name.replace(".", "_"), list(known_fields), n=1)
    message = f"{name} is neither an amends setting nor a Kafka client option"
    return SettingsMisfit(message, name, near=near[0] if near else "")


_SILENT = logging.getLogger("amends.kafka.client.trial")
_SILENT.addHandler(logging.NullHandler())
_SILENT.propagate = False


def common_options(settings: ConnectionSettings) -> Options:
    """Return the base options of every client."""
    callback = token_callback(settings.options)
    return {
        "client.id": "amends",
        "reconnect.backoff.ms": 50,
        # With the default of 10 s, a producer can stay disconnected for 8 s after the broker has returned.
        "reconnect.backoff.max.ms": _backoff_cap(settings, "reconnect.backoff.ms", 1_000),
        "socket.keepalive.enable": True,
        "log.connection.close": False,
        # Report a nonexistent topic after this long, instead of the default 30 s.
        "topic.metadata.propagation.max.ms": 3_000,
        **{name: value for name, value in settings.options.items() if name != CALLBACK},
        **({"oauth_cb": callback} if callback else {}),
        "bootstrap.servers": settings.bootstrap_servers,
        "error_cb": auth_failure_tracker.observe,
    }


def _backoff_cap(settings: ConnectionSettings, backoff: str, default_ms: int) -> int:
    """Return a default upper limit that does not cut short the backoff that the user has set."""
    given = settings.options.get(backoff, "").strip()
    return max(default_ms, int(given)) if given.isdecimal() else default_ms


def producer_options(settings: ConnectionSettings, *, deadline_ms: int, queue_max: int) -> Options:
    """Return the options of an idempotent producer that waits for all in-sync replicas."""
    return {
        "linger.ms": 0,  # best for both latency and acknowledged throughput
        "queue.buffering.max.kbytes": 262_144,
        "request.timeout.ms": max(1, min(30_000, deadline_ms // 2)),
        "retry.backoff.ms": 20,
        "retry.backoff.max.ms": _backoff_cap(settings, "retry.backoff.ms", 500),
        **common_options(settings),
        "queue.buffering.max.messages": queue_max,
        "acks": "all",
        "enable.idempotence": True,
        "partitioner": "murmur2_random",
        "delivery.timeout.ms": deadline_ms,
    }


def transaction_options(settings: ConnectionSettings, *, transactional_id: str, timeout_ms: int) -> Options:
    """Return the options of a producer that writes checkpoints."""
    return {
        # When all its connections break, a client bootstraps again and forgets its brokers, but not that one of them
        # coordinates the group. `send_offsets_to_transaction` then hangs. If the brokers have moved, a commit times out
        # and the producer is replaced.
        "metadata.recovery.strategy": "none",
        **producer_options(settings, deadline_ms=timeout_ms, queue_max=1_000_000),
        # With the default of 100, back-to-back transactions take 100 ms each.
        "retry.backoff.ms": 1,
        "retry.backoff.max.ms": 5,
        "transactional.id": transactional_id,
        "transaction.timeout.ms": timeout_ms,
    }


def consumer_options(settings: ConnectionSettings, *, group: str, fetch_wait_ms: int | None = None) -> Options:
    """Return the options of a consumer.

    Args:
        fetch_wait_ms: Use 10 for readers that seek often, because a seek waits for the fetch in progress.
    """
    backoff_ms = min(500, int(settings.options.get("reconnect.backoff.max.ms", 500)))
    options: Options = {
        "queued.max.messages.kbytes": 65_536,
        **common_options(settings),
        # In an outage, a consumer bootstraps again and again, so its backoff never grows beyond this.
        "reconnect.backoff.ms": settings.options.get("reconnect.backoff.ms", backoff_ms),
        "group.protocol": "classic",  # librdkafka will change its default
        "group.id": group,
        "enable.auto.commit": False,
        "enable.auto.offset.store": False,
        "isolation.level": "read_committed",
        "enable.partition.eof": True,
        "auto.offset.reset": "error",
        "allow.auto.create.topics": False,
    }
    options.pop("compression.type", None)  # or each consumer warns that it is a producer's option
    if fetch_wait_ms is not None:
        options["fetch.wait.max.ms"] = fetch_wait_ms
    return options
