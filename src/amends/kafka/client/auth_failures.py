"""Track the authentication and authorization failures of a running process, for the log and `/healthz`.

Kafka clients keep retrying, so the process recovers once a certificate is rotated or a password corrected. Until then,
the log and `/healthz` explain why there is no progress. librdkafka does not signal recovery, so a failure is reported
until it has not recurred for a while.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable

from confluent_kafka import KafkaError

logger = logging.getLogger("amends.kafka.access")

REPORT_FOR_MS = 40_000
"""How long a failure is reported. librdkafka repeats a persistent error at least every 30 seconds."""
LOG_INTERVAL_S = 30.0

AUTH_ERRORS = frozenset({
    KafkaError._AUTHENTICATION, KafkaError._SSL, KafkaError.SASL_AUTHENTICATION_FAILED,
    KafkaError.UNSUPPORTED_SASL_MECHANISM, KafkaError.ILLEGAL_SASL_STATE,
    KafkaError.TOPIC_AUTHORIZATION_FAILED, KafkaError.GROUP_AUTHORIZATION_FAILED,
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, KafkaError.CLUSTER_AUTHORIZATION_FAILED,
})  # fmt: skip
"""Error codes that mean that a reachable broker rejects the client or denies it an operation."""

_HANDSHAKE_INTERRUPTED = "mechanism handshake failed: Local: "
"""The start of a handshake error that the client raised itself. A broker's own answer starts with "Broker: "."""


def is_rejection(error: KafkaError) -> bool:
    """Return whether a client error means that a broker has rejected the client or denied it an operation."""
    # librdkafka reports `_AUTHENTICATION` even if the connection broke or timed out before any credentials were sent,
    # as when the broker restarts or stalls. Only the error's text differs.
    return error.code() in AUTH_ERRORS and _HANDSHAKE_INTERRUPTED not in error.str()


class AuthFailureTracker:
    """The most recent authentication or authorization failure. Thread-safe. `now_s` is a monotonic clock."""

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._lock = threading.Lock()
        self._message = ""
        self._failed_at_s = self._logged_at_s = float("-inf")

    def observe(self, error: KafkaError) -> None:
        """Record a client error if it is a rejection, and log at most one per `LOG_INTERVAL_S`."""
        if not is_rejection(error):
            return
        now_s = self._now_s()
        with self._lock:
            should_log = now_s - self._logged_at_s >= LOG_INTERVAL_S
            self._message = error.str()
            self._failed_at_s = now_s
            if should_log:
                self._logged_at_s = now_s
        if should_log:
            logger.error("Kafka rejects this process, which keeps retrying: %s", error.str())

    def forget(self) -> None:
        """Clear the recorded failure."""
        with self._lock:
            self._failed_at_s = self._logged_at_s = float("-inf")

    def message(self) -> str:
        """Return a message that describes the recent failure, or "" if there is none."""
        with self._lock:
            is_recent = self._now_s() - self._failed_at_s < REPORT_FOR_MS / 1000
            return f"Kafka rejects this process: {self._message}" if is_recent else ""


auth_failure_tracker = AuthFailureTracker()
"""Shared by the whole process, which uses only one Kafka cluster."""
