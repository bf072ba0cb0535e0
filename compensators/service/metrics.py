"""The compensator's Prometheus metrics."""

from __future__ import annotations

from functools import lru_cache

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from amends.kafka.signing.ignored import ignored_decisions


class _IgnoredDecisions(Collector):
    def collect(self) -> list[Metric]:
        text = "Decisions ignored for lack of a valid signature"
        return [CounterMetricFamily("amends_undo_unverified_decisions", text, value=ignored_decisions.count)]


class Metrics:
    """The metrics of one compensator, in their own Prometheus registry."""

    def __init__(self) -> None:
        self.collectors = CollectorRegistry()
        new = self.collectors
        new.register(_IgnoredDecisions())
        self.ends = Counter(
            "amends_undo_ends", "Undos, probes and re-sends, by tool and outcome", ["tool", "end"], registry=new
        )
        self.ends_of = lru_cache(maxsize=1_024)(self.ends.labels)
        """Return the counter of a tool name and an outcome. Cached, because `labels` costs more than counting."""
        self.unreadable = Counter("amends_undo_unreadable", "Commands that could not be read", ["lane"], registry=new)
        self.broken = Counter("amends_undo_broken", "Commands abandoned because of a compensator bug", registry=new)
        self.registry_away = Counter(
            "amends_registry_away", "Idempotency registry calls that failed or were skipped", registry=new
        )
        self.killed = Gauge(
            "amends_handler_processes_killed", "Handler processes that were killed or died", registry=new
        )
        self.open = Gauge("amends_undo_commands_open", "Commands that are queued or running", registry=new)
        self.seconds = Histogram(
            "amends_undo_command_seconds", "Time from fetching a command to finishing it", registry=new
        )

    def text(self) -> bytes:
        return generate_latest(self.collectors)
