"""Monitor an engine from outside its loop: the health check, Prometheus metrics and the watchdog.

All three read the engine's `Progress`, so they work with either engine. The health check reports a stall after half of
`stall_ms`, before the watchdog exits the process.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import fields
from typing import TYPE_CHECKING

from amends.common.errors import SettingsWrong
from amends.common.monitoring.health_server import Health, HealthServer
from amends.kafka.client.auth_failures import auth_failure_tracker
from amends.kafka.monitoring.broker_check import BrokerHealthServer, MetadataPing, create_broker_monitor
from amends.kafka.schema_registry.lifecycle import with_schema_registry, with_schema_registry_metrics
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.ignored import ignored_decisions
from amends.processors.runtime.interfaces import SettingsRefusedError
from amends.processors.runtime.watchdog import Progress, Watchdog, WatchdogThread
from amends.processors.settings import ProcessorSettings

if TYPE_CHECKING:
    from prometheus_client.core import Metric

logger = logging.getLogger(__name__)


class ProcessorHealth:
    """A health check that passes while events are being applied or none are waiting.

    Args:
        stall_ms: How long lag without progress is tolerated. Use less than the watchdog's limit.
    """

    def __init__(self, progress: Callable[[], Progress], stall_ms: int, monotonic_ms: Callable[[], int]) -> None:
        self._progress = progress
        self._watchdog = Watchdog(stall_ms)
        self._monotonic_ms = monotonic_ms
        self._lock = threading.Lock()

    def __call__(self) -> Health:
        with self._lock:
            seen = self._progress()
            reason = self._watchdog.verdict(self._monotonic_ms(), seen)
        if reason is None and seen.turns == 0:
            reason = "the processor has not started yet"
        refused = auth_failure_tracker.message()
        waits = bool(refused) and not reason
        detail = {each.name: getattr(seen, each.name) for each in fields(seen) if each.repr}
        return Health(not (refused or reason), refused or reason or "", detail, waits=waits)


def prometheus_metrics(progress: Callable[[], Progress]) -> Callable[[], bytes] | None:
    """Return a function that renders the metrics, or None without prometheus-client (extra `processors`)."""
    try:
        from prometheus_client import CollectorRegistry, generate_latest
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
        from prometheus_client.registry import Collector

        from amends.processors.runtime.backlog_metrics import collect_backlog_metrics
    except ModuleNotFoundError:
        return None

    class ProgressCollector(Collector):
        def collect(self) -> Iterator[Metric]:
            seen = progress()
            for name, message, value in (
                ("folded", "Ledger events applied", seen.folded),
                ("emitted", "Output records sent, such as commands, status records and incidents", seen.emitted),
                ("checkpoints", "Checkpoints committed", seen.kept),
                ("checkpoints_aborted", "Checkpoints aborted and retried", seen.aborted),
                ("checkpoints_refused", "Checkpoints rejected because the partition has another owner", seen.refused),
                ("restored", "Changelog records read to restore state", seen.restored),
                ("replayed", "Ledger records read again to rebuild evicted workflows", seen.replayed),
                ("unverified_decisions", "Decisions ignored for lack of a valid signature", ignored_decisions.count),
            ):
                yield CounterMetricFamily(f"amends_processor_{name}", message, value=value)
            for name, message, gauge in (
                ("lag_facts", "Ledger events not yet applied, or -1 if unknown", -1 if seen.lag is None else seen.lag),
                ("partitions", "Ledger partitions that this processor owns", len(seen.partitions)),
                ("partitions_taking", "Ledger partitions whose state is being restored", len(seen.taking)),
                ("unconfirmed", "Output records awaiting acknowledgement", seen.unconfirmed),
            ):
                yield GaugeMetricFamily(f"amends_processor_{name}", message, value=gauge)
            yield from collect_backlog_metrics(seen, time.time_ns() // 1_000_000)

    registry = CollectorRegistry()
    registry.register(ProgressCollector())
    return lambda: generate_latest(registry)


def watchdog(kafka: KafkaSettings, settings: ProcessorSettings, progress: Callable[[], Progress]) -> WatchdogThread:
    """Create the watchdog thread without starting it."""
    return WatchdogThread(settings.stall_ms, progress, _monotonic_ms, reaches_kafka=MetadataPing(kafka))


def health_server(
    kafka: KafkaSettings, settings: ProcessorSettings, progress: Callable[[], Progress]
) -> HealthServer | None:
    """Start the health and metrics server, or return None if it is disabled. Raises SettingsRefusedError."""
    if settings.health_port is None:
        return None
    try:
        server = BrokerHealthServer(
            create_broker_monitor(kafka),
            with_schema_registry(ProcessorHealth(progress, settings.stall_ms // 2, _monotonic_ms)),
            with_schema_registry_metrics(prometheus_metrics(progress)),
            host=settings.health_host,
            port=settings.health_port,
        ).start()
    except SettingsWrong as wrong:
        raise SettingsRefusedError(str(wrong)) from wrong
    logger.info("/healthz and /metrics on http://%s:%d", settings.health_host, server.port)
    return server


def _monotonic_ms() -> int:
    return time.monotonic_ns() // 1_000_000
