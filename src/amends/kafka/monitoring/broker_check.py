"""Check every few seconds that the brokers respond, for `/healthz`. The check has its own client and thread.

A component that has lost its brokers looks idle: its clients keep retrying, and its view of the ledger stops changing.
It should be reported as unhealthy, but not restarted, because a restart would not bring the brokers back.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Self

from confluent_kafka import KafkaException

from amends.common.clock import monotonic_ms
from amends.common.monitoring.health_server import Health, HealthServer
from amends.common.threads import join_within
from amends.kafka.client.connection_watch import LOST_AFTER_S, ConnectionWatch
from amends.kafka.client.fork_safety import Producer
from amends.kafka.client.options import common_options, logger
from amends.kafka.consume.base import lost_members
from amends.kafka.errors import KafkaFault
from amends.kafka.settings import KafkaSettings

ASK_EVERY_S = 5.0
ANSWER_WITHIN_S = 2.0
SILENT_MAX_MS = 30_000
"""Brokers that do not respond for this long count as unreachable. A broker restart or leader election is faster."""


class BrokerMonitor:
    """Tracks how long it has been since a broker last responded. Thread-safe between `start` and `stop`.

    Args:
        ask: Returns whether a broker responded. It is called every `every_s` seconds in a background thread.
        now_ms: A monotonic clock.
    """

    def __init__(
        self, ask: Callable[[], bool], *, every_s: float = ASK_EVERY_S, now_ms: Callable[[], int] = monotonic_ms
    ) -> None:
        self._ask = ask
        self._every_s = every_s
        self._now_ms = now_ms
        self._answered_at_ms = self._now_ms()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="amends-reach", daemon=True)

    def start(self) -> Self:
        self._thread.start()
        return self

    def stop(self) -> None:
        """Stop checking. Waits at most for the request in progress."""
        self._stopping.set()
        join_within(self._thread, 2 * ANSWER_WITHIN_S)

    def silent_ms(self) -> int:
        """Return the time since a broker last responded, or since this monitor was created if none has."""
        return self._now_ms() - self._answered_at_ms

    def judging(self, health: Callable[[], Health]) -> Callable[[], Health]:
        """Wrap a health check so that it also fails when the brokers are unreachable. An existing failure is kept."""

        def check() -> Health:
            status = health()
            silent_ms = self.silent_ms()
            status = replace(status, detail={**status.detail, "brokers_silent_ms": silent_ms})
            if not status.healthy:  # the outage may be the cause, and a new process could not start
                return replace(status, waits=status.waits or silent_ms >= LOST_AFTER_S * 1000)
            if silent_ms >= SILENT_MAX_MS:
                problem = f"no broker has responded for {silent_ms // 1000} s"
            elif lost_members:
                problem = "a consumer has no connection to any broker"
            else:
                return status
            reason = (
                f"{problem}, so no work can be done. Check the brokers, AMENDS_KAFKA__BOOTSTRAP_SERVERS and the network"
            )
            return replace(status, healthy=False, reason=reason, waits=True)

        return check

    def _run(self) -> None:
        while not self._stopping.is_set():
            if self._ask():
                self._answered_at_ms = self._now_ms()
            self._stopping.wait(self._every_s)


class MetadataPing:
    """A callable that requests a topic's metadata, by default the ledger's, and returns whether a broker responded.

    Not thread-safe.
    """

    def __init__(self, settings: KafkaSettings, topic: str | None = None) -> None:
        self._settings = settings
        self._topic = topic or settings.topics.ledger
        self._client: Producer | None = None
        self._watch = ConnectionWatch()

    def __call__(self) -> bool:
        has_answer = self._ask()
        if self._watch.is_lost(has_answer, time.monotonic()):
            self._client = None
        return has_answer

    def _ask(self) -> bool:
        try:
            if self._client is None:
                # The component's other clients already log the same errors.
                self._client = Producer({**common_options(self._settings), "log_level": 0}, logger=logger)
            self._client.poll(0)  # lets an OAuth client refresh its token
            self._client.list_topics(self._topic, timeout=ANSWER_WITHIN_S)
        except (KafkaException, KafkaFault):
            return False
        return True


class BrokerHealthServer(HealthServer):
    """A `HealthServer` that also monitors the brokers while it runs. See that class for arguments and errors."""

    def __init__(
        self,
        reach: BrokerMonitor,
        health: Callable[[], Health],
        metrics: Callable[[], bytes] | None = None,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        super().__init__(reach.judging(health), metrics, host=host, port=port)
        self._reach = reach

    def start(self) -> Self:
        self._reach.start()
        return super().start()

    def stop(self) -> None:
        super().stop()
        self._reach.stop()


def create_broker_monitor(settings: KafkaSettings) -> BrokerMonitor:
    """Return a monitor for these brokers. The caller starts it."""
    return BrokerMonitor(MetadataPing(settings))
